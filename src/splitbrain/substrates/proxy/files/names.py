"""Masks the parts of file names that may differ between attempts."""

from __future__ import annotations

import re
from typing import Final

from splitbrain.substrates.proxy.protocols.signatures import mask_path

_RANDOM_LENGTH_MIN: Final = 6
"""The number of characters that ``mkstemp`` chooses."""
_SHARD: Final = re.compile(r"[0-9a-fA-F]+|\w")
"""A directory that is named after the start of a hash."""
_REPEATED: Final = re.compile(r"\?(?:\.\?)+")


class FileNames:
    """A random name can look like a word, so the way in which a file was created also counts.

    >>> names = FileNames()
    >>> names.mask("objects/ab/order-17.json"), names.mask("db.sqlite3-wal")
    ('objects/?/?.json', 'db.sqlite3-wal')
    >>> names.add_exclusive("cache/tmpbanana.part")
    >>> names.mask("cache/tmpbanana.part/HEAD")
    'cache/?.part/HEAD'
    """

    def __init__(self) -> None:
        self._exclusive: set[str] = set()

    def add_exclusive(self, path: str) -> None:
        self._exclusive.add(path.rpartition("/")[2])

    def mask(self, path: str) -> str:
        return "/".join(map(self._mask_name, path.split("/")))

    def _mask_name(self, name: str) -> str:
        if _SHARD.fullmatch(name):
            return "?"
        parts = []
        for part in name.split("."):
            may_be_random = name in self._exclusive and len(part) >= _RANDOM_LENGTH_MIN
            parts.append(part if _is_words(part) and not may_be_random else "?")
        return _REPEATED.sub("?", ".".join(parts))


def _is_words(part: str) -> bool:
    words = part.lower() if part.isupper() else part.replace("sqlite3", "sqlite")
    return "*" not in part and mask_path(words) == words
