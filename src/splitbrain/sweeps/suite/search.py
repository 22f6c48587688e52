"""The order of a suite's recordings and faults."""

from __future__ import annotations

import contextlib
import math
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Final

from splitbrain.results.suite_sweeps import SiteResult
from splitbrain.sweeps.suite.experiments import Experiments, Observation
from splitbrain.sweeps.suite.findings import Failure
from splitbrain.sweeps.suite.plan import Job, Reach, SuitePlan
from splitbrain.sweeps.suite.runner import OutOfTime, SuiteRunner
from splitbrain.sweeps.suite.scope import Scope

_FIRST_TURN_S: Final = 20.0
"""Recordings and faults take turns, so that a long suite has early results. Each turn doubles."""
_QUICK_S: Final = 0.5
"""Until all tests are recorded, a slower one gets no faults, because a quicker one may follow."""
_FIRST_RECORDING_S: Final = 10.0
"""A slower test is recorded again, after the faults at the writes of all others."""
_RECORDING_S: Final = 60.0
_TESTS_MAX: Final = 3
"""The number of tests that are tried until one repeats a call."""


@dataclass
class SuiteResults:
    """What the sweep has shown so far.

    Attributes:
        tests: the result of each test that has been recorded. It is ``swept``, ``unselected``,
            ``callless``, ``skipped``, or ``failing`` without faults.
        problems: the failing tests, by their error.
        tried: each job with each test in which it has a result.
        stale: the lost writes that have passed, but must also do so on empty servers.
    """

    tests: dict[str, str] = field(default_factory=dict)
    problems: dict[str, list[str]] = field(default_factory=dict)
    jobs: dict[Job, SiteResult] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)
    tried: set[tuple[Job, Reach]] = field(default_factory=set)
    stale: dict[Job, Reach] = field(default_factory=dict)

    @property
    def test_counts(self) -> Counter[str]:
        return Counter(self.tests.values())


class SuiteSearch:
    """Its methods raise the runner's OutOfTime.

    Args:
        on_failure: is called as soon as a failure has been confirmed.

    Attributes:
        activity: describes the current work.
    """

    def __init__(
        self, runner: SuiteRunner, scope: Scope, on_failure: Callable[[Failure], None]
    ) -> None:
        self._runner = runner
        self._on_failure = on_failure
        self.scope = scope
        self.experiments = Experiments(runner)
        self.plan = SuitePlan(scope.exclusion)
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
            if self.scope.includes(job, is_urgent=self.plan.is_urgent(job))
            or (job.target.place, job.fault) in failed
        ]

    def run(self, tests: Sequence[str], deadline_s: float) -> None:
        """Record the tests that have no result yet, and inject the remaining faults."""
        self._untried.extend(test for test in tests if test not in self.results.tests)
        turn_s = _FIRST_TURN_S
        while self._untried:
            self._record_for(self._untried, min(turn_s, (deadline_s - time.monotonic()) / 2))
            if self._untried:
                self._sweep_quick_writes_for(turn_s)
            turn_s *= 2
        for job in self.remaining:
            if self.plan.is_urgent(job):
                self._sweep(job)
        if self._slow:
            self._record_for(self._slow, math.inf)
        self._sweep_remaining()
        self._sweep_undecided_writes()
        with contextlib.suppress(OutOfTime):  # the verdict counts the rest
            self._sweep_further_tests()
        self._sweep_remaining()

    def _sweep_remaining(self) -> None:
        """A failure adds the other callers of its place, so new jobs can appear."""
        while self.remaining or self.results.stale:
            for job in self.remaining:
                self._sweep(job)
            self.experiments.needs_new_sessions = True
            for job, reach in list(self.results.stale.items()):
                self.activity = f"trying {job} on empty servers"
                self.results.jobs[job] = self._try(job, reach).result
                del self.results.stale[job]
            self.experiments.needs_new_sessions = False

    @property
    def further_tests(self) -> list[tuple[Job, Reach]]:
        """The quickest test may be too weak to notice the harm of a write's fault that it survives."""
        pairs = [
            (position, job, reach)
            for job, result in self.results.jobs.items()
            if self.plan.is_urgent(job) and result == "passed"
            for position, reach in enumerate(self.plan.reaches[job.target])
            if (job, reach) not in self.results.tried
        ]
        return [(job, reach) for _, job, reach in sorted(pairs, key=itemgetter(0))]

    def _sweep_further_tests(self) -> None:
        for job, reach in self.further_tests:
            if self.results.jobs[job] == "failed":
                continue
            self.activity = f"trying {job} in {reach.test}"
            result = self._try(job, reach).result
            if result in ("failed", "unconfirmed"):
                self.results.jobs[job] = result

    def _sweep_undecided_writes(self) -> None:
        """A test may write only once to the same data, as when it fills a cache."""
        self.experiments.dependent.clear()
        self.experiments.needs_new_sessions = True
        for job, result in list(self.results.jobs.items()):
            if job.target.is_main_write and result in ("missed", "unconfirmed"):
                self._sweep(job)
                if result == "unconfirmed" and self.results.jobs[job] != "failed":
                    self.results.jobs[job] = result
        self.experiments.needs_new_sessions = False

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
            results.tests[test] = self.plan.add(test, trial.seconds, trial.calls)
        elif trial.ending.outcome == "skipped":
            results.tests[test] = "skipped"
        else:
            results.tests[test] = "failing"
            results.problems.setdefault(trial.ending.text, []).append(test)

    def _sweep_quick_writes_for(self, duration_s: float) -> None:
        end_s = time.monotonic() + duration_s
        for job in self.remaining:
            is_quick = self.plan.reaches[job.target][0].seconds < _QUICK_S
            if self.plan.is_urgent(job) and is_quick and time.monotonic() < end_s:
                self._sweep(job)

    def _sweep(self, job: Job) -> None:
        self.activity = f"trying {job}"
        result: SiteResult = "missed"
        symptoms = {
            (each.job.target.place, each.job.fault, each.reach.route)
            for each in self.results.failures
        }
        for reach in self.plan.reaches[job.target][:_TESTS_MAX]:
            if (job.target.place, job.fault, reach.route) in symptoms:
                result = "failed"
            elif reach.test not in self.experiments.dependent:
                own_result, _, may_be_stale = self._try(job, reach)
                if may_be_stale:
                    self.results.stale[job] = reach
                result = result if own_result == "missed" else own_result
            if result not in ("missed", "obscured", "uncompared"):
                break
        self.results.jobs[job] = result
        self.plan.finish(job)

    def _try(self, job: Job, reach: Reach) -> Observation:
        observation = self.experiments.observe(job, reach)
        self.results.tried.add((job, reach))
        if observation.failure is not None:
            self.results.failures.append(observation.failure)
            self._on_failure(observation.failure)
        return observation
