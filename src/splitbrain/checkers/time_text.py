"""Format times with just enough decimals to distinguish them, but at least three.

Code that writes one part of a sentence does not have the times in the other parts.  Each time is
therefore written in full, and ``Anomaly`` and ``Result`` remove the unnecessary digits:

    >>> shorten_times([f"written by {exact(60_000_100)}, read at {exact(60_000_400)}"])
    ['written by 0.0600001 s, read at 0.0600004 s']
    >>> shorten_times([f"written by {exact(60_000_100)}", f"read at {exact(70_000_000)}"])
    ['written by 0.060 s', 'read at 0.070 s']
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from splitbrain.history.op import Op

DIGITS_MIN: Final = 3
DIGITS_MAX: Final = 9
"""Nanosecond precision."""
_EXACT: Final = re.compile(r"\b(\d+)\.(\d{9}) s\b")


def when(op: Op) -> str:
    """Return the time of an event, or its number if the history has no times."""
    return time_or_event(op.time_ns, op.index)


def time_or_event(time_ns: int, index: int) -> str:
    return f"event {index}" if time_ns < 0 else exact(time_ns)


def in_order(earlier: Op, later: Op) -> tuple[str, str]:
    """Return the times of two events, or their numbers if the history has no times."""
    return when(earlier), when(later)


def exact(time_ns: int) -> str:
    return _seconds(time_ns, DIGITS_MAX)


def shorten_times(texts: Sequence[str]) -> list[str]:
    """Round the times in related texts to the fewest digits that keep different times distinct."""
    times = {
        int(seconds + fraction) for text in texts for seconds, fraction in _EXACT.findall(text)
    }
    digits = DIGITS_MIN
    while digits < DIGITS_MAX and len({_seconds(t, digits) for t in times}) < len(times):
        digits += 1
    return [
        _EXACT.sub(lambda time: _seconds(int(time[1] + time[2]), digits), text)
        for text in texts
    ]


def _seconds(time_ns: int, digits: int) -> str:
    """Round with integer arithmetic, because a Unix time in nanoseconds exceeds a float's precision."""
    unit_ns = 10 ** (DIGITS_MAX - digits)
    seconds, fraction = divmod((time_ns + unit_ns // 2) // unit_ns, 10**digits)
    return f"{seconds}.{fraction:0{digits}d} s"
