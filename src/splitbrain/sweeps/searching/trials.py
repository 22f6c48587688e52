"""The state that the attempts of a sweep share, and what each attempt adds to it."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Final, TypeVar

from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.applications.clock import real_time_s
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import CLIENT, NO_FAULTS, AttemptSchedule, Observed
from splitbrain.sweeps.observing import passivity
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.observing.random_names import NameComparison
from splitbrain.sweeps.observing.traffic import Habits
from splitbrain.sweeps.planning import gaps
from splitbrain.sweeps.planning.findings import Finished, SweepFindings
from splitbrain.sweeps.planning.leaks import FirstCalls
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.planning.timers import DeferredCalls, namesakes
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.states.leads import AttemptOutcome, StateComparison
from splitbrain.sweeps.states.variation import Dismissals

UNTRACED_LIMIT: Final = "changes to files were not observed, and got no faults"


class SweepOutOfTime(Exception):
    """The setting ``minutes`` allows no further attempt."""


_T = TypeVar("_T")
Attempts = Generator[NextAttempt, AttemptTrace, _T]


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
        chance_failure: a race of workers that has recurred without a fault. It counts if no other does.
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
        self.chance_failure: Finished | None = None
        self.longest_s = 0.0
        self.is_passivity_refuted = False
        self.outcomes: list[AttemptOutcome] = []
        self.dismissals = Dismissals(settings.dismiss)
        self._callees: set[str] = set()
        self._deferred = DeferredCalls()
        self._names = NameComparison(only)
        self._deadline_s = real_time_s() + 60 * settings.minutes

    @property
    def has_time(self) -> bool:
        return self.only is not None or real_time_s() < self._deadline_s

    def extend_time(self, seconds: float) -> None:
        self._deadline_s += seconds

    @property
    def has_escape(self) -> bool:
        """Whether the sandbox or a firewall has refused something. No attempt may begin then."""
        return bool(self.bypasses.escapes)

    @property
    def racers(self) -> frozenset[str]:
        """The programs with several nodes that have received no call so far."""
        application = self.application
        return frozenset(
            name
            for name, nodes in application.services.items()
            if len(nodes) > 1 and nodes[0] in application.programs and name not in self._callees
        )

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

    def make(self, request: NextAttempt) -> Attempts[AttemptTrace]:
        """Make one attempt, or raise SweepOutOfTime. The first attempt of a sweep is always made."""
        if self.first_calls is not None and not self.has_time:
            raise SweepOutOfTime
        trace = yield request
        names = self.habits.random_names
        self.collect(trace)
        if self.habits.random_names != names and trace.result in ("passed", "missed"):
            trace = yield request  # its calls now have other names and numbers
            self.collect(trace)
        is_long = request.look_ahead_s or (
            trace.schedule.steps and self.habits.timing.is_skipping
        )
        if not is_long and (request.study is None or self.first_calls is None):
            self.longest_s = max(self.longest_s, trace.test_s)
        return trace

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
        if trace.result == "passed":
            self.keep_outcome(trace)
        self._callees.update(call.name.callee for call in trace.all_calls)
        self.bypasses.add(trace.bypasses)
        self.findings.killed.update(trace.killed)
        self.findings.limits.update(trace.limits)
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

    def _is_deferred(self, trace: AttemptTrace) -> bool:
        """Whether a fault has missed its call because a timer made that before the first action."""
        if trace.result != "missed" or self.only is not None:
            return False
        targets = self.plan.ledger.targets_of(trace.schedule)
        has_struck = any(call.fault for call in trace.all_calls)
        if has_struck or any(self.habits.idle.includes(entry.call) for entry in targets):
            return False
        return self._deferred.explains_miss(trace.schedule, *self._around_action(trace))

    def substitutes(self, trace: AttemptTrace) -> list[AttemptSchedule]:
        """Return what must still pass in place of a fault that has missed a deferred call."""
        if not self._is_deferred(trace):
            return []
        early, test = self._around_action(trace)
        return [
            schedule
            for schedule in namesakes(trace.schedule, test)
            if schedule in self.plan and not self._deferred.has_passed(schedule, early)
        ]

    def is_excused(self, trace: AttemptTrace) -> bool:
        """Whether a deferred call explains a miss, and no substitute remains to be tried."""
        return self._is_deferred(trace) and not self.substitutes(trace)

    def record_deferral(self, trace: AttemptTrace) -> None:
        """Give up a fault whose miss is excused."""
        _, test = self._around_action(trace)
        has_namesakes = bool(namesakes(trace.schedule, test))
        self.plan.record_deferral(trace.schedule, has_namesakes=has_namesakes)
        if any(entry.has_fault for entry in self.plan.ledger.targets_of(trace.schedule)):
            self.findings.unrepeated += 1

    def record_miss(self, miss: Finished) -> None:
        """Give up a fault that has not found its call."""
        if self.only is None and self.plan.record_miss(miss.schedule):
            self.findings.unrepeated += 1
        else:
            self.misses.append(miss)

    def record_pass(self, trace: AttemptTrace, *, had_error: bool) -> None:
        findings = self.findings
        early, _ = self._around_action(trace)
        self._deferred.record_pass(trace.schedule, early)
        if trace.schedule != NO_FAULTS and trace.schedule not in findings.passed:
            findings.passed.append(trace.schedule)
        self.habits.timing.harmless = self.habits.timing.harmless | trace.finished.harmless
        if trace.has_swallowed_assertion:
            findings.swallowed += 1
        if trace.finished.recovered_s > (
            findings.slowest.recovered_s if findings.slowest else 0
        ):
            findings.slowest = trace.finished
        if trace.clock_obstacle and trace.schedule.steps and not self.habits.timing.obstacle:
            findings.cut_short[trace.clock_obstacle] += 1
        if had_error:
            findings.retried += 1
        if not trace.is_settled:
            findings.unsettled += 1
