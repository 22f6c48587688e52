"""Numeric operators, with MariaDB's result types, ranges and DECIMAL precision."""

from __future__ import annotations

import decimal
import math
import operator
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from splitbrain.cluster.frontends.sql.errors import unsupported
from splitbrain.cluster.frontends.sql.values import (
    ANY,
    DOUBLE,
    EXACT,
    Expression,
    Number,
    Settings,
    Type,
    number_of,
    strict,
)

_DIVISION_DIGITS: Final = 4
"""MySQL's div_precision_increment."""
_WORD_DIGITS: Final = 9
"""MariaDB calculates a quotient in groups of this many digits."""
_DIGITS_MAX: Final = 36
"""The maximum digits on each side of the decimal point. MariaDB drops digits beyond this."""


def calculate(
    symbol: str, left: Expression, right: Expression, settings: Settings
) -> Expression:
    """Compile a binary arithmetic operator: one of ``+ - * / %``."""
    left, right = number_of(left, settings), number_of(right, settings)
    type_ = _result_type(symbol, left.type, right.type)

    def apply(first: Number, second: Number) -> Number | None:
        if symbol in "/%" and not second:
            settings.warn("division by zero")
            return None
        if type_.kind == "decimal":
            with decimal.localcontext(EXACT):
                # A zero loses its fractional digits, as it often does in MariaDB.
                return _checked(
                    type_, _OPERATORS[symbol](Decimal(first), Decimal(second)) or Decimal(0)
                )
        if symbol == "/" or not (isinstance(first, int) and isinstance(second, int)):
            first, second = float(first), float(second)
        return _checked(type_, _OPERATORS[symbol](first, second))

    return strict(type_, apply, left, right)


def _result_type(symbol: str, left: Type, right: Type) -> Type:
    kinds = {left.kind, right.kind}
    if "any" in kinds:
        return ANY
    if "double" in kinds:
        return DOUBLE
    if kinds == {"integer"} and symbol != "/":
        return Type("integer", unsigned=left.unsigned or (right.unsigned and symbol != "%"))
    scales = {"*": left.scale + right.scale, "/": left.scale + _DIVISION_DIGITS}
    scale = scales.get(symbol, max(left.scale, right.scale))
    if scale > _DIGITS_MAX:
        raise unsupported(
            f"a DECIMAL with {scale} digits after the decimal point",
            "use DOUBLE values instead",
        )
    return Type("decimal", scale=scale)


def _quotient(left: Any, right: Any) -> Any:
    if isinstance(left, float):
        return left / right
    scales = (_scale(left), _scale(right))
    digits = max(sum(map(_whole_words, scales)), _whole_words(sum(scales) + _DIVISION_DIGITS))
    quotient = (left.scaleb(digits) // right).scaleb(-digits)
    if left and not quotient and quotient.is_signed():
        raise unsupported(
            "a DECIMAL division that results in negative zero", "use DOUBLE values instead"
        )
    return quotient


def _scale(value: Decimal) -> int:
    return max(0, -int(value.as_tuple().exponent))


def _whole_words(digits: int) -> int:
    return -(-digits // _WORD_DIGITS) * _WORD_DIGITS


def _remainder(left: Any, right: Any) -> Any:
    remainder = abs(left) % abs(right)
    if isinstance(left, Decimal) and left < 0 and not remainder:
        raise unsupported(
            "a DECIMAL remainder that results in negative zero",
            "use integer operands, or apply ABS to the dividend",
        )
    return -remainder if left < 0 else remainder


_OPERATORS: Final[Mapping[str, Callable[[Any, Any], Any]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": _quotient,
    "%": _remainder,
}


def _checked(type_: Type, value: Number) -> Number:
    """Return the value if it is in range for its type.

    An overflow is rejected as unsupported rather than reported as error 1690, because MariaDB's
    optimizer determines whether the expression is evaluated at all.
    """
    if isinstance(value, float):
        name, fits = "DOUBLE", math.isfinite(value)
    elif isinstance(value, Decimal):
        name, fits = "DECIMAL", value.adjusted() < _DIGITS_MAX and _scale(value) <= _DIGITS_MAX
    elif type_.unsigned:
        name, fits = "BIGINT UNSIGNED", 0 <= value < 2**64
    else:
        name, fits = "BIGINT", -(2**63) <= value < 2**63
    if not fits:
        raise unsupported(
            f"a calculation that produces {value!s:.50}",
            f"the result is out of range for {name}",
        )
    return value


def negative(operand: Expression, settings: Settings, *, is_literal: bool) -> Expression:
    """Compile ``-operand``. ``is_literal`` means that it is a possibly signed numeric literal."""
    operand = number_of(operand, settings)
    type_ = operand.type
    if type_.kind == "integer":
        value = (operand.evaluate({}) or 0) if operand.is_constant else 0
        is_decimal = value > 2**63 or value == -(2**63)
        is_decimal |= not is_literal and not 0 <= value < 2**63
        type_ = Type("decimal" if is_decimal else "integer")
    elif type_.kind == "double":
        type_ = DOUBLE

    def apply(value: Number) -> Number:
        return (
            EXACT.minus(Decimal(value)) if type_.kind == "decimal" else _checked(type_, -value)
        )

    return strict(type_, apply, operand)


def absolute(operand: Expression, settings: Settings) -> Expression:
    operand = number_of(operand, settings)
    type_ = DOUBLE if operand.type.kind == "double" else operand.type

    def apply(value: Number) -> Number:
        return value.copy_abs() if isinstance(value, Decimal) else _checked(type_, abs(value))

    return strict(type_, apply, operand)


def total_type(operand: Type) -> Type:
    """Return the result type of SUM."""
    if operand.kind in ("integer", "decimal"):
        return Type("decimal", scale=operand.scale)
    return ANY if operand.kind == "any" else DOUBLE


def total(type_: Type, values: Sequence[Any]) -> Number:
    """Compute SUM without Python's ``sum``, which, unlike MariaDB, compensates for rounding."""
    result: Any = Decimal(0) if type_.kind == "decimal" else 0
    with decimal.localcontext(EXACT):
        for value in values:
            result += value
    return _checked(type_, result)
