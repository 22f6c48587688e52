"""Compiles an expression's syntax tree into a typed function of a row.

Names and types are checked at compile time, so errors do not depend on whether a table has rows.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from sqlglot import exp

from splitbrain.cluster.frontends.sql import arithmetic, comparisons, strings
from splitbrain.cluster.frontends.sql.errors import unsupported
from splitbrain.cluster.frontends.sql.scope import INSERTED, Scope
from splitbrain.cluster.frontends.sql.values import (
    ANY,
    DOUBLE,
    INTEGER,
    NULL,
    UNSIGNED,
    Expression,
    Type,
    constant,
    derived,
    strict,
)

_SIGNS: Final[Mapping[type[exp.Expr], Sequence[int]]] = {
    exp.EQ: (0,),
    exp.NEQ: (-1, 1),
    exp.LT: (-1,),
    exp.LTE: (-1, 0),
    exp.GT: (1,),
    exp.GTE: (0, 1),
}
_SYMBOLS: Final[Mapping[type[exp.Expr], str]] = {
    exp.Add: "+",
    exp.Sub: "-",
    exp.Mul: "*",
    exp.Div: "/",
    exp.Mod: "%",
}


def compiled(node: exp.Expr, scope: Scope) -> Expression:
    """Compile an expression.

    Raises:
        SqlError: the expression refers to an unknown column or is not supported.
    """
    node = node.unnest()
    compile_node = _COMPILERS.get(type(node))
    if compile_node is None:
        raise unsupported(f"{node.key.upper()} in an expression")
    return compile_node(node, scope)


def operands_of(node: exp.Expr, connective: type[exp.Expr]) -> list[exp.Expr]:
    """Return the operands of a chain of ANDs or ORs, from left to right."""
    operands, pending = [], [node]
    while pending:
        node = pending.pop().unnest()
        if type(node) is connective:
            pending += (node.expression, node.this)
        else:
            operands.append(node)
    return operands


def _arguments(node: exp.Expr, scope: Scope, *names: str) -> list[Expression]:
    """Compile the named arguments that are present, followed by the node's expression list."""
    nodes = [node.args[name] for name in names if node.args.get(name) is not None]
    return [compiled(argument, scope) for argument in (*nodes, *node.expressions)]


def _binary(node: exp.Expr, scope: Scope) -> Expression:
    left, right = _arguments(node, scope, "this", "expression")
    if type(node) in _SYMBOLS:
        return arithmetic.calculate(_SYMBOLS[type(node)], left, right, scope.settings)
    if isinstance(node, exp.NullSafeEQ):
        return comparisons.null_safe_equal(left, right, scope.settings)
    if isinstance(node, exp.Like):
        matches = strings.like(left, right, scope.settings.collation)
        return _not(matches, scope) if node.args.get("negate") else matches
    return comparisons.compared(_SIGNS[type(node)], left, right, scope.settings)


def _not(operand: Expression, scope: Scope) -> Expression:
    return strict(INTEGER, lambda value: 1 - value, comparisons.truth(operand, scope.settings))


def _connective(node: exp.Expr, scope: Scope) -> Expression:
    nodes = operands_of(node, type(node))
    # MariaDB evaluates from left to right, except that its optimizer moves equalities.
    guards = {index for index, part in enumerate(nodes) if not part.find(exp.EQ, exp.In)}
    return comparisons.connective(
        [comparisons.truth(compiled(part, scope), scope.settings) for part in nodes],
        decisive=int(isinstance(node, exp.Or)),
        guards=guards if scope.writes else range(len(nodes)),
    )


def _is(node: exp.Expr, scope: Scope) -> Expression:
    operand, expected = compiled(node.this, scope), None
    if isinstance(node.expression, exp.Boolean):
        operand = comparisons.truth(operand, scope.settings)
        expected = int(node.expression.this)
    return derived(INTEGER, lambda row: int(operand.evaluate(row) == expected), operand)


def _in(node: exp.Expr, scope: Scope) -> Expression:
    value, *items = _arguments(node, scope, "this")
    return comparisons.is_in(value, items, scope.settings)


def _negative(node: exp.Expr, scope: Scope) -> Expression:
    inner = node
    while isinstance(inner, exp.Neg | exp.Paren):
        inner = inner.this
    is_literal = (
        isinstance(inner, exp.Placeholder) and scope.context.token(inner).kind == "number"
    )
    return arithmetic.negative(
        compiled(node.this, scope), scope.settings, is_literal=is_literal
    )


