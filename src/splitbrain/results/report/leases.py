"""The chart of leases: who could read without asking a majority, and whether two could at once.

A node reports ``{"kind": "lease", "left_ms": 600}`` whenever its lease begins or is renewed, and
``"left_ms": 0`` when it gives the lease up.  The lease also ends with its leadership.

    >>> event = {"kind": "lease", "left_ms": 600}
    >>> leases_of([{"time_ns": 0, "node": "n1", **event},
    ...            {"time_ns": 400_000_000, "node": "n1", **event}], [])
    [Holding(begin_ns=0, end_ns=1000000000, node='n1')]
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from splitbrain.results.bands import Application
from splitbrain.results.report.holders import Holding, holder_strip, overlaps, reports_of
from splitbrain.results.report.leaders import LeaderTerm
from splitbrain.results.report.strips import Strip, svg_markup
from splitbrain.results.text import clock, plural, span, visible


def leases_of(
    events: Iterable[Mapping[str, Any]], terms: Sequence[LeaderTerm]
) -> list[Holding]:
    """Who held the lease, and when; a lease that is renewed in time continues."""
    open_holdings: dict[str, Holding] = {}
    holdings = []
    for time_ns, node, left_ms, _ in reports_of(events, "lease", "left_ms"):
        until_ns = time_ns + max(0, round(left_ms * 1e6))
        holding = open_holdings.pop(node, None)
        if holding is not None and holding.end_ns >= time_ns:
            open_holdings[node] = holding._replace(end_ns=until_ns)
            continue
        if holding is not None:
            holdings.append(holding)
        if until_ns > time_ns:
            open_holdings[node] = Holding(time_ns, until_ns, node)
    return sorted(
        _ended_with_term(holding, terms) for holding in (*holdings, *open_holdings.values())
    )


def _ended_with_term(holding: Holding, terms: Sequence[LeaderTerm]) -> Holding:
    """The lease, cut at the end of the term in which it began, if that is known."""
    ends = (
        term.end_ns
        for term in terms
        if term.node == holding.node and term.start_ns <= holding.begin_ns < term.end_ns
    )
    return holding._replace(end_ns=min([holding.end_ns, *ends]))


def lease_strip(
    leases: Sequence[Holding],
    nodes: Sequence[str],
    bands: Sequence[Application],
    horizon_ns: int,
) -> Strip | None:
    """A lane for each node that had a lease; overlaps are hatched."""
    if not leases:
        return None
    strip = Strip(
        name="leases",
        title="Leases, by which a leader reads alone",
        summary=_lease_summary(leases),
        height=0,
        svg=svg_markup(()),
    )
    return holder_strip(strip, leases, nodes=nodes, bands=bands, horizon_ns=horizon_ns)


def _lease_summary(leases: Sequence[Holding]) -> str:
    double_leases = overlaps(leases)
    if not double_leases:
        return f"{plural(len(leases), 'lease')}, as reported by the nodes; never two at once"
    first, second = map(visible, double_leases[0].nodes)
    length_ns = sum(overlap.end_ns - overlap.begin_ns for overlap in double_leases)
    return (
        f"two nodes had a lease at once: {first} and {second} from {clock(double_leases[0].begin_ns)}; "
        f"{plural(len(double_leases), 'such time')}, {span(length_ns)} in all"
    )
