"""INSERT, UPDATE and DELETE.  Their writes are buffered in ``Tables``."""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from typing import Any

import bson
import msgspec
from pymysql.constants import ER
from sqlglot import exp

from splitbrain.cluster.frontends.sql.columns import is_plain_key, stored
from splitbrain.cluster.frontends.sql.conditions import Selection, visible
from splitbrain.cluster.frontends.sql.errors import SqlError, unsupported
from splitbrain.cluster.frontends.sql.expressions import compiled
from splitbrain.cluster.frontends.sql.scope import INSERTED, Context, Result, Scope, folded
from splitbrain.cluster.frontends.sql.values import Expression, as_bytes, is_utf8
from splitbrain.cluster.frontends.tables import Row, Table, Tables

Assignments = Sequence[tuple[str, Expression]]


class _Writer:
    """Converts values for the columns of a table, as MariaDB's strict mode does."""

    def __init__(self, node: exp.Expr, table: Table, context: Context, alias: str = "") -> None:
        self._table = table
        self._scope = Scope.of(context, table, alias, writes=True)
        self._ignores = bool(node.args.get("ignore"))
        self._columns = {
            folded(column.name): (
                msgspec.structs.replace(column, nullable=False)
                if column.name in table.key
                else column
            )
            for column in table.columns
        }

    def _assignments(self, nodes: Sequence[exp.Expr]) -> Assignments:
        for node in nodes:
            self._scope.column(node.this)
        return [(node.this.name, compiled(node.expression, self._scope)) for node in nodes]

    def _invalid(self, error: SqlError) -> SqlError:
        """Return the error, or "unsupported" if MariaDB would store an adjusted value instead."""
        if error.is_rejection or (
            self._scope.context.variables.is_strict and not self._ignores
        ):
            return error
        return unsupported(
            "silently adjusting an invalid value, as IGNORE or a non-strict sql_mode would "
            "require,",
            error.message,
        )

    def _set(self, row: dict[str, Any], name: str, expression: Expression, source: Row) -> None:
        value = expression.evaluate(source)
        column = self._columns.get(folded(name))
        if column is None:
            existing = next((field for field in row if folded(field) == folded(name)), name)
            row[existing] = _document_value(name, value)
            return
        try:
            row[column.name] = stored(column, value, expression.type)
        except SqlError as error:
            raise self._invalid(error) from None
        if row[column.name] != value and not isinstance(value, int | float):
            self._scope.context.has_warnings = True
        if column.name in self._table.key and not is_plain_key(column, row[column.name]):
            raise unsupported(
                f"the key {value!r:.60}",
                "a key in a CHAR column, or in a column with a PAD SPACE collation, "
                "cannot end with a space or contain control characters. Change the key, "
                "or use VARCHAR with the collation utf8mb4_nopad_bin",
            )

    def _assigned(self, row: Row, assignments: Assignments, inserted: Row | None = None) -> Row:
        """Return the row after applying ``column = expression, ...`` from left to right."""
        new = dict(row)
        values = visible(self._table, inserted) if inserted else {}
        values = {INSERTED + name: value for name, value in values.items()}
        for name, expression in assignments:
            self._set(new, name, expression, {**visible(self._table, new), **values})
        return new

    def _key(self, row: Row) -> bytes:
        try:
            return self._table.key_of(row)
        except ValueError as error:
            raise SqlError(
                ER.BAD_NULL_ERROR, f"{'.'.join(self._table.name)}: {error}"
            ) from None

    def _duplicate(self, row: Row) -> SqlError:
        value = "-".join(str(row[name]) for name in self._table.key)
        return SqlError(ER.DUP_ENTRY, f"Duplicate entry {value!r:.64} for key 'PRIMARY'")


def _document_value(name: str, value: Any) -> Any:
    """Convert an SQL value for a field of a MongoDB collection."""
    if name.startswith("$") or "." in name or "\0" in name:
        raise unsupported(
            f"the field name {name!r:.60}",
            "a field name cannot begin with $, or contain a dot or a NUL character",
        )
    if isinstance(value, int) and value >= 2**63:
        raise unsupported(
            f"storing {value} in a collection", "the number is out of range for BIGINT"
        )
    if isinstance(value, str) and not is_utf8(value):
        return as_bytes(value)
    return float(value) if isinstance(value, Decimal) else value


