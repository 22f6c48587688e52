"""Released names of checkers that the checkers no longer use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from splitbrain.checkers.linearizable.prepare import Calls
from splitbrain.checkers.staleness import ReadAges, StaleRead
from splitbrain.checkers.transactions.transactions import Transaction
from splitbrain.history.history import History

if TYPE_CHECKING:
    import networkx as nx

READS = ("get", "lock", "scan")
"""The kinds of steps of a transaction that read."""


def stale_reads(key: Any, part: History, history: History) -> Sequence[StaleRead]:
    """The stale reads of one key's part of a history, by invocation."""
    reads = ReadAges()
    reads.add_key(key, part)
    return reads.stale


def who(txn: Transaction) -> str:
    """The name of a transaction in messages."""
    return txn.name


def real_time_order(calls: Calls) -> nx.DiGraph[int]:
    """The real-time order: an edge from each call to those that began after its end, by number."""
    import networkx as nx  # which takes long to load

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
