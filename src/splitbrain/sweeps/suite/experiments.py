"""Determines what one fault does in one test of a suite.

The tests share their session and their data, which a fault can damage. A failure therefore counts
only if it alternates with passes without the fault, and the session is replaced if those fail.
"""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from splitbrain.results.findings.decision import Decision
from splitbrain.results.suite_sweeps import SiteResult
from splitbrain.results.sweeps import AttemptRecord
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule, FaultStep
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.states.leads import AttemptOutcome, Deviation, StateComparison
from splitbrain.sweeps.states.variation import Dismissals
from splitbrain.sweeps.suite.findings import Failure, failure_of
from splitbrain.sweeps.suite.messages import Reaction
from splitbrain.sweeps.suite.plan import Job, Reach
from splitbrain.sweeps.suite.runner import SuiteRunner, Trial

_HANG_S: Final = 10.0
_PATIENT_HANG_S: Final = 40.0
"""A test may wait before a retry, so it gets this long until it has hung once after its fault."""
_SLOWDOWN: Final = 3
_REPETITIONS: Final = 3
_CONFIDENCE: Final = 0.98
"""A failure reaches it by recurring in both of two repetitions, or in two of three."""


class Observation(NamedTuple):
    """``may_be_stale`` means that an earlier run may have stored what a lost write would have."""

    result: SiteResult
    failure: Failure | None = None
    may_be_stale: bool = False


class Experiments:
    """Its methods raise the runner's OutOfTime.

    Attributes:
        dependent: the tests that have passed in the order of the suite, but not alone or repeatedly.
        needs_new_sessions: whether each attempt gets a new session, with empty servers.
        unconfirmed: the job whose failure is being confirmed.
        unread: the parts of the data that were not compared.
    """

    def __init__(self, runner: SuiteRunner) -> None:
        self._runner = runner
        self._can_renew_fixtures = True
        """False once that has not helped, as with a fixture that needs an empty database."""
        self.dependent: set[str] = set()
        self.needs_new_sessions = False
        self.unconfirmed: Job | None = None
        self.unread: set[str] = set()

    def observe(self, job: Job, reach: Reach) -> Observation:
        """Inject a fault, and repeat the test until the result is established."""
        trial = self._attempt(job, reach, _PATIENT_HANG_S)
        if not _is_decided(trial) and self._passes(reach):
            trial = self._attempt(job, reach, _PATIENT_HANG_S)
        if not _is_decided(trial):
            return Observation("missed")
        if not _is_undisturbed(trial) or trial.reaction.has_error:
            control = self._control(reach)
            if _is_reported(job, trial, control.reaction):
                return Observation("reported")
        if _has_failed(job, trial):
            self.unconfirmed = job
            observation = self._confirm(job, reach, is_hang=trial.ending.outcome == "hung")
            self.unconfirmed = None
            return observation
        if trial.ending.outcome == "cut off":
            return Observation("obscured")
        if not job.target.is_write:
            return Observation("passed")
        observation = self._compare(job, reach)
        is_dropped = job.fault == "dropped-request" and _is_write_lost(job, trial)
        if is_dropped and observation.result == "passed" and not self.needs_new_sessions:
            return Observation("passed", may_be_stale=True)
        return observation

    def _control(self, reach: Reach, *, compares: bool = False) -> Trial:
        """Run a test without a fault, and replace the fixtures or the session if those are broken.

        The errors of a broken connection would otherwise make the next faults seem reported.
        """
        trial = self._attempt(None, reach, compares=compares)
        if not _is_undisturbed(trial) and self._can_renew_fixtures:
            self._runner.renew_fixtures()
            trial = self._attempt(None, reach, compares=compares)
            self._can_renew_fixtures = _is_undisturbed(trial)
        if not _is_undisturbed(trial):
            self._runner.end_session()
            trial = self._attempt(None, reach, compares=compares)
        return trial

    def _attempt(
        self, job: Job | None, reach: Reach, hang_s: float = _HANG_S, *, compares: bool = False
    ) -> Trial:
        if self.needs_new_sessions:
            self._runner.end_session()
        limit_s = hang_s + _SLOWDOWN * reach.seconds
        return self._runner.attempt(reach.test, job, reach.ordinal, limit_s, compares=compares)

    def _passes(self, reach: Reach, times: int = 1) -> bool:
        """Whether a test passes that often in a row without a fault, in a new session if necessary."""

        def passes_each_time() -> bool:
            trials = (self._attempt(None, reach) for _ in range(times))
            return all(trial.ending.outcome == "passed" for trial in trials)

        had_faults = self._runner.has_faults
        if passes_each_time():
            return True
        if had_faults and self._can_renew_fixtures:
            self._runner.renew_fixtures()
            self._can_renew_fixtures = passes_each_time()
            if self._can_renew_fixtures:
                return True
        if had_faults:
            self._runner.end_session()
            if passes_each_time():
                return True
        self.dependent.add(reach.test)
        return False

    def _confirm(self, job: Job, reach: Reach, *, is_hang: bool) -> Observation:
        """Repeat a failure until it is shown to be gone without the fault.

        The number of passes varies, so that no periodic failure coincides with each fault.
        """
        with_fault, without_fault = Decision(), Decision(confidence=_CONFIDENCE)
        for repetition in range(_REPETITIONS):
            passes = 2 + repetition
            if not self._passes(reach, times=passes):
                return Observation("missed")
            for _ in range(passes):
                without_fault.add("passed")
            trial = self._attempt(job, reach, _HANG_S if is_hang else _PATIENT_HANG_S)
            has_failed = trial.struck is not None and _has_failed(job, trial)
            with_fault.add("failed" if has_failed else "passed")
            without_fault.earlier = with_fault.counts
            if has_failed and without_fault.answer == "gone":
                return Observation("failed", failure_of(job, reach, trial))
        return Observation("unconfirmed")

    def _compare(self, job: Job, reach: Reach) -> Observation:
        """Look for a lead. Each further recording shows more of what varies without faults."""
        outcomes: list[AttemptOutcome] = []
        deviations: list[Deviation] = []
        began_s = time.monotonic()
        for repetition in range(_REPETITIONS):
            if repetition == _REPETITIONS - 1:  # so that times in whole seconds vary
                time.sleep(max(0.0, began_s + 1 - time.monotonic()))
            trial = self._attempt(job, reach, _PATIENT_HANG_S, compares=True)
            if trial.struck is None:
                return Observation("missed")
            pair = [self._outcome(trial), self._outcome(self._control(reach, compares=True))]
            if not all(pair):
                return Observation("uncompared")
            outcomes += filter(None, pair)
            comparison = StateComparison(outcomes, Dismissals(()))
            faulty = [each for each in outcomes if each.schedule != NO_FAULTS]
            deviations = list(filter(None, map(comparison.deviation, faulty)))
            is_lead = len(deviations) == len(faulty)
            if not (is_lead and all(map(deviations[0].resembles, deviations))):
                return Observation("uncompared" if comparison.uncompared() else "passed")
        return Observation("failed", failure_of(job, reach, trial, deviations[0]))

    def _outcome(self, trial: Trial) -> AttemptOutcome | None:
        change = trial.change
        if change is None or trial.ending.outcome != "passed":
            return None
        self.unread |= change.limits
        self.unread |= {f"the data of {name} ({why})" for name, why in change.unread.items()}
        schedule = NO_FAULTS
        if call := trial.struck:
            schedule = AttemptSchedule((FaultStep(call.fault, call.point),))
        finished = Finished(AttemptRecord(purpose="sweep"), schedule, "", ())
        return AttemptOutcome(finished=finished, acknowledged=(True,), change=change)


