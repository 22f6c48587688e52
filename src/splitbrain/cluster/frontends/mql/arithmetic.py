"""Arithmetic with MongoDB's result types.

A result has the widest type of its operands: int, long, double or decimal.  An int that overflows
becomes a long, and a long becomes a double.
"""

from __future__ import annotations

import functools
import itertools
import math
import operator
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from typing import Any, Final

from bson import Decimal128, Int64

from splitbrain.cluster.frontends.mql.errors import Unsupported
from splitbrain.cluster.frontends.mql.values import (
    DECIMAL_CONTEXT,
    INT32,
    INT64,
    NUMBERS,
    is_number,
    type_of,
)

_EXACT_MAX: Final = 2**53
"""A double represents every integer up to this value exactly."""


def widest_type(numbers: Iterable[Any]) -> str:
    return max(map(type_of, numbers), key=NUMBERS.index, default="int")


def typed_integer(value: int, type_name: str) -> Any:
    """Return the value as an int or long, widening the type if the value does not fit."""
    if type_name == "int" and value in INT32:
        return value
    return Int64(value) if value in INT64 else float(value)


def _decimal(number: Any) -> Decimal:
    if isinstance(number, float):
        raise Unsupported("arithmetic that mixes a double with a Decimal128")
    result = number.to_decimal() if isinstance(number, Decimal128) else Decimal(number)
    if not result.is_finite():
        raise Unsupported(f"arithmetic on the non-finite Decimal128 value {result}")
    return result


def _calculate(
    operation: Callable[[Any, Any], Any],
    decimal_operation: Callable[[Decimal, Decimal], Decimal],
    left: Any,
    right: Any,
) -> Any:
    type_name = widest_type((left, right))
    if type_name == "decimal":
        return Decimal128(decimal_operation(_decimal(left), _decimal(right)))
    if type_name == "double" or operation(left, right) not in INT64:
        return operation(float(left), float(right))
    return typed_integer(operation(left, right), type_name)


add = functools.partial(_calculate, operator.add, DECIMAL_CONTEXT.add)
subtract = functools.partial(_calculate, operator.sub, DECIMAL_CONTEXT.subtract)
multiply = functools.partial(_calculate, operator.mul, DECIMAL_CONTEXT.multiply)


def divide(left: Any, right: Any) -> Any:
    """Return the quotient. The divisor must not be zero."""
    if widest_type((left, right)) == "decimal":
        return Decimal128(DECIMAL_CONTEXT.divide(_decimal(left), _decimal(right)))
    return float(left) / float(right)


def total(values: Iterable[Any]) -> Any:
    """Compute ``$sum``, which skips non-numeric values."""
    numbers = [*filter(is_number, values)]
    type_name = widest_type(numbers)
    if type_name == "decimal":
        decimals = [number for number in numbers if isinstance(number, Decimal128)]
        others = total(number for number in numbers if not isinstance(number, Decimal128))
        return add(functools.reduce(add, decimals, 0), others)
    if type_name == "double":
        return _double_total(numbers)
    return typed_integer(sum(numbers), type_name)


def _double_total(numbers: Sequence[Any]) -> float:
    """A compensated sum that rounds at the same steps as MongoDB's."""
    integers = [*itertools.takewhile(lambda number: not isinstance(number, float), numbers)]
    terms: list[float] = []
    for number in (total(integers), *numbers[len(integers) :]):
        if type_of(number) == "long":
            low = abs(number) % 2**32 * (-1 if number < 0 else 1)
            terms += float(low), float(number - low)
        else:
            terms.append(float(number))
    result = error = uncompensated = 0.0
    for term in terms:
        uncompensated += term
        corrected = term + error
        error -= corrected - term
        previous, result = result, result + corrected
        kept = result - corrected
        error += (previous - kept) + (corrected - (result - kept))
    return uncompensated if math.isnan(result) else result


def average(values: Iterable[Any]) -> Any:
    """Compute ``$avg``, which skips non-numeric values."""
    numbers = [*filter(is_number, values)]
    if any(isinstance(number, int) and abs(number) > _EXACT_MAX for number in numbers):
        raise Unsupported("using $avg on an integer whose absolute value exceeds 2**53")
    return divide(total(numbers), len(numbers)) if numbers else None
