"""String functions, collations and LIKE."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final

from splitbrain.cluster.frontends.sql.errors import unsupported
from splitbrain.cluster.frontends.sql.values import (
    ANY,
    COLUMN,
    INTEGER,
    LITERAL,
    Collation,
    Expression,
    Type,
    as_bytes,
    check_numeric,
    is_utf8,
    rounded,
    strict,
    string_of,
)

PACKET_BYTES_MAX: Final = 2**24 - 1
_SAME_CASE_RULES: Final = re.compile("[\0-\u012f\u0131-\u017f\u0386-\u03ce\u0400-\u0481]")
"""Letters whose case mapping is the same in MariaDB's and Python's versions of Unicode."""


def common_type(types: Sequence[Type], connection: Collation) -> Type:
    """Return the string type that operands are converted to for combination or comparison."""
    if any(type_.kind == "any" for type_ in types):
        return ANY
    strings = [type_ for type_ in types if type_.is_string]
    coercibility = min([LITERAL + 1, *(type_.coercibility for type_ in strings)])
    if any(type_.collation == "date" for type_ in strings):
        raise unsupported(
            "a date parameter in an expression", "send the date as a string instead"
        )
    if coercibility > LITERAL:
        return Type("text", collation=connection)
    strongest = [type_ for type_ in strings if type_.coercibility == coercibility]
    collations = {type_.collation for type_ in strongest if type_.kind == "text"}
    if len(collations) > 1 and coercibility == COLUMN:
        raise unsupported(
            "combining columns of different collations",
            "use columns that have the same collation",
        )
    if any(type_.kind == "bytes" for type_ in strongest):
        return Type("bytes", coercibility=coercibility)
    if len(collations) > 1:  # a binary collation takes priority
        collations -= {"general", "other"}
    if len(collations) != 1:
        raise unsupported(
            "combining strings of different collations",
            "use strings that have the same collation",
        )
    return Type("text", collation=collations.pop(), coercibility=coercibility)


def converted(operand: Expression, type_: Type) -> Expression:
    """Convert the operand to a string of this type."""
    operand = string_of(operand)
    if type_.kind == "any":
        return operand
    return strict(type_, as_bytes if type_.kind == "bytes" else _text, operand)


def _text(value: str | bytes) -> str:
    if not is_utf8(value):
        raise unsupported(
            f"using {as_bytes(value)!r:.60} as text", "the value is not valid UTF-8"
        )
    return value if isinstance(value, str) else value.decode()


def _operands(
    operands: Sequence[Expression], connection: Collation
) -> tuple[Type, list[Expression]]:
    type_ = common_type([operand.type for operand in operands], connection)
    return type_, [converted(operand, type_) for operand in operands]


def concat(operands: Sequence[Expression], connection: Collation) -> Expression:
    def join(*values: Any) -> str | bytes:
        if sum(len(as_bytes(value)) for value in values) > PACKET_BYTES_MAX:
            raise unsupported("a string of 16 MiB or more", "use shorter values")
        if any(isinstance(value, bytes) for value in values):
            return b"".join(map(as_bytes, values))
        return "".join(values)

    type_, operands = _operands(operands, connection)
    return strict(type_, join, *operands)


def length(operand: Expression, *, in_bytes: bool) -> Expression:
    if in_bytes:
        return strict(INTEGER, lambda value: len(as_bytes(value)), string_of(operand))
    return strict(INTEGER, len, *_operands([operand], "nopad")[1])


def change_case(
    operand: Expression, change: Callable[[str], str], connection: Collation
) -> Expression:
    """Compile LOWER or UPPER, which map characters one to one and leave bytes unchanged."""

    def change_character(character: str) -> str:
        changed = change(character)
        if changed != character and not _SAME_CASE_RULES.match(character):
            raise unsupported(
                f"changing the case of {character!r}",
                "LOWER and UPPER can convert only common Latin, Greek and Cyrillic letters, "
                "and this letter is not one of them",
            )
        return changed if len(changed) == 1 else character

    def apply(value: str | bytes) -> str | bytes:
        if isinstance(value, bytes):
            return value
        return change(value) if value.isascii() else "".join(map(change_character, value))

    type_, operands = _operands([operand], connection)
    return strict(type_, apply, *operands)


def substring(
    operand: Expression, bounds: Sequence[Expression], connection: Collation
) -> Expression:
    """Compile SUBSTRING. ``bounds`` are the start and, optionally, the length."""

    def whole(number: Any) -> int:
        if isinstance(number, str | bytes):
            if not re.fullmatch(rb"-?[0-9]{1,18}", as_bytes(number)):
                raise unsupported(
                    f"the position or length {number!r:.40} in SUBSTRING",
                    "the position and length must be integers",
                )
            return int(number)
        if not -(2**63) <= number < 2**63:
            raise unsupported(
                f"the position or length {number} in SUBSTRING",
                "the number is out of range for BIGINT",
            )
        return int(rounded(number, 0) if isinstance(number, Decimal) else round(number))

    def apply(value: Any, start: int, count: int | None = None) -> Any:
        begin = start - 1 if start > 0 else len(value) + start
        if begin < 0:
            return value[:0]
        return value[begin:] if count is None else value[begin : begin + max(0, count)]

    for bound in bounds:
        check_numeric(bound.type)
    type_, operands = _operands([operand], connection)
    positions = [strict(INTEGER, whole, bound) for bound in bounds]
    return strict(type_, apply, *operands, *positions)


def compare_strings(collation: Collation, left: str | bytes, right: str | bytes) -> int:
    """Compare two strings in a collation, and return -1, 0 or 1.

    >>> [compare_strings(collation, "a", "a ") for collation in ("nopad", "pad")]
    [-1, 0]
    """
    first, second = as_bytes(left), as_bytes(right)
    if collation != "nopad" and first != second:
        width = max(len(first), len(second))
        first, second = (_folded(collation, data).ljust(width) for data in (first, second))
    return (first > second) - (first < second)


def _folded(collation: Collation, data: Any) -> Any:
    """Normalize away the differences that the collation ignores."""
    if collation in ("nopad", "pad"):
        return data
    if not data.isascii() or (collation == "other" and data and not data.isalnum()):
        raise unsupported(
            f"a case-insensitive comparison of the string {data!r:.60}",
            "run SET NAMES utf8mb4 to switch to a case-sensitive collation, or compare the "
            "string with a column instead of another constant",
        )
    return data.upper()


def like(value: Expression, pattern: Expression, connection: Collation) -> Expression:
    type_, operands = _operands([value, pattern], connection)

    def apply(text: Any, wildcards: Any) -> int:
        if isinstance(text, bytes) or isinstance(wildcards, bytes):
            text, wildcards = (as_bytes(data).decode("latin-1") for data in (text, wildcards))
        elif type_.collation in ("general", "other"):
            _folded(type_.collation, text + re.sub("[%_]", "", wildcards))
            text, wildcards = text.upper(), wildcards.upper()
        return int(_pattern(wildcards).fullmatch(text) is not None)

    return strict(INTEGER, apply, *operands)


@functools.lru_cache(maxsize=16)
def _pattern(wildcards: str) -> re.Pattern[str]:
    """Compile a LIKE pattern, matching each piece between ``%`` signs without backtracking."""
    pieces: list[list[str]] = [[]]
    for part in re.findall(r"\\.|.", wildcards, re.DOTALL):
        if part == "%":
            pieces.append([])
        else:
            pieces[-1].append("." if part == "_" else re.escape(part[-1]))
    first, *others = map("".join, pieces)
    middle = "".join(f"(?>.*?{piece})" for piece in others[:-1])
    return re.compile(first + middle + (f".*{others[-1]}" if others else ""), re.DOTALL)
