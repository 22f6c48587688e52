"""The report's table of the plays of fault sequences."""

from __future__ import annotations

from typing import Any

from splitbrain.results.report.page import Page
from splitbrain.results.report.size_limits import NAME_MAX, cut, fit
from splitbrain.results.verdict_text.faults import shown_play

_TEXT_MAX = 300
_STEPS_BUDGET = 20_000


def sequences_section(page: Page) -> dict[str, Any] | None:
    """Return the template context, or None for a run without sequences.

    If not all plays fit, the verdict's play and those that did not count take priority.
    """
    spec = page.data.spec
    plays = page.plays
    if spec is None or not spec.sequences:
        return None
    suspect = None
    if page.findings:
        anomaly = page.findings[0].anomaly
        culprit = page.suspects.of_anomaly(anomaly)
        suspect = shown_play(anomaly, page.data.history, plays, page.bands, culprit)
    rows: list[dict[str, Any]] = []
    for number, play in enumerate(plays, start=1):
        steps = ((step.time_ns, cut(step.text, _TEXT_MAX)) for step in play.steps)
        shown_steps, _ = fit(steps, _STEPS_BUDGET)
        rows.append(
            {
                "number": number,
                "sequence": cut(play.sequence, NAME_MAX),
                "variant": play.variant,
                "begin_ns": play.begin_ns,
                "problem": cut(play.problem, _TEXT_MAX),
                "steps": shown_steps,
                "step_count": len(play.steps),
                "is_suspect": suspect is not None and suspect.play is play,
            }
        )
    rows, omitted = fit(
        sorted(rows, key=lambda row: (not row["is_suspect"], not row["problem"]))
    )
    started = {play.sequence for play in plays}
    return {
        "rows": sorted(rows, key=lambda row: row["number"]),
        "relation": suspect.relation if suspect else "",
        "total": len(plays),
        "omitted": omitted,
        "not_started": [name for name in spec.sequences if name not in started],
    }
