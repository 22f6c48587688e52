"""Dotted paths: the values that they reach in a document, and sorting by them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, TypeAlias

from splitbrain.cluster.frontends.mql.errors import Unsupported, bad_operand
from splitbrain.cluster.frontends.mql.values import (
    MISSING,
    Document,
    SortKey,
    as_integer,
    sort_key,
)

Path: TypeAlias = tuple[str, ...]

_PARTS_MAX: Final = 100
_INDEX: Final = re.compile(r"0|[1-9][0-9]{0,8}")
DBREF_FIELDS: Final = ("$ref", "$id", "$db")


def parse_path(text: str, *, special: Iterable[str] = DBREF_FIELDS) -> Path:
    """The parts of a path.  Only the ``special`` names may begin with ``$``, and not as the first."""
    path = tuple(text.split("."))
    if len(path) > _PARTS_MAX:
        raise Unsupported(f"a field path with more than {_PARTS_MAX} parts")
    for position, name in enumerate(path):
        if not name or "\0" in name or (name[0] == "$" and not (position and name in special)):
            raise Unsupported(f"the name {name!r:.40} in the field path {text!r:.80}")
    return path


def array_index(name: str) -> int | None:
    """The position in an array that this part of a path selects, if it is a number."""
    if _INDEX.fullmatch(name):
        return int(name)
    if name.isascii() and name.isdigit():
        raise Unsupported(f"the array index {name:.40}")
    return None


def overlap(one: Path, other: Path) -> bool:
    """Whether the paths are equal, or one is a prefix of the other."""
    return one[: len(other)] == other[: len(one)]


def walk(value: Any, path: Path) -> tuple[Any, Path]:
    """Follow a path to its end or to the first array; return that value and the rest of the path."""
    for position, name in enumerate(path):
        if isinstance(value, list):
            return value, path[position:]
        value = value.get(name, MISSING) if isinstance(value, dict) else MISSING
    return value, ()


def candidates(document: Any, path: Path, *, expand: bool = True) -> Iterator[Any]:
    """The values that a query compares; with ``expand``, also the items of an array at the end.

    >>> [*candidates({"a": [{"b": [1]}, {"c": 2}]}, ("a", "b"))]
    [1, [1], a missing field]
    """
    value, rest = walk(document, path)
    if not rest:
        if expand and isinstance(value, list):
            yield from value
        yield value
        return
    index = array_index(rest[0])
    for position, item in enumerate(value):
        if isinstance(item, dict):
            yield from candidates(item, rest, expand=expand)
        if position != index:
            continue
        if len(rest) == 1:
            yield item
        elif isinstance(item, dict):
            yield from candidates(item, rest[1:], expand=expand)
        elif isinstance(item, list):
            raise Unsupported(f"the path {'.'.join(path)!r:.80} through nested arrays")


def parse_sort(specification: Any) -> list[tuple[Path, bool]]:
    """Each path of a sort, and whether it is descending."""
    if not isinstance(specification, dict) or not 0 < len(specification) <= 32:
        raise bad_operand("a sort", specification, "a document with 1 to 32 fields")
    for direction in specification.values():
        if as_integer(direction) not in (1, -1):
            raise bad_operand("a sort", direction, "1 or -1")
    return [(parse_path(name), as_integer(way) == -1) for name, way in specification.items()]


def compile_sort(specification: Any) -> Callable[[Iterable[Document]], list[Document]]:
    """A function that sorts documents.  An array sorts by its least or greatest item."""
    fields = parse_sort(specification)

    def sort(documents: Iterable[Document]) -> list[Document]:
        result = [*documents]
        for document in result:
            if sum(isinstance(walk(document, path)[0], list) for path, _ in fields) > 1:
                raise Unsupported("a sort by more than one field that contains an array")
        for path, descending in reversed(fields):
            choose = max if descending else min
            result.sort(key=lambda each: choose(_sort_keys(each, path)), reverse=descending)
        return result

    return sort


def _sort_keys(document: Any, path: Path) -> list[SortKey]:
    value, rest = walk(document, path)
    if not isinstance(value, list):
        return [sort_key(None if value is MISSING else value)]
    if not rest:  # an empty array sorts before null
        return [*map(sort_key, value or [MISSING])]
    if array_index(rest[0]) is not None:
        item = dict(zip(map(str, range(len(value))), value, strict=True))
        if any(isinstance(each, list) for each in (*value, walk(item, rest)[0])) or any(
            isinstance(each, dict) and rest[0] in each for each in value
        ):
            raise Unsupported(f"a sort by {'.'.join(path)!r:.80} through nested arrays")
        return _sort_keys(item, rest)
    if any(isinstance(each, list) for each in value):
        raise Unsupported(f"a sort by {'.'.join(path)!r:.80} through nested arrays")
    return [key for item in value or [None] for key in _sort_keys(item, rest)]
