"""Transaction invariants across all regions. See :mod:`splitbrain.env.coverage`.

The simulator keeps a reference :class:`Database`, which behaves like a single store that never
fails. It receives every write as soon as the first replica has applied it. Each reply and decision
of the real stores is checked against it:

- A snapshot read returns the newest version up to its timestamp, and no later commit changes that
  result. The read never skips the lock of a transaction that committed at or below its timestamp.
  It is rejected if garbage collection may have removed the version.
- A commit timestamp that a store chooses is above all reads of the region. It never changes
  afterwards, because it has been returned to the client.
- A transaction has a single outcome, which is the one reported to its client. Either all its keys
  are committed at the same timestamp, or none is.
- No other transaction replaces a transaction's locks. None commits one of its keys between its
  snapshot and its commit, or after its client has locked the key.
- No outcome is reported and no lock is resolved until the outcome is decided. The primary's record
  decides it or, for an async commit, the locks on all keys.
- The GC safe point never passes a commit that still has a lock, because the commit record could
  then be collected.

Stores and clients report events through the ``note_*`` functions, which do nothing outside
simulation.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import TypeAlias

from splitbrain.cluster.messages.key_errors import LockKind
from splitbrain.cluster.messages.region import Isolation, Region, ReplicaRead
from splitbrain.cluster.messages.txn import (
    Action,
    BatchGet,
    CheckSecondaryLocks,
    CheckSecondaryLocksReply,
    CheckTxnStatus,
    CheckTxnStatusReply,
    Cleanup,
    Get,
    ResolveLock,
    SafeTs,
    Scan,
)
from splitbrain.cluster.mvcc.codec import (
    TS_MAX,
    Lock,
    WriteKind,
    WriteRecord,
    decode_key,
    decode_lock,
    decode_record,
    encode_bound,
    encode_key,
    split_version,
    versioned,
)
from splitbrain.cluster.mvcc.service import commit_ts_by_txn
from splitbrain.cluster.storage.columns import Column, Write
from splitbrain.env.coverage import Agreement, Condition, watched

# -- invariants --------------------------------------------------------------------------------


OUTCOME = Agreement(
    "two-outcomes",
    "transaction {} is committed on one key, but is rolled back or committed at a different "
    "timestamp on another",
)
LATE_COMMIT = Condition(
    "late-commit",
    "a key is committed at timestamp {} after it has been read at that timestamp or a later one",
)
MISSED_COMMIT = Condition(
    "missed-commit",
    "a read at timestamp {} does not return the newest version as of that timestamp",
)
PASSED_COMMIT = Condition(
    "passed-commit",
    "a read skips a lock of transaction {}, which committed before the read's timestamp",
)
COLLECTED_READ = Condition(
    "collected-read",
    "a read at timestamp {} is served although its versions may have been garbage collected",
)
UNKNOWN_READS = Condition(
    "unknown-reads",
    "the leader of region {} can choose commit timestamps although its max_ts is below an "
    "earlier read",
)
UNSAFE_COMMIT_TIMESTAMP = Condition(
    "unsafe-commit-timestamp",
    "transaction {} can commit at or below a timestamp at which its region has already been "
    "read",
)
CHANGED_COMMIT_TIMESTAMP = Condition(
    "changed-commit-timestamp",
    "transaction {} can commit at a different timestamp than was reported to its client",
)
UNDECIDED_RESOLUTION = Condition(
    "undecided-resolution",
    "a lock of transaction {} is resolved before the transaction's outcome is decided",
)
EARLY_COLLECTION = Condition(
    "early-collection",
    "the GC safe point passes the commit of transaction {}, which still has a lock",
)
OUTDATED_READ = Condition(
    "outdated-read",
    "serializable transaction {} commits although a value that it read has been overwritten",
)
UNSAFE_TIMESTAMP = Condition(
    "unsafe-timestamp",
    "region {} commits at or below the timestamp that it declared safe for stale reads",
)
UNSAFE_PASS = Condition(
    "unsafe-pass",
    "a reader is allowed to skip a lock of transaction {}, which can still commit below the "
    "reader's timestamp",
)
STOLEN_LOCK = Condition("stolen-lock", "transaction {} overwrites another transaction's lock")
MISSED_CONFLICT = Condition(
    "missed-conflict", "transaction {} overwrites a version that is newer than its snapshot"
)
MISSING_VALUE = Condition("missing-value", "transaction {} is committed without its value")

_CHANGING = (LockKind.PUT, LockKind.DELETE)
_UNDECIDED = (Action.LOCK_NOT_EXIST_DO_NOTHING, Action.TTL_EXPIRE_PESSIMISTIC_ROLLBACK)
Range: TypeAlias = tuple[int, int]
"""A region's id and version. The version changes whenever the range does."""


