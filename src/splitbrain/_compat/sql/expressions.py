"""Expressions over one row, and the keys that a condition needs."""

from __future__ import annotations

from collections.abc import Collection
from decimal import Decimal
from typing import Any, Final

import msgspec
from sqlglot import exp

from splitbrain._compat.sql.trees import context_of, sql_of
from splitbrain.cluster.frontends.sql import conditions
from splitbrain.cluster.frontends.sql.errors import SqlError
from splitbrain.cluster.frontends.sql.expressions import compiled
from splitbrain.cluster.frontends.sql.scope import Context, Scope
from splitbrain.cluster.frontends.sql.values import ANY, Type, displayed
from splitbrain.cluster.frontends.tables import Row, Table

_INSERTED: Final = "values("


def _unqualified(node: exp.Expr) -> exp.Expr:
    """A column, or VALUES(column), by its name in the row."""
    if (
        isinstance(node, exp.Anonymous)
        and node.name.upper() == "VALUES"
        and len(node.expressions) == 1
    ):
        return exp.column(_INSERTED + node.expressions[0].name, quoted=True)
    return exp.column(node.name, quoted=True) if isinstance(node, exp.Column) else node


def _reparsed(node: exp.Expr) -> tuple[exp.Expr, Context]:
    context = context_of(f"SELECT ({sql_of(node.transform(_unqualified))})")
    assert context.statement.tree is not None
    return context.statement.tree.expressions[0], context


def plain(type_: Type, value: Any) -> Any:
    """A value as the first release returned it, where a DECIMAL was an int or a float."""
    if not isinstance(value, Decimal):
        return value
    if type_.kind == "decimal":
        value = Decimal(displayed(type_, value).decode())
    return int(value) if value.as_tuple().exponent == 0 else float(value)


def check(node: exp.Expr, columns: Collection[str]) -> None:
    """Raise SqlError unless an expression is valid over these lower-case columns; empty: any."""
    if node.is_star:
        return
    tree, context = _reparsed(node.unalias())
    types = {prefix + name: ANY for name in columns for prefix in ("", _INSERTED)}
    scope = Scope(context=context, columns=types or None)

    def aggregate(call: exp.Expr) -> Any:
        return compiled(exp.true() if call.this.is_star else call.this, scope)

    compiled(tree, msgspec.structs.replace(scope, aggregate=aggregate))


def evaluate(node: exp.Expr, row: Row) -> Any:
    """The value of an expression; columns are looked up in ``row`` by their lower-case names."""
    tree, context = _reparsed(node)
    names = {column.name.lower() for column in tree.find_all(exp.Column)}
    values = {name: row[name] for name in names if name in row}
    values |= {name: int(value) for name, value in values.items() if isinstance(value, bool)}
    expression = compiled(tree, Scope(context=context, columns=dict.fromkeys(values, ANY)))
    value = plain(expression.type, expression.evaluate(values))
    is_condition = isinstance(tree.unnest(), exp.Predicate | exp.Connector | exp.Not)
    return bool(value) if is_condition and value is not None else value


def literal(node: exp.Expr | None) -> bool:
    """Whether an expression has the same value for every row."""
    return node is not None and not node.find(exp.Column, exp.Anonymous, exp.Subquery)


def as_bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode("utf-8", "surrogateescape")


def with_inserted(row: Row, inserted: Row) -> Row:
    """A row for ``ON DUPLICATE KEY UPDATE``, in which VALUES(column) is that of the new row."""
    return {**row, **{_INSERTED + name: value for name, value in inserted.items()}}


def reads_of(table: Table, where: exp.Expr | None) -> conditions.Reads:
    """The keys of all rows of the table that may meet the condition."""
    condition = where.this if isinstance(where, exp.Where) else where
    try:
        tree, context = _reparsed(condition or exp.true())
        return conditions.reads_of(table, tree, Scope.of(context, table))
    except SqlError:  # any row may meet a condition that is not supported
        return reads_of(table, None)
