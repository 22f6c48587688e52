"""Repeats an attempt that has failed or ended with an error, and records what that shows.

A failure counts only if it recurs in a *confirmation*, which runs alone and without preloaded
libraries. Otherwise, the sweep's own shortcuts could cause a false alarm. A failure that does not
recur makes the verdict unknown.

A confirmation also runs without the tracers. If it then passes, and fails again with them, they have
caused the failure, and the attempt counts as passed.

A program that stays down is a failure if a start without faults still works afterward. In a sweep
without a check it is a lead instead, and the sweep continues.
"""

from __future__ import annotations

from typing import Final

from splitbrain.checkers.runs.attempts import TEST_ERROR
from splitbrain.results.findings.decision import Decision
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule
from splitbrain.sweeps.planning import gaps
from splitbrain.sweeps.planning.failed_starts import FailedStart, FailedStartLead
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.planning.ledger import CallLedger
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.searching.trials import Attempts, SweepTrials

_PASSES: Final = 3
"""A failure is gone once this many repetitions have passed."""
_PASSES_AMONG_IDLE_CALLS: Final = 10
"""Such a fault strikes the same call again only by chance."""
_RECURRENCES_UNDER_TRACER: Final = 3


class Repetitions:
    """The repetitions of a failure, until it recurs or enough of them have passed.

    A miss or an error counts neither way. As many of those as of passes also end the repetitions.

    Args:
        errors_recur: whether an error counts as a recurrence.

    Attributes:
        passed: the latest repetition that has passed.
    """

    def __init__(self, passes: int, *, errors_recur: bool = False) -> None:
        self._decision = Decision(passes=passes)
        self._undecided_max = passes
        self._errors_recur = errors_recur
        self.traces: list[AttemptTrace] = []
        self.passed: AttemptTrace | None = None

    @classmethod
    def of(cls, schedule: AttemptSchedule, ledger: CallLedger) -> Repetitions:
        """Return the repetitions that a failure with this schedule gets."""
        is_among_idle_calls = any(entry.call.is_idle for entry in ledger.targets_of(schedule))
        return cls(_PASSES_AMONG_IDLE_CALLS if is_among_idle_calls else _PASSES)

    def add(self, trace: AttemptTrace) -> None:
        self.traces.append(trace)
        if trace.result == "passed":
            self.passed = trace
            self._decision.add("passed")
        elif trace.result == "failed" or (trace.result == "error" and self._errors_recur):
            self._decision.add("failed")
        else:
            self._decision.add("unknown")

    def run(self, request: NextAttempt) -> Attempts[None]:
        while not self.is_finished:
            self.add((yield request))

    @property
    def is_finished(self) -> bool:
        undecided = self._decision.outcomes.count("unknown")
        return self._decision.is_finished or undecided >= self._undecided_max

    @property
    def has_recurred(self) -> bool:
        return self._decision.answer == "present"

    @property
    def last(self) -> AttemptTrace:
        return self.traces[-1]


