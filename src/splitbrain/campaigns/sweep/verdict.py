"""The verdict of a sweep. It is valid only if every planned fault struck, and the test passed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from splitbrain.campaigns.sweep.calls import FAULT_SIDES, Schedule
from splitbrain.campaigns.sweep.plan import REPEATED, Plan
from splitbrain.campaigns.sweep.settings import PATIENCE, SweepSettings
from splitbrain.checkers.attempts import DURING_STARTUP
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Verdict
from splitbrain.results.attempts import FAULT_NOUNS, faults_text
from splitbrain.results.sweeps import AttemptRecord, SweptCall
from splitbrain.results.text import and_list, plural, visible

_LABEL_WIDTH: Final = 10
_EXAMPLES_MAX: Final = 3
_UNPARSED: Final = {"tls": "TLS", "bytes": "an unknown protocol"}


@dataclass
class Finished:
    """An attempt with the text of its own verdict."""

    record: AttemptRecord
    schedule: Schedule
    sentence: str
    details: tuple[str, ...]
    waited_s: float = 0.0


@dataclass
class Findings:
    """What the attempts of a sweep have shown.

    Attributes:
        failure: a failure that has recurred.
        repetitions: how often it was repeated until it recurred.
        passed: the schedules with a fault or an order under which the test has passed.
        doubts: the reasons for an unknown verdict, each with its attempt.
        obstacle: a reason and a text, if the sweep could not begin or continue.
        unrepeated: how many further faults were dropped, because their call did not recur.
        unsettled: in how many attempts the application never became quiet.
        retried: how many attempts ended with an error, but passed when they were repeated.
        swallowed: in how many attempts an assertion failed inside an action.
        is_inspected: whether the test has a check, or makes a call after its last action.
    """

    failure: Finished | None = None
    repetitions: int = 0
    passed: list[Schedule] = field(default_factory=list)
    doubts: list[tuple[str, Finished]] = field(default_factory=list)
    obstacle: tuple[str, str] | None = None
    has_race: bool = False
    has_programs: bool = False
    is_single: bool = False
    unrepeated: int = 0
    unsettled: int = 0
    retried: int = 0
    swallowed: int = 0
    is_inspected: bool = True

    @property
    def shown(self) -> Finished | None:
        """The attempt that the verdict describes."""
        return self.failure or next((attempt for _, attempt in self.doubts), None)


def conclude(
    findings: Findings, plan: Plan, settings: SweepSettings
) -> tuple[Verdict, str | None, str, list[str]]:
    """Return the verdict, the reason for an unknown one, the headline and the evidence."""
    if failure := findings.failure:
        return INVALID, None, failure.sentence, [*failure.details, *_confirmation(findings)]
    lines = [_line(label, text) for label, text in _coverage(findings, plan, settings)]
    reasons = [_doubt(reason, attempt) for reason, attempt in findings.doubts]
    reasons += [findings.obstacle] if findings.obstacle else []
    if not reasons:
        return VALID, None, f"VALID: {_achievement(findings, plan)}", lines
    others = [_line("also", text) for _, text in reasons[1 : 1 + _EXAMPLES_MAX]]
    if more := len(reasons[1 + _EXAMPLES_MAX :]):
        others.append(_line("", f"and {more} more"))
    if reasons[0][0] == "unconfirmed" and findings.has_programs and settings.preload:
        others.append(_line("cause", "timing, or the preloading of libraries (preload)"))
    evidence = findings.shown.details if findings.shown else ()
    headline = f"UNKNOWN: {visible(reasons[0][1])}"
    return UNKNOWN, reasons[0][0], headline, [*evidence, *others, *lines]


def _line(label: str, text: str) -> str:
    return f"  {label:{_LABEL_WIDTH}}{visible(text)}"


def _confirmation(findings: Findings) -> Iterator[str]:
    assert findings.failure is not None
    if (waited_s := findings.failure.waited_s) >= 1:
        yield _line(
            "waited",
            f"{waited_s:.0f} s for the check to pass; if recovery takes longer, raise recovery_s "
            f"(the limit is {PATIENCE} times as long)",
        )
    if findings.repetitions > 1:
        yield _line("timing", f"it recurred in only 1 of {findings.repetitions} repetitions")


def _doubt(reason: str, attempt: Finished) -> tuple[str, str]:
    text = attempt.sentence.partition(": ")[2]
    if reason == "unconfirmed":
        return reason, f"{text}, but passed when the attempt was repeated"
    if reason == "test-error":
        faults = [step.fault for step in attempt.schedule.steps]
        when = f"after {faults_text(faults)}" if faults else "without any fault"
        when += DURING_STARTUP * attempt.schedule.is_startup
        return reason, f"{when if not attempt.schedule.order else 'in a race'}, {text}"
    return reason, text


def _covered(findings: Findings, plan: Plan) -> list[SweptCall]:
    rows = {
        row
        for schedule in findings.passed
        for step in schedule.steps[-1:]
        for row in plan.describe(step).calls
        if plan.calls[row].is_recovery == (len(schedule.steps) > 1)
    }
    return [plan.calls[row] for row in sorted(rows)]


def _achievement(findings: Findings, plan: Plan) -> str:
    if findings.is_single:
        return "the test passed in this one attempt"
    parts = []
    if covered := _covered(findings, plan):
        faults = sum(bool(schedule.steps) for schedule in findings.passed)
        parts.append(f"with {plural(faults, 'fault')} at {plural(len(covered), 'call')}")
    if findings.has_race:
        orders = 1 + sum(bool(schedule.order) for schedule in findings.passed)
        parts.append(f"in {plural(orders, 'order')} of its race")
    return f"the test passed {' and '.join(parts)}"


def _coverage(
    findings: Findings, plan: Plan, settings: SweepSettings
) -> Iterator[tuple[str, str]]:
    links = Counter(f"{call.caller} -> {call.callee}" for call in _covered(findings, plan))
    if links:
        yield "calls", ", ".join(f"{link}: {count}" for link, count in links.items())
    faults = Counter(it.steps[-1].fault for it in findings.passed if it.steps)
    if faults:
        nouns = (
            plural(faults[name], *FAULT_NOUNS[name]) for name in FAULT_SIDES if faults[name]
        )
        further = sum(len(schedule.steps) > 1 for schedule in findings.passed)
        suffix = f"; {further} of them followed another fault" if further else ""
        early = sum(schedule.is_startup for schedule in findings.passed)
        suffix += f"; {early} struck{DURING_STARTUP}" if early else ""
        yield "faults", and_list(list(nouns)) + suffix
    if findings.swallowed:
        attempts = plural(findings.swallowed, "attempt")
        yield "ignored", f"an assertion inside an action, which failed in {attempts}"
    if findings.retried:
        attempts = plural(findings.retried, "attempt")
        yield "retried", f"{attempts} ended with an error, but passed when repeated"
    if not findings.is_inspected:
        yield "warning", "the test has no check, and made no call after its last action"
    if findings.is_single or not plan.calls:
        return
    for protocol, name in _UNPARSED.items():
        if unparsed := _links([call for call in plan.calls if call.protocol == protocol]):
            yield (
                "unparsed",
                f"{unparsed} used {name}, so each exchange of bytes counted as a call",
            )
    for text in _omissions(findings, plan, settings):
        yield "skipped", text
    if findings.has_programs:
        quiet = f"only idle calls for {settings.quiet_s:g} s (quiet_s)"
        yield "assumed", f"the application has finished when it has made {quiet},"
        longer_s = max(settings.quiet_s, settings.recovery_s)
        yield "", f"or for {longer_s:g} s (recovery_s) if a fault has left a write undone"


def _links(calls: Sequence[SweptCall]) -> str:
    return and_list(list(dict.fromkeys(f"{call.caller} -> {call.callee}" for call in calls)))


def _omissions(findings: Findings, plan: Plan, settings: SweepSettings) -> Iterator[str]:
    if not settings.faults:
        yield "all faults"
    elif omitted := [name for name in FAULT_SIDES if name not in settings.faults]:
        yield f"the {'faults' if omitted[1:] else 'fault'} {and_list(omitted)}"
    for reason in dict.fromkeys(call.skipped for call in plan.calls if call.skipped):
        calls = [call for call in plan.calls if call.skipped == reason]
        advice = "; raise occurrences to include them" if reason == REPEATED else ""
        if settings.faults:
            yield f"{plural(len(calls), 'call')} ({_links(calls)}), {reason}{advice}"
    if findings.unrepeated:
        yield f"{plural(findings.unrepeated, 'second fault')}, whose call did not occur again"
    if plan.has_more_orders:
        yield f"the orders with more than {plural(settings.preemptions, 'preemption')}"
    if findings.unsettled:
        attempts = plural(findings.unsettled, "attempt")
        yield f"waiting for quiet in {attempts}, because the application kept repeating calls"
