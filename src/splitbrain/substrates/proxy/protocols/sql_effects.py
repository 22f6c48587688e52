"""Determines the most that an SQL statement can do. What is not understood can do anything.

The functions take the ``words`` of a statement, as ``sql_tokens.Parsed`` describes them. They see
only its text and the names in an ``SqlCatalog``, and not the triggers or operators that it may invoke.
"""

from __future__ import annotations

import enum
import itertools
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from splitbrain.substrates.proxy.knowledge import NO_CATALOG, SqlCatalog
from splitbrain.substrates.proxy.protocols.signatures import vocabulary
from splitbrain.substrates.proxy.protocols.sql_functions import HARMLESS_FUNCTIONS
from splitbrain.substrates.proxy.protocols.sql_tokens import UNREADABLE


class SqlEffect(enum.IntEnum):
    NONE = 0
    """Uses only the session's state and the system catalog."""
    READS = 1
    TRANSACTIONAL = 2
    """Makes changes that last only if their transaction commits."""
    ANY = 3


class RowLocks(NamedTuple):
    """Describes a statement that locks rows in order to write them.

    Attributes:
        command: its name in error messages, such as ``INSERT`` or ``SELECT FOR UPDATE``.
        may_wait: whether it waits for the locks of other transactions.
    """

    command: str
    may_wait: bool


ROW_WRITES = vocabulary("INSERT UPDATE DELETE MERGE REPLACE")
_QUERIES = vocabulary("SELECT WITH VALUES TABLE (")
_CONTROL_VERBS = vocabulary("ABORT BEGIN COMMIT END ROLLBACK START")
_CONTROL_WORDS = _CONTROL_VERBS | vocabulary("""
    , AND CHAIN COMMITTED CONSISTENT DEFERRABLE ISOLATION LEVEL NO NOT ONLY READ RELEASE REPEATABLE
    SERIALIZABLE SNAPSHOT TRANSACTION UNCOMMITTED WITH WORK WRITE
""")
_SESSION_VERBS = {
    "postgres": vocabulary("""
        CLOSE DEALLOCATE DISCARD LISTEN PREPARE RELEASE RESET SAVEPOINT SET SHOW UNLISTEN
    """),
    "mysql": vocabulary("DEALLOCATE PREPARE RELEASE SAVEPOINT USE"),
}
_POSTGRES_TRANSACTIONAL = vocabulary("ALTER COMMENT CREATE DROP GRANT NOTIFY REVOKE TRUNCATE")
_MYSQL_READS = vocabulary("CHECKSUM DO HANDLER LOCK UNLOCK")
_MYSQL_SESSION_SETTINGS = vocabulary("CHARACTER CHARSET LOCAL NAMES ROLE SESSION TRANSACTION")
_MYSQL_SESSION_VARIABLE = re.compile(r'(@@(SESSION\.|LOCAL\.)?|@)?"?\w+')

_RESERVED = vocabulary("""
    ALL AND ANY AS BETWEEN CASE DISTINCT ELSE EXCEPT EXISTS FROM GROUP HAVING IN INTERSECT INTERVAL
    LIMIT NOT ON OR RETURNING ROW SELECT SOME THEN UNION USING VALUES WHEN WHERE
""")
_INFIX = vocabulary(
    "AGAINST BY FILTER ILIKE JOIN LIKE OVER SET STDIN STDOUT VALUE VARYING WITH ZONE"
)
"""Keywords that follow an operand or a name. Elsewhere, they may be the names of functions."""
_BEFORE_DEFINITION = vocabulary(":: AS INTO RECURSIVE WITH")
"""After these, a name with parentheses is a type, or a table with its columns."""
_AFTER_TABLES = vocabulary("EXCEPT GROUP HAVING INTERSECT ORDER SELECT UNION VALUES WHERE")
_CATALOG = {
    "postgres": re.compile(r"(pg_catalog|information_schema)\.\w+|pg_[a-z_]+"),
    "mysql": re.compile(r"information_schema\.\w+|dual"),
}


def effect(words: Sequence[str], protocol: str, catalog: SqlCatalog = NO_CATALOG) -> SqlEffect:
    """Return the most that a statement can do, apart from committing earlier statements.

    >>> effect("SET @ID = PAY ( ? )".split(), "mysql").name
    'ANY'
    """
    functions = catalog.harmless_functions if protocol == "postgres" else frozenset()
    most = _effect(words, protocol, functions)
    if most > SqlEffect.NONE and _mentions(words, catalog.writing_views):
        return SqlEffect.ANY
    return most


