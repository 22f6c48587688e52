"""The sequence of a sweep's attempts.

1. The attempts without faults provide the plan (see ``recording``).
2. The planned attempts inject the faults, and may extend the plan. They run one by one, or in
   batches whose suspects are then repeated alone.
3. If a possible write has got no fault, a last control shows whether a timer has caused it.
4. If the test has passed, actions are submitted twice, and the check is tested (see ``doubles`` and
   ``controls``).
5. Leads are confirmed, and get a starter check (see ``confirming``).
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any, Final, TypeVar

from splitbrain.checkers.runs.attempts import NO_EFFECT
from splitbrain.results.text import plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.calls import CLIENT, AttemptSchedule, Observed
from splitbrain.sweeps.planning import gaps
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.planning.treatments import Treatment
from splitbrain.sweeps.remarks import Reason, Remark
from splitbrain.sweeps.searching.batch import AttemptBatch, SuspectSchedule
from splitbrain.sweeps.searching.confirming import LeadExaminer
from splitbrain.sweeps.searching.controls import ControlAttempts
from splitbrain.sweeps.searching.deciding import decide, reexamine
from splitbrain.sweeps.searching.doubles import DoubleSubmissions
from splitbrain.sweeps.searching.recording import HabitRecorder
from splitbrain.sweeps.searching.time_limit import grace_s
from splitbrain.sweeps.searching.trials import Attempts, SweepOutOfTime, SweepTrials
from splitbrain.sweeps.settings import ENDLESS
from splitbrain.sweeps.states.starter import Language

_NO_APPLICABLE_FAULT: Final = Reason(
    "vacuous",
    "none of the chosen faults applies to any call",
    "choose more faults in nemesis (--nemesis)",
)
_T = TypeVar("_T")
Steps = Generator[NextAttempt | AttemptBatch, Any, _T]
"""Receives the trace of an attempt, which must run alone, and None once a batch has ended."""


class SweepSearch:
    """Chooses each attempt, given the results of the earlier ones."""

    def __init__(self, trials: SweepTrials, check_language: Language) -> None:
        self._trials = trials
        self._recorder = HabitRecorder(trials)
        self._controls = ControlAttempts(trials)
        self._doubles = DoubleSubmissions(trials, self._controls)
        self.examiner = LeadExaminer(trials, self._controls, check_language)
        self._plan = trials.plan
        self._habits = trials.habits
        self._findings = trials.findings
        self._is_planned = False
        self._is_concluded = False

    def record(self) -> Attempts[bool]:
        """Make the plan, and return whether the sweep can begin."""
        try:
            self._is_planned = yield from self._recorder.record()
        except SweepOutOfTime:
            text = (
                "the time ran out before the first fault, while the test's calls were recorded"
            )
            self._findings.obstacle = Reason("budget", text)
        if not self._is_planned or self._trials.only is not None:
            return self._is_planned
        self._plan.deepen_if_empty()
        settings = self._trials.settings
        if len(self._plan) or (settings.double and not settings.faults):
            return True
        self._conclude(is_complete=True)
        if not self._findings.gaps:
            self._findings.obstacle = _NO_APPLICABLE_FAULT
        return False

    def sweep(self, is_parallel: Callable[[], bool]) -> Steps[None]:
        """Make the planned attempts."""
        trials, findings = self._trials, self._findings
        if trials.only is not None:
            yield from self._make_only(trials.only)
            findings.failure = findings.failure or trials.chance_failure
            yield from self.examiner.examine()
            return
        try:
            yield from self._follow_plan(is_parallel)
            if findings.failure is None and self._may_blame_timer():
                yield from self._recorder.look_for_timers()
                yield from self._follow_plan(is_parallel)
            if findings.failure is None and trials.settings.double:
                yield from self._doubles.sweep()
        except SweepOutOfTime:
            self.end_early()
            left = plural(max(1, len(self._plan)), "attempt")
            findings.obstacle = Reason("budget", f"the time ran out with {left} left")
        else:
            self._conclude(is_complete=findings.failure is None)
            yield from self._test_check()
        # Leads are the result of a sweep without a check, so they may use a part of the grace period.
        trials.extend_time(grace_s(trials.settings.minutes) / 2)
        with suppress(SweepOutOfTime):
            yield from self.examiner.examine()

    def _make_only(self, schedule: AttemptSchedule) -> Attempts[None]:
        trials, findings = self._trials, self._findings
        if schedule.control:
            number = schedule.control.action
            if number not in self._habits.unraced_actions:
                findings.obstacle = Reason(
                    NO_EFFECT,
                    f"the test has no action {number} outside a race",
                    "run the whole sweep, which prints the attempts that can be repeated",
                )
                return
            yield from self._doubles.make_only(schedule)
        else:
            yield from decide(trials, NextAttempt(schedule, "sweep"))
        findings.doubts += [(NO_EFFECT, miss) for miss in trials.misses]

    def _test_check(self) -> Attempts[None]:
        """These attempts are optional, so a timeout changes the verdict only with ``fail_on``."""
        findings = self._findings
        if findings.shown or findings.gaps:
            return
        try:
            if self._trials.settings.controls and findings.has_check:
                yield from self._controls.test_check()
        except SweepOutOfTime:
            text = "whether your check notices all kinds of damage, because the time ran out"
            findings.remarks.append(Remark(Label.UNCHECKED, text))

    def end_early(self) -> None:
        """Record what an unfinished sweep has shown."""
        if not self._is_planned or self._is_concluded or self._trials.only is not None:
            return
        self._conclude(is_complete=False)
        findings = self._findings
        if findings.doubts or findings.gaps or self._leaked_writes() or not findings.passed:
            return
        for depth in range(self._plan.depth):
            if not (self._plan.count(depth) or self._unswept_writes(depth)):
                findings.complete_depth = depth

    def _follow_plan(self, is_parallel: Callable[[], bool]) -> Steps[None]:
        trials = self._trials
        while self._findings.failure is None and len(self._plan):
            if not trials.has_time:
                raise SweepOutOfTime
            if not is_parallel():
                schedule = trials.take()
                passed = yield from decide(trials, NextAttempt(schedule, "sweep"))
                trials.finish(schedule, passed)
                continue
            batch = AttemptBatch(trials)
            yield batch
            batch.close()
            for suspect in batch.suspects:
                if self._findings.failure is None:
                    yield from self._repeat_alone(suspect)

    def _repeat_alone(self, suspect: SuspectSchedule) -> Attempts[None]:
        trials, trace = self._trials, suspect.trace
        request = NextAttempt(suspect.schedule, "retry")
        if trace is not None and suspect.result == "failed":
            passed = yield from reexamine(trials, request, trace.finished)
        else:
            misses = suspect.tries if suspect.result == "missed" else 0
            passed = yield from decide(trials, request, earlier_misses=misses)
        trials.finish(suspect.schedule, passed)
        if passed is None or trace is None or suspect.result == "missed":
            return
        if trace.result != "passed" or not passed.passive_calls:
            self._findings.passed_alone.append(trace.finished.record)

    def _leaked_writes(self) -> list[Observed]:
        assert self._trials.first_calls is not None
        leaked = self._trials.first_calls.leaked()
        return [call for call in leaked if not self._plan.scope_reason(call)]

    def _outside_databases(self) -> list[Observed]:
        entries = self._plan.ledger.entries
        return [each.call for each in entries if each.treatment is Treatment.OUTSIDE_DATABASE]

    def _unswept_writes(self, depth: int) -> list[Observed]:
        return gaps.unswept_writes(self._plan.ledger, self._habits.idle, depth)

    def _missed_calls(self, miss: Finished) -> list[Observed]:
        return [entry.call for entry in self._plan.ledger.targets_of(miss.schedule)]

    def _may_blame_timer(self) -> bool:
        """Whether the verdict would be unknown because of traffic that might be idle."""
        application = self._trials.application
        calls = [*self._unswept_writes(self._plan.depth), *self._leaked_writes()]
        calls += [call for miss in self._trials.misses for call in self._missed_calls(miss)]
        has_program_call = any(call.node != CLIENT and not call.is_startup for call in calls)
        return has_program_call and bool(application.programs) and not self._findings.doubts

    def _conclude(self, *, is_complete: bool) -> None:
        """Record what has got no fault."""
        trials, findings = self._trials, self._findings
        plan, ledger, idle = self._plan, self._plan.ledger, self._habits.idle
        assert trials.first_calls is not None
        self._is_concluded = True
        findings.failure = findings.failure or trials.chance_failure
        for schedule in list(trials.undecided):
            trials.put_back(schedule)
        for miss in trials.misses:
            calls = self._missed_calls(miss)
            if calls and all(map(idle.includes, calls)):
                findings.unrepeated += 1
            else:
                findings.doubts.append((NO_EFFECT, miss))
        findings.gaps += trials.bypasses.gaps()
        findings.remarks += trials.bypasses.omissions()
        if endless := sorted(self._habits.late_polls & idle.writing):
            waited_s = ENDLESS * trials.settings.period_s
            findings.remarks.append(gaps.endless_remark(endless, waited_s))
        for pattern in self._habits.exclusions.unused:
            findings.remarks.append(
                Remark(Label.WARNING, f"no call matched exclude '{pattern}'")
            )
        if not is_complete:
            return
        if (
            findings.spared
            and trials.settings.faults
            and not (findings.passed or findings.doubts)
        ):
            findings.gaps.append(_NO_APPLICABLE_FAULT)
        if databases := self._outside_databases():
            findings.gaps.append(gaps.outside_database_gap(databases))
        if leaked := self._leaked_writes():
            findings.gaps.append(gaps.leak_gap(leaked))
        if not findings.doubts:
            if unswept := self._unswept_writes(plan.depth):
                findings.gaps.append(gaps.unswept_gap(unswept))
            gaps.close_entries(ledger, idle, plan.depth)
        surplus = [
            call for call in trials.first_calls.surplus() if not ledger.rows_at(call.point)
        ]
        ledger.tally(
            (call, Treatment.FIRST_ATTEMPT) for call in surplus if not plan.scope_reason(call)
        )
