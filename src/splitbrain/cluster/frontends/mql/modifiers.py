"""Update operators, compiled into functions from a field's old value to its new one."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Final, TypeAlias

import bson

from splitbrain.cluster.frontends.mql import arithmetic
from splitbrain.cluster.frontends.mql.errors import (
    BAD_VALUE,
    TYPE_MISMATCH,
    MongoError,
    Unsupported,
    bad_operand,
)
from splitbrain.cluster.frontends.mql.expressions import named_arguments, or_null
from splitbrain.cluster.frontends.mql.queries import Predicate, compile_query, has_operators
from splitbrain.cluster.frontends.mql.values import (
    MISSING,
    Path,
    SortKey,
    as_integer,
    distinct,
    encoded,
    integer_operand,
    is_number,
    parse_sort,
    sort_key,
    type_of,
    walk,
)

Modifier: TypeAlias = Callable[[Any], Any]
"""Takes and returns a value or ``MISSING``, and does not change its argument.

Returning the argument itself means that MongoDB does not count the document as modified.  It does count
some changes without effect, such as sorting an array that is already sorted.
"""


def _set(operand: Any) -> Modifier:
    return lambda value: (
        value if value is not MISSING and encoded(value) == encoded(operand) else operand
    )


def _increment(amount: Any) -> Modifier:
    if not is_number(amount):
        raise MongoError(TYPE_MISMATCH, f"$inc needs a number, not {amount!r:.60}")

    def modify(value: Any) -> Any:
        if value is MISSING:
            return amount
        if not is_number(value):
            raise MongoError(
                TYPE_MISMATCH, f"cannot apply $inc to a field of type {type_of(value)}"
            )
        result = arithmetic.add(value, amount)
        if isinstance(result, float) and arithmetic.widest_type((value, amount)) != "double":
            raise MongoError(BAD_VALUE, f"$inc of {value} by {amount} overflows 64 bits")
        if type_of(result) != type_of(value):
            return result
        if isinstance(value, float) and math.isnan(value):
            raise Unsupported("$inc of a field that is NaN")
        is_same = result == value or (
            isinstance(value, bson.Decimal128) and sort_key(result) == sort_key(value)
        )
        return value if is_same else result

    return modify


def _extreme(choose: Callable[..., Any], operand: Any) -> Modifier:
    return lambda value: operand if value is MISSING else choose(value, operand, key=sort_key)


def _current_date(operand: Any) -> Modifier:
    if not isinstance(operand, bool) and operand != {"$type": "date"}:
        raise bad_operand("$currentDate", operand, "true or {$type: 'date'}")
    now = datetime.now(UTC)
    return lambda _: now.replace(tzinfo=None, microsecond=now.microsecond // 1000 * 1000)


def _items(operator: str, value: Any, code: int = BAD_VALUE) -> list[Any]:
    if value is not MISSING and not isinstance(value, list):
        raise MongoError(code, f"cannot apply {operator} to a field of type {type_of(value)}")
    return [] if value is MISSING else value


def _unless_same_length(old: Any, new: list[Any]) -> Any:
    return old if old is not MISSING and len(old) == len(new) else new


def _clauses(operator: str, operand: Any, *options: str) -> Mapping[str, Any]:
    if not isinstance(operand, dict) or "$each" not in operand:
        return {"$each": [operand]}
    if not isinstance(operand["$each"], list):
        raise bad_operand("$each", operand["$each"], "an array")
    return named_arguments(operator, operand, ("$each",), options)


def _push(operand: Any) -> Modifier:
    clauses = _clauses("$push", operand, "$position", "$slice", "$sort")
    position, count = (
        integer_operand(name, clauses[name]) if name in clauses else None
        for name in ("$position", "$slice")
    )
    order = _item_order(clauses["$sort"]) if "$sort" in clauses else []

    def modify(value: Any) -> Any:
        items = [*_items("$push", value)]
        index = len(items) if position is None else position
        items[index:index] = clauses["$each"]
        for path, descending in reversed(order):
            items.sort(key=functools.partial(_item_key, path), reverse=descending)
        items = items[count:] if count is not None and count < 0 else items[:count]
        return (
            items
            if clauses["$each"] or (order and items)
            else _unless_same_length(value, items)
        )

    return modify


def _item_order(specification: Any) -> list[tuple[Path, bool]]:
    direction = as_integer(specification)
    return [((), direction == -1)] if direction in (1, -1) else parse_sort(specification)


def _item_key(path: Path, item: Any) -> SortKey:
    value, rest = walk(item, path)
    if rest:
        raise Unsupported("$sort in $push by a path through an array")
    return sort_key(or_null(value))


def _add_to_set(operand: Any) -> Modifier:
    additions = distinct(_clauses("$addToSet", operand)["$each"])

    def modify(value: Any) -> Any:
        items = _items("$addToSet", value)
        present = set(map(sort_key, items))
        new_items = [item for item in additions if sort_key(item) not in present]
        return _unless_same_length(value, items + new_items)

    return modify


def _pop(operand: Any) -> Modifier:
    if as_integer(operand) not in (1, -1):
        raise bad_operand("$pop", operand, "1 or -1")
    kept = slice(-1) if as_integer(operand) == 1 else slice(1, None)
    return lambda value: value[kept] if _items("$pop", value, TYPE_MISMATCH) else value


def _removing(operator: str, matches: Predicate) -> Modifier:
    def modify(value: Any) -> Any:
        kept = [item for item in _items(operator, value) if not matches(item)]
        return value if value is MISSING else _unless_same_length(value, kept)

    return modify


def _pull(operand: Any) -> Modifier:
    is_logical = has_operators(operand) and next(iter(operand)) in ("$and", "$or", "$nor")
    if isinstance(operand, bson.Regex) or (has_operators(operand) and not is_logical):
        if isinstance(operand, dict) and next(iter(operand)) in ("$not", "$expr", "$comment"):
            raise bad_operand("$pull", operand)
        matches = compile_query({"item": operand})
        return _removing("$pull", lambda item: matches({"item": item}))
    if isinstance(operand, dict):
        matches = compile_query(operand, allow_expr=False)
        return _removing("$pull", lambda item: isinstance(item, dict) and matches(item))
    return _removing("$pull", lambda item: sort_key(item) == sort_key(operand))


def _pull_all(operand: Any) -> Modifier:
    if not isinstance(operand, list):
        raise MongoError(BAD_VALUE, f"$pullAll needs an array, not {operand!r:.60}")
    keys = set(map(sort_key, operand))
    return _removing("$pullAll", lambda item: sort_key(item) in keys)


MODIFIERS: Final[Mapping[str, Callable[[Any], Modifier]]] = {
    "$set": _set,
    "$setOnInsert": _set,
    "$unset": lambda _: lambda _: MISSING,
    "$inc": _increment,
    "$min": functools.partial(_extreme, min),
    "$max": functools.partial(_extreme, max),
    "$currentDate": _current_date,
    "$push": _push,
    "$addToSet": _add_to_set,
    "$pop": _pop,
    "$pull": _pull,
    "$pullAll": _pull_all,
}
