"""SHOW and DESCRIBE, for databases, tables, columns and variables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
from pymysql.constants import ER

from splitbrain.cluster.frontends.columns import base_type, capacity
from splitbrain.cluster.frontends.refusals import SqlError, unsupported
from splitbrain.cluster.frontends.sql.comparisons import truth
from splitbrain.cluster.frontends.sql.conditions import existing_table
from splitbrain.cluster.frontends.sql.expressions import compiled
from splitbrain.cluster.frontends.sql.schema import FIRST_DATABASE, has_database, name_of
from splitbrain.cluster.frontends.sql.scope import Context, Result, Scope, folded, type_of
from splitbrain.cluster.frontends.sql.strings import like
from splitbrain.cluster.frontends.sql.syntax import tree_of
from splitbrain.cluster.frontends.sql.values import (
    COLUMN,
    SYSTEM_TEXT,
    Type,
    constant,
    displayed,
)
from splitbrain.cluster.frontends.sql.variables import Variables
from splitbrain.cluster.frontends.tables import Column, Table, Tables

_TEXT: Final = msgspec.structs.replace(SYSTEM_TEXT, coercibility=COLUMN)
_CASE_SENSITIVE: Final = Type("text", coercibility=COLUMN)
_WIDTHS: Final = {
    "tinyint": (4, 3),
    "smallint": (6, 5),
    "mediumint": (9, 8),
    "int": (11, 10),
    "bigint": (20, 20),
}
"""The default display widths of signed and unsigned integers."""
_ESCAPES: Final = str.maketrans(
    {"\\": "\\\\", "'": "\\'", "\0": "\\0", "\n": "\\n", "\r": "\\r", "\x1a": "\\Z"}
)


def show_variables(context: Context) -> Result:
    """SHOW VARIABLES, and SHOW STATUS, for which this server has no rows."""
    root = context.statement.root
    variables = Variables() if root.get("global") else context.variables
    rows = variables.rows() if root.get("variables") else ()
    return filtered(context, ("Variable_name", "Value"), rows, _TEXT)


async def show_schema(context: Context, tables: Tables) -> Result:
    """SHOW DATABASES, SHOW TABLES, SHOW COLUMNS and DESCRIBE."""
    root = context.statement.root
    suffix = f" ({root.text('like')})" if root.get("like") else ""
    if table := root.get("table"):
        name = name_of(table, context, root.text("database"))
        fields = _fields(await existing_table(tables, name))
        titles = ("Field", "Type", "Null", "Key", "Default", "Extra")
        return filtered(context, titles, fields, _TEXT)
    if root.get("databases"):
        names = set(await tables.databases())
        if await has_database(tables, FIRST_DATABASE):
            names.add(FIRST_DATABASE)
        rows = [(name,) for name in sorted(names)]
        return filtered(context, (f"Database{suffix}",), rows, _CASE_SENSITIVE)
    database, _ = context.table_name(root.text("database"), "")
    if not await has_database(tables, database):
        raise SqlError(ER.BAD_DB_ERROR, f"Unknown database '{database}'")
    count = 2 if root.get("full") else 1
    return filtered(
        context,
        (f"Tables_in_{database}{suffix}", "Table_type")[:count],
        [(name, "BASE TABLE")[:count] for name in await tables.names(database)],
        _CASE_SENSITIVE,
    )


def _fields(table: Table) -> list[tuple[Any, ...]]:
    if not table.columns:
        return [(name, "any", "NO", "PRI", None, "") for name in table.key]
    return [
        (
            column.name,
            _type_name(column),
            "YES" if column.nullable and column.name not in table.key else "NO",
            "PRI" if column.name in table.key else "",
            _default(column),
            "",
        )
        for column in table.columns
    ]


def _type_name(column: Column) -> str:
    name = base_type(column)
    if name not in _WIDTHS or "(" in column.sql_type:
        return column.sql_type
    return column.sql_type.replace(name, f"{name}({_WIDTHS[name][type_of(column).unsigned]})")


def _default(column: Column) -> str | None:
    if column.default is None or column.default_sql:
        return column.default_sql or None
    text = displayed(type_of(column), column.default).decode("utf-8", "surrogateescape")
    text = "".join(
        "?" if part > "\uffff" or "\udc80" <= part <= "\udcff" else part for part in text
    )
    is_blob = column.kind in ("text", "bytes") and capacity(column)[1]
    return f"'{text.translate(_ESCAPES)}'" if is_blob else text


def filtered(
    context: Context, titles: Sequence[str], rows: Sequence[Sequence[Any]], like_type: Type
) -> Result:
    """The rows that meet the WHERE clause, or whose first column matches the LIKE pattern."""
    root = context.statement.root
    if where := root.get("where"):
        names = [folded(title) for title in titles]
        scope = Scope(context=context, columns=dict.fromkeys(names, _TEXT))
        condition = truth(compiled(tree_of(where), scope), scope.settings)
        rows = [row for row in rows if condition.evaluate(dict(zip(names, row, strict=True)))]
    elif root.get("like"):
        if not root.text("like"):
            raise unsupported("SHOW with an empty pattern", "omit LIKE")
        pattern = constant(like_type, root.text("like"))
        rows = [
            row
            for row in rows
            if like(constant(like_type, row[0]), pattern, "nopad").evaluate({})
        ]
    return Result(columns=[(title, _TEXT) for title in titles], rows=rows)
