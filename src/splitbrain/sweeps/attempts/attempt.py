"""One execution of the test. It runs on the sweep's event loop, and is stored as a run."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Final

from splitbrain.checkers.runs.attempts import EXITED, MISSED, UNPREPARED
from splitbrain.env.tasks import end_tasks, start_task
from splitbrain.history.op import OpType
from splitbrain.nemesis.triggers.call_points import CallPoint
from splitbrain.sweeps.applications.actions import ActionCommands
from splitbrain.sweeps.applications.application import (
    Bypass,
    SweptApplication,
    starting_text,
)
from splitbrain.sweeps.applications.bypasses import SandboxEvents
from splitbrain.sweeps.applications.clock import real_time_s
from splitbrain.sweeps.applications.disks import ProgramDisks
from splitbrain.sweeps.attempts.disk_faults import DiskFaults
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.hangs import end_hung_call
from splitbrain.sweeps.attempts.history import AttemptHistory
from splitbrain.sweeps.attempts.horizon import Horizon
from splitbrain.sweeps.attempts.observer import StateObserver
from splitbrain.sweeps.attempts.programs import POLL_S, Programs
from splitbrain.sweeps.attempts.quiet import Quiet
from splitbrain.sweeps.attempts.recovery import Recovery
from splitbrain.sweeps.attempts.redelivery import Redeliveries
from splitbrain.sweeps.attempts.repetition import ActionRepetition
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.routing import CallRouter
from splitbrain.sweeps.attempts.server_faults import ServerFaults
from splitbrain.sweeps.attempts.startup import AttemptStartup
from splitbrain.sweeps.attempts.studying import AttemptStudy
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.calls import (
    NO_FAULTS,
    OVERTAKE,
    WEBHOOK_REDELIVERY,
    ActionKind,
    Observed,
)
from splitbrain.sweeps.observing.passivity import Passivity
from splitbrain.sweeps.observing.traffic import AttemptTraffic, Habits
from splitbrain.sweeps.observing.triggers import Triggers
from splitbrain.sweeps.planning.failed_starts import FailedStart
from splitbrain.sweeps.settings import PATIENCE, READY_S, SweepSettings

_WAITS_FOR_FAILURE: Final = 3
"""The long recording, a failing attempt and its confirmation each wait until the horizon."""


class SweepAttempt:
    """Leads the parts of one attempt through its start, its actions and its end.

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
       was, because a timer may still repair the state. ``horizon.py`` sets that deadline, and
       repeats a last check that has passed while a timer may still damage the state.
    6. Each action clears ``quiet.is_checked``. If the test of a study passes without a later check,
       ``finish`` waits for quiet, and keeps the unchecked work in ``study.trailing_calls``.

    Args:
        recorded: is passed to ``Quiet``.

    Attributes:
        actions: the test's calls of ``act`` and ``race`` so far.
        has_used_replayed_value: whether the test has used an action's value from another attempt.
        has_repeated_action: whether an action has failed after a restart, and was performed again.
        bypasses: what has bypassed the proxy, or has been refused.
        began_s: the real time at which it began.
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
        schedule = request.schedule
        self.request = request
        self._events = events
        self._disks = disks
        self._settings = settings
        self.application = application
        self.schedule = schedule
        self.commands = commands
        self.traffic = AttemptTraffic(
            application,
            habits,
            time.monotonic_ns(),
            is_learning=bool(request.study),
            horizon_s=habits.timing.horizon_s(settings),
        )
        self.began_s = real_time_s()
        self.waits = AttemptWaits(
            application.clock,
            self.traffic,
            may_give_up=settings.recovery_s is None,
            least_speed=_WAITS_FOR_FAILURE * request.look_ahead_s / (60 * settings.minutes),
        )
        self.history = AttemptHistory(self.traffic.time_ns)
        self.study = AttemptStudy(request.study, application, self.traffic, self.waits)
        patience = PATIENCE if request.purpose == "confirmation" else 1
        self.programs = Programs(
            application, habits.start, self.traffic, self._on_exit, patience=patience
        )
        triggers = Triggers(schedule.steps, application, self.traffic, habits.idle, settings)
        disk_faults = None
        if disks is not None:
            disk_faults = DiskFaults(disks, application, settings, self.programs, self.traffic)
        servers = ServerFaults(
            application,
            settings,
            self.programs,
            self.traffic,
            self.waits,
            is_repetition=request.is_repetition,
        )
        self.faults = AttemptFaults(
            schedule.steps,
            application,
            self.programs,
            triggers,
            self.traffic,
            settings,
            disks=disk_faults,
            servers=servers,
            redeliveries=Redeliveries(application, settings, self.programs, self.traffic),
            waits=self.waits,
            record=self.history.record_nemesis,
        )
        self.waits.is_blocked = lambda: (
            self.faults.needs_real_time or self.programs.is_recovering
        )
        recovery_s = settings.period_s * (PATIENCE if request.is_repetition else 1)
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
        self.router = CallRouter(
            request,
            application,
            self.traffic,
            self.programs,
            self.faults,
            triggers=triggers,
            passivity=self.passivity,
            commands=commands,
            recovery_s=settings.period_s,
        )
        is_compared = settings.compare or (settings.controls and not schedule.steps)
        self.observer = StateObserver(
            application,
            self.traffic,
            schedule,
            is_enabled=(is_compared and request.compares) or bool(schedule.control),
        )
        self.horizon = Horizon(
            request,
            application,
            settings,
            self.traffic,
            faults=self.faults,
            waits=self.waits,
            history=self.history,
            observer=self.observer,
        )
        self.quiet = Quiet(
            application,
            settings,
            self.traffic,
            self.programs,
            self.faults,
            self.passivity,
            recorded=recorded,
            horizon=self.horizon,
            waits=self.waits,
        )
        self.actions: list[ActionKind] = []
        self.has_used_replayed_value = False
        self.has_repeated_action = False
        self.bypasses = set[Bypass]()
        self.launched_ns = 0
        self.ready_ns = 0
        self.ended_ns = 0
        self.failed_start: FailedStart | None = None
        self._supervisor: list[asyncio.Task[None]] = []
        self._repetition: ActionRepetition | None = None

    @property
    def has_tracer(self) -> bool:
        """Whether a tracer may have affected the attempt."""
        has_tracer = self.application.has_tracer() or self.commands.has_tracer
        return self.request.is_traced and has_tracer

    @property
    def is_long_recording(self) -> bool:
        return bool(self.request.look_ahead_s)

    def describe_wait(self) -> str:
        """Describe what is in progress, as in ``the action had been running for 80 s``."""
        if not self.ready_ns:
            return starting_text(self.application)
        if self.waits.is_skipping:
            return "an attempt was skipping idle time, to wait for the application's timers"
        if unfinished := self.history.describe_unfinished():
            return unfinished
        if self.router.is_closed:
            return "the test's teardown was running"
        if self.ended_ns and (nodes := self.programs.starting):
            return f"{nodes[0]} was not ready again"
        running_s = (self.traffic.time_ns() - self.ready_ns) / 1e9
        return f"the test had been running for {running_s:.0f} s"

    def _on_exit(self, node: str) -> None:
        self.history.record_nemesis(EXITED, {"node": node})

    async def start(self, *, may_preload: bool) -> None:
        """Reset the application, and wait until it is ready. A repetition waits longer for that."""
        if self.traffic.habits.timing.is_skipping:
            self.application.clock.start(self.application.proxies.pid)
        await self.router.open()
        await self._startup.run(may_preload=may_preload)
        self.router.end_startup()
        self.ready_ns = self.traffic.time_ns()
        self.launched_ns = self._startup.launched_ns or self.ready_ns
        self._supervisor.append(start_task(self._supervise()))
        await self.study.watch_idle_calls(self.observer)
        await self._strike_before(0)

    async def _strike_before(self, action: int) -> None:
        """Inject a fault that precedes an action, and let the programs recover from any restart."""
        if step := self.faults.step_before(action):
            self.traffic.has_fault = True
            await self.faults.strike_server(step)
        if self.faults.servers.restarted:
            await self.quiet.await_calm()
            await self.faults.servers.await_listeners()

    async def _collect_bypasses(self) -> None:
        self.bypasses |= self._events.take(is_acting=bool(self.traffic.actions))
        self.bypasses.update(await self.application.bypasses())

    async def begin_action(self) -> None:
        """Inject a fault that precedes the action, and set the triggers before any call counts."""
        traffic, proxies = self.traffic, self.application.proxies
        self.study.end_gap()
        await self._strike_before(len(self.actions))
        if self._disks is not None and not traffic.is_armed:
            await self._disks.sync_all()  # the test's preparations are never lost
        if not traffic.is_armed:
            await self.observer.begin()
        await self._collect_bypasses()
        self.router.update_triggers(may_act=bool(traffic.actions))
        await proxies.catch_up()
        if not traffic.is_armed:
            self._check_preparations()
        awaits_race = any(step.fault == OVERTAKE for step in self.faults.waiting)
        # A failure without faults must not be due to the pauses, so its confirmation has none.
        is_reference = self.schedule == NO_FAULTS and self.request.purpose != "confirmation"
        if awaits_race or is_reference:
            await self.faults.overtaking.prepare()
        self.quiet.is_checked = False
        traffic.begin_action()
        self.router.update_triggers(may_act=True)
        await proxies.catch_up()
        self._repetition = None
        # An action may rightly fail if it depends on an earlier one that has failed.
        if all(self.history.acknowledged):
            self._repetition = ActionRepetition(
                self.application, traffic, self.faults, self.waits, self.horizon
            )

    async def may_repeat_action(self) -> bool:
        """Decide about an action that has failed. One that never works again fails the attempt."""
        repetition = self._repetition
        if repetition is None or self.router.race is not None:
            return False
        await self.quiet.await_calm()  # the restart may have begun during the action
        if await repetition.may_try_again():
            self.has_repeated_action = True
            return True
        if repetition.is_exhausted:
            name, waited_s = f"action {len(self.actions)}", repetition.waited_s
            text = (
                f"it was repeated, because it had stored nothing, but failed {repetition.tries} "
                f"times in {waited_s:.0f} s"
            )
            self.horizon.note_failure()
            self.history.record_failure(name, "fail", text, waited_s=waited_s)
        return False

    def _check_preparations(self) -> None:
        """Record the preparations that have failed only after a fault. A test need not expect that."""
        usual = self.traffic.habits.failed_preparations
        for name in sorted(self.traffic.failed_preparations - usual):
            if self.faults.struck:
                self.history.record_nemesis(UNPREPARED, {"call": str(name)})
            else:
                usual.add(name)

    async def end_action(self) -> None:
        """Wait until no fault is active, so that the test's next statement can reach the services."""
        traffic = self.traffic
        await self._repeat_webhook()
        await self._collect_bypasses()
        self.router.update_triggers(may_act=traffic.actions > 1)
        await self.application.proxies.catch_up()
        traffic.end_action()
        await self.study.pause_after_action()
        await self.quiet.await_calm()
        self.study.begin_gap()

    async def _repeat_webhook(self) -> None:
        """The repeated request belongs to the last action, so that it is not taken for a check's."""
        has_webhook = any(step.fault == WEBHOOK_REDELIVERY for step in self.schedule.steps)
        if has_webhook and len(self.actions) >= len(self.traffic.habits.actions):
            await self.application.proxies.catch_up()
            self.faults.redeliveries.is_last_action_over = True
            await self.quiet.await_calm()

    async def _supervise(self) -> None:
        """Restart the programs that exit, and end the test's hung calls, until canceled."""
        while True:
            self.programs.supervise()
            if self.schedule != NO_FAULTS:
                await end_hung_call(
                    self.application,
                    self.traffic,
                    self.faults,
                    self.history,
                    self._settings.period_s,
                )
            await asyncio.sleep(4 * POLL_S)

    async def finish(self, failure: tuple[OpType, str] | None) -> None:
        """End the attempt, given how the test's own statements have failed, if they have."""
        try:
            if self.router.lost is not None:  # while no retry can arrive
                await self.observer.end_test()
            self.study.end_gap()
            await self.application.proxies.catch_up()
            self.ended_ns = self.traffic.time_ns()
            self.horizon.learn_routines()
            if failure is not None:
                kind, text = failure
                # Before the first action, a failure says nothing about the application.
                if not self.traffic.is_armed:
                    kind = "info"
                self.history.record_failure("", kind, text)
            else:
                await self.study.find_trailing_calls(self.quiet, self.ended_ns)
            await self._collect_bypasses()
            for text in self.router.misses():  # a fault that strikes from now on is too late
                self.history.record_nemesis(MISSED, {"text": text})
            await self._examine_programs()
        finally:
            await self._disarm()  # the programs keep running for the teardown of fixtures
        if self.router.lost is None:
            await self.observer.end_test()
            await self.observer.run(self.request.commands, self.history.acknowledged)
        if failure is None:
            await self.study.learn_catalog()

    async def _examine_programs(self) -> None:
        recovery = Recovery(
            self.application,
            self.programs,
            self.faults,
            self.waits,
            self.horizon,
            recovery_s=self._settings.period_s,
            is_confirmation=self.request.purpose == "confirmation",
        )
        self.failed_start = await recovery.examine(
            self.history, self._startup.abandoned, is_control=self.schedule.control is not None
        )

    async def _disarm(self) -> None:
        if not self.router.is_closed:
            self.router.close()
            await end_tasks(self._supervisor)
            await self.faults.close()

    async def stop(self) -> None:
        """Heal all faults, and kill the programs."""
        try:
            await self._disarm()
            await self._collect_bypasses()
        finally:
            await self.programs.stop()
