"""Routes clients to the servers that should serve them, as a proxy such as MySQL Router does."""

from __future__ import annotations

from collections.abc import Callable

from splitbrain import Undetermined
from splitbrain.systems.common.sql_connection import Answer, Connection


class Routed:
    """A connection that is cut when its route changes. Implements ``sql.session.Connection``.

    Args:
        is_current: returns whether the server should still serve this client. Once it has returned
            False, no further result is passed on.
    """

    def __init__(self, inner: Connection, is_current: Callable[[], bool]) -> None:
        self._inner = inner
        self._is_current = is_current

    @property
    def closed(self) -> bool:
        return self._inner.closed or not self._is_current()

    async def ask(self, statement: str, *values: object) -> Answer:
        await self.confirm()
        try:
            return await self._inner.ask(statement, *values)
        finally:
            await self.confirm()

    async def commit(self) -> None:
        await self.ask("COMMIT")

    async def confirm(self) -> None:
        if not self._is_current():
            raise Undetermined("rerouted", "the server's role changed during the session")

    async def close(self) -> None:
        await self._inner.close()
