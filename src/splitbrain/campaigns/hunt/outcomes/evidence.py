"""Describes each kind of anomaly in a failed run. Workers do this, because it needs the history."""

from __future__ import annotations

import msgspec

from splitbrain.campaigns.shrink.plays import RepeatRun, repeats_of
from splitbrain.results.anomaly_kinds import kinds_of
from splitbrain.results.stored_result import Suspect
from splitbrain.runner.catalog import Catalog, parts_of
from splitbrain.runner.report import explanation_of
from splitbrain.runner.result import RunResult


class AnomalyEvidence(msgspec.Struct, frozen=True):
    """A run's verdict with one kind of anomaly as its subject.

    Attributes:
        repeats: on real nodes, the shorter runs that may reproduce the anomaly.
        suspect, sequence: see ``VerdictText``.
    """

    sentence: str
    details: tuple[str, ...]
    repeats: tuple[RepeatRun, ...] = ()
    suspect: Suspect | None = None
    sequence: str = ""


def evidence_of(run: RunResult, catalog: Catalog) -> dict[str, AnomalyEvidence]:
    """Return the evidence for each kind of anomaly, by its ID."""
    if not run.invalid:
        return {}
    evidence = {}
    for position, kind in enumerate(kinds_of(run.result)):
        text = run.text_of(kind)
        # The run's own verdict already describes the first kind.
        verdict = run if position == 0 else text
        details = verdict.details
        cause = run.cause
        if position > 0:
            cause = explanation_of(kind.example, run, run.result, parts_of(run.spec, catalog))
        if cause:
            details = (*details, f"cause   {cause} (likely, but not certain)")
        repeats = (
            ()
            if run.spec.is_simulated
            else repeats_of(run, kind.example, catalog, text.suspect)
        )
        evidence[kind.id] = AnomalyEvidence(
            verdict.sentence, details, repeats, text.suspect, text.sequence
        )
    return evidence
