"""Requests and responses of the transactional API.

The semantics follow TiKV (``kvrpcpb``). Timestamps come from the timestamp oracle, in the format
physical milliseconds << 18 | logical. Keys are user keys, which the store encodes. Every reply has
a ``region_error`` (see ``region``). If it is set, the other fields are meaningless.

    request              reply                     writes
    Get                  GetReply
    BatchGet             BatchGetReply
    Scan                 ScanReply
    ScanLock             ScanLockReply
    Prewrite             PrewriteReply             locks, or commit records in a one-phase commit
    Commit               CommitReply               commit records
    BatchRollback        BatchRollbackReply        rollback records
    Cleanup              CleanupReply              a rollback record
    CheckTxnStatus       CheckTxnStatusReply       may push or roll back the primary lock
    CheckSecondaryLocks  CheckSecondaryLocksReply  may write rollback records
    ResolveLock          ResolveLockReply          commit or rollback records
    TxnHeartBeat         TxnHeartBeatReply         the primary lock
    PessimisticLock      PessimisticLockReply      locks
    PessimisticRollback  PessimisticRollbackReply  removes locks
    ListRecords          ListRecordsReply          (an extension to TiKV's protocol)
    StoreSafeTs          StoreSafeTsReply          (TiKV's GetStoreSafeTS)
    SafeTsBatch          none                      (from a region's leader to the other stores)
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec

from splitbrain.cluster.messages.key_errors import LockInfo, TxnError
from splitbrain.cluster.messages.region import HERE, Context, RegionError

# -- mutations -----------------------------------------------------------------------------------


class MutationKind(enum.IntEnum):
    """The operation that a transaction performs on a key. The values match kvrpcpb.Op."""

    PUT = 0
    DELETE = 1
    LOCK = 2
    """Locks the key without changing its value."""
    INSERT = 4
    """A put that fails if the key exists."""
    CHECK_NOT_EXISTS = 6
    """Fails if the key exists. Takes no lock."""


class Assertion(enum.IntEnum):
    """What a mutation asserts about its key."""

    NONE = 0
    EXIST = 1
    NOT_EXIST = 2


class AssertionLevel(enum.IntEnum):
    """When assertions are checked."""

    OFF = 0
    FAST = 1
    """Only for keys whose newest record had to be read anyway."""
    STRICT = 2


class PessimisticAction(enum.IntEnum):
    """How a pessimistic transaction's prewrite treats one mutation."""

    SKIP_PESSIMISTIC_CHECK = 0
    DO_PESSIMISTIC_CHECK = 1
    """The key must hold this transaction's pessimistic lock."""
    DO_CONSTRAINT_CHECK = 2
    """The key was not locked: check it as an optimistic transaction would."""


class Action(enum.IntEnum):
    """What CheckTxnStatus did."""

    NO_ACTION = 0
    TTL_EXPIRE_ROLLBACK = 1
    LOCK_NOT_EXIST_ROLLBACK = 2
    MIN_COMMIT_TS_PUSHED = 3
    TTL_EXPIRE_PESSIMISTIC_ROLLBACK = 4
    LOCK_NOT_EXIST_DO_NOTHING = 5