class Database:
    """The combined content of all regions, which the ``note_*`` functions keep up to date."""

    __slots__ = (
        "commits",
        "commits_by_region",
        "expelled",
        "for_update_ts",
        "keys",
        "locks",
        "max_read_ts",
        "prewritten",
        "read_keys",
        "read_only_versions",
        "rolled_back",
        "safe_point",
        "safe_ts",
        "scanned_ranges",
        "secondaries",
        "two_phase",
        "values",
        "versions",
    )

    def __init__(self) -> None:
        self.versions: dict[bytes, list[tuple[int, bool]]] = {}
        """Each key's puts and deletes, as sorted (commit timestamp, is a put) pairs."""
        self.keys: list[bytes] = []
        """The keys of ``versions``, in order."""
        self.max_read_ts: dict[bytes, int] = {}
        """The highest timestamp at which each key has been read."""
        self.locks: dict[bytes, Lock] = {}
        self.for_update_ts: dict[tuple[int, bytes], int] = {}
        """The timestamp at which a client locked and read a key, by (start timestamp, key)."""
        self.commits: dict[int, int] = {}
        """The commit timestamp of each transaction, by start timestamp."""
        self.rolled_back: dict[int, set[bytes]] = {}
        """The keys that have a rollback record, by start timestamp."""
        self.prewritten: dict[int, set[bytes]] = {}
        """The prewritten keys of each async commit, by start timestamp."""
        self.secondaries: dict[int, frozenset[bytes]] = {}
        """The secondary keys listed in each async commit's primary lock, by start timestamp."""
        self.two_phase: set[int] = set()
        """The start timestamps of transactions that prewrote a key for two-phase commit."""
        self.expelled: set[tuple[int, bytes]] = set()
        """The (start timestamp, key) of each write that was excluded from a group commit."""
        self.values: set[bytes] = set()
        """The stored keys of long values."""
        self.read_keys: dict[int, list[bytes]] = {}
        """The keys that each transaction has read, by start timestamp."""
        self.scanned_ranges: dict[int, list[tuple[bytes, bytes]]] = {}
        """The ranges that each transaction has scanned, by start timestamp."""
        self.read_only_versions: set[int] = set()
        """Timestamps at which a read-only transaction has also read."""
        self.commits_by_region: dict[Range, list[tuple[int, int]]] = {}
        """The log index and commit timestamp of each commit record, by region."""
        self.safe_ts: dict[Range, tuple[int, int]] = {}
        """Each region's newest safe timestamp, and the log index from which it is valid."""
        self.safe_point = 0

    # -- writes ----------------------------------------------------------------------------------

    def apply(self, writes: Collection[Write], region: Range = (0, 0), index: int = 0) -> None:
        """Record the writes at ``index`` of the region's log when the first replica applies them."""
        unlocked: dict[bytes, Lock] = {}
        log_position = region, index
        for column, stored, value in writes:
            if column is Column.LOCK:
                old_lock = self.locks.pop(stored, None)
                if value is not None:
                    self._lock(stored, decode_lock(value), old_lock)
                elif old_lock is not None:
                    unlocked[stored] = old_lock
            elif column is Column.DEFAULT:
                (self.values.discard if value is None else self.values.add)(stored)
        committed = {
            self._record(*split_version(stored), decode_record(value), unlocked, log_position)
            for column, stored, value in writes
            if column is Column.WRITE and value is not None
        }
        for key, lock in unlocked.items():
            left_over = (
                lock.kind is LockKind.PESSIMISTIC or (lock.start_ts, key) in self.expelled
            )
            if lock.start_ts not in committed and not left_over:
                OUTCOME.state((lock.start_ts,), 0)

    def _record(
        self,
        key: bytes,
        commit_ts: int,
        record: WriteRecord,
        unlocked: Mapping[bytes, Lock],
        log_position: tuple[Range, int],
    ) -> int:
        """Add a record. Return its start timestamp if it is a commit record, and 0 otherwise."""
        start_ts = record.start_ts
        if record.kind is WriteKind.ROLLBACK:
            self.rolled_back.setdefault(start_ts, set()).add(key)
            return 0
        if record.has_overlapped_rollback:
            self.rolled_back.setdefault(commit_ts, set()).add(key)
        self.commits[start_ts] = commit_ts
        OUTCOME.state((start_ts,), commit_ts)
        if not record.is_data:
            return start_ts
        versions = self.versions.get(key)
        if versions is None:
            versions = self.versions[key] = []
            insort(self.keys, key)
        is_put = record.kind is WriteKind.PUT
        position = bisect_left(versions, (commit_ts, is_put))
        if versions[position : position + 1] == [(commit_ts, is_put)]:
            return start_ts  # rewritten only to set a flag
        region, index = log_position
        safe_ts, safe_index = self.safe_ts.get(region, (0, 0))
        UNSAFE_TIMESTAMP.unless(commit_ts > safe_ts or index <= safe_index, (region[0],))
        self.commits_by_region.setdefault(region, []).append((index, commit_ts))
        LATE_COMMIT.unless(commit_ts > self.max_read_ts.get(key, 0), (commit_ts,))
        lock = unlocked.get(key)
        if lock is not None and lock.start_ts == start_ts and versions:
            snapshot_ts = self.for_update_ts.get(
                (start_ts, key), max(start_ts, lock.for_update_ts)
            )
            MISSED_CONFLICT.unless(versions[-1][0] <= snapshot_ts, (start_ts,))
        if is_put and record.short_value is None:
            MISSING_VALUE.unless(versioned(key, start_ts) in self.values, (start_ts,))
        insort(versions, (commit_ts, is_put))
        return start_ts

    def _lock(self, key: bytes, lock: Lock, old_lock: Lock | None) -> None:
        same_txn = old_lock is None or old_lock.start_ts == lock.start_ts
        STOLEN_LOCK.unless(same_txn, (lock.start_ts,))
        if old_lock is not None and old_lock.use_async_commit and lock.use_async_commit:
            # Once any key has fallen back to two phases, readers may push the primary's timestamp.
            is_unchanged = old_lock.min_commit_ts == lock.min_commit_ts
            CHANGED_COMMIT_TIMESTAMP.unless(
                is_unchanged or lock.start_ts in self.two_phase, (lock.start_ts,)
            )
        self.locks[key] = lock
        if lock.kind is LockKind.PESSIMISTIC:
            self.for_update_ts[lock.start_ts, key] = lock.for_update_ts
        elif not lock.use_async_commit:
            self.two_phase.add(lock.start_ts)
        else:
            self.prewritten.setdefault(lock.start_ts, set()).add(key)
            if encode_key(lock.primary) == key:
                self.secondaries[lock.start_ts] = frozenset(map(encode_key, lock.secondaries))

    def drop_range(self, start: bytes, end: bytes) -> None:
        """Record that a replica has deleted all data in the range."""
        for table in (self.versions, self.max_read_ts, self.locks):
            for key in [key for key in table if start <= key and (not end or key < end)]:
                del table[key]
        self.keys = sorted(self.versions)

    def _keys_between(self, start: bytes, end: bytes) -> Sequence[bytes]:
        """Return the keys in [start, end) that have versions. An empty ``end`` is unbounded."""
        end_position = bisect_left(self.keys, end) if end else len(self.keys)
        return self.keys[bisect_left(self.keys, start) : end_position]

    # -- reads -----------------------------------------------------------------------------------

    def read(
        self, key: bytes, read_ts: int, commit_ts: int, *, may_commit: bool = False
    ) -> None:
        """Check a snapshot read at ``read_ts`` that returned the version at ``commit_ts`` (0: none).

        ``may_commit`` is true if the reader itself may commit at ``read_ts``, or has done so since
        it sent the request.
        """
        MISSED_COMMIT.unless(commit_ts == self._visible_commit_ts(key, read_ts), (read_ts,))
        lock = self.locks.get(key)
        if lock is not None and lock.kind in _CHANGING:
            committed_at = self.commits.get(lock.start_ts, TS_MAX)
            PASSED_COMMIT.unless(committed_at > read_ts - may_commit, (lock.start_ts,))
        self.max_read_ts[key] = max(read_ts - may_commit, self.max_read_ts.get(key, 0))
        self.read_keys.setdefault(read_ts, []).append(key)

    def choose_commit_ts(self, region: Region, locks: Iterable[Lock]) -> None:
        """Check the ``min_commit_ts`` that the region's leader has chosen for these locks."""
        max_read_ts = self._region_max_read_ts(region)
        for lock in locks:
            UNSAFE_COMMIT_TIMESTAMP.unless(lock.min_commit_ts > max_read_ts, (lock.start_ts,))

    def check_max_ts(self, region: Region, max_ts: int) -> None:
        """Check that no read of the region had a timestamp above the leader's ``max_ts``."""
        UNKNOWN_READS.unless(max_ts >= self._region_max_read_ts(region), (region.id,))

    def _region_max_read_ts(self, region: Region) -> int:
        return max(
            (read_ts for key, read_ts in self.max_read_ts.items() if region.covers(key)),
            default=0,
        )

    def commit_serializable(self, start_ts: int, commit_ts: int) -> None:
        """Check that nothing a serializable transaction has read was overwritten before its commit.

        Stores identify a reader only by its timestamp, so the check is skipped if other
        transactions also read at that timestamp.
        """
        keys = set(self.read_keys.pop(start_ts, ()))
        for start, end in self.scanned_ranges.pop(start_ts, ()):
            keys.update(self._keys_between(start, end))
        if start_ts in self.read_only_versions:
            return
        for key in keys:
            read_version = self._visible_commit_ts(key, start_ts)
            unchanged = read_version == self._visible_commit_ts(key, commit_ts - 1)
            OUTDATED_READ.unless(unchanged, (start_ts,))

    def _visible_commit_ts(self, key: bytes, read_ts: int) -> int:
        """Return the commit timestamp of the version visible at ``read_ts``, or 0 if there is none."""
        versions = self.versions.get(key, ())
        position = bisect_right(versions, (read_ts, True))
        commit_ts, is_put = versions[position - 1] if position else (0, False)
        return commit_ts if is_put else 0

    def declare_safe_ts(self, region: Range, index: int, safe_ts: int) -> None:
        """Check that no entry above ``index`` commits at or below ``safe_ts``, as a replica assumes."""
        for entry_index, commit_ts in reversed(self.commits_by_region.get(region, ())):
            if entry_index <= index:
                break
            UNSAFE_TIMESTAMP.unless(commit_ts > safe_ts, (region[0],))
        if safe_ts > self.safe_ts.get(region, (0, 0))[0]:
            self.safe_ts[region] = safe_ts, index

    def scan(
        self, request: Scan, region: Region, returned: Collection[bytes]
    ) -> Iterator[bytes]:
        """Record a scan, and return the keys with versions in the range that it covered.

        A scan that reaches its limit covers only part of the requested range.
        """
        start, end = encode_bound(request.start), encode_bound(request.end)
        if request.reverse:
            start, end = end, start
        if len(returned) >= request.limit:
            if request.reverse:
                start = encode_key(min(returned))
            else:
                end = encode_key(max(returned)) + b"\0"
        start = max(start, region.start)
        end = min(end, region.end) if end and region.end else end or region.end
        self.scanned_ranges.setdefault(request.version, []).append((start, end))
        return map(decode_key, self._keys_between(start, end))

    # -- decisions -------------------------------------------------------------------------------

    def resolve_locks(self, request: ResolveLock, keys: Iterable[bytes]) -> None:
        """Check that the outcome is decided before a leader resolves the locks on these keys."""
        outcomes = commit_ts_by_txn(request)
        for key in keys:
            lock = self.locks.get(key)
            if lock is None or lock.kind is LockKind.PESSIMISTIC:
                continue
            start_ts = lock.start_ts
            if start_ts in outcomes and start_ts > self.safe_point:
                decided = self._is_decided(lock, commits=bool(outcomes[start_ts]))
                UNDECIDED_RESOLUTION.unless(decided, (start_ts,))

    def check_status_reply(self, request: CheckTxnStatus, reply: CheckTxnStatusReply) -> None:
        """Check the transaction status that is returned to a client blocked by a lock."""
        start_ts, caller_ts = request.lock_ts, request.caller_start_ts
        key = encode_key(request.primary)
        if reply.action is Action.MIN_COMMIT_TS_PUSHED and caller_ts < TS_MAX:
            lock = self.locks.get(key)
            if lock is not None and lock.start_ts == start_ts:
                UNSAFE_PASS.unless(lock.min_commit_ts > caller_ts, (start_ts,))
        elif reply.commit_ts:
            UNDECIDED_RESOLUTION.unless(
                self.commits.get(start_ts) == reply.commit_ts, (start_ts,)
            )
        elif not reply.ttl_ms and reply.action not in _UNDECIDED and start_ts > self.safe_point:
            UNDECIDED_RESOLUTION.unless(key in self.rolled_back.get(start_ts, ()), (start_ts,))

    def check_secondaries_reply(
        self, request: CheckSecondaryLocks, reply: CheckSecondaryLocksReply
    ) -> None:
        """Check the status that is returned for the secondary keys of an async commit."""
        start_ts, keys = request.start_ts, set(map(encode_key, request.keys))
        if len(reply.locks) == len(keys):
            # A lock from another commit path decides nothing, so the client rechecks the primary.
            prewritten = {encode_key(lock.key) for lock in reply.locks if lock.use_async_commit}
            decided = prewritten <= self.prewritten.get(start_ts, set())
        elif reply.commit_ts:
            decided = self.commits.get(start_ts) == reply.commit_ts
        else:
            decided = bool(keys & self.rolled_back.get(start_ts, set()))
        UNDECIDED_RESOLUTION.unless(decided or start_ts <= self.safe_point, (start_ts,))

    def _is_decided(self, lock: Lock, *, commits: bool) -> bool:
        start_ts = lock.start_ts
        if commits:
            if start_ts in self.commits:
                return True
            secondaries = self.secondaries.get(start_ts)
            return secondaries is not None and secondaries <= self.prewritten[start_ts]
        rolled_back = self.rolled_back.get(start_ts, ())
        # Some keys of an async commit may have fallen back to two-phase commit.
        if lock.use_async_commit or start_ts in self.secondaries:
            return bool(rolled_back)
        return encode_key(lock.primary) in rolled_back

    def advance_safe_point(self, safe_point: int) -> None:
        """Record a new safe point, up to which records may be garbage collected."""
        if safe_point <= self.safe_point:
            return
        self.safe_point = safe_point
        for lock in self.locks.values():
            needed = 0 < self.commits.get(lock.start_ts, 0) <= safe_point
            EARLY_COLLECTION.unless(
                not needed or lock.kind is LockKind.PESSIMISTIC, (lock.start_ts,)
            )


