"""One node's clocks with faults: a pure function of the true clocks and the faults so far.

The simulator and real node processes use the same class.  It never reads a clock: its owner reads the
true (base) clocks and passes their values.

There are three faults, like those that clocks have in practice (a step by an operator or NTP, an
unstable time source, a crystal that runs fast or slow):

- **jump** adds an offset to the wall clock, once;
- **strobe** switches the wall clock between the correct time and ``delta`` more, each ``period``;
- **drift** lets *both* clocks run at (1 + rate) times the true speed, from now on.

Monotonic time never goes back: a drift changes its slope, not its value, and ``reset`` does not change
its value either.  The wall clock is correct again after ``reset``.

    >>> clock = SkewedClock()
    >>> clock.drift(1_000, 0.5)           # 50 % fast from base time 1000 on
    >>> clock.monotonic_ns(1_000), clock.monotonic_ns(3_000)
    (1000, 4000)
    >>> clock.base_deadline(4_000)        # the base time at which the node's clock shows 4000
    3000

All values are integers: the rate is in parts per billion, and the inverse is exact:
``base_deadline(t)`` is the *least* base time at which ``monotonic_ns`` has reached ``t``.
"""

from __future__ import annotations

_BILLION = 1_000_000_000

RATE_MIN = -0.99
"""The slowest drift: one percent of the true speed.  A clock never stops."""


class SkewedClock:
    """The clocks of one node.

    Args:
        origin_ns: the difference between the node's monotonic clock and the base clock without any
            fault; the zero point of monotonic clocks differs between machines.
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
        """How far the monotonic clock is ahead of the base clock; None while it drifts."""
        self._ppb = 0
        self._wall_gain = 0  # what drift had added to the wall clock before the anchor
        self._jump = 0
        self._strobe_delta = self._strobe_start = 0
        self._strobe_period = 1
        self._strobe_end: int | None = None

    # -- reading -----------------------------------------------------------------------------

    @property
    def rate(self) -> float:
        """The current drift: 0.1 is ten percent fast."""
        return self._ppb / _BILLION

    def monotonic_ns(self, base_ns: int) -> int:
        """The node's monotonic clock when the base clock shows ``base_ns``."""
        elapsed = base_ns - self._anchor_base
        if not self._ppb:
            return self._anchor_local + elapsed
        return self._anchor_local + elapsed + elapsed * self._ppb // _BILLION

    def wall_ns(self, base_ns: int, base_wall_ns: int) -> int:
        """The node's wall clock at these values of the two base clocks."""
        wall = base_wall_ns + self._jump + self._wall_gain
        if self._ppb:
            wall += (base_ns - self._anchor_base) * self._ppb // _BILLION
        if self._strobe_delta:
            wall += self._strobe(base_ns)
        return wall

    def base_deadline(self, local_ns: int) -> int:
        """The least base time, since the last change of rate, at which the clock shows ``local_ns``.

        A timer for it must be armed again after :meth:`drift` or :meth:`reset` has changed the rate.
        """
        remaining_ns = local_ns - self._anchor_local
        if remaining_ns <= 0 or not self._ppb:
            return self._anchor_base + max(0, remaining_ns)
        # least e with e + e * ppb // 10^9 >= remaining  <=>  e >= remaining * 10^9 / (10^9 + ppb)
        return self._anchor_base - (-remaining_ns * _BILLION // (_BILLION + self._ppb))

    # -- faults ------------------------------------------------------------------------------

    def jump(self, delta_ns: int) -> None:
        """Add ``delta_ns`` to the wall clock; jumps add up."""
        self._jump += delta_ns

    def strobe(
        self, base_ns: int, delta_ns: int, period_ns: int, *, until_ns: int | None = None
    ) -> None:
        """Let the wall clock show ``delta_ns`` more in every other period, starting with this one.

        Args:
            base_ns: the base clock now.
            delta_ns: may be negative.
            until_ns: base time at which it ends; None: at :meth:`reset`.  A second strobe replaces
                the first.

        Raises:
            ValueError: a period that is not positive.
        """
        if period_ns <= 0:
            raise ValueError(f"strobe: period of {period_ns} ns; it must be positive")
        self._strobe_start, self._strobe_delta = base_ns, delta_ns
        self._strobe_period, self._strobe_end = period_ns, until_ns

    def drift(self, base_ns: int, rate: float) -> None:
        """Let both clocks run at (1 + rate) times the true speed from ``base_ns`` on.

        Raises:
            ValueError: a rate below RATE_MIN.
        """
        if rate < RATE_MIN:
            raise ValueError(f"drift: rate {rate} is below {RATE_MIN}; time must go on")
        self._anchor(base_ns)
        self._ppb = round(rate * _BILLION)
        self.ahead_ns = None if self._ppb else self._anchor_local - base_ns

    def reset(self, base_ns: int) -> None:
        """Correct the speed and the wall clock; monotonic time continues from its value."""
        self._anchor(base_ns)
        self._ppb = self._wall_gain = self._jump = self._strobe_delta = 0
        self.ahead_ns = self._anchor_local - base_ns

    def _anchor(self, base_ns: int) -> None:
        """Start a new linear section of the clocks at ``base_ns``."""
        gain = (base_ns - self._anchor_base) * self._ppb // _BILLION
        self._anchor_local = self.monotonic_ns(base_ns)
        self._wall_gain += gain
        self._anchor_base = base_ns

    def _strobe(self, base_ns: int) -> int:
        if self._strobe_end is not None and base_ns >= self._strobe_end:
            return 0
        periods = (base_ns - self._strobe_start) // self._strobe_period
        return 0 if periods % 2 else self._strobe_delta
