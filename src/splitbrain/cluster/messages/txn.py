"""Transactional operations: what a client of a transactional cluster asks, and what it gets.

The meaning is TiKV's (``kvrpcpb``).  Timestamps are the oracle's: physical milliseconds << 18 |
logical.  Keys are the user's own; the store encodes them.  Every reply has ``region_error`` (see
``region``), and then nothing else in it counts.

    request              reply                     writes
    Get                  GetReply
    BatchGet             BatchGetReply
    Scan                 ScanReply
    ScanLock             ScanLockReply
    Prewrite             PrewriteReply             locks (or, in one phase, commit records)
    Commit               CommitReply               commit records
    BatchRollback        BatchRollbackReply        rollback records
    Cleanup              CleanupReply              a rollback record
    CheckTxnStatus       CheckTxnStatusReply       at times: pushes or rolls back the primary
    CheckSecondaryLocks  CheckSecondaryLocksReply  at times: rollback records
    ResolveLock          ResolveLockReply          commit or rollback records
    TxnHeartBeat         TxnHeartBeatReply         the primary's lock
    PessimisticLock      PessimisticLockReply      locks
    PessimisticRollback  PessimisticRollbackReply  removes locks
    ListRecords          ListRecordsReply          (not TiKV's)
    StoreSafeTs          StoreSafeTsReply          (TiKV's GetStoreSafeTS)
    SafeTsBatch          none                      (from a region's leader to the other stores)
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec

from splitbrain.cluster.messages.key_errors import LockInfo, TxnError
from splitbrain.cluster.messages.region import HERE, Context, RegionError

# -- what is done to keys --------------------------------------------------------------------------


class MutationKind(enum.IntEnum):
    """What a transaction does to a key; numbers as in kvrpcpb.Op."""

    PUT = 0
    DELETE = 1
    LOCK = 2
    """Guards the key and leaves it as it is."""
    INSERT = 4
    """A put that wants the key to be absent."""
    CHECK_NOT_EXISTS = 6
    """Wants the key to be absent, and locks nothing."""


class Assertion(enum.IntEnum):
    """What a mutation asserts about its key."""

    NONE = 0
    EXIST = 1
    NOT_EXIST = 2


class AssertionLevel(enum.IntEnum):
    """When assertions are checked."""

    OFF = 0
    FAST = 1
    """Where the newest record was read anyway."""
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
    """One key of a transaction's writes; ``value`` counts for PUT and INSERT."""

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


# -- locks before the writes -----------------------------------------------------------------------