def _is_reported(job: Job, trial: Trial, usual: Reaction) -> bool:
    """``usual`` is the reaction without a fault, because a test may provoke errors itself."""
    if _is_later_error(job, trial):
        return False
    has_run_twice = job.fault == "lost-reply" and job.target.is_write and trial.is_repeated
    has_status = trial.reaction.has_server_error and not usual.has_server_error
    # After a read, such a status may be a wrong answer, such as "not found".
    is_rejected = (
        job.target.is_write and trial.reaction.has_rejection and not usual.has_rejection
    )
    has_given_up = (
        trial.ending.has_given_up or has_status or is_rejected or trial.reaction.is_quoted
    )
    if trial.ending.outcome == "reported" or (has_given_up and not has_run_twice):
        return True
    if trial.reaction.has_reached_test:
        return not usual.has_reached_test
    is_hidden = trial.reaction.has_success or trial.reaction.is_swallowed
    is_passed_on = trial.reaction.has_left_project and not is_hidden
    return is_passed_on and not (trial.is_repeated or usual.has_left_project)


def _has_failed(job: Job, trial: Trial) -> bool:
    """A test that was cut off shows nothing, unless the code has returned without making its write."""
    if trial.ending.outcome == "cut off":
        return _is_write_lost(job, trial) and trial.reaction.has_test_continued
    return trial.ending.outcome in ("failed", "hung") or _is_later_error(job, trial)


def _is_write_lost(job: Job, trial: Trial) -> bool:
    return job.target.is_write and job.fault != "lost-reply" and not trial.is_repeated


def _is_later_error(job: Job, trial: Trial) -> bool:
    """Whether the code has ignored a lost write, and only its next call has raised an error."""
    is_ignored = _is_write_lost(job, trial) and trial.reaction.is_swallowed
    return is_ignored and trial.ending.outcome == "reported"


def _is_undisturbed(trial: Trial) -> bool:
    return trial.ending.outcome == "passed" and trial.ending.is_clean


def _is_decided(trial: Trial) -> bool:
    return trial.struck is not None and trial.ending.outcome not in ("skipped", "unprepared")
