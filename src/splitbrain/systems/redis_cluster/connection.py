"""Routes a client's commands to the servers of a cluster.

A command is resent only after MOVED or ASK, which a server returns instead of executing it.
redis-py's cluster client is not used, because it also resends commands whose outcome is unknown.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from redis.asyncio import Connection, RedisCluster
from redis.crc import key_slot
from redis.exceptions import ResponseError

from splitbrain import Definite, Undetermined, split_address
from splitbrain.systems.redis.connection import (
    Check,
    Command,
    ReconnectingConnection,
    fallback_retry,
    outcome,
)

TXN_TAG: Final = "{txn}"
"""The hash tag of all keys in transactions. A transaction can use only one slot."""
TXN_SLOT: Final = key_slot(TXN_TAG.encode())
_MAX_REDIRECTIONS: Final = 16


class ClusterConnection(ReconnectingConnection):
    """One client's connections to a cluster, and its own copy of the slot map.

    ``ask`` sends a command to the server that has its key. ``open`` and ``ask_all``, which
    transactions use, go to the server that has ``TXN_SLOT``, and follow no redirections.

    Args:
        connect: connects to the server at an address.
        seeds: the servers from which to load the slot map, in order of preference.
        replicas: whether to use a replica of each slot, preferably the first seed, for reading.
    """

    _retried_codes = frozenset({"no-connection", "connection-lost", "timeout", "no-cluster"})

    def __init__(
        self,
        connect: Callable[[str], Awaitable[Connection]],
        seeds: Sequence[str],
        timeout_s: float,
        *,
        replicas: bool = False,
        retries: bool = False,
    ) -> None:
        super().__init__(self._connect_for_transactions, timeout_s, retries=retries)
        self._connect_to = connect
        self._seeds = list(seeds)
        self._uses_replicas = replicas
        self._servers: dict[str, ReconnectingConnection] = {}
        self._slot_map: list[tuple[range, str]] = []

    def another(self) -> ClusterConnection:
        return ClusterConnection(
            self._connect_to, self._seeds, self._timeout_s, retries=self.retries
        )

    def _retry_policy(self) -> Any:
        return _default_retry()

    async def _ask_once(self, command: Command, check: Check | None) -> Any:
        key = command[3 if command[0] == "EVAL" else 1]
        address = await self._locate(key_slot(key.encode() if isinstance(key, str) else key))
        try:
            reply = await self._follow_redirections(address, command)
        except (Definite, Undetermined):
            self._slot_map = []  # the server may have been replaced
            raise
        if check is not None:
            check(reply)
        return reply

    async def _follow_redirections(self, address: str, command: Command) -> Any:
        commands = [command]
        for _ in range(_MAX_REDIRECTIONS):
            *_, reply = await self.server(address).ask_all(commands)
            if not isinstance(reply, ResponseError):
                return reply
            if reply.status_code == "CLUSTERDOWN":
                self._try_last(address)  # it may be partitioned, and have an old slot map
            if reply.status_code not in ("MOVED", "ASK"):
                break
            address = _resolved(*split_address(str(reply).split()[-1]), via=address)
            if reply.status_code == "ASK":
                commands = [("ASKING",), command]
            else:
                commands, self._slot_map = [command], []
        raise outcome(reply)

    async def _connect_for_transactions(self) -> Connection:
        self._slot_map = []  # a transaction closes its connection after a redirection
        address = await self._locate(TXN_SLOT)
        return await self._open(address)

    async def _locate(self, slot: int) -> str:
        self._slot_map = self._slot_map or await self.load_slot_map()
        for slots, address in self._slot_map:
            if slot in slots:
                return address
        self._slot_map = []
        raise Definite("no-cluster", f"no server has slot {slot}")

    async def load_slot_map(self) -> list[tuple[range, str]]:
        """Return each range of slots with its server, according to the first seed that responds.

        Raises:
            Definite: no seed responds, or the seed is not in cluster mode.
        """
        deadline_s = time.monotonic() + self._timeout_s
        for seed in list(self._seeds):
            try:
                ranges = await self.server(seed).ask("CLUSTER", "SLOTS")
            except (Definite, Undetermined) as error:
                is_standalone = "cluster support disabled" in error.detail
                failure = Definite(
                    "not-a-cluster" if is_standalone else error.code, error.detail
                )
                self._try_last(seed)
                if time.monotonic() > deadline_s:
                    break
            else:
                return [
                    (range(first, last + 1), self._choose(servers, seed))
                    for first, last, *servers in ranges
                ]
        raise failure

    def _choose(self, servers: Sequence[Any], seed: str) -> str:
        """Choose among the primary and the replicas of a shard, and remember them as seeds."""
        addresses = [
            _resolved((host or b"").decode(), port, via=seed) for host, port, *_ in servers
        ]
        self._seeds += [address for address in addresses if address not in self._seeds]
        primary, *replicas = addresses
        return (
            min(replicas, key=self._seeds.index)
            if replicas and self._uses_replicas
            else primary
        )

    def _try_last(self, address: str) -> None:
        self._seeds.sort(key=address.__eq__)

    def server(self, address: str) -> ReconnectingConnection:
        """Return the connection to one server."""
        if address not in self._servers:
            connect = functools.partial(self._open, address)
            self._servers[address] = ReconnectingConnection(connect, self._timeout_s)
        return self._servers[address]

    async def _open(self, address: str) -> Connection:
        connection = await self._connect_to(address)
        if self._uses_replicas:
            await connection.send_command("READONLY")
            await connection.read_response()
        return connection

    async def close(self) -> None:
        await super().close()
        for connection in list(self._servers.values()):
            await connection.close()


def _resolved(host: str, port: int, *, via: str) -> str:
    """Return an announced address. An empty host means that of the server that announced it.

    >>> _resolved("", 6380, via="cache:6379"), _resolved("10.0.0.2", 6380, via="cache:6379")
    ('cache:6380', '10.0.0.2:6380')
    """
    return f"{host or split_address(via)[0]}:{port}"


@functools.cache
def _default_retry() -> Any:
    """Return the retry policy that applications get from ``RedisCluster``. This does not connect."""
    return RedisCluster("localhost").retry or fallback_retry()
