"""Keys and values in a table of the test's own: the statements on it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from splitbrain.systems.sessions import encoded

_UNLIMITED: Final = 2**63 - 1


class Dialect(msgspec.Struct, frozen=True, kw_only=True):
    """Statements and rules that differ from database to database.

    In statements KV stands for the test's table, and PLACE for its schema, whose name is unique.

    Attributes:
        system: the database, for messages.
        rights: the privileges that the test needs, for messages.
        make: the statements for it: its key ``k``, in the order of characters, and the text ``v``.
        drop: the statement that removes it.
        begin: the statements that begin a transaction; {} stands for its isolation level.
        put: sets (k, v).
        append: to a JSON list: (k, the list if there is none yet, else the new end of the list).
        settings: selects names and values of the server settings that can explain an anomaly.
        version: selects the server's version as one text.
        server_name: turns that text into the server's name and version; None: the name is ``system``,
            unless the text begins with a name.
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
    server_name: Callable[[str], str] | None = None


class Table:
    """The statements on the test's table.

    Args:
        place: the table's schema, whose name is unique.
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
        """The statements that begin a transaction at that level, such as ``read-committed``."""
        level = isolation.upper().replace("-", " ")
        return tuple(statement.replace("{}", level) for statement in self.dialect.begin)

    def scan(self, start: str, end: str, limit: int) -> tuple[str, str, str, int]:
        """The statement for keys of [start, end), and its values; "" and 0: unbounded."""
        # "a\0" is the first key after "a", and no text for some databases.
        operator = "<=" if end.endswith("\0") else "<" if end else ">="
        operand = end.removesuffix("\0") or start
        return self._scan.replace("{}", operator), start, operand, limit or _UNLIMITED


def text_of(value: Any) -> str:
    """The same text for equal values, so that the server can compare them."""
    return encoded(value).decode()
