"""Report violations of a system's own invariants, such as one leader per term.

The harness records the first violation of each invariant as a nemesis event with f
``invariant-broken``, type info, and the value {"invariant": name, "text": sentence, "nodes":
[names]}. The end marker lists the assertions of real nodes that could not be read.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.bands import end_marker, value_of
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import require_observed
from splitbrain.checkers.result_text import step
from splitbrain.checkers.statement import ROUTINE
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import INVALID, VALID, Anomaly, Observation, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

BROKEN: Final = "invariant-broken"
DAMAGED: Final = "damaged_assertions"
SKIPPED: Final = "skipped_assertions"


class InvariantChecker:
    """No node violated an invariant."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        anomalies = tuple(
            _anomaly(op) for op in history if op.process == NEMESIS and op.f == BROKEN
        )
        if not anomalies:
            result = Result(
                verdict=VALID, summary="no invariant was violated", statement=ROUTINE
            )
            return require_observed(result, *unread_assertions(history))
        return Result(verdict=INVALID, summary=anomalies[0].explanation, anomalies=anomalies)


def breaks_invariants(history: History) -> bool:
    """Return whether the history records an invariant violation.  Most systems declare none."""
    return any(op.f == BROKEN for op in history if op.process == NEMESIS)


def unread_assertions(history: History) -> list[Observation]:
    """Return the gaps in the nodes' assertions.  Only a damaged file prevents a valid verdict."""
    marker = end_marker(history)
    return [
        Observation(subject="assertions", expected=1, observed=0, problem=text, reason=reason)
        for field, reason in ((DAMAGED, "lost-assertions"), (SKIPPED, None))
        for text in marker.get(field, ())
    ]


def _anomaly(op: Op) -> Anomaly:
    value = value_of(op)
    nodes = " and ".join(map(str, value["nodes"]))
    return Anomaly(
        kind=str(value["invariant"]),
        explanation=f"{value['text']} ({nodes}). This was detected at {when(op)}",
        ops=(op.index,),
        steps=(step(op, f"{value['text']} ({nodes})"),),
    )
