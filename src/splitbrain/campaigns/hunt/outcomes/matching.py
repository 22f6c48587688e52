"""Decides which finding a failure belongs to, and which findings are one bug."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from itertools import count

from splitbrain.campaigns.hunt.outcomes.findings import Failure, is_violation
from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.results.findings.diagnosis import could_meet
from splitbrain.results.findings.identity import is_crash
from splitbrain.results.findings.known import KnownFinding
from splitbrain.results.hunts import Finding
from splitbrain.runner.catalog import builtin


def matching(failure: Failure, findings: Iterable[Finding]) -> list[Finding]:
    """Return the findings that share a symptom with a failure, and whose cause its run had.

    Those that only share an unspecific effect with it come last.
    """
    matches = [
        finding
        for finding in findings
        if not finding.merged_into
        and _scope(finding) == _scope(failure.finding)
        and failure.shows(finding)
        and could_meet(finding.diagnosis.needs if finding.diagnosis else (), failure.faults)
    ]
    symptoms = set(failure.finding.pattern.symptoms)
    return sorted(matches, key=lambda finding: symptoms.isdisjoint(finding.pattern.symptoms))


def have_same_cause(finding: Finding, other: Finding) -> bool:
    """Whether experiments have shown that both need the same faults, on the same role.

    Unrelated bugs often need the same fault, so that does not suffice if only one of them is a crash.
    """
    if is_crash(finding.symptom) != is_crash(other.symptom):
        return False
    causes = _cause(finding), _cause(other)
    return _scope(finding) == _scope(other) and None not in causes and causes[0] == causes[1]


def have_different_causes(finding: Finding, other: Finding) -> bool:
    causes = _cause(finding), _cause(other)
    return None not in causes and causes[0] != causes[1]


def with_known_id(
    finding: Finding, findings: Mapping[str, Finding], known: Sequence[KnownFinding]
) -> Finding | None:
    """Return the one of ``findings`` that has the ID of an entry which lists this one's symptoms."""
    for entry in known:
        other = findings.get(entry.id)
        if other and not other.merged_into and _scope(other) == _scope(finding):
            return other
    return None


def new_id(
    finding: Finding, findings: Mapping[str, Finding], known: Sequence[KnownFinding]
) -> str:
    """Return an ID that none of ``findings`` has. A known finding keeps its own."""
    name = finding.default_id(with_workload=_has_plugin_workload(finding))
    if known:
        name = known[0].id
    names = (name if number == 1 else f"{name}-{number}" for number in count(1))
    return next(each for each in names if each not in findings)


def _cause(finding: Finding) -> tuple[frozenset[str], str] | None:
    diagnosis = finding.diagnosis
    if diagnosis is None or not (diagnosis.established and diagnosis.needs):
        return None
    return frozenset(diagnosis.needs), diagnosis.role


def _scope(finding: Finding) -> tuple[object, ...]:
    """A plugin's workload has its own findings, because it may test another part of the system."""
    workload = finding.cause.workload if _has_plugin_workload(finding) else ""
    return finding.spec.system, finding.spec.bugs, workload


def _has_plugin_workload(finding: Finding) -> bool:
    cause = finding.cause
    is_about_data = is_violation(cause) and cause.kind != NODE_CRASH
    return is_about_data and bool(finding.spec.load) and not _is_bundled(cause.workload)


@cache
def _is_bundled(workload: str) -> bool:
    return workload in builtin().workloads
