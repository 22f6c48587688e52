"""The lines of a verdict about the faults and orders with which the test has passed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.checkers.runs.attempts import DURING_STARTUP
from splitbrain.results.attempts import FAULT_NOUNS
from splitbrain.results.text import and_list, plural, span
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.calls import FAULT_SIDES, AttemptSchedule, Observed
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.ledger import CallEntry
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.remarks import OMITTED, Remark
from splitbrain.sweeps.settings import SweepSettings

_KINDS_MAX: Final = 3
_NOTABLE_RECOVERY_S: Final = 5.0
_EXAMPLES_MAX: Final = 3


def covered_calls(plan: SweepPlan) -> list[CallEntry]:
    return [entry for entry in plan.ledger.entries if entry.has_fault]


def _link(call: Observed) -> str:
    return f"{call.name.caller} -> {call.name.callee}"


def links_text(entries: Sequence[CallEntry]) -> str:
    return and_list(list(dict.fromkeys(_link(entry.call) for entry in entries)))


def calls_text(entries: Sequence[CallEntry]) -> str:
    """Count these calls, and name their links."""
    return f"{plural(sum(entry.count for entry in entries), 'call')} ({links_text(entries)})"


def extent_text(findings: SweepFindings, plan: SweepPlan) -> str:
    """Complete the words "the test passed"."""
    if findings.is_single:
        return "in this one attempt"
    parts = []
    if places := _places(findings, len(covered_calls(plan))):
        parts.append(f"with {plural(len(_with_faults(findings)), 'fault')} {places}")
    if findings.has_race:
        parts.append(f"in {_orders(findings)} of its race")
    return " and ".join(parts) or "without any fault"


def _places(findings: SweepFindings, calls: int) -> str:
    places = [f"at {plural(calls, 'call')}"] if calls else []
    if any(schedule.is_between_actions for schedule in findings.passed):
        places.append("before actions")
    return " and ".join(places)


def effort_text(findings: SweepFindings) -> str:
    return f"({plural(findings.attempts, 'attempt')}, {findings.elapsed_s:.0f} s)"


def tested_remarks(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[Remark]:
    """Describe a sweep in which no failure has recurred."""
    yield Remark(
        Label.TESTED,
        _attempts_text(findings, plan, len(FAULT_SIDES)),
        _attempts_text(findings, plan, _KINDS_MAX),
    )
    with_faults = _with_faults(findings)
    if further := sum(len(schedule.steps) > 1 for schedule in with_faults):
        yield Remark("", f"{further} of the faults followed another fault", OMITTED)
    if early := sum(schedule.is_startup for schedule in with_faults):
        yield Remark("", f"{early} struck{DURING_STARTUP}", OMITTED)
    if links := Counter(_link(entry.call) for entry in covered_calls(plan)):
        counts = ", ".join(f"{link}: {count}" for link, count in links.items())
        yield Remark("", f"the calls were {counts}", OMITTED)
    if (slowest := findings.slowest) and slowest.recovered_s >= _NOTABLE_RECOVERY_S:
        summary = f"at the slowest, it recovered after {span(slowest.recovered_s * 1e9)}"
        text = f"{summary} (attempt {slowest.record.number}: {slowest.schedule.steps[-1]})"
        yield Remark(Label.TESTED, text, summary)
    if findings.double_orders is not None:
        text = "the action was submitted twice: in sequence"
        if findings.double_orders:
            text += f", and in {plural(findings.double_orders, 'interleaving')}"
        yield Remark(Label.TESTED, text)
    yield from _parallelism(findings, settings)


def _with_faults(findings: SweepFindings) -> list[AttemptSchedule]:
    return [schedule for schedule in findings.passed if schedule.steps]


def _orders(findings: SweepFindings) -> str:
    other_orders = len(findings.passed) - len(_with_faults(findings))
    return plural(other_orders + 1, "order")  # including that of the recordings


def _attempts_text(findings: SweepFindings, plan: SweepPlan, kinds_max: int) -> str:
    parts = []
    if with_faults := _with_faults(findings):
        text = _count_faults(with_faults, kinds_max)
        parts.append(f"{text} {_places(findings, len(covered_calls(plan)))}".rstrip())
    if findings.has_race and not findings.is_single:
        parts.append(f"{_orders(findings)} of the race")
    doubtful = {attempt.schedule for _, attempt in findings.doubts if attempt.schedule.steps}
    if doubtful:
        parts.append(f"{plural(len(doubtful), 'fault')} without a clear result")
    if not parts:
        parts.append("only the test without faults" if findings.attempts else "nothing")
    return f"{', and '.join(parts)} {effort_text(findings)}"


def _count_faults(schedules: Sequence[AttemptSchedule], kinds_max: int) -> str:
    """Describe these attempts by their last faults."""
    faults = Counter(schedule.steps[-1].fault for schedule in schedules)
    names = [name for name in FAULT_SIDES if faults[name]]
    if len(names) > kinds_max:
        del names[kinds_max - 1 :]
    nouns = [plural(faults[name], *FAULT_NOUNS[name]) for name in names]
    if others := len(schedules) - sum(faults[name] for name in names):
        nouns.append(plural(others, "other fault"))
    return and_list(nouns)


def _parallelism(findings: SweepFindings, settings: SweepSettings) -> Iterator[Remark]:
    if findings.jobs > 1 and findings.parallel:
        attempts = plural(findings.parallel, "attempt")
        text = f"{attempts} ran beside others, up to {findings.jobs} at once"
        yield Remark(Label.TESTED, text, OMITTED)
    elif settings.jobs != 1 and findings.passed and not findings.is_single:
        text = "no attempt ran in parallel, because no copy was worthwhile, usable or ready in time"
        yield Remark(Label.TESTED, text, OMITTED)
    for record in findings.passed_alone[:_EXAMPLES_MAX]:
        problem = record.text or "it had a call by a passive service"
        text = f"attempt {record.number} passed only when repeated alone: {problem}"
        yield Remark(Label.WARNING, text)
    if len(findings.passed_alone) > _EXAMPLES_MAX:
        yield Remark("", f"and {len(findings.passed_alone) - _EXAMPLES_MAX} more")
