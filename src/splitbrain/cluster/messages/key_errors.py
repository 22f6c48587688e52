"""TiKV's key errors (``kvrpcpb.KeyError``): why a transaction's operation on a key failed.

All of them are definite failures: the requested write has not taken effect and never will.
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec


class LockKind(enum.IntEnum):
    """The operation that a lock represents. The values match kvrpcpb.Op."""

    PUT = 0
    DELETE = 1
    LOCK = 2
    """Writes no value, but protects the key from conflicts like a write."""
    PESSIMISTIC = 5
    """Held by a pessimistic transaction that has not prewritten the key yet."""


class ConflictReason(enum.IntEnum):
    """The cause of a WriteConflict. The values match kvrpcpb.WriteConflict.Reason."""

    UNKNOWN = 0
    OPTIMISTIC = 1
    PESSIMISTIC_RETRY = 2
    SELF_ROLLED_BACK = 3
    RC_CHECK_TS = 4
    LAZY_UNIQUENESS_CHECK = 5


class LockInfo(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A lock, as reported to clients.

    Attributes:
        key: the locked user key.
        primary: the primary key, whose state determines the outcome of the transaction.
        ttl_ms: how long the lock is valid, counted from the physical part of start_ts.
        for_update_ts: nonzero in a pessimistic transaction.
        txn_size: the approximate number of keys in the transaction.
        min_commit_ts: the lowest allowed commit timestamp. If it is 0, readers must not push it.
        use_async_commit: whether the transaction is committed once all its keys are prewritten.
        secondaries: the transaction's other keys. Set only on the primary lock of an async commit.
    """

    key: bytes
    primary: bytes
    start_ts: int
    ttl_ms: int = 0
    kind: LockKind = LockKind.PUT
    for_update_ts: int = 0
    txn_size: int = 0
    min_commit_ts: int = 0
    use_async_commit: bool = False
    secondaries: tuple[bytes, ...] = ()


class Locked(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Another transaction holds a lock on the key."""

    lock: LockInfo


class WriteConflict(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Another transaction has written the key since start_ts (or since for_update_ts)."""

    key: bytes
    start_ts: int
    conflict_start_ts: int
    conflict_commit_ts: int
    primary: bytes = b""
    reason: ConflictReason = ConflictReason.OPTIMISTIC


class AlreadyExist(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """An insert failed because the key already exists."""

    key: bytes


class WaitForEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Transaction ``txn`` waits for ``wait_for_txn`` at ``key``."""

    txn: int
    wait_for_txn: int
    key: bytes = b""


class Deadlock(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Waiting for the lock would cause a deadlock; this request is the victim."""

    lock_ts: int
    lock_key: bytes
    deadlock_key_hash: int
    wait_chain: tuple[WaitForEntry, ...] = ()


class CommitTsExpired(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The commit timestamp is below min_commit_ts, which a reader has pushed."""

    key: bytes
    start_ts: int
    attempted_commit_ts: int
    min_commit_ts: int


class TxnNotFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The primary key has neither a lock nor a commit or rollback record for the transaction."""

    start_ts: int
    primary: bytes


class TxnLockNotFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A commit found no lock, because the transaction was rolled back."""

    key: bytes


class PrimaryMismatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request names this key as the primary, but its lock has a different primary."""

    lock: LockInfo


class AssertionFailed(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A mutation's assertion about the key's existence does not hold."""

    key: bytes
    start_ts: int
    existing_start_ts: int = 0
    existing_commit_ts: int = 0


class Abort(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request was rejected for the given ``reason``, and must not be retried."""

    reason: str


TxnError: TypeAlias = (
    Locked
    | WriteConflict
    | AlreadyExist
    | Deadlock
    | CommitTsExpired
    | TxnNotFound
    | TxnLockNotFound
    | PrimaryMismatch
    | AssertionFailed
    | Abort
)
