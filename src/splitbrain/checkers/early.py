"""Finds the anomalies of an unfinished history that no later event can explain."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import compose
from splitbrain.checkers.verdict import Anomaly, Checker
from splitbrain.errors import SplitbrainError
from splitbrain.history.history import History

_FINAL_STATE_CHECKERS: Final = (
    "convergence",
    "counter",
    "durability",
    "everywhere",
    "final-reads",
)
_LIKE_LAG: Final = ("lost-element", "lost-write")
"""If replicas may lag, only the final reads can show these anomalies."""


def early_anomaly(
    checkers: Mapping[str, Checker], history: History, budget: Budget, *, may_lag: bool
) -> Anomaly | None:
    checker = compose({n: it for n, it in checkers.items() if n not in _FINAL_STATE_CHECKERS})
    with suppress(SplitbrainError):  # the final check reports it
        for anomaly in checker.check(history, {}, budget).anomalies:
            if not (may_lag and anomaly.kind in _LIKE_LAG):
                return anomaly
    return None
