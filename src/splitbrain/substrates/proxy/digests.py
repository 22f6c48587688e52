"""Digests of a call's values, by which calls of one signature are compared outside the proxy.

The values may be secret, so they never leave the proxy. One exact digest would not be enough,
because two heartbeats differ in their timestamps and IDs.
"""

from __future__ import annotations

import hashlib
import re
import zlib
from typing import Final

_TOKEN: Final = re.compile(rb"[A-Za-z0-9_+.-]+")
_TIME_OF_DAY: Final = re.compile(rb"(?<!\d)\d\d?:\d\d(?::\d\d)?(?:\.\d+)?")
_DIGIT: Final = re.compile(rb"\d")
_CONTROL_BYTE: Final = re.compile(rb"[\x01-\x08\x0b\x0e-\x1d]")
_SMALL_LETTERS: Final = re.compile(rb"[a-z]{4,}")
_CAPITAL: Final = re.compile(rb"[A-Z]")
_BASE64: Final = re.compile(rb"[A-Za-z0-9+/_-]{11,}")
_JSON_START: Final = re.compile(rb'\{\s*"|\[\s*[]{"]')
_JSON_TOKEN: Final = re.compile(
    rb'"(?:[^"\\]|\\.)*+(?:":?)?|\d[\d.eE+-]*|true|false|null|[][{},]'
)
WORDS: Final = 2
"""The position of the digest of the words."""
_GZIP_MAGIC: Final = b"\x1f\x8b\x08"
_INFLATED_BYTES_MAX: Final = 1 << 18
_SHORT_BYTES_MAX: Final = 4
_WORD_BYTES_MIN: Final = 3
_EXAMINED_BYTES: Final = 4096
"""How much of the start and of the end the inexact digests cover."""


def digests_of(content: bytes | None) -> tuple[str, ...]:
    """Return four digests, each of which ignores more than the previous one.

    The first covers every byte. The second ignores long numbers and IDs, such as timestamps. The
    third covers only the words, and the last only the structure of JSON.
    Unknown content has no digests.

    >>> one, other = digests_of(b"pay 5 at 1700000001"), digests_of(b"pay 5 at 1700000002")
    >>> [a == b for a, b in zip(one, other)]
    [False, True, True, True]
    >>> [a == b for a, b in zip(one, digests_of(b"pay 7 at 1700000001"))]
    [False, False, True, True]
    >>> digests_of(b"2027-01-10T02:26:59.5Z")[1] == digests_of(b"2027-01-10T02:27:00.25Z")[1]
    True
    >>> import gzip
    >>> digests_of(gzip.compress(b"pay 5 at 1700000001")) == one
    True
    """
    if content is None:
        return ()
    content = _inflated(content)
    examined = content
    if len(content) > 2 * _EXAMINED_BYTES:
        examined = content[:_EXAMINED_BYTES] + b" " + content[-_EXAMINED_BYTES:]
    unencoded = _BASE64.sub(_mask_base64, examined)
    return (
        _digest(b"all", content),
        _digest(b"short", _TOKEN.sub(_mask_id, _TIME_OF_DAY.sub(b"?", unencoded))),
        _digest(b"words", b" ".join(_words(unencoded))),
        _digest(b"structure", _structure(examined)),
    )


def _structure(content: bytes) -> bytes:
    """Return the keys and the types of the values in JSON. Other content has no structure.

    >>> _structure(b'200 {"id": "Yk/a", "job": null, "sizes": [17]}')
    b'{"id":"","job":null,"sizes":[0]}'
    """
    start = _JSON_START.search(content)
    if start is None:
        return b""
    parts = []
    for token in _JSON_TOKEN.findall(content, start.start()):
        if token.endswith(b'"'):
            parts.append(b'""')
        else:
            parts.append(b"0" if token[:1].isdigit() else token)
    return b"".join(parts)


def _inflated(content: bytes) -> bytes:
    """Decompress a body in gzip format. Otherwise, one new ID would change all of its bytes."""
    head, magic, rest = content.partition(_GZIP_MAGIC)
    if not magic:
        return content
    inflater = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)  # 16 selects the gzip format
    try:
        body = inflater.decompress(magic + rest, _INFLATED_BYTES_MAX)
    except zlib.error:
        return content
    return head + body + inflater.unused_data if inflater.eof else content


def _mask_base64(run: re.Match[bytes]) -> bytes:
    """Random text has far more capitals than a name in camel case, or also has digits."""
    text = run[0]
    capitals = len(_CAPITAL.findall(text))
    is_mixed = capitals > 0 and text != text.upper()
    is_random = 3 * capitals >= len(text) or (capitals > 2 and _DIGIT.search(text))
    return b"?" if is_mixed and is_random else text


def _mask_id(token: re.Match[bytes]) -> bytes:
    is_id = len(token[0]) > _SHORT_BYTES_MAX and _DIGIT.search(token[0])
    return b"?" if is_id else token[0]


def _words(content: bytes) -> list[bytes]:
    """Binary numbers often contain a few letters by chance, but rarely four small ones in a row."""
    words = [token for token in _TOKEN.findall(content) if not _DIGIT.search(token)]
    if _CONTROL_BYTE.search(content):
        return _SMALL_LETTERS.findall(b" ".join(words))
    return [word for word in words if len(word) >= _WORD_BYTES_MIN]


def _digest(kind: bytes, data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=8, person=kind).hexdigest()
