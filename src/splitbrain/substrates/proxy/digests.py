"""Digests of a call's values, with which calls of one shape are compared outside the proxy."""

from __future__ import annotations

import hashlib
import re
import zlib
from typing import Final

_TOKEN: Final = re.compile(rb"[A-Za-z0-9_+.-]+")
_DIGIT: Final = re.compile(rb"\d")
_GZIP_MAGIC: Final = b"\x1f\x8b\x08"
_INFLATED_BYTES_MAX: Final = 1 << 18
_SHORT_BYTES_MAX: Final = 4
_WORD_BYTES_MIN: Final = 3
_EXAMINED_BYTES: Final = 4096
"""How much of the start and of the end the inexact digests cover."""


def digests_of(content: bytes | None) -> tuple[str, ...]:
    """Return three digests, each of which ignores more than the previous one.

    The first covers every byte. The second ignores long numbers and IDs, such as timestamps. The
    third covers only the words. Unknown content has no digests.

    >>> one, other = digests_of(b"pay 5 at 1700000001"), digests_of(b"pay 5 at 1700000002")
    >>> [a == b for a, b in zip(one, other)]
    [False, True, True]
    >>> [a == b for a, b in zip(one, digests_of(b"pay 7 at 1700000001"))]
    [False, False, True]
    >>> import gzip
    >>> digests_of(gzip.compress(b"pay 5 at 1700000001")) == one
    True
    """
    if content is None:
        return ()
    examined = content = _inflated(content)
    if len(content) > 2 * _EXAMINED_BYTES:
        examined = content[:_EXAMINED_BYTES] + b" " + content[-_EXAMINED_BYTES:]
    without_ids = _TOKEN.sub(_mask_id, examined)
    words = b" ".join(token for token in _TOKEN.findall(examined) if _is_word(token))
    return _digest(b"all", content), _digest(b"short", without_ids), _digest(b"words", words)


def _inflated(content: bytes) -> bytes:
    """Decompress a body in gzip format. Otherwise, one new ID would change all of its bytes."""
    head, magic, rest = content.partition(_GZIP_MAGIC)
    if not magic:
        return content
    inflater = zlib.decompressobj(wbits=31)
    try:
        body = inflater.decompress(magic + rest, _INFLATED_BYTES_MAX)
    except zlib.error:
        return content
    return head + body + inflater.unused_data if inflater.eof else content


def _mask_id(token: re.Match[bytes]) -> bytes:
    is_id = len(token[0]) > _SHORT_BYTES_MAX and _DIGIT.search(token[0])
    return b"?" if is_id else token[0]


def _is_word(token: bytes) -> bool:
    """Binary numbers often contain one or two letters by chance."""
    return len(token) >= _WORD_BYTES_MIN and not _DIGIT.search(token)


def _digest(kind: bytes, data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=8, person=kind).hexdigest()
