"""Masks the parts of file names that may differ between attempts."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from splitbrain.substrates.proxy.protocols.signatures import mask_path

_RANDOM_LENGTH_MIN: Final = 6
"""The number of characters that ``mkstemp`` chooses."""
_SHARD: Final = re.compile(r"[0-9a-fA-F]+|\w\w?")
"""A directory that is named after the start of a hash or a token."""
_REPEATED: Final = re.compile(r"\?(?:\.\?)+")


class _Slot(NamedTuple):
    """A part of those names in a directory that have their dots at the same positions."""

    directory: tuple[str, ...]
    lengths: tuple[int, ...]
    position: int


class FileNames:
    """A random name can look like a word, so the way in which a file was created also counts.

    A new word is also masked if it takes the place of an ID of an earlier attempt.

    Both rules apply only to words of at least ``_RANDOM_LENGTH_MIN`` characters, and the ID must
    have had the same length.

    >>> names = FileNames()
    >>> names.mask("objects/ab/order-17.json"), names.mask("db.sqlite3-wal")
    ('objects/?/?.json', 'db.sqlite3-wal')
    >>> names.add_exclusive("cache/tmpbanana.part")
    >>> names.mask("cache/tmpbanana.part/HEAD")
    'cache/?.part/HEAD'
    """

    def __init__(self) -> None:
        self._exclusive: set[str] = set()
        self._words: set[str] = set()
        self._id_slots: set[_Slot] = set()
        self._earlier_id_slots: set[_Slot] = set()

    def begin_attempt(self) -> None:
        self._earlier_id_slots |= self._id_slots

    def add_exclusive(self, path: str) -> None:
        self._exclusive.add(path.rpartition("/")[2])

    def mask(self, path: str) -> str:
        masked: list[str] = []
        for name in path.split("/"):
            masked.append(self._mask_name(name, tuple(masked)))
        return "/".join(masked)

    def _mask_name(self, name: str, directory: tuple[str, ...]) -> str:
        parts = name.split(".")
        lengths = tuple(map(len, parts))
        for position, part in enumerate(parts):
            slot = _Slot(directory, lengths, position)
            if _SHARD.fullmatch(name) or not _is_words(part):
                self._id_slots.add(slot)
                parts[position] = "?"
            elif self._may_be_random(name, part, slot):
                parts[position] = "?"
            else:
                self._words.add(part)
        return _REPEATED.sub("?", ".".join(parts))

    def _may_be_random(self, name: str, word: str, slot: _Slot) -> bool:
        replaces_id = slot in self._earlier_id_slots and word not in self._words
        return len(word) >= _RANDOM_LENGTH_MIN and (replaces_id or name in self._exclusive)


def _is_words(part: str) -> bool:
    words = part.lower() if part.isupper() else part.replace("sqlite3", "sqlite")
    return "*" not in part and mask_path(words) == words