def _coalesce(node: exp.Expr, scope: Scope) -> Expression:
    operands = _arguments(node, scope, "this")
    types = [operand.type for operand in operands if operand.type != NULL]
    for part, operand in zip((node.this, *node.expressions), operands, strict=True):
        if operand.type.kind == "double" and _has_null_operand(part, scope):
            raise unsupported(
                "a COALESCE argument that does arithmetic on NULL, such as NULL + 1,",
                "remove that argument",
            )
    if any(type_.is_string for type_ in types):
        type_ = strings.common_type(types, scope.settings.collation)
        if any(other.is_hex or other.is_float for other in types):
            raise unsupported(
                "a COALESCE that mixes a string with a hexadecimal literal or a FLOAT",
                "give all arguments of COALESCE the same type",
            )
        operands = [strings.converted(operand, type_) for operand in operands]
    else:
        if NULL in (operand.type for operand in operands) and UNSIGNED in types:
            types.append(INTEGER)  # NULL counts as signed
        type_ = _common_number_type(types)
        if convert := {"double": float, "decimal": Decimal}.get(type_.kind):
            operands = [strict(type_, convert, operand) for operand in operands]

    def evaluate(row: Mapping[str, Any]) -> Any:
        values = (operand.evaluate(row) for operand in operands)
        return next((value for value in values if value is not None), None)

    return derived(type_, evaluate, *operands)


def _has_null_operand(node: exp.Expr, scope: Scope) -> bool:
    """Detect arithmetic on NULL, which MariaDB types as a DOUBLE with a fixed scale."""
    return any(
        compiled(part, scope).type == NULL and not isinstance(part.parent, exp.Coalesce)
        for part in node.find_all(exp.Null, exp.Placeholder)
    )


def _common_number_type(types: Sequence[Type]) -> Type:
    kinds = {type_.kind for type_ in types}
    if len(set(types)) <= 1:
        return types[0] if types else NULL
    if "any" in kinds:
        return ANY
    if kinds == {"integer"} and len({type_.unsigned for type_ in types}) == 1:
        return Type("integer", unsigned=types[0].unsigned)
    if "double" not in kinds:
        return Type("decimal", scale=max(type_.scale for type_ in types))
    if DOUBLE not in types:
        raise unsupported(
            "a COALESCE that mixes a FLOAT with an integer or DECIMAL",
            "write the number as a DOUBLE literal, such as 0e0",
        )
    return DOUBLE


def _substring(node: exp.Expr, scope: Scope) -> Expression:
    text, *bounds = _arguments(node, scope, "this", "start", "length")
    return strings.substring(text, bounds, scope.settings.collation)


def _change_case(node: exp.Expr, scope: Scope) -> Expression:
    change = str.lower if isinstance(node, exp.Lower) else str.upper
    return strings.change_case(compiled(node.this, scope), change, scope.settings.collation)


def _session_function(node: exp.Expr, scope: Scope) -> Expression:
    """Compile a function that the grammar has rewritten to a canonical name."""
    if node.name != "inserted_value":
        return scope.context.functions[node.name]
    return scope.column(node.expressions[0], INSERTED)


def _aggregate(node: exp.Expr, scope: Scope) -> Expression:
    if scope.aggregate is None:
        raise unsupported(
            f"using {node.key.upper()} in this part of the statement",
            "use aggregate functions only in the SELECT list, and do not nest them",
        )
    return scope.aggregate(node)


_COMPILERS: Final[Mapping[type[exp.Expr], Callable[[exp.Expr, Scope], Expression]]] = {
    **dict.fromkeys((*_SIGNS, *_SYMBOLS, exp.NullSafeEQ, exp.Like), _binary),
    **dict.fromkeys((exp.And, exp.Or), _connective),
    **dict.fromkeys((exp.Lower, exp.Upper), _change_case),
    **dict.fromkeys((exp.Count, exp.Sum, exp.Min, exp.Max), _aggregate),
    exp.Column: lambda node, scope: scope.column(node),
    exp.Placeholder: lambda node, scope: scope.context.value(node),
    exp.Null: lambda _node, _scope: constant(NULL, None),
    exp.Boolean: lambda node, _scope: constant(INTEGER, int(node.this)),
    exp.Not: lambda node, scope: _not(compiled(node.this, scope), scope),
    exp.Is: _is,
    exp.In: _in,
    exp.Between: lambda node, scope: comparisons.between(
        _arguments(node, scope, "this", "low", "high"), scope.settings
    ),
    exp.Neg: _negative,
    exp.Abs: lambda node, scope: arithmetic.absolute(
        compiled(node.this, scope), scope.settings
    ),
    exp.Coalesce: _coalesce,
    exp.Concat: lambda node, scope: strings.concat(
        _arguments(node, scope), scope.settings.collation
    ),
    exp.Length: lambda node, scope: strings.length(
        compiled(node.this, scope), in_bytes=bool(node.args.get("binary"))
    ),
    exp.Substring: _substring,
    exp.Anonymous: _session_function,
}
