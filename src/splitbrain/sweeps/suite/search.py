"""The order of a suite's recordings and attempts, and the repetitions that confirm a failure.

The tests share their session and their data, which a fault can damage. A failure therefore counts
only if it alternates with passes without the fault, and the session is replaced if those fail.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Final, Literal, NamedTuple

from splitbrain.results.sweeps import AttemptRecord
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule, FaultStep
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.states.leads import AttemptOutcome, Deviation, StateComparison
from splitbrain.sweeps.states.variation import Dismissals
from splitbrain.sweeps.suite.messages import Reaction
from splitbrain.sweeps.suite.plan import Job, Reach, SuitePlan
from splitbrain.sweeps.suite.runner import OutOfTime, SuiteRunner, Trial

_FIRST_TURN_S: Final = 20.0
"""Recordings and faults take turns, so that a long suite has early results. Each turn doubles."""
_QUICK_S: Final = 0.5
"""Until all tests are recorded, a slower one gets no faults, because a quicker one may follow."""
_FIRST_RECORDING_S: Final = 10.0
"""A slower test is recorded again, after the faults at the writes of all others."""
_RECORDING_S: Final = 60.0
_HANG_S: Final = 10.0
_CONFIRMED_HANG_S: Final = 40.0
_SLOWDOWN: Final = 3
_CONFIRMATIONS: Final = 2
_REACHES_MAX: Final = 3
"""The number of tests that are tried until one repeats a call."""
_FURTHER_TESTS_MAX: Final = 20

JobResult = Literal[
    "passed", "reported", "failed", "unconfirmed", "obscured", "uncompared", "missed"
]
"""``obscured`` means that the test could not check the result, because its own calls then failed.
``uncompared`` means that it has passed, but that its changes to the data could not be compared."""


class Failure(NamedTuple):
    """A confirmed failure. With a ``deviation``, the test itself has passed."""

    job: Job
    reach: Reach
    trial: Trial
    deviation: Deviation | None = None


@dataclass
class SuiteResults:
    """What the sweep has shown so far.

    Attributes:
        tests: how many are ``swept``, ``callless``, ``skipped`` or ``failing`` without faults.
        problems: the failing tests, by their error.
        unread: the parts of the data that were not compared.
    """

    tests: Counter[str] = field(default_factory=Counter)
    problems: dict[str, list[str]] = field(default_factory=dict)
    jobs: dict[Job, JobResult] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)
    unread: set[str] = field(default_factory=set)


class SuiteSearch:
    """Its methods raise the runner's OutOfTime.

    Args:
        is_chosen: whether the settings include a job.
        on_failure: is called as soon as a failure has been confirmed.

    Attributes:
        activity: describes the current work.
    """

    def __init__(
        self,
        runner: SuiteRunner,
        is_chosen: Callable[[Job], bool],
        dismissals: Dismissals,
        on_failure: Callable[[Failure], None],
    ) -> None:
        self._runner = runner
        self._is_chosen = is_chosen
        self._dismissals = dismissals
        self._on_failure = on_failure
        self._dependent: set[str] = set()
        """The tests that have passed in the order of the suite, but not alone or not repeatedly."""
        self._needs_new_sessions = False
        self._can_renew_fixtures = True
        """False once that has not helped, as with a fixture that needs an empty database."""
        self._tried: set[tuple[Job, Reach]] = set()
        self.plan = SuitePlan()
        self.results = SuiteResults()
        self._untried = deque[str]()
        self._slow = deque[str]()
        self.activity = "starting"

    @property
    def unrecorded(self) -> int:
        """The number of tests that are still to be recorded."""
        return len(self._untried) + len(self._slow)

    @property
    def remaining(self) -> list[Job]:
        """The other callers of a failing place are always tried, or a known finding would hide them."""
        failed = {(each.job.target.place, each.job.fault) for each in self.results.failures}
        return [
            job
            for job in self.plan.remaining()
            if self._is_chosen(job) or (job.target.place, job.fault) in failed
        ]

    def run(self, tests: Sequence[str], deadline_s: float) -> None:
        self._untried.extend(tests)
        turn_s = _FIRST_TURN_S
        while self._untried:
            self._record_for(self._untried, min(turn_s, (deadline_s - time.monotonic()) / 2))
            if self._untried:
                self._sweep_quick_writes_for(turn_s)
            turn_s *= 2
        for job in self.remaining:
            if job.is_urgent:
                self._sweep(job)
        if self._slow:
            self._record_for(self._slow, math.inf)
        self._sweep_remaining()
        self._sweep_undecided_writes()
        with contextlib.suppress(OutOfTime):  # the verdict counts the rest
            self._sweep_further_tests()
        self._sweep_remaining()

    def _sweep_remaining(self) -> None:
        while jobs := self.remaining:  # a failure adds the other callers of its place
            for job in jobs:
                self._sweep(job)

    @property
    def further_tests(self) -> list[tuple[Job, Reach]]:
        """The quickest test may be too weak to notice the harm of a write's fault that it survives."""
        pairs = [
            (position, job, reach)
            for job, result in self.results.jobs.items()
            if job.is_urgent and result == "passed"
            for position, reach in enumerate(self.plan.reaches[job.target])
            if (job, reach) not in self._tried
        ]
        return [(job, reach) for _, job, reach in sorted(pairs, key=itemgetter(0))]

    def _sweep_further_tests(self) -> None:
        counts = Counter[Job]()
        for job, reach in self.further_tests:
            counts[job] += 1
            if counts[job] > _FURTHER_TESTS_MAX or self.results.jobs[job] == "failed":
                continue
            self.activity = f"trying {job} in {reach.test}"
            earlier = self.results.jobs[job]
            result = self._try(job, reach)
            self.results.jobs[job] = result if result in ("failed", "unconfirmed") else earlier

    def _sweep_undecided_writes(self) -> None:
        """A test may write only once to the same data, as when it fills a cache."""
        self._dependent.clear()
        self._needs_new_sessions = True
        for job, result in list(self.results.jobs.items()):
            if job.target.is_main_write and result in ("missed", "unconfirmed"):
                self._sweep(job)
                if result == "unconfirmed" and self.results.jobs[job] != "failed":
                    self.results.jobs[job] = result
        self._needs_new_sessions = False

    def _record_for(self, tests: deque[str], duration_s: float) -> None:
        if self._runner.has_faults:
            self._runner.end_session()
        self._record_next(tests)  # this may start the session
        end_s = time.monotonic() + duration_s
        while tests and time.monotonic() < end_s:
            self._record_next(tests)

    def _record_next(self, tests: deque[str]) -> None:
        test, results = tests[0], self.results
        self.activity = f"recording {test}"
        is_first = tests is self._untried
        trial = self._runner.record(test, _FIRST_RECORDING_S if is_first else _RECORDING_S)
        tests.popleft()
        if trial.ending.outcome == "hung" and is_first:
            self._slow.append(test)
        elif trial.ending.outcome == "passed":
            has_target = self.plan.add(test, trial.seconds, trial.calls)
            results.tests["swept" if has_target else "callless"] += 1
        elif trial.ending.outcome == "skipped":
            results.tests["skipped"] += 1
        else:
            results.tests["failing"] += 1
            results.problems.setdefault(trial.ending.text, []).append(test)

    def _sweep_quick_writes_for(self, duration_s: float) -> None:
        end_s = time.monotonic() + duration_s
        for job in self.remaining:
            is_quick = self.plan.reaches[job.target][0].seconds < _QUICK_S
            if job.is_urgent and is_quick and time.monotonic() < end_s:
                self._sweep(job)

    def _sweep(self, job: Job) -> None:
        self.activity = f"trying {job}"
        result: JobResult = "missed"
        symptoms = {
            (each.job.target.place, each.job.fault, each.reach.route)
            for each in self.results.failures
        }
        for reach in self.plan.reaches[job.target][:_REACHES_MAX]:
            if (job.target.place, job.fault, reach.route) in symptoms:
                result = "failed"
            elif reach.test not in self._dependent:
                own_result = self._try(job, reach)
                result = result if own_result == "missed" else own_result
            if result not in ("missed", "obscured", "uncompared"):
                break
        self.results.jobs[job] = result
        self.plan.finish(job)

    def _try(self, job: Job, reach: Reach) -> JobResult:
        self._tried.add((job, reach))
        trial = self._attempt(job, reach)
        if not _is_decided(trial) and self._passes(reach):
            trial = self._attempt(job, reach)
        if not _is_decided(trial):
            return "missed"
        if not _is_undisturbed(trial) or trial.reaction.has_error:
            control = self._control(reach)
            if _is_reported(job, trial, control.reaction):
                return "reported"
        if _has_failed(job, trial):
            return self._confirm(job, reach, trial)
        if trial.ending.outcome == "cut off":
            return "obscured"
        return self._compare(job, reach) if job.target.is_write else "passed"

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
        if self._needs_new_sessions:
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
        self._dependent.add(reach.test)
        return False

    def _confirm(self, job: Job, reach: Reach, first: Trial) -> JobResult:
        """The number of passes varies, so that no periodic failure coincides with each fault."""
        self.results.jobs[job] = "unconfirmed"  # in case the time runs out
        is_hang = first.ending.outcome == "hung"
        for repetition in range(_CONFIRMATIONS):
            if not self._passes(reach, times=2 + repetition):
                return "missed"
            is_last = repetition == _CONFIRMATIONS - 1
            trial = self._attempt(job, reach, _CONFIRMED_HANG_S if is_last else _HANG_S)
            if trial.struck is None or not _has_failed(job, trial):
                return "unconfirmed" if not is_hang else _result_after_delay(trial)
        self._add(Failure(job, reach, trial))
        return "failed"

    def _compare(self, job: Job, reach: Reach) -> JobResult:
        """Look for a lead. Each further recording shows more of what varies without faults."""
        outcomes: list[AttemptOutcome] = []
        deviations: list[Deviation] = []
        began_s = time.monotonic()
        for repetition in range(1 + _CONFIRMATIONS):
            if repetition == _CONFIRMATIONS:  # so that times in whole seconds vary
                time.sleep(max(0.0, began_s + 1 - time.monotonic()))
            trial = self._attempt(job, reach, compares=True)
            if trial.struck is None:
                return "missed"
            pair = [self._outcome(trial), self._outcome(self._control(reach, compares=True))]
            if not all(pair):
                return "uncompared"
            outcomes += filter(None, pair)
            comparison = StateComparison(outcomes, self._dismissals)
            faulty = [each for each in outcomes if each.schedule != NO_FAULTS]
            deviations = list(filter(None, map(comparison.deviation, faulty)))
            is_lead = len(deviations) == len(faulty)
            if not (is_lead and all(map(deviations[0].resembles, deviations))):
                return "uncompared" if comparison.uncompared() else "passed"
        self._add(Failure(job, reach, trial, deviations[0]))
        return "failed"

    def _outcome(self, trial: Trial) -> AttemptOutcome | None:
        change = trial.change
        if change is None or trial.ending.outcome != "passed":
            return None
        self.results.unread |= change.limits
        self.results.unread |= {
            f"the data of {name} ({why})" for name, why in change.unread.items()
        }
        schedule = NO_FAULTS
        if call := trial.struck:
            schedule = AttemptSchedule((FaultStep(call.fault, call.point),))
        finished = Finished(AttemptRecord(purpose="sweep"), schedule, "", ())
        return AttemptOutcome(finished=finished, acknowledged=(True,), change=change)

    def _add(self, failure: Failure) -> None:
        self.results.failures.append(failure)
        self._on_failure(failure)


