"""Reports of stores and clients to the simulator, which checks :mod:`.invariants` with them.

Outside simulation nobody listens, and each call returns at once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from splitbrain.cluster.messages.region import Isolation, Region, ReplicaRead
from splitbrain.cluster.messages.txn import (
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
from splitbrain.cluster.mvcc.codec import TS_MAX, Lock, encode_key
from splitbrain.cluster.mvcc.invariants import COLLECTED_READ, OUTCOME, Database, Range
from splitbrain.cluster.storage.columns import Write
from splitbrain.env.places import watched


def _database() -> Database | None:
    """The database of the current simulation; None outside simulation."""
    visits = watched()
    return None if visits is None else visits.shared("database", Database)


def note_outcome(start_ts: int, commit_ts: int, *, serializable: bool = False) -> None:
    """A client tells its user that a transaction is committed, or (0) that it never will be."""
    visits, database = watched(), _database()
    if visits is not None and database is not None:
        node, visits.node = visits.node, "its client"
        OUTCOME.state((start_ts,), commit_ts)
        if commit_ts and serializable:
            database.commit_serializable(start_ts, commit_ts)
        visits.node = node


def note_version(version: int) -> None:
    """A client begins a read-only transaction at a version that it has chosen."""
    database = _database()
    if database is not None:
        database.read_only_versions.add(version)


def note_writes(writes: Collection[Write], region: Range, index: int) -> None:
    """A replica applies these writes, at this index of the region's log, before any other one."""
    database = _database()
    if database is not None:
        database.apply(writes, region, index)


def note_safe_ts(update: SafeTs) -> None:
    """A replica, such as the leader, assumes that all versions up to a timestamp are final."""
    database = _database()
    if database is not None:
        database.declare_safe_ts(
            (update.region_id, update.version), update.index, update.safe_ts
        )


def note_dropped(start: bytes, end: bytes) -> None:
    """A replica drops the range."""
    database = _database()
    if database is not None:
        database.drop_range(start, end)


def note_decision(request: object, keys: Iterable[bytes]) -> None:
    """A leader is about to decide a request for these keys."""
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
    """The region's leader begins to choose commit timestamps, or has got a new range."""
    database = _database()
    if database is not None:
        database.check_max_ts(region, max_ts)


def note_memory_locks(memory_locks: Iterable[tuple[bytes, Lock]], region: Region) -> None:
    """A leader has chosen the commit timestamp of these locks, and keeps them in memory."""
    database = _database()
    if database is not None:
        database.choose_commit_ts(region, [lock for _, lock in memory_locks])


def note_status(request: object, reply: object) -> None:
    """A leader sends a reply; only the status of other transactions counts."""
    if not isinstance(request, CheckTxnStatus | CheckSecondaryLocks):
        return
    database = _database()
    if database is None or getattr(reply, "error", None) is not None:
        return
    if isinstance(request, CheckTxnStatus) and isinstance(reply, CheckTxnStatusReply):
        database.answer_status(request, reply)
    elif isinstance(request, CheckSecondaryLocks) and isinstance(
        reply, CheckSecondaryLocksReply
    ):
        database.answer_secondaries(request, reply)


def note_safe_point(safe_point: int) -> None:
    """A store learns the GC safe point."""
    database = _database()
    if database is not None:
        database.advance_safe_point(safe_point)


def note_read(request: object, reply: object, region: Region, safe_point: int) -> None:
    """A replica of the region answers a request; only snapshot reads count.

    ``safe_point``: it may have collected garbage up to this timestamp.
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
