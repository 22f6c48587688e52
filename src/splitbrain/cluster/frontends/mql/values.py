"""BSON types as PyMongo decodes them, their sort order in MongoDB, and dotted paths.

Do not use Python's comparisons on these values. In Python, ``True == 1``, NaN is not equal to
itself, and dictionaries compare equal regardless of field order.

>>> sort_key(1) == sort_key(1.0) == sort_key(Decimal128("1.00")) != sort_key(True)
True
>>> sorted([True, "a", None, [0], 2, float("nan")], key=sort_key)
[None, nan, 2, 'a', [0], True]
"""

from __future__ import annotations

import enum
import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any, Final, TypeAlias

import bson
from bson.decimal128 import Decimal128, create_decimal128_context

from splitbrain.cluster.frontends.mql.errors import Unsupported, bad_operand

# -- types and their order ---------------------------------------------------------------------


Document: TypeAlias = Mapping[str, Any]
SortKey: TypeAlias = tuple[Any, ...]


class _Missing(enum.Enum):
    MISSING = enum.auto()

    def __repr__(self) -> str:
        return "a missing field"


MISSING: Final = _Missing.MISSING
"""The value of a nonexistent field, which is distinct from null."""

NUMBERS: Final = ("int", "long", "double", "decimal")
INT32: Final = range(-(2**31), 2**31)
INT64: Final = range(-(2**63), 2**63)
DOCUMENT_BYTES_MAX: Final = 16 * 1024 * 1024
DECIMAL_CONTEXT: Final = create_decimal128_context()

_TYPE_NAMES: Final[Mapping[type, str]] = {
    bson.MinKey: "minKey",
    _Missing: "missing",
    type(None): "null",
    int: "int",
    bson.Int64: "long",
    float: "double",
    Decimal128: "decimal",
    str: "string",
    dict: "object",
    list: "array",
    bytes: "binData",
    bson.Binary: "binData",
    bson.ObjectId: "objectId",
    bool: "bool",
    datetime: "date",
    bson.Timestamp: "timestamp",
    bson.Regex: "regex",
    bson.Code: "javascript",
}
"""Type names in ascending sort order. All numeric types share one rank."""
_RANKS: Final = {
    name: rank
    for rank, name in enumerate((*_TYPE_NAMES.values(), "javascriptWithScope", "maxKey"))
}
_RANKS.update(dict.fromkeys(NUMBERS, _RANKS["int"]))


def type_of(value: Any) -> str:
    """Return the name of a value's type, as used by ``$type``."""
    if isinstance(value, bson.MaxKey):
        return "maxKey"
    name = _TYPE_NAMES[type(value)]
    if name == "javascript" and value.scope is not None:
        return "javascriptWithScope"
    return "long" if name == "int" and value not in INT32 else name


def rank_of(value: Any) -> int:
    """Return the position of a value's type in the sort order."""
    return _RANKS[type_of(value)]


def is_number(value: Any) -> bool:
    return type(value) in (int, bson.Int64, float, Decimal128)


def is_null(value: Any) -> bool:
    """Return whether the value is null or missing."""
    return value is None or value is MISSING


def is_true(value: Any) -> bool:
    """Return whether a value is truthy: anything but false, null, a missing field or zero."""
    if is_number(value):
        return sort_key(value) != sort_key(0)
    return value is not False and not is_null(value)


def as_integer(value: Any) -> int | None:
    """Return the 64-bit integer that equals this value, or None."""
    if not is_number(value):
        return None
    number = value.to_decimal() if isinstance(value, Decimal128) else Decimal(value)
    if not number.is_finite() or not INT64.start <= number < INT64.stop:
        return None
    return int(number) if number == int(number) else None


def integer_operand(operator: str, operand: Any, allowed: range = INT32) -> int:
    """Validate and return an operand that must be an integer in the allowed range."""
    number = as_integer(operand)
    if number is None or number not in allowed:
        raise bad_operand(operator, operand, f"an integer from {allowed[0]} to {allowed[-1]}")
    return number


def _number_key(value: Any) -> SortKey:
    if isinstance(value, Decimal128):
        value = value.to_decimal()
        if value.is_nan():
            return ()
        # MongoDB rounds a double to 34 digits before comparing it with a decimal.
        if DECIMAL_CONTEXT.create_decimal_from_float(float(value)) == value:
            value = float(value)
    return () if isinstance(value, float) and math.isnan(value) else (value,)


def _binary_key(value: bytes) -> SortKey:
    subtype = getattr(value, "subtype", 0)
    length_prefix = 4 if subtype == bson.binary.OLD_BINARY_SUBTYPE else 0
    return len(value) + length_prefix, subtype, bytes(value)


def regex_flags(value: bson.Regex[Any]) -> str:
    """Return a regular expression's flags as letters."""
    return "".join(flag for flag in "ilmsux" if bson.Regex("", flag).flags & value.flags)


