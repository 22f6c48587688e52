"""Decides whether a run may start: not after a signal, and not if it would exceed the deadline."""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.campaigns.drill.plan import Pace, Plan, Turn
from splitbrain.campaigns.drill.run_outcome import RunOutcome
from splitbrain.campaigns.drill.verdicts import DEADLINE, INTERRUPTED


class Gate:
    """Decides before each run, based on the duration of earlier ones."""

    def __init__(
        self,
        plan: Plan,
        *,
        deadline_s: float | None,
        clock: Callable[[], float],
        is_stopped: Callable[[], bool],
    ) -> None:
        self._plan = plan
        self._clock = clock
        self._is_stopped = is_stopped
        self._end_s = None if deadline_s is None else clock() + deadline_s
        self._pace = Pace()
        self._was_interrupted = False

    def why_not(self, turn: Turn) -> str:
        """Why a run must not start; empty if it may."""
        if self._was_interrupted or self._is_stopped():
            return INTERRUPTED
        if self._end_s is not None:
            expected_s = self._pace.expected_s(turn.scenario, self._plan.spec(turn))
            if expected_s > self._end_s - self._clock():
                return DEADLINE
        return ""

    def learn(self, turn: Turn, outcome: RunOutcome) -> None:
        """Record the outcome of a run."""
        self._was_interrupted |= outcome.interrupted
        if outcome.whole:  # the time of a broken run says nothing about others
            self._pace.learn(turn.scenario, self._plan.spec(turn), outcome.run.seconds)
