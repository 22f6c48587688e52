"""SQL types, and conversions between them.

Values are None, int, Decimal, float, str or bytes.  A str holds bytes that are not UTF-8 as surrogates,
because drivers also send binary data in ordinary string literals.
"""

from __future__ import annotations

import decimal
import math
import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any, Final, Literal, TypeAlias

import msgspec

from splitbrain.cluster.frontends.sql.errors import unsupported

Number: TypeAlias = int | Decimal | float
Collation: TypeAlias = Literal["nopad", "pad", "general", "other", "date"]
"""Binary with and without significant trailing spaces, general_ci, another one, or a date as text."""

COLUMN: Final = 2
LITERAL: Final = 4
"""Coercibility, as in MySQL: the string with the lower number determines the collation."""

EXACT: Final = decimal.Context(prec=400, rounding=decimal.ROUND_HALF_UP)
"""Has enough digits to calculate with any supported DECIMAL without rounding."""
NUMBER: Final = re.compile(r" *[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?")
_DIGITS_MAX: Final = 38


class Type(msgspec.Struct, frozen=True):
    """The type of an expression.

    Attributes:
        kind: ``any`` is a field of a document, or a parameter that has no value yet.
        scale: the digits of a DECIMAL after the point.
        is_float: a FLOAT, which is displayed with 6 digits.
        is_hex: a literal such as 0x41, which MariaDB treats as a number in some contexts.
        is_switch: a variable that is 0 or 1 as a number, but OFF or ON as a string.
    """

    kind: Literal["null", "integer", "decimal", "double", "text", "bytes", "any"]
    unsigned: bool = False
    scale: int = 0
    is_float: bool = False
    is_hex: bool = False
    is_switch: bool = False
    collation: Collation = "nopad"
    coercibility: int = 5

    @property
    def is_string(self) -> bool:
        return self.kind in ("text", "bytes")

    @property
    def is_number(self) -> bool:
        return self.kind in ("integer", "decimal", "double")


NULL: Final = Type("null")
INTEGER: Final = Type("integer")
UNSIGNED: Final = Type("integer", unsigned=True)
DOUBLE: Final = Type("double")
ANY: Final = Type("any")
SYSTEM_TEXT: Final = Type("text", collation="general", coercibility=3)


class Expression(msgspec.Struct, frozen=True):
    """A compiled expression; ``evaluate`` takes a row whose names are in lower case."""

    type: Type
    evaluate: Callable[[Mapping[str, Any]], Any]
    is_constant: bool = False


class Settings(msgspec.Struct, frozen=True):
    """What operators need to know about the session and the statement.

    Attributes:
        collation: that of the connection.
        warn: called with a description where MariaDB records a warning; it may raise SqlError.
    """

    collation: Collation
    warn: Callable[[str], None]


def constant(type_: Type, value: Any) -> Expression:
    return Expression(type_, lambda _row: value, is_constant=True)


def derived(
    type_: Type, evaluate: Callable[[Mapping[str, Any]], Any], *operands: Expression
) -> Expression:
    """An expression over these operands.  A constant one is evaluated now, even without a row."""
    if all(operand.is_constant for operand in operands):
        return constant(type_, evaluate({}))
    return Expression(type_, evaluate)


def strict(type_: Type, function: Callable[..., Any], *operands: Expression) -> Expression:
    """A function of the operands' values, which is NULL if one of them is."""

    def evaluate(row: Mapping[str, Any]) -> Any:
        values = [operand.evaluate(row) for operand in operands]
        return None if None in values else function(*values)

    return derived(type_, evaluate, *operands)


