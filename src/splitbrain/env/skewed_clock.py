"""A node's clocks, computed from the true clocks and the clock faults injected so far.

The simulator and real node processes both use this class. It never reads a clock itself. The caller
reads the true (*base*) clocks and passes in their values.

There are three faults, which model a step by an operator or NTP, an unstable time source, and an
oscillator that runs fast or slow:

- **jump** adds a one-time offset to the wall clock.
- **strobe** alternates the wall clock between the correct time and ``delta`` ahead, switching once
  per ``period``.
- **drift** makes both clocks run at (1 + rate) times the true speed.

Monotonic time never decreases. Drift and ``reset`` change its slope but not its current value.
After ``reset``, the wall clock is correct again.

    >>> clock = SkewedClock()
    >>> clock.drift(1_000, 0.5)           # 50% fast, starting at base time 1000
    >>> clock.monotonic_ns(1_000), clock.monotonic_ns(3_000)
    (1000, 4000)
    >>> clock.base_deadline(4_000)        # the base time at which the node's clock reads 4000
    3000

All arithmetic uses integers, with the rate in parts per billion. This makes the inverse exact:
``base_deadline(t)`` is the earliest base time at which ``monotonic_ns`` has reached ``t``.

This file also runs on SSH hosts, so it must work with only the Python 3.9 standard library.
"""

from __future__ import annotations

from typing import NamedTuple

_BILLION = 1_000_000_000

RATE_MIN = -0.99
"""The lowest drift rate, which is 1% of the true speed. A clock never stops."""