def _is_reported(job: Job, trial: Trial, usual: Reaction) -> bool:
    """``usual`` is the reaction without a fault, because a test may provoke errors itself."""
    has_run_twice = job.fault == "lost-reply" and job.target.is_write and trial.is_repeated
    has_status = trial.reaction.has_server_error and not usual.has_server_error
    has_given_up = trial.ending.has_given_up or has_status
    if trial.ending.outcome == "reported" or (has_given_up and not has_run_twice):
        return True
    if trial.reaction.has_reached_test:
        return not usual.has_reached_test
    is_passed_on = trial.reaction.has_left_project and not trial.reaction.has_success
    return is_passed_on and not (trial.is_repeated or usual.has_left_project)


def _has_failed(job: Job, trial: Trial) -> bool:
    """A test that was cut off shows nothing, unless the code has returned without making its write."""
    if trial.ending.outcome != "cut off":
        return trial.ending.outcome in ("failed", "hung")
    is_lost = job.target.is_write and job.fault != "lost-reply" and not trial.is_repeated
    return is_lost and trial.reaction.has_test_continued


def _is_undisturbed(trial: Trial) -> bool:
    return trial.ending.outcome == "passed" and trial.ending.is_clean


def _is_decided(trial: Trial) -> bool:
    return trial.struck is not None and trial.ending.outcome not in ("skipped", "unprepared")


def _result_after_delay(trial: Trial) -> JobResult:
    """A test that seemed to hang may only have waited before a retry."""
    if trial.struck and trial.ending.outcome in ("passed", "reported"):
        return "passed" if trial.ending.outcome == "passed" else "reported"
    return "unconfirmed"