class Mutation(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A transaction's write to one key. Only PUT and INSERT use ``value``."""

    kind: MutationKind
    key: bytes
    value: bytes = b""
    assertion: Assertion = Assertion.NONE


class Pair(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key, and its value or an error."""

    key: bytes
    value: bytes = b""
    error: TxnError | None = None
    commit_ts: int = 0


# -- pessimistic locks ---------------------------------------------------------------------------


class PessimisticLock(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Atomically lock keys of one region before they are written.

    Attributes:
        keys: pairs of a key and a flag that requires the key to be absent.
        for_update_ts: the timestamp at which the keys are locked and read.
        wait_ms: how long to wait for another transaction's lock. A negative value means no waiting,
            and 0 selects the store's default.
        return_values: return the values as of for_update_ts.
        check_existence: return whether each key exists.
        lock_only_if_exists: do not lock keys that are absent.
    """

    keys: tuple[tuple[bytes, bool], ...]
    primary: bytes
    start_ts: int
    for_update_ts: int
    ttl_ms: int = 20_000
    is_first_lock: bool = False
    wait_ms: int = 0
    return_values: bool = False
    check_existence: bool = False
    lock_only_if_exists: bool = False
    min_commit_ts: int = 0
    context: Context = HERE


class PessimisticLockReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """If requested, ``values`` (None: absent) and ``found`` have one item per key, in order."""

    values: tuple[bytes | None, ...] = ()
    found: tuple[bool, ...] = ()
    errors: tuple[TxnError, ...] = ()
    region_error: RegionError | None = None


class PessimisticRollback(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Remove pessimistic locks up to ``for_update_ts``. Without keys, search the whole region."""

    keys: tuple[bytes, ...]
    start_ts: int
    for_update_ts: int
    context: Context = HERE


class PessimisticRollbackReply(
    msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False
):
    """The response to PessimisticRollback."""

    errors: tuple[TxnError, ...] = ()
    region_error: RegionError | None = None


# -- listing a region's contents: a minitikv extension for tests ---------------------------------


class HeldLock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A lock and its pending value. ``value`` is None if it is missing or the lock has none."""

    lock: LockInfo
    value: bytes | None = None


class HeldRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A commit or rollback record.

    Attributes:
        key: the user key.
        commit_ts: the commit timestamp or, for a rollback, the start timestamp.
        kind: put, delete, lock or rollback.
        value: the value of a put, or None if it is missing.
        overlapped_rollback: whether this record also serves as another transaction's rollback
            record.
    """

    key: bytes
    commit_ts: int
    start_ts: int
    kind: str
    value: bytes | None = None
    overlapped_rollback: bool = False


class ListRecords(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Read all locks and records of the context's region, linearizably."""

    context: Context = HERE


class ListRecordsReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The region's locks and records, in key order. Each key's records are listed newest first.

    ``start`` and ``end`` are the region's range in user keys, and ``applied`` is the applied index
    at the time of the read. Records at or below ``safe_point`` may have been garbage collected.
    """

    start: bytes = b""
    end: bytes = b""
    applied: int = 0
    locks: tuple[HeldLock, ...] = ()
    records: tuple[HeldRecord, ...] = ()
    region_error: RegionError | None = None
    safe_point: int = 0


# -- reads, two-phase commit and lock resolution -------------------------------------------------


class Get(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Read one key as of ``version`` (2**64 - 1: the newest)."""

    key: bytes
    version: int
    context: Context = HERE
    need_commit_ts: bool = False


class GetReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``value`` is None if the key is absent; ``commit_ts`` is that of the version read."""

    value: bytes | None = None
    commit_ts: int = 0
    error: TxnError | None = None
    region_error: RegionError | None = None


class BatchGet(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Read several keys of one region as of ``version``."""

    keys: tuple[bytes, ...]
    version: int
    context: Context = HERE
    need_commit_ts: bool = False


class BatchGetReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The pairs of the keys that exist or are locked, in request order."""

    pairs: tuple[Pair, ...] = ()
    error: TxnError | None = None
    region_error: RegionError | None = None


class Scan(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Read up to ``limit`` keys in [start, end) as of ``version``. An empty ``end`` is unbounded.

    With ``reverse``, the scan runs in descending order from ``start`` (exclusive; unbounded if
    empty) down to ``end`` (inclusive), as in TiKV.
    """

    start: bytes
    end: bytes
    version: int
    limit: int = 256
    reverse: bool = False
    key_only: bool = False
    context: Context = HERE


class ScanReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The pairs in scan order. A locked key counts toward the limit."""

    pairs: tuple[Pair, ...] = ()
    error: TxnError | None = None
    region_error: RegionError | None = None


class ScanLock(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """List up to ``limit`` (0: no limit) locks in [start, end) with start_ts <= max_version."""

    max_version: int
    start: bytes = b""
    end: bytes = b""
    limit: int = 0
    context: Context = HERE


class ScanLockReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The locks, in key order."""

    locks: tuple[LockInfo, ...] = ()
    error: TxnError | None = None
    region_error: RegionError | None = None


class Prewrite(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The first phase of a commit: lock keys of one region, and store their values with the locks.

    Attributes:
        for_update_ts: nonzero in a pessimistic transaction, which must also send one item of
            ``pessimistic_actions`` per mutation.
        for_update_ts_constraints: pairs of a mutation's position and the for_update_ts that its
            pessimistic lock must have.
        min_commit_ts: the lowest allowed commit timestamp. If it is 0, readers must not push it.
        use_async_commit: the transaction is committed once all its keys are prewritten. Only async
            commits use ``secondaries``.
        try_one_pc: commit immediately. This request must contain all keys of the transaction.
        max_commit_ts: an async or one-phase commit falls back to two phases rather than commit
            above this timestamp (0: no limit).
    """

    mutations: tuple[Mutation, ...]
    primary: bytes
    start_ts: int
    ttl_ms: int = 3000
    for_update_ts: int = 0
    pessimistic_actions: tuple[PessimisticAction, ...] = ()
    for_update_ts_constraints: tuple[tuple[int, int], ...] = ()
    txn_size: int = 0
    min_commit_ts: int = 0
    use_async_commit: bool = False
    secondaries: tuple[bytes, ...] = ()
    try_one_pc: bool = False
    max_commit_ts: int = 0
    assertion_level: AssertionLevel = AssertionLevel.OFF
    skip_constraint_check: bool = False
    context: Context = HERE


class PrewriteReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to Prewrite. If there are ``errors``, nothing was written.

    Attributes:
        min_commit_ts: the lowest commit timestamp of an async commit, or 0 if it fell back to two
            phases.
        one_pc_commit_ts: the commit timestamp of a one-phase commit, or 0 if there was none.
    """

    errors: tuple[TxnError, ...] = ()
    min_commit_ts: int = 0
    one_pc_commit_ts: int = 0
    region_error: RegionError | None = None


class Commit(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The second phase of a commit. The transaction is committed once its primary key is."""

    keys: tuple[bytes, ...]
    start_ts: int
    commit_ts: int
    context: Context = HERE


class CommitReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``commit_ts`` is the actual commit timestamp, which an earlier request may have set."""

    commit_ts: int = 0
    error: TxnError | None = None
    region_error: RegionError | None = None


class BatchRollback(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Roll back keys of a transaction. Sent by the transaction's own client."""

    keys: tuple[bytes, ...]
    start_ts: int
    context: Context = HERE


class BatchRollbackReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to BatchRollback."""

    error: TxnError | None = None
    region_error: RegionError | None = None


class Cleanup(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Roll back a key unless its lock is still valid. If ``current_ts`` is 0, ignore the TTL."""

    key: bytes
    start_ts: int
    current_ts: int = 0
    context: Context = HERE


class CleanupReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``commit_ts`` is nonzero if the key was already committed."""

    commit_ts: int = 0
    error: TxnError | None = None
    region_error: RegionError | None = None


class CheckTxnStatus(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Determine the status of a transaction from its primary key."""

    primary: bytes
    lock_ts: int
    caller_start_ts: int
    current_ts: int
    rollback_if_not_exist: bool = False
    force_sync_commit: bool = False
    resolving_pessimistic_lock: bool = False
    verify_is_primary: bool = False
    context: Context = HERE


class CheckTxnStatusReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A transaction's status: alive if ttl_ms > 0, committed if commit_ts > 0, otherwise rolled back.

    As an exception, the actions LOCK_NOT_EXIST_DO_NOTHING and TTL_EXPIRE_PESSIMISTIC_ROLLBACK mean
    that the outcome is still undecided.
    """

    ttl_ms: int = 0
    commit_ts: int = 0
    action: Action = Action.NO_ACTION
    lock: LockInfo | None = None
    error: TxnError | None = None
    region_error: RegionError | None = None


class CheckSecondaryLocks(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Check that these keys of an async commit are prewritten, and roll back one that is not."""

    keys: tuple[bytes, ...]
    start_ts: int
    context: Context = HERE


class CheckSecondaryLocksReply(
    msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False
):
    """The status of an async commit's secondary keys.

    If there is a lock for every key, all of them are prewritten. Otherwise, the transaction was
    committed at ``commit_ts``, or rolled back if that is 0.
    """

    locks: tuple[LockInfo, ...] = ()
    commit_ts: int = 0
    error: TxnError | None = None
    region_error: RegionError | None = None


class ResolveLock(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Commit a finished transaction's locks at ``commit_ts``, or roll them back if it is 0.

    Attributes:
        txns: (start_ts, commit_ts) pairs, to resolve several transactions in one request.
        keys: the keys to resolve. If empty, all matching locks in the region are resolved.
    """

    start_ts: int = 0
    commit_ts: int = 0
    txns: tuple[tuple[int, int], ...] = ()
    keys: tuple[bytes, ...] = ()
    context: Context = HERE


class ResolveLockReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to ResolveLock."""

    error: TxnError | None = None
    region_error: RegionError | None = None


class TxnHeartBeat(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Extend the TTL of the primary's lock to at least ``ttl_ms``, counted from start_ts."""

    primary: bytes
    start_ts: int
    ttl_ms: int
    context: Context = HERE


class TxnHeartBeatReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The lock's current TTL."""

    ttl_ms: int = 0
    error: TxnError | None = None
    region_error: RegionError | None = None


TxnRequest: TypeAlias = (
    Get
    | BatchGet
    | Scan
    | ScanLock
    | Prewrite
    | Commit
    | BatchRollback
    | Cleanup
    | CheckTxnStatus
    | CheckSecondaryLocks
    | ResolveLock
    | TxnHeartBeat
    | PessimisticLock
    | PessimisticRollback
    | ListRecords
)
TxnResponse: TypeAlias = (
    GetReply
    | BatchGetReply
    | ScanReply
    | ScanLockReply
    | PrewriteReply
    | CommitReply
    | BatchRollbackReply
    | CleanupReply
    | CheckTxnStatusReply
    | CheckSecondaryLocksReply
    | ResolveLockReply
    | TxnHeartBeatReply
    | PessimisticLockReply
    | PessimisticRollbackReply
    | ListRecordsReply
)


# -- safe timestamps ---------------------------------------------------------------------------


class SafeTs(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A guarantee that, from ``index`` on, the region's versions up to ``safe_ts`` are final.

    Attributes:
        version: the range part of the region's epoch. The guarantee covers only that range.
        index: a log index. A replica that has applied it has every commit up to ``safe_ts``.
    """

    region_id: int
    version: int
    index: int
    safe_ts: int


class SafeTsBatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The safe timestamps of the regions that a store leads, sent to another store's replicas."""

    marks: tuple[SafeTs, ...]


class StoreSafeTs(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Get the highest version at which this store can serve stale reads of a range.

    ``start`` and ``end`` are stored (encoded) keys. An empty ``end`` is unbounded.
    """

    start: bytes = b""
    end: bytes = b""


class StoreSafeTsReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The lowest safe timestamp of the store's peers in the range, or 0 if any is unknown."""

    safe_ts: int = 0
