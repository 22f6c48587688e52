"""Derives the keys to read from a WHERE clause, and selects the matching rows.

The condition is evaluated again on every row that is read. A condition that the key planner does
not recognize is therefore slower, but never gives a wrong result.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

import bson
import msgspec
from pymysql.constants import ER
from sqlglot import exp

from splitbrain.cluster.frontends.sql.columns import indexed, stored
from splitbrain.cluster.frontends.sql.comparisons import truth
from splitbrain.cluster.frontends.sql.errors import SqlError, unsupported
from splitbrain.cluster.frontends.sql.expressions import compiled, operands_of
from splitbrain.cluster.frontends.sql.scope import Scope, folded
from splitbrain.cluster.frontends.sql.values import ANY, as_bytes, displayed
from splitbrain.cluster.frontends.tables import Column, Name, Row, Span, Table, Tables, part_of

# -- the keys to read --------------------------------------------------------------------------


_LOOKUPS_MAX: Final = 10_000
"""The maximum number of individual keys or ranges to look up."""
_MIRRORED_COMPARISONS: Final[Mapping[type[exp.Expr], type[exp.Expr]]] = {
    exp.GT: exp.LT,
    exp.GTE: exp.LTE,
    exp.LT: exp.GT,
    exp.LTE: exp.GTE,
}


class Reads(msgspec.Struct, frozen=True, kw_only=True):
    """What a statement reads: either individual keys, or key spans in ascending order."""

    keys: tuple[bytes, ...] | None = None
    spans: tuple[Span, ...] = ()


class _Limits(msgspec.Struct):
    """The constraints on one column.

    Attributes:
        equal: the values that the column can have.
        ranges: the comparisons that it must satisfy, as (operator, value) pairs.
    """

    equal: list[Any] | None = None
    ranges: list[tuple[type[exp.Expr], Any]] = []


def reads_of(table: Table, where: exp.Expr | None, scope: Scope) -> Reads:
    """Return the keys or spans that cover every row that can match the condition."""
    prefixes = [table.start()]
    limits = _limits(table, where, scope)
    for name in table.key:
        limit = limits.get(name, _Limits())
        if limit.equal is not None and len(prefixes) * len(limit.equal) <= _LOOKUPS_MAX:
            parts = sorted({part_of(value) for value in limit.equal})
            prefixes = [prefix + part for prefix in prefixes for part in parts]
        else:
            return Reads(spans=tuple(_span(prefix, limit) for prefix in prefixes))
    return Reads(keys=tuple(prefixes))


def _span(start: bytes, limit: _Limits) -> Span:
    low, high = Span.below(start).start, Span.below(start).end
    for compare, value in limit.ranges:
        bound = start + part_of(value)
        if compare in (exp.GT, exp.LTE):  # after all keys with this value
            bound = Span.below(bound).end
        if compare in (exp.GT, exp.GTE):
            low = max(low, bound)
        else:
            high = min(high, bound)
    return Span(low, max(low, high))


def has_inexact_bound(table: Table, where: exp.Expr, scope: Scope) -> bool:
    """Return whether a key column is compared with a constant that it cannot store exactly."""
    key = {folded(column.name): column for column in table.columns if column.name in table.key}
    for condition in operands_of(where, exp.And):
        node, comparisons, operands = _comparison(condition)
        column = key.get(folded(node.name)) if isinstance(node, exp.Column) else None
        if not column:
            continue
        for operand in operands:
            bound = compiled(operand, scope)
            if comparisons and column.kind == bound.type.kind == "integer":
                continue
            if bound.is_constant and not _holds(column, bound.evaluate({})):
                return True
    return False


def _holds(column: Column, value: Any) -> bool:
    try:
        result = None if value is None else stored(column, value)
    except SqlError:
        return False
    if isinstance(value, str | bytes) and result is not None:
        return displayed(ANY, result) == as_bytes(value)
    return bool(result == value)


def _limits(table: Table, where: exp.Expr | None, scope: Scope) -> dict[str, _Limits]:
    limits: dict[str, _Limits] = {}
    names = {folded(name): name for name in table.key}
    if not where:
        return limits
    for condition in operands_of(where, exp.And):
        column, comparisons, operands = _comparison(condition)
        name = names.get(folded(column.name)) if isinstance(column, exp.Column) else None
        if name is None or any(operand.find(exp.Column) for operand in operands):
            continue
        values = [compiled(operand, scope).evaluate({}) for operand in operands]
        limit = limits.setdefault(name, _Limits())
        if not table.columns:
            if not comparisons and all(map(_is_document_id, values)):
                limit.equal = [shown for value in values for shown in _ids_shown_as(value)]
            continue
        bounds = [indexed(table.columns, name, value) for value in values]
        if None in bounds:
            continue
        if comparisons:
            limit.ranges += zip(comparisons, bounds, strict=True)
        else:
            limit.equal = bounds
    return limits


def _is_document_id(value: Any) -> bool:
    try:
        part_of(value)
    except ValueError:
        return False
    return True


def _ids_shown_as(value: Any) -> list[Any]:
    """Return the ``_id`` values that appear in SQL as this value."""
    if isinstance(value, str) and bson.ObjectId.is_valid(value):
        return [value, bson.ObjectId(value)]
    return [value]


def _comparison(
    node: exp.Expr,
) -> tuple[exp.Expr | None, Sequence[type[exp.Expr]], Sequence[exp.Expr]]:
    """Split a condition into its subject, its operators (none for equality) and its operands."""
    if isinstance(node, exp.In):
        return node.this.unnest(), (), node.expressions
    if isinstance(node, exp.Between):
        return node.this.unnest(), (exp.GTE, exp.LTE), (node.args["low"], node.args["high"])
    if not isinstance(node, exp.EQ | exp.NullSafeEQ | exp.GT | exp.GTE | exp.LT | exp.LTE):
        return None, (), ()
    left, right = node.this.unnest(), node.expression.unnest()
    compare: type[exp.Expr] = type(node)
    if not isinstance(left, exp.Column):
        left, right, compare = right, left, _MIRRORED_COMPARISONS.get(compare, compare)
    return left, () if compare in (exp.EQ, exp.NullSafeEQ) else (compare,), (right,)


# -- reading and locking rows ------------------------------------------------------------------


ALL: Final = 2**65
"""More rows than any LIMIT and OFFSET."""
_BATCH: Final = 1000
_SYSTEM_DATABASES: Final = ("information_schema", "mysql", "performance_schema", "sys")


def reject_system_database(name: str) -> None:
    """Reject the name of a MariaDB system database. Call this only if it does not exist."""
    if name.lower() in _SYSTEM_DATABASES:
        raise unsupported(
            f"querying the system database '{name}'",
            "use SHOW TABLES or SHOW COLUMNS to inspect the schema",
        )


async def existing_table(tables: Tables, name: Name) -> Table:
    table = await tables.table(name)
    if table is None:
        reject_system_database(name[0])
        raise SqlError(ER.NO_SUCH_TABLE, f"Table '{'.'.join(name)}' doesn't exist")
    return table


def visible(table: Table, row: Row) -> Row:
    """Return a row as expressions see it, with case-folded names and SQL-typed values."""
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
    """The rows of a table that match a statement's WHERE clause."""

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
        """Return the first ``limit`` matching rows in key order.

        With ``lock``, individual keys are locked whether or not they exist. Rows in a range are
        locked after they are read, and then matched again.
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
                    # Some rows changed while this statement waited for their locks, so continue
                    # scanning after them.
                    remaining = Span(keys[-1] + b"\0", span.end)
            pairs += found
        return pairs
