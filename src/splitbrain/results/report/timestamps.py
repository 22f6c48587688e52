"""The chart of timestamps: which node issues them, when they jump, and when they go back.

From time to time a node reports ``{"kind": "timestamp", "ms": 1750000005766}``, the physical part of
a timestamp that it issues.  ``waited_ms`` is how long the request had waited: a node may answer
requests from before another one took over.  ``ahead_ms`` is how far the timestamp is ahead of the
node's own clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from splitbrain.results.bands import Application
from splitbrain.results.report.holders import (
    HolderEvent,
    Holding,
    holder_strip,
    overlaps,
    reports_of,
)
from splitbrain.results.report.strips import Strip, svg_markup
from splitbrain.results.text import and_list, clock, plural, span, visible

_PAUSE_NS = 500_000_000
"""If a node issues none for longer, its holding period ends."""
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
    """Which nodes issued timestamps, and when."""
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
    """When timestamps went back, jumped ahead, or began to run ahead of the node's clock."""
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
            text = text or f"its clock is {span(timestamp.ahead_ms * 1e6)} behind"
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
    """A lane for each node that issued timestamps; overlaps are hatched."""
    if not timestamps:
        return None
    issuers, events = issuers_of(timestamps), holder_events_of(timestamps, horizon_ns)
    strip = Strip(
        name="timestamps",
        title="Who gives timestamps",
        summary=_timestamp_summary(issuers, events),
        height=0,
        svg=svg_markup(()),
    )
    return holder_strip(strip, issuers, events, nodes=nodes, bands=bands, horizon_ns=horizon_ns)


def _timestamp_summary(issuers: Sequence[Holding], events: Sequence[HolderEvent]) -> str:
    names = list(dict.fromkeys(visible(issuer.node) for issuer in issuers))
    parts = [f"{and_list(names[:5])}{' and others' if len(names) > 5 else ''}, as they report"]
    steps_back = [event for event in events if event.text.startswith("back")]
    if steps_back:
        times = plural(len(steps_back), "time")
        parts.append(f"timestamps went back {times}, first at {clock(steps_back[0].time_ns)}")
    double_issuers = overlaps(issuers)
    if double_issuers:
        parts.append(f"two nodes gave them at once from {clock(double_issuers[0].begin_ns)}")
    return "; ".join(parts)
