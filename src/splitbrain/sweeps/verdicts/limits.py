"""The lines of a verdict about the calls and faults that the sweep has not tried."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.results.text import and_list, plural, span
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.calls import DISK_FAULTS, UNPARSED
from splitbrain.sweeps.planning.encryption import encryption_remarks
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.ledger import CallEntry
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.planning.treatments import Treatment
from splitbrain.sweeps.remarks import OMITTED, Remark
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.verdicts.flags import Flags
from splitbrain.sweeps.verdicts.tested import calls_text, covered_calls, links_text
from splitbrain.sweeps.verdicts.untried import (
    STALLS,
    faults_in,
    unreached_remarks,
    untried_remarks,
)

_EXAMPLES_MAX: Final = 3
_MINUTES_FROM_S: Final = 120
_HARMLESS: Final = (Treatment.OBSERVER, Treatment.UNCHANGED)
"""A fault at such a call could not reveal a bug, so the brief form does not count them."""
_UNAVOIDABLE: Final = (
    *_HARMLESS,
    Treatment.AFTER_TEST,
    Treatment.IDLE,
    Treatment.UNSTABLE,
    Treatment.VARYING_STARTUP,
    Treatment.FIRST_ATTEMPT,
    Treatment.AFTER_FAULT,
    Treatment.OTHER_ORDER,
    Treatment.UNDER_LOAD,
    Treatment.RENAMED,
    Treatment.SQLITE_STEPS,
)
"""The user cannot act on these reasons, so their calls share one line."""


def limit_remarks(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    """Describe a sweep that has planned its faults."""
    yield from encryption_remarks(plan.ledger, settings.faults)
    yield from unreached_remarks(findings, plan, flags)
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
        text = f"the orders with more than {preemptions}"
        yield Remark(Label.UNTESTED, f"{text}; raise preemptions to include them", text)
    if findings.unsettled:
        attempts = plural(findings.unsettled, "attempt")
        text = f"late effects in {attempts}, because the application kept repeating calls"
        yield Remark(Label.UNCHECKED, f"{text}; exclude them if they are heartbeats", text)
    yield from _timer_assumption(findings, settings)
    yield from _disk_limits(findings, settings)


def _timer_assumption(findings: SweepFindings, settings: SweepSettings) -> Iterator[Remark]:
    """State how short the application's timers must be for the sweep to have covered them."""
    timing = findings.timing
    if findings.has_active_programs:
        horizon_s = max(timing.horizon_s(settings), settings.quiet_s)
        horizon = f"{horizon_s:g} s" if horizon_s < _MINUTES_FROM_S else span(horizon_s * 1e9)
        summary = f"no timer fires later than {horizon} after a fault"
        if timing.obstacle and settings.recovery_s is None:
            summary += f", since idle time could not be skipped ({timing.obstacle})"
        yield Remark(Label.ASSUMED, f"{summary}; if one does, raise recovery_s", summary)
    if late := sorted(timing.late_writes):
        summary = f"{plural(len(late), 'write')} long after the test"
        examples = and_list([str(name) for name in late[:_EXAMPLES_MAX]])
        yield Remark(Label.UNTESTED, f"{summary}, such as {examples}", summary)
    for reason, number in findings.cut_short.items():
        yield Remark(Label.UNCHECKED, f"late effects in {plural(number, 'attempt')} ({reason})")
    if not faults_in(findings.passed).isdisjoint(STALLS):
        is_extended = timing.is_skipping and not timing.obstacle and settings.stall_s is None
        timeouts = "the timeouts of requests" if is_extended else "timeouts"
        summary = f"{timeouts} are below {settings.short_stall_s:g} s (stall_s)"
        yield Remark(Label.ASSUMED, f"{summary}; if not, raise that setting", summary)


