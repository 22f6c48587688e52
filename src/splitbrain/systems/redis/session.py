"""The ``kv``, ``txn`` and ``lock`` sessions for Redis."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Sequence
from typing import Any, Final, TypeVar

from redis.asyncio import Connection
from redis.exceptions import ResponseError

from splitbrain import (
    Definite,
    Footprint,
    TxnOptions,
    Undetermined,
    decode_value,
    encode_value,
    end_tasks,
)
from splitbrain.systems.common.sessions import Body, OptimisticTxn, WithoutTimestamps, pairs_of
from splitbrain.systems.redis.connection import Command, ReconnectingConnection, outcome

T = TypeVar("T")

_KEY_INDEX: Final = "names"
"""The key of a sorted set of all key names. Scans need it, because Redis does not order its keys."""


_ABSENT: Final = b""
"""Represents an absent key in the script's arguments. An encoded value is never empty."""
_CAS: Final = """
local current = redis.call('GET', KEYS[1])
if (current or '') ~= ARGV[1] then return {current} end
if ARGV[2] == '' then return redis.pcall('DEL', KEYS[1]) end
return redis.pcall('SET', KEYS[1], ARGV[2])
"""
"""Compare-and-swap as a script, which Redis runs atomically.

WATCH, GET, MULTI and EXEC would need two round trips, and would fail after any concurrent write,
even one of the same value.
"""
_RELEASE: Final = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.pcall('DEL', KEYS[1])
"""
_EXTEND: Final = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.pcall('PEXPIRE', KEYS[1], ARGV[2])
"""
_RENEWALS_PER_LEASE: Final = 3
"""How many times a lock is extended within its time to live."""


class KvSession:
    """Implements ``contracts.workload.Kv``. Each operation is one command.

    Args:
        line: the connection to the primary.
        reads: the connection for reads, if they go to another server.
    """

    def __init__(
        self, line: ReconnectingConnection, reads: ReconnectingConnection | None = None
    ) -> None:
        self._primary = line
        self._reads = reads or line

    async def get(self, key: str) -> Any:
        return decode_value(await self._reads.ask("GET", key), key)

    async def put(self, key: str, value: Any) -> None:
        await self._primary.ask("SET", key, encode_value(value))

    async def delete(self, key: str) -> None:
        await self._primary.ask("DEL", key)

    async def cas(self, key: str, old: Any, new: Any) -> None:
        arguments = (_ABSENT if value is None else encode_value(value) for value in (old, new))

        def check(reply: Any) -> None:
            if isinstance(reply, list):
                raise Definite("cas-mismatch", observed=decode_value(reply[0], key))

        await self._primary.ask("EVAL", _CAS, "1", key, *arguments, check=check)

    async def close(self) -> None:
        await self._primary.close()
        await self._reads.close()


class LockSession:
    """Implements ``contracts.workload.Locks`` with the single-instance lock that Redis documents.

    ``SET name token NX PX`` acquires a lock, and a script deletes the key only if it still contains
    the token. The session extends the time to live while it holds the lock, so the lock does not
    expire merely because its release is issued late.

    Args:
        connection: the connection to the primary.
        renewals: a second connection to the primary, on which locks are extended.
        lease_s: how long a lock outlives its last renewal.
    """

    def __init__(
        self,
        connection: ReconnectingConnection,
        renewals: ReconnectingConnection,
        *,
        lease_s: int,
    ) -> None:
        self._connection = connection
        self._renewals = renewals
        self._lease_s = lease_s
        self._lease_ms = str(1000 * lease_s)
        self._tokens: dict[str, str] = {}
        self._renewer: asyncio.Task[None] | None = None

    async def acquire(self, key: str) -> None:
        token = secrets.token_hex(16)

        def check(reply: Any) -> None:
            if reply is None:
                raise Definite("lock-held")

        await self._connection.ask("SET", key, token, "NX", "PX", self._lease_ms, check=check)
        self._tokens[key] = token
        self._renewer = self._renewer or asyncio.create_task(self._renew())

    async def release(self, key: str) -> None:
        """Release the lock. After an error, the session still holds the lock and extends it."""
        if key not in self._tokens:
            raise Definite("not-held")
        token = self._tokens[key]

        def check(deleted_count: int) -> None:
            del self._tokens[key]
            if not deleted_count:
                raise Definite(
                    "not-held", "cannot release the lock, because it has already expired"
                )

        await self._connection.ask("EVAL", _RELEASE, "1", key, token, check=check)

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._lease_s / _RENEWALS_PER_LEASE)
            for key, token in list(self._tokens.items()):
                with contextlib.suppress(
                    Definite, Undetermined
                ):  # the next renewal may succeed
                    await self._renewals.ask("EVAL", _EXTEND, "1", key, token, self._lease_ms)

    async def close(self) -> None:
        """Abandon the locks until they expire, like a client that crashes."""
        await end_tasks([self._renewer] if self._renewer else [])
        await self._connection.close()
        await self._renewals.close()


