"""Makes one attempt alone, with its retries and confirmations, and collects what attempts show.

A failure counts only if it recurs in a *confirmation*, which runs alone, and without
preloaded libraries. Otherwise, the sweep's own shortcuts could cause a false alarm. A failure that
does not recur makes the verdict unknown, unless parallel attempts explain it.

A confirmation also runs without the tracers. If it then passes each time, and fails again with them,
they have caused the failure, and the attempt counts as passed.

A program that stays down is a failure if a start without faults still works afterward. In a sweep
without a check it is a lead instead, and the sweep continues.

A planned attempt that ends with an error, or whose fault misses its call, has shown nothing about
that fault. It is retried a limited number of times.
"""

from __future__ import annotations

import time
from collections.abc import Generator, Sequence
from typing import Final, NamedTuple, TypeVar

from splitbrain.checkers.runs.attempts import TEST_ERROR
from splitbrain.results.sweeps import AttemptResult
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.attempt import NextAttempt, SweepAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import CLIENT, NO_FAULTS, AttemptSchedule, Observed
from splitbrain.sweeps.observing import passivity
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.observing.random_names import NameComparison
from splitbrain.sweeps.observing.traffic import Habits
from splitbrain.sweeps.planning import decisions, gaps
from splitbrain.sweeps.planning.failed_starts import FailedStart, FailedStartLead
from splitbrain.sweeps.planning.findings import Finished, SweepFindings
from splitbrain.sweeps.planning.leaks import FirstCalls
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.planning.timers import DeferredCalls
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.states.leads import AttemptOutcome, StateComparison
from splitbrain.sweeps.states.variation import Dismissals

UNTRACED_LIMIT: Final = "changes to files were not observed, and got no faults"
_TRIES: Final = 3
_TRIES_AMONG_IDLE_CALLS: Final = 10
"""Such a fault strikes the same call again only by chance."""
_TRIES_AT_RARE_WRITE: Final = 15
"""Telemetry may sample only some requests. The verdict is unknown if all tries miss."""


class SweepOutOfTime(Exception):
    """The setting ``minutes`` allows no further attempt."""


class Tried(NamedTuple):
    """An attempt that this process has made."""

    attempt: SweepAttempt
    trace: AttemptTrace

    @property
    def result(self) -> AttemptResult | None:
        return self.trace.result


_T = TypeVar("_T")
Attempts = Generator[NextAttempt, Tried, _T]


