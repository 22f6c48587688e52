"""The vocabulary ``kv`` over one connection: each operation is one statement, never repeated."""

from __future__ import annotations

from typing import Any

from splitbrain.errors import Definite
from splitbrain.systems.sessions import decoded
from splitbrain.systems.sql.connection import Connection
from splitbrain.systems.sql.table import Table, text_of


class KvSession:
    """See ``contracts.workload.Kv``."""

    def __init__(self, connection: Connection, table: Table) -> None:
        self._connection = connection
        self._table = table

    async def get(self, key: str) -> Any:
        rows = (await self._connection.ask(self._table.get, key)).rows
        await self._connection.confirm()
        return decoded(rows[0][0], key) if rows else None

    async def put(self, key: str, value: Any) -> None:
        await self._connection.ask(self._table.put, key, text_of(value))

    async def delete(self, key: str) -> None:
        if not (await self._connection.ask(self._table.delete, key)).met:
            await self._connection.confirm()

    async def cas(self, key: str, old: Any, new: Any) -> None:
        """One statement, which does not return the current value."""
        if not await self._compare_and_swap(key, old, new):
            await self._connection.confirm()
            raise Definite("cas-mismatch")

    async def _compare_and_swap(self, key: str, old: Any, new: Any) -> bool:
        if old is None:
            try:
                await self._connection.ask(self._table.add, key, text_of(new))
            except Definite as refusal:
                if refusal.code != "already-exists":
                    raise
                return False
            return True
        if new is None:
            answer = await self._connection.ask(self._table.remove, key, text_of(old))
        else:
            answer = await self._connection.ask(
                self._table.swap, text_of(new), key, text_of(old)
            )
        return answer.met == 1

    async def close(self) -> None:
        await self._connection.close()