# -- reports to the simulator ------------------------------------------------------------------


def _database() -> Database | None:
    """Return the current simulation's database, or None outside simulation."""
    visits = watched()
    return None if visits is None else visits.shared("database", Database)


def note_outcome(start_ts: int, commit_ts: int, *, serializable: bool = False) -> None:
    """Record the outcome that a client reports: committed, or aborted if ``commit_ts`` is 0."""
    visits, database = watched(), _database()
    if visits is not None and database is not None:
        node, visits.node = visits.node, "its client"
        OUTCOME.state((start_ts,), commit_ts)
        if commit_ts and serializable:
            database.commit_serializable(start_ts, commit_ts)
        visits.node = node


def note_version(version: int) -> None:
    """Record that a client starts a read-only transaction at an explicit version."""
    database = _database()
    if database is not None:
        database.read_only_versions.add(version)


def note_writes(writes: Collection[Write], region: Range, index: int) -> None:
    """Record the writes at ``index`` of the region's log when the first replica applies them."""
    database = _database()
    if database is not None:
        database.apply(writes, region, index)


def note_safe_ts(update: SafeTs) -> None:
    """Record that a replica treats all versions up to a safe timestamp as final."""
    database = _database()
    if database is not None:
        database.declare_safe_ts(
            (update.region_id, update.version), update.index, update.safe_ts
        )


