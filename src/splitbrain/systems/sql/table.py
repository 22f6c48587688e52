"""The SQL statements for the test's key-value table."""

# ruff: noqa: S608  # the statements are built from the dialect, and all values are parameters

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

import msgspec

from splitbrain.systems.common.sessions import encode_value
from splitbrain.systems.sql.predicates import RowTable

PRIMARY_KEY: Final = "primary-key"
SECONDARY_INDEX: Final = "secondary-index"
SCAN: Final = "scan"
_CONDITIONS: Final = {
    PRIMARY_KEY: "k = {}",
    SECONDARY_INDEX: "sk = {}",
    SCAN: "CASE WHEN k = {} THEN 1 ELSE 0 END = 1",  # standard SQL that no index can answer
}
_KEY_COLUMN: Final = re.compile(
    r"(?P<name>[(,]\s*k\s+)(?P<type>[^,]+?)(?=\s+NOT NULL|\s+PRIMARY KEY|\s*,)", re.IGNORECASE
)
_ASSIGNMENT: Final = re.compile(r"\b(?:SET|UPDATE)\s+v\s*=\s*([^%]*%s[^%]*)$", re.IGNORECASE)


class Dialect(msgspec.Struct, frozen=True, kw_only=True):
    """The SQL statements that differ between databases, for use in a ``SqlDatabase``.

    The test uses one table with two text columns: the primary key ``k`` and the JSON value ``v``.
    The SQL in the attributes ``make``, ``drop``, ``put`` and ``append`` can contain two
    placeholders, ``KV`` and ``PLACE``. splitbrain replaces ``KV`` with the table name. It replaces
    ``PLACE`` with an identifier that is unique to the run, which you can use in table or schema
    names. Always write query parameters as ``%s``, even if your driver uses another style. This
    example is for SQLite::

        Dialect(
            system="SQLite",
            rights="the user must be allowed to create tables",
            table="PLACE_kv",
            make=("CREATE TABLE KV (k TEXT PRIMARY KEY, v TEXT NOT NULL)",),
            drop="DROP TABLE KV",
            begin=("BEGIN IMMEDIATE",),
            put="INSERT INTO KV VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
            append="INSERT INTO KV VALUES (%s, %s) ON CONFLICT (k) "
            "DO UPDATE SET v = substr(v, 1, length(v) - 1) || %s",
        )

    Attributes:
        system: the name of the database, for use in messages.
        rights: a description of the required privileges, shown if the table cannot be created.
        table: the name of the table. It should contain ``PLACE``, so that runs do not collide. The
            default, ``PLACE.kv``, requires ``make`` to create the schema ``PLACE``.
        make: the statements that create the table. ``k`` must sort by code point (a binary
            collation).
        drop: the statement that removes everything that ``make`` created.
        begin: the statements that start a transaction. ``{}`` is replaced with the isolation level,
            such as ``READ COMMITTED``.
        put: the statement that inserts or overwrites a row. Its parameters are the key and the
            value.
        append: the statement that appends to a JSON list. Its parameters are the key, the list to
            insert if the key is absent (``[7]``), and the text that otherwise replaces the closing
            bracket of the stored list (``,7]``).
        settings: an optional query for the names and values of server settings that can explain an
            anomaly.
        version: a query that returns the server's version as one string.
        time: an optional query for the server's current time in seconds since 1970, with a
            fraction. Clock faults use it as their proof of effect.
        server_name: an optional function that converts that string to the server's name and
            version. By default, the name is ``system``, unless the string begins with a name.
        integer: the type of ``k`` with ``sql-key-type=integer``. If it is empty, that option uses
            ``INTEGER``, and hunts keep to text keys.
        index: the statements that add a generated column ``sk``, which equals ``k``, and an index
            on it. ``KEYTYPE`` is replaced with the type of ``k``. They are required for
            ``sql-access=secondary-index``.
        concat: an expression for ``v`` with its last character replaced by a parameter, as in
            ``append``. By default, it is the expression that ``append`` assigns to ``v``.
        merge: whether the database has the standard ``MERGE`` statement, for ``sql-upsert=merge``.
        for_update: the clause that makes a ``SELECT`` lock its rows. Set it to "" only if ``begin``
            already excludes all other writers.
        lock_timeout: optional SQL that limits one transaction's lock waits to ``{}`` milliseconds,
            for a database that is slow to detect deadlocks. With ``--endpoints``, it is appended to
            the last statement of ``begin``, unless the server rejects it.
        has_lock_timeout: an optional query that returns a row if the session already has a lock
            timeout. ``lock_timeout`` is then not used.
    """

    system: str
    rights: str
    table: str = "PLACE.kv"
    make: tuple[str, ...]
    drop: str
    begin: tuple[str, ...]
    put: str
    append: str
    settings: str = ""
    version: str = "SELECT version()"
    time: str = ""
    server_name: Callable[[str], str] | None = None
    integer: str = ""
    index: tuple[str, ...] = ()
    concat: str = ""
    merge: bool = False
    for_update: str = "FOR UPDATE"
    lock_timeout: str = ""
    has_lock_timeout: str = ""


