"""Aggregation expressions: field paths, variables, literals and operators."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final, NamedTuple, TypeAlias
from zoneinfo import ZoneInfo, available_timezones

from splitbrain.cluster.frontends.mql.errors import Unsupported, bad_operand, not_among
from splitbrain.cluster.frontends.mql.functions import (
    DATE_PARTS,
    FUNCTIONS,
    ISO_FORMAT,
    call,
    check_type,
    format_date,
)
from splitbrain.cluster.frontends.mql.patterns import compile_pattern
from splitbrain.cluster.frontends.mql.values import (
    MISSING,
    Document,
    Path,
    integer_operand,
    is_null,
    is_true,
    parse_path,
    walk,
)

Variables: TypeAlias = Mapping[str, Any]
Scope: TypeAlias = frozenset[str]
"""The names of the variables that are defined."""

_COMMUTATIVE: Final = ("$sum", "$min", "$max", "$setUnion")
"""MongoDB moves these operators' constant arguments last, which affects ties like 1 and 1.0."""
_DATE_FIELDS: Final = {
    **dict.fromkeys(("year", "month", "day"), 1),
    **dict.fromkeys(("hour", "minute", "second", "millisecond"), 0),
}
"""The fields of ``$dateFromParts``, with their defaults."""
_ZONE_YEARS: Final = range(1970, 9999)
"""Builds of the time zone database disagree about earlier years."""
_zone_names: Final = cache(available_timezones)


class _Node(NamedTuple):
    evaluate: Callable[[Variables], Any]
    is_constant: bool = False


def compile_expression(expression: Any) -> Callable[[Document], Any]:
    """Compile an expression into a function of a document, which can return ``MISSING``.

    >>> compile_expression({"$add": ["$a.b", 1]})({"a": {"b": 2}})
    3
    """
    node = _compile(expression, frozenset(("ROOT", "CURRENT")))
    return lambda document: node.evaluate({"ROOT": document, "CURRENT": document})


def named_arguments(
    operator: str, operand: Any, required: Sequence[str], optional: Sequence[str] = ()
) -> Document:
    """Check that the operand is a document with only the allowed fields, and return it."""
    if not isinstance(operand, dict) or not {*required} <= {*operand} <= {*required, *optional}:
        names = ", ".join((*required, *(f"optionally {name}" for name in optional)))
        raise bad_operand(operator, operand, f"a document with the fields {names}")
    return operand


def field_name(name: Any) -> str:
    """Validate and return the name of a computed field, which must not be a path."""
    if type(name) is not str or len(parse_path(name)) > 1:
        raise Unsupported(
            f"the field name {name!r:.80}",
            "the name of a computed field must be a string without dots",
        )
    return name


def _constant(value: Any) -> _Node:
    return _Node(lambda _: value, is_constant=True)


def _folded(evaluate: Callable[[Variables], Any]) -> _Node:
    """Evaluate constants eagerly, because MongoDB reports their errors even with no documents."""
    try:
        return _constant(evaluate({}))
    except KeyError:  # it reads a variable
        return _Node(evaluate)


def _compile(expression: Any, scope: Scope) -> _Node:
    if type(expression) is str and expression.startswith("$"):
        return _reference(expression, scope)
    if isinstance(expression, list):
        items = [_compile(item, scope) for item in expression]
        return _folded(lambda env: [or_null(item.evaluate(env)) for item in items])
    if not isinstance(expression, dict):
        return _constant(expression)
    if len(expression) == 1 and (name := next(iter(expression))).startswith("$"):
        if name in _FORMS:
            return _FORMS[name](expression[name], scope)
        if (
            name in DATE_PARTS
            and isinstance(inner := expression[name], dict)
            and "date" in inner
        ):
            return _local_date_part(name, inner, scope)
        if name in FUNCTIONS:
            return _function(name, expression[name], scope)
        raise not_among(f"the expression operator {name:.40}", (*_FORMS, *FUNCTIONS))
    fields = {field_name(name): _compile(value, scope) for name, value in expression.items()}

    def document(env: Variables) -> Document:
        values = {name: field.evaluate(env) for name, field in fields.items()}
        return {name: value for name, value in values.items() if value is not MISSING}

    return _folded(document)


