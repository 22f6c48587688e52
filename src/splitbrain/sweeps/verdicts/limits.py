"""The lines of a verdict about the calls and faults that the sweep has not tried."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.results.text import and_list, plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.calls import (
    DISK_FAULTS,
    UNPARSED,
)
from splitbrain.sweeps.planning.encryption import encryption_remarks
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.ledger import CallEntry
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.planning.treatments import Treatment
from splitbrain.sweeps.remarks import OMITTED, Remark
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.verdicts.flags import Flags
from splitbrain.sweeps.verdicts.tested import covered_calls, link_of
from splitbrain.sweeps.verdicts.untried import faults_in, untried_remarks

_EXAMPLES_MAX: Final = 3
_HARMLESS: Final = (Treatment.OBSERVER, Treatment.UNCHANGED)
"""A fault at such a call could not reveal a bug, so the brief form does not count them."""


def limit_remarks(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    """Describe a sweep that has planned its faults."""
    yield from encryption_remarks(plan.ledger, settings.faults)
    if findings.obstacle and len(plan):
        yield Remark(Label.UNTESTED, f"{plural(len(plan), 'planned attempt')} that did not run")
    if settings.faults:
        yield from untried_remarks(findings, plan, settings, flags)
        yield from _skipped_calls(plan)
    else:
        yield Remark(Label.UNTESTED, "all faults")
    yield from _spared_programs(findings, plan, settings)
    yield from _partly_swept_calls(plan)
    if findings.unrepeated:
        faults = plural(findings.unrepeated, "fault")
        yield Remark(Label.UNTESTED, f"{faults} at calls that vary, and did not occur again")
    if plan.has_more_orders:
        preemptions = plural(settings.preemptions, "preemption")
        yield Remark(Label.UNTESTED, f"the orders with more than {preemptions}")
    if findings.unsettled:
        attempts = plural(findings.unsettled, "attempt")
        text = f"late effects in {attempts}, because the application kept repeating calls"
        yield Remark(Label.UNCHECKED, text)
    if findings.has_active_programs:
        yield _quiet_assumption(settings)
    yield from _disk_limits(findings, settings)


def _quiet_assumption(settings: SweepSettings) -> Remark:
    longer_s = max(settings.quiet_s, settings.recovery_s)
    return Remark(
        Label.ASSUMED,
        f"the application has finished when it has made only idle calls for {settings.quiet_s:g} s "
        f"(quiet_s), or for {longer_s:g} s (recovery_s) if a fault has left a write undone",
        f"the application has finished after {settings.quiet_s:g} s without a new call (quiet_s)",
    )


def _skipped_calls(plan: SweepPlan) -> Iterator[Remark]:
    """The brief form has one count for most calls, and one for each kind of file."""
    by_reason = defaultdict(list)
    for entry in plan.ledger.entries:
        treatment = entry.treatment
        if not treatment.gets_faults:
            by_reason[treatment.text, treatment.advice].append(entry)
    remarks = []
    other_calls = 0
    for (reason, advice), entries in by_reason.items():
        explanation = f"{reason}; {advice}" if advice else reason
        if all(entry.call.is_notice for entry in entries):
            text = f"the changes to {_files(entries)} {explanation}"
            summary = f"the changes to {plural(len(entries), 'file')} {reason}"
        else:
            number = sum(entry.count for entry in entries)
            text = f"{plural(number, 'call')} ({_links(entries)}) {explanation}"
            summary = OMITTED
            if entries[0].treatment is Treatment.EXCLUDED:
                summary = plural(number, "excluded call")
            elif entries[0].treatment not in _HARMLESS:
                other_calls += number
        remarks.append(Remark(Label.UNTESTED, text, summary))
    if other_calls:
        yield Remark(Label.UNTESTED, OMITTED, plural(other_calls, "other call"))
    yield from remarks
    if plan.ledger.plumbing:
        exchanges = plural(plan.ledger.plumbing, "exchange")
        text = f"{exchanges} without any effect, such as logins and pings"
        yield Remark(Label.UNTESTED, text, OMITTED)


def _spared_programs(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[Remark]:
    if spared := findings.killable - findings.killed:
        summary = (
            f"{and_list(sorted(spared))} {'were' if len(spared) > 1 else 'was'} never killed"
        )
        text = summary
        if spared - plan.storing and "callee-kill" in settings.faults:
            text += "; callee-kill needs a program that changes a data file, or is given {data}"
        yield Remark(Label.UNTESTED, text, summary)


def _partly_swept_calls(plan: SweepPlan) -> Iterator[Remark]:
    covered = covered_calls(plan)
    if links := _links([entry for entry in covered if entry.call.protocol == "bytes"]):
        summary = f"{links} used {UNPARSED['bytes']}"
        text = f"{summary}, so each exchange of bytes counted as a call"
        yield Remark(Label.UNTESTED, text, f"error replies, because {summary}")
    sampled = [entry for entry in covered if entry.treatment.is_sampled]
    for treatment in Treatment:
        if entries := [entry for entry in sampled if entry.treatment is treatment]:
            calls = f"{plural(len(entries), 'call')} ({_links(entries)})"
            text = f"{calls}, {treatment.text}, got two faults at most"
            summary = f"{plural(len(sampled), 'call')} got two faults at most"
            yield Remark(Label.UNTESTED, text, summary)


def _disk_limits(findings: SweepFindings, settings: SweepSettings) -> Iterator[Remark]:
    injected = faults_in(findings.passed)
    for fault in settings.faults:
        if fault in DISK_FAULTS and fault not in injected and not findings.obstacle:
            text = f"{fault} was never injected; it needs changes to files in {{data}}"
            yield Remark(Label.WARNING, text)
    if "power" in injected:
        text = "a power loss tears no write, and spares servers and protected programs"
        yield Remark(Label.ASSUMED, text)
    elif "disk-error" in injected:
        yield Remark(
            Label.ASSUMED, "no failed sync is ignored (add power to nemesis to test that)"
        )


def _links(entries: Sequence[CallEntry]) -> str:
    return and_list(list(dict.fromkeys(link_of(entry.call) for entry in entries)))


def _files(entries: Sequence[CallEntry]) -> str:
    names = [f"{entry.call.name.caller}: {entry.call.name.signature}" for entry in entries]
    if len(names) > _EXAMPLES_MAX:
        names[_EXAMPLES_MAX:] = [f"{len(names) - _EXAMPLES_MAX} more"]
    return f"{plural(len(entries), 'file')} ({and_list(names)})"
