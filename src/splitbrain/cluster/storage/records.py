"""The records of the log file, and how to tell a corrupt file from a torn tail.

A record is a 12-byte header and a payload:

    magic 2 | type 1 | reserved 1 | length 4 | checksum 4 | payload

The checksum (CRC-32) covers the record's offset in the file, its type, its length and the payload.  The
offset is part of it so that a log file which is stored as a value in another one is not read as
records.

Reading stops at the first invalid record.  It can have two causes; one is harmless, the other is a loss
of acknowledged data:

- A **torn tail**: the machine lost power while it wrote the last bytes.  They were never acknowledged,
  and are cut off.  Valid records may follow them, because a disk writes pages in any order.
- A **corrupt middle**: bits have changed in records that were written long ago.  Cutting the file here
  would silently lose acknowledged data, so the store must refuse to start (:class:`CorruptLog`).

To tell them apart, the writer adds a record of type ``SYNCED`` after each sync, and at the end of each
file that it replaces.  It has the offset up to which the file was durable.  If the invalid record is
below the offset of any such record, anywhere in the file, the file is corrupt; otherwise it has a torn
tail:

    >>> log = pack(0, SYNCED, synced_payload(0))
    >>> for payload in (b"first", b"second"):
    ...     log += pack(len(log), 1, payload)
    >>> scan("f", log.replace(b"first", b"worst"))[1]
    20
    >>> log += pack(len(log), SYNCED, synced_payload(len(log)))
    >>> scan("f", log.replace(b"first", b"worst"))  # doctest: +ELLIPSIS
    Traceback (most recent call last):
    splitbrain.cluster.storage.records.CorruptLog: log file f is corrupt at byte 20: ...

Files of older formats have no such record.  There, any valid record after the invalid one is a sign of
corruption.
"""

from __future__ import annotations

import struct
from typing import NamedTuple
from zlib import crc32

from splitbrain.errors import HostError

SYNCED = 7
"""Type of the records that say how much of the file was durable; see :func:`synced_payload`."""

MAGIC = b"\xb5\x1b"
_HEADER = struct.Struct("<2sBBII")
_CHECKSUM_INPUT = struct.Struct("<QBI")


class CorruptLog(HostError):
    """A log file is corrupt: this store must not start, and its data must be replaced."""

    def __init__(self, file: str, offset: int, problem: str) -> None:
        super().__init__(
            f"log file {file} is corrupt at byte {offset}: {problem}; acknowledged data may be "
            f"lost, so this store refuses to start: remove its data and let it join as a new one"
        )
        self.file = file
        self.offset = offset


class Record(NamedTuple):
    """One record of the file."""

    offset: int
    type: int
    payload: bytes


def _checksum(offset: int, type_: int, payload: bytes | memoryview) -> int:
    return crc32(payload, crc32(_CHECKSUM_INPUT.pack(offset, type_, len(payload))))


def pack(offset: int, type_: int, payload: bytes) -> bytes:
    checksum = _checksum(offset, type_, payload)
    return _HEADER.pack(MAGIC, type_, 0, len(payload), checksum) + payload


def synced_payload(offset: int) -> bytes:
    """The payload of a ``SYNCED`` record: all below ``offset`` is durable."""
    return offset.to_bytes(8, "big")


def _record_at(view: memoryview, offset: int) -> Record | None:
    if len(view) - offset < _HEADER.size:
        return None
    magic, type_, reserved, length, checksum = _HEADER.unpack_from(view, offset)
    start = offset + _HEADER.size
    if magic != MAGIC or reserved or length > len(view) - start:
        return None
    payload = view[start : start + length]
    if _checksum(offset, type_, payload) != checksum:
        return None
    return Record(offset, type_, bytes(payload))


def scan(file: str, data: bytes) -> tuple[list[Record], int]:
    """All records up to the first invalid one, and the offset where they end.

    Returns:
        The records, and ``len(data)`` or the offset of a torn tail, which the caller cuts off.

    Raises:
        CorruptLog: the first invalid record was once durable.

    The time is linear in the file's size if it is not damaged.  Otherwise each occurrence of the magic
    bytes after the invalid record is tried.
    """
    view = memoryview(data)
    records: list[Record] = []
    offset = 0
    while offset < len(data):
        record = _record_at(view, offset)
        if record is None:
            break
        records.append(record)
        offset += _HEADER.size + len(record.payload)
    if offset < len(data):
        has_sync_records = any(record.type == SYNCED for record in records)
        later = data.find(MAGIC, offset + 1)
        while later >= 0:
            record = _record_at(view, later)
            if record is not None and (not has_sync_records or _proves_durable(record, offset)):
                problem = f"no valid record here, but one at byte {later}"
                raise CorruptLog(file, offset, problem)
            later = data.find(MAGIC, later + 1)
    return records, offset


def _proves_durable(record: Record, offset: int) -> bool:
    return record.type == SYNCED and int.from_bytes(record.payload, "big") > offset
