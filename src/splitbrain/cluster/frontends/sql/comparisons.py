"""Comparisons and three-valued logic."""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple, TypeAlias

from splitbrain.cluster.frontends.sql.errors import unsupported
from splitbrain.cluster.frontends.sql.strings import common_type, compare_strings, converted
from splitbrain.cluster.frontends.sql.values import (
    ANY,
    COLUMN,
    INTEGER,
    Expression,
    Number,
    Settings,
    Type,
    check_numeric,
    constant,
    derived,
    number_of,
    numeric_prefix,
    rounded,
    strict,
)

Order: TypeAlias = Callable[[Any, Any], int]
"""Compares two non-NULL values and returns -1, 0 or 1."""
_SOUGHT: Final = ""
"""A pseudo-column name that no real column can have."""


def _sign(left: Any, right: Any) -> int:
    return int(left > right) - int(left < right)


def order_of(type_: Type) -> Order:
    """Return the comparison function for a type. In documents, numbers sort before strings."""

    def order(left: Any, right: Any) -> int:
        are_strings = isinstance(left, str | bytes), isinstance(right, str | bytes)
        if all(are_strings):
            return compare_strings(type_.collation, left, right)
        if isinstance(left, Decimal):
            return _sign(rounded(left, type_.scale), rounded(right, type_.scale))
        return _sign(*are_strings) or _sign(left, right)

    return order


def _comparable(
    operands: Sequence[Expression], settings: Settings, *, is_range: bool = False
) -> tuple[Sequence[Expression], Order]:
    """Convert the operands to a common type, and return them with their comparison function."""
    types = [operand.type for operand in operands]
    if any(type_.kind == "any" for type_ in types):
        return operands, functools.partial(_order_by_value, settings)
    strings = [type_ for type_ in types if type_.is_string]
    type_ = common_type(strings, settings.collation) if len(strings) > 1 else None
    if (
        type_ is not None
        and type_.kind == "text"
        and strings[0].coercibility > type_.coercibility
    ):
        weaker = {other.kind for other in strings if other.coercibility > type_.coercibility}
        if len(weaker) > 1:
            raise unsupported(
                "comparing a text column with a mixture of text and binary values",
                "use either text or binary values, but not both",
            )
    if not any(other.is_number for other in types):
        type_ = type_ or common_type(types, settings.collation)
        order = _sign if type_.collation == "nopad" else order_of(type_)
        return [converted(operand, type_) for operand in operands], order
    kinds = {type_.kind for type_ in types} - {"null"}
    if kinds == {"integer"}:
        return operands, _sign
    readings = [_readings(operand, settings) for operand in operands]
    return readings, _numeric_order(types, is_range=is_range)


class _Readings(NamedTuple):
    """The two values that MariaDB may use for an operand of a numeric comparison.

    Attributes:
        exact: the value with all its digits, including a quotient's digits beyond its scale.
        shown: the value rounded to its type's scale.
    """

    exact: Number
    shown: Number


def _readings(operand: Expression, settings: Settings) -> Expression:
    def read(value: Any) -> _Readings:
        number: Number = value
        if isinstance(value, str | bytes):
            number = Decimal(numeric_prefix(value, settings))
            if number and not -30 < number.adjusted() < 60:
                raise unsupported(
                    f"comparing the string {value!r:.60} with a number",
                    "the string's numeric value is too large or too small, so write it as a "
                    "DOUBLE literal instead",
                )
        elif operand.type.kind == "decimal" and isinstance(number, Decimal):
            return _Readings(number, rounded(number, operand.type.scale))
        return _Readings(number, number)

    check_numeric(operand.type)
    return strict(ANY, read, operand)


def _numeric_order(types: Sequence[Type], *, is_range: bool) -> Order:
    """Return a comparison that rejects operands whose order depends on MariaDB's query plan."""
    kinds = {"text" if type_.is_string else type_.kind for type_ in types}

    def order(left: _Readings, right: _Readings) -> int:
        signs = {_sign(left.exact, right.exact), _sign(left.shown, right.shown)}
        as_doubles = _sign(float(left.exact), float(right.exact))
        pair = {type(left.exact), type(right.exact)}
        if "double" in kinds and ("integer" not in kinds or pair == {float, Decimal}):
            return as_doubles
        if "double" in kinds or ("text" in kinds and (is_range or "decimal" in kinds)):
            signs.add(as_doubles)
        if len(signs) > 1:
            raise unsupported(
                f"comparing {left.exact} with {right.exact}",
                "the result would depend on rounding, so convert both values to the same type",
            )
        return signs.pop()

    return order


def _order_by_value(settings: Settings, left: Any, right: Any) -> int:
    """Compare values by their runtime types, because document fields have no declared type."""
    if isinstance(left, str | bytes) and isinstance(right, str | bytes):
        return compare_strings("nopad", left, right)
    if isinstance(left, int) and isinstance(right, int):
        return _sign(left, right)
    first, second = (
        _readings(constant(ANY, value), settings).evaluate({}) for value in (left, right)
    )
    if isinstance(left, float) or isinstance(right, float):
        return _sign(float(first.exact), float(second.exact))
    return _sign(first.exact, second.exact)


