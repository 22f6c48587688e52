"""Expression operators that take evaluated arguments, such as ``$add`` and ``$concat``."""

from __future__ import annotations

import functools
import math
import operator
import re
import string
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from typing import Any, Final, NamedTuple

from bson import Decimal128, Int64

from splitbrain.cluster.frontends.mql import arithmetic
from splitbrain.cluster.frontends.mql.errors import bad_operand
from splitbrain.cluster.frontends.mql.values import (
    INT32,
    INT64,
    MISSING,
    NUMBERS,
    distinct,
    encoded,
    integer_operand,
    is_null,
    is_number,
    is_true,
    sort_key,
    type_of,
)

# -- operators ---------------------------------------------------------------------------------


COMPARISONS: Final[Mapping[str, Callable[[Any, Any], bool]]] = {
    "$eq": operator.eq,
    "$gt": operator.gt,
    "$gte": operator.ge,
    "$lt": operator.lt,
    "$lte": operator.le,
}

_BINARY_NUMBERS: Final = ("int", "long", "double")
_MILLISECOND: Final = timedelta(milliseconds=1)
_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
_UPPER: Final = str.maketrans(string.ascii_lowercase, string.ascii_uppercase)
_ANY: Final = range(2**31)


class Function(NamedTuple):
    """An expression operator.

    Attributes:
        apply: computes the result. It raises ``ValueError`` or ``ArithmeticError`` for unsupported
            arguments.
        arity: the allowed numbers of arguments.
        types: the allowed argument types (empty: any). If there are any, a null argument is also
            allowed and makes the result null.
    """

    apply: Callable[..., Any]
    arity: Sequence[int] = (1,)
    types: Sequence[str] = ()


def check_type(name: str, argument: Any) -> None:
    """Reject an argument whose type the operator does not accept."""
    types = FUNCTIONS[name].types
    if types and not is_null(argument) and type_of(argument) not in types:
        raise bad_operand(name, argument, f"one of the types {', '.join(types)}")
    if name == "$setEquals" and not isinstance(argument, list):
        raise bad_operand(name, argument, "arrays")


def call(name: str, arguments: Sequence[Any]) -> Any:
    """Apply an operator from ``FUNCTIONS``."""
    function = FUNCTIONS[name]
    for argument in arguments:
        check_type(name, argument)
    if function.types and any(map(is_null, arguments)):
        return None
    try:
        return function.apply(*arguments)
    except (ValueError, ArithmeticError):
        raise bad_operand(name, [*arguments]) from None


def _require(condition: object) -> None:
    if not condition:
        raise ValueError


# -- numbers and dates -------------------------------------------------------------------------


def _fold(operation: Callable[[Any, Any], Any], identity: int, *numbers: Any) -> Any:
    """Combine numbers from left to right, rejecting results that depend on MongoDB's query plan."""
    result = functools.reduce(operation, numbers)
    # Some plans start from the identity, which changes -0.0 and decimals such as 1E+3.
    _require(encoded(result) == encoded(functools.reduce(operation, numbers, identity)))
    # Some plans return an int although an intermediate result was a long.
    is_widened = isinstance(result, Int64) and arithmetic.widest_type(numbers) == "int"
    _require(not (is_widened and int(result) in INT32))
    return result


def _milliseconds(number: Any) -> int:
    """Convert a number to a date offset, rounding halves away from zero."""
    if isinstance(number, float):
        return int(Decimal(number).to_integral_value(ROUND_HALF_UP))
    return integer_operand("date arithmetic", number, INT64)


def _add(*terms: Any) -> Any:
    dates = [term for term in terms if isinstance(term, datetime)]
    if not dates:
        return _fold(arithmetic.add, 0, *terms)
    _require(len(dates) == 1 and (len(terms) == 2 or float not in map(type, terms)))
    offsets = (_milliseconds(term) for term in terms if is_number(term))
    return dates[0] + sum(offsets) * _MILLISECOND


