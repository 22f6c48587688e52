"""The lines of a hunt's verdict that show its findings, and the commands that continue with them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final

from splitbrain.checkers.verdict import UNKNOWN
from splitbrain.results.hunt_entries import damage_text, entry_of, rate_text, symptoms_text
from splitbrain.results.hunts import Finding
from splitbrain.results.text import one_line_command, split_details, without_verdict
from splitbrain.results.verdict_layout import Entry, Label, is_evidence, paragraph

_LINES_MAX: Final = 12
"""Several findings get fewer lines each, so that they fit into this many."""
_DETAILS_MAX: Final = 4


def brief_findings(findings: Sequence[Finding], room: int) -> list[Entry]:
    """Show the findings in as much detail as fits into ``room`` lines.

    Only the first, which is the most harmful one, gets its evidence.
    """
    room = max(2, min(room, _LINES_MAX))
    titles = [_title(finding) for finding in findings]
    if not titles:
        return []
    first, *rest = _with_causes(findings)
    evidence = [*_steps(findings[0]), *_circumstances(findings[0])]
    for entries in ([first, *evidence, *rest], [first, *rest], titles):
        if len(entries) <= room:
            return entries
    omitted = len(titles) - (room - 1)
    return [*titles[: room - 1], Entry("", f"and {omitted:,} more, which --verbose lists")]


def _with_causes(findings: Sequence[Finding]) -> Iterator[Entry]:
    causes = [_cause(finding) for finding in findings]
    if len(causes) > 1 and len(set(causes)) == 1 and causes[0]:
        yield from map(_title, findings)
        yield from paragraph(Label.CAUSE, f"of all these findings: {causes[0]}")
        return
    for finding, cause in zip(findings, causes, strict=True):
        yield _title(finding)
        yield from paragraph(Label.CAUSE, cause)


def full_findings(findings: Sequence[Finding]) -> Iterator[Entry]:
    for finding in findings:
        yield _title(finding)
        yield from _evidence(finding)
        if finding.diagnosis is not None:
            yield from paragraph(Label.CAUSE, finding.diagnosis.statement)
        yield Entry(Label.DETAIL, f"failure rate: {rate_text(finding)}")
        if symptoms := symptoms_text(finding):
            yield Entry("", f"other symptoms: {symptoms}")
        if finding.directory:
            yield Entry("", f"report: {finding.directory}/report.html")


def next_steps(finding: Finding, hunt: Path, name: str) -> Iterator[str]:
    """Yield what to do with a finding of the hunt directory ``hunt``, which is called ``name``."""
    entry = entry_of(finding, hunt)
    if not entry.verify_command:
        if entry.next_command:
            yield f"to reproduce {name}: {one_line_command(entry.next_command)}"
        return
    if entry.next_command != entry.verify_command:
        yield f"to isolate the cause of {name}: {entry.next_command}"
    yield f"after you fix {name}: {entry.verify_command}"


def _title(finding: Finding) -> Entry:
    damage = without_verdict(damage_text(finding), UNKNOWN)
    return Entry(Label.FINDING, f"{finding.key}: {damage}")


def _steps(finding: Finding) -> list[Entry]:
    if finding.steps:
        return [Entry(label, text) for label, text in split_details(finding.steps)[0]]
    # A cluster that did not recover has no anomaly, and so no steps.
    details = takewhile(lambda entry: entry.label in (Label.DETAIL, ""), _evidence(finding))
    return list(details)[:_DETAILS_MAX]


def _evidence(finding: Finding) -> Iterator[Entry]:
    """Yield the evidence of the run's verdict. Its limits and advice do not apply to a hunt."""
    is_shown = True
    for label, text in split_details(finding.details)[0]:
        if label:
            is_old_warning = label == "note"  # earlier versions stored it under this label
            is_shown = is_evidence(label) and not is_old_warning
        if is_shown:
            yield Entry(label, text)


def _first(finding: Finding, label: Label) -> str:
    return next((entry.text for entry in _evidence(finding) if entry.label == label), "")


def _cause(finding: Finding) -> str:
    """Return the result of the experiments, or else the cause that the run's verdict names."""
    if finding.diagnosis is not None:
        return finding.diagnosis.statement
    return _first(finding, Label.CAUSE)


def _circumstances(finding: Finding) -> Iterator[Entry]:
    if fault := _first(finding, Label.FAULT):
        yield Entry(Label.FAULT, fault)
    if finding.diagnosis is None:  # its statement has the counts
        yield Entry(Label.DETAIL, f"failure rate: {rate_text(finding)}")
