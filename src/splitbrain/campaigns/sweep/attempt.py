"""One execution of the test. It runs on the sweep's event loop, and is stored as a run."""

from __future__ import annotations

import asyncio
import itertools
import re
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from splitbrain.campaigns.sweep.application import Application
from splitbrain.campaigns.sweep.calls import CLIENT, Choice, Observed, Point, Schedule
from splitbrain.campaigns.sweep.faults import Faults
from splitbrain.campaigns.sweep.programs import POLL_S, Programs
from splitbrain.campaigns.sweep.race import Race
from splitbrain.campaigns.sweep.settings import PATIENCE, SweepSettings
from splitbrain.campaigns.sweep.startup import Startup
from splitbrain.campaigns.sweep.traffic import Habits, Traffic
from splitbrain.checkers.attempts import CHECK, EXITED, HUNG, MISSED, UNHEALTHY, UNPREPARED
from splitbrain.env.tasks import end_tasks, start_task
from splitbrain.history.op import NEMESIS, Op, OpType
from splitbrain.substrates.proxy import CONNECT, HeldCall, LinkState, Trigger

_IDLE_S: Final = 2.2
"""How long the first attempt watches the application before the test, to learn its idle calls."""
_RECHECK_S: Final = 0.25
_HUNG_S: Final = 30.0
_PASSWORD: Final = re.compile(r"(://[^/:@\s]*:)[^/@\s]+@")
_TEXT_MAX: Final = 2000


@dataclass
class Wait:
    """One ``eventually`` check in progress.

    Attributes:
        began_s: the monotonic time at which it began.
        tried_s: when the latest try began.
    """

    began_s: float
    tried_s: float = 0.0


