"""Divides a BSON document into its fields. Malformed input raises ``ValueError``."""

from __future__ import annotations

import math
import struct
from collections.abc import Iterator
from typing import NamedTuple

_DOUBLE, _STRING, _DOCUMENT, _ARRAY = 1, 2, 3, 4
_BOOLEAN, _DATE, _REGEX, _INT32, _INT64 = 8, 9, 11, 16, 18
_FIXED_SIZES = {
    _DOUBLE: 8,
    6: 0,  # undefined
    7: 12,  # ObjectId
    _BOOLEAN: 1,
    _DATE: 8,
    10: 0,  # null
    _INT32: 4,
    17: 8,  # timestamp
    _INT64: 8,
    19: 16,  # decimal128
    127: 0,  # max key
    255: 0,  # min key
}
_UNCOUNTED_BYTES = {
    _STRING: 4,
    _DOCUMENT: 0,
    _ARRAY: 0,
    5: 5,  # binary data
    12: 16,  # DBPointer
    13: 4,  # JavaScript
    14: 4,  # symbol
    15: 0,  # JavaScript with a scope
}
"""For the types that begin with a length: how many of their bytes it does not include."""
_EMPTY_DOCUMENT_BYTES = 5
_RENDERED_BYTES_MAX = 4096
_RENDERED_DEPTH_MAX = 8


class BsonValue(NamedTuple):
    """An encoded value. The methods return a neutral result if it has another type."""

    kind: int = 0
    data: bytes = b""

    def text(self) -> bytes:
        return self.data[4:-1] if self.kind == _STRING else b""

    def number(self) -> int | None:
        if self.kind in (_BOOLEAN, _INT32, _INT64):
            return int.from_bytes(self.data, "little", signed=True)
        if self.kind == _DOUBLE:
            (number,) = struct.unpack("<d", self.data)
            return int(number) if math.isfinite(number) else None
        return None

    def fields(self) -> Document:
        """Return the fields of a document, or the elements of an array."""
        return parse(self.data) if self.kind in (_DOCUMENT, _ARRAY) else Document()

    def render(self, depth: int = 0) -> bytes:
        """Return the value as text, in which times and IDs can be masked, unless it is large."""
        if self.kind == _STRING:
            return b'"%b"' % self.text()
        if len(self.data) > _RENDERED_BYTES_MAX or depth > _RENDERED_DEPTH_MAX:
            return self.data
        if self.kind in (_DOCUMENT, _ARRAY):
            fields = self.fields().items()
            parts = (name.encode() + b":" + value.render(depth + 1) for name, value in fields)
            return b"{%b}" % b",".join(parts)
        if self.kind in (_DATE, _INT32, _INT64):
            return b"%d" % int.from_bytes(self.data, "little", signed=True)
        if self.kind == _DOUBLE:
            return b"%r" % struct.unpack("<d", self.data)
        return b"%d:%b" % (self.kind, self.data.hex().encode())

    def is_empty_array(self) -> bool:
        return self.kind == _ARRAY and len(self.data) == _EMPTY_DOCUMENT_BYTES


class Document(dict[str, BsonValue]):
    """The fields in their order. A missing field has a value of no type."""

    def __missing__(self, name: str) -> BsonValue:
        return BsonValue()


def parse(data: bytes) -> Document:
    """Return the fields of the document at the start of ``data``."""
    document = Document()
    end = length_at(data, 0) - 1
    position = 4
    while position < end:
        kind = data[position]
        start = data.index(0, position + 1) + 1
        name = data[position + 1 : start - 1].decode("latin-1")
        position = start + _size(kind, data, start)
        if name in document:
            raise ValueError("a field is repeated")
        document[name] = BsonValue(kind, data[start:position])
    if position != end:
        raise ValueError("a field extends beyond its document")
    return document


def sequence(data: bytes) -> Iterator[BsonValue]:
    """Divide concatenated documents."""
    start = 0
    while start < len(data):
        end = start + length_at(data, start)
        yield BsonValue(_DOCUMENT, data[start:end])
        start = end


def length_at(data: bytes, start: int) -> int:
    """Return the length with which a document or a section begins."""
    length = int.from_bytes(data[start : start + 4], "little")
    if not _EMPTY_DOCUMENT_BYTES <= length <= len(data) - start:
        raise ValueError("a length is out of range")
    return length


def _size(kind: int, data: bytes, start: int) -> int:
    if kind in _FIXED_SIZES:
        return _FIXED_SIZES[kind]
    if kind in _UNCOUNTED_BYTES:
        return int.from_bytes(data[start : start + 4], "little") + _UNCOUNTED_BYTES[kind]
    if kind == _REGEX:
        pattern_end = data.index(0, start)
        options_end = data.index(0, pattern_end + 1)
        return options_end + 1 - start
    raise ValueError("a field has an unknown type")
