"""The attempts without faults, from which a sweep is planned.

1. The first attempt warms up the test's own caches, and watches the idle application.
2. If it leaves a doubt about which calls the test causes, a *control* attempt follows. That watches
   the idle application for longer, and may delay the checks until background work has ended.
3. Two or three recordings provide the calls for the plan.
4. If a program has written just after it was ready, one more recording extends its startup.
5. If idle time can be skipped, the long recording follows (see ``long_recording``).

All steps are repeated without the tracers if the test passes only without them, and with skipping if
its check does not pass in real time. A long watch of the idle application then precedes them. Steps 2
and 3 are also repeated if they show that words in the names of calls are random, which the proxy then
masks. After a failure with several nodes of a worker, they are first repeated with those taking turns.
"""

from __future__ import annotations

import copy
import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.attempts.request import NextAttempt, Study
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import (
    CLIENT,
    NO_FAULTS,
    Observed,
)
from splitbrain.sweeps.observing import passivity
from splitbrain.sweeps.observing.random_names import rename
from splitbrain.sweeps.observing.timing import SHORT_HORIZON_S
from splitbrain.sweeps.observing.traffic import Habits
from splitbrain.sweeps.planning import decisions, gaps, timers
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.planning.leaks import FirstCalls
from splitbrain.sweeps.planning.storing import storing_programs
from splitbrain.sweeps.remarks import COUNTED, Reason, Remark
from splitbrain.sweeps.searching.deciding import decide
from splitbrain.sweeps.searching.long_recording import begin_skipping, learn_work, record_long
from splitbrain.sweeps.searching.servers import plan_server_faults
from splitbrain.sweeps.searching.trials import Attempts, SweepTrials

_IDLE_S: Final = 2.2
"""How long the first attempt watches the application before the test."""
_LONG_IDLE_S: Final = 1000.0
"""How long it is watched if its work is slow, so that slow polls do not count as such work."""
_MARGIN_S: Final = 0.5


class _TracerError(Exception):
    """The test passes only without the tracers. The argument describes its failure."""


class _SlowWorkError(Exception):
    """The check has failed without a fault, but the application has not had the whole horizon."""


class _RaceError(Exception):
    """The test has failed without a fault, and the nodes of a worker may have raced by chance."""

    def __init__(self, failure: Finished) -> None:
        self.failure = failure


class _RandomNamesError(Exception):
    """The recordings must be repeated, because the proxy now masks further parts of names."""