_KEYS: Final[Mapping[str, Callable[[Any], SortKey]]] = {
    **dict.fromkeys(("minKey", "missing", "null", "maxKey"), lambda _: ()),
    **dict.fromkeys(NUMBERS, _number_key),
    **dict.fromkeys(("string", "objectId", "bool", "date"), lambda value: (value,)),
    "object": lambda value: tuple(
        (rank_of(field), name, sort_key(field)) for name, field in value.items()
    ),
    "array": lambda value: tuple(map(sort_key, value)),
    "binData": _binary_key,
    "timestamp": lambda value: (value.time, value.inc),
    "regex": lambda value: (value.pattern, regex_flags(value)),
    "javascript": lambda value: (str(value),),
    "javascriptWithScope": lambda value: (str(value), sort_key(plain(value.scope))),
}


def sort_key(value: Any) -> SortKey:
    """Return a hashable key that sorts as the value does in MongoDB, starting with its rank."""
    name = type_of(value)
    return _RANKS[name], *_KEYS[name](value)


def distinct(values: Iterable[Any]) -> list[Any]:
    """Remove duplicates, keeping the first of each group of equal values."""
    firsts: dict[SortKey, Any] = {}
    for value in values:
        firsts.setdefault(sort_key(value), value)
    return [*firsts.values()]


def encoded(value: Any) -> bytes:
    """Encode a value so that equal bytes imply the same type, content and field order."""
    return bson.encode({"": value})


def plain(value: Any) -> Any:
    """Return a deep copy with each ``DBRef`` replaced by the document that MongoDB stores."""
    if isinstance(value, bson.DBRef):
        value = value.as_doc()
    if isinstance(value, dict):
        return {name: plain(field) for name, field in value.items()}
    return [plain(item) for item in value] if isinstance(value, list) else value


def depth_of(value: Any) -> int:
    """Return the nesting depth of documents and arrays."""
    depth, level = 0, [value]
    while containers := [each for each in level if isinstance(each, dict | list)]:
        depth += 1
        level = [
            child
            for each in containers
            for child in (each.values() if isinstance(each, dict) else each)
        ]
    return depth


# -- dotted paths ------------------------------------------------------------------------------


Path: TypeAlias = tuple[str, ...]

_PARTS_MAX: Final = 100
_INDEX: Final = re.compile(r"0|[1-9][0-9]{0,8}")
DBREF_FIELDS: Final = ("$ref", "$id", "$db")


def parse_path(text: str, *, special: Iterable[str] = DBREF_FIELDS) -> Path:
    """Split a path. Only ``special`` names may begin with ``$``, and never in first position."""
    path = tuple(text.split("."))
    if len(path) > _PARTS_MAX:
        raise Unsupported(f"a field path with more than {_PARTS_MAX} parts")
    for position, name in enumerate(path):
        if not name or "\0" in name or (name[0] == "$" and not (position and name in special)):
            raise Unsupported(
                f"the field path {text!r:.80}",
                f"its component {name!r:.40} is empty, contains a NUL character or begins "
                "with $",
            )
    return path


def array_index(name: str) -> int | None:
    """Return the array index that a path component selects, or None if it is not a number."""
    if _INDEX.fullmatch(name):
        return int(name)
    if name.isascii() and name.isdigit():
        raise Unsupported(
            f"the array index {name:.40}, which has a leading zero or more than 9 digits,"
        )
    return None


def overlap(one: Path, other: Path) -> bool:
    """Return whether the paths are equal or one is a prefix of the other."""
    return one[: len(other)] == other[: len(one)]


def walk(value: Any, path: Path) -> tuple[Any, Path]:
    """Follow a path to its end or its first array. Return that value and the remaining path."""
    for position, name in enumerate(path):
        if isinstance(value, list):
            return value, path[position:]
        value = value.get(name, MISSING) if isinstance(value, dict) else MISSING
    return value, ()


def candidates(document: Any, path: Path, *, expand: bool = True) -> Iterator[Any]:
    """Yield the values that a query compares. ``expand`` adds the items of a final array.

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
            raise Unsupported(
                f"following the field path {'.'.join(path)!r:.80} through nested arrays"
            )


def parse_sort(specification: Any) -> list[tuple[Path, bool]]:
    """Parse a sort specification into (path, is descending) pairs."""
    if not isinstance(specification, dict) or not 0 < len(specification) <= 32:
        raise bad_operand("a sort", specification, "a document with 1 to 32 fields")
    for direction in specification.values():
        if as_integer(direction) not in (1, -1):
            raise bad_operand("a sort direction", direction, "1 or -1")
    return [(parse_path(name), as_integer(way) == -1) for name, way in specification.items()]


def compile_sort(specification: Any) -> Callable[[Iterable[Document]], list[Document]]:
    """Compile a sort into a function. An array sorts by its smallest or largest item."""
    fields = parse_sort(specification)

    def sort(documents: Iterable[Document]) -> list[Document]:
        result = [*documents]
        for document in result:
            if sum(isinstance(walk(document, path)[0], list) for path, _ in fields) > 1:
                raise Unsupported(
                    "sorting by several fields when more than one of them contains an array"
                )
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
            raise Unsupported(
                f"sorting by the field path {'.'.join(path)!r:.80}, which passes through "
                "nested arrays,"
            )
        return _sort_keys(item, rest)
    if any(isinstance(each, list) for each in value):
        raise Unsupported(
            f"sorting by the field path {'.'.join(path)!r:.80}, which passes through nested "
            "arrays,"
        )
    return [key for item in value or [None] for key in _sort_keys(item, rest)]
