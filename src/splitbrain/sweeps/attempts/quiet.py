"""Decides when the application has finished its work, so that a check counts.

The application is *quiet* when no fault is active or due, no program is starting or computing,
no call other than an idle one is waiting for its reply, and none has occurred for ``_quiet_s``.
A check passes only if the application was quiet both before and after its try, or is *late*: it
has only repeated itself for so long that it will probably never be quiet.

An earlier check could pass just before a retry breaks the state. Whether a program is computing is
sampled only before the try. ``SweepAttempt`` lists the invariants that this decision relies on.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Final

from splitbrain.nemesis.triggers.call_points import CallPoint
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.horizon import Horizon, PendingCheck
from splitbrain.sweeps.attempts.programs import POLL_S, Programs
from splitbrain.sweeps.attempts.waiting import RECHECK_S, AttemptWaits
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.passivity import Passivity
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import ENDLESS, PATIENCE, SweepSettings

_DISTURBED_S: Final = 1.0
"""How much of a stall is skipped before the sweep looks for its end."""


class Quiet:
    """Times the checks of one attempt.

    Args:
        recorded: the call that was at each point in earlier attempts.

    Attributes:
        is_checked: whether a check has passed since the latest action.
        is_settled: false if a check passed although the application was still making calls.
    """

    def __init__(
        self,
        application: SweptApplication,
        settings: SweepSettings,
        traffic: AttemptTraffic,
        programs: Programs,
        faults: AttemptFaults,
        passivity: Passivity,
        *,
        recorded: Mapping[CallPoint, Observed],
        horizon: Horizon,
        waits: AttemptWaits,
    ) -> None:
        self._application = application
        self._settings = settings
        self._traffic = traffic
        self._programs = programs
        self._faults = faults
        self._habits = traffic.habits
        self._recorded = recorded
        self._horizon = horizon
        self._waits = waits
        self.is_checked = False
        self.is_settled = True
        self._passivity = passivity

    @property
    def _active_programs(self) -> list[str]:
        """The programs that may work in the background. A study also watches the passive ones."""
        passive = () if self._traffic.is_learning else self._passivity.nodes
        return [node for node in self._application.programs if node not in passive]

    @property
    def _quiet_s(self) -> float:
        """How long no call may occur before the application is assumed to have finished."""
        settings = self._settings
        if not self._active_programs:
            return 0.0
        quiet_s = settings.quiet_s
        if self._faults.struck and self._waits.can_skip:  # a slow job may be running again
            quiet_s += self._habits.work_s
        if self._faults.struck and self._traffic.has_unfinished_work():  # a timer may retry it
            return max(quiet_s, settings.period_s)
        return quiet_s

    def is_disturbed(self) -> bool:
        """Whether a fault is active or a program is recovering. This restarts exited programs."""
        self._programs.supervise()
        return self._faults.is_active or self._programs.is_recovering

    def _calm_since(self, wait: PendingCheck) -> float:
        """Return the time from which the deadlines of a check count."""
        due_s = self._due_s() or 0.0
        return max(wait.began_s, self._faults.healed_s, self._programs.recovered_s, due_s)

    def _due_s(self) -> float | None:
        """Return when the calls of the faults that should precede this check are expected, if any."""
        times_s = []
        for step in self._faults.waiting:
            if step.is_between_actions:
                continue
            call = self._recorded.get(step.point)
            if call is None:
                times_s.append(0.0)
            elif call.stage <= self._traffic.stage:
                times_s.append(self._traffic.armed_s + call.delay_s)
        return max(times_s, default=None)

    def _is_waiting(self) -> bool:
        has_call = self._traffic.is_waiting(self._ago_ns(self._settings.period_s))
        return has_call or bool(self._programs.starting)

    def _quiet_in(self, wait: PendingCheck) -> float:
        """Return how long it takes at least until the application counts as quiet."""
        traffic = self._traffic
        now_s = time.monotonic()
        if self._is_waiting():
            return POLL_S
        due_in_s = self._calm_since(wait) + self._settings.period_s - now_s
        if self._due_s() is not None and due_in_s > 0:
            return due_in_s
        last_s = max(traffic.active_s, self._faults.healed_s, self._programs.recovered_s)
        return last_s + self._quiet_s - now_s

    def _is_late(self, wait: PendingCheck) -> bool:
        """Whether the application has only repeated itself for too long to wait for quiet.

        A missing reply or a start gets a fixed time. Otherwise, each new kind of call shows progress
        and postpones the deadline, up to a limit. The deadline also allows for twice the longest
        work that a study has measured.
        """
        calm_s = max(self._calm_since(wait), wait.resumed_s)
        period_s = self._settings.period_s
        if self._is_waiting():
            return time.monotonic() > calm_s + PATIENCE * period_s
        periods = ENDLESS if self._traffic.is_learning else PATIENCE
        limit_s = calm_s + (periods - 1) * period_s  # _repetition_s adds the last period
        progress_s = min(self._traffic.novel_s, limit_s)
        latest_s = max(progress_s, calm_s + 2 * self._habits.work_s)
        return time.monotonic() > latest_s + self._repetition_s

    @property
    def _repetition_s(self) -> float:
        return max(self._settings.period_s, 2 * self._quiet_s)

    def _ago_ns(self, seconds: float) -> int:
        return self._traffic.time_ns() - round(seconds * 1e9)

    async def await_quiet(self, wait: PendingCheck) -> None:
        """Wait until a check should be tried."""
        if await self._faults.overtaking.finish_turns():
            self._faults.healed_s = time.monotonic()
        await self._await_next_try(wait)
        while self.is_disturbed() or not self._is_late(wait):
            delay_s = _DISTURBED_S if self.is_disturbed() else self._quiet_in(wait)
            if delay_s > 0:
                await self._waits.wait(delay_s)
            elif await self._application.is_busy(self._active_programs):
                await asyncio.sleep(POLL_S)
            else:
                break
        wait.tried_s = time.monotonic()
        wait.next_s = wait.tried_s + RECHECK_S

    async def await_calm(self) -> None:
        while self.is_disturbed():
            await self._waits.wait(_DISTURBED_S)

    async def _await_next_try(self, wait: PendingCheck) -> None:
        """A long pause ends if the application works again, or if idle time cannot be skipped."""
        is_long = wait.next_s > wait.tried_s + RECHECK_S
        await self._waits.sleep(wait.tried_s + RECHECK_S - time.monotonic())
        while is_long and self._traffic.active_s <= wait.tried_s:
            end_s = min(wait.next_s, self._calm_since(wait) + self._horizon.length_s)
            if time.monotonic() >= end_s or self.is_disturbed():
                return
            await self._waits.wait(end_s - time.monotonic())
        if is_long:
            wait.resumed_s = self._traffic.active_s

    async def is_decided(self, wait: PendingCheck) -> bool:
        """Return whether the check is over, after a try."""
        await self._application.proxies.catch_up()
        if self.is_disturbed():
            return False
        if wait.error:
            is_over = self._horizon.ends_with_failure(wait, self._calm_since(wait))
        else:
            is_over = self._counts(wait) and await self._horizon.ends_with_pass(
                wait, self._calm_since(wait)
            )
        if wait.is_accepted:
            self._traffic.stage += 1
            self.is_checked = True
            self.is_settled &= wait.is_settled
        return is_over

    def _counts(self, wait: PendingCheck) -> bool:
        """Whether a try that has passed was made when the application had finished its work."""
        wait.is_settled = True
        was_active_during_try = self._traffic.active_s > wait.tried_s
        if was_active_during_try or self._quiet_in(wait) > 0:
            if not self._is_late(wait):
                return False
            if self._traffic.is_learning:
                self._traffic.learn_polls(self._ago_ns(self._repetition_s))
            else:
                wait.is_settled = False
        elif self._traffic.is_learning:
            self._habits.work_s = max(
                self._habits.work_s, self._traffic.active_s - wait.began_s
            )
            self._traffic.review_polls(self._ago_ns(self._quiet_s))
        return True

    def waited_s(self, wait: PendingCheck) -> float:
        return round(max(0.0, wait.tried_s - self._calm_since(wait)), 1)

    async def await_end_of_work(self) -> None:
        """Wait as a check would, for a test that has none. Learn the polls that prevent quiet."""
        wait = PendingCheck(time.monotonic())
        await self.await_quiet(wait)
        if self._quiet_in(wait) > 0:
            self._traffic.learn_polls(self._ago_ns(self._repetition_s))
