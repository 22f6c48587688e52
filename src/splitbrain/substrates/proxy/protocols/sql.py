"""Determines the shape of an SQL statement, whether it is a call, and what it writes."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from splitbrain.substrates.proxy.protocols.shapes import shorten, vocabulary
from splitbrain.substrates.proxy.protocols.sql_tokens import (
    Dialect,
    is_name,
    statements,
)
from splitbrain.substrates.proxy.protocols.stream import TEXT_BYTES_MAX

Kind = Literal["call", "plumbing", "begin", "commit", "rollback", "autocommit"]

_DEPTH_MAX = 32
_PLUMBING = vocabulary("""
    CLOSE DEALLOCATE DESC DESCRIBE DISCARD LISTEN PREPARE RELEASE RESET SAVEPOINT SET SHOW UNLISTEN
    USE
""")
_QUERIES = vocabulary("SELECT WITH VALUES TABLE DECLARE EXPLAIN (")
_READS = vocabulary("FETCH MOVE LOCK UNLOCK HANDLER CHECK CHECKSUM")
_ROW_WRITES = vocabulary("INSERT UPDATE DELETE MERGE REPLACE")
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
_ABBREVIATIONS = (
    (re.compile(r"(?<=\()[^()]{24,}(?=\) (?:VALUES|SELECT))"), "..."),
    (re.compile(r"(?<=RETURNING ).{24,}"), "..."),
    (re.compile(r"(?<!FROM )(?<!INTO )(?<!JOIN )(?<!UPDATE )\b\w+\.(?=\w)"), ""),
)


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement, without its values.

    Attributes:
        writes: what the statement may write, such as ``INSERT orders``.
        counts_rows: whether a row count of zero proves that nothing was written.
        chains: whether a new transaction begins when this statement ends one.
    """

    kind: Kind
    shape: str = ""
    writes: tuple[str, ...] = ()
    counts_rows: bool = False
    chains: bool = False


UNKNOWN = (Statement("call", "EXECUTE ?", ("EXECUTE",)),)
"""Stands for a prepared statement whose text was not seen."""


def analyze(text: bytes, dialect: Dialect) -> tuple[Statement, ...]:
    """Describe the statements in the first ``TEXT_BYTES_MAX`` bytes of a text.

    >>> analyze(b"insert into t values (1, 'a'), (2, NULL)", Dialect("mysql", True))[0].shape
    'INSERT INTO t VALUES (?)'
    """
    parsed = statements(text[:TEXT_BYTES_MAX].decode(errors="replace"), dialect)
    if len(text) >= TEXT_BYTES_MAX - 64 and parsed and "?" in parsed[-1]:
        # Where a long text is cut depends on its values, so only its beginning is stable.
        del parsed[-1][parsed[-1].index("?") + 1 :]
    if _ENABLES_AUTOCOMMIT.fullmatch(text):
        return (Statement("autocommit"),)
    return tuple(map(_statement, parsed))


def _statement(tokens: list[str]) -> Statement:
    words = [token.upper() for token in tokens[:6]]
    verb = words[0]
    if control := _transaction_control(words):
        return Statement(control, chains="CHAIN" in words and "NO" not in words)
    if verb in _PLUMBING and words[1:2] not in (["TRANSACTION"], ["STATEMENT"]):
        return Statement("plumbing")
    if words[:2] == ["SET", "TRANSACTION"] or (verb in _QUERIES and _is_introspection(tokens)):
        return Statement("plumbing")
    tokens = _mask_generated_names([verb, *tokens[1:]])
    writes = tuple(dict.fromkeys(_writes(tokens)))
    text = _render(tokens)
    counts_rows = verb in _ROW_WRITES and len(writes) == 1
    return Statement("call", shorten(text, _abbreviate(text)), writes, counts_rows)


def _transaction_control(words: list[str]) -> Kind | None:
    match words:
        case ["BEGIN", "NOT", *_] | ["COMMIT" | "ROLLBACK", "PREPARED", *_]:
            return None
        case ["BEGIN", *_] | ["START", "TRANSACTION", *_]:
            return "begin"
        case ["COMMIT" | "END", *_]:
            return "commit"
        case ["ROLLBACK" | "ABORT", *_]:
            return "plumbing" if "TO" in words else "rollback"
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
    """Return whether a query reads only constants, the session's state or the system catalog."""
    if tokens[:3] == ["WITH", "RECURSIVE", "typeinfo_tree"]:  # asyncpg's lookup of types
        return True
    if not _ROW_WRITES.isdisjoint(tokens):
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
        if tokens[index] in _ROW_WRITES and tokens[index - 1] in ("(", ")"):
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
