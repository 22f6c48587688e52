"""How long no operation succeeded, and how soon after a heal one did.

Figures only: always valid.  They tell an operator what a fault costs, and a drill can limit them.

    faults     |---- partition ----|
    successes  x x x             x    x x x x
                   '-- outage --'      '- recovery, from the heal to the end of the first
                                          operation that was invoked after it and succeeded

An operation that began before a heal proves nothing about the time after it, so only operations
invoked at or after a heal count for its recovery.  The time between the marks ``heal`` and ``final``
is cut out, because clients send nothing then.  Outages shorter than the usual gap between operations
do not show.

``stats``, all times in seconds since the test began, or seconds long:

``availability``     share of the whole seconds of the main phase with a success; null if there is none
``outage_s``         longest time without a success that began in the main phase; ``outage_at_s``: when
``recovery_s``       longest recovery after a heal that left no other fault active; null without one
``median_recovery_s``  the median of these
``unrecovered``      heals after which no operation succeeded; their time until the end counts
``faults``           the first 200: id, fault, targets, start_s, stop_s, outage_s (longest time without
                     a success from its start to the recovery), recovery_s
``nodes``            for clients bound to each node: availability, outage_s, asked, ok
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from splitbrain.checkers.bands import Band, fault_bands, phase_marks
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import VALID, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS

FAULTS_MAX: Final = 200
"""The number of faults that are listed."""

_SECOND_NS: Final = 1_000_000_000
Ints = npt.NDArray[np.int64]

Call = tuple[int, int]
"""When an operation was invoked and when it succeeded, on the axis of ``_Axis``."""


class AvailabilityChecker:
    """How long no operation succeeded, and how soon one did after a heal."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        axis = _Axis(history)
        attempts: Counter[str] = Counter()
        calls: dict[str, list[Call]] = {}
        for invoke, end in history.invocations():
            node = invoke.node or ""
            attempts[node] += 1
            if end is not None and end.type == "ok":
                call = (axis.position(invoke.time_ns), axis.position(end.time_ns))
                calls.setdefault(node, []).append(call)
        successes = _Successes([call for node_calls in calls.values() for call in node_calls])
        faults, recoveries, unrecovered = _faults(fault_bands(history), successes, axis)
        stats = {
            **successes.figures(axis),
            "recovery_s": max(recoveries, default=None),
            "median_recovery_s": round(median(recoveries), 3) if recoveries else None,
            "unrecovered": unrecovered,
            "faults": faults[:FAULTS_MAX],
            "nodes": {},
        }
        for node in sorted(filter(None, attempts)):
            successful_calls = calls.get(node, [])
            row = _Successes(successful_calls).figures(axis) | {
                "asked": attempts[node],
                "ok": len(successful_calls),
            }
            del row["outage_at_s"]
            stats["nodes"][node] = row
        share, parts = stats["availability"], []
        if share is not None:
            parts.append(f"some operation succeeded in {share:.1%} of the seconds")
        parts.append(
            f"longest time without a success {stats['outage_s']:g} s, from "
            f"{stats['outage_at_s']:g} s"
        )
        if recoveries:
            parts.append(f"slowest recovery after a heal {stats['recovery_s']:g} s")
        return Result(verdict=VALID, summary="; ".join(parts), stats=stats)


class _Axis:
    """Time without the healing phase.

    Attributes:
        begin: start of the main phase.
        heal: its end, where the cut begins.
        end: end of the history, less the cut.
    """

    def __init__(self, history: History) -> None:
        marks = phase_marks(history)
        clients = (op.time_ns for op in history if op.process != NEMESIS)
        self.begin = marks.get("main", next(clients, 0))
        last = max(self.begin, marks.get("end", history[-1].time_ns if len(history) else 0))
        self.heal = min(max(self.begin, marks.get("heal", last)), last)
        self._cut = min(max(self.heal, marks.get("final", last)), last) - self.heal
        self.end = last - self._cut

    def position(self, time_ns: int) -> int:
        return time_ns if time_ns <= self.heal else max(self.heal, time_ns - self._cut)


