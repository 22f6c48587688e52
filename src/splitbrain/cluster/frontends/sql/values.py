"""SQL types, and conversions between them.

Values are None, int, Decimal, float, str or bytes. A str represents invalid UTF-8 bytes as
surrogates, because drivers also send binary data in ordinary string literals.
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
"""Binary NO PAD, binary PAD SPACE, general_ci, any other collation, or a date as text."""

COLUMN: Final = 2
LITERAL: Final = 4
"""Coercibility, as in MySQL: the string with the lower number determines the collation."""

EXACT: Final = decimal.Context(prec=400, rounding=decimal.ROUND_HALF_UP)
"""A context with enough precision to calculate with any supported DECIMAL exactly."""
NUMBER: Final = re.compile(r" *[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?")
_DIGITS_MAX: Final = 38


class Type(msgspec.Struct, frozen=True):
    """The type of an expression.

    Attributes:
        kind: ``any`` is used for a document field, or for a parameter that has no value yet.
        scale: the number of digits after a DECIMAL's decimal point.
        is_float: whether this is a FLOAT, which is displayed with 6 digits.
        is_hex: whether this is a literal such as 0x41, which MariaDB treats as a number in some
            contexts.
        is_switch: whether this is a variable that is 0 or 1 as a number, but OFF or ON as a string.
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
    """A compiled expression. ``evaluate`` takes a row with lowercase column names."""

    type: Type
    evaluate: Callable[[Mapping[str, Any]], Any]
    is_constant: bool = False


class Settings(msgspec.Struct, frozen=True):
    """The session and statement settings that affect operators.

    Attributes:
        collation: the connection's collation.
        warn: called with a description wherever MariaDB would record a warning. It may raise
            SqlError.
    """

    collation: Collation
    warn: Callable[[str], None]


def constant(type_: Type, value: Any) -> Expression:
    return Expression(type_, lambda _row: value, is_constant=True)


def derived(
    type_: Type, evaluate: Callable[[Mapping[str, Any]], Any], *operands: Expression
) -> Expression:
    """Build an expression from operands, evaluating it immediately if they are all constant."""
    if all(operand.is_constant for operand in operands):
        return constant(type_, evaluate({}))
    return Expression(type_, evaluate)


def strict(type_: Type, function: Callable[..., Any], *operands: Expression) -> Expression:
    """Build an expression that applies ``function``, or is NULL if any operand is NULL."""

    def evaluate(row: Mapping[str, Any]) -> Any:
        values = [operand.evaluate(row) for operand in operands]
        return None if None in values else function(*values)

    return derived(type_, evaluate, *operands)


def number_constant(text: str) -> Expression:
    """Compile a numeric literal.

    >>> [number_constant(text).type.kind for text in ("1", "1.0", "1e0")]
    ['integer', 'decimal', 'double']
    """
    if "e" in text.lower():
        if not math.isfinite(float(text)):
            raise unsupported(f"the number {text:.40}", "the number is out of range for DOUBLE")
        return constant(DOUBLE, float(text))
    if len(text) > _DIGITS_MAX:
        raise unsupported(
            f"the number {text:.60}",
            f"a numeric literal can have at most {_DIGITS_MAX} characters",
        )
    if text.isdigit() and int(text) < 2**64:
        return constant(Type("integer", unsigned=int(text) >= 2**63), int(text))
    return constant(Type("decimal", scale=len(text.partition(".")[2])), Decimal(text))


def number_of(operand: Expression, settings: Settings) -> Expression:
    """Convert the operand for a numeric context, where a string becomes a DOUBLE."""
    if operand.type.is_number:
        return operand
    check_numeric(operand.type)

    def convert(value: Any) -> Any:
        return (
            float(numeric_prefix(value, settings)) if isinstance(value, str | bytes) else value
        )

    return strict(ANY if operand.type.kind == "any" else DOUBLE, convert, operand)


def check_numeric(type_: Type) -> None:
    """Reject strings whose conversion to a number does not follow ``numeric_prefix``."""
    if type_.is_hex or type_.collation == "date":
        raise unsupported(
            "using a hexadecimal literal or a date as a number",
            "write the value as a decimal number instead",
        )


def numeric_prefix(value: str | bytes, settings: Settings) -> str:
    """Return the number at the start of a string, or "0" if there is none."""
    text = as_bytes(value).decode("latin-1")
    match = NUMBER.match(text)
    prefix = match[0] if match else "0"
    if (
        not math.isfinite(float(prefix))
        or re.match(r" *[-+]?[\t-\r\xa0]", text)
        or (match and text[match.end() :][:1].isdigit())
    ):
        raise unsupported(
            f"using {value!r:.60} as a number", "pass a number instead of a string"
        )
    if not match or text[match.end() :].strip(" "):
        settings.warn(f"using {value!r:.60} as a number")
    return prefix


def string_of(operand: Expression) -> Expression:
    """Convert the operand for a string context, where a number becomes text."""
    type_ = operand.type
    if type_.is_string:
        return operand
    if type_.is_switch:
        raise unsupported(
            "using an ON/OFF system variable as a string",
            "use SHOW VARIABLES to get the variable's value as text",
        )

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
    """Round a DECIMAL to this scale, with halves rounded away from zero."""
    return EXACT.plus(value.quantize(Decimal(1).scaleb(-scale), context=EXACT))


def displayed(type_: Type, value: Any) -> bytes:
    """Format a non-NULL value for the text protocol."""
    if isinstance(value, str | bytes):
        return as_bytes(value)
    if isinstance(value, float):
        return double_text(float(f"{value:.6g}") if type_.is_float else value).encode()
    if isinstance(value, Decimal):
        return f"{rounded(value, type_.scale):f}".encode()
    return str(value).encode()


def double_text(value: float) -> str:
    """Format a DOUBLE as MariaDB does.

    >>> [double_text(value) for value in (2.0, 1e14, 1e15, 1e-7, -1.5e-16)]
    ['2', '100000000000000', '1e15', '0.0000001', '-1.5e-16']
    """
    if not math.isfinite(value):  # only documents can hold these
        return str(value)
    number = Decimal(repr(value + 0.0)).normalize(EXACT)
    if -15 <= number.adjusted() < 15 or (number.adjusted() == 15 and not value.is_integer()):
        return f"{number:f}"
    return f"{number:e}".replace("+", "")