def note_dropped(start: bytes, end: bytes) -> None:
    """Record that a replica has deleted the range."""
    database = _database()
    if database is not None:
        database.drop_range(start, end)


def note_decision(request: object, keys: Iterable[bytes]) -> None:
    """Record that a leader is about to decide a request for these keys."""
    if not isinstance(request, ResolveLock | Cleanup):
        return
    database = _database()
    if database is None:
        return
    if isinstance(request, ResolveLock):
        database.resolve_locks(request, map(encode_key, keys))
    else:
        database.expelled.add((request.start_ts, encode_key(request.key)))


def note_max_ts(region: Region, max_ts: int) -> None:
    """Check ``max_ts`` when a leader starts choosing commit timestamps, or its range changes."""
    database = _database()
    if database is not None:
        database.check_max_ts(region, max_ts)


def note_memory_locks(memory_locks: Iterable[tuple[bytes, Lock]], region: Region) -> None:
    """Check the commit timestamps that a leader has chosen for these in-memory locks."""
    database = _database()
    if database is not None:
        database.choose_commit_ts(region, [lock for _, lock in memory_locks])


def note_status(request: object, reply: object) -> None:
    """Check a leader's reply if it reports the status of another transaction."""
    if not isinstance(request, CheckTxnStatus | CheckSecondaryLocks):
        return
    database = _database()
    if database is None or getattr(reply, "error", None) is not None:
        return
    if isinstance(request, CheckTxnStatus) and isinstance(reply, CheckTxnStatusReply):
        database.check_status_reply(request, reply)
    elif isinstance(request, CheckSecondaryLocks) and isinstance(
        reply, CheckSecondaryLocksReply
    ):
        database.check_secondaries_reply(request, reply)


