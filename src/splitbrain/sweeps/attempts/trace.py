"""What the search needs of a finished attempt, as plain data that a parallel copy can send."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from splitbrain.checkers.runs.attempts import ACT, CHECK, EXITED
from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.results.sweeps import AttemptResult
from splitbrain.sweeps.applications.application import Bypass
from splitbrain.sweeps.attempts.attempt import SweepAttempt
from splitbrain.sweeps.calls import ActionKind, AttemptSchedule, Observed, RaceChoice
from splitbrain.sweeps.observing.timing import SHORT_HORIZON_S
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.states.leads import AttemptOutcome

CheckResult = Literal["passed", "failed", "unclear"]


class AttemptTimes(NamedTuple):
    """When the parts of an attempt began and ended, counted from its own beginning.

    Attributes:
        launched_ns: when the data had been reset, and the first program was launched.
        ready_ns: when the application was ready for the test.
        acted_ns: when the first action began, or else ``ended_ns``.
        ended_ns: when the test ended.
        checking_ns: how long its checks took together.
        gaps_s: the time from the end of each action to the next one, or to the end of the test.
    """

    launched_ns: int = 0
    ready_ns: int = 0
    acted_ns: int = 0
    ended_ns: int = 0
    checking_ns: int = 0
    gaps_s: Sequence[float] = ()


@dataclass(kw_only=True)
class AttemptTrace:
    """``SweepAttempt`` and its parts describe most attributes.

    Attributes:
        has_tracer: whether a tracer may have affected the attempt.
        is_inspected: whether the test has a check, or has made a call after its last action.
        passive_calls: the calls that passive services have made by themselves.
        killed: the programs that its faults have killed.
        limits: what its faults have left untested.
        test_s: the time from the end of the startup to the end of the attempt.
        checks: how many ``eventually`` checks have passed.
        clock_obstacle: why it has given up skipping idle time, or "".
        has_swallowed_assertion: whether an assertion has failed inside an action.
        outcome: what it has done to the state, if that was read.
        check: whether the test has objected to the result of its actions. An exception counts as
            an objection if the test has queried the application since its last action.
            A pass is ``unclear`` if it may rest on what an action has read in another attempt.
    """

    finished: Finished
    times: AttemptTimes = AttemptTimes()  # noqa: RUF009 - immutable
    actions: Sequence[ActionKind] = ()
    all_calls: Sequence[Observed] = ()
    calls: Sequence[Observed] = ()
    startup_calls: Sequence[Observed] = ()
    early_calls: Sequence[Observed] = ()
    trailing_calls: Sequence[Observed] = ()
    paused_calls: Sequence[Observed] = ()
    choices: Sequence[RaceChoice] = ()
    bypasses: Collection[Bypass] = ()
    passive_calls: Collection[Name] = ()
    killed: Collection[str] = ()
    test_s: float = 0.0
    checks: int = 0
    clock_obstacle: str = ""
    has_tracer: bool = False
    has_swallowed_assertion: bool = False
    is_inspected: bool = True
    is_settled: bool = True
    outcome: AttemptOutcome | None = None
    check: CheckResult = "passed"
    limits: Collection[str] = ()
    obstacle: str = ""

    @classmethod
    def of(cls, attempt: SweepAttempt, finished: Finished) -> AttemptTrace:
        traffic = attempt.traffic
        errors = (op.error or "" for op in attempt.history.ops if op.f == ACT)
        return cls(
            finished=finished,
            times=_times_of(attempt),
            actions=attempt.actions,
            all_calls=traffic.all_calls,
            calls=traffic.calls,
            startup_calls=traffic.startup_calls,
            early_calls=traffic.early_calls,
            trailing_calls=attempt.study.trailing_calls,
            paused_calls=attempt.study.paused_calls,
            choices=attempt.router.choices,
            bypasses=attempt.bypasses,
            passive_calls=attempt.passivity.violations,
            killed=attempt.programs.killed,
            test_s=(attempt.traffic.time_ns() - attempt.ready_ns) / 1e9,
            checks=traffic.stage,
            clock_obstacle=attempt.waits.obstacle or attempt.application.clock.obstacle,
            has_tracer=attempt.has_tracer,
            has_swallowed_assertion=any(error.startswith("AssertionError") for error in errors),
            is_inspected=bool(traffic.stage or traffic.is_inspected),
            is_settled=attempt.quiet.is_settled,
            outcome=_outcome_of(attempt, finished),
            check=_check_result(attempt),
            limits=attempt.faults.limits,
            obstacle=attempt.router.obstacle,
        )

    @property
    def schedule(self) -> AttemptSchedule:
        return self.finished.schedule

    @property
    def is_parallel(self) -> bool:
        return self.finished.record.is_parallel

    @property
    def result(self) -> AttemptResult | None:
        return self.finished.record.result

    @property
    def swept_calls(self) -> Sequence[Observed]:
        """The calls of the startup if a fault was to strike it, or else those of the test."""
        return self.startup_calls if self.schedule.is_startup else self.calls

    @property
    def prelude(self) -> list[Observed]:
        """The calls between the startup and the first action."""
        return [call for call in self.early_calls if not (call.before or call.after)]


def _times_of(attempt: SweepAttempt) -> AttemptTimes:
    actions = [op for op in attempt.history.ops if op.f == ACT]
    checks = [op for op in attempt.history.ops if op.f == CHECK]
    invoked_ns = sum(op.time_ns for op in checks if op.type == "invoke")
    completed_ns = sum(op.time_ns for op in checks if op.type != "invoke")
    return AttemptTimes(
        launched_ns=attempt.launched_ns,
        ready_ns=attempt.ready_ns,
        acted_ns=actions[0].time_ns if actions else attempt.ended_ns,
        ended_ns=attempt.ended_ns,
        checking_ns=completed_ns - invoked_ns,
        gaps_s=attempt.study.gaps_s,
    )


def _outcome_of(attempt: SweepAttempt, finished: Finished) -> AttemptOutcome | None:
    if attempt.observer.change is None:
        return None
    has_exit = any(op.f == EXITED for op in attempt.history.ops)
    return AttemptOutcome(
        finished=finished,
        acknowledged=attempt.history.acknowledged,
        change=attempt.observer.change,
        idle=attempt.observer.idle,
        drift=attempt.observer.drift,
        is_late=attempt.observer.read_s > attempt.traffic.armed_s + SHORT_HORIZON_S,
        has_restart=has_exit
        or bool(attempt.programs.killed or attempt.faults.servers.restarted),
        is_serial=all(
            choice.previous in ("", choice.chosen) for choice in attempt.router.choices
        ),
        outputs=attempt.observer.outputs,
    )


def _check_result(attempt: SweepAttempt) -> CheckResult:
    endings = {op.type for op in attempt.history.ops if op.f == CHECK}
    if "fail" in endings or ("info" in endings and attempt.traffic.is_inspected):
        return "failed"
    is_stale = attempt.has_used_replayed_value and attempt.traffic.habits.reads_own_write
    return "unclear" if "info" in endings or is_stale else "passed"
