"""The SQL statements for the test's key-value table."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from splitbrain.systems.sessions import encoded

_UNLIMITED: Final = 2**63 - 1


class Dialect(msgspec.Struct, frozen=True, kw_only=True):
    """The SQL statements that differ between databases, for use in a ``SqlSystem``.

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


class Table:
    """The statements that operate on the test's table.

    Args:
        place: the unique name that replaces ``PLACE`` in the statements.
    """

    def __init__(self, dialect: Dialect, place: str) -> None:
        def in_schema(statement: str) -> str:
            return statement.replace("KV", dialect.table).replace("PLACE", place)

        self.dialect = dialect
        self.make = tuple(map(in_schema, dialect.make))
        self.drop = in_schema(dialect.drop)
        self.put = in_schema(dialect.put)
        self.append = in_schema(dialect.append)
        self.get = in_schema("SELECT v FROM KV WHERE k = %s")
        self.lock = in_schema("SELECT v FROM KV WHERE k = %s FOR UPDATE")
        self.add = in_schema("INSERT INTO KV (k, v) VALUES (%s, %s)")
        self.delete = in_schema("DELETE FROM KV WHERE k = %s")
        self.remove = in_schema("DELETE FROM KV WHERE k = %s AND v = %s")
        self.swap = in_schema("UPDATE KV SET v = %s WHERE k = %s AND v = %s")
        self._scan = in_schema(
            "SELECT k, v FROM KV WHERE k >= %s AND k {} %s ORDER BY k LIMIT %s"
        )

    def begin(self, isolation: str) -> tuple[str, ...]:
        """Return the statements that start a transaction at a level such as ``read-committed``."""
        level = isolation.upper().replace("-", " ")
        return tuple(statement.replace("{}", level) for statement in self.dialect.begin)

    def scan(self, start: str, end: str, limit: int) -> tuple[str, str, str, int]:
        """Return the query for keys in [start, end), and its parameters. "" and 0 mean unbounded."""
        # "a\0" is the first key after "a", but some databases do not allow NUL in text.
        operator = "<=" if end.endswith("\0") else "<" if end else ">="
        operand = end.removesuffix("\0") or start
        return self._scan.replace("{}", operator), start, operand, limit or _UNLIMITED


def text_of(value: Any) -> str:
    """Encode a value as canonical JSON text, so that the server can compare values."""
    return encoded(value).decode()
