"""What the search needs of a finished attempt. A parallel copy sends this to the sweep."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Literal

from splitbrain.checkers.runs.attempts import ACT, CHECK, EXITED
from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.results.sweeps import AttemptResult
from splitbrain.sweeps.applications.application import Bypass
from splitbrain.sweeps.attempts.attempt import SweepAttempt
from splitbrain.sweeps.calls import AttemptSchedule, Observed, RaceChoice
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.states.leads import AttemptOutcome

CheckResult = Literal["passed", "failed", "unclear"]


@dataclass(kw_only=True)
class AttemptTrace:
    """``SweepAttempt`` and ``AttemptTraffic`` describe most attributes.

    Attributes:
        swept_calls: the calls of the startup if a fault was to strike it, or else those of the test.
        prelude: the calls between the startup and the first action.
        passive_calls: the calls that passive services have made by themselves.
        killed: the programs that its faults have killed.
        limits: what its faults have left untested.
        test_s: the time from the end of the startup to the end of the attempt.
        has_swallowed_assertion: whether an assertion has failed inside an action.
        outcome: what it has done to the state, if that was read.
        check: whether the test has objected to the result of its actions. An exception counts as
            an objection if the test has queried the application since its last action.
            A pass is ``unclear`` if it may rest on what an action has read in another attempt.
    """

    finished: Finished
    all_calls: Sequence[Observed]
    swept_calls: Sequence[Observed]
    prelude: Sequence[Observed]
    choices: Sequence[RaceChoice]
    bypasses: Collection[Bypass]
    plumbing: int
    passive_calls: Collection[Name]
    killed: Collection[str]
    test_s: float
    has_swallowed_assertion: bool
    is_settled: bool
    outcome: AttemptOutcome | None = None
    check: CheckResult = "passed"
    limits: Collection[str] = ()
    obstacle: str = ""

    @classmethod
    def of(cls, attempt: SweepAttempt, finished: Finished) -> AttemptTrace:
        traffic = attempt.traffic
        errors = (op.error or "" for op in attempt.ops if op.f == ACT)
        return cls(
            finished=finished,
            all_calls=traffic.all_calls,
            swept_calls=traffic.startup_calls if attempt.schedule.is_startup else traffic.calls,
            prelude=[call for call in traffic.early_calls if not (call.before or call.after)],
            choices=attempt.choices,
            bypasses=attempt.bypasses,
            plumbing=attempt.plumbing,
            passive_calls=attempt.passivity.violations,
            killed=attempt.programs.killed,
            test_s=(attempt.time_ns() - attempt.ready_ns) / 1e9,
            has_swallowed_assertion=any(error.startswith("AssertionError") for error in errors),
            is_settled=attempt.quiet.is_settled,
            outcome=_outcome_of(attempt, finished),
            check=_check_result(attempt),
            limits=attempt.faults.limits,
            obstacle=attempt.obstacle,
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


def _outcome_of(attempt: SweepAttempt, finished: Finished) -> AttemptOutcome | None:
    if attempt.observer.change is None:
        return None
    has_exit = any(op.f == EXITED for op in attempt.ops)
    return AttemptOutcome(
        finished=finished,
        acknowledged=attempt.acknowledged,
        change=attempt.observer.change,
        idle=attempt.observer.idle,
        has_restart=has_exit
        or bool(attempt.programs.killed or attempt.faults.servers.restarted),
        is_serial=all(choice.previous in ("", choice.chosen) for choice in attempt.choices),
        outputs=attempt.observer.outputs,
    )


def _check_result(attempt: SweepAttempt) -> CheckResult:
    endings = {op.type for op in attempt.ops if op.f == CHECK}
    if "fail" in endings or ("info" in endings and attempt.traffic.is_inspected):
        return "failed"
    is_stale = attempt.has_used_replayed_value and attempt.traffic.habits.reads_own_write
    return "unclear" if "info" in endings or is_stale else "passed"
