"""The verdict of a sweep.

It is invalid only if a failure has recurred, because a single one may be due to timing or load.
It is valid only if the test passed in every planned attempt, and the ledger has no open entry.
Anything in between is unknown. Its reasons are the doubts about single attempts, then the obstacle
that ended the sweep, and then the gaps in its coverage. The first of them becomes the headline.

Leads and a blind check change the verdict only if the setting ``fail_on`` names them. Without a
check, nothing but that setting states what is correct, so the verdict is otherwise unknown.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from splitbrain.campaigns.sweep.calls import (
    DEFAULT_FAULTS,
    DISK_FAULTS,
    FAULT_SIDES,
    UNPARSED,
    AttemptSchedule,
    Observed,
)
from splitbrain.campaigns.sweep.planning.check_lines import control_lines, lead_lines
from splitbrain.campaigns.sweep.planning.depths import FULL
from splitbrain.campaigns.sweep.planning.encryption import encryption_lines
from splitbrain.campaigns.sweep.planning.failed_starts import FailedStart, FailedStartLead
from splitbrain.campaigns.sweep.planning.ledger import CallEntry
from splitbrain.campaigns.sweep.planning.plan import SweepPlan
from splitbrain.campaigns.sweep.planning.treatments import Treatment
from splitbrain.campaigns.sweep.settings import BLIND_CHECK, LEADS, PATIENCE, SweepSettings
from splitbrain.checkers.runs.attempts import DURING_STARTUP
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Verdict
from splitbrain.results.attempts import FAULT_NOUNS, faults_text
from splitbrain.results.sweeps import (
    DEPTHS,
    AttemptRecord,
    ControlRecord,
    Lead,
    blind_check_warning,
)
from splitbrain.results.text import and_list, plural, visible, with_verdict

_LABEL_WIDTH: Final = 10
_EXAMPLES_MAX: Final = 3


@dataclass
class Finished:
    """An attempt with the text of its own verdict. ``directory`` is relative to the sweep's."""

    record: AttemptRecord
    schedule: AttemptSchedule
    sentence: str
    details: tuple[str, ...]
    waited_s: float = 0.0
    directory: str = ""
    failed_start: FailedStart | None = None


@dataclass
class SweepFindings:
    """What the attempts of a sweep have shown.

    Attributes:
        failure: a failure that has recurred.
        repetitions: how often it was repeated until it recurred.
        passed: the schedules with a fault or an order under which the test has passed.
        doubts: the reasons for an unknown verdict, each with its attempt.
        escapes: the reason and text of each escape (see ``gaps``). They precede all other reasons.
        advice: the label and text of the lines on how to continue after them.
        tracer_lines: the label and text of each line on what a tracer has caused, or may have.
        obstacle: a reason and a text, if the sweep could not begin or continue.
        gaps: the same for each possible write that got no fault, although the sweep was completed.
        complete_depth: for an unfinished sweep, the greatest depth at which it would be valid.
        passed_alone: the parallel attempts that have not passed until they were repeated alone.
        parallel: how many attempts ran beside others, at most ``jobs`` at once.
        shared_logs: describes the logs to which all copies append.
        missing: describes the usual writes that the attempt ``shown`` has not made.
        remarks: the label and text of further lines.
        killable: the programs that are not protected. Faults have killed those in ``killed``.
        has_active_programs: whether any program is not declared passive.
        unrepeated: how many faults were dropped, because their call varies and did not recur.
        unsettled: in how many attempts the application never became quiet.
        retried: how many attempts ended with an error, but passed when they were repeated.
        swallowed: in how many attempts an assertion failed inside an action.
        is_inspected: whether the test has a check, or makes a call after its last action.
        has_check: false for a command without ``--check``.
        controls: what the check has noticed.
        failed_starts: the programs that have stayed down. They precede the other ``leads`` at the end.
        confirmed_lead: the schedule of a lead that has recurred, if ``fail_on`` makes it a failure.
        states: the label and text of the lines on the comparison of states.
        has_visible_effect: whether the test changes any data that is compared.
        double_orders: in how many orders actions have raced with themselves, or None if none has.
    """

    failure: Finished | None = None
    repetitions: int = 0
    passed: list[AttemptSchedule] = field(default_factory=list)
    doubts: list[tuple[str, Finished]] = field(default_factory=list)
    escapes: list[tuple[str, str]] = field(default_factory=list)
    advice: list[tuple[str, str]] = field(default_factory=list)
    tracer_lines: list[tuple[str, str]] = field(default_factory=list)
    obstacle: tuple[str, str] | None = None
    gaps: list[tuple[str, str]] = field(default_factory=list)
    remarks: list[tuple[str, str]] = field(default_factory=list)
    complete_depth: int | None = None
    passed_alone: list[AttemptRecord] = field(default_factory=list)
    parallel: int = 0
    shared_logs: Sequence[str] = ()
    jobs: int = 1
    missing: str = ""
    has_race: bool = False
    killable: set[str] = field(default_factory=set)
    killed: set[str] = field(default_factory=set)
    has_programs: bool = False
    has_active_programs: bool = False
    uses_snapshot: bool = False
    is_single: bool = False
    unrepeated: int = 0
    unsettled: int = 0
    retried: int = 0
    swallowed: int = 0
    is_inspected: bool = True
    has_check: bool = True
    controls: list[ControlRecord] = field(default_factory=list)
    leads: list[Lead] = field(default_factory=list)
    failed_starts: list[FailedStartLead] = field(default_factory=list)
    confirmed_lead: AttemptSchedule | None = None
    states: list[tuple[str, str]] = field(default_factory=list)
    has_visible_effect: bool = True
    double_orders: int | None = None

    @property
    def shown(self) -> Finished | None:
        """The attempt that the verdict describes."""
        if self.failure:
            return self.failure
        return next((attempt for _, attempt in self.doubts), None)


