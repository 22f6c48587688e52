"""Searches for a linearization of one object's calls, with the engines for registers."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.engines import decide
from splitbrain.checkers.linearizable.explain import explain
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.prepare import Calls, Outcome
from splitbrain.checkers.observations import all_of, explained
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import INVALID, UNKNOWN, Anomaly, Observation
from splitbrain.checkers.workloads.read_after_write import RegisterCalls
from splitbrain.history.history import History

_MODEL: Final = make_model("cas-register")
_OBJECT_SHARE: Final = 1 / 3
"""The fraction of the remaining time that one object may use."""
_EXPLAINED_MAX: Final = 3
_EXPLAIN_S: Final = 0.5
"""The CPU time for each of the first explanations. The others get none, and are less specific."""


class ObjectSearch:
    """Shares a budget among the objects, and counts those that remain undecided."""

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self._searches = self._undecided = self._explained = 0

    def violation(self, calls: Calls) -> Outcome | None:
        """Return the engine's outcome if the calls are certainly not linearizable."""
        share = self._budget.part(self._budget.remaining_s() * _OBJECT_SHARE)
        outcome = decide(calls, _MODEL, "auto", share)
        self._searches += 1
        if outcome.verdict == UNKNOWN:
            self._undecided += 1
        return outcome if outcome.verdict == INVALID else None

    def anomaly(
        self, register: RegisterCalls, calls: Calls, outcome: Outcome, kind: str = ""
    ) -> Anomaly:
        """Explain a violation in the terms of the object store."""
        self._explained += 1
        effort = self._budget.effort(_EXPLAIN_S if self._explained <= _EXPLAINED_MAX else 0.0)
        general = explain(
            register.key, History(), calls, _MODEL, outcome, effort, pictured=False
        )
        shown = [call for call in register.calls if call.begin in general.ops]
        conclusion = "no order of the requests explains these results"
        anomaly = register.anomaly(kind or general.kind, shown, conclusion)
        return anomaly if kind else replace(anomaly, write_outcome=general.write_outcome)

    def observation(self) -> Observation:
        decided = all_of(
            "objects", self._searches, self._undecided, "were not decided", "budget"
        )
        return explained(decided, Statement(exhausted="time"))
