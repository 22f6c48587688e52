"""Failed runs, grouped by cause, and what hunts know about places: plain data that can be merged.

Two failures have the same cause if the first anomalies of their reports agree in kind, checker and
workload, and those of crashes also in the message.  Shrunk runs may show that two causes are one: then
kind, checker and remaining faults agree.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.checkers.kinds import NODE_CRASH, NOT_RECOVERED, REPLICAS
from splitbrain.checkers.verdict import INVALID, Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.anomalies import findings
from splitbrain.results.hunts import Cause, Finding
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

HARNESS = "harness"
"""Stands for the checker if the run itself broke."""
STUCK: Mapping[str, str] = {
    "no-progress": "earned",
    "no-answer": "earned",
    NOT_RECOVERED: REPLICAS,
}
"""Failures in which clients were not served again, or replicas did not recover, although all faults had
ended: the kinds, with their checkers."""
_BROKEN = ("checker-crashed", "broken-contract")
"""Reasons for *unknown* that show a bug in splitbrain or a plugin."""
_DETAIL_MAX = 120
WORLDS_MAX = 4


def is_violation(cause: Cause) -> bool:
    """Whether runs of this cause are invalid; those that broke or got stuck have no verdict."""
    return cause.checker != HARNESS and cause.kind not in STUCK


def finding_of(run: RunResult | BrokenRun, spec: TestSpec) -> Finding | None:
    """The row of hunt.json for a run of that spec; None if the run did not fail.

    A simulation with an uncaught exception counts as broken, unless it shows something worse.  On real
    nodes, drivers raise all kinds of exceptions when a connection breaks.
    """
    if isinstance(run, BrokenRun):
        cause = Cause(run.error, HARNESS, spec.workload, without_numbers(run.sentence))
        return Finding(cause=cause, spec=spec, sentence=run.sentence)
    sentence, found = run.sentence, _cause_of(run.result, spec.workload)
    if found is None and run.exceptions and spec.substrate == "sim":
        sentence = run.exceptions[0]
        error = sentence.split()[0].removesuffix(":")
        found = Cause(error, HARNESS, spec.workload, without_numbers(sentence))
    if found is None:
        return None
    return Finding(
        cause=found,
        spec=spec,
        kinds=run.kinds_in_order,
        sentence=sentence,
        digest=run.digest,
        directory=str(run.directory or ""),
        command=run.again if run.directory else "",
    )


def _cause_of(result: Result, workload: str) -> Cause | None:
    """The cause of a result that is invalid, or whose cluster got stuck or whose checker broke."""
    if result.verdict == INVALID:
        first = findings(result)[0]
        crashed = first.anomaly.kind == NODE_CRASH
        reason = first.anomaly.explanation.partition(": ")[2] if crashed else ""
        return Cause(first.anomaly.kind, first.checker, workload, without_numbers(reason))
    reasons = {result.reason, *(part.reason for part in result.checkers.values())}
    for kind, checker in STUCK.items():
        if kind in reasons:
            return Cause(kind, checker, workload)
    if result.reason in _BROKEN:
        return Cause(result.reason, HARNESS, workload, without_numbers(result.summary))
    return None


def without_numbers(text: str) -> str:
    """A message without what differs from run to run.

    >>> without_numbers("AssertionError: term 17 of n2 is below 0x3f")
    'AssertionError: term # of n# is below #'
    """
    return re.sub(r"0x[0-9a-f]+|\d+", "#", " ".join(text.split()))[:_DETAIL_MAX]


def by_cause(findings: Iterable[Finding]) -> Sequence[Sequence[Finding]]:
    """Findings whose shrunk runs show that they have the same cause, together."""
    groups: dict[object, list[Finding]] = {}
    for finding in findings:
        cause, spec = finding.cause, finding.spec
        key = (spec.system, spec.bugs, cause.kind, cause.checker, cause.detail, finding.faults)
        groups.setdefault(finding.key if finding.small is None else key, []).append(finding)
    return tuple(map(tuple, groups.values()))


class Tally(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How many runs had some result, and the newest of their worlds."""

    runs: int = 0
    worlds: tuple[TestSpec, ...] = ()

    def __add__(self, newer: Tally) -> Tally:
        worlds = (*self.worlds, *(spec for spec in newer.worlds if spec not in self.worlds))
        return Tally(runs=self.runs + newer.runs, worlds=worlds[-WORLDS_MAX:])


class Knowledge(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What hunts have learnt: the sum over all of them.

    Attributes:
        runs: how many were judged.
        simulated_s, processor_s: their simulated time, and the processor time that they took.
        undecided: runs without a verdict, by reason.
        places: rare states of the system, by name.
        findings: by key.
    """

    runs: int = 0
    simulated_s: float = 0.0
    processor_s: float = 0.0
    undecided: Mapping[str, Tally] = {}
    places: Mapping[str, Tally] = {}
    findings: Mapping[str, Finding] = {}

    def __add__(self, newer: Knowledge) -> Knowledge:
        return Knowledge(
            runs=self.runs + newer.runs,
            simulated_s=round(self.simulated_s + newer.simulated_s, 3),
            processor_s=round(self.processor_s + newer.processor_s, 3),
            undecided=_merge(self.undecided, newer.undecided, operator.add),
            places=_merge(self.places, newer.places, operator.add),
            findings=_merge(self.findings, newer.findings, _merge_findings),
        )


def _merge(first: Mapping[str, Any], other: Mapping[str, Any], join: Any) -> dict[str, Any]:
    merged = dict(first)
    for name, value in other.items():
        merged[name] = join(merged[name], value) if name in merged else value
    return merged


def _examination(finding: Finding) -> tuple[bool, bool, int]:
    return bool(finding.test), finding.small is not None, finding.tried


def _merge_findings(older: Finding, newer: Finding) -> Finding:
    """The finding whose run was examined further, with the counts of both."""
    best = max(newer, older, key=_examination)
    latest = max(newer, older, key=lambda finding: finding.last_seen)
    return msgspec.structs.replace(
        best,
        runs=older.runs + newer.runs,
        after_s=min(older.after_s, newer.after_s),
        first_seen=min(older.first_seen, newer.first_seen),
        last_seen=latest.last_seen,
        gone=latest.gone,
    )
