"""Finds the anomalies of an unfinished history that no later event can explain.

Only the checkers whose scope includes prefixes take part. Registers are checked incrementally. The
other checkers run again whenever the history has grown by a fifth, which is linear overall.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import compose, is_visible
from splitbrain.checkers.kinds import MAY_BE_LAG, REPLICAS
from splitbrain.checkers.linearizable.ongoing import OngoingCheck
from splitbrain.checkers.scope import scope_of
from splitbrain.checkers.verdict import Anomaly, Checker
from splitbrain.errors import SplitbrainError
from splitbrain.history.excerpt import HistoryExcerpt
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

if TYPE_CHECKING:
    from splitbrain.checkers.workloads.durability import Durability

_PREFIX_GROWTH: Final = 1.2


def prefix_checkers(checkers: Mapping[str, Checker]) -> dict[str, Checker]:
    """Return the checkers that can check an unfinished history."""
    return {name: checker for name, checker in checkers.items() if scope_of(checker).prefixes}


def reads_may_lag(durability: Durability | None) -> bool:
    """Return whether a workload's reads may lag, so that only its final reads can show a loss."""
    return durability is not None and durability.has_stale_reads


def early_anomaly(
    checkers: Mapping[str, Checker], history: History, budget: Budget, *, may_lag: bool
) -> Anomaly | None:
    with suppress(SplitbrainError):  # the final check reports it
        for anomaly in compose(prefix_checkers(checkers)).check(history, {}, budget).anomalies:
            if not (may_lag and anomaly.kind in MAY_BE_LAG):
                return anomaly
    return None


class EarlyCheck:
    """Receives the events of a history in order, and looks for the first violation.

    Args:
        may_lag: whether replicas may lag, so that only the final reads can show a loss.
    """

    def __init__(self, checkers: Mapping[str, Checker], *, may_lag: bool) -> None:
        self._may_lag = may_lag
        self._registers: list[tuple[Checker, OngoingCheck]] = []
        self._others: dict[str, Checker] = {}
        for name, checker in prefix_checkers(checkers).items():
            model = scope_of(checker).registers
            if model is not None:
                self._registers.append((checker, OngoingCheck(model)))
            else:
                self._others[name] = checker
        self._keeps_all = any(
            scope_of(checker).split != "excerpt" for checker in self._others.values()
        )
        self._ops: list[Op] = []
        self._checked_count = 0

    def add(self, ops: Sequence[Op]) -> None:
        for checker, ongoing in self._registers:
            for op in ops:
                if op.process != NEMESIS and op.f != REPLICAS and is_visible(op, checker):
                    ongoing.add(op)
        if self._keeps_all:
            self._ops += ops
        elif self._others:
            self._ops += (op for op in ops if op.process == NEMESIS or op.f == REPLICAS)

    def violation(self, *, is_due: bool = False) -> str | None:
        """Check the new events. Describe the first violation, or return None.

        Args:
            is_due: whether all checkers run, however little the history has grown.
        """
        for _, ongoing in self._registers:
            if (key := ongoing.broken_key()) is not None:
                return f"{key} is not linearizable"
        growth = 1 if is_due else _PREFIX_GROWTH
        if len(self._ops) <= growth * self._checked_count:
            return None
        self._checked_count = len(self._ops)
        history = History(self._ops) if self._keeps_all else HistoryExcerpt(self._ops)
        anomaly = early_anomaly(self._others, history, Budget(), may_lag=self._may_lag)
        return None if anomaly is None else f"the history has an anomaly ({anomaly.kind})"

    def forget_history(self) -> None:
        """Continue only with the incremental checks, whose memory is bounded."""
        self._ops = []
        self._others = {}
        self._keeps_all = False