def _effect(words: Sequence[str], protocol: str, functions: frozenset[str]) -> SqlEffect:
    verb = words[0]
    if UNREADABLE in words or ";" in words or words[:2] == ["PREPARE", "TRANSACTION"]:
        return SqlEffect.ANY
    if verb in _CONTROL_VERBS:
        is_savepoint = verb == "ROLLBACK" and "TO" in words[1:3]
        return (
            SqlEffect.NONE
            if is_savepoint or _CONTROL_WORDS.issuperset(words)
            else SqlEffect.ANY
        )
    if verb in _SESSION_VERBS[protocol]:
        return SqlEffect.NONE
    if verb in _QUERIES or verb in ROW_WRITES:
        return _query_effect(words, protocol, functions)
    if verb in ("EXPLAIN", "DESC", "DESCRIBE"):
        executes = "ANALYZE" in words or "ANALYSE" in words or '"analyze' in words
        return SqlEffect.ANY if executes else _query_effect(words[1:], protocol, functions)
    return (
        _postgres_effect(words, functions) if protocol == "postgres" else _mysql_effect(words)
    )


def _mentions(words: Sequence[str], names: frozenset[str]) -> bool:
    """Return whether a statement has one of these lowercase names, in any schema."""
    return bool(names) and any(
        word.rpartition(".")[2].removeprefix('"').lower() in names for word in words
    )


def may_commit(words: Sequence[str], protocol: str) -> bool:
    """Return whether a statement may end the open transaction without discarding its changes."""
    verb = words[0]
    if UNREADABLE in words or ";" in words:
        return True
    if protocol == "postgres":
        return verb in ("COMMIT", "END") or words[:2] == ["PREPARE", "TRANSACTION"]
    if verb == "SET":
        return any(map(_may_enable_autocommit, _assignments(words))) or _sets_globals(words)
    if verb in ("BEGIN", "START", "COMMIT", "LOCK", "UNLOCK"):
        return True
    is_query = verb in _QUERIES or verb in ROW_WRITES
    return not is_query and effect(words, protocol) is SqlEffect.ANY


def counts_changes(words: Sequence[str]) -> bool:
    """Return whether the row count in the reply includes all rows that a statement changes."""
    writes = list(_row_writes(words))
    if len(writes) != 1 or words[0] not in ("WITH", *ROW_WRITES):
        return False
    before = words[: writes[0]]
    if before.count("(") != before.count(")"):
        return False
    # A plain INSERT reports no row only if a trigger or a rule has redirected it.
    is_conditional = not {"CONFLICT", "DUPLICATE", "IGNORE", "SELECT"}.isdisjoint(words)
    return words[writes[0]] != "INSERT" or is_conditional


def row_locks(words: Sequence[str]) -> RowLocks | None:
    """Describe a statement that certainly locks rows for writing, or return None."""
    if words[0] not in _QUERIES and words[0] not in ROW_WRITES:
        return None
    pairs = set(itertools.pairwise(words))
    may_wait = "NOWAIT" not in words and ("SKIP", "LOCKED") not in pairs
    for index in _row_writes(words):
        if index == 0 or (words[0] == "WITH" and words[index - 1] in ("(", ")")):
            return RowLocks(words[index], may_wait)
    if ("FOR", "UPDATE") in pairs:
        return RowLocks("SELECT FOR UPDATE", may_wait)
    return (
        RowLocks("SELECT FOR NO KEY UPDATE", may_wait) if ("KEY", "UPDATE") in pairs else None
    )


def _postgres_effect(words: Sequence[str], functions: frozenset[str]) -> SqlEffect:
    verb = words[0]
    if verb in ("FETCH", "MOVE", "LOCK"):
        return SqlEffect.READS
    if verb == "DECLARE":
        return _query_effect(words, "postgres", functions)
    if verb == "COPY":
        pairs = set(itertools.pairwise(words))
        if ("FROM", "STDIN") in pairs:
            return max(SqlEffect.TRANSACTIONAL, _query_effect(words[2:], "postgres", functions))
        if ("TO", "STDOUT") in pairs:
            return max(SqlEffect.READS, _query_effect(words[2:], "postgres", functions))
    if verb in _POSTGRES_TRANSACTIONAL and "SELECT" not in words and "EXECUTE" not in words:
        return SqlEffect.TRANSACTIONAL
    return SqlEffect.ANY


def _mysql_effect(words: Sequence[str]) -> SqlEffect:
    verb = words[0]
    if verb == "SET" and not _sets_globals(words):
        return _query_effect(words[1:], "mysql")
    if verb == "SHOW":  # only its condition is evaluated
        start = words.index("WHERE") if "WHERE" in words else len(words)
        return _query_effect(words[start:], "mysql")
    if verb in _MYSQL_READS:
        return max(SqlEffect.READS, _query_effect(words, "mysql"))
    return SqlEffect.ANY