class FailureExaminer:
    """Its public methods return a repetition that has passed, if that counts instead of the attempt."""

    def __init__(self, trials: SweepTrials) -> None:
        self._trials = trials
        self._findings = trials.findings

    def confirm(
        self, request: NextAttempt, failed: AttemptTrace
    ) -> Attempts[AttemptTrace | None]:
        """Repeat a failure, and record it as the sweep's failure, as a lead or as a doubt."""
        failure = failed.finished
        if lead := self._known_lead(failure):
            lead.others.add(failure.schedule)
            self._record_lead(failure.schedule)
            return None
        self._trials.unconfirmed = failure
        passed = yield from self._repeat(request._replace(purpose="confirmation"), failed)
        self._trials.unconfirmed = None
        return passed

    def examine_error(
        self, request: NextAttempt, failed: AttemptTrace
    ) -> Attempts[AttemptTrace | None]:
        """Record an error as a doubt, unless the tracers have caused it."""
        if failed.has_tracer:
            request = request._replace(purpose="retry")
            untraced = yield request._replace(is_traced=False)
            if untraced.result == "passed" and (yield from self._recurs_under_tracer(request)):
                return self._blame_tracer(failed.finished, untraced)
        self._findings.doubts.append((TEST_ERROR, failed.finished))
        return None

    def _known_lead(self, failure: Finished) -> FailedStartLead | None:
        """Return the lead of an earlier start that has failed in the same way."""
        if failure.failed_start is not None:
            for lead in self._findings.failed_starts:
                if lead.start.identity == failure.failed_start.identity:
                    return lead
        return None

    def _repeat(
        self, request: NextAttempt, failed: AttemptTrace
    ) -> Attempts[AttemptTrace | None]:
        failure, ledger = failed.finished, self._trials.plan.ledger
        if failed.has_tracer:
            untraced = Repetitions.of(failure.schedule, ledger)
            yield from untraced.run(request._replace(is_traced=False))
            if untraced.has_recurred:
                return (yield from self._accept(request, failure, untraced))
            if untraced.passed and (yield from self._recurs_under_tracer(request)):
                return self._blame_tracer(failure, untraced.passed)
            has_recovered_late = failure.failed_start and untraced.last.result == "error"
            if untraced.passed or has_recovered_late:
                return self._doubt(failure, untraced)
        repetitions = Repetitions.of(failure.schedule, ledger)
        yield from repetitions.run(request._replace(is_traced=True))
        if not repetitions.has_recurred:
            return self._doubt(failure, repetitions)
        return (
            yield from self._accept(
                request, failure, repetitions, needs_tracer=failed.has_tracer
            )
        )

    def _accept(
        self,
        request: NextAttempt,
        failure: Finished,
        repetitions: Repetitions,
        *,
        needs_tracer: bool = False,
    ) -> Attempts[AttemptTrace | None]:
        """Record a failure that has recurred in the last of its repetitions."""
        findings = self._findings
        start = repetitions.last.finished.failed_start
        if failure.failed_start and not start:
            # Only the check has failed this time, which is a new failure.
            return (yield from self.confirm(request, repetitions.last))
        findings.repetitions = len(repetitions.traces)
        if needs_tracer:
            text = "the tracer may be the cause, because the attempt could not run without it"
            findings.tracer_remarks.append(Remark(Label.WARNING, text))
        if start:
            yield from self._accept_failed_start(failure, start)
        elif failure.schedule == NO_FAULTS and self._trials.first_changes:
            findings.obstacle = gaps.reset_gap(self._trials.first_changes)
        else:
            findings.failure = failure
        return None

    def _accept_failed_start(self, failure: Finished, start: FailedStart) -> Attempts[None]:
        """Blame the fault for a start that has failed again, if a fresh start still works."""
        findings = self._findings
        fresh = yield NextAttempt(NO_FAULTS, "confirmation")
        if failure.failed_start:
            failure.failed_start = failure.failed_start._replace(waited_s=start.waited_s)
        if fresh.result != "passed":
            findings.doubts.append((TEST_ERROR, fresh.finished))
        elif findings.has_check:
            findings.failure = failure
        else:
            start = failure.failed_start or start
            lead = FailedStartLead(start, failure.schedule, failure.directory)
            findings.failed_starts.append(lead)
            self._record_lead(failure.schedule)

    def _record_lead(self, schedule: AttemptSchedule) -> None:
        """Count the faults of a lead as tried, because a lead is no failure of the test."""
        self._trials.plan.ledger.record_pass(schedule)
        if schedule not in self._findings.passed:
            self._findings.passed.append(schedule)

    def _doubt(self, failure: Finished, repetitions: Repetitions) -> AttemptTrace | None:
        """Record a failure that has not recurred.

        A start that was only slow is not a failure, and neither is a lead that does not recur.
        """
        findings, start = self._findings, failure.failed_start
        passed, last = repetitions.passed, repetitions.last
        if start and passed and (start.exit_code is None or not findings.has_check):
            text = (
                f"{start.node} did not start in time in attempt {failure.record.number}, but did "
                "when that was repeated; if it is slow, raise ready_s (--ready-s)"
            )
            findings.remarks.append(Remark(Label.WARNING, text))
            return self._count_as_passed(passed)
        if start and not passed and last.result == "error":
            findings.doubts.append((TEST_ERROR, last.finished))
            text = f"{start.node} may only need more time to recover; raise recovery_s"
            findings.remarks.append(Remark(Label.WARNING, text))
        else:
            findings.doubts.append(("unconfirmed", failure))
        return None

    def _recurs_under_tracer(self, request: NextAttempt) -> Attempts[bool]:
        """Return whether a failure that has vanished without the tracers returns with them.

        After a fault it must do so every time, or else a rare bug could be blamed on them. Without
        a fault once is enough, because all later attempts can show such a bug again.
        """
        request = request._replace(is_traced=True)
        if request.schedule == NO_FAULTS:
            repetitions = Repetitions(_PASSES, errors_recur=True)
            yield from repetitions.run(request)
            return repetitions.has_recurred
        for recurrences in range(_RECURRENCES_UNDER_TRACER):
            trace = yield request
            if trace.result not in ("failed", "error"):
                if recurrences:
                    text = "the tracer may be the cause, because the failure recurred only under it"
                    self._findings.tracer_remarks.append(Remark(Label.WARNING, text))
                return False
        return True

    def _blame_tracer(self, failure: Finished, passed: AttemptTrace) -> AttemptTrace:
        self._trials.tracer_failures.append(failure)
        return self._count_as_passed(passed)

    def _count_as_passed(self, passed: AttemptTrace) -> AttemptTrace:
        self._trials.keep_outcome(passed)
        self._trials.record_pass(passed, had_error=False)
        return passed
