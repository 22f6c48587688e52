"""The lines of a verdict about a failure that has recurred, and has stopped the sweep."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from splitbrain.results.text import plural, span
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.calls import OUTAGES, REDELIVERY, SERVER_RESTART, SQLITE_BUSY
from splitbrain.sweeps.planning.findings import Finished, SweepFindings
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.verdicts.acknowledgments import ignored_error_remarks
from splitbrain.sweeps.verdicts.tested import effort_text

_ASSUMPTIONS: Final = {
    "callee-kill": (
        "{callee} keeps its state in files; if it is a mock, give it faults=False, or protect it "
        "in a Compose project"
    ),
    SERVER_RESTART: (
        "the application must survive a restart of {callee}; if not, give {callee} faults=False, "
        "or protect it in a Compose project"
    ),
    REDELIVERY: (
        "messages can reach {caller} out of order, as with several consumers; if not, remove "
        "redelivery from nemesis"
    ),
    SQLITE_BUSY: (
        "another connection can write to the database of {caller}; if not, remove sqlite-busy "
        "from nemesis"
    ),
    **dict.fromkeys(
        OUTAGES,
        "{caller} must not lose work when its retries run out; if it keeps such work for an "
        "operator, make the check accept that",
    ),
}
"""What a failure after a fault presumes of the application."""


def failure_remarks(
    failure: Finished, findings: SweepFindings, plan: SweepPlan
) -> Iterator[Remark]:
    yield Remark(Label.TESTED, f"{_history(failure, findings)} {effort_text(findings)}")
    if not findings.is_single:
        yield from _remainder(failure, plan)
    yield from ignored_error_remarks([failure])
    if failure.has_repeated_action:
        text = (
            "an action that has stored nothing may be repeated; if not, make it catch its error"
        )
        yield Remark(Label.ASSUMED, text)
    if start := failure.failed_start:
        yield Remark(
            Label.ASSUMED,
            f"{start.waited_s:.0f} s is enough for {start.node} to start, as it was without faults; "
            "if it is only slow, raise ready_s",
        )
    elif failure.waited_s >= 1:
        text = (
            f"the application recovers within {span(round(failure.waited_s) * 1e9)}, for which the "
            "check was retried; if it needs longer, raise recovery_s"
        )
        yield Remark(Label.ASSUMED, text)
    for step in failure.schedule.steps:
        if step.fault in _ASSUMPTIONS:
            yield Remark(
                Label.ASSUMED, _ASSUMPTIONS[step.fault].format_map(step.point.name._asdict())
            )


def _history(failure: Finished, findings: SweepFindings) -> str:
    recurrence = "this failure recurred when it was repeated"
    if findings.repetitions > 1:
        recurrence = f"this failure recurred in only 1 of {findings.repetitions} repetitions"
    if failure.schedule.control and not failure.schedule.steps:
        return f"the test passed with two submissions in a row, and {recurrence}"
    if failure.schedule.control:
        return f"the action had succeeded once before the restart, and {recurrence}"
    if faults := sum(1 for schedule in findings.passed if schedule.steps):
        return f"the test passed with {plural(faults, 'other fault')}, and {recurrence}"
    if failure.schedule.steps:
        return f"the test passed without faults, and {recurrence}"
    return recurrence


def _remainder(failure: Finished, plan: SweepPlan) -> Iterator[Remark]:
    reason = "because the sweep stopped at its first failure"
    if left := sum(schedule != failure.schedule for schedule in plan.remaining):
        yield Remark(Label.UNTESTED, f"{plural(left, 'further attempt')}, {reason}")
    elif not plan.ledger.entries:
        yield Remark(Label.UNTESTED, f"all faults, {reason}")
