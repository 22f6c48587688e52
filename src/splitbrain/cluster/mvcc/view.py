"""The columns as transactions see and write them: locks, records newest first, values, fates.

``Reader`` and ``Decision`` are the contract between a store and the transactional rules.  The
leader of a region, after it has applied the first entry of its term, serves a write request like this:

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
from typing import NamedTuple, Protocol

import msgspec

from splitbrain.cluster.messages.key_errors import LockKind, TxnError
from splitbrain.cluster.messages.txn import HeldLock, HeldRecord, ListRecordsReply, TxnAnswer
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

# -- the contract with a store -----------------------------------------------------------------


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


# -- the view ----------------------------------------------------------------------------------


class Version(NamedTuple):
    """A record, and the timestamp under which it is stored."""

    commit_ts: int
    record: WriteRecord

    def rolls_back(self, start_ts: int) -> bool:
        """Whether it shows that the transaction which began at ``start_ts`` was rolled back."""
        if self.commit_ts != start_ts:
            return False
        return not self.record.is_commit or self.record.has_overlapped_rollback


class Fate(NamedTuple):
    """The outcome of a transaction at one key, by the key's records; all empty: it has no record.

    Attributes:
        committed: its commit record.
        rolled_back: it has a rollback record, or another transaction's record has the flag for it.
        overlapped: if neither: another transaction's commit record at the timestamp that its rollback
            record would have.
        fence: commit timestamp of the next PUT or DELETE above ``overlapped`` (0: none).
    """

    committed: Version | None = None
    rolled_back: bool = False
    overlapped: WriteRecord | None = None
    fence: int = 0


ROLLED_BACK = Fate(rolled_back=True)
NO_RECORDS = Fate()


class View:
    """The applied state of a region; keys are encoded."""

    __slots__ = ("_reader",)

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    def lock(self, key: bytes) -> Lock | None:
        data = self._reader.get(Column.LOCK, key)
        return None if data is None else decode_lock(data)

    def locks(
        self, start: bytes = b"", end: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Lock]]:
        """All locks of [start, end), in ascending or descending order."""
        for key, data in self._reader.scan(Column.LOCK, start, end, reverse=reverse):
            yield key, decode_lock(data)

    def versions(self, key: bytes, max_commit_ts: int = TS_MAX) -> Iterator[Version]:
        """Records of ``key`` with commit_ts <= ``max_commit_ts``, the newest first."""
        records = self._reader.scan(
            Column.WRITE, versioned(key, max_commit_ts), versions_end(key)
        )
        for stored, data in records:
            yield Version(split_version(stored)[1], decode_record(data))

    def newest_version(self, key: bytes, max_commit_ts: int = TS_MAX) -> Version | None:
        """The newest record of any kind with commit_ts <= ``max_commit_ts``."""
        return next(self.versions(key, max_commit_ts), None)

    def visible_put(self, key: bytes, read_ts: int = TS_MAX) -> Version | None:
        """The PUT that a reader at ``read_ts`` gets; None: the key is absent."""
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
        assert value is not None, f"value of {key.hex()} at {entry.start_ts} is lost"
        return value

    def fate(self, key: bytes, start_ts: int) -> Fate:
        """The outcome at ``key`` of the transaction that began at ``start_ts``.

        The search begins at the newest record, because a pessimistic transaction may commit after
        others that began later.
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
        """Encoded keys of [start, end) that have records; with ``locked`` also those with only a lock.

        It seeks from key to key, so keys with many versions cost no more than others.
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
    """The view of a decision, with the writes that it has made so far; reads do not see these writes.

    Of several writes to one stored key the last one wins.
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
        """Write the commit record for ``lock``; a long value stays where it is.

        If a transaction that began exactly at ``commit_ts`` was rolled back here, the record gets a
        flag for it, because it replaces the rollback record.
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
        self, reply: TxnAnswer, *, memory_locks: tuple[tuple[bytes, Lock], ...] = ()
    ) -> Decision:
        """The decision to apply all these writes, and then to reply."""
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
    """All locks and records of [start, end); the bounds are encoded.

    A missing value is None, not an error.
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
