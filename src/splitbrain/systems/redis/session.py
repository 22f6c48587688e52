"""The vocabulary ``kv``: each operation is one command."""

from __future__ import annotations

from typing import Any, Final

from splitbrain.errors import Definite
from splitbrain.systems.redis.connection import Line
from splitbrain.systems.sessions import decoded, encoded

_ABSENT: Final = b""
"""Stands for an absent key in the script's arguments; no value is empty."""

_CAS: Final = """
local seen = redis.call('GET', KEYS[1])
if (seen or '') ~= ARGV[1] then return {seen} end
if ARGV[2] == '' then return redis.pcall('DEL', KEYS[1]) end
return redis.pcall('SET', KEYS[1], ARGV[2])
"""
"""A script is atomic.

WATCH, GET, MULTI and EXEC would need two round trips, and would fail after each write of another
client in between, even if it wrote the same value.
"""


class KvSession:
    """See ``contracts.workload.Kv``.

    Args:
        line: to the primary.
        reads: to the server that is read from, if it is another.
    """

    def __init__(self, line: Line, reads: Line | None = None) -> None:
        self._line = line
        self._reads = reads or line

    async def get(self, key: str) -> Any:
        return decoded(await self._reads.ask("GET", key), key)

    async def put(self, key: str, value: Any) -> None:
        await self._line.ask("SET", key, encoded(value))

    async def delete(self, key: str) -> None:
        await self._line.ask("DEL", key)

    async def cas(self, key: str, old: Any, new: Any) -> None:
        arguments = (_ABSENT if value is None else encoded(value) for value in (old, new))
        answer = await self._line.ask("EVAL", _CAS, "1", key, *arguments)
        if isinstance(answer, list):
            raise Definite("cas-mismatch", observed=decoded(answer[0], key))

    async def close(self) -> None:
        await self._line.close()
        await self._reads.close()
