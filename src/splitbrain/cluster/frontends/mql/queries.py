"""Query filters, compiled into predicates on documents."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, Protocol, TypeAlias

import bson

from splitbrain.cluster.frontends.mql.errors import (
    BAD_VALUE,
    MongoError,
    Unsupported,
    bad_operand,
    not_among,
)
from splitbrain.cluster.frontends.mql.expressions import compile_expression, or_null
from splitbrain.cluster.frontends.mql.functions import COMPARISONS
from splitbrain.cluster.frontends.mql.patterns import compile_pattern
from splitbrain.cluster.frontends.mql.values import (
    DBREF_FIELDS,
    MISSING,
    NUMBERS,
    Document,
    as_integer,
    candidates,
    integer_operand,
    is_true,
    parse_path,
    sort_key,
    type_of,
)

Predicate: TypeAlias = Callable[[Any], bool]


class _Field(Protocol):
    def __call__(self, *, expand: bool = True) -> Iterable[Any]:
        """Return the values of one field, including array items if ``expand`` is true."""


_Condition: TypeAlias = Callable[[_Field], bool]

_LOGICAL: Final[Mapping[str, Callable[[Iterable[bool]], bool]]] = {
    "$and": all,
    "$or": any,
    "$nor": lambda results: not any(results),
}
_TOP_LEVEL: Final = (*_LOGICAL, "$expr", "$comment")
_UNIMPLEMENTED: Final = ("$mod", "$bits", "$geo", "$near", "$within", "$min", "$max", "$_")
"""Prefixes of the MongoDB field operators that are not implemented."""
_NAN: Final = sort_key(math.nan)
_TYPE_CODES: Final[Mapping[int | None, str]] = {
    1: "double",
    2: "string",
    3: "object",
    4: "array",
    5: "binData",
    7: "objectId",
    8: "bool",
    9: "date",
    10: "null",
    11: "regex",
    13: "javascript",
    16: "int",
    17: "timestamp",
    18: "long",
    19: "decimal",
    -1: "minKey",
    127: "maxKey",
}


def compile_query(query: Any, *, allow_expr: bool = True) -> Predicate:
    """Compile a query into a predicate on documents.

    >>> [*filter(compile_query({"a": 1}), [{"a": 1.0}, {"a": True}, {"a": [0, 1]}])]
    [{'a': 1.0}, {'a': [0, 1]}]
    """
    if not isinstance(query, dict):
        raise bad_operand("a query", query, "a document")
    clauses = [_clause(name, operand, allow_expr) for name, operand in query.items()]
    return lambda document: all(clause(document) for clause in clauses)


def _clause(name: str, operand: Any, allow_expr: bool) -> Predicate:
    if name in _LOGICAL:
        if not isinstance(operand, list) or not operand:
            raise MongoError(
                BAD_VALUE, f"invalid argument for {name}: expected a non-empty array"
            )
        branches = [compile_query(branch, allow_expr=allow_expr) for branch in operand]
        return lambda document: _LOGICAL[name](branch(document) for branch in branches)
    if name == "$expr":
        if not allow_expr:
            raise Unsupported("using $expr in an upsert or in a condition on array elements")
        expression = compile_expression(operand)
        return lambda document: is_true(expression(document))
    if name == "$comment":
        return lambda _: True
    if name.startswith("$"):
        raise not_among(f"the top-level operator {name:.40}", _TOP_LEVEL)
    path = parse_path(name)
    condition = _operators(operand) if has_operators(operand) else _one_of([operand])
    return lambda document: condition(functools.partial(candidates, document, path))


def has_operators(operand: Any) -> bool:
    """Return whether a field's operand is a document of operators rather than a value."""
    if not isinstance(operand, dict) or ("$ref" in operand and "$id" in operand):
        return False
    return next(iter(operand), "").startswith("$")


def conjuncts(query: Document) -> Iterator[tuple[str, str, Any]]:
    """Yield the field, operator and operand of each condition that a valid query requires.

    The field is empty for top-level operators such as ``$or``.

    >>> [*conjuncts({"a": 1, "$and": [{"b": {"$gt": 2}}]})]
    [('a', '$eq', 1), ('b', '$gt', 2)]
    """
    for name, operand in query.items():
        if name == "$and" or (name == "$or" and len(operand) == 1):
            for branch in operand:
                yield from conjuncts(branch)
        elif name.startswith("$"):
            if name != "$comment":
                yield "", name, operand
        elif not has_operators(operand):
            yield name, "$regex" if isinstance(operand, bson.Regex) else "$eq", operand
        elif "$options" in operand:
            regex = operand["$regex"]
            pattern = regex.pattern if isinstance(regex, bson.Regex) else regex
            merged = bson.Regex(pattern, operand["$options"] or getattr(regex, "flags", 0))
            others = {key: value for key, value in operand.items() if key != "$options"}
            yield from conjuncts({name: {**others, "$regex": merged}})
        else:
            yield from ((name, operator, value) for operator, value in operand.items())


def compile_item_query(operand: Any) -> Predicate:
    """Compile the predicate that ``$elemMatch`` applies to each array item."""
    if has_operators(operand) and next(iter(operand)) not in _TOP_LEVEL:
        if "$all" in operand:
            raise Unsupported("using $all directly inside $elemMatch")
        condition = _operators(operand)
        return lambda item: condition(lambda expand=True: (item,))
    matches = compile_query(operand, allow_expr=False)

    def test(item: Any) -> bool:
        if isinstance(item, list):
            return matches({str(index): value for index, value in enumerate(item)})
        return isinstance(item, dict) and matches(item)

    return test


