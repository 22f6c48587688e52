"""Determines the signature of an SQL statement, whether it is a call, and what it seems to write.

The lists in this module are guesses, which only choose names and the order of attempts. A statement
that resembles housekeeping is still a call, unless ``sql_effects`` shows that it has no effect.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from splitbrain.substrates.proxy.knowledge import NO_CATALOG, SqlCatalog
from splitbrain.substrates.proxy.protocols import sql_effects, values
from splitbrain.substrates.proxy.protocols.signatures import shorten, vocabulary
from splitbrain.substrates.proxy.protocols.sql_effects import ROW_WRITES, SqlEffect
from splitbrain.substrates.proxy.protocols.sql_tokens import (
    UNREADABLE,
    LexicalRules,
    Parsed,
    is_name,
    statements,
)
from splitbrain.substrates.proxy.protocols.stream import TEXT_BYTES_MAX

Kind = Literal["call", "housekeeping", "begin", "commit", "rollback", "autocommit"]

_DEPTH_MAX = 32
_HOUSEKEEPING = vocabulary("""
    CLOSE DEALLOCATE DESC DESCRIBE DISCARD LISTEN PREPARE RELEASE RESET SAVEPOINT SET SHOW UNLISTEN
    USE
""")
_QUERIES = vocabulary("SELECT WITH VALUES TABLE DECLARE EXPLAIN (")
_READS = vocabulary("FETCH MOVE LOCK UNLOCK HANDLER CHECK CHECKSUM")
_MODIFIERS = vocabulary("LOW_PRIORITY HIGH_PRIORITY DELAYED QUICK")
_SESSION_FUNCTIONS = vocabulary("""
    cast char connection_id convert convert_tz current_database current_schema current_schemas
    current_setting current_user database pg_advisory_unlock_all pg_backend_pid pg_is_in_recovery
    schema set_config to_regtype user varchar version
""")
_PURE_FUNCTIONS = _SESSION_FUNCTIONS | vocabulary("""
    abs against age avg binary bool_and bool_or btrim cardinality ceil ceiling char_length
    clock_timestamp coalesce concat concat_ws count cube curdate current_timestamp currval day decimal
    decode dense_rank encode exp extract field find_in_set first_value floor format found_rows
    from_unixtime gen_random_uuid generate_series greatest group_concat grouping hashtext hex hour
    ifnull instr isnull lag last_insert_id last_value lastval lead least length ln locate log lower
    lpad ltrim make_interval match max md5 min minute mod month now ntile nullif numeric
    percentile_cont pg_sleep position power rand random rank replace rollup round row_count
    row_number row_to_json rpad rtrim sign sleep split_part sqrt statement_timestamp stddev
    string_agg strpos substr substring sum transaction_timestamp trim trunc txid_current unhex
    unix_timestamp unnest upper utc_timestamp uuid year