class HabitRecorder:
    """Learns the application's habits, and fills the plan."""

    def __init__(self, trials: SweepTrials) -> None:
        self._trials = trials
        self._application = trials.application
        self._settings = trials.settings
        self._habits = trials.habits
        self._findings = trials.findings

    def record(self) -> Attempts[bool]:
        """Run the test without faults, and return whether the sweep could be planned."""
        is_planned = yield from self._record_under_any_tracer()
        if passive := self._application.passive:
            self._findings.remarks.append(passivity.assumption(passive))
        if self._habits.lookup is not None:
            self._findings.remarks += [
                Remark(Label.ASSUMED, text) for text in self._habits.lookup.doubts
            ]
        return is_planned

    def _record_under_any_tracer(self) -> Attempts[bool]:
        """Forget all that was learned, and begin again: in turns, without tracers or with skipping."""
        trials = self._trials
        findings = copy.deepcopy(trials.findings)
        may_preload = trials.may_preload

        def forget() -> None:
            racers = trials.habits.racers
            vars(trials.habits).update(vars(Habits(trials.habits.exclusions, racers=racers)))
            vars(trials.findings).update(vars(copy.deepcopy(findings)))
            trials.may_preload = may_preload
            trials.longest_s = 0.0
            trials.first_calls = None

        try:
            try:
                return (yield from self._watch(self._record_all()))
            except _RaceError as race:
                has_recurred = trials.findings.failure is race.failure
                forget()
                return (
                    yield from self._record_in_turns(race.failure, has_recurred=has_recurred)
                )
        except (_TracerError, _SlowWorkError) as error:
            forget()
            trials.disowns_attempts = True
            if isinstance(error, _TracerError):
                trials.give_up_tracers(str(error))
            else:
                trials.outcomes.clear()
                begin_skipping(trials)
        if trials.habits.timing.is_skipping:
            yield from self._learn_slow_polls()
        return (yield from self._watch(self._record_all()))

    def _record_in_turns(self, failure: Finished, *, has_recurred: bool) -> Attempts[bool]:
        """Continue after a failure, because ``overtake`` may find one that always recurs."""
        trials = self._trials
        trials.outcomes.clear()
        trials.tracer_failures.clear()
        self._habits.racers = trials.racers
        is_planned = yield from self._watch(self._record_all())
        self._findings.doubts.append(("unconfirmed", failure))
        is_quick = (
            self._habits.work_s <= self._settings.period_s
        )  # or time may explain the failure
        if has_recurred and is_quick:
            trials.chance_failure = failure
        return is_planned

    def _learn_slow_polls(self) -> Attempts[None]:
        """The result is ignored, because the long wait before the test may make it fail."""
        yield from self._trials.make(NextAttempt(NO_FAULTS, "recording", Study(_LONG_IDLE_S)))
        self._trials.longest_s = 0.0

    def _watch(self, attempts: Attempts[bool]) -> Attempts[bool]:
        """Pass attempts through, and end them if they refute a passive service."""
        request = next(attempts)
        while True:
            trace = yield request
            if violations := trace.passive_calls:
                self._findings.obstacle = passivity.violation_gap(violations)
                return False
            try:
                request = attempts.send(trace)
            except StopIteration as end:
                return bool(end.value)

    def _record_all(self) -> Attempts[bool]:
        first = yield from self._record_first()
        if first is None:
            return False
        self._trials.first_calls = FirstCalls(_tested_calls(first), self._habits.idle)
        while True:
            try:
                return (yield from self._record_others(first))
            except _RandomNamesError:
                self._rename(first)

    def _check_names(self) -> None:
        if self._trials.learn_random_names():
            raise _RandomNamesError

    def _rename(self, first: AttemptTrace) -> None:
        """The first attempt is not repeated, because only it can show that state has leaked."""
        names = self._habits.random_names
        for call in rename(first.all_calls, names):
            if call.is_idle:
                self._habits.idle.learn(call)

    def _record_others(self, first: AttemptTrace) -> Attempts[bool]:
        if self._needs_control(first) and not (yield from self._make_control(first)):
            return False
        if self._trailing_writes(first):
            text = "the application was still writing after the test had ended"
            advice = "check the result with sweep.eventually"
            self._findings.obstacle = Reason("unchecked", text, advice)
            return False
        recordings = list[AttemptTrace]()
        is_single = self._trials.only is not None
        while not is_single and _needs_another(recordings):
            recording = yield from self._record()
            if recording is None:
                return False
            recordings.append(recording)
        self._check_names()
        self._mark_idle(first.all_calls)
        late_writes = yield from self._find_late_writes(first, recordings)
        learn_work(self._trials, recordings or [first])
        is_skipping = begin_skipping(self._trials)
        self._make_plan(first, recordings, late_writes)
        self._check_exclusions(first, recordings)
        if not is_skipping:
            return True
        can_continue = yield from record_long(self._trials)
        self._mark_periodic_writes([first, *recordings])
        return can_continue

    def _mark_periodic_writes(self, attempts: Sequence[AttemptTrace]) -> None:
        """One that has fallen into a recording by chance is no rare write of the test."""
        habits = self._habits
        for attempt in attempts:
            self._mark_idle(
                [
                    call
                    for call in attempt.calls
                    if not call.is_idle and call.name not in habits.timing.work
                ]
            )
        habits.writes = [call for call in habits.writes if not call.is_idle]

    def _check_exclusions(
        self, first: AttemptTrace, recordings: Sequence[AttemptTrace]
    ) -> None:
        """A write that only some recordings have may be a slow heartbeat."""
        if not recordings:
            return
        protected = self._application.protected
        writes = set.intersection(*map(_caused_writes, recordings))
        unprotected = sorted(name for name in writes if name.caller not in protected)
        idle = [call.name for call in first.all_calls if call.is_idle]
        for pattern, hidden in self._habits.exclusions.hidden_writes(unprotected, idle):
            self._findings.remarks += gaps.hidden_write_remarks(pattern, hidden)

    def _find_late_writes(
        self, first: AttemptTrace, recordings: Sequence[AttemptTrace]
    ) -> Attempts[list[Observed]]:
        """Return the writes that programs make by themselves, just after they are ready.

        An extended startup separates them from those that a setup or a fixture causes.
        """
        settings, idle = self._settings, self._habits.idle
        if not (recordings and settings.startup and settings.depth == "full"):
            return []
        usual = {call.point for start in recordings for call in start.startup_calls}
        suspects = timers.late_writes(first.early_calls, usual, idle)
        services = (
            frozenset(call.name.caller for call in suspects) - self._application.protected
        )
        if not (services and settings.faults):
            return []
        request = NextAttempt(NO_FAULTS, "recording", extended=services)
        trace = yield from self._trials.make(request)
        if trace.result != "passed":
            text = (
                "the writes just after the startup, because waiting for them made the test fail"
            )
            self._findings.remarks.append(Remark(Label.UNTESTED, text))
            return []
        writes = timers.late_writes(trace.startup_calls, usual, idle)
        return [replace(call, is_idle=False, is_poll=False) for call in writes]

    def _record_first(self) -> Attempts[AttemptTrace | None]:
        """Make the first attempt, and return it if the test can be swept."""
        first = yield from self._record(Study(_IDLE_S))
        if first is None or not self._has_calls(first):
            return None
        return first

    def _mark_idle(self, calls: Sequence[Observed]) -> None:
        """The calls of the first attempt were made before all idle calls were known."""
        for call in calls:
            call.is_idle = self._habits.idle.includes(call)

    def look_for_timers(self) -> Attempts[None]:
        """Make a last control attempt, which shows whether a timer causes a call without the test."""
        trace = yield from decide(
            self._trials, NextAttempt(NO_FAULTS, "recording", self._control())
        )
        if trace is not None:
            self._trials.plan.account(NO_FAULTS, _tested_calls(trace))

    def _record(self, study: Study | None = None) -> Attempts[AttemptTrace | None]:
        """Make an attempt without faults, and return it if it has passed."""
        trials, timing = self._trials, self._habits.timing
        bound_s = self._settings.recovery_s or math.inf
        may_skip = trials.is_traced and not timing.is_skipping and bound_s > SHORT_HORIZON_S
        timing.is_provisional = may_skip
        passed = yield from decide(trials, NextAttempt(NO_FAULTS, "recording", study))
        timing.is_provisional = False
        if timing.is_skipping:  # the tracers can no longer be given up
            return passed
        if trials.racers and not self._habits.racers and (failure := self._latest_failure()):
            raise _RaceError(failure)
        if trials.is_traced and trials.tracer_failures:
            raise _TracerError(trials.tracer_failures.pop().record.text)
        has_waited = trials.findings.failure is not None and trials.findings.failure.waited_s
        if has_waited and may_skip and not self._application.clock.obstacle:
            raise _SlowWorkError
        return passed

    def _latest_failure(self) -> Finished | None:
        """Return a recording that has failed, whether or not that has recurred."""
        doubts = [each for reason, each in self._findings.doubts if reason == "unconfirmed"]
        failures = [self._findings.failure, *doubts, *self._trials.tracer_failures]
        return next(filter(None, failures), None)

    def _has_calls(self, first: AttemptTrace) -> bool:
        """Return whether a test that passes without faults can be swept, or else record why not."""
        if not first.actions:
            text = "the test has no action"
            advice = "perform an action with sweep.act or sweep.race"
        elif all(call.is_idle for call in first.calls):
            text = "the test's actions caused no call through the proxy"
            advice = "connect to the services at the URLs that the sweep provides"
            if not self._application.services:
                text = "the action changed no file in {data}"
                advice = "make the command keep its files in {data}"
            if self._settings.exclude:
                advice += ", or exclude fewer calls"
        else:
            return True
        self._findings.obstacle = Reason("vacuous", text, advice)
        self._findings.gaps += self._trials.bypasses.gaps()
        return False

    def _needs_control(self, first: AttemptTrace) -> bool:
        return bool(
            self._habits.idle.writing
            or self._habits.catalog.writing_views  # a poll may query one
            or self._trailing_writes(first)
            or self._observed_writes(first)
        )

    def _trailing_writes(self, first: AttemptTrace) -> list[Observed]:
        """Return the writes after the end of the test, whose result it cannot have checked."""
        writes = []
        for call in first.trailing_calls:
            has_ended = bool(call.outcome) or not call.has_reply
            if not (call.needs_fault and has_ended) or self._habits.idle.includes(call):
                continue
            if call.has_effect or call.name.caller not in self._application.protected:
                writes.append(call)
        return writes

    def _observed_writes(self, attempt: AttemptTrace) -> list[Observed]:
        """Return the possible writes after an action that have been attributed to a check."""
        acted_ns = attempt.times.acted_ns
        writes = []
        for call in attempt.all_calls:
            if call.is_excluded or call.name.caller in self._application.protected:
                continue
            is_during_check = call.is_observer and call.sent_ns > acted_ns
            is_own_read = call.node == CLIENT and not call.writes
            if is_during_check and call.needs_fault and not is_own_read:
                writes.append(call)
        return writes

    def _control(self, pauses_s: Sequence[float] = ()) -> Study:
        """If polls began with the test, the first attempt has mostly waited for their end."""
        limit_s = self._settings.period_s if self._habits.late_polls else math.inf
        idle_s = min(self._trials.longest_s, _IDLE_S + limit_s) + _MARGIN_S
        return Study(idle_s, [min(pause_s, limit_s) + _MARGIN_S for pause_s in pauses_s])

    def _make_control(self, first: AttemptTrace) -> Attempts[bool]:
        """Show which calls do not depend on the test's actions, or on its checks."""
        observed = self._observed_writes(first)
        if observed:
            request = NextAttempt(NO_FAULTS, "recording", self._control(first.times.gaps_s))
            trace = yield from self._trials.make(request)
            self._learn_unprompted(first, trace, observed)
            if trace.result == "passed":
                return True
            text = (
                "checks cause the calls that accompany them; the test fails if they are delayed"
            )
            self._findings.remarks.append(Remark(Label.ASSUMED, text, COUNTED))
        control = yield from self._record(self._control())
        return control is not None

    def _learn_unprompted(
        self, first: AttemptTrace, control: AttemptTrace, observed: Sequence[Observed]
    ) -> None:
        """Find the calls that have accompanied a check, but also occur if the check is delayed."""
        usual = Counter(call.fingerprint for call in first.calls)
        delayed = Counter(call.fingerprint for call in control.calls)
        additional = delayed - usual
        self._habits.unprompted = {call.fingerprint for call in observed} & additional.keys()
        before_action = [
            call for call in control.all_calls if call.sent_ns < control.times.acted_ns
        ]
        if writes := gaps.background_writes(control.paused_calls, before_action):
            self._findings.gaps.append(gaps.background_gap(writes))

    def _make_plan(
        self,
        first: AttemptTrace,
        recordings: Sequence[AttemptTrace],
        late_writes: Sequence[Observed],
    ) -> None:
        application, plan, findings = self._application, self._trials.plan, self._findings
        self._trials.unkillable.update(
            name
            for name, nodes in application.services.items()
            if set(nodes).isdisjoint(application.programs)
        )
        last = recordings[-1] if recordings else first
        self._habits.writes = [call for call in last.calls if _is_expected_write(call)]
        findings.is_inspected = last.is_inspected
        self._habits.actions = list(last.actions)
        own_writes = [call.writes for call in last.calls if call.node == CLIENT]
        self._habits.reads_own_write = any(own_writes) and not own_writes[-1]
        findings.has_race = "race" in last.actions
        seen = [call for attempt in (first, *recordings) for call in attempt.all_calls]
        storing = storing_programs(seen, application.given_data)
        plan.storing = storing - application.protected - self._trials.unkillable
        self._habits.storing = plan.storing
        plan.targets.shared_databases = decisions.shared_databases(seen)
        plan.targets.replicated = {
            name for name, nodes in application.services.items() if len(nodes) > 1
        }
        self._habits.racers = self._trials.racers
        plan_server_faults(self._trials, last, seen)
        timing, settings = self._habits.timing, self._settings
        may_outlast = timing.horizon_s(settings) > settings.short_stall_s
        if timing.is_skipping and may_outlast and settings.stall_s is None:
            plan.long_stalls = {
                name: "pause" if name in plan.targets.replicated else "late-request"
                for name in application.services
            }
        plan.add_recordings([attempt.calls for attempt in recordings or [first]])
        plan.add_startups([attempt.startup_calls for attempt in (first, *recordings)])
        plan.add_late_writes(late_writes)
        plan.add_orders("", last.choices)
        for recording in recordings:
            plan.account(NO_FAULTS, recording.all_calls)
        if recordings and self._trials.first_calls is not None:
            plan.add_first_calls(self._trials.first_calls.surplus())
        unswept = [(call, plan.scope_reason(call)) for call in first.all_calls]
        unswept += [(call, decisions.after_test(call)) for call in first.trailing_calls]
        plan.ledger.tally((call, reason) for call, reason in unswept if reason)


def _caused_writes(attempt: AttemptTrace) -> set[Name]:
    """Return the writes that the actions have caused, including the excluded ones."""
    acted_ns = attempt.times.acted_ns
    return {
        call.name
        for call in attempt.all_calls
        if call.sent_ns > acted_ns
        and call.has_effect
        and not (call.is_observer or call.is_notice)
    }


def _tested_calls(attempt: AttemptTrace) -> list[Observed]:
    return [call for call in attempt.all_calls if call.sent_ns <= attempt.times.ended_ns]


def _is_expected_write(call: Observed) -> bool:
    """Whether a call shows that work has been done. A GET request can also have an effect."""
    is_done = call.outcome == "data" and call.needs_fault and not call.is_idle
    return call.has_effect or (is_done and call.protocol in ("http", "grpc"))


def _needs_another(recordings: Sequence[AttemptTrace]) -> bool:
    """Two recordings suffice if they agree. Otherwise, a third shows which calls are usual."""
    return len(recordings) < 2 or (len(recordings) == 2 and _differ(recordings))


def _differ(recordings: Sequence[AttemptTrace]) -> bool:
    points = {
        frozenset(call.point for call in attempt.calls if not call.is_idle)
        for attempt in recordings
    }
    return len(points) > 1
