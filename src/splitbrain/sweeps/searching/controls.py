"""The attempts that test the check, and those that race an action with itself.

The test's assertions may rightly fail in them, so they are kept apart from all other attempts, and
teach the plan nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.results.sweeps import ControlRecord, ControlResult
from splitbrain.results.text import plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import (
    CLIENT,
    AttemptSchedule,
    Control,
    FaultStep,
    Observed,
    RaceChoice,
)
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.searching.trials import Attempts, SweepOutOfTime, SweepTrials
from splitbrain.sweeps.states.tables import Command

_TRIES: Final = 2
"""How many ways to cause one kind of damage are tried, until one leaves a trace."""
_IN_A_ROW: Final = 2
"""Two such attempts show what varies between them."""
_ORDERS_MAX: Final = 12


class ControlAttempts:
    """Each method raises SweepOutOfTime if the time does not suffice."""

    def __init__(self, trials: SweepTrials) -> None:
        self._trials = trials
        self._findings = trials.findings

    def test_check(self) -> Attempts[None]:
        """Cause each kind of damage, and record whether the check notices it."""
        actions = self._trials.habits.actions
        last = len(actions)
        skips = [Control("skip", action) for action in dict.fromkeys((last, 1))]
        repetitions = [Control("repeat", action) for action in dict.fromkeys((last, 1))]
        for candidates in (
            [("a skipped action", AttemptSchedule(control=control)) for control in skips],
            list(self._lost_writes()),
            [
                ("a repeated action", AttemptSchedule(control=control))
                for control in repetitions
            ],
        ):
            record = None
            for damage, schedule in candidates[:_TRIES]:
                record = self._judge(damage, (yield from self.make(schedule)))
                if record.result in ("noticed", "missed"):
                    break
            if record is not None:
                self._findings.controls.append(record)

    def _lost_writes(self) -> Iterator[tuple[str, AttemptSchedule]]:
        """Prefer the application's writes to the test's, calls to programs, and then late ones."""
        application = self._trials.application
        writes = [
            call
            for call in self._trials.habits.writes
            if call.before and call.name.caller not in application.protected
        ]

        def preference(call: Observed) -> tuple[bool, bool, int]:
            return call.node != CLIENT, call.protocol in ("http", "grpc"), writes.index(call)

        for call in sorted(writes, key=preference, reverse=True):
            assert call.before is not None
            if call.is_file:  # a change to a file cannot be dropped
                schedule = AttemptSchedule(
                    (FaultStep("kill", call.before),), control=Control("lose")
                )
            else:
                point = call.before._replace(skips_idle=True)
                schedule = AttemptSchedule(control=Control("lose", point=point))
            name = call.name
            yield f"a lost write ({name.caller} -> {name.callee} {name.signature})", schedule

    def _judge(self, damage: str, trace: AttemptTrace | None) -> ControlRecord:
        """Decide whether the check has noticed damage. Damage without a trace does not count.

        A skipped action has left a trace if the state differs, or if it would have written to data
        that cannot be compared. Dismissed data shows no trace.
        """
        if trace is None or trace.outcome is None:
            return ControlRecord(damage=damage, result="inconclusive")
        comparison = self._trials.comparison()
        traces = comparison.traces(trace.outcome)
        control, change = trace.schedule.control, trace.outcome.change
        is_skip = control is not None and control.kind == "skip"
        # The writes of a skipped action are missing, even if their data cannot be compared.
        programs = self._trials.application.programs
        stores = any(call.target not in programs for call in self._trials.habits.writes)
        is_only_action = len(trace.outcome.acknowledged) == 1
        # A limit may name no table, so any dismissal may cover it.
        has_limit = bool(change.limits) and not self._trials.settings.dismiss
        is_incomplete = has_limit or bool(comparison.uncompared())
        result: ControlResult
        if trace.check != "passed":
            result = "noticed" if trace.check == "failed" else "inconclusive"
        elif traces or (is_skip and is_only_action and stores and is_incomplete):
            result = "missed"
        else:
            result = "no trace"
        return ControlRecord(
            damage=damage,
            result=result,
            trace=traces[0].text if traces else "",
            run=trace.finished.directory,
        )

    def race_actions(self) -> Attempts[None]:
        """Perform each action twice in a row, and then let the second one interrupt the first."""
        for action in self._trials.habits.unraced_actions:
            control = Control("double", action)
            serial = yield from self.perform_in_a_row(control)
            orders = _orders(serial.choices) if serial else []
            if len(orders) > _ORDERS_MAX:
                omitted = plural(len(orders) - _ORDERS_MAX, "further order")
                self._findings.remarks.append(
                    Remark(Label.UNTESTED, f"{omitted} of a double submission")
                )
            made = self._findings.double_orders or 0
            unfinished = []
            for order in orders[:_ORDERS_MAX]:
                trace = yield from self.make(AttemptSchedule(order=order, control=control))
                if trace and _endings(trace) < _endings(serial):
                    unfinished.append(trace.finished)
                elif trace:
                    made += 1
            self._findings.double_orders = made
            if unfinished:
                text = (
                    f"{plural(len(unfinished), 'order')} of a double submission, in which the test "
                    f"did not reach its end; see {unfinished[0].directory}"
                )
                self._findings.remarks.append(Remark(Label.UNTESTED, text))

    def perform_in_a_row(self, control: Control) -> Attempts[AttemptTrace | None]:
        trace = None
        for _ in range(_IN_A_ROW):
            trace = yield from self.make(AttemptSchedule(control=control))
        return trace

    def make(
        self, schedule: AttemptSchedule, commands: Sequence[Command] = ()
    ) -> Attempts[AttemptTrace | None]:
        """Return None if the attempt could not run."""
        if not self._trials.has_time:
            raise SweepOutOfTime
        trace = yield NextAttempt(schedule, "sweep", commands=commands)
        if trace is not None:
            self._trials.keep_outcome(trace)
        return trace


def _endings(trace: AttemptTrace | None) -> int:
    """Return how many actions of an attempt have ended."""
    return len(trace.outcome.acknowledged) if trace and trace.outcome else 0


def _orders(choices: Sequence[RaceChoice]) -> list[str]:
    """Interrupt the first request before each kind of change. The two requests are equal."""
    orders: dict[object, str] = {}
    taken = ""
    for choice in choices:
        if choice.next_change is not None and choice.previous == "A" and "B" in choice.enabled:
            orders.setdefault(choice.next_change, f"{taken}B")
        taken += choice.chosen
    return list(orders.values())
