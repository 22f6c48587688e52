"""SELECT from one table, or without a table."""

from __future__ import annotations

import bisect
import functools
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from pymysql.constants import ER
from sqlglot import exp

from splitbrain.cluster.frontends.sql import arithmetic
from splitbrain.cluster.frontends.sql.columns import base_type
from splitbrain.cluster.frontends.sql.comparisons import order_of
from splitbrain.cluster.frontends.sql.conditions import (
    ALL,
    Selection,
    has_inexact_bound,
    visible,
)
from splitbrain.cluster.frontends.sql.errors import SqlError, unsupported
from splitbrain.cluster.frontends.sql.expressions import compiled
from splitbrain.cluster.frontends.sql.matching import Part
from splitbrain.cluster.frontends.sql.scope import Context, Result, Scope, folded
from splitbrain.cluster.frontends.sql.values import (
    ANY,
    INTEGER,
    Expression,
    Type,
    constant,
    is_utf8,
    number_of,
    strict,
)
from splitbrain.cluster.frontends.tables import Row, Table, Tables

_TITLE_BYTES_MAX: Final = 255
_CONTROL_CHARACTERS: Final = "".join(map(chr, (*range(33), 127)))


class _Item(msgspec.Struct, frozen=True):
    """A result column. ``source`` is the folded table column name, if it is a plain column."""

    title: str
    expression: Expression
    source: str = ""


