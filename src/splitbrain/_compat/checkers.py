"""Released names from the checker modules that the checkers no longer use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from splitbrain.checkers.linearizable.prepare import Calls
from splitbrain.checkers.transactions.transactions import Transaction
from splitbrain.checkers.workloads.staleness import ReadAges, StaleRead
from splitbrain.history.history import History

if TYPE_CHECKING:
    import networkx as nx

READS = ("get", "lock", "scan")
"""The kinds of transaction steps that read."""


def stale_reads(key: Any, part: History, history: History) -> Sequence[StaleRead]:
    """Return the stale reads in one key's subhistory, in invocation order."""
    reads = ReadAges()
    reads.add_key(key, part)
    return reads.stale


def who(txn: Transaction) -> str:
    """Return the name that messages use for a transaction."""
    return txn.name


def real_time_order(calls: Calls) -> nx.DiGraph[int]:
    """Return a graph of call numbers, with an edge from A to B if A ended before B began."""
    import networkx as nx  # slow to import

    graph: nx.DiGraph[int] = nx.DiGraph()
    graph.add_nodes_from(call.number for call in calls)
    pairs = (
        (earlier.number, later.number)
        for earlier in calls
        for later in calls
        if earlier.end < later.begin
    )
    graph.add_edges_from(pairs)
    return graph
