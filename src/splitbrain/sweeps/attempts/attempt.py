"""One execution of the test. It runs on the sweep's event loop, and is stored as a run."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from splitbrain.checkers.runs.attempts import (
    ACT,
    CHECK,
    EXITED,
    HUNG,
    MISSED,
    UNHEALTHY,
    UNPREPARED,
)
from splitbrain.checkers.runs.node_crash import last_relevant_line
from splitbrain.env.tasks import end_tasks, start_task
from splitbrain.history.op import NEMESIS, Op, OpType
from splitbrain.masking import mask
from splitbrain.nemesis.triggers.call_points import BEFORE, CallPoint
from splitbrain.substrates.proxy import CONNECT, HeldCall, LinkState
from splitbrain.sweeps.applications.actions import ActionCommands
from splitbrain.sweeps.applications.application import (
    Bypass,
    SweptApplication,
    starting_text,
)
from splitbrain.sweeps.applications.bypasses import SandboxEvents
from splitbrain.sweeps.applications.disks import ProgramDisks
from splitbrain.sweeps.attempts.disk_faults import DiskFaults
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.observer import StateObserver
from splitbrain.sweeps.attempts.programs import POLL_S, Programs
from splitbrain.sweeps.attempts.quiet import Quiet
from splitbrain.sweeps.attempts.race import Race
from splitbrain.sweeps.attempts.recovery import Recovery
from splitbrain.sweeps.attempts.redelivery import Redeliveries
from splitbrain.sweeps.attempts.repetition import ActionRepetition
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.server_faults import ServerFaults
from splitbrain.sweeps.attempts.startup import AttemptStartup
from splitbrain.sweeps.calls import (
    CLIENT,
    FAULT_SIDES,
    FILES,
    SERVER_FAULTS,
    WEBHOOK_REDELIVERY,
    ActionKind,
    AttemptSchedule,
    FaultStep,
    Observed,
    RaceChoice,
)
from splitbrain.sweeps.observing.passivity import Passivity
from splitbrain.sweeps.observing.traffic import AttemptTraffic, Habits
from splitbrain.sweeps.observing.triggers import Triggers
from splitbrain.sweeps.observing.views import look_up_catalog
from splitbrain.sweeps.planning.failed_starts import FailedStart
from splitbrain.sweeps.settings import PATIENCE, READY_S, SweepSettings

_HUNG_S: Final = 30.0
_TEXT_MAX: Final = 2000


class SweepAttempt:
    """The state of one attempt.

    A check that runs too early can pass before a retry duplicates a write, or fail before a recovery
    has finished. It therefore counts only while the application is *quiet*, which ``quiet.py``
    defines. This class and its parts keep the invariants on which that decision rests:

    1. The proxy reports calls asynchronously. ``catch_up`` precedes each beginning and end of an
       action, and each decision about a check, so that no earlier call is still unreported.
    2. The period of silence begins again with each request or reply that is swept and not idle, at
       the end of each action and fault, and when a program has recovered. Idle calls, excluded
       calls and those of checks never restart it, or else a poll would prevent quiet forever.
    3. While a fault is active or a program is recovering, no action returns, and no check is tried
       or decided. The deadlines of a check count from the end of that disturbance. A program in a
       crash loop does not count as recovering, or else the attempt would never end.
    4. A try that passes is final only if no call has restarted the silence since the try began.
       The exception is a *late* application: a study then learns its polls, and any other attempt
       clears ``quiet.is_settled``, which the verdict reports.
    5. A try that fails is final only if it began after the deadline, however quiet the application
       was, because a timer may still repair the state.
    6. Each action clears ``quiet.is_checked``. If the test of a study passes without a later check,
       ``finish`` waits for quiet, and keeps the unchecked work in ``trailing_calls``.

    Args:
        recorded: is passed to ``Quiet``.

    Attributes:
        ops: the history so far.
        actions: the test's calls of ``act`` and ``race`` so far.
        has_used_replayed_value: whether the test has used an action's value from another attempt.
        has_repeated_action: whether an action has failed after a restart, and was performed again.
        trailing_calls: in a study, the calls that the application made after the test had ended.
        paused_calls: the calls during the pauses of a study.
        gaps_s: the time from the end of each action to the next one, or to the end of the test.
        bypasses: what has bypassed the proxy, or has been refused.
        plumbing: how many exchanges were not calls.
        launched_ns: when the data had been reset, and the first program was launched.
        ready_ns: when the application was ready for the test.
        failed_start: after ``finish``, the first program that a fault has left unable to start.
    """

    def __init__(
        self,
        application: SweptApplication,
        settings: SweepSettings,
        habits: Habits,
        request: NextAttempt,
        *,
        recorded: Mapping[CallPoint, Observed],
        disks: ProgramDisks | None,
        commands: ActionCommands,
        events: SandboxEvents,
    ) -> None:
        self._request = request
        self.commands = commands
        self._events = events
        self._disks = disks
        self._recorded = recorded
        self.application = application
        self.settings = settings
        self.schedule = request.schedule
        self._habits = habits
        self._study = request.study
        self.bypasses = set[Bypass]()
        schedule = request.schedule
        self.ops: list[Op] = []
        self.choices: list[RaceChoice] = []
        self.traffic = AttemptTraffic(
            application, habits, time.monotonic_ns(), is_learning=bool(self._study)
        )
        patience = PATIENCE if request.purpose == "confirmation" else 1
        self.programs = Programs(
            application, habits.start, self.traffic, self._on_exit, patience=patience
        )
        self._triggers = Triggers(
            schedule.steps, application, self.traffic, habits.idle, settings
        )
        disk_faults = None
        if disks is not None:
            disk_faults = DiskFaults(disks, application, settings, self.programs, self.traffic)
        servers = ServerFaults(
            application,
            settings,
            self.programs,
            self.traffic,
            is_repetition=request.is_repetition,
        )
        self.faults = AttemptFaults(
            schedule.steps,
            application,
            self.programs,
            self._triggers,
            self.traffic,
            settings,
            disks=disk_faults,
            servers=servers,
            redeliveries=Redeliveries(application, settings, self.programs, self.traffic),
            record=partial(self.record, NEMESIS, "info"),
        )
        recovery_s = settings.recovery_s * (PATIENCE if request.is_repetition else 1)
        self._startup = AttemptStartup(
            application,
            self.programs,
            self.faults,
            self.traffic,
            recovery_s=recovery_s,
            ready_s=settings.ready_s or READY_S,
            extended=request.extended,
        )
        self.passivity = Passivity(application, self.traffic)
        self.quiet = Quiet(
            application,
            settings,
            self.traffic,
            self.programs,
            self.faults,
            self.passivity,
            recorded=self._recorded,
            patience=request.patience,
        )
        is_compared = settings.compare or (settings.controls and not schedule.steps)
        self.observer = StateObserver(
            application,
            self.traffic,
            schedule,
            is_enabled=(is_compared and request.compares) or bool(schedule.control),
        )
        self.processes = itertools.count(1)
        self.actions: list[ActionKind] = []
        self.has_used_replayed_value = False
        self.has_repeated_action = False
        self.trailing_calls: list[Observed] = []
        self.paused_calls: list[Observed] = []
        self.gaps_s: list[float] = []
        self.plumbing = 0
        self.launched_ns = 0
        self.ready_ns = 0
        self.ended_ns = 0
        self.failed_start: FailedStart | None = None
        self._supervisor: list[asyncio.Task[None]] = []
        self._race: Race | None = None
        self._repetition: ActionRepetition | None = None
        self._misplaced: list[FaultStep] = []
        self._chosen: tuple[Observed, str] | None = None
        self._action_ended_s = 0.0
        self._lost = schedule.control.point if schedule.control else None
        self._first_loss_s = 0.0
        self._is_over = False
        self._was_blocked = False

    @property
    def has_tracer(self) -> bool:
        """Whether a tracer may have affected the attempt."""
        has_tracer = self.application.has_tracer() or self.commands.has_tracer
        return self._request.is_traced and has_tracer

    @property
    def acknowledged(self) -> tuple[bool, ...]:
        """Whether each action has returned, in the order in which they ended."""
        return tuple(op.type == "ok" for op in self.ops if op.f == ACT and op.type != "invoke")

    @property
    def obstacle(self) -> str:
        """Why a kind of fault at a server may be unable to give a result in this test, or ""."""
        if self.faults.redeliveries.obstacle:
            return self.faults.redeliveries.obstacle
        if self.faults.servers.has_ended_own_connection:
            return "the test needs its own connection; open one in each action and check"
        if self._was_blocked and any(
            step.fault in SERVER_FAULTS for step in self.faults.waiting
        ):
            return "the test keeps Python's global interpreter lock; act in a subprocess"
        return ""

    def _choose_tracing(self) -> None:
        needs_files = any(step.point.name.callee == FILES for step in self.faults.waiting)
        self.application.trace(is_enabled=self._request.is_traced or needs_files)
        needs_action_files = any(
            step.point.name[:2] == (CLIENT, FILES) for step in self.faults.waiting
        )
        self.commands.is_tracing = self._request.is_traced or needs_action_files

    def time_ns(self) -> int:
        return self.traffic.time_ns()

    def record(self, process: int, kind: OpType, f: str, value: Any, error: str = "") -> None:
        """Append an event to the history."""
        value, error = mask(value), mask(error)[:_TEXT_MAX]
        self.ops.append(
            Op(
                index=len(self.ops),
                time_ns=self.time_ns(),
                process=process,
                type=kind,
                f=f,
                value=value,
                error=error or None,
            )
        )

    def describe_wait(self) -> str:
        """Describe what is in progress, as in ``the action had been running for 80 s``."""
        if not self.ready_ns:
            return starting_text(self.application)
        unfinished: dict[int, Op] = {}
        for op in list(self.ops):
            if op.type == "invoke":
                unfinished[op.process] = op
            else:
                unfinished.pop(op.process, None)
        for op in unfinished.values():
            name = op.value.get("actor") or op.value["name"]
            if not name.startswith("the "):
                name = f"the {'check' if op.f == CHECK else 'action'} {name}"
            return f"{name} had been running for {(self.time_ns() - op.time_ns) / 1e9:.0f} s"
        if self._is_over:
            return "the test's teardown was running"
        if self.ended_ns and (nodes := self.programs.starting):
            return f"{nodes[0]} was not ready again"
        return f"the test had been running for {(self.time_ns() - self.ready_ns) / 1e9:.0f} s"

    def _on_exit(self, node: str) -> None:
        self.record(NEMESIS, "info", EXITED, {"node": node})

    async def start(self, *, may_preload: bool) -> None:
        """Reset the application, and wait until it is ready. A repetition waits longer for that."""
        await self._launch(may_preload=may_preload)
        self._supervisor.append(start_task(self._supervise()))
        if self._study and self.application.programs:
            await self._watch_idle_calls(self._study.idle_s)
        await self._strike_before(0)

    async def _strike_before(self, action: int) -> None:
        """Inject a fault that precedes an action, and let the programs recover from any restart."""
        if step := self.faults.step_before(action):
            self.traffic.has_fault = True
            await self.faults.strike_server(step)
        if self.faults.servers.restarted:
            await self._await_calm()
            await self.faults.servers.await_listeners()

    async def _await_calm(self) -> None:
        while self.quiet.is_disturbed():  # noqa: ASYNC110 - exits can only be polled
            await asyncio.sleep(POLL_S)

    async def _launch(self, *, may_preload: bool) -> None:
        """Reset the data, and start the programs, which must not be running."""
        application = self.application
        await application.proxies.catch_up()
        self._choose_tracing()
        links = list(application.links)
        has_programs = bool(application.programs)
        early_steps = [step for step in self.schedule.steps if step.point.is_startup]
        self._triggers.update(early_steps, may_act=False)
        await application.proxies.watch(
            links,
            self._on_call,
            connections=has_programs,
            catalog=self._habits.catalog,
            random_names=self._habits.random_names,
        )
        await self._startup.run(may_preload=may_preload)
        self._triggers.update((), may_act=False)
        self.ready_ns = self.time_ns()
        self.launched_ns = self._startup.launched_ns or self.ready_ns

    async def _watch_idle_calls(self, duration_s: float) -> None:
        await self.observer.begin()
        self._habits.idle.begin_attempt()
        since_ns = self.time_ns()
        self.traffic.is_watching = True
        await asyncio.sleep(duration_s)
        self.traffic.is_watching = False
        self.traffic.learn_blocking_calls((since_ns + self.time_ns()) // 2)
        await self.observer.end_idle_period()

    async def _collect_bypasses(self) -> None:
        self.bypasses |= self._events.take(is_acting=bool(self.traffic.actions))
        self.bypasses.update(await self.application.bypasses())

    def _on_call(self, held: HeldCall) -> None:
        proxies = self.application.proxies
        caller, _ = self.application.links[held.link]
        if self._is_over or (held.signature == CONNECT and caller not in self.traffic.starting):
            proxies.release(held)
            return
        call, points = self.traffic.observe(held)
        if held.side == "abandoned":
            self.passivity.observe_abandonment(call)
        elif held.side == "request" and self.ready_ns and caller not in self.programs.starting:
            may_be_reconnecting = call.name.callee == self.faults.servers.restarted
            if not may_be_reconnecting:
                self.passivity.observe_request(call)
        self._triggers.compare(held, points)
        is_held = proxies.keep(held)
        if held.state == "held" and not is_held:
            self._was_blocked = True
            points = []
        if is_held and points and self._request.choose_fault:
            self._choose_fault(self._request.choose_fault, call, points[0])
        proceed = partial(self._proceed, held, call, points)
        is_ordered = is_held or held.side == "abandoned"
        if self._race is not None and is_ordered and not call.is_observer:
            self._race.hold(held.side, call, proceed)
        else:
            proceed()

    def _choose_fault(
        self, choose: Callable[[Observed], str], call: Observed, point: CallPoint
    ) -> None:
        """Add the step for a chosen call, once that has reached the side of its fault."""
        if self._chosen is None and point.side == BEFORE and (fault := choose(call)):
            self._chosen = call, fault
        if self._chosen is not None:
            chosen, fault = self._chosen
            if call is chosen and point.side == FAULT_SIDES[fault]:
                self.faults.waiting.append(FaultStep(fault, point))

    def _proceed(self, held: HeldCall, call: Observed, points: Sequence[CallPoint]) -> None:
        if held.side == "request" and call.actor:
            call.sent_ns = self.time_ns()
        if self._is_lost(points):
            self.application.proxies.drop(held)
            return
        step = self.faults.step_at(points)
        if step is None:
            step = self._triggers.struck_step(held, self.faults.waiting)
            if step is not None:  # a check's call in another thread can shift the count
                self._misplaced.append(step)
        if step is not None and held.state != "forwarded":
            self.traffic.has_fault = True
            self.faults.strike(step, held, call)
            self._choose_tracing()
            if not step.point.is_startup:
                self._update_triggers(may_act=bool(self.traffic.actions))
        else:
            self.application.proxies.release(held)

    def _is_lost(self, points: Sequence[CallPoint]) -> bool:
        """A control loses a write and all its retries, unless an action insists on it."""
        lost = self._lost
        if lost is None or not any(
            point._replace(occurrence=lost.occurrence) == lost
            for point in points
            if point.occurrence >= lost.occurrence
        ):
            return False
        self._first_loss_s = self._first_loss_s or time.monotonic()
        is_overdue = time.monotonic() > self._first_loss_s + self.settings.recovery_s
        return not (self.traffic.actions and is_overdue)

    def _update_triggers(self, *, may_act: bool) -> None:
        steps = [step for step in self.faults.waiting if not step.point.is_startup]
        is_choosing = self._request.choose_fault is not None and not self.faults.struck
        holds_all = self._race is not None or (is_choosing and may_act)
        self._triggers.update(steps, may_act=may_act, holds_all=holds_all, lost=self._lost)

    async def begin_action(self) -> None:
        """The triggers must be in place before any call counts."""
        traffic, proxies = self.traffic, self.application.proxies
        self._end_gap()
        await self._strike_before(len(self.actions))
        if self._disks is not None and not traffic.is_armed:
            await self._disks.sync_all()  # the test's preparations are never lost
        if not traffic.is_armed:
            await self.observer.begin()
        await self._collect_bypasses()
        self._update_triggers(may_act=bool(traffic.actions))
        await proxies.catch_up()
        if not traffic.is_armed:
            self._check_preparations()
        self.quiet.is_checked = False
        traffic.begin_action()
        self._update_triggers(may_act=True)
        await proxies.catch_up()
        self._repetition = None
        # An action may rightly fail if it depends on an earlier one that has failed.
        if self.faults.servers.restarted and all(self.acknowledged):
            limit_s = self._request.patience * self.settings.recovery_s
            self._repetition = ActionRepetition(self.application, traffic, self.faults, limit_s)

    async def may_repeat_action(self) -> bool:
        """Decide about an action that has failed. One that never works again fails the attempt."""
        repetition = self._repetition
        if repetition is None or self._race is not None:
            return False
        if await repetition.may_try_again():
            self.has_repeated_action = True
            return True
        if repetition.is_exhausted:
            name, waited_s = f"action {len(self.actions)}", repetition.waited_s
            text = (
                f"it was repeated, because it had stored nothing, but failed {repetition.tries} "
                f"times in {waited_s:.0f} s"
            )
            self.record(0, "invoke", CHECK, {"name": name})
            self.record(0, "fail", CHECK, {"name": name, "waited_s": waited_s}, text)
        return False

    def _end_gap(self) -> None:
        if self._action_ended_s:
            self.gaps_s.append(time.monotonic() - self._action_ended_s)
            self._action_ended_s = 0.0

    def _check_preparations(self) -> None:
        """A test need not expect its preparations to fail, but a fault in a startup can cause that."""
        usual = self._habits.failed_preparations
        for name in sorted(self.traffic.failed_preparations - usual):
            if self.faults.struck:
                self.record(NEMESIS, "info", UNPREPARED, {"call": str(name)})
            else:
                usual.add(name)

    async def end_action(self) -> None:
        """Wait until no fault is active, so that the test's next statement can reach the services."""
        traffic = self.traffic
        await self._repeat_webhook()
        await self._collect_bypasses()
        self._update_triggers(may_act=traffic.actions > 1)
        await self.application.proxies.catch_up()
        traffic.end_action()
        action_index = len(self.gaps_s)
        if self._study and action_index < len(self._study.pauses_s):
            calls_before = len(traffic.all_calls)
            await asyncio.sleep(self._study.pauses_s[action_index])
            self.paused_calls += traffic.all_calls[calls_before:]
        await self._await_calm()
        self._action_ended_s = time.monotonic()

    async def _repeat_webhook(self) -> None:
        """The repeated request belongs to the last action, so that it is not taken for a check's."""
        has_webhook = any(step.fault == WEBHOOK_REDELIVERY for step in self.schedule.steps)
        if has_webhook and len(self.actions) >= len(self._habits.actions):
            await self.application.proxies.catch_up()
            self.faults.redeliveries.is_last_action_over = True
            await self._await_calm()

    async def _supervise(self) -> None:
        """Restart the programs that exit, until canceled."""
        while True:
            self.programs.supervise()
            await self._end_hung_calls()
            await asyncio.sleep(4 * POLL_S)

    async def _end_hung_calls(self) -> None:
        """Reset the connections of a test that would otherwise wait forever for a reply."""
        limit_s = max(_HUNG_S, PATIENCE * self.settings.recovery_s)
        if self.schedule == AttemptSchedule() or self.faults.is_active:
            return
        for call in list(self.traffic.pending.values()):
            if call.node == CLIENT and self.time_ns() > call.sent_ns + limit_s * 1e9:
                if time.monotonic() < self.faults.healed_s + limit_s:
                    return
                self.record(
                    NEMESIS, "info", HUNG, {"call": str(call.name), "waited_s": limit_s}
                )
                links = [
                    link
                    for link, (caller, callee) in self.application.links.items()
                    if caller == CLIENT and callee != FILES
                ]
                for state in (LinkState(reset=True), LinkState()):
                    await self.application.proxies.set(dict.fromkeys(links, state))
                return

    def new_race(self, starters: dict[str, Callable[[], None]]) -> Race:
        _, order, control = self.schedule
        if control is None or control.kind != "double":
            return Race(self.application, self.traffic, starters, order, self.choices)
        if control.action != len(self.actions):  # the order belongs to the double submission
            return Race(self.application, self.traffic, starters, "", [])
        return Race(
            self.application, self.traffic, starters, order, self.choices, orders_files=True
        )

    async def run_race(self, race: Race) -> None:
        self._race = race
        try:
            self._update_triggers(may_act=False)
            await self.application.proxies.catch_up()
            await race.run()
        finally:
            self._race = None

    async def finish(self, failure: tuple[OpType, str] | None) -> None:
        """End the attempt, given how the test's own statements have failed, if they have."""
        try:
            if self._lost is not None:  # while no retry can arrive
                await self.observer.end_test()
            self._end_gap()
            self.plumbing = await self.application.proxies.catch_up()
            self.ended_ns = self.time_ns()
            if failure is not None:
                kind, text = failure
                # Before the first action, a failure says nothing about the application.
                if not self.traffic.is_armed:
                    kind = "info"
                self.record(0, "invoke", CHECK, {"name": ""})
                self.record(0, kind, CHECK, {"name": ""}, text)
            elif self._study and self.traffic.is_armed and not self.quiet.is_checked:
                await self._look_for_trailing_calls()
            await self._collect_bypasses()
            for text in self._misses():  # a fault that strikes from now on is too late
                self.record(NEMESIS, "info", MISSED, {"text": text})
            await self._examine_programs()
        finally:
            await self._disarm()  # the programs keep running for the teardown of fixtures
        if self._lost is None:
            await self.observer.end_test()
            await self.observer.run(self._request.commands, self.acknowledged)
        if self._study and self._habits.lookup is None and failure is None:
            self._habits.lookup = await asyncio.to_thread(
                look_up_catalog, self.application, self.traffic.all_calls
            )

    async def _examine_programs(self) -> None:
        """Record the programs that are down, or that were not ready when the test ended."""
        programs = self.programs
        programs.supervise()
        await asyncio.sleep(0)  # lets the restart of a program that has just exited begin
        unready = [] if programs.is_recovering else programs.starting
        recovery = Recovery(
            self.application,
            programs,
            self.faults,
            recovery_s=self.settings.recovery_s,
            is_confirmation=self._request.purpose == "confirmation",
        )
        first = next((op.f for op in self.ops if op.f.startswith((EXITED, "start-"))), EXITED)
        if first != EXITED and not self.schedule.control:
            starts = await recovery.failed_starts()
            # If an abandoned program has recovered, the others may only be missing its setup.
            if starts and self._startup.abandoned <= {start.node for start in starts}:
                line = mask(starts[0].log_line)
                self.failed_start = starts[0]._replace(log_line=line)
                for node, exit_code, waited_s, line in starts:
                    value = {"down": True, "exit_code": exit_code, "waited_s": waited_s}
                    self.record(NEMESIS, "info", UNHEALTHY, {"node": node, **value}, line)
                return
        is_looping = not programs.is_recovering
        for node in dict.fromkeys([*unready, *(programs.starting if is_looping else ())]):
            line = last_relevant_line(await recovery.log_of(node))
            self.record(NEMESIS, "info", UNHEALTHY, {"node": node}, line)

    def _misses(self) -> Iterator[str]:
        has_kept_lock = self._was_blocked and (self.faults.waiting or self.schedule.order)
        if has_kept_lock:
            yield (
                "a call could not be held for a kill, a pause or a race, because the test kept "
                "Python's global interpreter lock; perform the action in a subprocess"
            )
        for step in (*self.faults.waiting, *self._misplaced):
            yield f"the fault {step.fault} found no call at {step.point}"
        if self.faults.redeliveries.is_dormant:
            yield "the test ended before the old message was to arrive again"
        order = self.schedule.order
        if not "".join(choice.chosen for choice in self.choices).startswith(order):
            yield f"the race did not follow the order {order}, because its calls vary"

    async def _look_for_trailing_calls(self) -> None:
        calls = self.traffic.calls
        await self.quiet.await_end_of_work()
        self.trailing_calls = [
            call for call in calls if (call.replied_ns or call.sent_ns) > self.ended_ns
        ]
        calls[:] = (call for call in calls if call.sent_ns <= self.ended_ns)

    async def _disarm(self) -> None:
        if not self._is_over:
            self._is_over = True
            self._triggers.update((), may_act=False)
            await end_tasks(self._supervisor)
            await self.faults.close()

    async def stop(self) -> None:
        """Heal all faults, and kill the programs."""
        try:
            await self._disarm()
            await self._collect_bypasses()
        finally:
            await self.programs.stop()