class Query:
    """A compiled SELECT.

    Raises:
        SqlError: the query refers to an unknown column or is not supported.
    """

    def __init__(self, node: exp.Expr, table: Table | None, context: Context) -> None:
        self._node, self._table = node, table
        self._scope = Scope(context=context)
        if table is not None:
            context.uses_table = True
            self._scope = Scope.of(context, table, node.args["from_"].this.alias)
        self._aggregates: list[Callable[[Sequence[Row]], Any]] = []
        self._items = self._select_list(table.key if table else ())
        self._selection = Selection(table, node, self._scope) if table else None
        order = node.args.get("order")
        sort_parts = order.expressions if order else ()
        self._order = [
            (self._sort_item(part.this.unnest()), bool(part.args.get("desc")))
            for part in sort_parts
        ]
        if order and self._aggregates and "ONLY_FULL_GROUP_BY" in context.variables["sql_mode"]:
            raise unsupported(
                "combining ORDER BY with aggregate functions while ONLY_FULL_GROUP_BY is "
                "enabled",
                "remove the ORDER BY clause",
            )

    @property
    def columns(self) -> list[tuple[str, Type]] | None:
        """The result columns, or None if they depend on the documents' fields."""
        return None if self._has_document_star else self._columns()

    def _columns(self) -> list[tuple[str, Type]]:
        return [(item.title, item.expression.type) for item in self._items]

    @property
    def _has_document_star(self) -> bool:
        return self._scope.columns is None and any(map(_is_star, self._node.expressions))

    async def run(self, tables: Tables) -> Result:
        assert self._table is not None
        assert self._selection is not None
        first, last = self._row_range()
        is_sorted = self._has_key_order(self._table)
        limit = last if (is_sorted and not self._aggregates) or not last else ALL
        lock = bool(self._node.args.get("locks"))
        pairs = await self._selection.read(tables, lock=lock, limit=limit)
        rows = [visible(self._table, row) for _, row in pairs]
        if self._has_document_star:
            names = (*self._table.key, *(name for _, row in pairs for name in row))
            self._items = self._select_list(list(dict.fromkeys(names)))
        if not is_sorted and not self._aggregates:
            for item, descending in reversed(self._order):
                rows = _sorted(rows, _sortable(item, self._table), descending=descending)
        return self._result(rows, first, last)

    def run_without_table(self) -> Result:
        return self._result([{}], *self._row_range())

    def _result(self, rows: Sequence[Row], first: int, last: int) -> Result:
        if self._aggregates:
            rows = [{str(index): total(rows) for index, total in enumerate(self._aggregates)}]
        values = [
            [item.expression.evaluate(row) for item in self._items] for row in rows[first:last]
        ]
        return Result(columns=self._columns(), rows=values)

    # -- the select list --------------------------------------------------------------------

    def _select_list(self, document_fields: Sequence[str]) -> list[_Item]:
        context, nodes = self._scope.context, self._node.expressions
        scope = msgspec.structs.replace(self._scope, aggregate=self._aggregate)
        stars = [self._star(node, document_fields) for node in nodes if _is_star(node)]
        items: list[_Item] = []
        for node, part in zip(nodes, context.statement.root.all("item"), strict=True):
            if _is_star(node):
                items += stars.pop(0)
            else:
                value = node.unalias().unnest()
                source = folded(value.name) if isinstance(value, exp.Column) else ""
                items.append(
                    _Item(_title(value, part, context), compiled(value, scope), source)
                )
        if any(item.expression.type.collation == "date" for item in items):
            raise unsupported(
                "a date parameter in the select list", "send the date as a string instead"
            )
        if self._aggregates and any(map(_uses_single_row, nodes)):
            raise unsupported(
                "selecting an aggregate function together with a non-aggregated column",
                "select the aggregate and the column in separate statements",
            )
        return items

    def _star(self, node: exp.Expr, document_fields: Sequence[str]) -> list[_Item]:
        if not self._scope.qualifies(node):
            raise SqlError(ER.BAD_TABLE_ERROR, f"Unknown table '{node.text('table')}'")
        if self._table is None:
            raise SqlError(ER.NO_TABLES_USED, "No tables used")
        names = [column.name for column in self._table.columns] or document_fields
        return [
            _Item(name, self._scope.column(exp.column(name)), folded(name)) for name in names
        ]

    def _aggregate(self, node: exp.Expr) -> Expression:
        """Compile an aggregate function as a column of the single row of aggregate results."""
        is_star = isinstance(node.this, exp.Star)
        operand = constant(INTEGER, 1) if is_star else compiled(node.this, self._scope)
        function: Callable[[list[Any]], Any]
        if isinstance(node, exp.Count):
            type_, function = INTEGER, len
        elif isinstance(node, exp.Sum):
            operand = number_of(operand, self._scope.settings)
            type_ = arithmetic.total_type(operand.type)
            function = functools.partial(arithmetic.total, type_)
        else:
            type_ = operand.type
            if type_.is_hex or type_.collation == "date":
                raise unsupported(
                    "applying MIN or MAX to a hexadecimal literal or a date",
                    "pass the value as a string instead",
                )
            self._check_extreme(node.this.unnest())
            key = functools.cmp_to_key(order_of(type_))
            function = functools.partial(min if isinstance(node, exp.Min) else max, key=key)

        def total(rows: Sequence[Row]) -> Any:
            values = [value for row in rows if (value := operand.evaluate(row)) is not None]
            return function(values) if values or function is len else None

        name = str(len(self._aggregates))
        self._aggregates.append(total)
        return Expression(type_, lambda row: row[name])

    def _check_extreme(self, operand: exp.Expr) -> None:
        """Reject inexact bounds, which MariaDB rounds when it reads MIN or MAX from an index."""
        table, where = self._table, self._node.args.get("where")
        is_key = (
            table
            and isinstance(operand, exp.Column)
            and folded(operand.name) in map(folded, table.key)
        )
        if table and where and is_key and has_inexact_bound(table, where.this, self._scope):
            raise unsupported(
                "applying MIN or MAX to a primary key column with this WHERE clause",
                "a constant in the clause cannot be represented exactly in the key column's "
                "type. Use a constant of that type",
            )

    # -- order and limit --------------------------------------------------------------------

    def _sort_item(self, node: exp.Expr) -> _Item:
        """Compile an ORDER BY item. A plain name refers to a result column if one has that name."""
        source = folded(node.name) if isinstance(node, exp.Column) else ""
        if source and not node.text("table"):
            named = [item for item in self._items if folded(item.title) == source]
            if len(named) > 1 and len({item.source or id(item) for item in named}) > 1:
                raise unsupported(
                    f"sorting by the ambiguous name '{node.name}'",
                    "give each selected column a different alias",
                )
            if named:
                return named[0]
        unsigned = node
        while isinstance(unsigned, exp.Neg):
            unsigned = unsigned.this.unnest()
        is_placeholder = isinstance(unsigned, exp.Placeholder)
        kind = self._scope.context.token(unsigned).kind if is_placeholder else ""
        if kind in ("number", "parameter") or isinstance(unsigned, exp.Boolean):
            raise unsupported(
                "ORDER BY with a number or a parameter",
                "sort by the name of the column instead",
            )
        aliases = {
            folded(item.title) for item in self._items if folded(item.title) != item.source
        }
        if not source:
            for column in node.find_all(exp.Column):
                name = folded(column.name)
                if name in aliases and name not in (self._scope.columns or ()):
                    raise unsupported(
                        "an alias inside an ORDER BY expression",
                        "replace the alias with the expression that it stands for",
                    )
        return _Item("", compiled(node, self._scope), source)

    def _has_key_order(self, table: Table) -> bool:
        """Return whether rows are already read in the requested order."""
        order = [(item.source, descending) for item, descending in self._order]
        return order == [(folded(name), False) for name in table.key[: len(order)]]

    def _row_range(self) -> tuple[int, int]:
        """Return the range [first, last) of rows that LIMIT and OFFSET select."""
        first = self._count("offset", 0)
        count = self._count("limit", ALL)
        return (first, first + count) if count else (0, 0)

    def _count(self, clause: str, default: int) -> int:
        node = self._node.args.get(clause)
        value = compiled(node.expression, self._scope).evaluate({}) if node else default
        if not isinstance(value, int) or value < 0:
            raise unsupported(
                f"{clause.upper()} {value!r:.40}",
                "LIMIT and OFFSET require a non-negative integer",
            )
        return value