class PessimisticLock(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Lock keys of one region before they are written; all or none.

    Attributes:
        keys: each with "must be absent".
        for_update_ts: the keys are locked (and read) as of this.
        wait_ms: how long to wait for another's lock: < 0 not at all, 0 the store's default.
        return_values: tell the values, as of for_update_ts.
        check_existence: tell whether they are there.
        lock_only_if_exists: leave absent keys unlocked.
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
    """``values`` (None: absent) in the order of the keys, if asked; ``found`` likewise."""

    values: tuple[bytes | None, ...] = ()
    found: tuple[bool, ...] = ()
    errors: tuple[TxnError, ...] = ()
    region_error: RegionError | None = None


class PessimisticRollback(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Drop pessimistic locks up to ``for_update_ts``; no keys: all in the region."""

    keys: tuple[bytes, ...]
    start_ts: int
    for_update_ts: int
    context: Context = HERE


class PessimisticRollbackReply(
    msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False
):
    """Done, unless an error."""

    errors: tuple[TxnError, ...] = ()
    region_error: RegionError | None = None


# -- all that a region holds: asked by testers, of minitikv alone ----------------------------------


class HeldLock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A lock, and the value that it guards; None: it is missing, or of no matter."""

    lock: LockInfo
    value: bytes | None = None


class HeldRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A commit or rollback record.

    Attributes:
        key: the user's.
        commit_ts: of a rollback its start_ts.
        kind: put, delete, lock or rollback.
        value: of a put; None: it is missing.
        overlapped_rollback: another transaction's rollback lies on this one's place.
    """

    key: bytes
    commit_ts: int
    start_ts: int
    kind: str
    value: bytes | None = None
    overlapped_rollback: bool = False


class ListRecords(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Locks and records of the region in the context, linearizably: a read of everything."""

    context: Context = HERE


class ListRecordsReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """In the order of keys, and the newest record first.

    ``start`` and ``end`` are the range as users know it; ``applied`` is the index behind the answer;
    what is not above ``safe_point`` may have been collected.
    """

    start: bytes = b""
    end: bytes = b""
    applied: int = 0
    locks: tuple[HeldLock, ...] = ()
    records: tuple[HeldRecord, ...] = ()
    region_error: RegionError | None = None
    safe_point: int = 0


# -- reads, the two phases, and what becomes of others' transactions -------------------------------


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
    """Pairs of the keys that are there (or locked), in the order asked."""

    pairs: tuple[Pair, ...] = ()
    error: TxnError | None = None
    region_error: RegionError | None = None


class Scan(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Read up to ``limit`` keys of [start, end) as of ``version``; empty end: unbounded.

    With ``reverse``, from ``start`` (not included; empty: unbounded) downwards to ``end``
    (included), in descending order, as TiKV has it.
    """

    start: bytes
    end: bytes
    version: int
    limit: int = 256
    reverse: bool = False
    key_only: bool = False
    context: Context = HERE


class ScanReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Pairs in the order of the scan; a lock in the way uses up one of the limit."""

    pairs: tuple[Pair, ...] = ()
    error: TxnError | None = None
    region_error: RegionError | None = None


class ScanLock(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Locks with start_ts <= max_version in [start, end), at most ``limit`` (0: all)."""

    max_version: int
    start: bytes = b""
    end: bytes = b""
    limit: int = 0
    context: Context = HERE


class ScanLockReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Locks in the order of their keys."""

    locks: tuple[LockInfo, ...] = ()
    error: TxnError | None = None
    region_error: RegionError | None = None


class Prewrite(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """First phase: lock the keys of one region and leave the values with the locks.

    Attributes:
        for_update_ts: not 0 in a pessimistic transaction, which also has one of
            ``pessimistic_actions`` for each mutation.
        for_update_ts_constraints: mutation's position -> what its pessimistic lock's for_update_ts
            must be.
        min_commit_ts: 0: readers must not push this transaction's commit.
        use_async_commit: committed once all keys are prewritten; ``secondaries`` then counts.
        try_one_pc: commit at once, all keys being in this request.
        max_commit_ts: with either, give it up rather than commit later than this (0: no bound).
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
    """With ``errors`` nothing at all was written.

    Attributes:
        min_commit_ts: of an async commit; 0: it fell back to two phases.
        one_pc_commit_ts: the commit timestamp of a commit in one phase; 0: it was none.
    """

    errors: tuple[TxnError, ...] = ()
    min_commit_ts: int = 0
    one_pc_commit_ts: int = 0
    region_error: RegionError | None = None


class Commit(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Second phase; the transaction is committed once its primary is."""

    keys: tuple[bytes, ...]
    start_ts: int
    commit_ts: int
    context: Context = HERE


class CommitReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``commit_ts``: the one that counts."""

    commit_ts: int = 0
    error: TxnError | None = None
    region_error: RegionError | None = None


class BatchRollback(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The transaction's own client rolls it back."""

    keys: tuple[bytes, ...]
    start_ts: int
    context: Context = HERE


class BatchRollbackReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Done, unless an error."""

    error: TxnError | None = None
    region_error: RegionError | None = None


class Cleanup(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Roll the key back unless its lock lives (``current_ts`` 0: whatever its TTL)."""

    key: bytes
    start_ts: int
    current_ts: int = 0
    context: Context = HERE


class CleanupReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``commit_ts`` is not 0 if it was committed."""

    commit_ts: int = 0
    error: TxnError | None = None
    region_error: RegionError | None = None


class CheckTxnStatus(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The status of a transaction, by its primary."""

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
    """ttl_ms > 0: alive; commit_ts > 0: committed; both 0: rolled back, but for two actions.

    Those are LOCK_NOT_EXIST_DO_NOTHING and TTL_EXPIRE_PESSIMISTIC_ROLLBACK: undecided.
    """

    ttl_ms: int = 0
    commit_ts: int = 0
    action: Action = Action.NO_ACTION
    lock: LockInfo | None = None
    error: TxnError | None = None
    region_error: RegionError | None = None


class CheckSecondaryLocks(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Are these keys of an async commit all prewritten?  A missing one is rolled back."""

    keys: tuple[bytes, ...]
    start_ts: int
    context: Context = HERE


class CheckSecondaryLocksReply(
    msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False
):
    """As many locks as keys: all prewritten.  Fewer: commit_ts decides (0: rolled back)."""

    locks: tuple[LockInfo, ...] = ()
    commit_ts: int = 0
    error: TxnError | None = None
    region_error: RegionError | None = None


class ResolveLock(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Commit (``commit_ts``) or roll back (0) a finished transaction's locks.

    Attributes:
        txns: several (start_ts, commit_ts) at once, instead.
        keys: only these; else all in the region.
    """

    start_ts: int = 0
    commit_ts: int = 0
    txns: tuple[tuple[int, int], ...] = ()
    keys: tuple[bytes, ...] = ()
    context: Context = HERE


class ResolveLockReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Done, unless an error."""

    error: TxnError | None = None
    region_error: RegionError | None = None


class TxnHeartBeat(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Extend the TTL of the primary's lock to at least ``ttl_ms``, counted from start_ts."""

    primary: bytes
    start_ts: int
    ttl_ms: int
    context: Context = HERE


class TxnHeartBeatReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The lock's TTL now."""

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
TxnAnswer: TypeAlias = (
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
    """From ``index`` on the region's state as of versions up to ``safe_ts`` does not change.

    Attributes:
        version: the region's range by its epoch; it says nothing of another range.
        index: of an entry; a replica that has applied it has all that was committed by then.
    """

    region_id: int
    version: int
    index: int
    safe_ts: int


class SafeTsBatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The safe timestamps of one store's leaders, for the replicas on another store."""

    marks: tuple[SafeTs, ...]


class StoreSafeTs(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Up to which version can this store serve stale reads?

    ``start`` and ``end`` are stored keys; an empty ``end`` is unbounded.
    """

    start: bytes = b""
    end: bytes = b""


class StoreSafeTsReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The lowest safe timestamp of the store's peers in the range; 0: one is unknown."""

    safe_ts: int = 0
