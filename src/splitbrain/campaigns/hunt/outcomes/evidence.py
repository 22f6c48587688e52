"""Describes each failure of a run. Workers do this, because it needs the history."""

from __future__ import annotations

import msgspec

from splitbrain.results.anomaly_kinds import kinds_of
from splitbrain.results.findings.damage import damages_of
from splitbrain.results.stored_result import Suspect
from splitbrain.results.verdict_layout import Form, elided, lay_out
from splitbrain.results.verdict_text import with_explanation
from splitbrain.results.verdict_text.evidence import anomaly_lines
from splitbrain.results.verdict_text.lines import printable
from splitbrain.runner.catalog import Catalog, parts_of
from splitbrain.runner.report import explanation_of, similar_to
from splitbrain.runner.result import RunResult

_STEPS_MAX = 6


class AnomalyEvidence(msgspec.Struct, frozen=True):
    """A run's verdict with one kind of anomaly as its subject.

    Attributes:
        steps: a few lines that show the anomaly.
        suspect, sequence: see ``VerdictText``.
    """

    sentence: str
    details: tuple[str, ...]
    steps: tuple[str, ...] = ()
    suspect: Suspect | None = None
    sequence: str = ""


def evidence_of(run: RunResult, catalog: Catalog) -> dict[str, AnomalyEvidence]:
    """Return the evidence for each damage, by its first symptom."""
    if not run.invalid:
        return {}
    evidence = {}
    parts = parts_of(run.spec, catalog)
    first_kinds = kinds_of(run.result)[:1]
    for damage in damages_of(run.result):
        if not damage.kinds:
            continue
        kind = damage.kinds[0]
        text = run.text_of(kind)
        # The run's own verdict already describes the first kind.
        is_first = kind.example == first_kinds[0].example
        verdict = run if is_first else text
        cause = run.cause if is_first else explanation_of(kind.example, run, parts)
        entries = with_explanation(verdict.entries, cause, similar_to(kind.example, run, parts))
        details = tuple(lay_out(entries, Form.FULL))
        lines = elided(anomaly_lines(kind.example, run.history), _STEPS_MAX)
        steps = tuple(lay_out(printable(lines), Form.FULL))
        evidence[damage.symptoms[0]] = AnomalyEvidence(
            verdict.sentence, details, steps, text.suspect, text.sequence
        )
    return evidence