def _skipped_calls(plan: SweepPlan) -> Iterator[Remark]:
    """The brief form has one count for most calls, and one for each kind of file."""
    by_treatment = defaultdict(list)
    for entry in plan.ledger.entries:
        if not entry.treatment.gets_faults:
            by_treatment[entry.treatment].append(entry)
    unavoidable = []
    other_calls = 0
    for treatment, entries in by_treatment.items():
        reason = f"{treatment.text}; {treatment.advice}" if treatment.advice else treatment.text
        number = sum(entry.count for entry in entries)
        if all(entry.call.is_notice for entry in entries):
            summary = f"the changes to {plural(len(entries), 'file')} {treatment.text}"
            yield Remark(Label.UNTESTED, f"the changes to {_files(entries)} {reason}", summary)
        elif treatment is Treatment.EXCLUDED:
            summary = plural(number, "excluded call")
            yield Remark(Label.UNTESTED, f"{calls_text(entries)} {reason}", summary)
        else:
            if treatment not in _HARMLESS:
                other_calls += number
            if treatment in _UNAVOIDABLE:
                unavoidable += entries
            elif treatment is not Treatment.BEYOND_DEPTH:  # the line about depths has those
                yield Remark(Label.UNTESTED, f"{calls_text(entries)} {reason}", OMITTED)
    if unavoidable:
        text = f"{calls_text(unavoidable)} without faults; the report has the reason for each"
        yield Remark(Label.UNTESTED, text, OMITTED)
    if other_calls:
        yield Remark(Label.UNTESTED, OMITTED, plural(other_calls, "other call"))


def _spared_programs(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[Remark]:
    if spared := findings.killable - findings.killed:
        summary = (
            f"{and_list(sorted(spared))} {'were' if len(spared) > 1 else 'was'} never killed"
        )
        text = summary
        if "kill" not in settings.faults:
            text += "; add kill to nemesis"
        elif spared - plan.storing and "callee-kill" in settings.faults:
            text += "; callee-kill needs a program that changes a data file, or is given {data}"
        yield Remark(Label.UNTESTED, text, summary)


def _partly_swept_calls(plan: SweepPlan) -> Iterator[Remark]:
    covered = covered_calls(plan)
    if links := links_text([entry for entry in covered if entry.call.protocol == "bytes"]):
        summary = f"{links} used {UNPARSED['bytes']}"
        text = f"{summary}, so each exchange of bytes counted as a call"
        yield Remark(Label.UNTESTED, text, f"error replies, because {summary}")
    sampled = [entry for entry in covered if entry.treatment.is_sampled]
    for treatment in Treatment:
        if entries := [entry for entry in sampled if entry.treatment is treatment]:
            calls = f"{plural(len(entries), 'call')} ({links_text(entries)})"
            text = f"{calls}, {treatment.text}, got two faults at most"
            if treatment is Treatment.LOOKALIKE:
                text += "; raise occurrences to give them more"
            summary = f"{plural(len(sampled), 'call')} got two faults at most"
            yield Remark(Label.UNTESTED, text, summary)


def _disk_limits(findings: SweepFindings, settings: SweepSettings) -> Iterator[Remark]:
    injected = faults_in(findings.passed)
    for fault in settings.faults:
        if fault in DISK_FAULTS and fault not in injected and not findings.obstacle:
            text = f"{fault} was never injected; it needs changes to files in {{data}}"
            yield Remark(Label.WARNING, text)
    if "disk-error" in injected and "power" not in injected:
        yield Remark(
            Label.ASSUMED, "no failed sync is ignored (add power to nemesis to test that)"
        )


def _files(entries: Sequence[CallEntry]) -> str:
    names = [f"{entry.call.name.caller}: {entry.call.name.signature}" for entry in entries]
    if len(names) > _EXAMPLES_MAX:
        names[_EXAMPLES_MAX:] = [f"{len(names) - _EXAMPLES_MAX} more"]
    return f"{plural(len(entries), 'file')} ({and_list(names)})"
