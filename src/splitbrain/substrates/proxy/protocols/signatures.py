"""Removes values from keys and paths, and limits the length of signatures.

A fault finds its call by its signature, which must be the same in every attempt, although IDs and
tokens are not. Any part that does not look like a word therefore becomes ``?``.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

SIGNATURE_LENGTH_MAX = 100
NAME_BYTES_MAX = 512
"""How much of a key or a path is examined."""

_UUID = re.compile(r"[0-9a-f]{8}(?:[-_][0-9a-f]{4}){3}[-_][0-9a-f]{12}", re.IGNORECASE)
_PLAIN = re.compile(r"[A-Za-z0-9_.*-]*")
_WORD = re.compile(r"[a-z*]{0,19}|(?=.{,30}$)(?:[a-z]{2,})?(?:[A-Z][a-z]{2,}|Id|By)+")
_RANDOM = re.compile(r"^[a-f]{6,}$|[b-df-hj-np-tv-xz]{6}")
_REPEATED = re.compile(r"\?(?:[_.-]+\?)+")
_KEY_SEGMENT = re.compile(r"[^:/|{}#]+")
_VERSION = re.compile(r"v\d")


def shorten(text: str, abbreviation: str = "") -> str:
    """Return ``text`` if it fits, or else the start of its abbreviation and a hash of the text."""
    if len(text) <= SIGNATURE_LENGTH_MAX:
        return text
    digest = hashlib.sha256(text.encode()).hexdigest()[:6]
    text = abbreviation or text
    suffix = f" #{digest}"
    room = SIGNATURE_LENGTH_MAX - len(suffix)
    if len(text) > room:
        text = text[: room - len("...")] + "..."
    return text + suffix


def group(name: str, members: Iterable[str]) -> str:
    """Return the signature of a call that commits these operations.

    >>> group("COMMIT", ["INSERT orders", "UPDATE stock"])
    'COMMIT[INSERT orders, UPDATE stock]'
    """
    return shorten(f"{name}[{', '.join(members)}]")


def mask_key(key: bytes) -> str:
    """Replace the parts of a Redis key that look like values.

    >>> mask_key(b"cart:ann@example.com:item-17")
    'cart:?:item-?'
    """
    key = key.partition(b"\x06\x16")[0]  # kombu appends a priority to the names of queues
    if not key or not key.isascii() or not key.decode().isprintable():
        return "?"
    return _KEY_SEGMENT.sub(lambda match: _mask_segment(match[0]), key.decode())


def mask_path(path: str) -> str:
    """Replace the parts of a URL's path that look like values.

    >>> mask_path("/v1/customers/user_NffrFeUfNV2Hib/orders/17")
    '/v1/customers/user_?/orders/?'
    """
    return "/".join(
        segment if _VERSION.fullmatch(segment) else _mask_segment(segment)
        for segment in path[:NAME_BYTES_MAX].split("/")
    )


def _mask_segment(segment: str) -> str:
    if not _PLAIN.fullmatch(segment):
        return "?"
    parts = re.split(r"([_.-])", _UUID.sub("0", segment))
    values = [
        index
        for index in range(0, len(parts), 2)  # the odd positions have the separators
        if not _WORD.fullmatch(parts[index]) or _RANDOM.search(parts[index])
    ]
    if any(parts[index] != parts[index].lower() for index in values):
        # A Base64 token contains separators, and some of its parts look like words.
        prefix = re.match(r"(?:[a-z]{4,}[_.-])*", "".join(parts[: values[0]]))
        return f"{prefix[0] if prefix else ''}?"
    for index in values:
        parts[index] = "?"
    return _REPEATED.sub("?", "".join(parts))


def vocabulary(words: str) -> frozenset[str]:
    """Return the set of the words in a text."""
    return frozenset(words.split())
