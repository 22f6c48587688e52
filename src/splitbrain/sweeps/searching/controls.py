"""The attempts that test the check.

The test's assertions may rightly fail in them, so they are kept apart from all other attempts, and
teach the plan nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.results.sweeps import ControlRecord, ControlResult
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import (
    CLIENT,
    AttemptSchedule,
    Control,
    FaultStep,
    Observed,
)
from splitbrain.sweeps.searching.trials import Attempts, SweepOutOfTime, SweepTrials
from splitbrain.sweeps.states.tables import Command

_TRIES: Final = 2
"""How many ways to cause one kind of damage are tried, until one leaves a trace."""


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
