"""The attempts that submit an action twice: in a row, racing with itself, and around a restart.

The test's check was written for one submission. It therefore counts only if it passes after two in
a row, and then fails after a race, whichever of the two results the test gets. All other differences
are leads (see ``confirming``).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from splitbrain.results.text import plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import (
    CLIENT,
    SERVER_RESTART,
    WARM_UP,
    AttemptSchedule,
    Control,
    RaceChoice,
)
from splitbrain.sweeps.remarks import Reason, Remark
from splitbrain.sweeps.searching.controls import ControlAttempts
from splitbrain.sweeps.searching.deciding import decide
from splitbrain.sweeps.searching.trials import Attempts, SweepTrials

_IN_A_ROW: Final = 2
"""Two such attempts show what varies between them."""
_ORDERS_MAX: Final = 12


class DoubleSubmissions:
    """Each method raises SweepOutOfTime if the time does not suffice."""

    def __init__(self, trials: SweepTrials, controls: ControlAttempts) -> None:
        self._trials = trials
        self._controls = controls
        self._findings = trials.findings

    def sweep(self) -> Attempts[None]:
        for action in self._trials.habits.unraced_actions:
            if self._findings.failure is None:
                yield from self._race(Control("double", action))
        if self._findings.failure is None and self._trials.habits.has_single_action:
            yield from self._restart_when_warm()

    def make_only(self, schedule: AttemptSchedule) -> Attempts[None]:
        if schedule.control == WARM_UP:
            yield from decide(self._trials, NextAttempt(schedule, "sweep"))
            return
        self._findings.double_orders = 1
        serial = yield from self._perform_in_a_row(schedule.control)
        yield from self._judge((yield from self._controls.make(schedule)), serial)

    def _perform_in_a_row(self, control: Control | None) -> Attempts[list[AttemptTrace | None]]:
        traces = []
        for _ in range(_IN_A_ROW):
            traces.append((yield from self._controls.make(AttemptSchedule(control=control))))  # noqa: PERF401
        return traces

    def _race(self, control: Control) -> Attempts[None]:
        """Perform an action twice in a row, and then let the second one interrupt the first."""
        serial = yield from self._perform_in_a_row(control)
        last = serial[-1]
        orders = _orders(last.choices) if last else []
        if len(orders) > _ORDERS_MAX:
            omitted = plural(len(orders) - _ORDERS_MAX, "further order")
            self._remark(Label.UNTESTED, f"{omitted} of a double submission")
        made = self._findings.double_orders or 0
        unfinished = []
        for order in orders[:_ORDERS_MAX]:
            trace = yield from self._controls.make(
                AttemptSchedule(order=order, control=control)
            )
            yield from self._judge(trace, serial)
            if self._findings.failure:
                return
            if trace and len(_acknowledged(trace)) < len(_acknowledged(last)):
                unfinished.append(trace.finished)
            elif trace:
                made += 1
        self._findings.double_orders = made
        if unfinished:
            self._remark(
                Label.UNTESTED,
                f"{plural(len(unfinished), 'order')} of a double submission, in which the test "
                f"did not reach its end; see {unfinished[0].directory}",
            )

    def _judge(
        self, race: AttemptTrace | None, serial: Sequence[AttemptTrace | None]
    ) -> Attempts[None]:
        """The repetitions also give the application its usual time to finish."""
        if race is None or race.result != "failed":
            return
        if not all(each and each.result == "passed" for each in serial):
            return
        text = (
            f"the check failed after a double submission (see {race.finished.directory}), but"
        )
        if _shares_connection(race, self._trials.application.programs):
            self._remark(Label.UNCHECKED, f"{text} both used one connection of the test")
            return
        for request in (
            NextAttempt(race.schedule, "retry", reports_second=True),
            NextAttempt(race.schedule, "confirmation"),
        ):
            confirmation = yield request
            if confirmation.result == "failed":
                continue
            if confirmation.result == "passed" and request.reports_second:
                self._remark(Label.UNCHECKED, f"{text} not with the result of each submission")
            else:
                advice = (
                    "look for a bug that depends on timing, in that attempt's calls and logs"
                )
                reason = Reason("unconfirmed", f"{text} that did not recur", advice)
                self._findings.gaps.append(reason)
            return
        self._findings.repetitions = 1
        self._findings.failure = confirmation.finished

    def _restart_when_warm(self) -> Attempts[None]:
        """Repeat each restart before the action, once the programs have already served it."""
        restarts = [
            schedule._replace(control=WARM_UP)
            for schedule in self._findings.passed
            if schedule.is_between_actions and schedule.steps[0].fault == SERVER_RESTART
            if self._is_used_for_requests(schedule.steps[0].point.name.callee)
        ]
        if not restarts:
            return
        twice = yield from self._trials.make(
            NextAttempt(AttemptSchedule(control=WARM_UP), "sweep")
        )
        if twice.result != "passed" or _acknowledged(twice) != (True, True):
            text = "a restart between two submissions, because the second fails anyway"
            self._remark(Label.UNTESTED, text)
            return
        for schedule in restarts:
            if self._findings.failure is None:
                yield from decide(self._trials, NextAttempt(schedule, "sweep"))

    def _is_used_for_requests(self, server: str) -> bool:
        calls = (entry.call for entry in self._trials.plan.ledger.entries)
        return any(
            call.name.callee == server and call.is_in_action and call.node != CLIENT
            for call in calls
            if not call.is_background
        )

    def _remark(self, label: Label, text: str) -> None:
        self._findings.remarks.append(Remark(label, text))


def _acknowledged(trace: AttemptTrace | None) -> tuple[bool, ...]:
    return trace.outcome.acknowledged if trace and trace.outcome else ()


def _shares_connection(race: AttemptTrace, programs: Collection[str]) -> bool:
    """Whether the second submission began in the first one's session, as no real one would."""
    used = set()
    for call in race.calls:
        if call.node != CLIENT or call.target in programs:
            continue
        if call.actor == "B":
            return call.connection in used
        if call.actor == "A":
            used.add(call.connection)
    return False


def _orders(choices: Sequence[RaceChoice]) -> list[str]:
    """Interrupt the first request before each kind of change. The two requests are equal."""
    orders: dict[object, str] = {}
    taken = ""
    for choice in choices:
        if choice.next_change is not None and choice.previous == "A" and "B" in choice.enabled:
            orders.setdefault(choice.next_change, f"{taken}B")
        taken += choice.chosen
    return list(orders.values())
