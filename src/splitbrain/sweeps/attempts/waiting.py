"""The waits of an attempt, in which idle time is skipped if that is safe.

Only the test's thread waits in this way, so nothing is skipped while the test runs. Faults and the
restarts that follow them also take real time, except for a stall of background work.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

from splitbrain.substrates.sandbox.messages import ClockUsage
from splitbrain.sweeps.applications.clock import SharedClock, real_time_s
from splitbrain.sweeps.attempts.programs import POLL_S
from splitbrain.sweeps.observing.traffic import AttemptTraffic

RECHECK_S: Final = 0.25
_STEP_S: Final = 5.0
"""The longest skip after which the sweep looks at the application again."""
_SLACK_SHARE, _SLACK_MAX_S = 0.01, 0.5
"""The ticks of Redis may be late by this share of the time since the application has last worked."""
_REVIEW_S: Final = 10.0
_SPEED_MIN: Final = 10.0
"""The seconds that must pass for each second of CPU time, which does not depend on the load."""
_SLOW_REVIEWS_MAX: Final = 3
"""One or two may include the start of a program."""
_PRESENCE_S: Final = 2.0
OVER_BUDGET: Final = "the application polls so much that the time limit is too short for that"


class AttemptWaits:
    """The waits of one attempt.

    Args:
        may_give_up: false if the user has set the horizon, so that real time would be even slower.
        least_speed: the seconds that must pass in each real one, for the time limit to suffice.

    Attributes:
        is_blocked: returns whether a fault or a restart requires real time.
        obstacle: why the attempt has given skipping up, or "".
    """

    def __init__(
        self,
        clock: SharedClock,
        traffic: AttemptTraffic,
        *,
        may_give_up: bool,
        least_speed: float = 0.0,
    ) -> None:
        self._clock = clock
        self._may_give_up = may_give_up
        self._least_speed = least_speed
        self._traffic = traffic
        self.is_blocked: Callable[[], bool] = lambda: False
        self.obstacle = ""
        self._is_waiting = False
        self._waited_s = 0.0
        """The real time at which the latest skip ended."""
        self._usage: ClockUsage | None = None
        self._unreviewed_s = 0.0
        self._slow_reviews = 0

    @property
    def can_skip(self) -> bool:
        return self._clock.is_started and not (self._clock.obstacle or self.obstacle)

    @property
    def is_skipping(self) -> bool:
        """Whether the test is waiting for the sweep, so that time passes quickly."""
        is_present = self._is_waiting or real_time_s() < self._waited_s + _PRESENCE_S
        return self.can_skip and is_present

    async def wait(self, seconds: float) -> None:
        """Wait for at most that long. The caller then decides whether to wait again."""
        if self.is_blocked():
            await asyncio.sleep(min(seconds, POLL_S))
        elif self.can_skip:
            await self._skip(min(seconds, _STEP_S))
        else:
            await asyncio.sleep(min(seconds, RECHECK_S))

    async def sleep(self, seconds: float) -> None:
        end_s = time.monotonic() + seconds
        while (left_s := end_s - time.monotonic()) > 0:
            await self.wait(left_s)

    def hold(self) -> None:
        """Return to real time at once, because a fault begins."""
        self._clock.hold()

    async def _skip(self, seconds: float) -> None:
        self._usage = self._usage or self._clock.usage()
        silent_s = time.monotonic() - max(self._traffic.active_s, self._traffic.began_ns / 1e9)
        began_s = real_time_s()
        self._is_waiting = True
        try:
            await self._clock.skip(seconds, min(_SLACK_SHARE * silent_s, _SLACK_MAX_S))
        finally:
            self._is_waiting = False
            self._waited_s = real_time_s()
        self._unreviewed_s += self._waited_s - began_s
        if self._may_give_up and self._unreviewed_s > _REVIEW_S:
            self._review(self._usage)

    def _review(self, earlier: ClockUsage) -> None:
        """Give up if the horizon would take too long."""
        usage = self._usage = self._clock.usage()
        real_s, self._unreviewed_s = self._unreviewed_s, 0.0
        skipped_s, cpu_s = usage.skipped_s - earlier.skipped_s, usage.cpu_s - earlier.cpu_s
        is_slow = skipped_s < max(_SPEED_MIN * cpu_s, _REVIEW_S)
        self._slow_reviews = self._slow_reviews + 1 if is_slow else 0
        if self._slow_reviews >= _SLOW_REVIEWS_MAX:
            self.obstacle = usage.cause or "the application is hardly ever idle"
        elif not is_slow and skipped_s < self._least_speed * real_s:
            self.obstacle = OVER_BUDGET
