"""Charts of exclusive roles: the leader, the lease holder and the issuer of timestamps.

They are drawn from the events that nodes report in ``events.jsonl``, and do not affect the verdict.

- A role change has the new role as its ``kind`` (``leader``, ``follower``, ``candidate``), and a
  ``term``. Each candidacy is drawn as a tick. If the event is ``polled``, its term is only
  splitbrain's count of leaders, and is not shown.
- ``{"kind": "lease", "left_ms": 600}`` acquires or renews a lease, and ``"left_ms": 0`` releases
  it. A lease also ends when its holder loses the leadership.
- ``{"kind": "timestamp", "ms": 1750000005766}`` samples the physical part of an issued timestamp.
  ``waited_ms`` is how long the request had waited, which matters because a node may respond to
  requests that arrived before another node took over. ``ahead_ms`` is how far the timestamp is
  ahead of the node's own clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any, NamedTuple

import msgspec

from splitbrain.results.bands import Application
from splitbrain.results.leaders import NO_LEADER
from splitbrain.results.report.strips import ROW, Label, Strip, backdrop, ms, number, svg_markup
from splitbrain.results.stored_result import SHARD_FIELD
from splitbrain.results.text import and_list, clock, plural, span, visible

_VOTES_MAX = 400
_TERMS_MAX = 600
_ROWS_MAX = 64


_HOLDINGS_MAX = 600
_OVERLAPS_MAX = 60
_HOLDER_EVENTS_MAX = 100


# --- leaders --------------------------------------------------------------------------------------


class LeaderTerm(NamedTuple):
    """A period in which a node was leader, until it reported another role or was killed."""

    start_ns: int
    node: str
    term: int
    end_ns: int


def leader_terms(
    events: Iterable[Mapping[str, Any]], bands: Sequence[Application], horizon_ns: int
) -> list[LeaderTerm]:
    """Return the periods of leadership, as reported by the nodes.

    Periods can overlap, because a partitioned leader remains leader until it learns of a later
    term.
    """
    kills = [
        (band.start_ns, target, "killed", 0)
        for band in bands
        if band.is_crash
        for target in band.targets
    ]
    open_terms: dict[str, tuple[int, int]] = {}
    terms: list[LeaderTerm] = []

    def close(node: str, time_ns: int) -> None:
        if node in open_terms:
            start_ns, term = open_terms.pop(node)
            terms.append(LeaderTerm(start_ns, node, term, time_ns))

    for time_ns, node, kind, term in sorted(
        [*kills, *_role_events(events)], key=lambda event: event[0]
    ):
        if kind in NO_LEADER or (
            kind == "leader" and open_terms.get(node, (0, term))[1] != term
        ):
            close(node, time_ns)
        if kind == "leader":
            open_terms.setdefault(node, (time_ns, term))
    for node in list(open_terms):
        close(node, horizon_ns)
    return sorted(terms, key=lambda leader: leader[:2])


def reports_terms(events: Iterable[Mapping[str, Any]]) -> bool:
    """Whether the terms in the events are the system's own."""
    return not any(event.get("polled") for event in events)


def _role_events(events: Iterable[Mapping[str, Any]]) -> Iterator[tuple[int, str, str, int]]:
    """Yield the events of the first shard that have a time and node, as (time, node, kind, term).

    The chart has no room for the leaders of other shards.
    """
    for event in events:
        time_ns, node, term = event.get("time_ns"), event.get("node"), event.get("term")
        if SHARD_FIELD not in event and isinstance(time_ns, int) and isinstance(node, str):
            yield (
                time_ns,
                node,
                str(event.get("kind", "")),
                term if isinstance(term, int) else 0,
            )


