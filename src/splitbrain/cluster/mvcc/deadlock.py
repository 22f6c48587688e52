"""The wait-for graph of the whole cluster: a wait that would close a cycle is refused.

One store is the detector, the leader of the region that holds the empty key; see ``store.deadlocks``.
The others report each wait for a pessimistic lock to it.  The graph is in that store's memory, and it
does not find every deadlock: a new detector begins with an empty graph, and edges expire, since the
message that a wait is over may be lost.  An undetected deadlock ends when one of the waits times out.

    >>> graph = WaitGraph(ttl_ms=1000)
    >>> graph.detect(WaitForEntry(1, 2, b"b"), now_ms=0)
    >>> graph.detect(WaitForEntry(2, 3, b"c"), now_ms=0)
    >>> found = graph.detect(WaitForEntry(3, 1, b"a"), now_ms=500)
    >>> found.lock_ts, [(edge.txn, edge.wait_for_txn) for edge in found.wait_chain]
    (1, [(1, 2), (2, 3), (3, 1)])
    >>> graph.detect(WaitForEntry(3, 1, b"a"), now_ms=2000)     # the others have expired
"""

from __future__ import annotations

from splitbrain.cluster.messages.key_errors import Deadlock, WaitForEntry
from splitbrain.cluster.mvcc import places
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.mvcc.view import WAIT_LIMIT_MS

TTL_MS = WAIT_LIMIT_MS
"""How long an edge counts after its last report: no wait is longer."""


def key_hash(key: bytes) -> int:
    """A hash of a key, the same in every process (FNV-1a, 64 bits, of the encoded key)."""
    value = 0xCBF29CE484222325
    for byte in encode_key(key):
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return value


class WaitGraph:
    """Edges between transactions, each with the key of the lock and the time at which it expires.

    ``now_ms`` is the time by any clock that does not go back, the same clock in all calls.
    """

    def __init__(self, ttl_ms: int = TTL_MS) -> None:
        self._ttl_ms = ttl_ms
        self._edges: dict[int, dict[tuple[int, bytes], int]] = {}

    def __len__(self) -> int:
        return sum(len(edges) for edges in self._edges.values())

    def detect(self, wait: WaitForEntry, now_ms: int) -> Deadlock | None:
        """Add ``wait``; if it would close a cycle, refuse it, and return the cycle.

        ``wait_chain`` begins at the transaction that holds the lock, and ends with ``wait``.
        ``deadlock_key_hash`` belongs to the key for which the last but one edge waits: the victim has
        locked it.  The time is linear in the number of edges that are reached.
        """
        chain = self._path(wait.wait_for_txn, wait.txn, now_ms)
        if chain is not None:
            places.DEADLOCK.reached()
            return Deadlock(
                lock_ts=wait.wait_for_txn,
                lock_key=wait.key,
                deadlock_key_hash=key_hash(chain[-1].key if chain else wait.key),
                wait_chain=(*chain, wait),
            )
        edges = self._edges.setdefault(wait.txn, {})
        edges[wait.wait_for_txn, wait.key] = now_ms + self._ttl_ms
        return None

    def _path(self, start: int, goal: int, now_ms: int) -> list[WaitForEntry] | None:
        """The shortest path of live edges from ``start`` to ``goal``; None: there is none."""
        edge_to: dict[int, WaitForEntry | None] = {start: None}
        frontier = [start]
        while frontier and goal not in edge_to:
            next_frontier = []
            for txn in frontier:
                for holder, key in self._live_edges(txn, now_ms):
                    if holder not in edge_to:
                        edge_to[holder] = WaitForEntry(txn, holder, key)
                        next_frontier.append(holder)
            frontier = next_frontier
        if goal not in edge_to:
            return None
        chain: list[WaitForEntry] = []
        edge = edge_to[goal]
        while edge is not None:
            chain.insert(0, edge)
            edge = edge_to[edge.txn]
        return chain

    def _live_edges(self, txn: int, now_ms: int) -> list[tuple[int, bytes]]:
        """The transactions and keys that ``txn`` waits for; expired edges are removed."""
        edges = self._edges.get(txn)
        if edges is None:
            return []
        for edge in [edge for edge, expires_ms in edges.items() if expires_ms <= now_ms]:
            del edges[edge]
        if not edges:
            del self._edges[txn]
        return list(edges)

    def remove_wait(self, wait: WaitForEntry) -> None:
        """Remove a wait that was granted, refused or has timed out."""
        edges = self._edges.get(wait.txn, {})
        edges.pop((wait.wait_for_txn, wait.key), None)
        if not edges:
            self._edges.pop(wait.txn, None)

    def remove_txn(self, txn: int) -> None:
        """Remove all waits of a transaction that has ended."""
        self._edges.pop(txn, None)

    def expire(self, now_ms: int) -> None:
        """Remove all expired edges, so that the graph stays small."""
        for txn in list(self._edges):
            self._live_edges(txn, now_ms)
