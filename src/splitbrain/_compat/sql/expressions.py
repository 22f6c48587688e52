"""Evaluation of expressions on one row, and computation of the keys that a condition can match."""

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
    """Rewrite a column or VALUES(column) as the name that it has in the row."""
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
    """Convert a value to the first release's format, in which a DECIMAL is an int or a float."""
    if not isinstance(value, Decimal):
        return value
    if type_.kind == "decimal":
        value = Decimal(displayed(type_, value).decode())
    return int(value) if value.as_tuple().exponent == 0 else float(value)


def check(node: exp.Expr, columns: Collection[str]) -> None:
    """Raise SqlError if an expression is invalid.

    ``columns`` lists the known columns in lower case. If it is empty, any column is accepted.
    """
    if node.is_star:
        return
    tree, context = _reparsed(node.unalias())
    types = {prefix + name: ANY for name in columns for prefix in ("", _INSERTED)}
    scope = Scope(context=context, columns=types or None)

    def aggregate(call: exp.Expr) -> Any:
        return compiled(exp.true() if call.this.is_star else call.this, scope)

    compiled(tree, msgspec.structs.replace(scope, aggregate=aggregate))


def evaluate(node: exp.Expr, row: Row) -> Any:
    """Evaluate an expression, looking up columns in ``row`` by their lower-case names."""
    tree, context = _reparsed(node)
    names = {column.name.lower() for column in tree.find_all(exp.Column)}
    values = {name: row[name] for name in names if name in row}
    values |= {name: int(value) for name, value in values.items() if isinstance(value, bool)}
    expression = compiled(tree, Scope(context=context, columns=dict.fromkeys(values, ANY)))
    value = plain(expression.type, expression.evaluate(values))
    is_condition = isinstance(tree.unnest(), exp.Predicate | exp.Connector | exp.Not)
    return bool(value) if is_condition and value is not None else value


def literal(node: exp.Expr | None) -> bool:
    """Return whether an expression has the same value for every row."""
    return node is not None and not node.find(exp.Column, exp.Anonymous, exp.Subquery)


def as_bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode("utf-8", "surrogateescape")


def with_inserted(row: Row, inserted: Row) -> Row:
    """Extend a row for ``ON DUPLICATE KEY UPDATE``, so that VALUES(column) refers to the new row."""
    return {**row, **{_INSERTED + name: value for name, value in inserted.items()}}


def reads_of(table: Table, where: exp.Expr | None) -> conditions.Reads:
    """Return the keys of all rows in the table that could satisfy the condition."""
    condition = where.this if isinstance(where, exp.Where) else where
    try:
        tree, context = _reparsed(condition or exp.true())
        return conditions.reads_of(table, tree, Scope.of(context, table))
    except SqlError:  # an unsupported condition could match any row
        return reads_of(table, None)