def leader_strip(
    terms: Sequence[LeaderTerm],
    nodes: Sequence[str],
    bands: Sequence[Application],
    horizon_ns: int,
    events: Sequence[Mapping[str, Any]] = (),
) -> Strip | None:
    """Draw a lane for each node with its terms as leader, and a tick for each candidacy."""
    if not terms:
        return None
    has_own_terms = reports_terms(events)
    rows = [*nodes, *sorted({leader.node for leader in terms} - set(nodes))][:_ROWS_MAX]
    top = {node: row * ROW for row, node in reversed([*enumerate(rows)])}
    drawn_terms = [leader for leader in terms if leader.node in top]
    if len(drawn_terms) > _TERMS_MAX:
        longest = sorted(drawn_terms, key=lambda leader: leader.start_ns - leader.end_ns)
        drawn_terms = sorted(longest[:_TERMS_MAX], key=lambda leader: leader[:2])
    elements, labels = backdrop(bands, horizon_ns, len(rows) * ROW), []
    for leader in drawn_terms:
        start, stop = ms(leader.start_ns), ms(leader.end_ns)
        elements.append(
            f'<rect class="reign t{leader.term % 2}" x="{number(start)}" y="{top[leader.node] + 3}" '
            f'width="{number(max(stop - start, 0.001))}" height="{ROW - 6}"/>'
        )
        text = f"term {leader.term}" if has_own_terms else "leader"
        labels.append(Label(text, top[leader.node], start, stop))
    elections = [
        f"M{number(ms(time_ns))} {top[node] + 3}v{ROW - 6}"
        for time_ns, node, kind, _ in _role_events(events)
        if kind in ("candidate", "pre_candidate") and node in top
    ]
    elements.append(f'<path class="votes" d="{"".join(elections[:_VOTES_MAX])}"/>')
    term_count = plural(len({leader.term for leader in terms}), "term")
    source = (
        f"{term_count}, as reported by the nodes"
        if has_own_terms
        else "The leaders that splitbrain found by polling the nodes"
    )
    drawn_clause = (
        f"; only the {_TERMS_MAX} longest are shown" if len(terms) > _TERMS_MAX else ""
    )
    return Strip(
        name="leaders",
        title="Leaders (a tick marks the start of an election)",
        summary=f"{source}; the last leader was "
        f"{visible(terms[-1].node)}, from {clock(terms[-1].start_ns)}{drawn_clause}",
        height=len(rows) * ROW,
        svg=svg_markup(elements),
        gutter=[Label(visible(node), i * ROW) for i, node in enumerate(rows)],
        labels=labels,
    )


# --- periods and their overlaps, for leases and timestamps ----------------------------------------


class Holding(NamedTuple):
    """A period in which a node held the role."""

    begin_ns: int
    end_ns: int
    node: str


class Overlap(NamedTuple):
    """A period in which two nodes held the role."""

    begin_ns: int
    end_ns: int
    nodes: tuple[str, str]


class HolderEvent(NamedTuple):
    """An event in a holder's lane. Its label may extend to ``until_ns``."""

    time_ns: int
    until_ns: int
    node: str
    text: str


def reports_of(
    events: Iterable[Mapping[str, Any]], kind: str, figure: str
) -> list[tuple[int, str, float, Mapping[str, Any]]]:
    """Return (time, node, figure, event) for the complete events of one kind, in order."""
    reports = []
    for event in events:
        time_ns, node, value = event.get("time_ns"), event.get("node"), event.get(figure)
        if (
            event.get("kind") == kind
            and isinstance(time_ns, int)
            and isinstance(node, str)
            and isinstance(value, int | float)
        ):
            reports.append((time_ns, node, float(value), event))
    return sorted(reports, key=lambda report: report[:2])


def overlaps(holdings: Sequence[Holding]) -> list[Overlap]:
    """Return the periods in which two nodes held the role, earliest first.

    >>> overlaps([Holding(0, 1000, "n1"), Holding(900, 1500, "n2"), Holding(1500, 1600, "n1")])
    [Overlap(begin_ns=900, end_ns=1000, nodes=('n1', 'n2'))]
    """
    result: list[Overlap] = []
    open_holdings: list[Holding] = []
    for holding in sorted(holdings):
        open_holdings = [
            earlier for earlier in open_holdings if earlier.end_ns > holding.begin_ns
        ]
        result += (
            Overlap(
                holding.begin_ns,
                min(earlier.end_ns, holding.end_ns),
                (earlier.node, holding.node),
            )
            for earlier in open_holdings
            if earlier.node != holding.node and holding.end_ns > holding.begin_ns
        )
        open_holdings.append(holding)
    return result


