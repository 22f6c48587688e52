"""The log file's record format, and how corruption is distinguished from a torn tail.

A record is a 12-byte header followed by a payload:

    magic 2 | type 1 | reserved 1 | length 4 | checksum 4 | payload

The checksum (CRC-32) covers the record's offset in the file, its type, its length and the payload.
Including the offset ensures that a log file which is stored as a value inside another one is not
mistaken for records.

Reading stops at the first invalid record, which has one of two causes:

- A **torn tail** is harmless. The machine lost power while writing the last bytes, so they were
  never acknowledged and can be discarded. Valid records may follow them, because a disk can write
  pages in any order.
- **Corruption** means that bits have changed in records that were already durable. Truncating the
  file there would silently lose acknowledged data, so the store must not start
  (:class:`CorruptLog`).

To distinguish the two, the writer adds a ``SYNCED`` record after each sync, and at the end of each
replaced file. It contains the offset up to which the file was durable. If the invalid record is
below the offset in any ``SYNCED`` record, anywhere in the file, the file is corrupt. Otherwise, it
has a torn tail:

    >>> log = pack(0, SYNCED, synced_payload(0))
    >>> for payload in (b"first", b"second"):
    ...     log += pack(len(log), 1, payload)
    >>> scan("f", log.replace(b"first", b"worst"))[1]
    20
    >>> log += pack(len(log), SYNCED, synced_payload(len(log)))
    >>> scan("f", log.replace(b"first", b"worst"))  # doctest: +ELLIPSIS
    Traceback (most recent call last):
    splitbrain.cluster.storage.records.CorruptLog: log file f is corrupt at byte 20: ...

Older formats have no ``SYNCED`` records. In those files, any valid record after the invalid one is
treated as a sign of corruption.
"""

from __future__ import annotations

import struct
from typing import NamedTuple
from zlib import crc32

from splitbrain.errors import HostError

SYNCED = 7
"""The type of the record that marks how much of the file was durable. See :func:`synced_payload`."""

MAGIC = b"\xb5\x1b"
_HEADER = struct.Struct("<2sBBII")
_CHECKSUM_INPUT = struct.Struct("<QBI")


class CorruptLog(HostError):
    """A log file is corrupt. The store must not start until its data has been replaced."""

    def __init__(self, file: str, offset: int, problem: str) -> None:
        super().__init__(
            f"log file {file} is corrupt at byte {offset}: {problem}. Acknowledged data may "
            "have been lost, so this store will not start. Remove its data and add it to "
            "the cluster as a new store."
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
    """Build the payload of a ``SYNCED`` record, which marks everything below ``offset`` as durable."""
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
    """Read all records up to the first invalid one.

    For an undamaged file, the time is linear in its size. Otherwise, every occurrence of the magic
    bytes after the invalid record is also tried as a record.

    Returns:
        The records and the offset at which they end. That is ``len(data)``, or the start of a torn
            tail that the caller must discard.

    Raises:
        CorruptLog: the first invalid record had been durable.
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
                problem = f"the record is invalid, but a valid one follows at byte {later}"
                raise CorruptLog(file, offset, problem)
            later = data.find(MAGIC, later + 1)
    return records, offset


def _proves_durable(record: Record, offset: int) -> bool:
    return record.type == SYNCED and int.from_bytes(record.payload, "big") > offset