""")
_PURE_PREFIXES = ("array_", "date", "json", "regexp_", "st_", "time", "to_", "ts_")
_CATALOG = re.compile(
    r"(pg_catalog|information_schema)\..*|dual"
    r"|pg_(type|namespace|class|attribute|range|enum|proc|settings|extension|database)",
    re.IGNORECASE,
)
_ENABLES_AUTOCOMMIT = re.compile(
    rb"\s*SET\s+(@@)?(session[. ])?autocommit\s*=\s*(1|ON|TRUE)[\s;]*", re.IGNORECASE
)
_TEMPORARY = re.compile(r"CREATE (OR REPLACE |LOCAL |GLOBAL )?TEMP", re.IGNORECASE)
_USER_VARIABLE = re.compile(r"@(?!@)")
_ABBREVIATIONS = (
    (re.compile(r"(?<=\()[^()]{24,}(?=\) (?:VALUES|SELECT))"), "..."),
    (re.compile(r"(?<=RETURNING ).{24,}"), "..."),
    (re.compile(r"(?<!FROM )(?<!INTO )(?<!JOIN )(?<!UPDATE )\b\w+\.(?=\w)"), ""),
)


@dataclass(frozen=True, slots=True)
class SqlStatement:
    """One statement. Only ``content`` contains values.

    Attributes:
        kind: what the statement seems to be. Housekeeping does not appear in the name of a commit,
            and names a request only if nothing else does.
        writes: what the statement seems to write, such as ``INSERT orders``.
        counts_rows: whether the reply's row count determines its outcome.
        chains: whether a new transaction begins when this statement ends one.
        effect: the most that the statement can do.
        may_commit: whether the statement may commit earlier ones.
        counts_changes: whether a row count of zero proves that nothing was written.
        content: the text and the bound parameters, or None if they do not determine the values.
        placeholders: the number of question marks, which are the parameters in MySQL.
        whole_text: the signature before it was abbreviated, or "" if it must not be stored.
        is_partial_rollback: whether it returns to a savepoint.
    """

    kind: Kind
    signature: str = ""
    writes: tuple[str, ...] = ()
    counts_rows: bool = False
    chains: bool = False
    effect: SqlEffect = SqlEffect.ANY
    may_commit: bool = False
    counts_changes: bool = False
    content: bytes | None = None
    placeholders: int = 0
    row_locks: sql_effects.RowLocks | None = None
    whole_text: str = ""
    is_partial_rollback: bool = False

    @property
    def creates_temporary_table(self) -> bool:
        """Such a table is always writable, and has no conflicts with other sessions."""
        return bool(_TEMPORARY.match(self.signature))


UNKNOWN = (SqlStatement("call", "EXECUTE ?", ("EXECUTE",), may_commit=True),)
"""Stands for a prepared statement whose text was not seen."""
_UNEXAMINED = SqlStatement("housekeeping", "...", may_commit=True)
"""Stands for the rest of a long text."""


def analyze(
    text: bytes,
    dialect: LexicalRules,
    *,
    is_cut: bool = False,
    catalog: SqlCatalog = NO_CATALOG,
) -> tuple[SqlStatement, ...]:
    """Describe the statements in the first ``TEXT_BYTES_MAX`` bytes of a text.

    Args:
        is_cut: whether the text is only the beginning of what the server receives.
        catalog: changes only the effects of the statements, and never their signatures.

    >>> analyze(b"insert into t values (1, 'a'), (2, NULL)", LexicalRules("mysql", True))[0].signature
    'INSERT INTO t VALUES (?)'
    """
    parsed = statements(text[:TEXT_BYTES_MAX].decode(errors="surrogateescape"), dialect)
    is_long = len(text) >= TEXT_BYTES_MAX - 64
    if is_long and parsed and "?" in parsed[-1].tokens:
        # Where a long text is cut depends on its values, so only its beginning is stable.
        tokens = parsed[-1].tokens
        del tokens[tokens.index("?") + 1 :]
    result = [_statement(statement, dialect, catalog) for statement in parsed]
    if any(UNREADABLE in statement.words for statement in parsed):  # masking may have failed
        result = [replace(statement, whole_text="") for statement in result]
    if _ENABLES_AUTOCOMMIT.fullmatch(text):
        return (replace(result[0], kind="autocommit"),)
    if (is_cut or is_long) and result and result[-1].whole_text:
        result[-1] = replace(result[-1], whole_text=f"{result[-1].whole_text} ...")
    return (*result, _UNEXAMINED) if is_cut or is_long else tuple(result)


def bind(prepared: Sequence[SqlStatement], parameters: bytes | None) -> Sequence[SqlStatement]:
    """Add the values of parameters to the contents of statements. None means unknown values."""
    if parameters == b"":
        return prepared
    return [
        replace(statement, content=values.join([statement.content, parameters]))
        for statement in prepared
    ]


def _statement(parsed: Parsed, dialect: LexicalRules, catalog: SqlCatalog) -> SqlStatement:
    guess = _guess(parsed.tokens) if parsed.tokens else _name_comment(parsed.source[0], dialect)
    return replace(
        guess,
        is_partial_rollback=parsed.words[0] == "ROLLBACK" and "TO" in parsed.words,
        effect=sql_effects.effect(parsed.words, dialect.protocol, catalog),
        may_commit=sql_effects.may_commit(parsed.words, dialect.protocol),
        counts_changes=sql_effects.counts_changes(parsed.words),
        row_locks=sql_effects.row_locks(parsed.words),
        content=_content(parsed, dialect),
        placeholders=parsed.source.count("?"),
    )


def _guess(tokens: list[str]) -> SqlStatement:
    words = [token.upper() for token in tokens[:6]]
    verb = words[0]
    named = _mask_generated_names([verb, *tokens[1:]])
    text = _render(named)
    signature = shorten(text, _abbreviate(text))
    if control := _transaction_control(words):
        return SqlStatement(control, signature, chains="CHAIN" in words and "NO" not in words)
    second = words[1] if len(words) > 1 else ""
    if verb in _HOUSEKEEPING and second not in ("TRANSACTION", "STATEMENT"):
        return SqlStatement("housekeeping", signature, whole_text=text)
    if words[:2] == ["SET", "TRANSACTION"] or (verb in _QUERIES and _is_introspection(tokens)):
        return SqlStatement("housekeeping", signature, whole_text=text)
    writes = tuple(dict.fromkeys(_writes(named)))
    counts_rows = verb in ROW_WRITES and len(writes) == 1
    return SqlStatement("call", signature, writes, counts_rows=counts_rows, whole_text=text)


def _name_comment(comment: str, dialect: LexicalRules) -> SqlStatement:
    """Name a statement that consists of one of MySQL's executable comments."""
    inner = statements(comment.removesuffix("*/").lstrip("/*M").lstrip("!0123456789"), dialect)
    text = _render(inner[0].tokens) if inner else ""
    return SqlStatement("housekeeping", shorten(f"/*! {text} */"))


def _content(parsed: Parsed, dialect: LexicalRules) -> bytes | None:
    words, source = parsed.words, parsed.source
    has_external_values = "EXECUTE" in words[:2] or words[0] == "LOAD" or "STDIN" in words
    if has_external_values:
        return None
    if dialect.protocol == "mysql":
        operands = words[2:] if words[0] == "SET" else words  # without the target of SET
        if any(map(_USER_VARIABLE.match, operands)):
            return None
    if words[0] in ("DECLARE", "FETCH", "MOVE") and UNREADABLE not in words:
        source = _mask_generated_names([words[0], *source[1:]])
    return " ".join(source).encode(errors="surrogateescape")