class TxnSession(WithoutTimestamps):
    """Implements ``contracts.workload.Transactions``.

    A transaction watches the keys that it reads, and buffers its writes. EXEC applies the writes
    atomically, and only if none of the watched keys has changed. The transaction therefore takes
    effect at EXEC, even if it is read-only. If EXEC was not sent, the transaction has certainly
    failed.

    Args:
        line: the connection to the primary.
        reads: the connection for read-only transactions that may read stale values.
        prefix: prepended to every key.
    """

    system = "Redis"

    def __init__(
        self,
        line: ReconnectingConnection,
        reads: ReconnectingConnection | None = None,
        prefix: str = "",
    ) -> None:
        self._primary = line
        self._reads = reads or line
        self._prefix = prefix

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run one transaction. It is optimistic regardless of ``options.mode``."""
        if options.version:
            raise Definite("not-supported", "Redis does not support reads at an older version")
        on_replica = options.reads_only and options.read_from == "eventual"
        client = self._reads if on_replica else self._primary
        txn = _Txn(client, await client.open(), self._prefix)
        try:
            result = await body(txn)
        except Undetermined as error:
            raise Definite(error.code, error.detail) from error
        except BaseException:
            await client.close()  # clears the watched keys
            raise
        await txn.commit()
        return result

    async def close(self) -> None:
        await self._primary.close()
        await self._reads.close()


class _Txn(OptimisticTxn):
    """A transaction that watches the keys that it reads."""

    def __init__(
        self, client: ReconnectingConnection, connection: Connection, prefix: str
    ) -> None:
        super().__init__()
        self._client = client
        self._connection = connection
        self._prefix = prefix

    async def read(self, key: str) -> Any:
        (value,) = await self._watch_and_read([key], "GET", self._prefix + key)
        return decode_value(value, key)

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
                key: decode_value(value, key)
                for key, value in zip(keys, stored_values, strict=True)
            }
        return pairs_of({**values, **self.changes_in(start, end)}, limit)

    async def commit(self) -> None:
        """Apply the writes.

        Raises:
            Definite: no write was applied.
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
            raise Definite(
                "write-conflict",
                "the transaction was aborted, because a key that it had read was modified "
                "before the commit",
            )
        rejections = [reply for reply in queue_replies if isinstance(reply, ResponseError)]
        if isinstance(results, ResponseError):
            await self._client.close()  # discards the queued commands
            error = outcome(results)
            if rejections and isinstance(error, Definite):  # these contain the reason
                raise Definite("refused", str(outcome(rejections[0])))
            raise error
        rejections += [result for result in results if isinstance(result, ResponseError)]
        if rejections:
            raise Undetermined("partly-done", str(rejections[0]))

    async def _begin(self) -> None:
        """Send MULTI and wait for its reply. If it failed, later writes would run immediately.

        Raises:
            Definite: MULTI failed, so nothing was written.
        """
        try:
            (reply,) = await self._ask(("MULTI",))
        except Undetermined as error:
            raise Definite(error.code, error.detail) from None
        if isinstance(reply, ResponseError):
            await self._client.close()
            rejection = outcome(reply)
            raise Definite(rejection.code, rejection.detail)

    def _write(self, key: str, value: Any) -> Sequence[Command]:
        index = self._prefix + _KEY_INDEX
        if value is None:
            return ("DEL", self._prefix + key), ("ZREM", index, key)
        return ("SET", self._prefix + key, encode_value(value)), ("ZADD", index, "0", key)

    async def _watch_and_read(self, keys: Sequence[str], *read_command: str) -> Sequence[Any]:
        """Watch these keys, and return the reply to ``read_command``."""
        watch = ("WATCH", *(self._prefix + key for key in keys))
        replies = await self._ask(watch, read_command)
        for reply in replies:
            if isinstance(reply, ResponseError):
                await self._client.close()  # so that nothing is committed without the watch
                raise outcome(reply)
        return replies[1:]

    async def _ask(self, *commands: Command) -> Sequence[Any]:
        return await self._client.ask_all(commands, on=self._connection)
