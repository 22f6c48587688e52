"""The texts that describe one finding, in the verdict of a hunt and on its page."""

from __future__ import annotations

import shlex
from pathlib import Path

import msgspec

from splitbrain.checkers.kind_descriptions import title_of
from splitbrain.checkers.verdict import INVALID
from splitbrain.results.findings.damage import STUCK
from splitbrain.results.findings.lookup import argument_of
from splitbrain.results.hunts import Finding
from splitbrain.results.text import plural, shorten, visible, without_verdict

_DAMAGE_MAX = 200


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """The texts of a finding's entry. Those that do not apply are empty.

    Attributes:
        damage: the headline of its verdict.
        also: its other symptoms.
    """

    name: str
    damage: str
    also: str
    cause: str
    rate: str
    report: str
    test: str
    next_command: str
    verify_command: str
    is_known: bool


def entry_of(finding: Finding, hunt: Path, *, is_known: bool = False) -> Entry:
    """Summarize a finding of the hunt directory ``hunt``."""
    # The other findings are errors, which ``shrink`` and ``verify`` do not accept.
    is_anomaly = bool(finding.kinds) and bool(finding.directory)
    is_stuck = finding.cause.kind in STUCK and bool(finding.directory)
    argument = argument_of(finding, hunt)
    verify_command = cause = ""
    next_command = finding.short_command
    if is_anomaly or is_stuck:
        next_command = verify_command = shlex.join(("splitbrain", "verify", argument))
        diagnosis = finding.diagnosis
        cause = "not established" if finding.test else "not established; it was not shrunk"
        if diagnosis is not None:
            cause = diagnosis.statement
        # On real nodes, more time can settle what the hunt has left open.
        is_settled = finding.spec.is_simulated or (
            diagnosis is not None and diagnosis.established
        )
        if not (is_settled and (finding.test or diagnosis)):
            next_command = shlex.join(("splitbrain", "shrink", argument))
    return Entry(
        name=finding.key,
        damage=damage_text(finding),
        also=symptoms_text(finding),
        cause=cause,
        rate=rate_text(finding),
        report=finding.directory and f"{finding.directory}/report.html",
        test=finding.test,
        next_command=next_command,
        verify_command=verify_command,
        is_known=is_known,
    )


def damage_text(finding: Finding) -> str:
    headline = without_verdict(finding.sentence, INVALID).partition("\n")[0]
    if finding.kinds and finding.cause.detail:  # the headline of a crash only names its node
        headline += f" ({finding.cause.detail})"
    return visible(shorten(headline, _DAMAGE_MAX))


def symptoms_text(finding: Finding) -> str:
    """List the symptoms other than the first."""
    others = (name for name in finding.pattern.symptoms if name != finding.symptom)
    return ", ".join(map(_symptom_text, others))


def _symptom_text(symptom: str) -> str:
    kind, _, message = symptom.partition(": ")
    return visible(f"{title_of(kind)} ({message})" if message else title_of(kind))


def rate_text(finding: Finding) -> str:
    counts = finding.rate
    seen = f"seen {plural(finding.runs, 'time')}"  # one run can show several merged symptoms
    if not counts.tried:
        return f"not measured; {seen}"
    if finding.spec.is_simulated and finding.identical:
        return f"every time with its seed; {seen}"
    text = f"in {counts.failed} of {plural(counts.tried, 'repetition')}; {seen}"
    return f"{text}; the simulation is not deterministic" if finding.spec.is_simulated else text
