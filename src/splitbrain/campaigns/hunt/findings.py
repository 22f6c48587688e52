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
from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.history import History
from splitbrain.results.anomalies import findings
from splitbrain.results.hunts import Cause, Finding

HARNESS = "harness"
"""Stands for the checker if the run itself broke."""
STUCK: Mapping[str, str] = {
    "no-progress": "earned",
    "no-answer": "earned",
    NOT_RECOVERED: REPLICAS,
}
"""Failures in which clients were not served again, or replicas did not recover, although all faults had
ended: the kinds, with their checkers."""
_DETAIL_MAX = 120


def is_violation(cause: Cause) -> bool:
    """Whether runs of this cause are invalid; those that broke or got stuck have no verdict."""
    return cause.checker != HARNESS and cause.kind not in STUCK


def cause_of(result: Result, history: History, workload: str) -> Cause:
    """The cause of an invalid result."""
    first = findings(result)[0]
    crashed = first.anomaly.kind == NODE_CRASH
    reason = first.anomaly.explanation.partition(": ")[2] if crashed else ""
    return Cause(first.anomaly.kind, first.checker, workload, without_numbers(reason))


def stuck_cause_of(result: Result, workload: str) -> Cause | None:
    """The cause of a run without a verdict whose cluster got stuck."""
    reasons = {result.reason, *(part.reason for part in result.checkers.values())}
    for kind, checker in STUCK.items():
        if kind in reasons:
            return Cause(kind, checker, workload)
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
        group_key = (
            spec.system,
            spec.bugs,
            cause.kind,
            cause.checker,
            cause.detail,
            finding.faults,
        )
        groups.setdefault(finding.key if finding.small is None else group_key, []).append(
            finding
        )
    return tuple(map(tuple, groups.values()))


class Tally(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How many runs had some result, and the newest of their worlds."""

    runs: int = 0
    worlds: tuple[TestSpec, ...] = ()

    def __add__(self, newer: Tally) -> Tally:
        worlds = (*self.worlds, *(spec for spec in newer.worlds if spec not in self.worlds))
        return Tally(runs=self.runs + newer.runs, worlds=worlds[-WORLDS_MAX:])


WORLDS_MAX = 4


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
