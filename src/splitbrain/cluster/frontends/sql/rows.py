"""Reads and locks the rows that meet a condition."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final

from pymysql.constants import ER
from sqlglot import exp

from splitbrain.cluster.frontends.refusals import SqlError, unsupported
from splitbrain.cluster.frontends.sql.comparisons import truth
from splitbrain.cluster.frontends.sql.conditions import reads_of
from splitbrain.cluster.frontends.sql.expressions import compiled
from splitbrain.cluster.frontends.sql.scope import Scope, folded
from splitbrain.cluster.frontends.tables import Name, Row, Span, Table, Tables

ALL: Final = 2**65
"""More rows than any LIMIT and OFFSET."""
_BATCH: Final = 1000
_SYSTEM_DATABASES: Final = ("information_schema", "mysql", "performance_schema", "sys")


def reject_system_database(name: str) -> None:
    """For a database that does not exist: reject it if MariaDB would have it."""
    if name.lower() in _SYSTEM_DATABASES:
        raise unsupported(f"the system database '{name}'", "use SHOW TABLES and SHOW COLUMNS")


async def existing_table(tables: Tables, name: Name) -> Table:
    table = await tables.table(name)
    if table is None:
        reject_system_database(name[0])
        raise SqlError(ER.NO_SUCH_TABLE, f"Table '{'.'.join(name)}' doesn't exist")
    return table


def visible(table: Table, row: Row) -> Row:
    """A row as expressions see it: with folded names, and values of SQL types."""
    if table.columns:
        return {folded(column.name): row.get(column.name) for column in table.columns}
    return {folded(name): _sql_value(value) for name, value in row.items()}


def _sql_value(value: Any) -> Any:
    if isinstance(value, int):
        return int(value)
    if value is None or isinstance(value, float | str | bytes):
        return value
    if isinstance(value, dict | list):
        return json.dumps(value, default=str, ensure_ascii=False)
    if isinstance(value, datetime):
        return value.isoformat(sep=" ")
    return str(value)


class Selection:
    """The rows of a table that meet the WHERE clause of a statement."""

    def __init__(self, table: Table, statement: exp.Expr, scope: Scope) -> None:
        where = statement.args.get("where")
        self._table, self._scope = table, scope
        self._where: exp.Expr | None = where.this if where else None
        self._condition: Callable[[Row], Any] | None = (
            truth(compiled(where.this, scope), scope.settings).evaluate if where else None
        )

    def _matches(self, row: Row) -> bool:
        return self._condition is None or bool(self._condition(visible(self._table, row)))

    async def read(
        self, tables: Tables, *, lock: bool, limit: int = ALL
    ) -> list[tuple[bytes, Row]]:
        """The first ``limit`` rows in the order of their keys.

        With ``lock``, single keys are locked whether they exist or not.  Rows of a range are locked
        after they were read, and then compared again.
        """
        reads = reads_of(self._table, self._where, self._scope)
        if reads.keys is not None:
            return await self._look_up(tables, list(reads.keys), lock=lock, limit=limit)
        pairs: list[tuple[bytes, Row]] = []
        for span in reads.spans:
            pairs += await self._scan(tables, span, lock=lock, limit=limit - len(pairs))
        return pairs

    async def _look_up(
        self, tables: Tables, keys: list[bytes], *, lock: bool, limit: int
    ) -> list[tuple[bytes, Row]]:
        rows = await (tables.lock if lock else tables.get)(keys)
        return [(key, row) for key, row in rows.items() if self._matches(row)][:limit]

    async def _scan(
        self, tables: Tables, span: Span, *, lock: bool, limit: int
    ) -> list[tuple[bytes, Row]]:
        pairs: list[tuple[bytes, Row]] = []
        remaining: Span | None = span
        while remaining is not None and (needed := limit - len(pairs)):
            batch = _BATCH if self._where is not None else min(needed, _BATCH)
            rows, remaining = await tables.scan(remaining, batch)
            found = [(key, row) for key, row in rows if self._matches(row)][:needed]
            if lock and found:
                keys = [key for key, _ in found]
                found = await self._look_up(tables, keys, lock=True, limit=needed)
                if len(found) < len(keys):
                    # Rows changed while this statement waited for their locks, so read on after them.
                    remaining = Span(keys[-1] + b"\0", span.end)
            pairs += found
        return pairs
