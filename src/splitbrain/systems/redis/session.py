"""The vocabularies ``kv`` and ``txn`` for Redis."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, TypeVar

from redis.asyncio import Connection
from redis.exceptions import ResponseError

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import Body, TxnOptions
from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.redis.connection import Command, Line, outcome
from splitbrain.systems.sessions import (
    OptimisticTxn,
    WithoutTimestamps,
    decoded,
    encoded,
    pairs_of,
)

T = TypeVar("T")

_KEY_INDEX: Final = "names"
"""The key of a sorted set with the names of all keys, for scans: Redis does not order its keys."""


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
    """See ``contracts.workload.Kv``.  Each operation is one command.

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


class TxnSession(WithoutTimestamps):
    """See ``contracts.workload.Transactions``.

    A transaction watches the keys that it reads, and buffers its writes.  EXEC applies the writes
    atomically, and only if no key that was read has changed.  So the transaction takes effect at
    that moment, even if it only reads.  Without EXEC it has certainly failed.

    Args:
        line: to the primary.
        reads: to the server for read-only transactions that may read old values.
        prefix: before each key.
    """

    system = "Redis"

    def __init__(self, line: Line, reads: Line | None = None, prefix: str = "") -> None:
        self._line = line
        self._reads = reads or line
        self._prefix = prefix

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run one transaction, which is optimistic in every mode."""
        if options.version:
            raise Definite("not-supported", "Redis has no reads as of an older version")
        on_replica = options.reads_only and options.read_from == "eventual"
        line = self._reads if on_replica else self._line
        txn = _Txn(line, await line.open(), self._prefix)
        try:
            result = await body(txn)
        except Undetermined as error:
            raise Definite(error.code, error.detail) from error
        except BaseException:
            await line.close()  # which ends the watch
            raise
        await txn.commit()
        return result

    async def close(self) -> None:
        await self._line.close()
        await self._reads.close()


class _Txn(OptimisticTxn):
    """Watches the keys that it reads."""

    def __init__(self, line: Line, connection: Connection, prefix: str) -> None:
        super().__init__()
        self._line = line
        self._connection = connection
        self._prefix = prefix

    async def read(self, key: str) -> Any:
        (value,) = await self._watch_and_read([key], "GET", self._prefix + key)
        return decoded(value, key)

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        bounds = (f"[{start}" if start else "-", f"({end}" if end else "+")
        index = self._prefix + _KEY_INDEX
        (members,) = await self._watch_and_read([_KEY_INDEX], "ZRANGEBYLEX", index, *bounds)
        keys = [name.decode() for name in members]
        values = {}
        if keys:
            stored_keys = (self._prefix + key for key in keys)
            (stored_values,) = await self._watch_and_read(keys, "MGET", *stored_keys)
            values = {
                key: decoded(value, key) for key, value in zip(keys, stored_values, strict=True)
            }
        return pairs_of({**values, **self.changes_in(start, end)}, limit)

    async def commit(self) -> None:
        """Apply the writes.

        Raises:
            Definite: none was done.
            Undetermined: the outcome is unknown.
        """
        await self._begin()
        writes = [
            command
            for key, value in self.changes.items()
            for command in self._write(key, value)
        ]
        *queue_replies, results = await self._ask(*writes, ("EXEC",))
        if results is None:
            raise Definite("write-conflict", "a key that was read has changed")
        refusals = [reply for reply in queue_replies if isinstance(reply, ResponseError)]
        if isinstance(results, ResponseError):
            await self._line.close()  # which discards the queued commands
            error = outcome(results)
            if refusals and isinstance(error, Definite):  # they have the reason
                raise Definite("refused", str(outcome(refusals[0])))
            raise error
        refusals += [result for result in results if isinstance(result, ResponseError)]
        if refusals:
            raise Undetermined("partly-done", str(refusals[0]))

    async def _begin(self) -> None:
        """Wait for the reply to MULTI: if it is refused, writes would be executed at once.

        Raises:
            Definite: it was refused, so nothing was written.
        """
        try:
            (reply,) = await self._ask(("MULTI",))
        except Undetermined as error:
            raise Definite(error.code, error.detail) from None
        if isinstance(reply, ResponseError):
            await self._line.close()
            refusal = outcome(reply)
            raise Definite(refusal.code, refusal.detail)

    def _write(self, key: str, value: Any) -> Sequence[Command]:
        index = self._prefix + _KEY_INDEX
        if value is None:
            return ("DEL", self._prefix + key), ("ZREM", index, key)
        return ("SET", self._prefix + key, encoded(value)), ("ZADD", index, "0", key)

    async def _watch_and_read(self, keys: Sequence[str], *read_command: str) -> Sequence[Any]:
        """Watch these keys, and return the reply to ``read_command``."""
        watch = ("WATCH", *(self._prefix + key for key in keys))
        replies = await self._ask(watch, read_command)
        for reply in replies:
            if isinstance(reply, ResponseError):
                await self._line.close()  # so that nothing is committed without the watch
                raise outcome(reply)
        return replies[1:]

    async def _ask(self, *commands: Command) -> Sequence[Any]:
        return await self._line.ask_all(commands, on=self._connection)
