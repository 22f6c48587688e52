"""Parses a statement.  Its tokens must match the grammar, and its tree the allowlist below."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
import sqlglot
from pymysql.constants import ER
from sqlglot import exp

from splitbrain.cluster.frontends.sql.errors import SUPPORTED, SqlError, unsupported
from splitbrain.cluster.frontends.sql.matching import Mismatch, Part, match
from splitbrain.cluster.frontends.sql.tokens import Token, position, tokenize

_ONE: Final = ("this",)
_TWO: Final = ("this", "expression")
_ARGUMENTS: Final[Mapping[type[exp.Expr], Sequence[str]]] = {
    exp.Select: ("expressions", "from_", "where", "order", "limit", "offset", "locks"),
    exp.Insert: ("this", "expression", "conflict", "ignore"),
    exp.Update: ("this", "expressions", "where"),
    exp.Delete: ("this", "where"),
    exp.Table: ("this", "db", "alias"),
    exp.Column: ("this", "table", "db"),
    exp.Identifier: ("this", "quoted"),
    exp.Alias: ("this", "alias"),
    exp.OnConflict: ("duplicate", "expressions", "action"),
    exp.Ordered: ("this", "desc", "nulls_first"),
    exp.Lock: ("update",),
    exp.In: ("this", "expressions"),
    exp.Between: ("this", "low", "high"),
    exp.Like: (*_TWO, "negate"),
    exp.Div: (*_TWO, "safe"),
    exp.Mod: (*_TWO, "safe"),
    exp.Length: ("this", "binary"),
    exp.Substring: ("this", "start", "length"),
    exp.Concat: ("expressions", "safe"),
    exp.Count: ("this", "big_int"),
    **dict.fromkeys((exp.Null, exp.Star), ()),
    **dict.fromkeys((exp.Limit, exp.Offset), ("expression",)),
    **dict.fromkeys((exp.Order, exp.Values, exp.Tuple), ("expressions",)),
    **dict.fromkeys((exp.Schema, exp.Coalesce, exp.Anonymous), ("this", "expressions")),
    **dict.fromkeys((exp.From, exp.Where, exp.TableAlias, exp.Var, exp.Placeholder), _ONE),
    **dict.fromkeys((exp.Boolean, exp.Paren, exp.Not, exp.Neg, exp.Abs), _ONE),
    **dict.fromkeys((exp.Lower, exp.Upper, exp.Sum, exp.Min, exp.Max), _ONE),
    **dict.fromkeys((exp.And, exp.Or, exp.Add, exp.Sub, exp.Mul, exp.Is), _TWO),
    **dict.fromkeys((exp.EQ, exp.NEQ, exp.NullSafeEQ, exp.LT, exp.LTE, exp.GT, exp.GTE), _TWO),
}
"""The allowed nodes and their arguments. This also guards against changes in sqlglot."""

_SYNTAX_ERRORS: Final = ("FROM", ")", "<", ">", "=")
"""A mismatch at one of these tokens is a syntax error, even if sqlglot accepts the statement."""
_CLASSIFIED_CHARACTERS_MAX: Final = 100_000


class Statement(msgspec.Struct, frozen=True, kw_only=True):
    """A statement that uses only supported syntax.

    Attributes:
        root: the whole statement, labeled with its kind.
        tree: the syntax tree of a SELECT, INSERT, UPDATE or DELETE.
        parameters: the indices of the ``?`` tokens.
    """

    sql: str
    root: Part
    tree: exp.Expr | None
    parameters: Sequence[int]


def parsed(sql: str) -> Statement | None:
    """Parse a single statement. Return None if the text contains only comments.

    Raises:
        SqlError: the syntax is invalid or not supported.
    """
    if not sql.strip(" \t\r\n;"):
        raise SqlError(ER.EMPTY_QUERY, "Query was empty")
    sql, tokens = tokenize(sql)
    while tokens and tokens[-1].key == ";":
        tokens.pop()
    if not tokens:
        return None
    if any(token.key == ";" for token in tokens):
        raise unsupported(
            "sending more than one statement at a time", "send each statement separately"
        )
    try:
        root = match(tokens)
    except Mismatch as mismatch:
        raise _rejection(sql, tokens, mismatch.index) from None
    return Statement(
        sql=sql,
        root=root,
        tree=tree_of(root) if root.label == "rows" else None,
        parameters=[index for index, token in enumerate(tokens) if token.kind == "parameter"],
    )


def tree_of(part: Part) -> exp.Expr:
    """Return the syntax tree of an expression or a data manipulation statement.

    Raises:
        SqlError: the tree has a node or argument that is not on the allowlist.
    """
    try:
        tree = sqlglot.parse_one(part.canonical, dialect="mysql")
    except sqlglot.errors.SqlglotError:
        raise unsupported(
            "a statement that is nested too deeply or has an unrecognized combination of "
            "clauses"
        ) from None
    for node in tree.walk():
        allowed = _ARGUMENTS.get(type(node))
        if allowed is None:
            raise unsupported(f"using {node.key.upper()} in this part of the statement")
        if (
            node.name == "inserted_value"
            and isinstance(node, exp.Anonymous)
            and not node.find_ancestor(exp.OnConflict)
        ):
            raise unsupported(
                "using VALUES(column) in this part of the statement",
                "VALUES(column) is allowed only in ON DUPLICATE KEY UPDATE",
            )
        for name, value in node.args.items():
            if value and name not in allowed:
                raise unsupported(f"{name.strip('_').upper()} in {node.key.upper()}")
    return tree


def _rejection(sql: str, tokens: Sequence[Token], index: int) -> SqlError:
    if index == len(tokens):
        where = position(sql, tokens[-1].end)
        return SqlError(
            ER.PARSE_ERROR, f"Syntax error at {where}: the statement is incomplete; {SUPPORTED}"
        )
    token = tokens[index]
    start = token.start
    if index and (token.key == "(" or token.kind == "name"):
        start = tokens[index - 1].start  # probably the name of a function or statement
    subject = f"{sql[start : start + 60]!r} at {position(sql, start)}"
    if token.key not in _SYNTAX_ERRORS and _looks_valid(sql):
        return unsupported(subject)
    return SqlError(
        ER.PARSE_ERROR, f"Invalid or unsupported syntax near {subject}; {SUPPORTED}"
    )


def _looks_valid(sql: str) -> bool:
    """Guess whether MySQL accepts a rejected statement. This only affects the error number."""
    try:
        return len(sql) > _CLASSIFIED_CHARACTERS_MAX or bool(
            sqlglot.parse(sql, dialect="mysql")
        )
    except Exception:  # noqa: BLE001 - sqlglot raises many types on malformed input
        return False
