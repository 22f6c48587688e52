"""Execution of statements within one transaction. Every function raises SqlError on failure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from sqlglot import exp

from splitbrain._compat.sql.expressions import plain
from splitbrain._compat.sql.trees import context_of, refuse_others, sql_of, table_name
from splitbrain.cluster.frontends.sql import schema, scope
from splitbrain.cluster.frontends.sql.conditions import existing_table
from splitbrain.cluster.frontends.sql.errors import unsupported
from splitbrain.cluster.frontends.sql.queries import Query
from splitbrain.cluster.frontends.sql.sessions import PLANS
from splitbrain.cluster.frontends.sql.values import COLUMN, Type
from splitbrain.cluster.frontends.tables import Column, Table, Tables


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a statement. ``columns`` is None if the statement has no result set."""

    columns: tuple[str, ...] | None = None
    rows: Sequence[Sequence[Any]] = ()
    changed: int = 0
    matched: int = 0


def result_of(result: scope.Result, node: exp.Expr) -> Result:
    if result.columns is None:
        matched = result.changed if isinstance(node, exp.Delete) else result.matched
        return Result(changed=result.changed, matched=matched or 0)
    names, types = zip(*result.columns, strict=True)
    rows = [list(map(plain, types, row)) for row in result.rows]
    return Result(columns=names, rows=rows if isinstance(node, exp.Select) else result.rows)


async def execute(node: exp.Expr, tables: Tables, database: str) -> Result:
    """Execute a SELECT, INSERT, UPDATE or DELETE, buffering its writes in ``tables``."""
    context = context_of(sql_of(node), database, "rows")
    tree = context.statement.tree
    if tree is None or (target := tree.find(exp.Table)) is None:
        return select_values(node)
    table = await existing_table(tables, table_name(target, database))
    return result_of(await PLANS[type(tree)](tree, table, context).run(tables), node)


def select_values(node: exp.Expr) -> Result:
    """Execute a SELECT that has no FROM clause."""
    context = context_of(sql_of(node), "", "rows")
    tree = context.statement.tree
    if tree is None or tree.find(exp.Table):
        raise unsupported(
            "passing a query that reads a table to select_values()",
            "pass the query to execute() instead",
        )
    return result_of(Query(tree, None, context).run_without_table(), node)


def columns_of(create: exp.Create) -> tuple[tuple[str, ...], tuple[Column, ...]]:
    """Return the primary key and the columns of a CREATE TABLE statement."""
    context = context_of(sql_of(create), "", "create_table")
    key, columns = schema.columns_of(context, database_pads=False)
    return tuple(key), tuple(columns)


async def define(node: exp.Create | exp.Drop, tables: Tables, database: str) -> Sequence[Table]:
    """Execute a CREATE or DROP. Return the dropped tables, so that their rows can be removed."""
    labels = ("create_table", "create_database", "drop_table", "drop_database")
    context = context_of(sql_of(node), database, *labels)
    schema.check(context)
    outcome = await schema.define(context, tables)
    if outcome.error is not None:
        raise outcome.error
    return outcome.dropped


async def show(node: exp.Expr, tables: Tables, database: str) -> Result:
    """Execute SHOW DATABASES, SHOW TABLES, SHOW COLUMNS or DESCRIBE."""
    context = context_of(sql_of(node), database, "show")
    if not any(map(context.statement.root.get, ("databases", "tables", "table"))):
        raise unsupported(
            f"passing SHOW {node.name} to show()", "pass the statement to Session.run() instead"
        )
    return result_of(await schema.show_schema(context, tables), node)


def filtered(
    node: exp.Expr, columns: Sequence[str], rows: Sequence[Sequence[object]]
) -> Result:
    """Filter rows by the WHERE clause of a SHOW, or by its LIKE pattern for the first column."""
    refuse_others(node, "this", "db", "target", "like", "where", "full", "global_", "kind")
    args = node.copy().args
    status = exp.Show(this="STATUS", like=args.get("like"), where=args.get("where"))
    context = context_of(sql_of(status))
    has_case = node.name.upper() in ("DATABASES", "SCHEMAS", "TABLES")
    type_ = Type("text", collation="nopad" if has_case else "general", coercibility=COLUMN)
    rows = [row[: len(columns)] for row in rows]
    texts = [tuple(None if value is None else str(value) for value in row) for row in rows]
    kept = set(schema.filtered(context, columns, texts, type_).rows)
    return Result(
        columns=tuple(columns),
        rows=[row for row, text in zip(rows, texts, strict=True) if text in kept],
    )
