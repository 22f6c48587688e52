"""The columns, constants and session state that an expression can use."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec
from pymysql.constants import ER
from sqlglot import exp

from splitbrain.cluster.frontends.sql.errors import SqlError, unsupported
from splitbrain.cluster.frontends.sql.syntax import Statement
from splitbrain.cluster.frontends.sql.tokens import Token
from splitbrain.cluster.frontends.sql.values import (
    ANY,
    COLUMN,
    LITERAL,
    Expression,
    Settings,
    Type,
    as_bytes,
    constant,
    is_utf8,
    number_constant,
)
from splitbrain.cluster.frontends.sql.variables import Variables
from splitbrain.cluster.frontends.tables import Column, Name, Table

INSERTED: Final = "\0"
"""The column name prefix for VALUES(column) in ON DUPLICATE KEY UPDATE."""


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a statement.

    Attributes:
        columns: the column names and types, or None if the statement has no result set.
        changed: the number of changed rows.
        matched: the number of rows that matched the condition, if that can differ from ``changed``.
    """

    columns: Sequence[tuple[str, Type]] | None = None
    rows: Sequence[Sequence[Any]] = ()
    changed: int = 0
    matched: int | None = None


class Context(msgspec.Struct, kw_only=True):
    """One execution of a statement.

    Attributes:
        parameters: the parameter values by token index. Empty while the statement is being
            prepared.
        database: the default database, which may be empty.
        functions: the values of DATABASE() and similar functions, by canonical name.
        uses_table: whether the statement got far enough that MariaDB would begin a transaction.
        has_warnings: whether MariaDB may have recorded a warning.
    """

    statement: Statement
    variables: Variables
    parameters: Mapping[int, Expression] = {}
    database: str = ""
    functions: Mapping[str, Expression] = {}
    uses_table: bool = False
    has_warnings: bool = False

    def table_name(self, database: str, name: str) -> Name:
        """Return a table's qualified name. Raise SqlError if no database is given or selected."""
        if not (database or self.database):
            raise SqlError(ER.NO_DB_ERROR, "No database selected; select one with USE")
        return database or self.database, name

    def token(self, node: exp.Expr) -> Token:
        """Return the literal, parameter or variable that a placeholder represents."""
        return self.statement.root.tokens[int(node.name[1:])]

    def value(self, node: exp.Expr) -> Expression:
        """Return the value of a placeholder."""
        token = self.token(node)
        if token.kind == "parameter":
            return self.parameters.get(int(node.name[1:]), Expression(ANY, lambda _row: None))
        if token.kind == "variable":
            return self.variables.read(token.value)
        if token.kind == "number":
            return number_constant(token.value)
        if token.prefix == "_BINARY" or (token.kind == "hex" and token.prefix in ("", "0x")):
            type_ = Type("bytes", is_hex=token.prefix == "0x", coercibility=LITERAL)
            return constant(type_, as_bytes(token.value))
        if not token.prefix:
            return constant(self.variables.literal_type, token.value)
        text = as_bytes(token.value).decode("utf-8", "surrogateescape")
        if token.prefix in ("_LATIN1", "_ASCII"):
            if not text.isascii():
                raise unsupported(
                    f"the non-ASCII string {text!r:.60} after {token.prefix.lower()}",
                    "remove the character set prefix",
                )
            return constant(Type("text", collation="other", coercibility=LITERAL), text)
        if not is_utf8(text) or (
            token.prefix != "_UTF8MB4" and max(text, default="") > "\uffff"
        ):
            raise unsupported(
                f"the string {text!r:.60}", "the string is not valid in its character set"
            )
        return constant(Type("text", collation="general", coercibility=LITERAL), text)


def folded(name: str) -> str:
    """Return a column name in its lowercase form, because column names are case-insensitive."""
    return name.lower()


def type_of(column: Column) -> Type:
    return Type(
        column.kind,
        unsigned=column.kind == "integer" and column.between[0] == 0,
        is_float=column.is_float,
        collation="pad" if column.pads else "nopad",
        coercibility=COLUMN if column.kind in ("text", "bytes") else LITERAL + 1,
    )


class Scope(msgspec.Struct, frozen=True, kw_only=True):
    """The context in which an expression is compiled.

    Attributes:
        table: the table whose columns the expression can use.
        alias: the table's name in this statement.
        columns: the column types by folded name, or None for a collection.
        writes: whether this is an INSERT or UPDATE, where MariaDB turns warnings into errors.
        aggregate: compiles an aggregate function, if aggregates are allowed.
    """

    context: Context
    table: Table | None = None
    alias: str = ""
    columns: Mapping[str, Type] | None = {}
    writes: bool = False
    aggregate: Callable[[exp.Expr], Expression] | None = None

    @classmethod
    def of(
        cls, context: Context, table: Table, alias: str = "", *, writes: bool = False
    ) -> Scope:
        columns = {folded(column.name): type_of(column) for column in table.columns}
        return cls(
            context=context,
            table=table,
            alias=alias or table.name[1],
            columns=columns or None,
            writes=writes,
        )

    def qualifies(self, node: exp.Expr) -> bool:
        """Return whether a column's table and database qualifiers, if any, match this scope."""
        database = self.table.name[0] if self.table else ""
        return node.text("table") in ("", self.alias) and node.text("db") in ("", database)

    def column(self, node: exp.Expr, prefix: str = "") -> Expression:
        name = folded(node.name)
        type_ = ANY if self.columns is None else self.columns.get(name)
        if self.table is None and node.text("table"):
            raise unsupported(
                f"referring to the column {node.sql('mysql')} in a statement without a table",
                "add a FROM clause that names the table",
            )
        if type_ is None and name == "_rowid":
            raise unsupported("_rowid", "use the name of the primary key column")
        if type_ is None or not self.qualifies(node):
            full_name = ".".join(filter(None, (node.text("db"), node.text("table"), node.name)))
            raise SqlError(ER.BAD_FIELD_ERROR, f"Unknown column '{full_name}'")
        key = prefix + name
        return Expression(type_, lambda row: row.get(key))

    @property
    def settings(self) -> Settings:
        return Settings(self.context.variables.literal_type.collation, self._warn)

    def _warn(self, subject: str) -> None:
        if self.writes:
            raise unsupported(
                f"{subject} in INSERT or UPDATE",
                "MySQL reports a warning or an error in this case, so change the statement "
                "to avoid it",
            )
        self.context.has_warnings = True
