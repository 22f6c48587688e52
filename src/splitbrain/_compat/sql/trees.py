"""Parsing of SQL into sqlglot trees, and conversion of the trees to the engine's statements."""

from __future__ import annotations

import sqlglot
from pymysql.constants import ER
from sqlglot import TokenType, exp

from splitbrain.cluster.frontends.sql import syntax
from splitbrain.cluster.frontends.sql.errors import SUPPORTED, SqlError, unsupported
from splitbrain.cluster.frontends.sql.scope import Context
from splitbrain.cluster.frontends.sql.values import Expression
from splitbrain.cluster.frontends.sql.variables import Variables
from splitbrain.cluster.frontends.tables import Name


def parsed(sql: str) -> exp.Expr | None:
    """Parse a single statement. Return None if the text contains only comments."""
    try:
        nodes = [node for node in sqlglot.parse(sql, dialect="mysql") if node is not None]
    except (sqlglot.errors.SqlglotError, RecursionError):
        syntax.parsed(sql)  # raises an error that includes the position
        raise SqlError(ER.PARSE_ERROR, f"This SQL cannot be parsed; {SUPPORTED}") from None
    if len(nodes) > 1:
        raise unsupported(
            "more than one statement at a time", "send each SQL statement in a separate query"
        )
    if not nodes:
        return None
    # Trees omit some keywords, such as AND CHAIN. Keep the source text, and use it unless the
    # caller modifies the tree.
    nodes[0].meta["source"] = (sql, nodes[0].copy())
    return nodes[0]


def numbered(sql: str) -> tuple[str, int]:
    """Replace question marks with :v0, :v1 and so on. Return the statement and their count."""
    try:
        tokens = sqlglot.tokenize(sql, read="mysql")
    except sqlglot.errors.SqlglotError:
        return sql, 0  # ``parsed`` reports the error
    offsets = [token.start for token in tokens if token.token_type is TokenType.PLACEHOLDER]
    for index, offset in reversed([*enumerate(offsets)]):
        sql = f"{sql[:offset]}:v{index}{sql[offset + 1 :]}"
    return sql, len(offsets)


def table_name(node: exp.Expr, database: str) -> Name:
    """Return a table's qualified name. Raise SqlError if no database is selected."""
    if not isinstance(node, exp.Table) or node.catalog or node.args.get("joins"):
        raise unsupported(
            f"{node.sql('mysql')!r:.60}",
            "specify exactly one table, as TABLE or DATABASE.TABLE",
        )
    if not (node.db or database):
        raise SqlError(ER.NO_DB_ERROR, "No database selected; select one with USE")
    return node.db or database, node.name


def refuse_others(node: exp.Expr, *clauses: str) -> None:
    """Reject any clause of the node that is not listed in ``clauses``."""
    for name, value in node.args.items():
        if value and name not in clauses:
            raise unsupported(f"{name.strip('_').upper()} in {node.key.upper()}")


def sql_of(node: exp.Expr) -> str:
    sql, original = node.meta.get("source", ("", None))
    if original is not None and original.sql("mysql") == node.sql("mysql"):
        return str(sql)
    if isinstance(node, exp.Transaction):
        return f"START TRANSACTION {', '.join(node.args.get('modes') or ())}"
    if any(item.text("kind") == "TRANSACTION" for item in node.find_all(exp.SetItem)):
        raise unsupported(
            "passing SET TRANSACTION as a tree that was built with sqlglot",
            "sqlglot drops the SESSION or GLOBAL keyword, so parse the statement with "
            "parsed() instead",
        )
    node = node.copy()
    # Sqlglot prints ``a NOT IN (1) = b`` with NOT first
    for part in list(node.find_all(exp.Not)):
        if isinstance(part.parent, exp.Predicate):
            part.replace(exp.paren(part))
    try:
        sql = node.sql("mysql", comments=False, unsupported_level=sqlglot.ErrorLevel.RAISE)
    except sqlglot.errors.UnsupportedError as error:
        raise unsupported(f"this {node.key.upper()}", str(error)) from None
    locks = node.args.get("locks")
    return str(
        sql.removesuffix("FOR SHARE") + "LOCK IN SHARE MODE"
        if locks and sql.endswith("FOR SHARE")
        else sql
    )


class _NoFunctions(dict[str, Expression]):
    def __missing__(self, name: str) -> Expression:
        raise unsupported("a session function", "use Session.run")


def context_of(sql: str, database: str = "", *labels: str) -> Context:
    """Build the context for a statement outside a session.

    If ``labels`` are given, the statement must have one of them.
    """
    statement = syntax.parsed(sql)
    if not statement or statement.parameters or (labels and statement.root.label not in labels):
        raise unsupported(f"{sql!r:.60} in this function")
    return Context(
        statement=statement, variables=Variables(), database=database, functions=_NoFunctions()
    )