class Attempt:
    """The state of one attempt.

    Args:
        stages: how many checks had passed before each point in earlier attempts.
        is_patient: whether a failing check gets ``PATIENCE`` times ``recovery_s``.

    Attributes:
        ops: the history so far.
        is_settled: false if a check passed although the application was still making calls.
        has_trailing_calls: whether the application made calls after the test had ended.
    """

    def __init__(
        self,
        application: Application,
        settings: SweepSettings,
        habits: Habits,
        schedule: Schedule,
        *,
        stages: Mapping[Point, int],
        is_patient: bool,
    ) -> None:
        self.application, self.settings, self.schedule = application, settings, schedule
        self._stages, self._is_patient, self._habits = stages, is_patient, habits
        self._began_ns = time.monotonic_ns()
        self.ops: list[Op] = []
        self.choices: list[Choice] = []
        self.traffic = Traffic(application, habits, self.time_ns)
        self.programs = Programs(application, habits, self.traffic, self._on_exit)
        self.faults = Faults(
            schedule.steps,
            application,
            self.programs,
            self.traffic,
            stall_s=settings.stall_s,
            record=partial(self.record, NEMESIS, "info"),
        )
        self.processes = itertools.count(1)
        self.is_settled, self.has_trailing_calls, self.has_raced = True, False, False
        self._supervisor: list[asyncio.Task[None]] = []
        self._race: Race | None = None
        self._is_over = self._is_checked = self._is_first = False

    @property
    def _quiet_s(self) -> float:
        """How long no call may occur before the application is assumed to have finished."""
        settings = self.settings
        if not self.application.programs:  # nothing can happen in the background
            return 0.0
        may_retry = self.faults.struck and self.traffic.has_unfinished_work()
        return max(settings.quiet_s, settings.recovery_s if may_retry else 0)

    def time_ns(self) -> int:
        return time.monotonic_ns() - self._began_ns

    def record(self, process: int, kind: OpType, f: str, value: Any, error: str = "") -> None:
        """Append an event to the history."""
        error = _PASSWORD.sub(r"\1***@", error)[:_TEXT_MAX]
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

    def _on_exit(self, node: str) -> None:
        self.record(NEMESIS, "info", EXITED, {"node": node})

    async def start(self, *, is_first: bool, is_repetition: bool, may_preload: bool) -> None:
        """Reset the application, and wait until it is ready. A repetition waits longer for that."""
        self._is_first = is_first
        links, has_programs = list(self.application.links), bool(self.application.programs)
        self.application.proxies.set_triggers([Trigger(id=1, links=frozenset(links))])
        await self.application.proxies.watch(links, self._on_call, connections=has_programs)
        recovery_s = self.settings.recovery_s * (PATIENCE if is_repetition else 1)
        startup = Startup(
            self.programs, self.faults, self.traffic, self._habits, recovery_s=recovery_s
        )
        await startup.run(self.application, may_preload=may_preload)
        self._supervisor.append(start_task(self._supervise()))
        if is_first and has_programs:
            since_ns, self.traffic.learns_idle = self.time_ns(), True
            await asyncio.sleep(_IDLE_S)
            self.traffic.learns_idle = False
            self.traffic.learn_blocking_calls((since_ns + self.time_ns()) // 2)

    def _on_call(self, held: HeldCall) -> None:
        caller = self.application.links[held.link][0]
        if self._is_over or (held.shape == CONNECT and caller not in self.traffic.starting):
            self.application.proxies.release(held)
            return
        self.application.proxies.keep(held)
        call, point = self.traffic.observe(held)
        proceed = partial(self._proceed, held, call, point)
        if self._race is not None and not call.is_observer:
            self._race.hold(held.side, call, proceed)
        else:
            proceed()

    def _proceed(self, held: HeldCall, call: Observed, point: Point | None) -> None:
        if held.side == "request" and call.actor:
            call.sent_ns = self.time_ns()
        if held.side != "abandoned" and not (point and self.faults.strike(held, call, point)):
            self.application.proxies.release(held)

    async def begin_action(self) -> None:
        if not self.traffic.is_armed:
            self._check_preparations()
        self._is_checked = False
        self.traffic.begin_action()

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
        self.traffic.end_action()
        while self._is_disturbed():  # noqa: ASYNC110 - exits can only be polled
            await asyncio.sleep(POLL_S)

    def _is_disturbed(self) -> bool:
        self.programs.supervise()
        return self.faults.is_active or self.programs.is_recovering

    async def _supervise(self) -> None:
        """Restart the programs that exit, until canceled."""
        while True:
            self.programs.supervise()
            await self._end_hung_calls()
            await asyncio.sleep(4 * POLL_S)

    async def _end_hung_calls(self) -> None:
        """Reset the connections of a test that would otherwise wait forever for a reply."""
        limit_s = max(_HUNG_S, PATIENCE * self.settings.recovery_s)
        if self.schedule == Schedule() or self.faults.is_active:
            return
        for call in list(self.traffic.pending.values()):
            if call.node == CLIENT and self.time_ns() > call.sent_ns + limit_s * 1e9:
                if time.monotonic() < self.faults.healed_s + limit_s:
                    return
                self.record(
                    NEMESIS, "info", HUNG, {"call": str(call.name), "waited_s": limit_s}
                )
                links = [k for k, ends in self.application.links.items() if ends[0] == CLIENT]
                for state in (LinkState(reset=True), LinkState()):
                    await self.application.proxies.set(dict.fromkeys(links, state))
                return

    def new_race(self, starters: dict[str, Callable[[], None]]) -> Race:
        self.has_raced = True
        order = self.schedule.order
        return Race(self.application, self.traffic, starters, order, self.choices)

    async def run_race(self, race: Race) -> None:
        self._race = race
        try:
            await race.run()
        finally:
            self._race = None

    def _calm_since(self, wait: Wait) -> float:
        """Return the time from which the deadlines of a check count."""
        return max(wait.began_s, self.faults.healed_s, self.programs.recovered_s)

    def _quiet_in(self, wait: Wait) -> float:
        """Return how long it takes at least until the application counts as quiet."""
        traffic, now_s = self.traffic, time.monotonic()
        is_fault_due = any(
            self._stages.get(step.point, 0) <= traffic.stage for step in self.faults.waiting
        )
        if traffic.is_waiting() or self.programs.starting:
            return POLL_S
        if is_fault_due and now_s < self._calm_since(wait) + self.settings.recovery_s:
            return POLL_S
        last_s = max(traffic.active_s, self.faults.healed_s, self.programs.recovered_s)
        return last_s + self._quiet_s - now_s

    def _is_late(self, wait: Wait) -> bool:
        """Whether the application has only repeated itself for too long to wait for quiet."""
        calm_s, recovery_s = self._calm_since(wait), self.settings.recovery_s
        if self.traffic.is_waiting() or self.programs.starting:
            return time.monotonic() > calm_s + PATIENCE * recovery_s
        latest_s = min(max(calm_s, self.traffic.novel_s), calm_s + (PATIENCE - 1) * recovery_s)
        return time.monotonic() > latest_s + max(recovery_s, 2 * self._quiet_s)

    async def await_quiet(self, wait: Wait) -> None:
        """Wait until a check should be tried."""
        await asyncio.sleep(wait.tried_s + _RECHECK_S - time.monotonic())
        while self._is_disturbed() or not self._is_late(wait):
            delay_s = POLL_S if self._is_disturbed() else self._quiet_in(wait)
            if delay_s > 0:
                await asyncio.sleep(min(delay_s, _RECHECK_S))
            elif await self.application.is_busy(self.application.programs):
                await asyncio.sleep(POLL_S)
            else:
                break
        wait.tried_s = time.monotonic()

    async def is_decided(self, wait: Wait, *, has_passed: bool) -> bool:
        """Return whether the latest try of a check is final."""
        if self._is_disturbed():
            return False
        if not has_passed:
            deadline_s = self.settings.recovery_s * (PATIENCE if self._is_patient else 1)
            return wait.tried_s > self._calm_since(wait) + deadline_s
        if self.traffic.active_s > wait.tried_s or self._quiet_in(wait) > 0:
            if not self._is_late(wait):
                return False
            if self._is_first:
                self.traffic.learn_polls(self.time_ns() - round(self.settings.recovery_s * 5e8))
            else:
                self.is_settled = False
        self.traffic.stage += 1
        self._is_checked = True
        return True

    def waited_s(self, wait: Wait) -> float:
        return round(max(0.0, wait.tried_s - self._calm_since(wait)), 1)

    async def finish(self, failure: tuple[OpType, str] | None) -> None:
        """End the attempt, given how the test's own statements have failed, if they have."""
        try:
            if failure is not None:
                # Before the first action, a failure says nothing about the application.
                kind = failure[0] if self.traffic.is_armed else "info"
                self.record(0, "invoke", CHECK, {"name": ""})
                self.record(0, kind, CHECK, {"name": ""}, failure[1])
            elif self._is_first and self.traffic.is_armed and not self._is_checked:
                await self._look_for_trailing_calls()
            self.programs.supervise()
            await asyncio.sleep(0)  # records an exit that has just been noticed
            for node in () if self.programs.is_recovering else self.programs.starting:
                self.record(NEMESIS, "info", UNHEALTHY, {"node": node})
            for text in self._misses():
                self.record(NEMESIS, "info", MISSED, {"text": text})
        finally:
            await self._disarm()  # the programs keep running for the teardown of fixtures

    def _misses(self) -> Iterator[str]:
        for step in self.faults.waiting:
            yield f"the fault {step.fault} found no call at {step.point}"
        order = self.schedule.order
        if not "".join(choice.chosen for choice in self.choices).startswith(order):
            yield f"the race did not follow the order {order}, because its calls vary"

    async def _look_for_trailing_calls(self) -> None:
        calls, ended_ns = self.traffic.calls, self.time_ns()
        await self.await_quiet(Wait(time.monotonic()))
        self.has_trailing_calls = any(
            call.has_effect and (call.replied_ns or 0) > ended_ns for call in calls
        )
        calls[:] = (call for call in calls if call.sent_ns <= ended_ns)

    async def _disarm(self) -> None:
        if not self._is_over:
            self._is_over = True
            await end_tasks(self._supervisor)
            await self.faults.close()

    async def stop(self) -> None:
        """Heal all faults, and kill the programs."""
        try:
            await self._disarm()
        finally:
            await self.programs.stop()
