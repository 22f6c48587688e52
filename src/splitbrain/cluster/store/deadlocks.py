"""Deadlock detection on one store: it reports its lock waits, and may be the detector.

The detector is the store that leads the region with the EMPTY key; a store without a replica of that
region asks PD for its leader.  A wait for a lock begins at once and is reported to the detector, which
replies only if the wait closes a cycle.  Then this wait is refused: the victim is the transaction that
closed the cycle.

    n2 --WaitBegan 1 -> 2--> n1                     n1 leads the region of the empty key
    n3 --WaitBegan 2 -> 1--> n1
    n3 <--DeadlockFound----- n1                     2 is refused
    n3 --WaitOver 2 -> 1---> n1

The wait-for graph is in the leader's memory and belongs to one term: the next leader starts with an
empty one, and a store that does not lead ignores reports.  So a cycle can be missed when reports
are lost.  Its waits then time out, and a transaction that requests the lock again reports its wait
again.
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

    Edges expire, because the message that a wait is over may be lost.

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
        """Add ``wait``; if it would close a cycle, refuse it, and return the cycle.

        ``wait_chain`` begins at the transaction that holds the lock, and ends with ``wait``.
        ``deadlock_key_hash`` belongs to the key for which the last but one edge waits: the victim has
        locked it.  The time is linear in the number of edges that are reached.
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


# -- the detector ------------------------------------------------------------------------------


WAIT_MESSAGES = (WaitBegan, WaitOver, DeadlockFound)

Refuse = Callable[[Deadlock], None]


class Detector(NamedTuple):
    """The store that detects deadlocks: ``node``, or empty if it is unknown.

    ``term``: the region and its term, if the detector is this store.
    """

    node: str = ""
    term: tuple[int, int] | None = None


class Deadlocks:
    """The lock waits of one store's peers, and the wait-for graph if it is the detector.

    ``find_detector`` returns the detector, as far as this store knows it.
    """

    def __init__(self, env: Env, find_detector: Callable[[], Detector]) -> None:
        self._clock = env.clock
        self._send = env.transport.send
        self._find_detector = find_detector
        self._waits: dict[WaitForEntry, list[Refuse]] = {}
        self._graph = WaitGraph()
        self._term: tuple[int, int] | None = None

    def __len__(self) -> int:
        return len(self._waits)

    # -- waits of this store -----------------------------------------------------------------------

    def begin(self, wait: WaitForEntry, refuse: Refuse) -> None:
        """A wait begins; ``refuse`` is called, perhaps at once, if it closes a cycle.

        When the wait ends, ``end`` must be called, also by ``refuse``.
        """
        self._waits.setdefault(wait, []).append(refuse)
        detector = self._detector()
        if detector.term is not None:
            deadlock = self._graph.detect(wait, self._now_ms())
            if deadlock is not None:
                refuse(deadlock)
        elif detector.node:
            self._send(detector.node, WaitBegan(wait))

    def end(self, wait: WaitForEntry, refuse: Refuse) -> None:
        """A wait that began is over."""
        callbacks = self._waits[wait]
        callbacks.remove(refuse)
        if callbacks:
            return  # a duplicate of the request still waits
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
            return  # this store is not the detector, or no longer
        elif isinstance(message, WaitOver):
            self._graph.remove_wait(message.wait)
        else:
            deadlock = self._graph.detect(message.wait, self._now_ms())
            if deadlock is not None:
                self._send(sender, DeadlockFound(deadlock))

    def _detector(self) -> Detector:
        """The detector; in a new term the graph is empty."""
        detector = self._find_detector()
        if detector.term != self._term:
            self._term, self._graph = detector.term, WaitGraph()
        self._graph.expire(self._now_ms())
        return detector

    def _now_ms(self) -> int:
        return self._clock.monotonic_ns() // 1_000_000
