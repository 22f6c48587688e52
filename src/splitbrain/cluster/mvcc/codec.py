r"""The encoding of stored keys, locks and records. A key's versions are adjacent, newest first.

A user key is split into groups of eight bytes, and the last group is padded with zeros. Each group
is followed by a marker: 0xFF minus the number of padding bytes. If the key's length is a multiple
of eight, an extra group of padding is added. Encoded keys therefore sort like user keys, and no
encoded key is a prefix of another, so the versions of two keys never interleave. This is the
memcomparable format of MyRocks, which TiKV also uses.

    >>> encode_key(b"abc").hex(" ")
    '61 62 63 00 00 00 00 00 fa'
    >>> encode_key(b"a") < encode_key(b"a\0") < encode_key(b"b")
    True

A version's suffix is its big-endian timestamp with all bits inverted, so newer versions sort first.

    >>> key = encode_key(b"abc")
    >>> versioned(key, 7) < versioned(key, 6)
    True
    >>> split_version(versioned(key, 7)) == (key, 7)
    True

Within ``mvcc``, "key" means an encoded key. Messages contain user keys, which are converted on the
way in and out. An empty range bound means "unbounded" and is never encoded.
"""

from __future__ import annotations

import enum
import struct

import msgspec

from splitbrain.cluster.messages.key_errors import LockInfo, LockKind

# -- keys --------------------------------------------------------------------------------------


TS_MAX = 2**64 - 1
"""The read timestamp that selects the newest version."""

LOGICAL_BITS = 18
_GROUP = 8
_FULL_MARKER = b"\xff"
_ENDINGS = tuple(bytes(padding) + bytes([0xFF - padding]) for padding in range(_GROUP, 0, -1))
"""The padding and marker of the last group, indexed by the number of key bytes in it."""
_SUFFIX = struct.Struct(">Q")


def encode_key(key: bytes) -> bytes:
    """Encode a user key."""
    groups = []
    start, length = 0, len(key)
    while start + _GROUP <= length:
        groups.append(key[start : start + _GROUP])
        start += _GROUP
    groups.append(key[start:] + _ENDINGS[length - start])
    return _FULL_MARKER.join(groups)


def encode_bound(key: bytes) -> bytes:
    """Encode a range bound. An empty bound stays empty."""
    return encode_key(key) if key else b""


def decode_key(encoded: bytes) -> bytes:
    """Decode an encoded key into the user key.

    Raises:
        ValueError: the input is not a valid encoded key.
    """
    if encoded:
        padded_key = bytearray(encoded)
        del padded_key[_GROUP :: _GROUP + 1]  # the markers
        key = bytes(padded_key[: encoded[-1] - 0xFF])
        if encode_key(key) == encoded:
            return key
    raise ValueError(f"not an encoded key: {encoded.hex()}")


def versioned(key: bytes, timestamp: int) -> bytes:
    """Return the stored key for one version of an encoded key."""
    return key + _SUFFIX.pack(TS_MAX - timestamp)


def split_version(stored: bytes) -> tuple[bytes, int]:
    """Split a stored key into its encoded key and its timestamp."""
    return stored[:-8], TS_MAX - int.from_bytes(stored[-8:], "big")


def versions_end(key: bytes) -> bytes:
    """Return a bound above all versions of ``key`` and below those of the next key."""
    return key + b"\xff" * (_SUFFIX.size + 1)


def physical_ms(timestamp: int) -> int:
    """Return the physical (wall-clock) part of a timestamp, in milliseconds."""
    return timestamp >> LOGICAL_BITS


# -- locks and records -------------------------------------------------------------------------


SHORT_VALUE_BYTES_MAX = 255
"""Longer values are stored in the DEFAULT column family."""


class WriteKind(enum.IntEnum):
    """The kind of a write record."""

    PUT = 0
    DELETE = 1
    LOCK = 2
    """The transaction locked the key without changing it."""
    ROLLBACK = 3
    """The transaction was rolled back, and will never write the key."""


class Lock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A transaction's lock on a key.

    Attributes:
        kind: the kind of the future commit record, or PESSIMISTIC.
        primary: the user key whose state determines the outcome of the transaction.
        start_ts: the start timestamp, which identifies the transaction.
        ttl_ms: how long the lock is valid, counted from the physical part of start_ts.
        short_value: the value of a PUT, if it is short enough to be stored inline.
        for_update_ts: 0 in an optimistic transaction.
        txn_size: the approximate number of keys in the transaction.
        min_commit_ts: the lowest allowed commit timestamp. If it is 0, readers must not push it.
        use_async_commit: whether the transaction is committed once all its keys are prewritten.
        secondaries: the other user keys. Set only on the primary lock of an async commit.
        rollback_ts: the start timestamps of other transactions that were rolled back at this key. A
            commit record at one of these timestamps overwrites the rollback record, so it must set
            ``has_overlapped_rollback``.
        one_pc: whether the lock belongs to a one-phase commit. Such a lock exists only in memory.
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
    """A commit or rollback record.

    A lock is stored under its key. A commit record is stored under its key and commit timestamp,
    and a rollback record under its key and start timestamp. A value of up to 255 bytes is stored
    inline, first in the lock and later in the record. A longer value is stored in the DEFAULT
    column family under its key and *start* timestamp, so that a commit does not have to move it.

    Attributes:
        start_ts: the start timestamp, which identifies the transaction and locates a long value.
        short_value: the value of a PUT, if it is short enough to be stored inline.
        protected: whether later rollbacks must leave this ROLLBACK record in place.
        has_overlapped_rollback: whether the transaction that *started* at this record's commit
            timestamp was rolled back at this key. Its rollback record would have the same stored
            key.
        gc_fence: the commit timestamp of the next newer PUT or DELETE at the time when
            has_overlapped_rollback was set, or 0 if there was none. Setting the flag rewrites the
            record, which restores it on a replica that had already garbage collected it. Readers at
            or above the fence must therefore ignore the record.
    """

    kind: WriteKind
    start_ts: int
    short_value: bytes | None = None
    protected: bool = False
    has_overlapped_rollback: bool = False
    gc_fence: int = 0

    @property
    def is_data(self) -> bool:
        """Whether the record is a PUT or DELETE, the two kinds that are visible to readers."""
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
    """Describe the lock on the encoded ``key`` for a client."""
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
