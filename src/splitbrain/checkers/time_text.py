"""Format times with just enough decimals to distinguish them, but at least three."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Self

from splitbrain.history.op import Op

DIGITS_MIN: Final = 3
DIGITS_MAX: Final = 9
"""Nanosecond precision."""


class TimeFormat:
    """The format of the times that appear together in one text.

    >>> TimeFormat([60_000_100, 60_000_400]).seconds(60_000_100)
    '0.0600001 s'
    >>> TimeFormat([60_000_100, 70_000_000]).seconds(60_000_100)
    '0.060 s'
    """

    def __init__(self, times_ns: Iterable[int]) -> None:
        times = {time_ns for time_ns in times_ns if time_ns >= 0}
        digits = DIGITS_MIN
        while digits < DIGITS_MAX and len({_seconds(t, digits) for t in times}) < len(times):
            digits += 1
        self._digits = digits

    @classmethod
    def of(cls, *events: Op | None) -> Self:
        """Return the format for the times of these events.  None is ignored."""
        return cls(op.time_ns for op in events if op is not None)

    def seconds(self, time_ns: int) -> str:
        return _seconds(time_ns, self._digits)

    def when(self, op: Op) -> str:
        """Return the time of an event, or its number if the history has no times."""
        return self.time_or_event(op.time_ns, op.index)

    def time_or_event(self, time_ns: int, index: int) -> str:
        return f"event {index}" if time_ns < 0 else self.seconds(time_ns)


MILLISECONDS: Final = TimeFormat(())
"""The format for a text with a single time."""


def when(op: Op) -> str:
    """Return the time or number of an event, for a text that has no other time."""
    return MILLISECONDS.when(op)


def _seconds(time_ns: int, digits: int) -> str:
    """Round with integer arithmetic, because a Unix time in nanoseconds exceeds a float's precision."""
    unit_ns = 10 ** (DIGITS_MAX - digits)
    seconds, fraction = divmod((time_ns + unit_ns // 2) // unit_ns, 10**digits)
    return f"{seconds}.{fraction:0{digits}d} s"