class Table:
    """The statements that operate on one table.

    Args:
        place: the unique name that replaces ``PLACE`` in the statements.
        access: how the statements find the row of a key. See the option ``sql-access``.
        suffix: distinguishes the table from the other tables of the run.
    """

    def __init__(
        self, dialect: Dialect, place: str, access: str = PRIMARY_KEY, suffix: str = ""
    ) -> None:
        unquoted = dialect.table.rstrip('"`]')
        self.name = (unquoted + suffix + dialect.table[len(unquoted) :]).replace("PLACE", place)

        def in_schema(statement: str) -> str:
            return statement.replace("KV", self.name).replace("PLACE", place)

        condition = _CONDITIONS[access]
        where = f"WHERE {condition.format('%s')}"
        concat = concat_of(dialect)
        merge = (
            f"MERGE INTO KV USING (VALUES (%s)) AS wanted (id) ON {condition.format('wanted.id')} "
            "WHEN MATCHED THEN UPDATE SET v = {} "
            "WHEN NOT MATCHED THEN INSERT (k, v) VALUES (wanted.id, %s)"
        )
        self.dialect = dialect
        self.place = place
        self.rows = RowTable(in_schema("KV"))
        self.make = tuple(map(in_schema, dialect.make))
        self.index = tuple(
            in_schema(statement).replace("KEYTYPE", key_type_of(dialect))
            for statement in dialect.index
        )
        self.drop = in_schema(dialect.drop)
        self.put = in_schema(dialect.put)
        self.append = in_schema(dialect.append)
        self.get = in_schema(f"SELECT v FROM KV {where}")
        self.lock = f"{self.get} {dialect.for_update}".rstrip()
        self.add = in_schema("INSERT INTO KV (k, v) VALUES (%s, %s)")
        self.update = in_schema(f"UPDATE KV SET v = %s {where}")
        self.update_list = in_schema(f"UPDATE KV SET v = {concat} {where}")
        self.merge = in_schema(merge.format("%s"))
        self.merge_list = in_schema(merge.format(concat))
        self.delete = in_schema(f"DELETE FROM KV {where}")
        self.remove = f"{self.delete} AND v = %s"
        self.swap = f"{self.update} AND v = %s"

    def begin(self, isolation: str) -> tuple[str, ...]:
        """Return the statements that start a transaction at a level such as ``read-committed``."""
        level = isolation.upper().replace("-", " ")
        return tuple(statement.replace("{}", level) for statement in self.dialect.begin)


def key_type_of(dialect: Dialect) -> str:
    """Return the type of the column ``k`` in ``make``, or "" if it is not recognized."""
    match = _KEY_COLUMN.search("\n".join(dialect.make))
    return match["type"] if match else ""


def with_integer_keys(dialect: Dialect) -> Dialect:
    """Return a dialect whose ``make`` declares ``k`` as an integer."""
    column = rf"\g<name>{dialect.integer or 'INTEGER'}"
    make = tuple(_KEY_COLUMN.sub(column, statement, 1) for statement in dialect.make)
    return msgspec.structs.replace(dialect, make=make)


def concat_of(dialect: Dialect) -> str:
    """Return ``dialect.concat``, or else the expression that ``append`` assigns to ``v``, or ""."""
    match = _ASSIGNMENT.search(dialect.append)
    return dialect.concat or (re.sub(r"\b\w+\.v\b", "v", match[1]) if match else "")


def text_of(value: Any) -> str:
    """Encode a value as canonical JSON text, so that the server can compare values."""
    return encode_value(value).decode()
