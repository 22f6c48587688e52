"""Describes a run in which splitbrain's process was saturated, which widens the recorded intervals.

The end marker of such a history has the figures under ``saturation``. They never change the
verdict, because a wider interval can hide an anomaly, but cannot create one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from splitbrain.history.op import NEMESIS, Op

SATURATION: Final = "saturation"
_OWN_CPU_SHARE: Final = 0.75
"""With less CPU time than this, the process was mostly delayed by something other than its work."""


class Saturation(msgspec.Struct, frozen=True, kw_only=True):
    """The part of the main phase in which the process was saturated.

    Attributes:
        time_share: its fraction of the main phase.
        cpu_share: the process's CPU time during it, as a fraction of one core.
        mean_delay_ns: how long a response waited for the process during it, on average.
        max_delay_ns: the longest such wait that was sampled.
    """

    time_share: float
    cpu_share: float
    mean_delay_ns: int
    max_delay_ns: int

    def delay_text(self) -> str:
        return (
            f"splitbrain's own process was saturated for {self.time_share:.0%} of the main phase, "
            f"and added about {_milliseconds(self.mean_delay_ns)} "
            f"(up to {_milliseconds(self.max_delay_ns)}) to latencies"
        )

    def advice_text(self) -> str:
        if self.cpu_share >= _OWN_CPU_SHARE:
            return "its CPU time limited the load; lower --rate or --concurrency"
        return (
            f"the process used only {self.cpu_share:.0%} of a core meanwhile; it was delayed by "
            "other processes, such as nodes or parallel tests, or by a blocking call in an async "
            "client"
        )

    def warning_text(self) -> str:
        """Return the line for a verdict."""
        advice = "lower --rate" if self.cpu_share >= _OWN_CPU_SHARE else "give it an idle core"
        return (
            f"splitbrain's own process lagged by about {_milliseconds(self.mean_delay_ns)}, "
            f"which can hide shorter anomalies; {advice}"
        )


def saturation_of(history: Sequence[Op]) -> Saturation | None:
    """Return the figures in the end marker of a history, if it has any."""
    if not len(history):
        return None
    end = history[-1]
    if end.process != NEMESIS or end.f != "phase" or not isinstance(end.value, dict):
        return None
    try:
        return msgspec.convert(end.value.get(SATURATION), Saturation)
    except msgspec.ValidationError:
        return None


def _milliseconds(time_ns: int) -> str:
    """Format a duration with about two significant digits.

    >>> _milliseconds(123_000), _milliseconds(4_560_000), _milliseconds(789_000_000)
    ('0.12 ms', '4.6 ms', '789 ms')
    """
    time_ms = time_ns / 1e6
    return f"{time_ms:.0f} ms" if time_ms >= 10 else f"{time_ms:.2g} ms"
