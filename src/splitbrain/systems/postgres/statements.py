"""Executes statements through psycopg's wrapper of libpq.

The server receives the same messages as from a psycopg cursor. A cursor needs several times the CPU
time, because it creates its adapters and registers the socket with the event loop for every
statement.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import re
from collections.abc import Sequence
from typing import Any, Final

import psycopg
from psycopg import pq, sql
from psycopg.adapt import PyFormat, Transformer
from psycopg.errors import error_from_result
from psycopg.pq.abc import PGresult

_BAD: Final = int(pq.ConnStatus.BAD)
_ERROR: Final = int(pq.ExecStatus.FATAL_ERROR)
_EXPECTED: Final = frozenset(
    int(pq.ExecStatus[name])
    for name in ("COMMAND_OK", "TUPLES_OK", "EMPTY_QUERY", "FATAL_ERROR")
)
_AUTO: Final = (PyFormat.AUTO,)


@functools.lru_cache(maxsize=1024)
def _numbered(statement: str) -> bytes:
    """Convert a statement to the server's syntax for parameters.

    >>> _numbered("SELECT %s %% 2, %s")
    b'SELECT $1 % 2, $2'
    """
    numbers = itertools.count(1)
    return re.sub(
        "%[s%]", lambda match: "%" if match[0] == "%%" else f"${next(numbers)}", statement
    ).encode()


class Statements:
    """Executes one statement at a time on a connection in autocommit mode that uses UTF-8.

    The socket stays registered with the event loop between statements, so the connection must be
    closed with ``close``.
    """

    def __init__(self, connection: psycopg.AsyncConnection[Any]) -> None:
        self._connection = connection
        self._pgconn = connection.pgconn
        self._adapters = Transformer(connection)
        self._loop = asyncio.get_running_loop()
        self._watched_fd: int | None = None
        self._results: list[PGresult] = []
        self._response: asyncio.Future[psycopg.Error | None] | None = None

    async def execute(
        self, statement: str | sql.Composed, values: Sequence[object]
    ) -> PGresult:
        """Return the statement's result. If this is cancelled, the connection is closed.

        A cancel request would have to wait for a response from the server, which may be paused.

        Raises:
            psycopg.Error: the server returned an error, or the connection was lost.
        """
        if self._pgconn.status == _BAD:
            raise psycopg.OperationalError("the connection is closed")
        results = self._results = []
        response = self._response = self._loop.create_future()
        try:
            self._send(statement, values)
            failure = await response
        except BaseException:
            await self.close()
            raise
        finally:
            self._response = None
        if failure is not None:
            await self.close()
        for result in results:  # a server that ends the session sends the reason first
            if result.status == _ERROR:
                raise error_from_result(result)
        if failure is not None:
            raise failure
        return results[0]

    def rows_of(self, result: PGresult) -> Sequence[Sequence[Any]]:
        if not (count := result.ntuples):
            return [] if result.nfields else ()
        self._adapters.set_pgresult(result)
        return self._adapters.load_rows(0, count, tuple)

    def _send(self, statement: str | sql.Composed, values: Sequence[object]) -> None:
        pgconn, adapters = self._pgconn, self._adapters
        query = (
            _numbered(statement) if isinstance(statement, str) else statement.as_bytes(adapters)
        )
        if self._watched_fd is None:
            self._watched_fd = pgconn.socket
            self._loop.add_reader(self._watched_fd, self._receive)
        if values:
            parameters = adapters.dump_sequence(values, _AUTO * len(values))
            pgconn.send_query_params(query, parameters, adapters.types, adapters.formats)
        else:
            pgconn.send_query(query)
        if pgconn.flush():
            self._loop.add_writer(self._watched_fd, self._send_rest)

    def _send_rest(self) -> None:
        try:
            if not self._pgconn.flush() and self._watched_fd is not None:
                self._loop.remove_writer(self._watched_fd)
        except psycopg.Error as error:
            self._fail(error)

    def _receive(self) -> None:
        response, pgconn = self._response, self._pgconn
        if response is None or response.done():
            self._unwatch()  # the next statement reads what has arrived
            return
        try:
            pgconn.consume_input()
            while not pgconn.is_busy():
                result = pgconn.get_result()
                if result is None:
                    response.set_result(None)
                    break
                if result.status not in _EXPECTED:
                    raise psycopg.InternalError(f"unexpected result status {result.status}")
                self._results.append(result)
            if pgconn.status == _BAD:
                raise psycopg.OperationalError("the connection is lost")
        except psycopg.Error as error:
            self._fail(error)

    def _fail(self, error: psycopg.Error) -> None:
        self._unwatch()  # libpq may have closed the socket, and its number can be reused
        if self._response is not None and not self._response.done():
            self._response.set_result(error)

    def _unwatch(self) -> None:
        fd, self._watched_fd = self._watched_fd, None
        if fd is not None:
            # Removing one of two callbacks fails if the socket is closed, but removes both.
            with contextlib.suppress(OSError):
                self._loop.remove_writer(fd)
            self._loop.remove_reader(fd)

    async def close(self) -> None:
        """Close the connection without waiting for the server. A running statement fails."""
        self._fail(psycopg.OperationalError("the connection is closed"))
        await self._connection.close()