def compared(
    signs: Sequence[int], left: Expression, right: Expression, settings: Settings
) -> Expression:
    """Compile a comparison that is true if the operands' order is one of ``signs``."""
    operands, order = _comparable((left, right), settings)
    return strict(INTEGER, lambda first, second: int(order(first, second) in signs), *operands)


def null_safe_equal(left: Expression, right: Expression, settings: Settings) -> Expression:
    operands, order = _comparable((left, right), settings)

    def evaluate(row: Mapping[str, Any]) -> int:
        first, second = (operand.evaluate(row) for operand in operands)
        return int(first is second if None in (first, second) else not order(first, second))

    return derived(INTEGER, evaluate, *operands)


def _check_range(value: Expression, low: Expression, high: Expression) -> None:
    """Reject bounds for which MariaDB's result depends on whether it uses an index."""
    first, last = (bound.evaluate({}) if bound.is_constant else None for bound in (low, high))
    if value.type.kind == "integer" and any(
        isinstance(bound, float) and bound in (2**63, 2**64) for bound in (first, last)
    ):
        raise unsupported(
            "comparing an integer with a DOUBLE bound of 2^63 or 2^64 in BETWEEN",
            "write the bound as an integer",
        )
    if value.type.coercibility != COLUMN or first is None or last is None:
        return
    if low.type.is_string != high.type.is_string:
        raise unsupported(
            "BETWEEN with one string bound and one numeric bound", "use bounds of the same type"
        )
    if (
        low.type.kind == high.type.kind == "text"
        and low.type.collation != "nopad"
        and first != last
        and first.upper().rstrip() == last.upper().rstrip()
    ):
        raise unsupported(
            "BETWEEN with string bounds that differ only in case or trailing whitespace",
            "use >= and <= instead",
        )


def between(operands: Sequence[Expression], settings: Settings) -> Expression:
    """Compile ``value BETWEEN low AND high``, converting all three operands to one type."""
    _check_range(*operands)
    operands, order = _comparable(operands, settings, is_range=True)

    def evaluate(row: Mapping[str, Any]) -> int | None:
        value, low, high = (operand.evaluate(row) for operand in operands)
        if value is None:
            return None
        if (low is not None and order(value, low) < 0) or (
            high is not None and order(value, high) > 0
        ):
            return 0
        return None if None in (low, high) else 1

    return derived(INTEGER, evaluate, *operands)


def is_in(value: Expression, items: Sequence[Expression], settings: Settings) -> Expression:
    """Compile ``value IN (items)``. A string is compared with numbers and strings separately."""
    groups = [items]
    if not value.type.is_number:
        groups = [
            [item for item in items if item.type.is_number is kind] for kind in (True, False)
        ]
    # The value is passed to the groups as an additional column, so that it is evaluated only once.
    sought = value if value.is_constant else Expression(value.type, lambda row: row[_SOUGHT])
    found = connective(
        [_is_among(sought, group, settings) for group in groups if group], decisive=1
    )
    return derived(
        INTEGER,
        lambda row: found.evaluate({**row, _SOUGHT: value.evaluate(row)}),
        value,
        *items,
    )


def _is_among(value: Expression, items: Sequence[Expression], settings: Settings) -> Expression:
    (value, *items), order = _comparable([value, *items], settings)
    if order is _sign and all(item.is_constant for item in items):
        constants = {item.evaluate({}) for item in items}
        otherwise = None if None in constants else 0
        return strict(INTEGER, lambda sought: 1 if sought in constants else otherwise, value)

    def evaluate(row: Mapping[str, Any]) -> int | None:
        sought = value.evaluate(row)
        values = [item.evaluate(row) for item in items]
        if sought is None:
            return None
        if any(other is not None and not order(sought, other) for other in values):
            return 1
        return None if None in values else 0

    return derived(INTEGER, evaluate, value, *items)


def truth(operand: Expression, settings: Settings) -> Expression:
    """Compile an operand's truth value: 1, 0 or NULL."""
    return strict(INTEGER, lambda number: int(number != 0), number_of(operand, settings))


def connective(
    operands: Sequence[Expression], *, decisive: int, guards: Collection[int] = ()
) -> Expression:
    """Compile AND (if ``decisive`` is 0) or OR (if it is 1).

    Args:
        operands: the truth values, from left to right.
        decisive: the operand value that determines the result on its own.
        guards: the indices of the operands that short-circuit the evaluation.
    """

    def evaluate(row: Mapping[str, Any]) -> int | None:
        values = []
        for index, operand in enumerate(operands):
            values.append(operand.evaluate(row))
            if values[-1] == decisive and index in guards:
                break
        if decisive in values:
            return decisive
        return None if None in values else 1 - decisive

    return derived(INTEGER, evaluate, *operands)