def holder_strip(
    strip: Strip,
    holdings: Sequence[Holding],
    holder_events: Sequence[HolderEvent] = (),
    *,
    nodes: Sequence[str],
    bands: Sequence[Application],
    horizon_ns: int,
) -> Strip:
    """Add a lane to ``strip`` for each node that held the role. Overlaps are hatched."""
    holders = {holding.node for holding in holdings}
    rows = [*(node for node in nodes if node in holders), *sorted(holders - set(nodes))]
    top = {node: row * ROW for row, node in enumerate(rows[:_ROWS_MAX])}
    longest = sorted(holdings, key=lambda holding: holding.begin_ns - holding.end_ns)
    height, width_min = len(top) * ROW, ms(horizon_ns) / 1000
    elements = backdrop(bands, horizon_ns, height)
    for begin_ns, end_ns, node in longest[:_HOLDINGS_MAX]:
        if node in top:
            width = max(ms(min(end_ns, horizon_ns)) - ms(begin_ns), width_min)
            elements.append(
                f'<rect class="reign" x="{number(ms(begin_ns))}" y="{top[node] + 3}" '
                f'width="{number(width)}" height="{ROW - 6}"/>'
            )
    labels = [
        Label("overlap", top[node], ms(overlap.begin_ns), ms(overlap.end_ns), kind="gap")
        for overlap in overlaps(holdings)[:_OVERLAPS_MAX]
        for node in overlap.nodes
        if node in top
    ]
    for event in [event for event in holder_events if event.node in top][:_HOLDER_EVENTS_MAX]:
        start = ms(event.time_ns)
        elements.append(
            f'<path class="votes" d="M{number(start)} {top[event.node] + 3}v{ROW - 6}"/>'
        )
        labels.append(Label(event.text, top[event.node], start, ms(event.until_ns)))
    return msgspec.structs.replace(
        strip,
        height=height,
        svg=svg_markup(elements),
        gutter=[Label(visible(node), row_top) for node, row_top in top.items()],
        labels=labels,
    )


# --- leases ---------------------------------------------------------------------------------------


def leases_of(
    events: Iterable[Mapping[str, Any]], terms: Sequence[LeaderTerm]
) -> list[Holding]:
    """Return the periods in which each node held the lease. A timely renewal extends a period.

    >>> event = {"kind": "lease", "left_ms": 600}
    >>> leases_of([{"time_ns": 0, "node": "n1", **event},
    ...            {"time_ns": 400_000_000, "node": "n1", **event}], [])
    [Holding(begin_ns=0, end_ns=1000000000, node='n1')]
    """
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
    """Cut a lease off at the end of the term in which it began, if that is known."""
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
    """Draw a lane for each node that held a lease. Overlaps are hatched."""
    if not leases:
        return None
    strip = Strip(
        name="leases",
        title="Leader leases (for reads without a quorum)",
        summary=_lease_summary(leases),
        height=0,
        svg=svg_markup(()),
    )
    return holder_strip(strip, leases, nodes=nodes, bands=bands, horizon_ns=horizon_ns)


def _lease_summary(leases: Sequence[Holding]) -> str:
    double_leases = overlaps(leases)
    if not double_leases:
        return f"{plural(len(leases), 'lease')}, as reported by the nodes; none overlapped"
    first, second = map(visible, double_leases[0].nodes)
    length_ns = sum(overlap.end_ns - overlap.begin_ns for overlap in double_leases)
    return (
        f"{first} and {second} both held a lease at {clock(double_leases[0].begin_ns)}; "
        f"{plural(len(double_leases), 'overlap')}, {span(length_ns)} in total"
    )


# --- timestamps -----------------------------------------------------------------------------------


_PAUSE_NS = 500_000_000
"""A node stops being the issuer once it has issued no timestamp for this long."""
_JUMP_MS = 500.0
_BEHIND_MS = 100.0


class Timestamp(NamedTuple):
    """A timestamp: when it was requested, which node issued it, and its physical part."""

    time_ns: int
    node: str
    ms: float
    ahead_ms: float


