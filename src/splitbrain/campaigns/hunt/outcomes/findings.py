"""Findings and coverage statistics, as plain data that can be merged across hunts.

A failed run has one failure for each group of anomalies that show the same damage. ``matching``
decides which finding a failure belongs to.
"""

from __future__ import annotations

import operator
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.outcomes.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.outcomes.evidence import AnomalyEvidence
from splitbrain.checkers.kinds import NODE_INVARIANTS, rank
from splitbrain.checkers.runs.plays import PlayRecord, without_particulars
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.damage import (
    STUCK,
    Damage,
    crash_message,
    damages_of,
    without_numbers,
)
from splitbrain.results.findings.identity import Identity
from splitbrain.results.hunts import Cause, FailedRun, Finding, Lead, SequenceTally
from splitbrain.results.stored_result import stored_suspect
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

HARNESS = "harness"
"""Used in place of a checker name if the run itself failed with an error."""
_BROKEN = ("checker-crashed", "broken-contract")
"""Reasons for an unknown verdict that indicate a bug in splitbrain or a plugin."""
CONFIGURATIONS_MAX = 4
_EXAMPLES_MAX = 12


def is_violation(cause: Cause) -> bool:
    """Whether this cause is an invalid verdict, as opposed to an error or a stuck cluster."""
    return cause.checker != HARNESS and cause.kind not in STUCK


def harm_of(finding: Finding) -> tuple[int, int]:
    """Return a sort key. Violations come first, by their harm, and errors come last."""
    cause = finding.cause
    if not is_violation(cause):
        return (2 if cause.checker == HARNESS else 1), 0
    invariants = (finding.kind,) if cause.checker == NODE_INVARIANTS else ()
    return 0, rank(finding.kind, invariants)


class Failure(msgspec.Struct, frozen=True):
    """One of the ways in which a run failed.

    Attributes:
        finding: the entry for hunt.json.
        faults: the kinds of faults in the run.
    """

    finding: Finding
    faults: tuple[str, ...] = ()

    def shows(self, finding: Finding) -> bool:
        """Whether this failure has a symptom of a finding."""
        is_early_version = finding.signature is None and not finding.kind_id
        if is_early_version and self.finding.cause == finding.cause:
            return True  # some names stand for several kinds, and it does not record which
        return finding.pattern.overlaps(self.finding.pattern)


def failures_of(
    run: RunResult | BrokenRun, spec: TestSpec, evidence: Mapping[str, AnomalyEvidence] = {}
) -> tuple[Failure, ...]:
    """Return the failures of a run, starting with the most harmful one.

    An uncaught exception in a simulation counts as a harness error, unless the run has a more
    serious failure. Exceptions on real nodes are ignored, because drivers raise many kinds when a
    connection breaks.

    Args:
        evidence: see ``evidence_of``. A kind without evidence gets the verdict of the whole run.
    """
    if isinstance(run, BrokenRun):
        error = Cause(run.error, HARNESS, spec.workload, without_numbers(run.sentence))
        return (Failure(Finding(cause=error, spec=spec, sentence=run.sentence)),)
    verdict = AnomalyEvidence(run.sentence, run.details, suspect=stored_suspect(run.result))
    earned = run.result.checkers.get("earned")
    faults = tuple(sorted(earned.stats.get("faults", ()) if earned else spec.fault_names))

    def failure(
        cause: Cause,
        text: AnomalyEvidence,
        kind_id: str = "",
        signature: Identity | None = None,
    ) -> Failure:
        example = FailedRun(
            seed=spec.seed,
            sequence=text.sequence,
            faults=() if text.sequence else faults,
            suspect=text.suspect,
            directory=str(run.directory or ""),
            command=run.repeat_command,
        )
        finding = Finding(
            cause=cause,
            kind_id=kind_id,
            signature=signature,
            workloads=(spec.workload,),
            steps=text.steps,
            rate=Counts(),
            spec=spec,
            kinds=run.kinds_in_order,
            sentence=text.sentence,
            details=text.details,
            digest=run.digest,
            directory=str(run.directory or ""),
            command=run.repeat_command if run.directory else "",
            suspect=text.suspect,
            examples=(example,),
        )
        return Failure(finding, faults)

    failures = []
    damages = damages_of(run.result)
    for damage in damages:
        text = evidence.get(damage.symptoms[0], verdict)
        kind_id = damage.kinds[0].id if damage.kinds else ""
        cause = _cause_of(damage, spec.workload)
        failures.append(failure(cause, text, kind_id, Identity.of(damage, damages)))
    if failures:
        return tuple(failures)
    if run.reason is not None and run.reason in _BROKEN:
        cause = Cause(run.reason, HARNESS, spec.workload, without_numbers(run.result.summary))
        return (failure(cause, verdict),)
    if run.exceptions and spec.is_simulated:
        sentence = run.exceptions[0]
        name = sentence.split()[0].removesuffix(":")
        cause = Cause(name, HARNESS, spec.workload, without_numbers(sentence))
        return (failure(cause, AnomalyEvidence(sentence, ())),)
    return ()


