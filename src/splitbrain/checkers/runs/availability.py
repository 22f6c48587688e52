"""Measure outages, and the time that the system takes to recover after a fault is healed.

This checker only reports figures, so its verdict is always valid.  The figures show an operator
what a fault costs, and a drill can set limits on them.

    faults     |---- partition ----|
    successes  x x x             x    x x x x
                   '-- outage --'      '- recovery, from the heal to the end of the first
                                          operation that was invoked after it and succeeded

An operation that began before a heal proves nothing about the time after it, so recovery counts
only operations invoked at or after the heal.  The time between the phase marks ``heal`` and
``final`` is excluded, because clients send nothing then.  Outages shorter than the usual gap
between operations cannot be detected.

In ``stats``, durations are in seconds, and times are in seconds since the start of the test:

- ``availability``: the fraction of the main phase's full seconds that contain a success.
- ``outage_s``: the longest time without a success that began in the main phase.
- ``outage_at_s``: when that outage began.
- ``recovery_s``: the longest recovery after a heal that left no other fault active.
- ``median_recovery_s``: the median of those recoveries.
- ``unrecovered``: the number of heals after which no operation succeeded.
- ``faults``: id, fault, targets, start_s, stop_s, outage_s and recovery_s of the first 200 faults.
- ``nodes``: availability, outage_s, asked and ok for the clients of each node.

A figure is null if there was nothing to measure.  If the system never recovered from a heal, the
time until the end of the test counts as its recovery.  The outage of a single fault is the longest
time without a success between its start and the recovery.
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
from splitbrain.checkers.statement import ROUTINE
from splitbrain.checkers.verdict import VALID, Result
from splitbrain.history.excerpt import overview_of
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS

FAULTS_MAX: Final = 200
"""The maximum number of faults listed in ``stats``."""

_SECOND_NS: Final = 1_000_000_000
Ints = npt.NDArray[np.int64]

_NO_CALLS: Final[Ints] = np.empty(0, np.int64)


class AvailabilityChecker:
    """Measures outages and recovery times."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        axis = _Axis(history)
        attempts, succeeded, times = _operations_by_node(history)
        calls = {
            node: axis.positions(np.asarray(node_times, np.int64))
            for node, node_times in times.items()
        }
        successes = _Successes(np.concatenate([_NO_CALLS, *calls.values()]))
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
            row = _Successes(calls.get(node, _NO_CALLS)).figures(axis) | {
                "asked": attempts[node],
                "ok": succeeded[node],
            }
            del row["outage_at_s"]
            stats["nodes"][node] = row
        share, parts = stats["availability"], []
        if share is not None:
            parts.append(f"at least one operation succeeded in {share:.1%} of all seconds")
        parts.append(
            f"the longest outage lasted {stats['outage_s']:g} s and began at "
            f"{stats['outage_at_s']:g} s"
        )
        if recoveries:
            parts.append(f"the slowest recovery after a heal took {stats['recovery_s']:g} s")
        return Result(verdict=VALID, summary="; ".join(parts), stats=stats, statement=ROUTINE)


def _operations_by_node(
    history: History,
) -> tuple[Counter[str], Counter[str], Mapping[str, Sequence[int]]]:
    """Count all operations and the successful ones, and list the begins and ends of the latter."""
    attempts, succeeded = Counter[str](), Counter[str]()
    if overview := overview_of(history):
        for category, count in overview.counts.items():
            attempts[category.node or ""] += count
            succeeded[category.node or ""] += count if category.outcome == "ok" else 0
        sampled = {node or "": node_times for node, node_times in overview.successes.items()}
        return attempts, succeeded, sampled
    times: dict[str, list[int]] = {}
    for invoke, end in history.invocations():
        attempts[invoke.node or ""] += 1
        if end is not None and end.type == "ok":
            times.setdefault(invoke.node or "", []).extend((invoke.time_ns, end.time_ns))
    succeeded = Counter({node: len(node_times) // 2 for node, node_times in times.items()})
    return attempts, succeeded, times


class _Axis:
    """A time axis from which the healing phase is removed.

    Attributes:
        begin: the start of the main phase.
        heal: the end of the main phase, where the removed interval begins.
        end: the end of the history, minus the length of the removed interval.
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

    def positions(self, times_ns: Ints) -> Ints:
        return np.minimum(times_ns, np.maximum(self.heal, times_ns - self._cut))


class _Successes:
    """The successful operations, positioned on the time axis."""

    def __init__(self, begins_and_ends: Ints) -> None:
        spans = begins_and_ends.reshape(-1, 2)
        spans = spans[np.argsort(spans[:, 0], kind="stable")]
        self.begins = spans[:, 0]
        self.ends = np.sort(spans[:, 1])
        # For each operation, the earliest completion among it and all operations that began later.
        self.next_end = np.minimum.accumulate(spans[::-1, 1])[::-1]

    def first_end_after(self, time: int) -> int | None:
        """Return the earliest completion of an operation that began at or after ``time``."""
        i = int(np.searchsorted(self.begins, time))
        return int(self.next_end[i]) if i < len(self.next_end) else None

    def longest_gap(self, begin: int, end: int) -> tuple[int, int]:
        """Return the length and the start of the longest time without a success in [begin, end]."""
        first = np.searchsorted(self.ends, begin)
        last = np.searchsorted(self.ends, end, side="right")
        points = np.concatenate(([begin], self.ends[first:last], [max(begin, end)]))
        gaps = np.diff(points)
        widest = int(np.argmax(gaps))
        return int(gaps[widest]), int(points[widest])

    def figures(self, axis: _Axis) -> dict[str, Any]:
        """Return the availability during the main phase, and the longest outage."""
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
    """Return a row for each fault, the recovery times, and the number of heals without recovery.

    Only heals that left no other fault active count for the last two.
    """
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
