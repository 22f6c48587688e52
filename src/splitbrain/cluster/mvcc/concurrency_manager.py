"""TiKV's concurrency manager: a store's highest read timestamp, its locks in memory, and latches.

For an async or one-phase commit the store chooses the commit timestamp.  It must be above every
timestamp at which the keys may have been read, so the store keeps the highest timestamp of all reads,
``max_ts``.  From the choice of ``min_commit_ts`` until the locks are applied, the columns have neither
locks nor records.  Meanwhile the locks are in memory, and readers check them FIRST.

A new leader of a region does not know the reads of its predecessor.  It must raise ``max_ts`` to a
fresh timestamp of the oracle before it accepts such commits (see ``service.needs_max_ts``).  The
same holds after a merge.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator

from sortedcontainers import SortedDict

from splitbrain.cluster.messages.key_errors import LockKind
from splitbrain.cluster.mvcc.codec import TS_MAX, Lock
from splitbrain.cluster.mvcc.view import Reader, View

# -- max_ts and locks in memory ----------------------------------------------------------------


class ConcurrencyManager:
    """One for all regions that a store leads; it changes while requests are decided."""

    def __init__(self) -> None:
        self.max_ts = 0
        self._locks: SortedDict = SortedDict()

    def __len__(self) -> int:
        return len(self._locks)

    def raise_max_ts(self, timestamp: int) -> None:
        """Record a read at ``timestamp``; reads of the newest version (``TS_MAX``) do not count."""
        if self.max_ts < timestamp != TS_MAX:
            self.max_ts = timestamp

    def hold(self, locks: Iterable[tuple[bytes, Lock]]) -> None:
        """Show these locks to readers; called in the same callback that has decided them."""
        for key, lock in locks:
            assert key not in self._locks, "a key with a lock in memory was not latched"
            self._locks[key] = lock

    def release(self, locks: Iterable[tuple[bytes, Lock]]) -> None:
        """Remove locks that are applied, or will never be applied here; unknown locks are ignored."""
        for key, lock in locks:
            if self._locks.get(key) is lock:
                del self._locks[key]

    def get(self, key: bytes) -> Lock | None:
        """The lock in memory at the encoded ``key``."""
        lock: Lock | None = self._locks.get(key)
        return lock

    def locks(self, start: bytes = b"", end: bytes = b"") -> Iterator[tuple[bytes, Lock]]:
        """Locks in memory in [start, end), by encoded key, in order; empty ``end``: unbounded."""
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
    """The largest version, up to ``timestamp``, at which the content of ``reader`` is final.

    It may be read without the leader.  The leader of a region determines it now and then:

    1. it takes a timestamp of the oracle;
    2. it raises ``max_ts`` to that timestamp, so that no store chooses a smaller commit timestamp;
    3. the result is that timestamp, or a smaller one that is below all existing locks;
    4. it proves that it is still the leader;
    5. it sends the result with its applied index.

    A replica that has applied that index may serve reads of versions up to the result: a transaction
    that locks a key later also commits later.

        >>> from splitbrain.cluster.messages.txn import Mutation, MutationKind, Prewrite
        >>> from splitbrain.cluster.mvcc.service import Mvcc
        >>> from splitbrain.cluster.storage.columns import Columns
        >>> state, memory = Columns(), ConcurrencyManager()
        >>> put = Mutation(MutationKind.PUT, b"k", b"v")
        >>> decision = Mvcc().decide(Prewrite((put,), b"k", start_ts=10), state, memory, (b"k",))
        >>> safe_ts(state, memory, 20), state.apply(decision.writes), safe_ts(state, memory, 30)
        (20, None, 9)

    ``reader`` has the stored keys of [start, end), and ``memory`` may have locks on them.

    The result is below the start_ts of each lock, as a reader at or above it would meet the lock.
    Pessimistic locks do not count: their keys are prewritten later, and get their commit timestamps
    after that.  The time is linear in the number of locks in the region.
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
    """Queues by key; the store gives each request an id.

    A request joins the queues of all its keys in one step, and begins when it is first in each of them.
    Queues are first come, first served.  Of two requests with common keys, one is ahead of the other in
    *all* common queues, so there are no deadlocks.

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
        """Join the queues of ``keys`` (no duplicates); whether the request has all latches at once."""
        assert request_id not in self._keys, (
            f"request {request_id} has its latches, or waits for them"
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
                assert was_waiting, "a latch was held behind another"
                queue.remove(request_id)
            if not queue:
                del self._queues[key]
            elif was_first and self._grant_one(queue[0]):
                ready_requests.append(queue[0])
        return tuple(ready_requests)

    def _grant_one(self, request_id: int) -> bool:
        """Count one more latch of the request, and return whether it has all of them."""
        missing_count = self._missing_counts[request_id] - 1
        if missing_count:
            self._missing_counts[request_id] = missing_count
            return False
        del self._missing_counts[request_id]
        return True