def finding_of(run: RunResult | BrokenRun, spec: TestSpec) -> Finding | None:
    """Return the most harmful finding of a run, or None if the run did not fail."""
    return next((failure.finding for failure in failures_of(run, spec)), None)


def _cause_of(damage: Damage, workload: str) -> Cause:
    if not damage.kinds:
        (reason,) = damage.symptoms
        return Cause(reason, STUCK.get(reason, ""), workload)
    kind = damage.kinds[0]
    return Cause(kind.name, kind.checker, workload, crash_message(kind.example))


def open_findings(totals: HuntTotals) -> tuple[Finding, ...]:
    """Return the findings that still fail, starting with the most harmful one."""
    findings = (finding for finding in totals.findings.values() if finding.is_open)
    return tuple(sorted(findings, key=harm_of))


class Tally(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A count of runs, with the most recent of their configurations."""

    runs: int = 0
    configurations: tuple[TestSpec, ...] = msgspec.field(default=(), name="worlds")

    def __add__(self, newer: Tally) -> Tally:
        configurations = (
            *self.configurations,
            *(spec for spec in newer.configurations if spec not in self.configurations),
        )
        return Tally(
            runs=self.runs + newer.runs, configurations=configurations[-CONFIGURATIONS_MAX:]
        )


class HuntTotals(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The accumulated results of one or more hunts.

    Attributes:
        runs: the number of runs that were checked.
        simulated_s, processor_s: the simulated time and the CPU time of those runs.
        undecided: the runs with an unknown verdict, by reason.
        places: the runs that reached each coverage point, by name.
        findings: the findings, by ID.
        faults: the number of faults that were injected.
        runs_with_faults: the completed runs in which a fault was proven effective. Earlier
            versions did not count them.
        failovers: see ``Observation``.
        code: the branch coverage of simulated programs, by system.
        tried: the number of runs with each value of the main settings, by setting.
        sequences: the plays of fault sequences, by system and sequence.
    """

    runs: int = 0
    simulated_s: float = 0.0
    processor_s: float = 0.0
    undecided: Mapping[str, Tally] = {}
    places: Mapping[str, Tally] = {}
    findings: Mapping[str, Finding] = {}
    faults: int = 0
    runs_with_faults: int = 0
    failovers: int = 0
    code: Mapping[str, CodeCoverage] = {}
    tried: Mapping[str, Mapping[str, int]] = {}
    sequences: Mapping[str, Mapping[str, SequenceTally]] = {}

    def __add__(self, newer: HuntTotals) -> HuntTotals:
        return HuntTotals(
            runs=self.runs + newer.runs,
            simulated_s=round(self.simulated_s + newer.simulated_s, 3),
            processor_s=round(self.processor_s + newer.processor_s, 3),
            undecided=_merge(self.undecided, newer.undecided, operator.add),
            places=_merge(self.places, newer.places, operator.add),
            findings=by_key((*self.findings.values(), *newer.findings.values())),
            faults=self.faults + newer.faults,
            runs_with_faults=self.runs_with_faults + newer.runs_with_faults,
            failovers=self.failovers + newer.failovers,
            code=_merge(self.code, newer.code, operator.add),
            tried=_merge_kinds(self.tried, newer.tried),
            sequences=_merge_kinds(self.sequences, newer.sequences),
        )


def tried_in(
    spec: TestSpec, faults: Sequence[str] | None = None
) -> Mapping[str, Mapping[str, int]]:
    """Return one run's part of ``HuntTotals.tried``, given the injected faults if they are known."""
    if faults is None and not spec.sequences:
        starts = (fault.f for fault in spec.schedule if fault.f.startswith("start-"))
        faults = (*spec.nemesis, *(f.removeprefix("start-") for f in starts))
    return {
        "systems": {spec.system: 1},
        "substrates": {spec.substrate: 1},
        "workloads": {spec.workload: 1},
        "faults": dict.fromkeys(faults or ("none",), 1),
        "nodes": {str(len(spec.nodes)): 1},
    }


def played_in(
    spec: TestSpec, plays: Iterable[PlayRecord], command: str = ""
) -> Mapping[str, Mapping[str, SequenceTally]]:
    """Return one run's part of ``HuntTotals.sequences``. ``command`` repeats the run."""
    tallies: dict[str, SequenceTally] = {}
    for play in plays:
        problem = without_numbers(without_particulars(play.problem))
        tallies[play.sequence] = tallies.get(play.sequence, SequenceTally()) + SequenceTally(
            counted=int(not play.problem),
            problems={problem: 1} if play.problem else {},
            crash_points=play.crash_points,
            leads=tuple(Lead(text, command) for text in play.leads),
        )
    return {spec.system: tallies} if tallies else {}


def _merge_kinds(older: Mapping[str, Any], newer: Mapping[str, Any]) -> dict[str, Any]:
    return _merge(older, newer, lambda old, new: _merge(old, new, operator.add))


def _merge(first: Mapping[str, Any], other: Mapping[str, Any], join: Any) -> dict[str, Any]:
    merged = dict(first)
    for name, value in other.items():
        merged[name] = join(merged[name], value) if name in merged else value
    return merged


def by_key(findings: Sequence[Finding]) -> dict[str, Finding]:
    """Merge the findings that have the same ID."""
    merged: dict[str, Finding] = {}
    for finding in findings:
        key = finding.key
        merged[key] = _merge_findings(merged[key], finding) if key in merged else finding
    return merged


def _follow_up_depth(finding: Finding) -> tuple[int, bool, bool, int, bool]:
    """A test that has stopped failing is of no use for a finding that occurred again."""
    return (
        finding.recurrences,
        bool(finding.test),
        finding.small is not None,
        finding.rate.tried,
        bool(finding.directory),
    )


def _merge_findings(older: Finding, newer: Finding) -> Finding:
    """Keep the finding with the more complete follow-up, and combine the counts of both."""
    best = max(newer, older, key=_follow_up_depth)
    latest = max(newer, older, key=lambda finding: finding.last_seen)
    signature = older.signature or newer.signature
    if older.signature and newer.signature:
        signature = older.signature + newer.signature
    has_parts = older.own_signature or newer.own_signature
    return msgspec.structs.replace(
        best,
        own_signature=best.own_part.pattern if has_parts else None,
        runs=older.runs + newer.runs,
        after_s=min(older.after_s, newer.after_s),
        first_seen=min(older.first_seen, newer.first_seen),
        last_seen=latest.last_seen,
        gone=latest.gone,
        passes=latest.passes,
        examples=() if latest.gone else _distinct_runs((*older.examples, *newer.examples)),
        signature=signature,
        workloads=tuple(dict.fromkeys((*older.workloads, *newer.workloads))),
        merged_into=newer.merged_into or older.merged_into,
    )


def _distinct_runs(runs: Iterable[FailedRun]) -> tuple[FailedRun, ...]:
    """Keep the first run for each sequence, and then for each set of faults."""
    by_faults: dict[Hashable, FailedRun] = {}
    for run in runs:
        by_faults.setdefault((run.sequence, run.faults), run)
    return tuple(sorted(by_faults.values(), key=lambda run: not run.sequence))[:_EXAMPLES_MAX]