def number_constant(text: str) -> Expression:
    """A numeric literal.

    >>> [number_constant(text).type.kind for text in ("1", "1.0", "1e0")]
    ['integer', 'decimal', 'double']
    """
    if "e" in text.lower():
        if not math.isfinite(float(text)):
            raise unsupported(f"the number {text:.40}", "it is out of range for DOUBLE")
        return constant(DOUBLE, float(text))
    if len(text) > _DIGITS_MAX:
        raise unsupported(f"the number {text:.60}", f"use at most {_DIGITS_MAX} characters")
    if text.isdigit() and int(text) < 2**64:
        return constant(Type("integer", unsigned=int(text) >= 2**63), int(text))
    return constant(Type("decimal", scale=len(text.partition(".")[2])), Decimal(text))


def number_of(operand: Expression, settings: Settings) -> Expression:
    """The operand in a numeric context, where a string is a DOUBLE."""
    if operand.type.is_number:
        return operand
    check_numeric(operand.type)

    def convert(value: Any) -> Any:
        return (
            float(numeric_prefix(value, settings)) if isinstance(value, str | bytes) else value
        )

    return strict(ANY if operand.type.kind == "any" else DOUBLE, convert, operand)


def check_numeric(type_: Type) -> None:
    """Reject strings that MariaDB converts to numbers by other rules than ``numeric_prefix``."""
    if type_.is_hex or type_.collation == "date":
        raise unsupported("a hexadecimal literal or a date as a number", "use a decimal number")


def numeric_prefix(value: str | bytes, settings: Settings) -> str:
    """The number at the start of a string; 0 if there is none."""
    text = as_bytes(value).decode("latin-1")
    match = NUMBER.match(text)
    prefix = match[0] if match else "0"
    if (
        not math.isfinite(float(prefix))
        or re.match(r" *[-+]?[\t-\r\xa0]", text)
        or (match and text[match.end() :][:1].isdigit())
    ):
        raise unsupported(f"using {value!r:.60} as a number", "use values of the same type")
    if not match or text[match.end() :].strip(" "):
        settings.warn(f"using {value!r:.60} as a number")
    return prefix


def string_of(operand: Expression) -> Expression:
    """The operand in a string context, where a number is its text."""
    type_ = operand.type
    if type_.is_string:
        return operand
    if type_.is_switch:
        raise unsupported("an ON/OFF variable as a string", "use SHOW VARIABLES")

    def convert(value: Any) -> str | bytes:
        return value if isinstance(value, str | bytes) else displayed(type_, value).decode()

    return strict(ANY if type_.kind == "any" else Type("text"), convert, operand)


def as_bytes(value: str | bytes) -> bytes:
    return value if isinstance(value, bytes) else value.encode("utf-8", "surrogateescape")


def is_utf8(value: str | bytes) -> bool:
    try:
        as_bytes(value).decode()
    except UnicodeDecodeError:
        return False
    return True


def rounded(value: Decimal, scale: int) -> Decimal:
    """A DECIMAL with this scale; halves are rounded away from zero."""
    return EXACT.plus(value.quantize(Decimal(1).scaleb(-scale), context=EXACT))


def displayed(type_: Type, value: Any) -> bytes:
    """A value other than NULL, as the text protocol sends it."""
    if isinstance(value, str | bytes):
        return as_bytes(value)
    if isinstance(value, float):
        return double_text(float(f"{value:.6g}") if type_.is_float else value).encode()
    if isinstance(value, Decimal):
        return f"{rounded(value, type_.scale):f}".encode()
    return str(value).encode()


def double_text(value: float) -> str:
    """A DOUBLE in MariaDB's notation.

    >>> [double_text(value) for value in (2.0, 1e14, 1e15, 1e-7, -1.5e-16)]
    ['2', '100000000000000', '1e15', '0.0000001', '-1.5e-16']
    """
    if not math.isfinite(value):  # only documents can hold these
        return str(value)
    number = Decimal(repr(value + 0.0)).normalize(EXACT)
    if -15 <= number.adjusted() < 15 or (number.adjusted() == 15 and not value.is_integer()):
        return f"{number:f}"
    return f"{number:e}".replace("+", "")
