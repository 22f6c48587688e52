"""Deadlock detection. Every store reports its lock waits, and one store acts as the detector.

The detector is the store that leads the region containing the *empty* key. A store without a
replica of that region looks up its leader in PD. A lock wait starts immediately and is reported to
the detector, which replies only if the wait closes a cycle. That wait is then rejected, so the
victim is the transaction that closed the cycle.

    n2 --WaitBegan 1 -> 2--> n1                     n1 leads the region of the empty key
    n3 --WaitBegan 2 -> 1--> n1
    n3 <--DeadlockFound----- n1                     transaction 2 is rejected
    n3 --WaitOver 2 -> 1---> n1

The wait-for graph is kept in the leader's memory, for one term only. The next leader starts with an
empty graph, and a store that is not the leader ignores reports. A cycle can therefore be missed if
reports are lost. Its waits then time out, and are reported again when the transactions retry.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from splitbrain.cluster.messages.key_errors import Deadlock, WaitForEntry
from splitbrain.cluster.messages.peers import DeadlockFound, WaitBegan, WaitOver
from splitbrain.cluster.mvcc import coverage
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.mvcc.view import WAIT_LIMIT_MS
from splitbrain.env import Env

# -- the wait-for graph ------------------------------------------------------------------------


TTL_MS = WAIT_LIMIT_MS
"""How long an edge is valid after its last report. No wait lasts longer than this."""


def key_hash(key: bytes) -> int:
    """Return a hash of the encoded key that is stable across processes (64-bit FNV-1a)."""
    value = 0xCBF29CE484222325
    for byte in encode_key(key):
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return value


class WaitGraph:
    """A wait-for graph of transactions. Each edge has the key of the lock and an expiry time.

    Edges expire because the message that ends a wait may be lost. ``now_ms`` can come from any
    monotonic clock, as long as all calls use the same one.

    >>> graph = WaitGraph(ttl_ms=1000)
    >>> graph.detect(WaitForEntry(1, 2, b"b"), now_ms=0)
    >>> graph.detect(WaitForEntry(2, 3, b"c"), now_ms=0)
    >>> found = graph.detect(WaitForEntry(3, 1, b"a"), now_ms=500)
    >>> found.lock_ts, [(edge.txn, edge.wait_for_txn) for edge in found.wait_chain]
    (1, [(1, 2), (2, 3), (3, 1)])
    >>> graph.detect(WaitForEntry(3, 1, b"a"), now_ms=2000)     # the others have expired
    """

    def __init__(self, ttl_ms: int = TTL_MS) -> None:
        self._ttl_ms = ttl_ms
        self._edges: dict[int, dict[tuple[int, bytes], int]] = {}

    def __len__(self) -> int:
        return sum(len(edges) for edges in self._edges.values())

    def detect(self, wait: WaitForEntry, now_ms: int) -> Deadlock | None:
        """Add ``wait`` to the graph or, if it would close a cycle, return the cycle instead.

        ``wait_chain`` starts at the transaction that holds the lock, and ends with ``wait``.
        ``deadlock_key_hash`` is the hash of the second-to-last edge's key, which the victim has
        locked. The running time is linear in the number of reachable edges.
        """
        chain = self._path(wait.wait_for_txn, wait.txn, now_ms)
        if chain is not None:
            coverage.DEADLOCK.reached()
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
        """Return the shortest path of unexpired edges from ``start`` to ``goal``, if any."""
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
        """Return the (transaction, key) pairs that ``txn`` waits for, removing expired edges."""
        edges = self._edges.get(txn)
        if edges is None:
            return []
        for edge in [edge for edge, expires_ms in edges.items() if expires_ms <= now_ms]:
            del edges[edge]
        if not edges:
            del self._edges[txn]
        return list(edges)

    def remove_wait(self, wait: WaitForEntry) -> None:
        """Remove a wait that was granted, was rejected or timed out."""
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


# -- the detector ------------------------------------------------------------------------------


WAIT_MESSAGES = (WaitBegan, WaitOver, DeadlockFound)

Reject = Callable[[Deadlock], None]


class Detector(NamedTuple):
    """The store that detects deadlocks. ``node`` is empty if it is unknown.

    ``term`` is the (region id, term) if this store is the detector, and None otherwise.
    """

    node: str = ""
    term: tuple[int, int] | None = None


class Deadlocks:
    """The lock waits of one store's peers and, on the detector, the wait-for graph.

    ``find_detector`` returns the last known detector.
    """

    def __init__(self, env: Env, find_detector: Callable[[], Detector]) -> None:
        self._clock = env.clock
        self._send = env.transport.send
        self._find_detector = find_detector
        self._waits: dict[WaitForEntry, list[Reject]] = {}
        self._graph = WaitGraph()
        self._term: tuple[int, int] | None = None

    def __len__(self) -> int:
        return len(self._waits)

    # -- local waits -------------------------------------------------------------------------------

    def begin(self, wait: WaitForEntry, refuse: Reject) -> None:
        """Register a wait. If it closes a cycle, the callback is called, possibly immediately.

        ``end`` must be called when the wait ends, including from the callback.
        """
        self._waits.setdefault(wait, []).append(refuse)
        detector = self._detector()
        if detector.term is not None:
            deadlock = self._graph.detect(wait, self._now_ms())
            if deadlock is not None:
                refuse(deadlock)
        elif detector.node:
            self._send(detector.node, WaitBegan(wait))

    def end(self, wait: WaitForEntry, refuse: Reject) -> None:
        """Unregister a wait."""
        callbacks = self._waits[wait]
        callbacks.remove(refuse)
        if callbacks:
            return  # a duplicate of the request is still waiting
        del self._waits[wait]
        detector = self._detector()
        if detector.term is not None:
            self._graph.remove_wait(wait)
        elif detector.node:
            self._send(detector.node, WaitOver(wait))

    # -- messages ----------------------------------------------------------------------------------

    def on_message(self, sender: str, message: Any) -> None:
        if isinstance(message, DeadlockFound):
            last_wait = message.deadlock.wait_chain[-1]
            for refuse in list(self._waits.get(last_wait, ())):
                refuse(message.deadlock)
        elif self._detector().term is None:
            return  # this store is not the current detector
        elif isinstance(message, WaitOver):
            self._graph.remove_wait(message.wait)
        else:
            deadlock = self._graph.detect(message.wait, self._now_ms())
            if deadlock is not None:
                self._send(sender, DeadlockFound(deadlock))

    def _detector(self) -> Detector:
        """Return the detector, and reset the graph if the term has changed."""
        detector = self._find_detector()
        if detector.term != self._term:
            self._term, self._graph = detector.term, WaitGraph()
        self._graph.expire(self._now_ms())
        return detector

    def _now_ms(self) -> int:
        return self._clock.monotonic_ns() // 1_000_000
