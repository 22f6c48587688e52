"""Detect a node that served the test's table and later reports that the table does not exist.

Such a node has lost all of the table's data, because the test never drops the table before it ends.
Clients report a missing table with the error code ``no-such-table``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import anomaly_from_steps, result, step
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

LOST_TABLE: Final = "lost-table"
NO_SUCH_TABLE: Final = "no-such-table"


class LostTableChecker:
    """Every node that served the test's table still has it."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        return result(LOST_TABLE, list(_anomalies(history)), {}, "no table was lost")


def misses_table(history: History) -> bool:
    """Return whether any operation failed because the table was missing."""
    return any(_misses_table(op) for op in history)


def _misses_table(op: Op) -> bool:
    return op.type == "fail" and (op.error or "").partition(":")[0] == NO_SUCH_TABLE


def _anomalies(history: History) -> Iterator[Anomaly]:
    """Yield an anomaly for each node that lost the table."""
    last_success: dict[str | None, Op] = {}
    # A replica may get the table late, so a success counts only for operations that begin after it.
    preceding: dict[int, Op | None] = {}
    for op in history:
        if op.type == "invoke":
            preceding[op.process] = last_success.get(op.node)
        elif op.type == "ok" and op.process != NEMESIS:
            last_success[op.node] = op
        elif _misses_table(op) and (last := preceding.get(op.process)):
            if last_success.pop(op.node, None) is None:
                continue  # this loss has been reported
            node = op.node or "the system"
            detail = (op.error or "").partition(": ")[2]
            steps = [
                step(
                    last,
                    f"{node} still had the test's table, because an operation of process "
                    f"{last.process} succeeded there",
                ),
                step(op, f"{node} reported that the table no longer exists: {detail}"),
            ]
            yield anomaly_from_steps(LOST_TABLE, steps, last, op)


CHECKERS = {LOST_TABLE: LostTableChecker}
