"""Temporary tables on disk, for what a long run must remember about each of its keys."""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from splitbrain.errors import HostError

_PAGE_ROWS: Final = 1_000


def _cannot_write(error: Exception) -> HostError:
    return HostError(
        f"cannot write the temporary file of a long history: {error}. Set TMPDIR to a "
        "directory with enough space"
    )


class Scratch:
    """An SQLite database in an unnamed file, which disappears even if the process is killed."""

    def __init__(self, schema: str) -> None:
        self._connection = sqlite3.connect("", check_same_thread=False)
        weakref.finalize(self, self._connection.close)
        self._connection.executescript(
            f"PRAGMA temp_store=FILE; PRAGMA journal_mode=OFF; {schema}"
        )

    def execute(self, statement: str, *arguments: Any) -> list[Any]:
        """Return the rows of a statement, or raise HostError if the disk is full."""
        try:
            return self._connection.execute(statement, arguments).fetchall()
        except sqlite3.OperationalError as error:
            raise _cannot_write(error) from error

    def insert(self, statement: str, rows: Iterable[Sequence[Any]]) -> int:
        """Execute a statement for each row, and return the number of rows that it added."""
        try:
            return self._connection.executemany(statement, rows).rowcount
        except sqlite3.OperationalError as error:
            raise _cannot_write(error) from error

    def scan(self, query: str, *arguments: Any) -> Iterator[Any]:
        """Yield the rows of ``SELECT rowid, ... WHERE ...``. The table may change in between."""
        page = f"{query} AND rowid > ? ORDER BY rowid LIMIT {_PAGE_ROWS}"
        last = 0
        while rows := self.execute(page, *arguments, last):
            yield from rows
            last = rows[-1][0]
