"""Accounts for what happened to the pods of a run on Kubernetes, apart from its faults.

The value of each ``pod-event`` has a ``text`` and one of these kinds:

- ``stuck``: a pod never recovered. ``log`` has the end of its output.
- ``unclear-exit``: a container exited, and may have crashed. It also has a ``log``.
- ``joined``: a further pod joined the selection, and escaped all faults.
- ``rival-leaders``: several pods still claimed to lead when the final reads began.
- ``gap``: a new pod escaped the link fault with the id ``fault`` from ``begin_ns`` to ``end_ns``.
- ``restart``, ``early-restart``, ``back-off``, ``replaced``, ``removed`` and ``unclean-stop``: these
  are only counted. In ``replaced``, ``emptied`` has the volumes that lost their content.
- ``unselected``: something that the test skipped.
- ``indirect``: something that the test assumed.

The first four make the verdict unknown, as does any kind that is not listed here.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.bands import Band, effect_of, fault_bands, value_of
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.first_write import crash_name
from splitbrain.checkers.runs.node_crash import fatal_line
from splitbrain.checkers.runs.pod_notes import EVENT_COUNTS, pod_notes
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import Statement, in_detail, summarize
from splitbrain.checkers.verdict import UNKNOWN, VALID, Observation, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

POD_EVENT: Final = "pod-event"
PODS: Final = "pods"
"""The name of the checker."""


_REASONS: Final = {
    "stuck": "pod-stuck",
    "unclear-exit": "pod-exit",
    "joined": "pod-joined",
    "rival-leaders": "pod-leaders",
}
_ROUTINE_KINDS: Final = (
    "restart",
    "early-restart",
    "back-off",
    "replaced",
    "removed",
    "unclean-stop",
)
_KNOWN_KINDS: Final = frozenset({*_REASONS, *_ROUTINE_KINDS, "gap", "unselected", "indirect"})
_PROBLEMS_MAX: Final = 20
_DIRECT_LINKS: Final = (
    "the pods reach each other directly at their own addresses (a proxy or source NAT between "
    "them would bypass a partition)"
)

Problems = Iterator[tuple[str, Statement]]
"""Reasons for an unknown verdict, each with its summary."""


class PodEvent(msgspec.Struct, frozen=True, kw_only=True):
    kind: str
    text: str
    time_ns: int
    node: str | None
    log: tuple[str, ...] = ()
    emptied: tuple[str, ...] = ()
    fault: str = ""
    begin_ns: int = -1
    end_ns: int = -1

    def __post_init__(self) -> None:
        if self.kind == "gap" and min(self.begin_ns, self.end_ns) < 0:
            raise ValueError("a gap needs begin_ns and end_ns")

    @property
    def is_problem(self) -> bool:
        """Whether this event alone makes the verdict unknown."""
        return self.kind in _REASONS or self.kind not in _KNOWN_KINDS


def pod_events(history: Iterable[Op]) -> list[PodEvent]:
    """Return the events in order. One that cannot be decoded gets the kind ``malformed``."""
    return [_decode(op) for op in history if op.process == NEMESIS and op.f == POD_EVENT]


def _decode(op: Op) -> PodEvent:
    fields = {**value_of(op), "time_ns": op.time_ns, "node": op.node}
    try:
        return msgspec.convert(fields, PodEvent)
    except msgspec.ValidationError as error:
        return PodEvent(kind="malformed", text=str(error), time_ns=op.time_ns, node=op.node)


@declare_scope("excerpt")
class PodsChecker:
    """Every pod recovered, no exit is unexplained, and no pod escaped the faults."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        events, bands = pod_events(history), fault_bands(history)
        gaps = [event for event in events if event.kind == "gap"]
        stats: dict[str, Any] = {EVENT_COUNTS: dict(Counter(event.kind for event in events))}
        if gaps:
            longest_ns = max(gap.end_ns - gap.begin_ns for gap in gaps)
            stats["longest_gap_s"] = round(longest_ns / 1e9, 3)
        if emptied := {volume for event in events for volume in event.emptied}:
            stats["emptied_volumes"] = sorted(emptied)
        assumed = _texts(events, "indirect")
        if any(band.fault == "partition" for band in bands):
            assumed.append(_DIRECT_LINKS)
        skipped = (
            Observation(subject="pods", expected=1, observed=0, problem=text, reason=None)
            for text in _texts(events, "unselected")
        )
        problems = [*_event_problems(events), *_gap_problems(gaps, bands, history)]
        if problems:
            stats["problems"] = [f"{name}: {text}" for name, text in problems[:_PROBLEMS_MAX]]
        reason, summary = (
            problems[0] if problems else (None, summarize("all pod events are accounted for"))
        )
        notes = pod_notes(stats, [str(problem) for _, problem in problems])
        return Result.of(
            UNKNOWN if problems else VALID,
            replace(summary, notes=notes, is_routine=True),
            reason=reason,
            stats=stats,
            assumed=tuple(assumed),
            observations=tuple(skipped),
        )


def _texts(events: Sequence[PodEvent], kind: str) -> list[str]:
    return list(dict.fromkeys(event.text for event in events if event.kind == kind))


def _event_problems(events: Sequence[PodEvent]) -> Problems:
    for kind, reason in _REASONS.items():
        yield from ((reason, _with_log(event)) for event in events if event.kind == kind)
    for event in events:
        if event.kind not in _KNOWN_KINDS:
            yield (
                "pod-event",
                in_detail(f"{event.kind} event at {event.time_ns / 1e9:.3f} s: {event.text}"),
            )


def _with_log(event: PodEvent) -> Statement:
    lines = [line for line in event.log if line.strip()]
    if not lines:
        return in_detail(event.text)
    return in_detail(event.text, f"its log shows: {fatal_line(lines) or lines[-1]}")


def _gap_problems(
    gaps: Sequence[PodEvent], bands: Sequence[Band], history: History
) -> Problems:
    """Report each fault of which no injection applied to all pods for half of its time."""
    ids = {band.id for band in bands}
    escaped: set[str] = set()
    intact: set[str] = set()
    for band in bands:
        if crash_name(band):
            continue
        # A plugin's fault may cut links under an id that the history does not record.
        own_gaps = [gap for gap in gaps if gap.fault == band.id or gap.fault not in ids]
        begin_ns, end_ns = _active_time(band, history)
        if 2 * _covered_ns(own_gaps, begin_ns, end_ns) > end_ns - begin_ns:
            escaped.add(band.fault)
        elif effect_of(band) in ("effective", "unproven"):
            intact.add(band.fault)
    for fault in sorted(escaped - intact):
        yield (
            "pod-gap",
            in_detail(f"no {fault} fault applied to all pods for at least half of its time"),
        )


def _active_time(band: Band, history: History) -> tuple[int, int]:
    """Return a fault's interval without its injection, which begins with probes of intact links."""
    injected = None if band.once else history.completion(band.start)
    begin_ns = band.begin_ns if injected is None else history.at(injected).time_ns
    return begin_ns, history[-1].time_ns if band.end_ns is None else band.end_ns


def _covered_ns(gaps: Iterable[PodEvent], begin_ns: int, end_ns: int) -> int:
    """Return how much of an interval lies in at least one gap."""
    covered_ns, reached_ns = 0, begin_ns
    for gap in sorted(gaps, key=lambda gap: gap.begin_ns):
        covered_ns += max(0, min(gap.end_ns, end_ns) - max(gap.begin_ns, reached_ns))
        reached_ns = max(reached_ns, gap.end_ns)
    return covered_ns


CHECKERS = {PODS: PodsChecker}