class SweepTrials:
    """What the attempts of a sweep share. ``Sweeper`` describes the arguments.

    Attributes:
        unkillable: the callers that cannot be killed or paused.
        may_preload: whether programs may still start from a process with preloaded libraries.
        is_traced: false once the sweep has given the tracers up.
        disowns_attempts: whether the attempts so far have had a tracer that was just given up.
        tracer_failures: the attempts that a tracer has caused to fail.
        first_calls: compares the first attempt with later ones, once it has passed.
        first_changes: the paths outside the test that were restored after that attempt.
        misses: the attempts whose fault should have found its call, but never did.
        unconfirmed: the failure that is being confirmed.
        undecided: the schedules that have been taken from the plan, and have no result yet.
        is_passivity_refuted: whether a passive service has made a call by itself.
        longest_s: the longest time from the end of a startup to the end of its test.
        outcomes: what the controls and the attempts that have passed have done to the state.
    """

    def __init__(
        self,
        application: SweptApplication,
        settings: SweepSettings,
        *,
        only: AttemptSchedule | None,
        kills_client: bool,
        has_check: bool = True,
    ) -> None:
        self.application = application
        self.settings = settings
        self.only = only
        self.unkillable = set[str]() if kills_client else {CLIENT}
        self.plan = SweepPlan(settings, application.protected, self.unkillable)
        self.plan.targets.repeats_last_request = has_check
        self.habits = Habits(Exclusions(settings.exclude))
        self.findings = SweepFindings(is_single=only is not None, has_check=has_check)
        self.may_preload = settings.preload and only is None
        self.bypasses = gaps.BypassTally(application.protected, self.habits.exclusions)
        self.is_traced = True
        self.disowns_attempts = False
        self.tracer_failures: list[Finished] = []
        self.first_calls: FirstCalls | None = None
        self.first_changes: Sequence[str] = ()
        self.misses: list[Finished] = []
        self.undecided: set[AttemptSchedule] = set()
        self.unconfirmed: Finished | None = None
        self.longest_s = 0.0
        self.is_passivity_refuted = False
        self.outcomes: list[AttemptOutcome] = []
        self.dismissals = Dismissals(settings.dismiss)
        self._deferred = DeferredCalls()
        self._names = NameComparison(only)
        self._deadline_s = time.monotonic() + 60 * settings.minutes

    @property
    def has_time(self) -> bool:
        return self.only is not None or time.monotonic() < self._deadline_s

    def extend_time(self, seconds: float) -> None:
        self._deadline_s += seconds

    @property
    def has_escape(self) -> bool:
        """Whether the sandbox or a firewall has refused something. No attempt may begin then."""
        return bool(self.bypasses.escapes)

    def give_up_tracers(self, problem: str) -> None:
        self.is_traced = False
        self.findings.tracer_remarks = [
            Remark(
                Label.WARNING,
                f"the sweep ran without its tracer (ptrace), under which {problem}",
            ),
            Remark("", UNTRACED_LIMIT),
        ]

    @property
    def has_states(self) -> bool:
        """Whether a recording has shown what the test does to the state."""
        return any(outcome.schedule == NO_FAULTS for outcome in self.outcomes)

    def comparison(self) -> StateComparison:
        """Compare the outcomes so far. This requires ``has_states``."""
        return StateComparison(self.outcomes, self.dismissals)

    def keep_outcome(self, trace: AttemptTrace) -> None:
        if trace.outcome is not None:
            self.outcomes.append(trace.outcome)

    def take(self) -> AttemptSchedule:
        """Return the next schedule of the plan. Either ``finish`` or ``put_back`` follows."""
        schedule = self.plan.pop()
        self.undecided.add(schedule)
        return schedule

    def put_back(self, schedule: AttemptSchedule) -> None:
        self.undecided.remove(schedule)
        self.plan.put_back(schedule)

    def finish(self, schedule: AttemptSchedule, passed: AttemptTrace | None) -> None:
        """Extend the plan by what an attempt has shown, if it has passed."""
        self.undecided.remove(schedule)
        if passed is None:
            return
        plan, is_parallel = self.plan, passed.is_parallel
        plan.ledger.record_pass(schedule)
        plan.add_recovery(schedule, passed.swept_calls, is_parallel=is_parallel)
        plan.account(schedule, passed.all_calls, is_parallel=is_parallel)
        if not schedule.steps:
            plan.add_orders(schedule.order, passed.choices)

    def make(self, request: NextAttempt) -> Attempts[Tried]:
        """Make one attempt, or raise SweepOutOfTime. The first attempt of a sweep is always made."""
        if self.first_calls is not None and not self.has_time:
            raise SweepOutOfTime
        tried = yield request
        names = self.habits.random_names
        self.collect(tried.trace)
        if self.habits.random_names != names and tried.result in ("passed", "missed"):
            tried = yield request  # its calls now have other names and numbers
            self.collect(tried.trace)
        if request.study is None or self.first_calls is None:
            self.longest_s = max(self.longest_s, tried.trace.test_s)
        return tried

    def learn_random_names(self) -> bool:
        """Compare the names of the calls so far, and return whether the proxy must mask more."""
        names = self._names.random_names()
        is_new = names.patterns != self.habits.random_names.patterns
        if is_new:
            self.habits.random_names = names
        if names.patterns:
            for schedule in self.plan.withdraw_renamed(self.habits.random_names):
                if schedule not in self.undecided:
                    self.plan.put_back(schedule)
        return is_new

    def collect(self, trace: AttemptTrace) -> None:
        """Collect what every attempt shows."""
        has_old_names = False
        if not trace.schedule.control:
            if trace.finished.ignored_error:
                self.findings.ignoring.append(trace.finished)
            self._names.add(trace.schedule, trace.all_calls)
            if trace.schedule != NO_FAULTS:  # the recordings are compared together
                has_old_names = self.learn_random_names()
        ledger = self.plan.ledger
        if trace.result == "passed":
            self.keep_outcome(trace)
        self.bypasses.add(trace.bypasses)
        self.findings.killed.update(trace.killed)
        self.findings.limits.update(trace.limits)
        ledger.plumbing = max(ledger.plumbing, trace.plumbing)
        if self.first_calls is not None:
            self.first_calls.compare(trace.all_calls)
        if not trace.schedule.is_startup:
            self._deferred.observe(*self._around_action(trace))
        if trace.passive_calls and not self.is_passivity_refuted:
            self.is_passivity_refuted = True
            self.findings.gaps.append(passivity.violation_gap(trace.passive_calls))
        if trace.is_parallel:  # a copy has applied its own exclusions
            for name in {call.name for call in trace.all_calls if call.is_excluded}:
                self.habits.exclusions.includes(name)  # marks the pattern as used
        if trace.result == "missed" and self.only is None and not has_old_names:
            self.plan.account(trace.schedule, trace.all_calls, is_parallel=trace.is_parallel)

    def decide(
        self, request: NextAttempt, *, earlier_misses: int = 0
    ) -> Attempts[Tried | None]:
        """Make an attempt, with any retries and confirmations. Return it if it has passed.

        Args:
            earlier_misses: how many parallel attempts have missed its call. They count only if the
                call is absent from some attempts anyway.
        """
        findings = self.findings
        tried = yield from self.make(request)
        is_preloaded = self.may_preload and self.first_calls is not None
        if request.purpose == "recording" and is_preloaded and tried.result != "passed":
            self.may_preload = False  # it may have broken the application
            tried = yield from self.make(request)
        had_error = tried.result == "error"
        retries = 0 if self._is_obstructed(tried.trace) else self.retries(tried.result, request)
        targets = self.plan.ledger.targets_of(request.schedule)
        is_optional = bool(targets) and all(entry.is_optional for entry in targets)
        if tried.result == "missed" and is_optional:
            retries -= earlier_misses
        for _ in range(retries):
            if tried.result in ("passed", "failed") or self._substitutes(tried.trace) == []:
                break
            tried = yield from self.make(request._replace(purpose="retry"))
        for substitute in self._substitutes(tried.trace) or ():
            yield from self.decide(NextAttempt(substitute, "retry"))
            if findings.failure is not None:
                return None
        if self.excuse_deferred(tried.trace) or self._spare_server(tried.trace):
            return None
        if tried.result == "passed":
            self.record_pass(tried.trace, had_error=had_error)
            return tried
        if tried.result == "failed":
            return (yield from self._confirm(request, tried))
        if tried.result == "error":
            return (yield from self._examine_error(request, tried))
        self.record_miss(tried.trace.finished)
        return None

    def _is_obstructed(self, trace: AttemptTrace) -> bool:
        is_undecided = trace.result in ("error", "missed")
        return is_undecided and bool(trace.obstacle) and self.only is None

    def _spare_server(self, trace: AttemptTrace) -> bool:
        """Give up a kind of fault at a server if the test prevents it. Return whether it does."""
        if not self._is_obstructed(trace):
            return False
        (step,) = trace.schedule.steps
        self.plan.withdraw_at_server(step)
        self.findings.spared[step.fault, step.point.name.callee] = trace.obstacle
        return True

    def _around_action(self, trace: AttemptTrace) -> tuple[list[Observed], list[Observed]]:
        """Return the calls before and since the first action, unless idle or after a fault."""
        early, test = (
            [
                call
                for call in calls
                if not (call.follows_fault or self.habits.idle.includes(call))
            ]
            for calls in (trace.prelude, trace.swept_calls)
        )
        return early, test

    def _substitutes(self, trace: AttemptTrace) -> list[AttemptSchedule] | None:
        """If a fault has missed a deferred call, return what must still pass in its place."""
        if trace.result != "missed" or self.only is not None:
            return None
        targets = self.plan.ledger.targets_of(trace.schedule)
        has_struck = any(call.fault for call in trace.all_calls)
        if has_struck or any(self.habits.idle.includes(entry.call) for entry in targets):
            return None
        early, test = self._around_action(trace)
        substitutes = self._deferred.substitutes(trace.schedule, early, test)
        if substitutes is None:
            return None
        return [
            schedule
            for schedule in substitutes
            if schedule in self.plan and not self._deferred.has_passed(schedule, early)
        ]

    def excuse_deferred(self, trace: AttemptTrace) -> bool:
        """Give up a fault if a deferred call fully explains its miss. Return whether one does."""
        if self._substitutes(trace) != []:
            return False
        namesakes = self._deferred.substitutes(trace.schedule, *self._around_action(trace))
        self.plan.record_deferral(trace.schedule, has_namesakes=bool(namesakes))
        if any(entry.has_fault for entry in self.plan.ledger.targets_of(trace.schedule)):
            self.findings.unrepeated += 1
        return True

    def reexamine(self, request: NextAttempt, failure: Finished) -> Attempts[Tried | None]:
        """Decide a schedule that has failed in a batch, even if the time has run out.

        It gets as many chances to fail again as in a confirmation.
        """
        passed = None
        for _ in range(self._confirmations(request.schedule)):
            self.unconfirmed = failure
            tried = yield request
            self.unconfirmed = None
            self.collect(tried.trace)
            if tried.result == "failed":
                return (yield from self._confirm(request, tried))
            if tried.result == "passed":
                passed = tried
        if not failure.record.is_parallel:  # load cannot explain it
            self.findings.doubts.append(("unconfirmed", failure))
            return None
        if passed is None:
            return (yield from self.decide(request))
        self.record_pass(passed.trace, had_error=False)
        return passed

    def record_miss(self, miss: Finished) -> None:
        """Give up a fault that has not found its call."""
        if self.only is None and self.plan.record_miss(miss.schedule):
            self.findings.unrepeated += 1
        else:
            self.misses.append(miss)

    def retries(self, result: AttemptResult | None, request: NextAttempt) -> int:
        """An idle call, or one that has been seen only after a fault, gets fewer chances to recur."""
        schedule = request.schedule
        if result == "missed":
            targets = self.plan.ledger.targets_of(schedule)
            if any(decisions.is_rare(entry) for entry in targets):
                return _TRIES_AT_RARE_WRITE - 1
            is_idle = bool(targets) and all(entry.call.is_idle for entry in targets)
            return 1 if is_idle or len(schedule.steps) > 1 else _TRIES - 1
        return 1 if result == "error" and request.purpose != "recording" else 0

    def record_pass(self, trace: AttemptTrace, *, had_error: bool) -> None:
        findings = self.findings
        early, _ = self._around_action(trace)
        self._deferred.record_pass(trace.schedule, early)
        if trace.schedule != NO_FAULTS and trace.schedule not in findings.passed:
            findings.passed.append(trace.schedule)
        if trace.has_swallowed_assertion:
            findings.swallowed += 1
        if had_error:
            findings.retried += 1
        if not trace.is_settled:
            findings.unsettled += 1

    def _confirmations(self, schedule: AttemptSchedule) -> int:
        targets = self.plan.ledger.targets_of(schedule)
        is_among_idle_calls = any(entry.call.is_idle for entry in targets)
        return _TRIES_AMONG_IDLE_CALLS if is_among_idle_calls else _TRIES

    def _confirm(self, request: NextAttempt, failed: Tried) -> Attempts[Tried | None]:
        """Return a repetition that has passed, if the failure does not count."""
        failure = failed.trace.finished
        for lead in self.findings.failed_starts:
            if failure.failed_start and failure.failed_start.identity == lead.start.identity:
                lead.others.add(failure.schedule)
                self._record_lead(failure.schedule)
                return None
        self.unconfirmed = failure
        passed = yield from self._repeat_failure(
            request._replace(purpose="confirmation"), failed
        )
        self.unconfirmed = None
        return passed

    def _repeat_failure(self, request: NextAttempt, failed: Tried) -> Attempts[Tried | None]:
        findings, failure = self.findings, failed.trace.finished
        has_tracer = failed.attempt.has_tracer
        for is_traced in (False, True) if has_tracer else (True,):
            passed = None
            for repetition in range(1, 1 + self._confirmations(failure.schedule)):
                tried = yield request._replace(is_traced=is_traced)
                if tried.result == "passed":
                    passed = tried
                if tried.result != "failed":
                    continue
                start = tried.trace.finished.failed_start
                if failure.failed_start and not start:  # only the check has failed this time
                    return (yield from self._confirm(request, tried))
                findings.repetitions = repetition
                if is_traced and has_tracer:
                    text = "the tracer may be the cause, because the attempt could not run without it"
                    findings.tracer_remarks.append(Remark(Label.WARNING, text))
                if start:
                    yield from self._accept_failed_start(failure, start)
                elif failure.schedule == NO_FAULTS and self.first_changes:
                    findings.obstacle = gaps.reset_gap(self.first_changes)
                else:
                    findings.failure = failure
                return None
            if passed and not is_traced:
                if (yield from self._blame_tracer(request, failure, passed)):
                    return passed
                break
            if failure.failed_start and tried.result == "error":  # it has recovered, but late
                break
        return self._doubt(failure, passed, tried)

    def _accept_failed_start(self, failure: Finished, start: FailedStart) -> Attempts[None]:
        """A fault is the cause of a start that has failed again only if a fresh one still works."""
        findings = self.findings
        fresh = yield NextAttempt(NO_FAULTS, "confirmation")
        if failure.failed_start:
            failure.failed_start = failure.failed_start._replace(waited_s=start.waited_s)
        if fresh.result != "passed":
            findings.doubts.append((TEST_ERROR, fresh.trace.finished))
        elif findings.has_check:
            findings.failure = failure
        else:
            start = failure.failed_start or start
            lead = FailedStartLead(start, failure.schedule, failure.directory)
            findings.failed_starts.append(lead)
            self._record_lead(failure.schedule)

    def _record_lead(self, schedule: AttemptSchedule) -> None:
        """A lead is no failure of the test, so its faults count as tried."""
        self.plan.ledger.record_pass(schedule)
        if schedule not in self.findings.passed:
            self.findings.passed.append(schedule)

    def _doubt(self, failure: Finished, passed: Tried | None, last: Tried) -> Tried | None:
        """Record a failure that has not recurred. Return ``passed`` if it counts instead.

        A start that was only slow is not a failure, and neither is a lead that does not recur.
        """
        findings, start = self.findings, failure.failed_start
        if start and passed and (start.exit_code is None or not findings.has_check):
            text = (
                f"{start.node} did not start in time in attempt {failure.record.number}, but did "
                "when that was repeated; if it is slow, raise ready_s (--ready-s)"
            )
            findings.remarks.append(Remark(Label.WARNING, text))
            self.keep_outcome(passed.trace)
            self.record_pass(passed.trace, had_error=False)
            return passed
        if start and not passed and last.result == "error":
            findings.doubts.append((TEST_ERROR, last.trace.finished))
            text = f"{start.node} may only need more time to recover; raise recovery_s"
            findings.remarks.append(Remark(Label.WARNING, text))
        else:
            findings.doubts.append(("unconfirmed", failure))
        return None

    def _examine_error(self, request: NextAttempt, failed: Tried) -> Attempts[Tried | None]:
        if failed.attempt.has_tracer:
            request = request._replace(purpose="retry")
            tried = yield request._replace(is_traced=False)
            is_passed = tried.result == "passed"
            if is_passed and (
                yield from self._blame_tracer(request, failed.trace.finished, tried)
            ):
                return tried
        self.findings.doubts.append((TEST_ERROR, failed.trace.finished))
        return None

    def _blame_tracer(
        self, request: NextAttempt, failure: Finished, passed: Tried
    ) -> Attempts[bool]:
        """Return whether a failure that has vanished without the tracers returns with them.

        After a fault it must do so every time, or else a rare bug could be blamed on them. Without
        a fault once is enough, because all later attempts can show such a bug again.
        """
        needed = 1 if failure.schedule == NO_FAULTS else _TRIES
        recurrences = passes = 0
        while recurrences < needed and passes <= _TRIES - needed:
            tried = yield request._replace(is_traced=True)
            if tried.result in ("failed", "error"):
                recurrences += 1
            else:
                passes += 1
        if recurrences < needed:
            if recurrences:
                text = "the tracer may be the cause, because the failure recurred only under it"
                self.findings.tracer_remarks.append(Remark(Label.WARNING, text))
            return False
        self.tracer_failures.append(failure)
        self.keep_outcome(passed.trace)
        self.record_pass(passed.trace, had_error=False)
        return True