def _assignments(words: Sequence[str]) -> list[list[str]]:
    """Split a SET statement at the commas outside of parentheses."""
    assignments: list[list[str]] = [[]]
    depth = 0
    for word in words[1:]:
        if word == "(":
            depth += 1
        elif word == ")":
            depth -= 1
        if word == "," and not depth:
            assignments.append([])
        else:
            assignments[-1].append(word)
    return assignments


def _sets_globals(words: Sequence[str]) -> bool:
    """Return whether MySQL's SET may change more than the session."""
    for assignment in _assignments(words):
        match assignment:
            case ["PASSWORD", *_]:
                return True
            case [name, "=" | ":=", *_] if _MYSQL_SESSION_VARIABLE.fullmatch(name):
                continue
            case [first, *_] if first in _MYSQL_SESSION_SETTINGS:
                continue
        if not _CONTROL_WORDS.issuperset(assignment):  # as in the modes of SET TRANSACTION
            return True
    return False


def _may_enable_autocommit(assignment: list[str]) -> bool:
    is_mentioned = any("AUTOCOMMIT" in word.upper() for word in assignment[:2])
    return is_mentioned and assignment[-2:] not in (["=", "0"], ["=", "OFF"], ["=", "FALSE"])


def _query_effect(
    words: Sequence[str], protocol: str, functions: frozenset[str] = frozenset()
) -> SqlEffect:
    """``functions`` are the harmless ones of an ``SqlCatalog``."""
    called = set(_functions(words))
    is_harmless = are_built_in = called <= HARMLESS_FUNCTIONS[protocol]
    if functions:
        is_harmless = all(name.replace('"', "").lower() in functions for name in called)
    if not is_harmless:
        return SqlEffect.ANY
    for word, following in itertools.pairwise([*words, ""]):
        uses_sequence = (word, following) == ("NEXT", "VALUE") or word.endswith(".NEXTVAL")
        if uses_sequence or (word == "INTO" and following in ("OUTFILE", "DUMPFILE")):
            return SqlEffect.ANY
    creates_table = protocol == "postgres" and "INTO" in words
    if creates_table or list(_row_writes(words)):
        return SqlEffect.TRANSACTIONAL
    recursive = {name for word, name in itertools.pairwise(words) if word == "RECURSIVE"}
    for table in set(_tables(words)) - recursive:
        if not _CATALOG[protocol].fullmatch(table.replace('"', "").lower()):
            return SqlEffect.READS
    return SqlEffect.NONE if are_built_in else SqlEffect.READS


def _row_writes(words: Sequence[str]) -> Iterator[int]:
    """Find the verbs that change rows, other than in FOR UPDATE and in the clauses of a write."""
    for index, word in enumerate(words):
        if word not in ROW_WRITES:
            continue
        is_clause = index > 0 and words[index - 1] in ("FOR", "KEY", "DO", "THEN")
        is_function = word == "REPLACE" and words[index + 1 : index + 2] == ["("]
        if not is_clause and not is_function:
            yield index


def _functions(words: Sequence[str]) -> Iterator[str]:
    """Find everything that may be the name of a function."""
    for previous, word, following in zip(["", *words], words, words[1:], strict=False):
        if following != "(" or not _is_operand(word) or word in (")", "]"):
            continue
        is_keyword = (previous, word) in (("ON", "CONFLICT"), ("GROUP", "BY"), ("NOT", "LIKE"))
        is_infix = word in _INFIX and _is_operand(previous)
        if not is_keyword and not is_infix and previous not in _BEFORE_DEFINITION:
            yield word.removeprefix("PG_CATALOG.")


def _is_operand(word: str) -> bool:
    """Return whether a word is a name or a value, or ends one."""
    is_symbol = not any(character.isalnum() or character in '_"?)]' for character in word)
    return not is_symbol and word not in _RESERVED


def _tables(words: Sequence[str]) -> Iterator[str]:
    """Find everything that may be the name of a table."""
    in_table_list = [False]  # for each open parenthesis
    expects_table = False
    for word, following in itertools.pairwise([*words, ""]):
        if word == "(":
            in_table_list.append(expects_table)
            continue
        if word == ")" and len(in_table_list) > 1:
            in_table_list.pop()
        elif word in ("FROM", "JOIN", "STRAIGHT_JOIN", "TABLE"):
            in_table_list[-1] = expects_table = True
            continue
        elif word in _AFTER_TABLES:
            in_table_list[-1] = False
        elif expects_table and following != "(":
            yield word
        expects_table = word == "," and in_table_list[-1]
