"""The report's section on the pods of a run on Kubernetes: their events and their logs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from splitbrain.checkers.runs.pod_events import pod_events
from splitbrain.results.pod_logs import KeptLine, is_marker
from splitbrain.results.report.page import Page
from splitbrain.results.report.size_limits import NAME_MAX, PART_MAX, VALUE_MAX, cut, fit
from splitbrain.results.text import plural

_TABLE_BUDGET: Final = 60_000


class _Row(NamedTuple):
    time_ns: int
    node: str
    kind: str
    text: str
    is_warning: bool


def pods_section(page: Page) -> dict[str, Any] | None:
    """Return the template's context for the section, or None if the nodes were not pods."""
    data = page.data
    if not data.pod_logs:
        return None
    observed = [
        _Row(
            event.time_ns,
            cut(event.node or "", NAME_MAX),
            cut(event.kind, NAME_MAX),
            cut(event.text, VALUE_MAX),
            event.is_problem,
        )
        for event in pod_events(page.nemesis)
    ]
    reported = [
        _Row(
            int(event.get("time_ns", 0)),
            str(event.get("node") or ""),
            str(event.get("reason", "")),
            str(event.get("text", "")),
            event.get("type") == "Warning",
        )
        for event in data.events
        if event.get("kind") == "kubernetes-event"
    ]
    budget = PART_MAX // len(data.pod_logs)
    return {
        "observed": _table(observed),
        "reported": _table(reported),
        "logs": [(node, list(_log(lines, budget))) for node, lines in data.pod_logs.items()],
    }


def _table(rows: Sequence[_Row]) -> dict[str, Any]:
    """If not all rows fit, warnings are kept first."""
    shown, omitted = fit(sorted(rows, key=lambda row: not row.is_warning), _TABLE_BUDGET)
    shown = sorted(shown, key=lambda row: row.time_ns)
    return {"rows": shown, "omitted": omitted, "total": len(rows)}


def _log(lines: Sequence[KeptLine], budget: int) -> Iterator[tuple[str, bool]]:
    """Yield the lines that fit, and whether each is a marker. All containers get the same number."""
    shown, _ = fit(sorted(lines, key=lambda line: (line.distance, -line.number)), budget)
    previous = 0
    for number, _, text in sorted(shown):
        if omitted := number - previous - 1:
            yield f"... {plural(omitted, 'line')} omitted ...", False
        yield text, is_marker(text)
        previous = number