def timestamps_of(events: Iterable[Mapping[str, Any]]) -> list[Timestamp]:
    """The reported timestamps, in the order of their requests."""
    return sorted(
        Timestamp(
            time_ns - round(_figure(event, "waited_ms") * 1e6),
            node,
            physical_ms,
            _figure(event, "ahead_ms"),
        )
        for time_ns, node, physical_ms, event in reports_of(events, "timestamp", "ms")
    )


def _figure(event: Mapping[str, Any], name: str) -> float:
    value = event.get(name)
    return float(value) if isinstance(value, int | float) else 0.0


def issuers_of(timestamps: Sequence[Timestamp]) -> list[Holding]:
    """Return the periods in which each node issued timestamps."""
    open_holdings: dict[str, Holding] = {}
    holdings = []
    for timestamp in timestamps:
        holding = open_holdings.get(timestamp.node)
        if holding is not None and timestamp.time_ns - holding.end_ns <= _PAUSE_NS:
            open_holdings[timestamp.node] = holding._replace(end_ns=timestamp.time_ns)
            continue
        if holding is not None:
            holdings.append(holding)
        open_holdings[timestamp.node] = Holding(
            timestamp.time_ns, timestamp.time_ns, timestamp.node
        )
    return sorted([*holdings, *open_holdings.values()])


def holder_events_of(timestamps: Sequence[Timestamp], horizon_ns: int) -> list[HolderEvent]:
    """Find where timestamps went backward, jumped forward, or got ahead of the node's clock."""
    events: list[tuple[int, str, str]] = []
    highest: Timestamp | None = None
    nodes_behind: set[str] = set()
    for timestamp in timestamps:
        text = ""
        if highest is not None and timestamp.ms < highest.ms:
            text = f"back by {span((highest.ms - timestamp.ms) * 1e6)}"
        elif highest is not None:
            jump_ms = timestamp.ms - highest.ms - (timestamp.time_ns - highest.time_ns) / 1e6
            text = f"+{span(jump_ms * 1e6)}" if jump_ms >= _JUMP_MS else ""
        if timestamp.ahead_ms < _BEHIND_MS:
            nodes_behind.discard(timestamp.node)
        elif timestamp.node not in nodes_behind:
            nodes_behind.add(timestamp.node)
            text = text or f"node clock {span(timestamp.ahead_ms * 1e6)} behind"
        if text:
            events.append((timestamp.time_ns, timestamp.node, text))
        if highest is None or timestamp.ms >= highest.ms:
            highest = timestamp
    end_times = [time_ns for time_ns, _, _ in events[1:]] + [horizon_ns]
    return [
        HolderEvent(time_ns, until_ns, node, text)
        for (time_ns, node, text), until_ns in zip(events, end_times, strict=False)
    ]


def timestamp_strip(
    timestamps: Sequence[Timestamp],
    nodes: Sequence[str],
    bands: Sequence[Application],
    horizon_ns: int,
) -> Strip | None:
    """Draw a lane for each node that issued timestamps. Overlaps are hatched."""
    if not timestamps:
        return None
    issuers, events = issuers_of(timestamps), holder_events_of(timestamps, horizon_ns)
    strip = Strip(
        name="timestamps",
        title="Timestamp issuers",
        summary=_timestamp_summary(issuers, timestamps),
        height=0,
        svg=svg_markup(()),
    )
    return holder_strip(strip, issuers, events, nodes=nodes, bands=bands, horizon_ns=horizon_ns)


def _timestamp_summary(issuers: Sequence[Holding], timestamps: Sequence[Timestamp]) -> str:
    names = list(dict.fromkeys(visible(issuer.node) for issuer in issuers))
    shown_names = and_list([*names[:5], "others"] if names[5:] else names)
    parts = [f"{shown_names}, as reported by the nodes"]
    highest_ms = accumulate((timestamp.ms for timestamp in timestamps), max)
    steps_back = [each for each, ms in zip(timestamps, highest_ms, strict=True) if each.ms < ms]
    if steps_back:
        times = plural(len(steps_back), "time")
        parts.append(
            f"timestamps went backward {times}, first at {clock(steps_back[0].time_ns)}"
        )
    double_issuers = overlaps(issuers)
    if double_issuers:
        parts.append(
            f"two nodes issued timestamps concurrently from {clock(double_issuers[0].begin_ns)}"
        )
    return "; ".join(parts)
