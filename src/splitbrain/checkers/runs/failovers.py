"""Finds a run in which isolating the leader never caused a failover.

Such a run has not tested a split brain.  Usually the partition spared whatever decides the failover,
such as an external lock service, or the system waits longer than the test assumes.

The history's end marker lists each change of the reported leaders as ``[time_ns, [node, ...]]``.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from splitbrain.checkers.bands import Band, effect_of, end_marker, merge, phase_marks
from splitbrain.checkers.first_write import crash_name
from splitbrain.history.history import History

LEADERS: Final = "leaders"
"""The key of the leaders in the history's end marker."""

LeaderChange = tuple[int, Sequence[str]]


def missing_failover(
    history: History,
    bands: Sequence[Band],
    nodes: Sequence[str],
    failover_s: float,
    *,
    is_expected: bool,
) -> str:
    """Describe the longest isolation of a leader if none caused a failover, or else return "".

    Args:
        failover_s: the time within which the other nodes should replace an isolated leader.
        is_expected: whether the system is known to fail over.  Otherwise its leader may be fixed,
            unless the history shows that it changed.
    """
    end = end_marker(history)
    changes: Sequence[LeaderChange] = end.get(LEADERS, ())
    failovers_ns = [
        at_ns for (_, old), (at_ns, new) in pairwise(changes) if set(new) - set(old)
    ]
    is_possible = len(nodes) > 2 and math.isfinite(failover_s)
    if not is_possible or not (is_expected or failovers_ns):
        return ""
    isolations = []
    for band in bands:
        leader = _isolated_leader(band, changes, nodes)
        if leader is None or band.end_ns is None:
            continue
        # An election may end after the heal, but a later fault may cause its own.
        later_ns = (other.begin_ns for other in bands if other.begin_ns > band.end_ns)
        until_ns = min(later_ns, default=math.inf)
        if any(band.begin_ns <= at_ns <= until_ns for at_ns in failovers_ns):
            return ""
        isolations.append((band, leader))
    if not isolations:
        return ""
    restart_ns = phase_marks(history).get("main", 0)
    longest_s, begin_ns, leader = max(
        (_undisturbed_s(band, bands, restart_ns), band.begin_ns, leader)
        for band, leader in isolations
    )
    if longest_s <= failover_s:
        return ""
    return (
        f"the leader {leader} was isolated for {longest_s:.1f} s by the partition at "
        f"{begin_ns / 1e9:.3f} s, but no other node took over, which should take at most "
        f"{failover_s:g} s"
    )


def _isolated_leader(
    band: Band, changes: Sequence[LeaderChange], nodes: Sequence[str]
) -> str | None:
    """Return the only leader if the fault cut all of its links to other nodes, and no others."""
    if band.fault != "partition" or effect_of(band) == "denied":
        return None
    leaders = next((names for at_ns, names in reversed(changes) if at_ns <= band.begin_ns), ())
    parameters = band.value.get("parameters") or {}
    if not leaders and changes and "leader" in parameters:  # the first poll had not finished
        leaders = (parameters["leader"],)
    if len(leaders) != 1:
        return None
    cut = {(i, j) for i, j in parameters.get("cut", ()) if i in nodes and j in nodes}
    links = {(i, j) for i in nodes for j in nodes if i != j and leaders[0] in (i, j)}
    return leaders[0] if cut == links else None


def _undisturbed_s(band: Band, bands: Sequence[Band], restart_ns: int) -> float:
    """Return the longest part of a healed fault without another fault or a starting node."""
    assert band.end_ns is not None
    others = [other for other in bands if other is not band and other.begin_ns < band.end_ns]
    crashes = filter(crash_name, others)
    disturbances = [
        *merge(others, recovery_ns=0, end_ns=band.end_ns),
        *merge(crashes, recovery_ns=restart_ns, end_ns=band.end_ns),
    ]
    longest_ns = 0
    since_ns = band.begin_ns
    for begin_ns, end_ns in sorted(disturbances):
        longest_ns = max(longest_ns, begin_ns - since_ns)
        since_ns = max(since_ns, end_ns)
    return max(longest_ns, band.end_ns - since_ns) / 1e9
