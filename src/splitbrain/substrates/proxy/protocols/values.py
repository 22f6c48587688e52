"""Builds the ``content`` and the ``result`` of calls to databases."""

from __future__ import annotations

import uuid
from collections.abc import Iterable

CONTENT_BYTES_MAX = 1 << 16
RESULT_BYTES_MAX = 512
NULL = b"\\N"
_SEPARATOR = b"\x1f"


def join(parts: Iterable[bytes | None]) -> bytes | None:
    """Join values. Return None if one of them is unknown, or if they are too long."""
    known = []
    size = 0
    for part in parts:
        if part is None:
            return None
        size += len(part) + len(_SEPARATOR)
        if size > CONTENT_BYTES_MAX:
            return None
        known.append(part)
    return _SEPARATOR.join(known)


def as_text(value: bytes) -> bytes:
    r"""Write a binary number, time or UUID as text, in which it can be recognized and masked.

    >>> as_text(b"\0\0\1\0"), as_text(b"card")
    (b'256', b'card')
    """
    if len(value) > 16 or value.decode(errors="surrogateescape").isprintable():
        return value
    if len(value) == 16:
        return str(uuid.UUID(bytes=value)).encode()
    return b"%d" % int.from_bytes(value, signed=True)
