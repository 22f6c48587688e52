"""The contract between a store and the transactional rules: what they read, and what they decide.

The leader of a region, after it has applied the first entry of its term, serves a write request like
this:

1. ``keys = mvcc.keys_of(request, reader)``; wait until the request has the latches of all keys;
2. ``decision = mvcc.decide(request, reader, memory, keys)``;
3. ``memory.hold(decision.memory_locks)``, and propose ``decision.writes`` as one entry;
4. when the entry is applied: ``memory.release(decision.memory_locks)``, send ``decision.reply``,
   release the latches, and wake requests that wait for ``decision.unlocked_keys``.  If the entry is not
   committed, or the leader steps down: release locks and latches, and reply with a region error.

Steps 2 and 3 belong to the same callback: nothing may change between them.  A decision without writes
needs no entry.  But its reply depends on the leader's state, so it must be confirmed like a read,
by lease or ReadIndex.  Otherwise a deposed leader could answer "no such lock" for a transaction
that its successor has.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

import msgspec

from splitbrain.cluster.messages.key_errors import TxnError
from splitbrain.cluster.messages.txn import TxnAnswer
from splitbrain.cluster.mvcc.codec import Lock
from splitbrain.cluster.storage.columns import Column, Write

WAIT_LIMIT_MS = 1000
"""The longest wait of a lock request (TiKV's wait-for-lock-timeout)."""


class Reader(Protocol):
    """The applied state of one region (:class:`~splitbrain.cluster.storage.columns.Columns`)."""

    def get(self, column: Column, key: bytes) -> bytes | None:
        """The value stored under ``key``."""

    def scan(
        self, column: Column, start: bytes = b"", end: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Stored pairs of [start, end), in ascending or descending order."""


class Wait(msgspec.Struct, frozen=True, gc=False):
    """A pessimistic lock request waits for another transaction's lock.

    Attributes:
        key: the user's key.
        start_ts: the waiting transaction.
        lock_ts: the transaction that holds the lock.
        first_lock: the waiting transaction has no lock yet, so there can be no deadlock.
        limit_ms: maximum time; after it ``Decision.reply`` is sent.
    """

    key: bytes
    start_ts: int
    lock_ts: int
    first_lock: bool
    limit_ms: int


class Decision(msgspec.Struct, frozen=True):
    """The decision about a request.

    Attributes:
        reply: sent AFTER ``writes`` are applied; with ``wait``: after the wait has timed out.
        writes: proposed at once, as one entry; often empty.
        memory_locks: locks (encoded key, lock) to be kept in memory UNTIL ``writes`` are applied.
        unlocked_keys: user keys whose locks ``writes`` remove; requests that wait for them are woken.
        wait: the request has to wait; it is decided again when the lock is released.
    """

    reply: TxnAnswer
    writes: tuple[Write, ...] = ()
    memory_locks: tuple[tuple[bytes, Lock], ...] = ()
    unlocked_keys: tuple[bytes, ...] = ()
    wait: Wait | None = None


class Refused(Exception):
    """A rule refuses the request; ``error`` is for the client."""

    def __init__(self, error: TxnError) -> None:
        super().__init__(error)
        self.error = error