class _Successes:
    """Operations that succeeded, on the axis."""

    def __init__(self, calls: Sequence[Call]) -> None:
        spans: Ints = np.array(calls, dtype=np.int64).reshape(-1, 2)
        spans = spans[np.argsort(spans[:, 0], kind="stable")]
        self.begins = spans[:, 0]
        self.ends = np.sort(spans[:, 1])
        # For each operation, the earliest end of this one and all that began later.
        self.next_end = np.minimum.accumulate(spans[::-1, 1])[::-1]

    def first_end_after(self, moment: int) -> int | None:
        """The earliest end of an operation that began at ``moment`` or later."""
        i = int(np.searchsorted(self.begins, moment))
        return int(self.next_end[i]) if i < len(self.next_end) else None

    def longest_gap(self, begin: int, end: int) -> tuple[int, int]:
        """The longest time without a success inside [begin, end], and when it began."""
        first = np.searchsorted(self.ends, begin)
        last = np.searchsorted(self.ends, end, side="right")
        points = np.concatenate(([begin], self.ends[first:last], [max(begin, end)]))
        gaps = np.diff(points)
        widest = int(np.argmax(gaps))
        return int(gaps[widest]), int(points[widest])

    def figures(self, axis: _Axis) -> dict[str, Any]:
        """The share of whole seconds of the main phase with a success, and the longest outage."""
        seconds = (axis.heal - axis.begin) // _SECOND_NS
        seconds_with_success = np.unique(
            (self.ends[self.ends >= axis.begin] - axis.begin) // _SECOND_NS
        )
        # An outage that lasts beyond the main phase ends with the first success after it.
        ends_after = self.ends[np.searchsorted(self.ends, axis.heal) :]
        outage, outage_begin = self.longest_gap(
            axis.begin, min([axis.end, *ends_after[:1].tolist()])
        )
        share = (
            round(int((seconds_with_success < seconds).sum()) / seconds, 4)
            if seconds > 0
            else None
        )
        return {
            "availability": share,
            "outage_s": _seconds(outage),
            "outage_at_s": _seconds(outage_begin),
        }


def _faults(
    bands: Sequence[Band], successes: _Successes, axis: _Axis
) -> tuple[list[dict[str, Any]], list[float], int]:
    """A row for each fault; recoveries after heals that left no other fault; heals without one."""
    rows: list[dict[str, Any]] = []
    recoveries: list[float] = []
    unrecovered = 0
    never = np.iinfo(np.int64).max
    begins: Ints = np.array([band.begin_ns for band in bands], dtype=np.int64)
    ends: Ints = np.array(
        [never if band.end_ns is None else band.end_ns for band in bands], dtype=np.int64
    )
    for number, band in enumerate(bands):
        stop = None if band.end_ns is None else axis.position(band.end_ns)
        first_success = None if stop is None else successes.first_end_after(stop)
        outage_end = axis.end if first_success is None else first_success
        outage, _ = successes.longest_gap(axis.position(band.begin_ns), outage_end)
        recovery = None
        if stop is not None and not band.once:
            recovery = None if first_success is None else _seconds(first_success - stop)
            still_open = (begins < ends[number]) & (ends > ends[number])
            if not still_open.any():
                recoveries.append(_seconds(outage_end - stop))
                unrecovered += first_success is None
        rows.append(
            {
                "id": band.id,
                "fault": band.fault,
                "targets": [str(target) for target in band.value.get("targets") or ()],
                "start_s": _seconds(band.begin_ns),
                "stop_s": None if band.end_ns is None else _seconds(band.end_ns),
                "outage_s": _seconds(outage),
                "recovery_s": recovery,
            }
        )
    return rows, recoveries, unrecovered


def _seconds(time_ns: int) -> float:
    return round(time_ns / _SECOND_NS, 3)


CHECKERS = {"availability": AvailabilityChecker}