def _subtract(left: Any, right: Any) -> Any:
    if not isinstance(left, datetime):
        _require(is_number(right))
        return arithmetic.subtract(left, right)
    if isinstance(right, datetime):
        return Int64((left - right) // _MILLISECOND)
    return left - _milliseconds(right) * _MILLISECOND


def _divide(left: Any, right: Any) -> Any:
    _require(is_true(right))
    return arithmetic.divide(left, right)


def _remainder(left: Any, right: Any) -> Any:
    type_name = arithmetic.widest_type((left, right))
    if type_name == "double":
        _require(right)
        return math.fmod(left, right)
    return arithmetic.typed_integer(abs(left) % abs(right) * (-1 if left < 0 else 1), type_name)


def _power(base: Any, exponent: Any) -> Any:
    type_name = arithmetic.widest_type((base, exponent))
    if type_name == "double":
        return math.pow(base, exponent)
    _require(0 <= exponent < 64 and base**exponent in INT64)
    return arithmetic.typed_integer(base**exponent, type_name)


def _absolute(number: Any) -> Any:
    if isinstance(number, float):
        return abs(number)
    _require(abs(number) in INT64)
    return arithmetic.typed_integer(abs(number), type_of(number))


def _rounded(to_integer: Callable[[float], int], number: Any) -> Any:
    if isinstance(number, float) and math.isfinite(number):
        return math.copysign(to_integer(number), number)
    return number


def _to_integer(allowed: range, value: Any) -> int:
    if isinstance(value, str):
        _require(re.fullmatch("-?[0-9]{1,19}", value))
    number = int(value.to_decimal() if isinstance(value, Decimal128) else value)
    _require(number in allowed)
    return number


def _to_decimal(value: Any) -> Decimal128:
    if isinstance(value, str):
        _require(re.fullmatch(r"-?[0-9]+(\.[0-9]+)?", value))
    return value if isinstance(value, Decimal128) else Decimal128(Decimal(value))


DATE_PARTS: Final[Mapping[str, Callable[[datetime], int]]] = {
    "$year": lambda date: date.year,
    "$month": lambda date: date.month,
    "$week": lambda date: int(date.strftime("%U")),
    "$dayOfYear": lambda date: date.timetuple().tm_yday,
    "$dayOfMonth": lambda date: date.day,
    "$dayOfWeek": lambda date: date.isoweekday() % 7 + 1,
    "$hour": lambda date: date.hour,
    "$minute": lambda date: date.minute,
    "$second": lambda date: date.second,
    "$millisecond": lambda date: date.microsecond // 1000,
}
_MONTHS: Final = (
    *("January", "February", "March", "April", "May", "June", "July", "August"),
    *("September", "October", "November", "December"),
)
_DATE_FORMATS: Final[Mapping[str, Callable[[datetime], str]]] = {
    **{f"%{letter}": operator.methodcaller("strftime", f"%{letter}") for letter in "mUVjduHMS"},
    "%Y": lambda date: f"{date.year:04}",
    "%G": lambda date: f"{date.isocalendar().year:04}",
    "%L": lambda date: f"{date.microsecond // 1000:03}",
    "%b": lambda date: _MONTHS[date.month - 1][:3],
    "%B": lambda date: _MONTHS[date.month - 1],
}
ISO_FORMAT: Final = "%Y-%m-%dT%H:%M:%S.%LZ"


def format_date(date: datetime, template: str) -> str:
    """Compute ``$dateToString`` in UTC."""

    def replacement(match: re.Match[str]) -> str:
        if match[0] == "%%":
            return "%"
        if match[0] not in _DATE_FORMATS:
            raise bad_operand("$dateToString", template, ", ".join(_DATE_FORMATS))
        return _DATE_FORMATS[match[0]](date)

    return re.sub("%.?", replacement, template)


# -- strings -----------------------------------------------------------------------------------


def _to_string(value: Any) -> str:
    if isinstance(value, datetime):
        return format_date(value, ISO_FORMAT)
    if isinstance(value, float):
        _require(not value or 1e-4 <= abs(value) < 1e15)
        return repr(value).removesuffix(".0")
    if isinstance(value, int):
        return str(value).lower() if isinstance(value, bool) else str(int(value))
    return str(value)


def _text(value: Any) -> str:
    """Convert an argument to text, treating null as the empty string."""
    _require(is_null(value) or type_of(value) in ("string", "int", "long"))
    return "" if is_null(value) else _to_string(value)


def _substring(value: Any, start: Any, length: Any) -> str:
    _require(type_of(start) in _BINARY_NUMBERS and type_of(length) in _BINARY_NUMBERS)
    rest = _text(value).encode()[integer_operand("$substr", start, _ANY) :]
    rest.decode()  # the start must not be inside a character
    count = integer_operand("$substr", length)
    return (rest if count < 0 else rest[:count]).decode()


def _compare_ignoring_case(left: Any, right: Any) -> int:
    one, other = (_text(value).translate(_UPPER) for value in (left, right))
    return (one > other) - (one < other)


# -- arrays and documents ----------------------------------------------------------------------


def _array(value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise ValueError
    return value


def _item(array: Any, index: Any) -> Any:
    position = integer_operand("$arrayElemAt", index)
    return array[position] if -len(_array(array)) <= position < len(array) else MISSING


def _slice(array: Any, first: Any, count: Any = MISSING) -> list[Any]:
    start = integer_operand("$slice", first)
    if count is MISSING:
        return _array(array)[start:] if start < 0 else _array(array)[:start]
    return _array(array)[start:][: integer_operand("$slice", count, _ANY[1:])]


def _to_document(pairs: list[Any]) -> dict[str, Any]:
    if all(isinstance(pair, dict) and set(pair) == {"k", "v"} for pair in pairs):
        pairs = [[pair["k"], pair["v"]] for pair in pairs]
    for name, _ in map(_array, pairs):
        _require(type(name) is str and "\0" not in name)
    return dict(pairs)


def _extreme(choose: Callable[..., Any], values: Iterable[Any]) -> Any:
    return choose((value for value in values if not is_null(value)), key=sort_key, default=None)


SUMMARIES: Final[Mapping[str, Callable[[Sequence[Any]], Any]]] = {
    "$sum": arithmetic.total,
    "$avg": arithmetic.average,
    "$min": functools.partial(_extreme, min),
    "$max": functools.partial(_extreme, max),
}
"""Operators that are also accumulators of ``$group``."""


def _summary(name: str, *values: Any) -> Any:
    is_array = len(values) == 1 and isinstance(values[0], list)
    return SUMMARIES[name](values[0] if is_array else values)


def _compare(name: str, left: Any, right: Any) -> bool:
    return COMPARISONS[name](sort_key(left), sort_key(right))


def _sets_are_equal(*arrays: Any) -> bool:
    return len({frozenset(map(sort_key, array)) for array in arrays}) == 1


_CONVERTIBLE: Final = (*NUMBERS, "bool", "string")
_INDEXED: Final = ("array", *NUMBERS)

FUNCTIONS: Final[Mapping[str, Function]] = {
    **{name: Function(functools.partial(_compare, name), (2,)) for name in COMPARISONS},
    "$ne": Function(lambda left, right: not _compare("$eq", left, right), (2,)),
    "$not": Function(lambda value: not is_true(value)),
    "$add": Function(_add, _ANY[1:], (*NUMBERS, "date")),
    "$subtract": Function(_subtract, (2,), (*NUMBERS, "date")),
    "$multiply": Function(functools.partial(_fold, arithmetic.multiply, 1), _ANY[1:], NUMBERS),
    "$divide": Function(_divide, (2,), NUMBERS),
    "$mod": Function(_remainder, (2,), _BINARY_NUMBERS),
    "$pow": Function(_power, (2,), _BINARY_NUMBERS),
    "$abs": Function(_absolute, types=_BINARY_NUMBERS),
    "$ceil": Function(functools.partial(_rounded, math.ceil), types=_BINARY_NUMBERS),
    "$floor": Function(functools.partial(_rounded, math.floor), types=_BINARY_NUMBERS),
    "$trunc": Function(functools.partial(_rounded, math.trunc), types=_BINARY_NUMBERS),
    "$sqrt": Function(math.sqrt, types=_BINARY_NUMBERS),
    "$exp": Function(math.exp, types=_BINARY_NUMBERS),
    "$ln": Function(math.log, types=_BINARY_NUMBERS),
    "$log": Function(lambda n, base: math.log(n) / math.log(base), (2,), _BINARY_NUMBERS),
    "$log10": Function(math.log10, types=_BINARY_NUMBERS),
    **{name: Function(functools.partial(_summary, name), _ANY) for name in SUMMARIES},
    **{name: Function(part, types=("date",)) for name, part in DATE_PARTS.items()},
    "$concat": Function(lambda *parts: "".join(parts), _ANY, ("string",)),
    "$split": Function(str.split, (2,), ("string",)),
    "$substr": Function(_substring, (3,)),
    "$strcasecmp": Function(_compare_ignoring_case, (2,)),
    "$toLower": Function(lambda value: _text(value).translate(_LOWER)),
    "$toUpper": Function(lambda value: _text(value).translate(_UPPER)),
    "$toString": Function(_to_string, types=(*_CONVERTIBLE, "objectId", "date")),
    "$toInt": Function(functools.partial(_to_integer, INT32), types=_CONVERTIBLE),
    "$toLong": Function(lambda value: Int64(_to_integer(INT64, value)), types=_CONVERTIBLE),
    "$toDecimal": Function(_to_decimal, types=("int", "long", "decimal", "bool", "string")),
    "$isNumber": Function(is_number),
    "$isArray": Function(lambda value: isinstance(value, list)),
    "$size": Function(lambda array: len(_array(array))),
    "$in": Function(lambda item, array: sort_key(item) in map(sort_key, _array(array)), (2,)),
    "$arrayElemAt": Function(_item, (2,), _INDEXED),
    "$first": Function(lambda array: _item(array, 0), types=("array",)),
    "$last": Function(lambda array: _item(array, -1), types=("array",)),
    "$slice": Function(_slice, (2, 3), _INDEXED),
    "$concatArrays": Function(
        lambda *arrays: [item for array in arrays for item in array], _ANY, ("array",)
    ),
    "$setUnion": Function(
        lambda *arrays: sorted(
            distinct(item for each in arrays for item in each), key=sort_key
        ),
        _ANY,
        ("array",),
    ),
    "$setEquals": Function(_sets_are_equal, _ANY[2:]),
    "$objectToArray": Function(
        lambda fields: [{"k": name, "v": value} for name, value in fields.items()],
        types=("object",),
    ),
    "$arrayToObject": Function(_to_document, types=("array",)),
}
