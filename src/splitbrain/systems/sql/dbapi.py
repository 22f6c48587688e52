"""Adapts a blocking PEP 249 connection to the interface of the SQL sessions.

A statement that was sent fails definitely only if the system's ``classify_error`` recognizes the
error. After a timeout or any other error, its outcome is unknown, and the connection is not used
again. A driver that reconnected silently would run the rest of a transaction outside of it.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable, Mapping
from typing import Any, Final

from splitbrain.contracts.clients import proxied
from splitbrain.errors import Definite, Undetermined, mistake_in
from splitbrain.systems.clients import session_of
from splitbrain.systems.common.sql_connection import Answer

PLACEHOLDERS: Final[Mapping[str, Callable[[int], str]]] = {
    "format": lambda _: "%s",
    "pyformat": lambda _: "%s",
    "qmark": lambda _: "?",
    "numeric": lambda number: f":{number}",
    "named": lambda number: f":{number}",
}


class _BlockingConnection:
    """Wraps a blocking PEP 249 connection."""

    def __init__(self, system: Any, address: str, timeout_s: float) -> None:
        self._system = system
        self._placeholder = PLACEHOLDERS[system.paramstyle]
        self._inner = system.connect(address, timeout_s)

    def execute(self, statement: str, values: tuple[object, ...]) -> Answer:
        first, *parts = statement.split("%s") if values else (statement,)
        text = first + "".join(
            f"{self._placeholder(position)}{part}" for position, part in enumerate(parts, 1)
        )
        cursor = self._inner.cursor()
        if values:
            cursor.execute(text, values)
        else:
            cursor.execute(text)
        return Answer(cursor.fetchall() if cursor.description else (), cursor.rowcount)

    def close(self) -> None:
        self._inner.close()


class DbApiConnection:
    """Implements ``common.sql_connection.Connection`` for a PEP 249 driver."""

    def __init__(self, system: Any, inner: Any, timeout_s: float) -> None:
        self._system = system
        self._inner = inner
        self._timeout_s = timeout_s
        self.closed = False

    @classmethod
    async def open(cls, system: Any, address: str, timeout_s: float) -> DbApiConnection:
        """Connect in a new thread.

        Raises:
            Definite: the connection failed.
        """
        address = await proxied(address)
        connect = functools.partial(_BlockingConnection, system, address, timeout_s)
        try:
            return cls(system, await session_of(connect), timeout_s)
        except Exception as error:
            if mistake_in(error):
                raise
            raise Definite("no-connection", _error_text(error)) from error

    async def ask(self, statement: str, *values: object) -> Answer:
        """Execute one statement. After a timeout, the driver's call continues in its thread."""
        if self.closed:  # prevent the driver from reconnecting silently
            raise Definite(
                "no-connection",
                "the statement was not sent, because the connection was already lost",
            )
        try:
            async with asyncio.timeout(self._timeout_s):
                answer: Answer = await self._inner.execute(statement, values)
        except TimeoutError:
            self.closed = True
            raise Undetermined("timeout", f"no response within {self._timeout_s:g} s") from None
        except Exception as error:
            code = self._system.classify_error(error)
            if code:
                raise Definite(code, _error_text(error)) from error
            self.closed = True
            raise Undetermined("no-answer", _error_text(error)) from error
        return answer

    async def commit(self) -> None:
        await self.ask("COMMIT")

    async def confirm(self) -> None:
        """Do nothing, because the single primary is never replaced."""

    async def close(self) -> None:
        self.closed = True
        with contextlib.suppress(Exception):
            async with asyncio.timeout(self._timeout_s):
                await self._inner.close()


def _error_text(error: Exception) -> str:
    return " ".join(f"{type(error).__name__}: {error}".split())