def _function(name: str, operand: Any, scope: Scope) -> _Node:
    nodes = _arguments(name, operand, scope, FUNCTIONS[name].arity)
    constants = [node for node in nodes if node.is_constant]
    for node in constants:
        check_type(name, node.evaluate({}))
    if name in _COMMUTATIVE and len(nodes) > 1:
        for inner in (each.get(name) for each in operand if isinstance(each, dict)):
            if isinstance(inner, list) and len(inner) > 1:
                raise Unsupported(
                    f"nesting {name} directly inside another {name}",
                    "pass all the arguments in a single list instead",
                )
    if name in _COMMUTATIVE and 0 < len(constants) < len(nodes):
        if len(constants) > 1:
            raise Unsupported(
                f"passing several constants to {name} together with a non-constant argument",
                "combine the constants into a single value",
            )
        nodes = [*(node for node in nodes if not node.is_constant), *constants]
    return _folded(lambda env: call(name, [node.evaluate(env) for node in nodes]))


def or_null(value: Any) -> Any:
    """Return the value, or null if the field is missing."""
    return None if value is MISSING else value


def _reference(text: str, scope: Scope) -> _Node:
    if text == "$$REMOVE":
        return _constant(MISSING)
    name, *path = parse_path(text[2:] if text.startswith("$$") else f"CURRENT.{text[1:]}")
    if name not in scope:
        raise not_among(f"the variable {name:.40}", sorted(scope))
    return _Node(lambda env: _field(env[name], tuple(path)))


def _field(value: Any, path: Path) -> Any:
    if isinstance(value, list) and path:
        values = (_field(item, path) for item in value if isinstance(item, dict))
        return [each for each in values if each is not MISSING]
    value, rest = walk(value, path)
    return _field(value, rest) if rest else value


def _arguments(operator: str, operand: Any, scope: Scope, arity: Sequence[int]) -> list[_Node]:
    arguments = operand if isinstance(operand, list) else [operand]
    if len(arguments) not in arity:
        raise Unsupported(f"calling {operator} with {len(arguments)} arguments")
    return [_compile(argument, scope) for argument in arguments]


def _variable(name: Any) -> str:
    if type(name) is not str or not re.fullmatch("[a-z][A-Za-z0-9_]*", name):
        raise Unsupported(
            f"the variable name {name!r:.40}",
            "a variable name must begin with a lowercase letter",
        )
    return name


# -- operators that control the evaluation of their arguments ----------------------------------


def _logical(operator: str, combine: Callable[[Iterable[bool]], bool]) -> _Form:
    def form(operand: Any, scope: Scope) -> _Node:
        nodes = _arguments(operator, operand, scope, range(2**31))
        return _folded(lambda env: combine(is_true(n.evaluate(env)) for n in nodes))

    return form


def _condition(operand: Any, scope: Scope) -> _Node:
    if isinstance(operand, dict):
        names = ("if", "then", "else")
        operand = [named_arguments("$cond", operand, names)[name] for name in names]
    test, then, otherwise = _arguments("$cond", operand, scope, (3,))
    return _folded(
        lambda env: (then if is_true(test.evaluate(env)) else otherwise).evaluate(env)
    )


def _if_null(operand: Any, scope: Scope) -> _Node:
    nodes = _arguments("$ifNull", operand, scope, range(2, 2**31))

    def evaluate(env: Variables) -> Any:
        for node in nodes:
            if not is_null(value := node.evaluate(env)):
                break
        return value

    return _folded(evaluate)


def _switch(operand: Any, scope: Scope) -> _Node:
    operand = named_arguments("$switch", operand, ("branches",), ("default",))
    if not isinstance(operand["branches"], list) or not operand["branches"]:
        raise bad_operand("$switch", operand["branches"], "an array of branches")
    pairs = [named_arguments("$switch", each, ("case", "then")) for each in operand["branches"]]
    if "default" in operand:
        pairs.append({"case": True, "then": operand["default"]})
    branches = [
        (_compile(pair["case"], scope), _compile(pair["then"], scope)) for pair in pairs
    ]

    def evaluate(env: Variables) -> Any:
        for case, then in branches:
            if is_true(case.evaluate(env)):
                return then.evaluate(env)
        raise Unsupported(
            "evaluating a $switch with no matching branch and no default",
            "add a default value to the $switch",
        )

    return _folded(evaluate)


def _let(operand: Any, scope: Scope) -> _Node:
    operand = named_arguments("$let", operand, ("vars", "in"))
    if not isinstance(operand["vars"], dict):
        raise bad_operand("$let", operand["vars"], "a document of variables")
    nodes = {_variable(name): _compile(each, scope) for name, each in operand["vars"].items()}
    body = _compile(operand["in"], scope.union(nodes))

    def evaluate(env: Variables) -> Any:
        return body.evaluate({**env, **{k: node.evaluate(env) for k, node in nodes.items()}})

    return _Node(evaluate)