def conclude(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> tuple[Verdict, str | None, str, list[str]]:
    """Return the verdict, the reason for an unknown one, the headline and the evidence."""
    if failure := findings.failure:
        evidence = (*_evidence(findings), *_confirmation(findings))
        roles = [labeled(label, text) for label, text in findings.remarks if label == "roles"]
        encrypted = [labeled(*line) for line in encryption_lines(plan.ledger, settings.faults)]
        tracer = [labeled(*line) for line in findings.tracer_lines]
        return INVALID, None, failure.sentence, [*evidence, *tracer, *roles, *encrypted]
    lines = [
        labeled(*line) for line in (*_notices(findings), *_coverage(findings, plan, settings))
    ]
    if findings.confirmed_lead is not None and findings.leads:
        lead = findings.leads[0]
        return (
            INVALID,
            None,
            with_verdict(visible(f"{lead.text}, {lead.cause}"), INVALID),
            lines,
        )
    reasons = [*findings.escapes]
    reasons += [_doubt(reason, attempt) for reason, attempt in findings.doubts]
    if findings.obstacle:
        reasons.append(findings.obstacle)
    reasons += findings.gaps
    if not reasons:
        reasons += _doubts_about_pass(findings, plan, settings)
    if not reasons:
        return VALID, None, with_verdict(_achievement(findings, plan), VALID), lines
    (reason, explanation), *further = dict.fromkeys(reasons)
    others = [labeled("also", text) for _, text in further[:_EXAMPLES_MAX]]
    if len(further) > _EXAMPLES_MAX:
        others.append(labeled("", f"and {len(further) - _EXAMPLES_MAX} more"))
    if reason == "unconfirmed" and findings.has_programs and settings.preload:
        others.append(labeled("cause", "timing, or the preloading of libraries (preload)"))
    if reason == "unconfirmed" and findings.uses_snapshot:
        text = (
            "or the snapshot: the failure followed a second start, and neither the confirmations "
            "nor the repeat command do; snapshot=False tests only first starts"
        )
        others.append(labeled("cause", text))
    headline = with_verdict(visible(explanation), UNKNOWN)
    return UNKNOWN, reason, headline, [*_evidence(findings), *others, *lines]


def _notices(findings: SweepFindings) -> Iterator[tuple[str, str]]:
    """Yield the lines that must not be overlooked."""
    if warning := blind_check_warning(findings.controls):
        yield "WARNING", warning
    yield from findings.advice
    yield from findings.tracer_lines
    yield from lead_lines(findings.leads)


def _doubts_about_pass(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[tuple[str, str]]:
    leads = plural(len(findings.leads), "lead") if findings.leads else "no lead"
    if LEADS in settings.fail_on:
        if findings.leads:
            yield (
                "unconfirmed",
                f"there {_verb(findings.leads)} {leads}, but the sweep could not repeat one",
            )
        elif not findings.has_visible_effect:
            yield "vacuous", "the test changes no data that splitbrain can compare"
    elif not findings.has_check:
        text = (
            f"there is no check; comparing the states found {leads} {_extent(findings, plan)}"
        )
        yield "no-check", text
    is_proven = any(control.result == "noticed" for control in findings.controls)
    if BLIND_CHECK in settings.fail_on and not (is_proven or findings.is_single):
        yield BLIND_CHECK, "the test passed, but its check has not noticed any damage (fail_on)"


def _verb(subjects: Sequence[object]) -> str:
    return "is" if len(subjects) == 1 else "are"


def _evidence(findings: SweepFindings) -> Iterator[str]:
    if findings.shown:
        yield from findings.shown.details
    if findings.missing:
        yield labeled("missing", findings.missing)


def labeled(label: str, text: str) -> str:
    """Format a line of the verdict."""
    return f"  {label:{_LABEL_WIDTH}}{visible(text)}"


def _confirmation(findings: SweepFindings) -> Iterator[str]:
    assert findings.failure is not None
    waited_s = findings.failure.waited_s
    if start := findings.failure.failed_start:
        yield labeled(
            "waited",
            f"{start.waited_s:.0f} s for {start.node} when the attempt was repeated, and a start "
            "without faults worked; if it is only slow, raise ready_s",
        )
    elif waited_s >= 1:
        yield labeled(
            "waited",
            f"{waited_s:.0f} s for the check to pass; if recovery takes longer, raise recovery_s "
            f"(the limit is {PATIENCE} times as long)",
        )
    for step in findings.failure.schedule.steps:
        if step.fault == "callee-kill":
            callee = step.point.name.callee
            yield labeled(
                "assumed",
                f"{callee} keeps its state in files; if it is a mock, give it faults=False, or "
                "protect it in a Compose project",
            )
    if findings.repetitions > 1:
        yield labeled("timing", f"it recurred in only 1 of {findings.repetitions} repetitions")


def _doubt(reason: str, attempt: Finished) -> tuple[str, str]:
    text = attempt.record.text
    if reason == "unconfirmed":
        return reason, f"{text}, but passed when the attempt was repeated"
    if reason == "test-error":
        if attempt.schedule.order:
            return reason, f"in a race, {text}"
        faults = [step.fault for step in attempt.schedule.steps]
        when = f"after {faults_text(faults)}" if faults else "without any fault"
        if attempt.schedule.is_startup:
            when += DURING_STARTUP
        return reason, f"{when}, {text}"
    return reason, text


def _covered(plan: SweepPlan) -> list[CallEntry]:
    return [entry for entry in plan.ledger.entries if entry.has_fault]


def _achievement(findings: SweepFindings, plan: SweepPlan) -> str:
    if findings.is_single and findings.double_orders and findings.has_check:
        return (
            "the test passed without faults; a double submission can fail it only with fail_on"
        )
    claim = "the test passed" if findings.has_check else "no state differed"
    return f"{claim} {_extent(findings, plan)}"


def _extent(findings: SweepFindings, plan: SweepPlan) -> str:
    if findings.is_single:
        return "in this one attempt"
    parts = []
    if covered := _covered(plan):
        faults = sum(1 for schedule in findings.passed if schedule.steps)
        parts.append(f"with {plural(faults, 'fault')} at {plural(len(covered), 'call')}")
    if findings.has_race:
        other_orders = sum(1 for schedule in findings.passed if not schedule.steps)
        orders = other_orders + 1  # that of the recordings
        parts.append(f"in {plural(orders, 'order')} of its race")
    depth = "" if plan.depth == FULL else f", at the depth {DEPTHS[plan.depth]}"
    return f"{' and '.join(parts) or 'without any fault'}{depth}"


def _depth_text(findings: SweepFindings, plan: SweepPlan, settings: SweepSettings) -> str:
    """Name the depth that the sweep has reached, and count what lies beyond it."""
    depth = findings.complete_depth if findings.obstacle else plan.depth
    if depth is None:
        return f"{DEPTHS[plan.depth]}, which is not complete"
    text: str = DEPTHS[depth]
    if findings.obstacle:
        text += f' is complete and has passed; depth="{text}" accepts that'
    beyond = []
    for deeper in range(depth + 1, len(DEPTHS)):
        number = plan.count(deeper) - plan.count(deeper - 1)
        more = plural(number, "attempt") if number else "nothing"
        has_second_faults = deeper == FULL and settings.max_faults > 1
        if number and (has_second_faults or findings.has_race):
            more = f"at least {more}"
        elif has_second_faults:
            more = "only second faults"
        beyond.append(f"{DEPTHS[deeper]} would add {more}")
    return f"{text}; {', and '.join(beyond)}" if beyond else text


def _parallelism(findings: SweepFindings, settings: SweepSettings) -> Iterator[tuple[str, str]]:
    if findings.jobs > 1 and findings.parallel:
        attempts = plural(findings.parallel, "attempt")
        yield "parallel", f"{attempts} ran beside others, up to {findings.jobs} at once"
        text = "the parallel copies share no state"
        if findings.shared_logs:
            logs = and_list(findings.shared_logs[:_EXAMPLES_MAX])
            text += f", and nothing reads {logs}, to which they all append"
        yield "assumed", text
    elif settings.jobs != 1 and findings.passed and not findings.is_single:
        yield "parallel", "none: no copy was worthwhile, usable or ready in time"
    for record in findings.passed_alone[:_EXAMPLES_MAX]:
        problem = record.text or "it had a call outside the proxy, or one by a passive service"
        yield "warning", f"attempt {record.number} passed only when repeated alone: {problem}"
    if len(findings.passed_alone) > _EXAMPLES_MAX:
        yield "", f"and {len(findings.passed_alone) - _EXAMPLES_MAX} more"


def _coverage(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[tuple[str, str]]:
    if plan.ledger.entries and not findings.is_single:
        yield "depth", _depth_text(findings, plan, settings)
    links = Counter(_link(entry.call) for entry in _covered(plan))
    if links:
        yield "calls", ", ".join(f"{link}: {count}" for link, count in links.items())
    with_faults = [schedule for schedule in findings.passed if schedule.steps]
    if with_faults:
        yield "faults", _count_faults(with_faults)
    if findings.double_orders is not None:
        orders = plural(findings.double_orders, "order")
        yield "double", f"actions raced with themselves in {orders}, besides two in a row"
    elif settings.double and findings.passed and not findings.is_single:
        yield "untried", "double submissions, which follow the faults and need a single action"
    yield from control_lines(findings.controls)
    yield from findings.states
    yield from _parallelism(findings, settings)
    if findings.swallowed:
        attempts = plural(findings.swallowed, "attempt")
        yield "ignored", f"an assertion inside an action, which failed in {attempts}"
    if findings.retried:
        attempts = plural(findings.retried, "attempt")
        yield "retried", f"{attempts} ended with an error, but passed when repeated"
    if not findings.is_inspected:
        yield "warning", "the test has no check, and made no call after its last action"
    if not findings.is_single and plan.ledger.entries:
        yield from _limits(findings, plan, settings)
    yield from findings.remarks


def _count_faults(schedules: Sequence[AttemptSchedule]) -> str:
    """Describe these attempts by their last faults."""
    faults = Counter(schedule.steps[-1].fault for schedule in schedules)
    nouns = [plural(faults[name], *FAULT_NOUNS[name]) for name in FAULT_SIDES if faults[name]]
    text = and_list(nouns)
    further = sum(len(schedule.steps) > 1 for schedule in schedules)
    if further:
        text += f"; {further} of them followed another fault"
    early = sum(schedule.is_startup for schedule in schedules)
    if early:
        text += f"; {early} struck{DURING_STARTUP}"
    return text


def _limits(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[tuple[str, str]]:
    covered = _covered(plan)
    yield from encryption_lines(plan.ledger, settings.faults)
    if links := _links([entry for entry in covered if entry.call.protocol == "bytes"]):
        name = UNPARSED["bytes"]
        yield "unparsed", f"{links} used {name}, so each exchange of bytes counted as a call"
    for treatment in Treatment:
        entries = [entry for entry in covered if entry.treatment is treatment]
        if entries and treatment.is_sampled:
            calls = f"{plural(len(entries), 'call')} ({_links(entries)})"
            yield "sampled", f"{calls}, {treatment.text}, got two faults at most"
    for text in _omissions(findings, plan, settings):
        yield "skipped", text
    yield from _untried_faults(findings, plan)
    yield from _spared_programs(findings, plan, settings)
    yield from _disk_limits(findings, settings)
    if findings.has_active_programs:
        quiet = f"only idle calls for {settings.quiet_s:g} s (quiet_s)"
        yield "assumed", f"the application has finished when it has made {quiet},"
        longer_s = max(settings.quiet_s, settings.recovery_s)
        yield "", f"or for {longer_s:g} s (recovery_s) if a fault has left a write undone"


def _untried_faults(findings: SweepFindings, plan: SweepPlan) -> Iterator[tuple[str, str]]:
    """Name the faults of which every attempt lies beyond the depth, or was not reached."""
    made = [*findings.passed, *(attempt.schedule for _, attempt in findings.doubts)]
    untried = _faults_in(plan.remaining) - _faults_in(made)
    if made and untried:
        names = and_list([name for name in FAULT_SIDES if name in untried])
        yield "untried", f"{names}, which only the remaining attempts would inject"


def _faults_in(schedules: Sequence[AttemptSchedule]) -> set[str]:
    return {step.fault for schedule in schedules for step in schedule.steps}


def _disk_limits(findings: SweepFindings, settings: SweepSettings) -> Iterator[tuple[str, str]]:
    injected = _faults_in(findings.passed)
    for fault in settings.faults:
        if fault in DISK_FAULTS and fault not in injected and not findings.obstacle:
            yield (
                "warning",
                f"{fault} was never injected; it needs changes to files in {{data}}",
            )
    if "power" in injected:
        yield (
            "assumed",
            "a power loss tears no write, and spares servers and protected programs",
        )
    elif "disk-error" in injected:
        yield "assumed", "no failed sync is ignored; add power to nemesis to test that"


def _spared_programs(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[tuple[str, str]]:
    if spared := findings.killable - findings.killed:
        text = f"{and_list(sorted(spared))} {'were' if len(spared) > 1 else 'was'} never killed"
        if spared - plan.storing and "callee-kill" in settings.faults:
            text += "; callee-kill needs a program that changes a data file, or is given {data}"
        yield "spared", text


def _link(call: Observed) -> str:
    return f"{call.name.caller} -> {call.name.callee}"


def _links(entries: Sequence[CallEntry]) -> str:
    return and_list(list(dict.fromkeys(_link(entry.call) for entry in entries)))


def _files(entries: Sequence[CallEntry]) -> str:
    names = [f"{entry.call.name.caller}: {entry.call.name.signature}" for entry in entries]
    if len(names) > _EXAMPLES_MAX:
        names[_EXAMPLES_MAX:] = [f"{len(names) - _EXAMPLES_MAX} more"]
    return f"{plural(len(entries), 'file')} ({and_list(names)})"


def _omissions(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[str]:
    if not settings.faults:
        yield "all faults"
    else:
        omitted = [name for name in DEFAULT_FAULTS if name not in settings.faults]
        if omitted:
            noun = "faults" if len(omitted) > 1 else "fault"
            yield f"the {noun} {and_list(omitted)}"
        unrequested = [name for name in DISK_FAULTS if name not in settings.faults]
        if unrequested and plan.storing:
            yield f"{and_list(unrequested)}; disk faults need a stack, and must be named in nemesis"
        yield from _skipped_calls(plan)
    if findings.unrepeated:
        yield f"{plural(findings.unrepeated, 'fault')} at calls that vary, and did not occur again"
    if plan.has_more_orders:
        yield f"the orders with more than {plural(settings.preemptions, 'preemption')}"
    if findings.unsettled:
        attempts = plural(findings.unsettled, "attempt")
        yield f"waiting for quiet in {attempts}, because the application kept repeating calls"


def _skipped_calls(plan: SweepPlan) -> Iterator[str]:
    by_reason = defaultdict(list)
    for entry in plan.ledger.entries:
        treatment = entry.treatment
        if not treatment.gets_faults:
            advice = f"; {treatment.advice}" if treatment.advice else ""
            by_reason[treatment.text + advice].append(entry)
    for reason, entries in by_reason.items():
        if all(entry.call.is_notice for entry in entries):
            yield f"the changes to {_files(entries)} {reason}"
        else:
            calls = plural(sum(entry.count for entry in entries), "call")
            yield f"{calls} ({_links(entries)}) {reason}"
    if plan.ledger.plumbing:
        exchanges = plural(plan.ledger.plumbing, "exchange")
        yield f"{exchanges} without any effect, such as logins and pings"
