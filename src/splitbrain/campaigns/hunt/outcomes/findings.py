"""Findings and coverage statistics, as plain data that can be merged across hunts.

A failed run has one failure for each kind of anomaly. Two failures have the same cause if they have
the same kind and workload. For crashes, the message must also match. Two causes are later grouped
together if their shrunk runs have the same kind, checker and remaining faults. On real nodes, the
same kind is enough, except in a plugin's workload, which may test another part of the system.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Hashable, Iterable, Mapping, Sequence
from functools import cache
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.outcomes.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.outcomes.evidence import AnomalyEvidence
from splitbrain.campaigns.shrink.plays import RepeatRun
from splitbrain.checkers.kinds import NODE_CRASH, NODE_INVARIANTS, NOT_RECOVERED, REPLICAS, rank
from splitbrain.checkers.runs.plays import PlayRecord, without_particulars
from splitbrain.checkers.verdict import INVALID, Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.anomaly_kinds import AnomalyKind, kinds_of
from splitbrain.results.hunts import Cause, FailedRun, Finding, SequenceTally
from splitbrain.results.stored_result import stored_suspect
from splitbrain.runner.catalog import builtin
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

HARNESS = "harness"
"""Used in place of a checker name if the run itself failed with an error."""
STUCK: Mapping[str, str] = {
    "no-progress": "earned",
    "no-answer": "earned",
    NOT_RECOVERED: REPLICAS,
    "pod-stuck": "pods",
    "pod-leaders": "pods",
}
"""The failure kinds of a cluster that did not recover, mapped to their checkers.

In these runs, clients were not served again, or replicas or pods did not recover, after all faults
were healed.
"""
_BROKEN = ("checker-crashed", "broken-contract")
"""Reasons for an unknown verdict that indicate a bug in splitbrain or a plugin."""
_DETAIL_MAX = 120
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
        ids: its kind of anomaly, and the kinds that were merged into it as symptoms.
        repeats: the shorter runs that may reproduce it, in the order in which to try them.
    """

    finding: Finding
    ids: frozenset[str] = frozenset()
    repeats: tuple[RepeatRun, ...] = ()

    def shows(self, finding: Finding) -> bool:
        """Whether this is the same kind of failure as a finding."""
        if finding.cause.checker == HARNESS:
            return self.finding.cause.checker == HARNESS
        has_same_name = self.finding.cause.kind == finding.cause.kind
        return finding.identity in self.ids or (has_same_name and not finding.kind_id)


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

    def finding(cause: Cause, text: AnomalyEvidence, kind_id: str = "") -> Finding:
        example = FailedRun(
            seed=spec.seed,
            sequence=text.sequence,
            faults=() if text.sequence else faults,
            suspect=text.suspect,
            directory=str(run.directory or ""),
            command=run.again,
        )
        return Finding(
            cause=cause,
            kind_id=kind_id,
            spec=spec,
            kinds=run.kinds_in_order,
            sentence=text.sentence,
            details=text.details,
            digest=run.digest,
            directory=str(run.directory or ""),
            command=run.again if run.directory else "",
            suspect=text.suspect,
            examples=(example,),
        )

    failures = []
    kinds = kinds_of(run.result) if run.invalid else ()
    for kind in kinds:
        text = evidence.get(kind.id, verdict)
        found = finding(_cause_of_kind(kind, spec.workload), text, kind.id)
        failures.append(Failure(found, kind.ids, text.repeats))
    if failures:
        return tuple(failures)
    if cause := _cause_without_anomaly(run.result, spec.workload):
        return (Failure(finding(cause, verdict)),)
    if run.exceptions and spec.is_simulated:
        sentence = run.exceptions[0]
        name = sentence.split()[0].removesuffix(":")
        cause = Cause(name, HARNESS, spec.workload, without_numbers(sentence))
        return (Failure(finding(cause, AnomalyEvidence(sentence, ()))),)
    return ()


def finding_of(run: RunResult | BrokenRun, spec: TestSpec) -> Finding | None:
    """Return the most harmful finding of a run, or None if the run did not fail."""
    return next((failure.finding for failure in failures_of(run, spec)), None)


def _cause_of_kind(kind: AnomalyKind, workload: str) -> Cause:
    reason = ""
    if kind.name == NODE_CRASH:
        reason = kind.example.crash_signature or kind.example.explanation
    return Cause(kind.name, kind.checker, workload, without_numbers(reason))


def _cause_without_anomaly(result: Result, workload: str) -> Cause | None:
    """Return the cause of a stuck cluster, a checker failure or an unexplained invalid verdict."""
    if result.verdict == INVALID:
        return Cause(INVALID, "", workload)
    reasons = {result.reason, *(part.reason for part in result.checkers.values())}
    for kind, checker in STUCK.items():
        if kind in reasons:
            return Cause(kind, checker, workload)
    if result.reason in _BROKEN:
        return Cause(result.reason, HARNESS, workload, without_numbers(result.summary))
    return None


