"""Typed access to the column families: locks, records (newest first), values and outcomes.

``Reader`` and ``Decision`` form the interface between a store and the transaction rules. Once a
region's leader has applied the first entry of its term, it serves a write request as follows:

1. It calls ``keys = mvcc.keys_of(request, reader)``, and waits for the latches of all those keys.
2. It calls ``decision = mvcc.decide(request, reader, memory, keys)``.
3. It calls ``memory.hold(decision.memory_locks)``, and proposes ``decision.writes`` as one entry.
4. When the entry is applied, it calls ``memory.release(decision.memory_locks)``, sends
   ``decision.reply``, releases the latches, and wakes the requests that are waiting for
   ``decision.unlocked_keys``. If the entry is not committed or the leader steps down, it releases
   the locks and latches, and replies with a region error.

Steps 2 and 3 must run in the same callback, so that nothing changes between them. A decision
without writes needs no log entry. Its reply still depends on the leader's state, so it must be
confirmed like a read, by lease or ReadIndex. Otherwise, a deposed leader could report "no such
lock" for a lock that its successor holds.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple, Protocol

import msgspec

from splitbrain.cluster.messages.key_errors import LockKind, TxnError
from splitbrain.cluster.messages.txn import HeldLock, HeldRecord, ListRecordsReply, TxnResponse
from splitbrain.cluster.mvcc import coverage
from splitbrain.cluster.mvcc.codec import (
    TS_MAX,
    Lock,
    WriteKind,
    WriteRecord,
    decode_key,
    decode_lock,
    decode_record,
    encode_lock,
    encode_record,
    lock_info,
    split_version,
    versioned,
    versions_end,
)
from splitbrain.cluster.storage.columns import Column, Write

# -- the interface to a store ------------------------------------------------------------------


WAIT_LIMIT_MS = 1000
"""The maximum time that a lock request waits (TiKV's wait-for-lock-timeout)."""


class Reader(Protocol):
    """The applied state of one region (:class:`~splitbrain.cluster.storage.columns.Columns`)."""

    def get(self, column: Column, key: bytes) -> bytes | None:
        """Return the value stored under ``key``."""

    def scan(
        self, column: Column, start: bytes = b"", end: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the stored pairs in [start, end), in ascending or descending order."""


class Wait(msgspec.Struct, frozen=True, gc=False):
    """A pessimistic lock request that is waiting for another transaction's lock.

    Attributes:
        key: the user key.
        start_ts: the start timestamp of the waiting transaction.
        lock_ts: the start timestamp of the transaction that holds the lock.
        first_lock: whether the waiting transaction holds no locks yet, which rules out a deadlock.
        limit_ms: the maximum wait, after which ``Decision.reply`` is sent.
    """

    key: bytes
    start_ts: int
    lock_ts: int
    first_lock: bool
    limit_ms: int


class Decision(msgspec.Struct, frozen=True):
    """The result of applying the transaction rules to a request.

    Attributes:
        reply: the reply to send *after* ``writes`` are applied or, if ``wait`` is set, after the
            wait times out.
        writes: the writes to propose immediately, as one entry. Often empty.
        memory_locks: (encoded key, lock) pairs to hold in memory *until* ``writes`` are applied.
        unlocked_keys: the user keys that ``writes`` unlock. Requests waiting for them are woken.
        wait: set if the request must wait. It is decided again when the lock is released.
    """

    reply: TxnResponse
    writes: tuple[Write, ...] = ()
    memory_locks: tuple[tuple[bytes, Lock], ...] = ()
    unlocked_keys: tuple[bytes, ...] = ()
    wait: Wait | None = None


class Rejected(Exception):
    """Raised when a rule rejects the request. ``error`` is returned to the client."""

    def __init__(self, error: TxnError) -> None:
        super().__init__(error)
        self.error = error


# -- the view ----------------------------------------------------------------------------------


class Version(NamedTuple):
    """A record, and the timestamp under which it is stored."""

    commit_ts: int
    record: WriteRecord

    def rolls_back(self, start_ts: int) -> bool:
        """Whether this record shows that the transaction with this ``start_ts`` was rolled back."""
        if self.commit_ts != start_ts:
            return False
        return not self.record.is_commit or self.record.has_overlapped_rollback


class Fate(NamedTuple):
    """A transaction's outcome according to one key's records. All fields are empty if it has none.

    Attributes:
        committed: the transaction's commit record.
        rolled_back: whether the transaction has a rollback record, or is marked as rolled back in
            another transaction's record.
        overlapped: if it has neither, another transaction's commit record that is stored where its
            rollback record would be.
        fence: the commit timestamp of the next PUT or DELETE above ``overlapped``, or 0.
    """

    committed: Version | None = None
    rolled_back: bool = False
    overlapped: WriteRecord | None = None
    fence: int = 0


ROLLED_BACK = Fate(rolled_back=True)
NO_RECORDS = Fate()


class View:
    """A typed view of a region's applied state. Keys are encoded."""

    __slots__ = ("_reader",)

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    def lock(self, key: bytes) -> Lock | None:
        data = self._reader.get(Column.LOCK, key)
        return None if data is None else decode_lock(data)

    def locks(
        self, start: bytes = b"", end: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Lock]]:
        """Yield all locks in [start, end), in ascending or descending order."""
        for key, data in self._reader.scan(Column.LOCK, start, end, reverse=reverse):
            yield key, decode_lock(data)

    def versions(self, key: bytes, max_commit_ts: int = TS_MAX) -> Iterator[Version]:
        """Yield the records of ``key`` with commit_ts <= ``max_commit_ts``, newest first."""
        records = self._reader.scan(
            Column.WRITE, versioned(key, max_commit_ts), versions_end(key)
        )
        for stored, data in records:
            yield Version(split_version(stored)[1], decode_record(data))

    def newest_version(self, key: bytes, max_commit_ts: int = TS_MAX) -> Version | None:
        """Return the newest record of any kind with commit_ts <= ``max_commit_ts``."""
        return next(self.versions(key, max_commit_ts), None)

    def visible_put(self, key: bytes, read_ts: int = TS_MAX) -> Version | None:
        """Return the PUT that is visible at ``read_ts``, or None if the key is absent."""
        for version in self.versions(key, read_ts):
            if version.record.is_data:
                if version.record.kind is WriteKind.DELETE:
                    return None
                if version.record.is_fenced(read_ts):
                    coverage.READ_FENCED.reached()
                    return None
                return version
        return None

    def value(self, key: bytes, entry: WriteRecord | Lock) -> bytes:
        if entry.short_value is not None:
            return entry.short_value
        value = self._reader.get(Column.DEFAULT, versioned(key, entry.start_ts))
        assert value is not None, f"the value of {key.hex()} at {entry.start_ts} is missing"
        return value

    def fate(self, key: bytes, start_ts: int) -> Fate:
        """Return the outcome at ``key`` of the transaction that started at ``start_ts``.

        The search starts at the newest record, because a pessimistic transaction may commit after
        others that started later.
        """
        fence = 0
        for commit_ts, record in self.versions(key):
            if record.start_ts == start_ts:
                if record.is_commit:
                    return Fate(committed=Version(commit_ts, record))
                return ROLLED_BACK
            if commit_ts == start_ts:
                if record.has_overlapped_rollback:
                    return ROLLED_BACK
                return Fate(overlapped=record, fence=fence)
            if commit_ts < start_ts:
                break
            if record.is_data:
                fence = commit_ts
        return NO_RECORDS

    def user_keys(
        self, start: bytes, end: bytes, *, reverse: bool, locked: bool
    ) -> Iterator[bytes]:
        """Yield the encoded keys in [start, end) that have records or, with ``locked``, a lock.

        The iteration seeks from key to key, so its cost does not depend on the number of versions.
        """
        recorded_keys = self._recorded_keys(start, end, reverse=reverse)
        if not locked:
            yield from recorded_keys
            return
        locks = (key for key, _ in self._reader.scan(Column.LOCK, start, end, reverse=reverse))
        recorded_key, locked_key = next(recorded_keys, None), next(locks, None)
        while recorded_key is not None or locked_key is not None:
            if recorded_key is None or locked_key is None:
                key = recorded_key if locked_key is None else locked_key
            else:
                key = (
                    max(recorded_key, locked_key) if reverse else min(recorded_key, locked_key)
                )
            assert key is not None
            yield key
            if recorded_key == key:
                recorded_key = next(recorded_keys, None)
            if locked_key == key:
                locked_key = next(locks, None)

    def _recorded_keys(self, start: bytes, end: bytes, *, reverse: bool) -> Iterator[bytes]:
        while True:
            records = self._reader.scan(Column.WRITE, start, end, reverse=reverse)
            stored = next(records, None)
            if stored is None:
                return
            key, _ = split_version(stored[0])
            yield key
            if reverse:
                end = key
            else:
                start = versions_end(key)


class Draft(View):
    """A view that also collects the writes of one decision. Reads do not see those writes.

    If a stored key is written more than once, the last write wins.
    """

    __slots__ = ("_writes",)

    def __init__(self, reader: Reader) -> None:
        super().__init__(reader)
        self._writes: dict[tuple[Column, bytes], bytes | None] = {}

    def put_lock(self, key: bytes, lock: Lock) -> None:
        self._writes[Column.LOCK, key] = encode_lock(lock)

    def unlock(self, key: bytes) -> None:
        self._writes[Column.LOCK, key] = None

    def put_record(self, key: bytes, commit_ts: int, record: WriteRecord) -> None:
        self._writes[Column.WRITE, versioned(key, commit_ts)] = encode_record(record)

    def put_commit(self, key: bytes, lock: Lock, start_ts: int, commit_ts: int) -> None:
        """Write the commit record for ``lock``. A long value is not moved.

        If a transaction that started exactly at ``commit_ts`` was rolled back at this key, the
        commit record overwrites its rollback record, and is flagged accordingly.
        """
        record = WriteRecord(
            WriteKind(lock.kind),
            start_ts,
            lock.short_value,
            has_overlapped_rollback=commit_ts in lock.rollback_ts,
        )
        self.put_record(key, commit_ts, record)

    def delete_record(self, key: bytes, commit_ts: int) -> None:
        self._writes[Column.WRITE, versioned(key, commit_ts)] = None

    def put_value(self, key: bytes, start_ts: int, value: bytes) -> None:
        """Store a long value."""
        self._writes[Column.DEFAULT, versioned(key, start_ts)] = value

    def delete_value(self, key: bytes, start_ts: int) -> None:
        """Remove a long value."""
        self._writes[Column.DEFAULT, versioned(key, start_ts)] = None

    def writes(self) -> tuple[Write, ...]:
        return tuple((column, key, value) for (column, key), value in self._writes.items())

    def decision(
        self, reply: TxnResponse, *, memory_locks: tuple[tuple[bytes, Lock], ...] = ()
    ) -> Decision:
        """Build the decision that applies the collected writes and then sends ``reply``."""
        writes = self.writes()
        released = tuple(
            decode_key(key)
            for column, key, value in writes
            if column is Column.LOCK and value is None
        )
        return Decision(reply, writes, memory_locks, released)


# -- ListRecords: all locks and records, for checkers ------------------------------------------


def listing(
    reader: Reader, start: bytes, end: bytes, applied: int, safe_point: int = 0
) -> ListRecordsReply:
    """List all locks and records between the encoded bounds [start, end).

    A missing value is reported as None instead of raising an error.
    """
    locks = tuple(
        HeldLock(lock_info(key, lock), _value(reader, key, lock, lock.kind is LockKind.PUT))
        for key, lock in View(reader).locks(start, end)
    )
    return ListRecordsReply(
        start=decode_key(start) if start else b"",
        end=decode_key(end) if end else b"",
        applied=applied,
        locks=locks,
        records=tuple(_records(reader, start, end)),
        safe_point=safe_point,
    )


def _records(reader: Reader, start: bytes, end: bytes) -> Iterator[HeldRecord]:
    for stored, data in reader.scan(Column.WRITE, start, end):
        key, commit_ts = split_version(stored)
        record = decode_record(data)
        yield HeldRecord(
            key=decode_key(key),
            commit_ts=commit_ts,
            start_ts=record.start_ts,
            kind=record.kind.name.lower(),
            value=_value(reader, key, record, record.kind is WriteKind.PUT),
            overlapped_rollback=record.has_overlapped_rollback,
        )


def _value(
    reader: Reader, key: bytes, written: Lock | WriteRecord, expected: bool
) -> bytes | None:
    if not expected or written.short_value is not None:
        return written.short_value
    return reader.get(Column.DEFAULT, versioned(key, written.start_ts))
