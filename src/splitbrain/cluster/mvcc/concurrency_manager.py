"""TiKV's concurrency manager: a store's highest read timestamp, in-memory locks and latches.

In an async or one-phase commit, the store chooses the commit timestamp. That timestamp must be
above every timestamp at which the keys may have been read, so the store tracks the highest
timestamp of any read, ``max_ts``. Between choosing ``min_commit_ts`` and applying the locks, the
column families contain no trace of the transaction. During that time the locks are held in memory,
and readers must check them *before* reading the column families.

A region's new leader has no record of the reads that its predecessor served. It must raise
``max_ts`` to a fresh timestamp from the oracle before it accepts such commits (see
``service.needs_max_ts``). The same applies after a merge.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator

from sortedcontainers import SortedDict

from splitbrain.cluster.messages.key_errors import LockKind
from splitbrain.cluster.mvcc.codec import TS_MAX, Lock
from splitbrain.cluster.mvcc.view import Reader, View

# -- max_ts and in-memory locks ----------------------------------------------------------------


class ConcurrencyManager:
    """The ``max_ts`` and in-memory locks that are shared by all regions that a store leads."""

    def __init__(self) -> None:
        self.max_ts = 0
        self._locks: SortedDict = SortedDict()

    def __len__(self) -> int:
        return len(self._locks)

    def raise_max_ts(self, timestamp: int) -> None:
        """Record a read at ``timestamp``. Reads of the newest version (``TS_MAX``) are ignored."""
        if self.max_ts < timestamp != TS_MAX:
            self.max_ts = timestamp

    def hold(self, locks: Iterable[tuple[bytes, Lock]]) -> None:
        """Make these locks visible to readers. Must be called in the callback that decided them."""
        for key, lock in locks:
            assert key not in self._locks, "a key with an in-memory lock was not latched"
            self._locks[key] = lock

    def release(self, locks: Iterable[tuple[bytes, Lock]]) -> None:
        """Remove locks that have been applied or abandoned. Unknown locks are ignored."""
        for key, lock in locks:
            if self._locks.get(key) is lock:
                del self._locks[key]

    def get(self, key: bytes) -> Lock | None:
        """Return the in-memory lock on the encoded ``key``, if any."""
        lock: Lock | None = self._locks.get(key)
        return lock

    def locks(self, start: bytes = b"", end: bytes = b"") -> Iterator[tuple[bytes, Lock]]:
        """Yield the in-memory locks in [start, end) in key order. An empty ``end`` is unbounded."""
        if self._locks:
            for key in self._locks.irange(start, end or None, inclusive=(True, False)):
                yield key, self._locks[key]


def safe_ts(
    reader: Reader,
    memory: ConcurrencyManager,
    timestamp: int,
    start: bytes = b"",
    end: bytes = b"",
) -> int:
    """Return the highest version, up to ``timestamp``, at which the content of ``reader`` is final.

    Replicas can serve reads up to that version without contacting the leader. A region's leader
    computes it periodically:

    1. It obtains a timestamp from the oracle.
    2. It raises ``max_ts`` to that timestamp, so that no later commit is assigned a lower one.
    3. It lowers the timestamp, if necessary, to below all existing locks.
    4. It confirms that it is still the leader.
    5. It sends the result to the replicas, together with its applied index.

    A replica that has applied that index may serve reads of versions up to the result, because a
    transaction that locks a key later also commits later.

        >>> from splitbrain.cluster.messages.txn import Mutation, MutationKind, Prewrite
        >>> from splitbrain.cluster.mvcc.service import Mvcc
        >>> from splitbrain.cluster.storage.columns import Columns
        >>> state, memory = Columns(), ConcurrencyManager()
        >>> put = Mutation(MutationKind.PUT, b"k", b"v")
        >>> decision = Mvcc().decide(Prewrite((put,), b"k", start_ts=10), state, memory, (b"k",))
        >>> safe_ts(state, memory, 20), state.apply(decision.writes), safe_ts(state, memory, 30)
        (20, None, 9)

    ``reader`` holds the stored keys in [start, end), and ``memory`` may hold locks on them.

    The result is below the start_ts of every lock, because a lock blocks readers at or above its
    start_ts. Pessimistic locks are ignored, because their keys are prewritten later and only then
    get a commit timestamp. The running time is linear in the number of locks in the region.
    """
    memory.raise_max_ts(timestamp)
    start_timestamps = [lock.start_ts for _, lock in memory.locks(start, end)]
    start_timestamps += [
        lock.start_ts
        for _, lock in View(reader).locks()
        if lock.kind is not LockKind.PESSIMISTIC
    ]
    return min([timestamp, *(start_ts - 1 for start_ts in start_timestamps)])


# -- latches -----------------------------------------------------------------------------------


class Latches:
    """Per-key FIFO queues of requests, which the store identifies by integer ids.

    A request joins the queues of all its keys in one step, and starts when it is at the head of
    every one. If two requests share keys, the same request is ahead in *all* shared queues, so
    deadlock is impossible.

    >>> latches = Latches()
    >>> latches.acquire(1, (b"a", b"b")), latches.acquire(2, (b"b", b"c")), latches.acquire(3, (b"c",))
    (True, False, False)
    >>> latches.release(1)
    (2,)
    >>> latches.release(2)
    (3,)
    """

    def __init__(self) -> None:
        self._queues: dict[bytes, deque[int]] = {}
        self._keys: dict[int, tuple[bytes, ...]] = {}
        self._missing_counts: dict[int, int] = {}

    def __len__(self) -> int:
        return len(self._keys)

    def acquire(self, request_id: int, keys: tuple[bytes, ...]) -> bool:
        """Join the queues of the distinct ``keys``. Return whether the request can start now."""
        assert request_id not in self._keys, (
            f"request {request_id} already holds or is waiting for latches"
        )
        self._keys[request_id] = keys
        missing_count = 0
        for key in keys:
            queue = self._queues.setdefault(key, deque())
            missing_count += bool(queue)
            queue.append(request_id)
        if missing_count:
            self._missing_counts[request_id] = missing_count
        return not missing_count

    def release(self, request_id: int) -> tuple[int, ...]:
        """Leave all queues, and return the requests that now have all their latches."""
        ready_requests = []
        was_waiting = self._missing_counts.pop(request_id, 0) > 0
        for key in self._keys.pop(request_id):
            queue = self._queues[key]
            was_first = queue[0] == request_id
            if was_first:
                queue.popleft()
            else:
                assert was_waiting, (
                    "a request held a latch without being at the head of its queue"
                )
                queue.remove(request_id)
            if not queue:
                del self._queues[key]
            elif was_first and self._grant_one(queue[0]):
                ready_requests.append(queue[0])
        return tuple(ready_requests)

    def _grant_one(self, request_id: int) -> bool:
        """Grant one more latch to the request, and return whether it now holds all of them."""
        missing_count = self._missing_counts[request_id] - 1
        if missing_count:
            self._missing_counts[request_id] = missing_count
            return False
        del self._missing_counts[request_id]
        return True