def _is_star(node: exp.Expr) -> bool:
    return isinstance(node.this if isinstance(node, exp.Column) else node, exp.Star)


def _uses_single_row(node: exp.Expr) -> bool:
    parts = node.walk(prune=lambda part: isinstance(part, exp.AggFunc))
    return any(isinstance(part, exp.Column | exp.Star) for part in parts)


def _sortable(item: _Item, table: Table) -> Expression:
    """Reject values whose order depends on MariaDB's padding or truncation of sort keys."""
    is_char = any(
        folded(column.name) == item.source and base_type(column) == "char" and not column.pads
        for column in table.columns
    )

    def check(value: Any) -> Any:
        if isinstance(value, bytes):
            # MariaDB counts characters as bytes here, and truncates the sort key.
            if not item.source and not value.isascii():
                raise unsupported(
                    "sorting by an expression that returns non-ASCII binary data "
                    f"({value!r:.60})",
                    "sort by a column instead of an expression",
                )
        elif value.endswith("\0") or (is_char and min(value, default=" ") < " "):
            raise unsupported(
                f"sorting the text {value!r:.60}", "the text contains a control character"
            )
        return value

    type_ = item.expression.type
    return strict(type_, check, item.expression) if type_.is_string else item.expression


def _sorted(rows: Sequence[Row], expression: Expression, *, descending: bool) -> list[Row]:
    """Sort rows stably, with NULL as the smallest value."""
    type_ = expression.type
    is_plain = type_ != ANY and type_.kind != "decimal" and type_.collation == "nopad"
    key: Callable[[Any], Any] = functools.cmp_to_key(order_of(type_))

    def sort_key(row: Row) -> tuple[Any, ...]:
        value = expression.evaluate(row)
        return () if value is None else (value if is_plain else key(value),)

    return sorted(rows, key=sort_key, reverse=descending)


def _title(node: exp.Expr, item: Part, context: Context) -> str:
    """Return a result column's name: its alias, column name, literal value or source text."""
    token = context.token(node) if isinstance(node, exp.Placeholder) else None
    if item.get("alias"):
        title = item.text("alias")
    elif isinstance(node, exp.Column):
        title = node.name
    elif isinstance(node, exp.Null | exp.Boolean):
        title = node.sql("mysql")
    elif token is not None and token.kind in ("string", "number", "parameter"):
        title = token.value
        if token.prefix == "_BINARY":
            title = re.sub(r"^[^!-~]+", "", title)
    else:
        tokens = context.statement.root.tokens
        index = bisect.bisect_left(tokens, item.tokens[0].start, key=lambda token: token.start)
        start = tokens[index - 1].end if tokens[index - 1].key == "," else tokens[index].start
        # The title includes comments after the comma.
        title = context.statement.sql[start : item.tokens[-1].end]
    title = title.lstrip(_CONTROL_CHARACTERS)[: _TITLE_BYTES_MAX + 1].replace("\0", "\\x00")
    title = "".join("?" if part > "\uffff" or not is_utf8(part) else part for part in title)
    return title.encode()[:_TITLE_BYTES_MAX].decode(errors="ignore")
