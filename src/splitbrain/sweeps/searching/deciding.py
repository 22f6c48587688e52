"""Makes the attempts of one schedule alone, until they have decided it.

An attempt that ends with an error, or whose fault misses its call, has shown nothing about that
fault. It is retried a limited number of times. ``next_move`` determines what follows each attempt.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

from splitbrain.checkers.runs.attempts import TOO_EARLY
from splitbrain.results.sweeps import AttemptResult
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.planning import decisions
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.planning.ledger import CallLedger
from splitbrain.sweeps.searching.failures import FailureExaminer, Repetitions
from splitbrain.sweeps.searching.long_recording import record_long
from splitbrain.sweeps.searching.trials import Attempts, SweepTrials

_TRIES: Final = 3
_SPARE: Final = 1.2
"""A recovery does not always take equally long."""
_TRIES_AT_RARE_WRITE: Final = 15
"""Telemetry may sample only some requests. The verdict is unknown if all tries miss."""


class Move(Enum):
    """What follows an attempt. After the first four, the schedule is still undecided."""

    STOP_PRELOADING = auto()
    WAIT_LONGER = auto()
    RETRY = auto()
    TRY_SUBSTITUTES = auto()
    ACCEPT_PASS = auto()
    CONFIRM_FAILURE = auto()
    EXCUSE_DEFERRED_CALL = auto()
    RECORD_DOUBT = auto()
    SPARE_SERVER = auto()
    EXAMINE_ERROR = auto()
    RECORD_MISS = auto()


class Situation(NamedTuple):
    """The facts about the latest attempt of a schedule.

    Attributes:
        is_preloaded_recording: whether preloaded libraries may have broken an attempt without faults.
        is_excused: whether a deferred call explains its miss, and all substitutes have passed.
        has_substitutes: whether other schedules must still be tried in its place (see ``timers``).
        is_obstructed: whether the test prevents its kind of fault at that server.
        is_too_early: whether time, and no bug, may have caused its failure.
        is_unproven: whether a longer recording could rule that out.
    """

    result: AttemptResult | None
    retries_left: int
    is_preloaded_recording: bool
    is_excused: bool
    has_substitutes: bool
    is_obstructed: bool
    is_too_early: bool
    is_unproven: bool


def next_move(situation: Situation) -> Move:
    """Return the move of the first rule that applies."""
    rules = (
        (situation.result == "passed", Move.ACCEPT_PASS),
        (situation.is_preloaded_recording, Move.STOP_PRELOADING),
        (situation.result == "failed", Move.CONFIRM_FAILURE),
        (situation.is_unproven, Move.WAIT_LONGER),
        (situation.is_too_early, Move.RECORD_DOUBT),
        (situation.is_excused, Move.EXCUSE_DEFERRED_CALL),
        (situation.retries_left > 0, Move.RETRY),
        (situation.has_substitutes, Move.TRY_SUBSTITUTES),
        (situation.is_obstructed, Move.SPARE_SERVER),
        (situation.result == "error", Move.EXAMINE_ERROR),
    )
    return next((move for applies, move in rules if applies), Move.RECORD_MISS)


def retries(result: AttemptResult | None, request: NextAttempt, ledger: CallLedger) -> int:
    """Return how often an attempt with this result may be retried.

    An idle call, or one that has been seen only after a fault, gets fewer chances to recur.
    """
    schedule = request.schedule
    if result == "missed":
        targets = ledger.targets_of(schedule)
        if any(decisions.is_rare(entry) for entry in targets):
            return _TRIES_AT_RARE_WRITE - 1
        is_idle = bool(targets) and all(entry.call.is_idle for entry in targets)
        return 1 if is_idle or len(schedule.steps) > 1 else _TRIES - 1
    return 1 if result == "error" and request.purpose != "recording" else 0


def decide(
    trials: SweepTrials, request: NextAttempt, *, earlier_misses: int = 0
) -> Attempts[AttemptTrace | None]:
    """Make an attempt, with any retries, substitutes and confirmations. Return it if it has passed.

    Args:
        earlier_misses: how many parallel attempts have missed its call. They count only if the call
            is absent from some attempts anyway.
    """
    undecided = [_Tries(trials, request, earlier_misses)]
    while True:
        tries = undecided[-1]
        if not tries.has_begun:
            yield from tries.begin()
        match move := next_move(tries.situation()):
            case Move.STOP_PRELOADING:
                trials.may_preload = False
                yield from tries.begin()
            case Move.WAIT_LONGER:
                yield from tries.wait_longer()
            case Move.RETRY:
                yield from tries.retry()
            case Move.TRY_SUBSTITUTES:
                undecided += reversed(tries.take_substitutes())
            case _:
                passed = yield from undecided.pop().conclude(move)
                if not undecided:
                    return passed
                if trials.findings.failure is not None:  # a substitute has failed
                    return None


def reexamine(
    trials: SweepTrials, request: NextAttempt, failure: Finished
) -> Attempts[AttemptTrace | None]:
    """Decide a schedule that has failed in a batch, even if the time has run out.

    It gets as many chances to fail again as in a confirmation.
    """
    repetitions = Repetitions.of(request.schedule, trials.plan.ledger)
    while not repetitions.is_finished:
        trials.unconfirmed = failure
        repetitions.add((yield request))
        trials.unconfirmed = None
        trials.collect(repetitions.last)
    if repetitions.has_recurred:
        return (yield from FailureExaminer(trials).confirm(request, repetitions.last))
    if not failure.record.is_parallel:  # load cannot explain it
        trials.findings.doubts.append(("unconfirmed", failure))
        return None
    if repetitions.passed is None:
        return (yield from decide(trials, request))
    trials.record_pass(repetitions.passed, had_error=False)
    return repetitions.passed


class _Tries:
    """The attempts of one schedule."""

    _latest: AttemptTrace

    def __init__(
        self, trials: SweepTrials, request: NextAttempt, earlier_misses: int = 0
    ) -> None:
        self._trials = trials
        self._request = request
        self._earlier_misses = earlier_misses
        self._retries_left = 0
        self._had_error = False
        self._has_taken_substitutes = False
        self._has_waited_longer = False
        self.has_begun = False

    def begin(self) -> Attempts[None]:
        """Make the first attempt, whose result determines the number of retries."""
        ledger = self._trials.plan.ledger
        self.has_begun = True
        self._latest = yield from self._trials.make(self._request)
        result = self._latest.result
        self._had_error = result == "error"
        if self._is_obstructed():
            return
        self._retries_left = retries(result, self._request, ledger)
        targets = ledger.targets_of(self._request.schedule)
        if result == "missed" and targets and all(entry.is_optional for entry in targets):
            self._retries_left -= self._earlier_misses

    def retry(self) -> Attempts[None]:
        self._retries_left -= 1
        self._latest = yield from self._trials.make(self._request._replace(purpose="retry"))

    def wait_longer(self) -> Attempts[None]:
        """Repeat the attempt, once a recording has waited as long as it did."""
        self._has_waited_longer = True
        if (yield from record_long(self._trials, _SPARE * self._latest.finished.unproven_s)):
            yield from self.begin()

    def take_substitutes(self) -> list[_Tries]:
        self._has_taken_substitutes = True
        schedules = self._trials.substitutes(self._latest)
        return [_Tries(self._trials, NextAttempt(schedule, "retry")) for schedule in schedules]

    def situation(self) -> Situation:
        trials, latest = self._trials, self._latest
        is_preloaded = trials.may_preload and trials.first_calls is not None
        return Situation(
            result=latest.result,
            retries_left=self._retries_left,
            is_preloaded_recording=is_preloaded and self._request.purpose == "recording",
            is_excused=trials.is_excused(latest),
            has_substitutes=bool(trials.substitutes(latest))
            and not self._has_taken_substitutes,
            is_obstructed=self._is_obstructed(),
            is_too_early=latest.finished.doubt is not None,
            is_unproven=bool(latest.finished.unproven_s) and not self._has_waited_longer,
        )

    def _is_obstructed(self) -> bool:
        is_undecided = self._latest.result in ("error", "missed")
        return is_undecided and bool(self._latest.obstacle) and self._trials.only is None

    def conclude(self, move: Move) -> Attempts[AttemptTrace | None]:
        """Make a move that decides the schedule. Return the attempt that has passed, if any."""
        trials, latest = self._trials, self._latest
        match move:
            case Move.ACCEPT_PASS:
                trials.record_pass(latest, had_error=self._had_error)
                return latest
            case Move.CONFIRM_FAILURE:
                return (yield from FailureExaminer(trials).confirm(self._request, latest))
            case Move.EXAMINE_ERROR:
                return (yield from FailureExaminer(trials).examine_error(self._request, latest))
            case Move.EXCUSE_DEFERRED_CALL:
                trials.record_deferral(latest)
            case Move.RECORD_DOUBT:
                trials.findings.doubts.append((TOO_EARLY, latest.finished))
            case Move.SPARE_SERVER:
                (step,) = latest.schedule.steps
                trials.plan.withdraw_at_server(step)
                trials.findings.spared[step.fault, step.point.name.callee] = latest.obstacle
            case Move.RECORD_MISS:
                trials.record_miss(latest.finished)
        return None
