"""Report violations of a simulated system's own invariants, such as one leader per term.

The harness records the first violation of each invariant as a nemesis event with f
``invariant-broken``, type info, and the value {"invariant": name, "text": sentence, "nodes":
[names]}.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import step
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import INVALID, VALID, Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

BROKEN: Final = "invariant-broken"


class InvariantChecker:
    """The simulator detected no invariant violation."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        anomalies = tuple(
            _anomaly(op) for op in history if op.process == NEMESIS and op.f == BROKEN
        )
        if not anomalies:
            return Result(verdict=VALID, summary="no invariant was violated")
        return Result(verdict=INVALID, summary=anomalies[0].explanation, anomalies=anomalies)


def breaks_invariants(history: History) -> bool:
    """Return whether the history records an invariant violation.  Most systems declare none."""
    return any(op.f == BROKEN for op in history if op.process == NEMESIS)


def _anomaly(op: Op) -> Anomaly:
    value = value_of(op)
    nodes = " and ".join(map(str, value["nodes"]))
    return Anomaly(
        kind=str(value["invariant"]),
        explanation=f"{value['text']} ({nodes}). This was detected at {when(op)}",
        ops=(op.index,),
        steps=(step(op, f"{value['text']} ({nodes})"),),
    )
