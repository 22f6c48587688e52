"""Parses stored values into fields, so that they can be compared part by part.

JSON is compared field by field, and any other text word by word.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, TypeAlias

import msgspec

_PARSED_LENGTH_MAX: Final = 1 << 18
_DEPTH_MAX: Final = 20
_TIME: Final = r"(?:\d{4}-\d\d-\d\d[T ])?\d\d:\d\d(?::\d\d(?:[.,]\d+)?)?(?:Z|[+-]\d\d:?\d\d)?"
_DELIMITERS: Final = r"""\s,;:"'<>()\[\]{}|&?"""
_WORD: Final = re.compile(rf"(?:{_TIME}|[^{_DELIMITERS}])+|.", re.DOTALL)
_TOKEN: Final = re.compile(rf"{_TIME}|\d+\.\d+(?![^\W_])|[^\W_]+|.", re.DOTALL)
_NUMBER: Final = re.compile(r"-?\d{1,18}(?:\.\d+)?")


@dataclass(frozen=True)
class Opaque:
    """A value without fields, such as a pickle. Without a digest, it stands only for its kind."""

    kind: str
    digest: str = ""


MISSING: Final = Opaque("missing")
"""The value of a field that does not exist."""

Tree: TypeAlias = "dict[str, Tree] | list[Tree] | str | int | float | Opaque | None"
FieldPath = tuple[str | int, ...]
"""A column, followed by the keys and indexes within its value."""


def parsed(value: object, depth: int = 0) -> Tree:
    """Parse JSON, also where it is nested in a string.

    >>> parsed('{"cart": "[1, 2]", "paid": true}')
    {'cart': [1, 2], 'paid': 'true'}
    """
    if value is None or isinstance(value, Opaque):
        return value
    if isinstance(value, bytes):
        return _opaque("binary", value)
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float):
        return value if value == value else "NaN"
    if depth > _DEPTH_MAX:
        return _opaque("nested", msgspec.json.encode(value))
    if isinstance(value, dict):
        return {key: parsed(member, depth + 1) for key, member in value.items()}
    if isinstance(value, list):
        return [parsed(member, depth + 1) for member in value]
    text = str(value)
    if len(text) > _PARSED_LENGTH_MAX:
        return _opaque("long text", text.encode(errors="replace"))
    document = json_document(text)
    return text if document is None else parsed(document, depth + 1)


def json_document(text: str) -> object | None:
    """Return the object or array that a text encodes, if it does and is not too long."""
    if len(text) > _PARSED_LENGTH_MAX or not text.lstrip().startswith(("{", "[")):
        return None
    try:
        document: object = msgspec.json.decode(text)
    except (msgspec.DecodeError, RecursionError, UnicodeError):
        return None
    return document


def _opaque(kind: str, content: bytes) -> Opaque:
    return Opaque(kind, hashlib.blake2b(content, digest_size=8).hexdigest())


def words_of(text: str) -> list[str]:
    """Split a text at the characters that IDs and tokens do not contain, and keep those.

    >>> words_of("job:a-7 at 12:00:01")
    ['job', ':', 'a-7', ' ', 'at', ' ', '12:00:01']
    """
    return _WORD.findall(text)


def tokens_of(word: str) -> list[str]:
    """Split a word at its punctuation, and keep that.

    >>> tokens_of("get/k3Tq.bin"), tokens_of("0.25")
    (['get', '/', 'k3Tq', '.', 'bin'], ['0.25'])
    """
    return _TOKEN.findall(word)


def leaves(tree: Tree, path: FieldPath = ()) -> Iterator[tuple[FieldPath, Tree]]:
    if isinstance(tree, dict):
        for key, member in tree.items():
            yield from leaves(member, (*path, key))
    elif isinstance(tree, list):
        for index, member in enumerate(tree):
            yield from leaves(member, (*path, index))
    else:
        yield path, tree


def field_at(tree: Tree, path: FieldPath) -> Tree:
    for step in path:
        if isinstance(tree, dict) and isinstance(step, str):
            tree = tree.get(step, MISSING)
        elif isinstance(tree, list) and isinstance(step, int) and step < len(tree):
            tree = tree[step]
        else:
            return MISSING
    return tree


def number_of(value: Tree) -> float | None:
    """Return a number, which may be stored as text, or the size of a list or an object."""
    if isinstance(value, int | float):
        return value
    if isinstance(value, list | dict):
        return len(value)
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        return float(value)
    return None


def is_empty(value: Tree) -> bool:
    return value is None or value in ("", MISSING)
