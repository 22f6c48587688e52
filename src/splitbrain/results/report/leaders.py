"""The chart of leaders: which node led which term, as reported by the nodes.

``events.jsonl`` holds events that nodes report; nothing here is needed for a verdict.  The ``kind``
of an event is the node's new role, with its ``term``; each candidacy is drawn as a tick.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from splitbrain.results.bands import Application
from splitbrain.results.report.strips import ROW, Label, Strip, backdrop, ms, number, svg_markup
from splitbrain.results.text import clock, plural, visible

_VOTES_MAX = 400
_TERMS_MAX = 600
_ROWS_MAX = 64


class LeaderTerm(NamedTuple):
    """A node as leader of a term, until it reported another role or was killed."""

    start_ns: int
    node: str
    term: int
    end_ns: int


_NO_LEADER = frozenset(
    {
        "follower", "candidate", "pre_candidate", "learner", "start", "stop", "killed", "crash",
        "gone",
    }
)  # fmt: skip
"""Kinds of events that end a node's leadership."""


def leader_terms(
    events: Iterable[Mapping[str, Any]], bands: Sequence[Application], horizon_ns: int
) -> list[LeaderTerm]:
    """Which node led which term, and when, as reported by the nodes.

    Two may overlap: a leader that was cut off remains leader until it learns of a later term.
    """
    kills = [
        (band.start_ns, target, "killed", 0)
        for band in bands
        if band.fault in ("kill", "power", "oom")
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
        if kind in _NO_LEADER or (
            kind == "leader" and open_terms.get(node, (0, term))[1] != term
        ):
            close(node, time_ns)
        if kind == "leader":
            open_terms.setdefault(node, (time_ns, term))
    for node in list(open_terms):
        close(node, horizon_ns)
    return sorted(terms, key=lambda leader: leader[:2])


def _role_events(events: Iterable[Mapping[str, Any]]) -> Iterator[tuple[int, str, str, int]]:
    """Events of the first region that have a time and a node, as (time, node, kind, term).

    Events of other regions name their region; a lane for each would be too much.
    """
    for event in events:
        time_ns, node, term = event.get("time_ns"), event.get("node"), event.get("term")
        if "region" not in event and isinstance(time_ns, int) and isinstance(node, str):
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
    events: Iterable[Mapping[str, Any]] = (),
) -> Strip | None:
    """A lane for each node with the terms that it led, and a tick for each of its candidacies."""
    if not terms:
        return None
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
        labels.append(Label(f"term {leader.term}", top[leader.node], start, stop))
    elections = [
        f"M{number(ms(time_ns))} {top[node] + 3}v{ROW - 6}"
        for time_ns, node, kind, _ in _role_events(events)
        if kind in ("candidate", "pre_candidate") and node in top
    ]
    elements.append(f'<path class="votes" d="{"".join(elections[:_VOTES_MAX])}"/>')
    term_count = plural(len({leader.term for leader in terms}), "term")
    drawn_clause = f"; the {_TERMS_MAX} longest are drawn" if len(terms) > _TERMS_MAX else ""
    return Strip(
        name="leaders",
        title="Leader and term (ticks: elections started)",
        summary=f"{term_count}, as reported by the nodes; last leader "
        f"{visible(terms[-1].node)} from {clock(terms[-1].start_ns)}{drawn_clause}",
        height=len(rows) * ROW,
        svg=svg_markup(elements),
        gutter=[Label(visible(node), i * ROW) for i, node in enumerate(rows)],
        labels=labels,
    )