class Insert(_Writer):
    """A compiled INSERT."""

    def __init__(self, node: exp.Expr, table: Table, context: Context) -> None:
        super().__init__(node, table, context)
        context.uses_table = True
        self._names = [part.name for part in node.this.expressions] or [
            column.name for column in table.columns
        ]
        if not self._names:
            raise unsupported(
                "an INSERT into a MongoDB collection without a list of field names",
                "name the fields, as in INSERT INTO t (a, b) VALUES (1, 2)",
            )
        lists = [values.expressions for values in node.expression.expressions]
        if node.expression.find(exp.Column):
            raise unsupported(
                "referring to a column in the values of an INSERT",
                "insert constant values instead",
            )
        for part in context.statement.root.all("qualifier"):
            if (qualifier := part.tokens[0].value) != table.name[1]:
                raise unsupported(
                    f"setting a column of the table {qualifier!r:.60} in this INSERT",
                    "remove the table name from the column",
                )
        self._check_count(lists[0])
        for name in self._names:
            self._scope.column(exp.column(name))
        if len(set(map(folded, self._names))) < len(self._names):
            raise SqlError(ER.FIELD_SPECIFIED_TWICE, "A column is specified twice")
        for values in lists:
            self._check_count(values)
        self._rows = [[compiled(value, self._scope) for value in values] for values in lists]
        conflict = node.args.get("conflict")
        self._on_duplicate = self._assignments(conflict.expressions if conflict else ())

    def _check_count(self, values: Sequence[exp.Expr]) -> None:
        if len(values) != len(self._names):
            raise SqlError(
                ER.WRONG_VALUE_COUNT_ON_ROW, "Column count doesn't match value count"
            )

    async def run(self, tables: Tables) -> Result:
        rows, failure = self._new_rows()
        keys = [self._key(row) for row in rows]
        existing: dict[bytes, Row] = await tables.lock(list(dict.fromkeys(keys)))
        changed = unchanged = 0
        for key, row in zip(keys, rows, strict=True):
            if key not in existing:
                changed += 1
            elif self._on_duplicate:
                row = self._assigned(existing[key], self._on_duplicate, inserted=row)
                if self._key(row) != key:
                    raise unsupported("changing the primary key in ON DUPLICATE KEY UPDATE")
                if row == existing[key]:
                    unchanged += 1
                else:
                    changed += 2  # MySQL counts an updated row twice
            elif self._ignores:
                self._scope.context.has_warnings = True
                continue
            else:
                raise self._duplicate(row)
            existing[key] = row
            tables.put(self._table, row)
        if failure is not None:
            raise failure
        return Result(changed=changed, matched=changed + unchanged)

    def _new_rows(self) -> tuple[list[Row], SqlError | None]:
        """Return the rows before the first invalid one, and that row's error.

        The error is deferred because a duplicate key in an earlier row takes priority.
        """
        given = set(map(folded, self._names))
        for name, column in self._columns.items():
            if name not in given and not column.nullable and column.default is None:
                message = f"Field '{column.name}' doesn't have a default value"
                raise self._invalid(SqlError(ER.NO_DEFAULT_FOR_FIELD, message))
        defaults = {column.name: column.default for column in self._table.columns}
        rows: list[Row] = []
        for values in self._rows:
            row: dict[str, Any] = dict(defaults) or {"_id": bson.ObjectId()}
            try:
                for name, value in zip(self._names, values, strict=True):
                    self._set(row, name, value, {})
            except SqlError as error:
                return rows, error
            rows.append(row)
        return rows, None


class Update(_Writer):
    """A compiled UPDATE."""

    def __init__(self, node: exp.Expr, table: Table, context: Context) -> None:
        super().__init__(node, table, context, node.this.alias)
        context.uses_table = True
        self._selection = Selection(table, node, self._scope)
        self._changes = self._assignments(node.expressions)

    async def run(self, tables: Tables) -> Result:
        pairs = await self._selection.read(tables, lock=True)
        changed = 0
        for key, row in pairs:
            new = self._assigned(row, self._changes)
            if new == row:
                continue
            changed += 1
            if self._key(new) != key:
                if len(pairs) > 1:
                    raise unsupported(
                        "changing the primary key of multiple rows", "update one row at a time"
                    )
                if await tables.lock([self._key(new)]):
                    raise self._duplicate(new)
                tables.delete(key)
            tables.put(self._table, new)
        return Result(changed=changed, matched=len(pairs))


class Delete:
    """A compiled DELETE."""

    def __init__(self, node: exp.Expr, table: Table, context: Context) -> None:
        context.uses_table = True
        self._selection = Selection(table, node, Scope.of(context, table))

    async def run(self, tables: Tables) -> Result:
        pairs = await self._selection.read(tables, lock=True)
        for key, _ in pairs:
            tables.delete(key)
        return Result(changed=len(pairs))
