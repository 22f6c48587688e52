r"""The encoding of stored keys, locks and records.  The versions of a key are adjacent, newest first.

A user key is cut into groups of eight bytes, the last one padded with zeros.  After each group comes a
marker: 0xFF minus the number of padding bytes.  A key whose length is a multiple of eight gets one more
group, of padding only.  So encoded keys have the same order as user keys, and no encoded key is a
prefix of another: with suffixes, the versions of two keys never mix.  (This is MyRocks' memcomparable
format, which TiKV uses.)

    >>> encode_key(b"abc").hex(" ")
    '61 62 63 00 00 00 00 00 fa'
    >>> encode_key(b"a") < encode_key(b"a\0") < encode_key(b"b")
    True

The suffix of a version is its timestamp with all bits flipped, big-endian, so a later one sorts first.

    >>> key = encode_key(b"abc")
    >>> versioned(key, 7) < versioned(key, 6)
    True
    >>> split_version(versioned(key, 7)) == (key, 7)
    True

In ``mvcc`` a "key" is an encoded key; messages have user keys, which are converted where requests come
in and replies go out.  An empty bound of a range means "unbounded" and is never encoded.
"""

from __future__ import annotations

import enum
import struct

import msgspec

from splitbrain.cluster.messages.key_errors import LockInfo, LockKind

# -- keys --------------------------------------------------------------------------------------


TS_MAX = 2**64 - 1
"""As the version of a read: the newest one."""

LOGICAL_BITS = 18
_GROUP = 8
_FULL_MARKER = b"\xff"
_ENDINGS = tuple(bytes(padding) + bytes([0xFF - padding]) for padding in range(_GROUP, 0, -1))
"""Padding and marker of the last group, by the number of the key's bytes in it."""
_SUFFIX = struct.Struct(">Q")


def encode_key(key: bytes) -> bytes:
    """The encoded form of a user key."""
    groups = []
    start, length = 0, len(key)
    while start + _GROUP <= length:
        groups.append(key[start : start + _GROUP])
        start += _GROUP
    groups.append(key[start:] + _ENDINGS[length - start])
    return _FULL_MARKER.join(groups)


def encode_bound(key: bytes) -> bytes:
    """The encoded form of a range's bound; empty stays empty."""
    return encode_key(key) if key else b""


def decode_key(encoded: bytes) -> bytes:
    """The user key.

    Raises:
        ValueError: this is not an encoded key.
    """
    if encoded:
        padded_key = bytearray(encoded)
        del padded_key[_GROUP :: _GROUP + 1]  # the markers
        key = bytes(padded_key[: encoded[-1] - 0xFF])
        if encode_key(key) == encoded:
            return key
    raise ValueError(f"not an encoded key: {encoded.hex()}")


def versioned(key: bytes, timestamp: int) -> bytes:
    """The stored key of one version of an encoded key."""
    return key + _SUFFIX.pack(TS_MAX - timestamp)


def split_version(stored: bytes) -> tuple[bytes, int]:
    """The encoded key and the timestamp of a stored version."""
    return stored[:-8], TS_MAX - int.from_bytes(stored[-8:], "big")


def versions_end(key: bytes) -> bytes:
    """A bound above all versions of ``key`` and below those of the next key."""
    return key + b"\xff" * (_SUFFIX.size + 1)


def physical_ms(timestamp: int) -> int:
    """The wall-clock part of an oracle's timestamp, in milliseconds."""
    return timestamp >> LOGICAL_BITS


# -- locks and records -------------------------------------------------------------------------


SHORT_VALUE_BYTES_MAX = 255
"""A longer value goes to the DEFAULT column."""


class WriteKind(enum.IntEnum):
    """What a transaction did to a key."""

    PUT = 0
    DELETE = 1
    LOCK = 2
    """It only locked the key."""
    ROLLBACK = 3
    """It was rolled back, and will never write the key."""


class Lock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The lock of a transaction on a key.

    Attributes:
        kind: the kind of its commit record, or PESSIMISTIC.
        primary: the user key that decides the outcome of the transaction.
        start_ts: identifies the transaction.
        ttl_ms: the lock expires this long after start_ts (its physical part).
        short_value: the value of a PUT, unless it is long.
        for_update_ts: 0 in an optimistic transaction.
        txn_size: the approximate number of keys of the transaction.
        min_commit_ts: the commit timestamp is at least this; 0: it must not be pushed.
        use_async_commit: the transaction is committed once all its keys are prewritten.
        secondaries: on the primary of an async commit, the other user keys.
        rollback_ts: start timestamps of transactions that were rolled back at this key.  A commit
            record at the same timestamp would replace their rollback record, and then has to say so.
        one_pc: a one-phase commit; such a lock is never stored, only kept in memory.
    """

    kind: LockKind
    primary: bytes
    start_ts: int
    ttl_ms: int = 0
    short_value: bytes | None = None
    for_update_ts: int = 0
    txn_size: int = 0
    min_commit_ts: int = 0
    use_async_commit: bool = False
    secondaries: tuple[bytes, ...] = ()
    rollback_ts: tuple[int, ...] = ()
    one_pc: bool = False


class WriteRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a transaction did to a key.

    A lock is stored under its key; a record under its key and commit timestamp (a rollback record under
    its start timestamp).  A value of up to 255 bytes is in the lock, and later in the record.  A longer
    one is in the DEFAULT column, under its key and *start* timestamp, so that a commit need not move
    it.

    Attributes:
        start_ts: identifies the transaction; a long value is stored under it.
        short_value: the value of a PUT, unless it is long.
        protected: a later rollback must not remove this ROLLBACK record.
        has_overlapped_rollback: the transaction that *started* at this record's commit timestamp
            was rolled back here; its rollback record would have the same stored key.
        gc_fence: with has_overlapped_rollback, the commit timestamp of the next newer PUT or DELETE
            when this record was rewritten (0: none).  A replica that had already collected the
            record as garbage gets it back; readers at or above the fence must ignore it.
    """

    kind: WriteKind
    start_ts: int
    short_value: bytes | None = None
    protected: bool = False
    has_overlapped_rollback: bool = False
    gc_fence: int = 0

    @property
    def is_data(self) -> bool:
        """Whether it is a PUT or DELETE, which readers see."""
        return self.kind <= WriteKind.DELETE

    @property
    def is_commit(self) -> bool:
        return self.kind is not WriteKind.ROLLBACK

    def is_fenced(self, timestamp: int) -> bool:
        """Whether a reader at ``timestamp`` must ignore this record."""
        return 0 < self.gc_fence <= timestamp


_encoder = msgspec.msgpack.Encoder()
_lock_decoder = msgspec.msgpack.Decoder(Lock)
_record_decoder = msgspec.msgpack.Decoder(WriteRecord)


def encode_lock(lock: Lock) -> bytes:
    return _encoder.encode(lock)


def decode_lock(data: bytes) -> Lock:
    return _lock_decoder.decode(data)


def encode_record(record: WriteRecord) -> bytes:
    return _encoder.encode(record)


def decode_record(data: bytes) -> WriteRecord:
    return _record_decoder.decode(data)


def lock_info(key: bytes, lock: Lock) -> LockInfo:
    """The lock at the encoded ``key``, as reported to clients."""
    return LockInfo(
        key=decode_key(key),
        primary=lock.primary,
        start_ts=lock.start_ts,
        ttl_ms=lock.ttl_ms,
        kind=lock.kind,
        for_update_ts=lock.for_update_ts,
        txn_size=lock.txn_size,
        min_commit_ts=lock.min_commit_ts,
        use_async_commit=lock.use_async_commit,
        secondaries=lock.secondaries,
    )