def _transaction_control(words: list[str]) -> Kind | None:
    match words:
        case ["BEGIN", "NOT", *_] | ["COMMIT" | "ROLLBACK", "PREPARED", *_]:
            return None
        case ["BEGIN", *_] | ["START", "TRANSACTION", *_]:
            return "begin"
        case ["COMMIT" | "END", *_]:
            return "commit"
        case ["ROLLBACK" | "ABORT", *_]:
            return "housekeeping" if "TO" in words else "rollback"
    return None


def _mask_generated_names(tokens: list[str]) -> list[str]:
    """Mask the names of cursors and prepared statements."""
    if tokens[0] in ("DECLARE", "EXECUTE") and len(tokens) > 1:
        tokens[1] = "?"
    elif tokens[0] in ("FETCH", "MOVE") and len(tokens) > 1:
        tokens[-1] = "?"
    return tokens


def _functions(tokens: list[str]) -> Iterator[str]:
    for index in range(1, len(tokens) - 1):
        if tokens[index + 1] == "(" and is_name(tokens[index]):
            is_alias = tokens[index - 1] in ("AS", "INTO", "WITH", "RECURSIVE", ")", "::")
            if not is_alias:
                yield tokens[index].lower().removeprefix("pg_catalog.")


def _is_introspection(tokens: list[str]) -> bool:
    """Return whether a query seems to read only the session's state or the system catalog."""
    if tokens[:3] == ["WITH", "RECURSIVE", "typeinfo_tree"]:  # asyncpg's lookup of types
        return True
    if not ROW_WRITES.isdisjoint(tokens):
        return False
    tables = [
        name
        for previous, name, following in zip(
            tokens, tokens[1:], [*tokens[2:], ""], strict=False
        )
        if previous in ("FROM", "JOIN", "TABLE") and name != "(" and following != "("
    ]
    if tables:
        return all(map(_CATALOG.fullmatch, tables))
    return _SESSION_FUNCTIONS.issuperset(_functions(tokens))


def _writes(tokens: list[str]) -> Iterator[str]:
    verb = tokens[0]
    if verb in _READS or (verb == "COPY" and "TO" in tokens):
        return
    if verb not in _QUERIES:
        yield _target(tokens[:12])
        return
    for index in range(1, len(tokens)):
        if tokens[index] in ROW_WRITES and tokens[index - 1] in ("(", ")"):
            yield _target(tokens[index : index + 12])
    for name in _functions(tokens):
        if name not in _PURE_FUNCTIONS and not name.startswith(_PURE_PREFIXES):
            yield f"SELECT {name}"


def _target(tokens: list[str]) -> str:
    """Return a statement's verb and the first thing that it names."""
    if tokens[0] == "LOAD":
        return "LOAD DATA"
    names = (word for word in tokens[1:] if is_name(word) and word.upper() not in _MODIFIERS)
    return f"{tokens[0]} {next(names, '')}".strip()


def _render(tokens: list[str]) -> str:
    """Join the tokens. Repeated items of a list or of CASE appear once."""
    levels: list[list[str]] = [[]]
    for item in tokens:
        if item == "(" and len(levels) < _DEPTH_MAX:
            levels.append([])
        elif item == ")" and len(levels) > 1:
            _close(levels)
        else:
            _add(levels[-1], item)
    while len(levels) > 1:
        _close(levels)
    return _join(levels[0])


def _close(levels: list[list[str]]) -> None:
    inner = _join(levels.pop())
    _add(levels[-1], f"({inner})")


def _add(items: list[str], item: str) -> None:
    if items[-2:] == [item, ","] and item[0] in "?(":
        items.pop()
        return
    items.append(item)
    for size in (4, 6):  # WHEN (id = ?) THEN ?, with and without parentheses
        repeats = len(items) >= 2 * size and items[-size] in ("WHEN", "OR")
        if repeats and items[-size:] == items[-2 * size : -size]:
            del items[-size:]


def _join(items: list[str]) -> str:
    parts = []
    previous = before = ""
    for item in items:
        is_call = (
            item[0] == "(" and is_name(previous) and before not in ("INTO", "TABLE", "COPY")
        )
        is_attached = is_call or item in (",", "::", "[", "]") or previous in ("", "::", "[")
        parts.append(item if is_attached else f" {item}")
        before, previous = previous, item
    return "".join(parts)


def _abbreviate(text: str) -> str:
    """Omit the lists of columns and the qualifiers of names, so that the tables remain visible."""
    head, separator, tail = text.partition(" FROM ")
    start = head.find("SELECT ") + len("SELECT ")
    if separator and "SELECT " in head and len(head) - start > 24:
        text = f"{head[:start]}...{separator}{tail}"
    text = text[:4000]
    for pattern, replacement in _ABBREVIATIONS:
        text = pattern.sub(replacement, text)
    return text