def note_safe_point(safe_point: int) -> None:
    """Record that a store has received the GC safe point."""
    database = _database()
    if database is not None:
        database.advance_safe_point(safe_point)


def note_read(request: object, reply: object, region: Region, safe_point: int) -> None:
    """Check a replica's reply if it is the result of a snapshot read.

    The replica may have collected garbage up to ``safe_point``.
    """
    if not isinstance(request, Get | BatchGet | Scan):
        return
    database, context = _database(), request.context
    if (
        database is None
        or request.version >= TS_MAX
        or context.isolation is not Isolation.SNAPSHOT
        or context.replica_read is ReplicaRead.EVENTUAL
        or context.committed_locks
        or getattr(reply, "error", None) is not None
    ):
        return
    COLLECTED_READ.unless(request.version >= safe_point, (request.version,))
    # A serializable transaction reads at its commit timestamp, and ignores its own locks.
    may_commit = bool(context.resolved_locks)
    if isinstance(request, Get):
        commit_ts = reply.commit_ts  # type: ignore[attr-defined]
        database.read(
            encode_key(request.key), request.version, commit_ts, may_commit=may_commit
        )
        return
    pairs = {pair.key: pair for pair in reply.pairs}  # type: ignore[attr-defined]
    if isinstance(request, BatchGet):
        keys = set(request.keys)
    else:
        keys = {*pairs, *database.scan(request, region, pairs)}
    for key in sorted(keys):
        pair = pairs.get(key)
        if pair is None or pair.error is None:
            commit_ts = pair.commit_ts if pair else 0
            database.read(encode_key(key), request.version, commit_ts, may_commit=may_commit)
