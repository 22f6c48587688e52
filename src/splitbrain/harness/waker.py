"""Lets the driver sleep until its next operation is due, or until something happens."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class Waker:
    """Suspends one task at a time.

    Args:
        now: returns the test's time in nanoseconds.
        lead_ns: how much earlier timers are set.
    """

    def __init__(self, now: Callable[[], int], *, is_real_time: bool, lead_ns: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._now = now
        self._is_real_time = is_real_time
        self._lead_ns = lead_ns
        self._waiter: asyncio.Future[None] | None = None
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_ns = 0

    async def wait(self, until_ns: int | None) -> None:
        """Wait for a call of ``wake``, or at most until the given time."""
        waiter = self._waiter = self._loop.create_future()
        timer = None
        if until_ns is not None and self._is_real_time:
            self._set_alarm(until_ns)
        elif until_ns is not None:
            timer = self._loop.call_later(self._delay_s(until_ns), self.wake)
        try:
            await waiter
        finally:
            self._waiter = None
            if timer is not None:
                timer.cancel()

    def _delay_s(self, until_ns: int) -> float:
        # Wait at least a microsecond, or an event loop that rounds down would keep waking too early.
        return max((until_ns - self._now() - self._lead_ns) / 1e9, 1e-6)

    def _set_alarm(self, until_ns: int) -> None:
        """Wake at this time or earlier. Keeping an earlier timer is cheaper than replacing it."""
        if self._alarm is not None:
            if self._alarm_ns <= until_ns:
                return
            self._alarm.cancel()
        self._alarm_ns = until_ns
        self._alarm = self._loop.call_later(self._delay_s(until_ns), self._on_alarm)

    def _on_alarm(self) -> None:
        self._alarm = None
        self.wake()

    def wake(self) -> None:
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)