def _operators(operators: Document) -> _Condition:
    conditions = []
    for name, operand in operators.items():
        if name == "$regex":
            conditions.append(_regex(operand, operators.get("$options", MISSING)))
        elif name in _OPERATORS:
            conditions.append(_OPERATORS[name](operand))
        elif name.startswith(_UNIMPLEMENTED) or name in DBREF_FIELDS:
            raise not_among(f"the query operator {name:.40}", (*_OPERATORS, "$regex"))
        elif name != "$options":
            raise MongoError(BAD_VALUE, f"unknown operator: {name:.40}")
        elif "$regex" not in operators:
            raise MongoError(
                BAD_VALUE, "the query has $options but no $regex; add $regex or remove $options"
            )
    return lambda field: all(condition(field) for condition in conditions)


def _any_value(test: Predicate) -> _Condition:
    return lambda field: any(map(test, field()))


def _any_array(test: Predicate) -> _Condition:
    return lambda field: any(isinstance(v, list) and test(v) for v in field(expand=False))


def _negated(condition: _Condition) -> _Condition:
    return lambda field: not condition(field)


def _comparison(operator: str, operand: Any) -> _Condition:
    if isinstance(operand, bson.Regex) and operator != "$eq":
        raise MongoError(
            BAD_VALUE, f"invalid argument for {operator}: a regular expression is not allowed"
        )
    compare, bound = COMPARISONS[operator], sort_key(operand)
    spans_types = isinstance(operand, bson.MinKey | bson.MaxKey)

    def test(value: Any) -> bool:
        key = sort_key(or_null(value))
        if not spans_types and (key[0] != bound[0] or (key == _NAN) != (bound == _NAN)):
            return False
        return compare(key, bound)

    return _any_value(test)


def _not_equal(operand: Any) -> _Condition:
    if isinstance(operand, bson.Regex):
        raise MongoError(
            BAD_VALUE, "invalid argument for $ne: a regular expression is not allowed"
        )
    return _negated(_comparison("$eq", operand))


def _regex(pattern: Any, options: Any = MISSING) -> _Condition:
    search = compile_pattern(pattern, options)

    def test(value: Any) -> bool:
        if isinstance(value, bson.Regex):
            raise Unsupported(
                "matching a pattern against a field whose value is itself a regular expression"
            )
        return type(value) is str and search(value)

    return _any_value(test)


def _values(operator: str, operand: Any) -> list[Any]:
    if not isinstance(operand, list):
        raise MongoError(BAD_VALUE, f"invalid argument for {operator}: expected an array")
    if any(map(has_operators, operand)):
        raise bad_operand(
            operator, operand, "an array of values that contains no query operators"
        )
    return operand


def _one_of(values: list[Any]) -> _Condition:
    keys = {sort_key(value) for value in values if not isinstance(value, bson.Regex)}
    conditions = [_any_value(lambda value: sort_key(or_null(value)) in keys)]
    conditions += [_regex(value) for value in values if isinstance(value, bson.Regex)]
    return lambda field: any(condition(field) for condition in conditions)


def _all(operand: Any) -> _Condition:
    if isinstance(operand, list) and all(
        isinstance(item, dict) and [*item] == ["$elemMatch"] for item in operand
    ):
        conditions = [*map(_operators, operand)]
    else:
        conditions = [_one_of([value]) for value in _values("$all", operand)]
    return lambda field: bool(conditions) and all(condition(field) for condition in conditions)


def _exists(operand: Any) -> _Condition:
    condition = _any_value(lambda value: value is not MISSING)
    return condition if is_true(operand) else _negated(condition)


def _type(operand: Any) -> _Condition:
    names: set[str] = set()
    for item in operand if isinstance(operand, list) and operand else [operand]:
        name = item if type(item) is str else _TYPE_CODES.get(as_integer(item))
        if name not in (*_TYPE_CODES.values(), "number"):
            raise bad_operand("$type", item, ", ".join((*_TYPE_CODES.values(), "number")))
        names.update(NUMBERS if name == "number" else (str(name),))
    return _any_value(lambda value: type_of(value) in names)


def _size(operand: Any) -> _Condition:
    size = integer_operand("$size", operand, range(2**31))
    return _any_array(lambda array: len(array) == size)


def _item_match(operand: Any) -> _Condition:
    test = compile_item_query(operand)
    return _any_array(lambda array: any(map(test, array)))


def _not(operand: Any) -> _Condition:
    if isinstance(operand, bson.Regex):
        return _negated(_regex(operand))
    if not has_operators(operand):
        raise MongoError(
            BAD_VALUE,
            "invalid argument for $not: expected a regular expression or a document of "
            "query operators",
        )
    return _negated(_operators(operand))


_OPERATORS: Final[Mapping[str, Callable[[Any], _Condition]]] = {
    **{name: functools.partial(_comparison, name) for name in COMPARISONS},
    "$ne": _not_equal,
    "$in": lambda operand: _one_of(_values("$in", operand)),
    "$nin": lambda operand: _negated(_one_of(_values("$nin", operand))),
    "$all": _all,
    "$exists": _exists,
    "$type": _type,
    "$size": _size,
    "$elemMatch": _item_match,
    "$not": _not,
}
