"""``messages``: count the messages between nodes per operation.  The verdict is always valid.

At the end of a run, the harness records the system's counters in the event ``probes``.  A run that
kills nodes has no such event.  Messages to services are included, but messages from and to clients
are not.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import VALID, Result
from splitbrain.history.excerpt import operation_count
from splitbrain.history.history import History

BETWEEN_NODES: Final = "messages-between-nodes"
WITH_CLIENTS: Final = "messages-with-clients"


@declare_scope("excerpt", prefixes=True)
class MessagesChecker:
    """Counts the messages between nodes per operation."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        counts = next((op.value for op in reversed(history) if op.f == "probes"), None) or {}
        between_nodes = counts.get(BETWEEN_NODES)
        invocations = operation_count(history)
        if between_nodes is None or not invocations:
            return Result(verdict=VALID, summary="messages were not counted")
        per_operation = round(between_nodes / invocations, 2)
        return Result(
            verdict=VALID,
            summary=f"{between_nodes:,} messages between nodes, {per_operation:g} per operation",
            stats={
                "between_nodes": between_nodes,
                "with_clients": counts.get(WITH_CLIENTS, 0),
                "per_operation": per_operation,
            },
        )


CHECKERS = {"messages": MessagesChecker}