def without_numbers(text: str) -> str:
    """Normalize a message by masking the numbers that vary from run to run.

    >>> without_numbers("AssertionError: term 17 of n2 is below 0x3f")
    'AssertionError: term # of n# is below #'
    """
    return re.sub(r"0x[0-9a-f]+|\d+", "#", " ".join(text.split()))[:_DETAIL_MAX]


def group_of(finding: Finding) -> Hashable:
    """Return a value that is equal for findings that probably have the same cause."""
    cause, spec = finding.cause, finding.spec
    anomaly = (spec.system, spec.bugs, finding.identity, cause.detail)
    if not spec.is_simulated:
        is_plugin_workload = bool(spec.load) and not _is_bundled(cause.workload)
        is_separate = is_plugin_workload and is_violation(cause) and cause.kind != NODE_CRASH
        return (*anomaly, cause.workload) if is_separate else anomaly
    return finding.key if finding.small is None else (*anomaly, cause.checker, finding.faults)


@cache
def _is_bundled(workload: str) -> bool:
    return workload in builtin().workloads


def by_cause(findings: Iterable[Finding]) -> Sequence[Sequence[Finding]]:
    """Group findings by ``group_of``, starting with the most harmful group.

    Each group starts with a shrunk finding if it has one.
    """
    groups: dict[Hashable, list[Finding]] = {}
    for finding in sorted(findings, key=harm_of):
        groups.setdefault(group_of(finding), []).append(finding)
    return tuple(
        tuple(sorted(group, key=lambda finding: finding.small is None))
        for group in groups.values()
    )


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
        findings: the findings, by key.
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
            findings=_by_key((*self.findings.values(), *newer.findings.values())),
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
    spec: TestSpec, plays: Iterable[PlayRecord]
) -> Mapping[str, Mapping[str, SequenceTally]]:
    """Return one run's part of ``HuntTotals.sequences``."""
    tallies: dict[str, SequenceTally] = {}
    for play in plays:
        problem = without_numbers(without_particulars(play.problem))
        tallies[play.sequence] = tallies.get(play.sequence, SequenceTally()) + SequenceTally(
            counted=int(not play.problem),
            problems={problem: 1} if play.problem else {},
            crash_points=play.crash_points,
        )
    return {spec.system: tallies} if tallies else {}


def _merge_kinds(older: Mapping[str, Any], newer: Mapping[str, Any]) -> dict[str, Any]:
    return _merge(older, newer, lambda old, new: _merge(old, new, operator.add))


def _merge(first: Mapping[str, Any], other: Mapping[str, Any], join: Any) -> dict[str, Any]:
    merged = dict(first)
    for name, value in other.items():
        merged[name] = join(merged[name], value) if name in merged else value
    return merged


def _by_key(findings: Sequence[Finding]) -> dict[str, Finding]:
    """Merge the findings that have the same key.

    Earlier versions recorded no ``kind_id``, and some names stand for several kinds. Such a finding
    takes the kind of a newer one with the same cause.
    """
    kind_ids = {
        (finding.spec.system, finding.spec.bugs, finding.cause): finding.kind_id
        for finding in findings
        if finding.kind_id
    }
    merged: dict[str, Finding] = {}
    for finding in findings:
        kind_id = kind_ids.get((finding.spec.system, finding.spec.bugs, finding.cause))
        if kind_id and not (finding.kind_id or finding.gone):
            finding = msgspec.structs.replace(finding, kind_id=kind_id)
        key = finding.key
        merged[key] = _merge_findings(merged[key], finding) if key in merged else finding
    return merged


def _follow_up_depth(finding: Finding) -> tuple[bool, bool, int]:
    return bool(finding.test), finding.small is not None, finding.tried


def _merge_findings(older: Finding, newer: Finding) -> Finding:
    """Keep the finding with the more complete follow-up, and combine the counts of both."""
    best = max(newer, older, key=_follow_up_depth)
    latest = max(newer, older, key=lambda finding: finding.last_seen)
    return msgspec.structs.replace(
        best,
        runs=older.runs + newer.runs,
        after_s=min(older.after_s, newer.after_s),
        first_seen=min(older.first_seen, newer.first_seen),
        last_seen=latest.last_seen,
        gone=latest.gone,
        examples=() if latest.gone else _distinct_runs((*older.examples, *newer.examples)),
    )


def _distinct_runs(runs: Iterable[FailedRun]) -> tuple[FailedRun, ...]:
    """Keep the first run for each sequence or set of faults.

    The first run with each trigger has priority, so that a frequent bug cannot displace a rare one.
    """
    by_faults: dict[Hashable, FailedRun] = {}
    by_trigger: dict[str, FailedRun] = {}
    for run in runs:
        by_faults.setdefault((run.trigger, run.faults), run)
        by_trigger.setdefault(run.trigger, run)
    return tuple(dict.fromkeys((*by_trigger.values(), *by_faults.values())))[:_EXAMPLES_MAX]
