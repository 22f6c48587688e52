"""The sequence of a sweep's attempts, with their retries and confirmations.

1. The first attempt warms up the test's own caches, and watches the idle application.
2. If it leaves a doubt about which calls the test causes, a *control* attempt follows. That watches
   the idle application for longer, and may delay the checks until background work has ended.
3. Two or three recordings provide the calls for the plan.
4. The planned attempts inject the faults, and may extend the plan.
5. If a possible write has got no fault, a last control shows whether a timer has caused it.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Generator, Sequence
from typing import Final, NamedTuple, TypeVar

from splitbrain.campaigns.sweep import gaps
from splitbrain.campaigns.sweep.application import Application
from splitbrain.campaigns.sweep.attempt import Attempt, Study
from splitbrain.campaigns.sweep.calls import CLIENT, Observed, Schedule
from splitbrain.campaigns.sweep.exclusions import Exclusions
from splitbrain.campaigns.sweep.leaks import FirstCalls
from splitbrain.campaigns.sweep.ledger import AFTER_TEST, FIRST_ATTEMPT, IDLE
from splitbrain.campaigns.sweep.plan import Plan
from splitbrain.campaigns.sweep.settings import ENDLESS, SweepSettings
from splitbrain.campaigns.sweep.traffic import Habits
from splitbrain.campaigns.sweep.verdict import Findings, Finished
from splitbrain.checkers.attempts import ACT, NO_EFFECT, TEST_ERROR
from splitbrain.results.sweeps import AttemptResult, Purpose
from splitbrain.results.text import plural

_TRIES: Final = 3
_TRIES_AMONG_IDLE_CALLS: Final = 10
"""Such a fault strikes the same call again only by chance."""
_TRIES_AT_RARE_WRITE: Final = 15
"""Telemetry may sample only some requests. The verdict is unknown if all tries miss."""
_IDLE_S: Final = 2.2
"""How long the first attempt watches the application before the test."""
_MARGIN_S: Final = 0.5
_NO_FAULTS: Final = Schedule()


class NextAttempt(NamedTuple):
    schedule: Schedule
    purpose: Purpose
    study: Study | None = None


class Tried(NamedTuple):
    attempt: Attempt
    finished: Finished

    @property
    def result(self) -> AttemptResult | None:
        return self.finished.record.result


_T = TypeVar("_T")
Attempts = Generator[NextAttempt, Tried, _T]


class Search:
    """Chooses each attempt, given the results of the earlier ones. ``Sweeper`` describes the arguments.

    Attributes:
        may_preload: whether programs may still start from a process with preloaded libraries.
    """

    def __init__(
        self,
        application: Application,
        settings: SweepSettings,
        *,
        only: Schedule | None,
        kills_client: bool,
    ) -> None:
        self._application, self._settings, self._only = application, settings, only
        self._unkillable = set[str]() if kills_client else {CLIENT}
        self.plan = Plan(settings, application.protected, self._unkillable)
        names = [step.point.name for step in (only or _NO_FAULTS).steps]
        old_shapes = frozenset(name[:2] for name in names if name.shape == "bytes")
        self.habits = Habits(Exclusions(settings.exclude), old_shapes)
        self.findings = Findings(
            is_single=only is not None, has_programs=bool(application.programs)
        )
        self.may_preload = settings.preload and only is None
        self._bypasses = gaps.Bypasses(
            application.services, application.protected, self.habits.exclusions
        )
        self._first_calls: FirstCalls | None = None
        self._misses: list[Finished] = []
        self._longest_s = 0.0
        """The longest time from the end of a startup to the end of its test."""
        self._deadline_s = time.monotonic() + 60 * settings.minutes

    def attempts(self) -> Attempts[None]:
        """Yield each attempt, and receive its result."""
        if not (yield from self._record()):
            return
        if self._only is not None:
            yield from self._try(self._only, "sweep")
            self.findings.doubts += [(NO_EFFECT, miss) for miss in self._misses]
            return
        is_complete = yield from self._follow_plan()
        if is_complete and self._may_blame_timer():
            if control := (yield from self._try(_NO_FAULTS, "recording", self._control())):
                self.plan.account(_NO_FAULTS, _tested_calls(control))
            is_complete = yield from self._follow_plan()
        self._conclude(is_complete=is_complete)

    def _record(self) -> Attempts[bool]:
        """Run the test without faults, plan the sweep, and return whether it can begin."""
        first = yield from self._try(_NO_FAULTS, "recording", Study(_IDLE_S))
        if first is None or not self._has_calls(first):
            return False
        self._first_calls = FirstCalls(_tested_calls(first), self.habits.idle)
        if self._needs_control(first) and not (yield from self._make_control(first)):
            return False
        if self._trailing_writes(first):
            text = "the application was still writing after the test had ended"
            self.findings.obstacle = (
                "unchecked",
                f"{text}; check its result with sweep.eventually",
            )
            return False
        recordings = list[Attempt]()
        while self._only is None and len(recordings) < (3 if _differ(recordings[:2]) else 2):
            recording = yield from self._try(_NO_FAULTS, "recording")
            if recording is None:
                return False
            recordings.append(recording)
        self._make_plan(first, recordings)
        if len(self.plan) or self._only:
            return True
        self._conclude(is_complete=True)
        if not self.findings.gaps:
            self.findings.obstacle = "vacuous", "none of the chosen faults applies to any call"
        return False

    def _has_calls(self, first: Attempt) -> bool:
        """Return whether a test that passes without faults can be swept, or else record why not."""
        if not first.traffic.is_armed:
            text = "the test has no action; perform one with sweep.act or sweep.race"
        elif all(call.is_idle for call in first.traffic.calls):
            text = (
                "the test's actions caused no call through the proxy; connect to the services at "
                "the URLs that the sweep provides"
            )
            if self._settings.exclude:
                text += ", or exclude fewer calls"
        else:
            return True
        self.findings.obstacle = "vacuous", text
        self.findings.gaps += map(gaps.bypass_gap, self._bypasses.unexplained())
        return False

    def _needs_control(self, first: Attempt) -> bool:
        return bool(
            self.habits.idle.writing
            or self._trailing_writes(first)
            or self._observed_writes(first)
        )

    def _trailing_writes(self, first: Attempt) -> list[Observed]:
        return [
            call
            for call in first.trailing_calls
            if call.needs_fault and (call.outcome or not call.has_reply)
            if not self.habits.idle.includes(call)
            if call.has_effect or call.name.caller not in self._application.protected
        ]

    def _observed_writes(self, attempt: Attempt) -> list[Observed]:
        """Return the possible writes after an action that have been attributed to a check."""
        acted_ns = _acted_ns(attempt)
        return [
            call
            for call in attempt.traffic.all_calls
            if call.is_observer and call.needs_fault and call.sent_ns > acted_ns
            if not (call.is_excluded or call.name.caller in self._application.protected)
            if call.writes or call.node != CLIENT
        ]

    def _control(self, pauses_s: Sequence[float] = ()) -> Study:
        """If polls began with the test, the first attempt has mostly waited for their end."""
        limit_s = self._settings.recovery_s if self.habits.late_polls else math.inf
        idle_s = min(self._longest_s, _IDLE_S + limit_s) + _MARGIN_S
        return Study(idle_s, [min(pause_s, limit_s) + _MARGIN_S for pause_s in pauses_s])

    def _make_control(self, first: Attempt) -> Attempts[bool]:
        """Show which calls do not depend on the test's actions, or on its checks."""
        observed = self._observed_writes(first)
        if observed:
            tried = yield from self._make(_NO_FAULTS, "recording", self._control(first.gaps_s))
            self._learn_unprompted(first, tried.attempt, observed)
            if tried.result == "passed":
                return True
            text = (
                "checks cause the calls that accompany them; the test fails if they are delayed"
            )
            self.findings.remarks.append(("assumed", text))
        return (yield from self._try(_NO_FAULTS, "recording", self._control())) is not None

    def _learn_unprompted(
        self, first: Attempt, control: Attempt, observed: Sequence[Observed]
    ) -> None:
        """Find the calls that have accompanied a check, but also occur if the check is delayed."""
        usual = Counter(call.signature for call in first.traffic.calls)
        delayed = Counter(call.signature for call in control.traffic.calls)
        self.habits.unprompted = {call.signature for call in observed} & (
            delayed - usual
        ).keys()
        before_action = [
            call for call in control.traffic.all_calls if call.sent_ns < _acted_ns(control)
        ]
        if writes := gaps.background_writes(control.paused_calls, before_action):
            self.findings.gaps.append(gaps.background_gap(writes))

    def _make_plan(self, first: Attempt, recordings: Sequence[Attempt]) -> None:
        application, plan, findings = self._application, self.plan, self.findings
        self._unkillable.update(
            name
            for name, nodes in application.services.items()
            if set(nodes).isdisjoint(application.programs)
        )
        for call in first.traffic.all_calls:  # they were made before all idle calls were known
            call.is_idle = self.habits.idle.includes(call)
        last = recordings[-1] if recordings else first
        self.habits.writes = [call for call in last.traffic.calls if _is_expected_write(call)]
        findings.is_inspected = bool(last.traffic.stage or last.traffic.is_inspected)
        findings.has_race = last.has_raced
        plan.add_recordings([each.traffic.calls for each in recordings or [first]])
        plan.add_startups([each.traffic.startup_calls for each in (first, *recordings)])
        plan.add_orders("", last.choices)
        for recording in recordings:
            plan.account(_NO_FAULTS, recording.traffic.all_calls)
        if recordings and self._first_calls is not None:
            plan.add_first_calls(self._first_calls.surplus())
        unswept = [(call, plan.scope_reason(call)) for call in first.traffic.all_calls]
        unswept += [
            (call, IDLE if call.is_idle else AFTER_TEST) for call in first.trailing_calls
        ]
        plan.ledger.tally((call, reason) for call, reason in unswept if reason)

    def _follow_plan(self) -> Attempts[bool]:
        """Make the planned attempts, and return whether all of them have been made."""
        plan, findings = self.plan, self.findings
        while findings.failure is None and len(plan):
            if time.monotonic() > self._deadline_s:
                text = (
                    f"the time ran out with {plural(len(plan), 'attempt')} left; raise minutes"
                )
                findings.obstacle = "budget", text
                return False
            schedule = plan.pop()
            attempt = yield from self._try(schedule, "sweep")
            if attempt is None:
                continue
            traffic = attempt.traffic
            plan.ledger.record_pass(schedule)
            plan.add_recovery(
                schedule, traffic.startup_calls if schedule.is_startup else traffic.calls
            )
            plan.account(schedule, traffic.all_calls)
            if not schedule.steps:
                plan.add_orders(schedule.order, attempt.choices)
        return findings.failure is None

    def _make(
        self, schedule: Schedule, purpose: Purpose, study: Study | None
    ) -> Attempts[Tried]:
        """Make one attempt, and collect what every attempt shows."""
        tried = yield NextAttempt(schedule, purpose, study)
        attempt, ledger = tried.attempt, self.plan.ledger
        self._bypasses.add(attempt.bypasses)
        ledger.plumbing = max(ledger.plumbing, attempt.plumbing)
        if self._first_calls is not None:
            self._first_calls.compare(attempt.traffic.all_calls)
        if study is None or self._first_calls is None:
            duration_s = (attempt.time_ns() - attempt.ready_ns) / 1e9
            self._longest_s = max(self._longest_s, duration_s)
        if tried.result == "missed" and self._only is None:
            self.plan.account(schedule, attempt.traffic.all_calls)
        return tried

    def _try(
        self, schedule: Schedule, purpose: Purpose, study: Study | None = None
    ) -> Attempts[Attempt | None]:
        """Make an attempt, with any retries and confirmations. Return it if it has passed."""
        findings = self.findings
        tried = yield from self._make(schedule, purpose, study)
        is_preloaded = self.may_preload and self._first_calls is not None
        if purpose == "recording" and is_preloaded and tried.result != "passed":
            self.may_preload = False  # it may have broken the application
            tried = yield from self._make(schedule, purpose, study)
        had_error = tried.result == "error"
        for _ in range(self._retries(tried.result, schedule, purpose)):
            if tried.result not in ("passed", "failed"):
                tried = yield from self._make(schedule, "retry", study)
        if tried.result == "passed":
            self._record_pass(tried.attempt, had_error=had_error)
            return tried.attempt
        if tried.result == "failed":
            yield from self._confirm(tried.finished, study)
        elif tried.result == "error":
            findings.doubts.append((TEST_ERROR, tried.finished))
        elif self._only is None and self.plan.record_miss(schedule):
            findings.unrepeated += 1
        else:
            self._misses.append(tried.finished)
        return None

    def _retries(
        self, result: AttemptResult | None, schedule: Schedule, purpose: Purpose
    ) -> int:
        """An idle call, or one that has been seen only after a fault, gets fewer chances to recur."""
        if result == "missed":
            targets = self.plan.ledger.targets_of(schedule)
            if any(
                entry.is_optional and entry.is_open and entry.is_required for entry in targets
            ):
                return _TRIES_AT_RARE_WRITE - 1
            is_idle = bool(targets) and all(entry.call.is_idle for entry in targets)
            return 1 if is_idle or len(schedule.steps) > 1 else _TRIES - 1
        return 1 if result == "error" and purpose != "recording" else 0

    def _record_pass(self, attempt: Attempt, *, had_error: bool) -> None:
        findings = self.findings
        if attempt.schedule != _NO_FAULTS:
            findings.passed.append(attempt.schedule)
        errors = (op.error or "" for op in attempt.ops if op.f == ACT)
        if any(error.startswith("AssertionError") for error in errors):
            findings.swallowed += 1
        if had_error:
            findings.retried += 1
        if not attempt.quiet.is_settled:
            findings.unsettled += 1

    def _confirm(self, failure: Finished, study: Study | None) -> Attempts[None]:
        targets = self.plan.ledger.targets_of(failure.schedule)
        is_among_idle_calls = any(entry.call.is_idle for entry in targets)
        for repetition in range(
            1, 1 + (_TRIES_AMONG_IDLE_CALLS if is_among_idle_calls else _TRIES)
        ):
            tried = yield NextAttempt(failure.schedule, "confirmation", study)
            if tried.result == "failed":
                self.findings.failure, self.findings.repetitions = failure, repetition
                return
        self.findings.doubts.append(("unconfirmed", failure))

    def _leaked_writes(self) -> list[Observed]:
        assert self._first_calls is not None
        return [call for call in self._first_calls.leaked() if not self.plan.scope_reason(call)]

    def _missed_calls(self, miss: Finished) -> list[Observed]:
        return [entry.call for entry in self.plan.ledger.targets_of(miss.schedule)]

    def _may_blame_timer(self) -> bool:
        """Whether the verdict would be unknown because of traffic that might be idle."""
        application = self._application
        calls = [
            *gaps.unswept_writes(self.plan.ledger, self.habits.idle),
            *self._leaked_writes(),
        ]
        calls += [call for miss in self._misses for call in self._missed_calls(miss)]
        callees = {bypass.callee for bypass in self._bypasses.unexplained()}
        has_candidate = any(call.node != CLIENT and not call.is_startup for call in calls)
        has_candidate |= bool(callees.difference(application.services))
        return has_candidate and bool(application.programs) and not self.findings.doubts

    def _conclude(self, *, is_complete: bool) -> None:
        """Record what has got no fault."""
        findings, ledger, idle = self.findings, self.plan.ledger, self.habits.idle
        assert self._first_calls is not None
        for miss in self._misses:
            calls = self._missed_calls(miss)
            if calls and all(map(idle.includes, calls)):
                findings.unrepeated += 1
            else:
                findings.doubts.append((NO_EFFECT, miss))
        findings.gaps += map(gaps.bypass_gap, self._bypasses.unexplained())
        findings.remarks += [("skipped", text) for text in self._bypasses.omissions()]
        if endless := sorted(self.habits.late_polls & idle.writing):
            waited_s = ENDLESS * self._settings.recovery_s
            findings.remarks.append(("assumed", gaps.endless_text(endless, waited_s)))
        for pattern in self.habits.exclusions.unused:
            findings.remarks.append(("warning", f"no call matched exclude '{pattern}'"))
        if not is_complete:
            return
        if leaked := self._leaked_writes():
            findings.gaps.append(gaps.leak_gap(leaked))
        if not findings.doubts:
            if unswept := gaps.unswept_writes(ledger, idle):
                findings.gaps.append(gaps.unswept_gap(unswept))
            gaps.close_entries(ledger, idle)
        surplus = (
            call for call in self._first_calls.surplus() if not ledger.rows_at(call.point)
        )
        ledger.tally(
            (call, FIRST_ATTEMPT) for call in surplus if not self.plan.scope_reason(call)
        )


def _acted_ns(attempt: Attempt) -> int:
    """Return when the first action began."""
    return min((op.time_ns for op in attempt.ops if op.f == ACT), default=attempt.ended_ns)


def _tested_calls(attempt: Attempt) -> list[Observed]:
    return [call for call in attempt.traffic.all_calls if call.sent_ns <= attempt.ended_ns]


def _is_expected_write(call: Observed) -> bool:
    """Whether a call shows that work has been done. A GET request can also have an effect."""
    is_done = call.outcome == "data" and call.needs_fault and not call.is_idle
    return call.has_effect or (is_done and call.protocol in ("http", "grpc"))


def _differ(recordings: Sequence[Attempt]) -> bool:
    points = {
        frozenset(call.point for call in each.traffic.calls if not call.is_idle)
        for each in recordings
    }
    return len(points) > 1