class Skew(NamedTuple):
    """How a node's clocks differ from the base clocks, from ``base_ns`` until the next fault.

    Attributes:
        wall_offset_ns: how far the wall clock is ahead at ``base_ns``, without the strobe.
    """

    base_ns: int
    wall_offset_ns: int
    monotonic_offset_ns: int
    rate: float
    strobe_start_ns: int
    strobe_delta_ns: int
    strobe_period_ns: int

    @property
    def is_zero(self) -> bool:
        return not (
            self.wall_offset_ns or self.monotonic_offset_ns or self.rate or self.strobe_delta_ns
        )

    @property
    def until_flip_ns(self) -> int:
        """The time until the strobe switches to its other offset."""
        period_ns = self.strobe_period_ns
        return period_ns - (self.base_ns - self.strobe_start_ns) % period_ns

    def wait_ns(self, ahead_ns: int, *, wall: bool) -> int:
        """Return the time until a clock first reaches its base clock's reading plus ``ahead_ns``.

        >>> Skew(0, 100, 0, 1.0, 0, 0, 1).wait_ns(500, wall=True)
        200
        """

        def with_offset(offset_ns: int) -> int:
            return max(0, -int((offset_ns - ahead_ns) // (1 + self.rate)))

        if not wall:
            return with_offset(self.monotonic_offset_ns)
        delta_ns = self.strobe_delta_ns
        earliest_ns = with_offset(self.wall_offset_ns + max(delta_ns, 0))
        later = self._replace(base_ns=self.base_ns + earliest_ns)
        is_shifted = (later.base_ns - self.strobe_start_ns) // self.strobe_period_ns % 2 == 0
        if not delta_ns or is_shifted == (delta_ns > 0):
            return earliest_ns
        latest_ns = with_offset(self.wall_offset_ns + min(delta_ns, 0))
        return min(earliest_ns + later.until_flip_ns, latest_ns)


class SkewedClock:
    """The clocks of one node.

    Args:
        origin_ns: the initial offset of the node's monotonic clock from the base clock. Monotonic
            clocks have a different origin on each machine.
    """

    __slots__ = (
        "_anchor_base",
        "_anchor_local",
        "_jump",
        "_ppb",
        "_strobe_delta",
        "_strobe_end",
        "_strobe_period",
        "_strobe_start",
        "_wall_gain",
        "ahead_ns",
    )

    def __init__(self, origin_ns: int = 0) -> None:
        # Since the anchor, the node's monotonic clock has been running at (1 + ppb / 10^9).
        self._anchor_base = 0
        self._anchor_local = origin_ns
        self.ahead_ns: int | None = origin_ns
        """How far the monotonic clock is ahead of the base clock, or None while it is drifting."""
        self._ppb = 0
        self._wall_gain = 0  # wall-clock drift accumulated before the anchor
        self._jump = 0
        self._strobe_delta = self._strobe_start = 0
        self._strobe_period = 1
        self._strobe_end: int | None = None

    # -- reading -----------------------------------------------------------------------------

    @property
    def rate(self) -> float:
        """The current drift rate, where 0.1 means 10% fast."""
        return self._ppb / _BILLION

    def monotonic_ns(self, base_ns: int) -> int:
        """Return the node's monotonic time at base time ``base_ns``."""
        elapsed = base_ns - self._anchor_base
        if not self._ppb:
            return self._anchor_local + elapsed
        return self._anchor_local + elapsed + elapsed * self._ppb // _BILLION

    def wall_ns(self, base_ns: int, base_wall_ns: int) -> int:
        """Return the node's wall-clock time for the given readings of the two base clocks."""
        wall = base_wall_ns + self._jump + self._wall_gain
        if self._ppb:
            wall += (base_ns - self._anchor_base) * self._ppb // _BILLION
        if self._strobe_delta:
            wall += self._strobe(base_ns)
        return wall

    def skew(self, base_ns: int) -> Skew:
        """Return the state of both clocks at ``base_ns``. A strobe is assumed not to end."""
        gain_ns = (base_ns - self._anchor_base) * self._ppb // _BILLION
        return Skew(
            base_ns,
            self._jump + self._wall_gain + gain_ns,
            self.monotonic_ns(base_ns) - base_ns,
            self.rate,
            self._strobe_start,
            self._strobe_delta,
            self._strobe_period,
        )

    def base_deadline(self, local_ns: int) -> int:
        """Return the earliest base time at which the node's clock has reached ``local_ns``.

        The result is never earlier than the last rate change. Timers must be rescheduled after
        :meth:`drift` or :meth:`reset` changes the rate.
        """
        remaining_ns = local_ns - self._anchor_local
        if remaining_ns <= 0 or not self._ppb:
            return self._anchor_base + max(0, remaining_ns)
        # least e with e + e * ppb // 10^9 >= remaining  <=>  e >= remaining * 10^9 / (10^9 + ppb)
        return self._anchor_base - (-remaining_ns * _BILLION // (_BILLION + self._ppb))

    # -- faults ------------------------------------------------------------------------------

    def jump(self, delta_ns: int) -> None:
        """Add ``delta_ns`` to the wall clock. Jumps accumulate."""
        self._jump += delta_ns

    def strobe(
        self, base_ns: int, delta_ns: int, period_ns: int, *, until_ns: int | None = None
    ) -> None:
        """Add ``delta_ns`` to the wall clock in every other period, starting with this one.

        A new strobe replaces the previous one.

        Args:
            base_ns: the current base time.
            delta_ns: the offset, which can be negative.
            until_ns: the base time at which the strobe ends. If None, it lasts until :meth:`reset`.

        Raises:
            ValueError: the period is not positive.
        """
        if period_ns <= 0:
            raise ValueError(
                f"the period of a clock-strobe fault must be positive, got {period_ns} ns"
            )
        self._strobe_start, self._strobe_delta = base_ns, delta_ns
        self._strobe_period, self._strobe_end = period_ns, until_ns

    def drift(self, base_ns: int, rate: float) -> None:
        """Run both clocks at (1 + rate) times the true speed, starting at ``base_ns``.

        Raises:
            ValueError: the rate is below RATE_MIN.
        """
        if rate < RATE_MIN:
            raise ValueError(
                f"the clock drift rate must be at least {RATE_MIN} so that time advances, got "
                f"{rate}"
            )
        self._anchor(base_ns)
        self._ppb = round(rate * _BILLION)
        self.ahead_ns = None if self._ppb else self._anchor_local - base_ns

    def reset(self, base_ns: int) -> None:
        """Restore the correct speed and wall-clock time, without a jump in monotonic time."""
        self._anchor(base_ns)
        self._ppb = self._wall_gain = self._jump = self._strobe_delta = 0
        self.ahead_ns = self._anchor_local - base_ns

    def advance_to(self, base_ns: int, offset_ns: int) -> None:
        """Move the monotonic clock forward until it is at least ``offset_ns`` ahead."""
        self._anchor(base_ns)
        self._anchor_local = max(self._anchor_local, base_ns + offset_ns)
        self.ahead_ns = None if self._ppb else self._anchor_local - base_ns

    def _anchor(self, base_ns: int) -> None:
        """Start a new linear segment of the clocks at ``base_ns``."""
        gain = (base_ns - self._anchor_base) * self._ppb // _BILLION
        self._anchor_local = self.monotonic_ns(base_ns)
        self._wall_gain += gain
        self._anchor_base = base_ns

    def _strobe(self, base_ns: int) -> int:
        if self._strobe_end is not None and base_ns >= self._strobe_end:
            return 0
        periods = (base_ns - self._strobe_start) // self._strobe_period
        return 0 if periods % 2 else self._strobe_delta