def _loop(operator: str, body_field: str) -> _Form:
    def form(operand: Any, scope: Scope) -> _Node:
        operand = named_arguments(operator, operand, ("input", body_field), ("as",))
        name = _variable(operand.get("as", "this"))
        source = _compile(operand["input"], scope)
        body = _compile(operand[body_field], scope | {name})

        def evaluate(env: Variables) -> Any:
            if is_null(items := source.evaluate(env)):
                return None
            if not isinstance(items, list):
                raise bad_operand(operator, items, "an array")
            results = [body.evaluate({**env, name: item}) for item in items]
            if operator == "$map":
                return [*map(or_null, results)]
            return [item for item, keep in zip(items, results, strict=True) if is_true(keep)]

        return _Node(evaluate)

    return form


def _regex_match(operand: Any, scope: Scope) -> _Node:
    operand = named_arguments("$regexMatch", operand, ("input", "regex"), ("options",))
    source, pattern = (_compile(operand[name], scope) for name in ("input", "regex"))
    if not pattern.is_constant:
        raise bad_operand("$regexMatch", operand["regex"], "a constant pattern")
    search = compile_pattern(pattern.evaluate({}), operand.get("options", MISSING))

    def evaluate(env: Variables) -> bool:
        if is_null(text := source.evaluate(env)):
            return False
        if type(text) is not str:
            raise bad_operand("$regexMatch", text, "a string")
        return search(text)

    return _folded(evaluate)


def _date_to_string(operand: Any, scope: Scope) -> _Node:
    operand = named_arguments("$dateToString", operand, ("date",), ("format",))
    source, template = _compile(operand["date"], scope), operand.get("format", ISO_FORMAT)
    if type(template) is not str or template.startswith("$"):
        raise bad_operand("$dateToString", template, "a constant format")
    format_date(datetime.min, template)

    def evaluate(env: Variables) -> str | None:
        if is_null(date := source.evaluate(env)):
            return None
        if not isinstance(date, datetime):
            raise bad_operand("$dateToString", date, "a date")
        return format_date(date, template)

    return _folded(evaluate)


def _local_date_part(operator: str, operand: Any, scope: Scope) -> _Node:
    operand = named_arguments(operator, operand, ("date",), ("timezone",))
    source, name = _compile(operand["date"], scope), operand.get("timezone", "UTC")
    if name != "UTC" and (type(name) is not str or name not in _zone_names() - {"localtime"}):
        raise bad_operand("timezone", name, "the name of a time zone, such as Europe/Paris")

    def evaluate(env: Variables) -> Any:
        if isinstance(date := source.evaluate(env), datetime) and name != "UTC":
            if date.year not in _ZONE_YEARS:
                raise bad_operand(f"{operator} in {name}", date, "a year from 1970 to 9998")
            date = date.replace(tzinfo=UTC).astimezone(ZoneInfo(name))
        return call(operator, [date])

    return _folded(evaluate)


def _date_from_parts(operand: Any, scope: Scope) -> _Node:
    operand = named_arguments("$dateFromParts", operand, ("year",), [*_DATE_FIELDS][1:])
    nodes = [_compile(part, scope) for part in {**_DATE_FIELDS, **operand}.values()]

    def evaluate(env: Variables) -> datetime:
        parts: list[Any] = [integer_operand("$dateFromParts", n.evaluate(env)) for n in nodes]
        try:
            return datetime(*parts[:-1]).replace(microsecond=1000 * parts[-1])
        except (ValueError, OverflowError):
            raise bad_operand("$dateFromParts", parts, "the parts of a valid date") from None

    return _folded(evaluate)


_Form: TypeAlias = Callable[[Any, Scope], _Node]
_FORMS: Final[Mapping[str, _Form]] = {
    "$literal": lambda operand, _: _constant(operand),
    "$and": _logical("$and", all),
    "$or": _logical("$or", any),
    "$cond": _condition,
    "$ifNull": _if_null,
    "$switch": _switch,
    "$let": _let,
    "$map": _loop("$map", "in"),
    "$filter": _loop("$filter", "cond"),
    "$regexMatch": _regex_match,
    "$dateFromParts": _date_from_parts,
    "$dateToString": _date_to_string,
}
