"""How clients find the primary: by asking the sentinels, as Redis's documentation requires."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from redis.asyncio import Connection
from redis.asyncio.sentinel import Sentinel
from redis.exceptions import ConnectionError as NoConnection
from redis.exceptions import RedisError

from splitbrain.systems.redis.line import connected
from splitbrain.systems.redis.node import PRIMARY

_POLL_S: Final = 0.25
_SENTINEL_TIMEOUT_S: Final = 0.5
"""After this time without an answer the next sentinel is asked."""


class Guide:
    """Finds the primary for the clients of one node, whose own sentinel is asked first.

    Most client libraries subscribe to a sentinel, and leave the old primary after a failover even if it
    still answers.  Here the sentinel is polled a few times a second instead.

    Args:
        sentinels: host:port of each, in the order in which they are asked.
        servers: for each address that sentinels return the one at which clients reach the server.
        password: of all of them.
    """

    def __init__(
        self, sentinels: Sequence[str], servers: Mapping[str, str], password: str
    ) -> None:
        self._sentinels = sentinels
        self._servers = servers
        self._password = password
        self._leader = ""

    async def open(self) -> Connection:
        """Connect to the primary, and check its role.

        Raises:
            RedisError: no sentinel knows the primary, or the server is a replica.
        """
        address = await self._ask(self._sentinels)
        connection = await connected(address, password=self._password)
        await connection.send_command("ROLE")
        if (await connection.read_response())[0] != b"master":
            await connection.disconnect(nowait=True)
            raise NoConnection(f"{address} is no longer the primary")
        self._leader = address
        return connection

    def holds(self, connection: Connection) -> bool:
        """Whether a connection is still with the primary, according to the sentinels."""
        return self._leader == f"{connection.host}:{connection.port}"

    async def listen(self) -> None:
        """Poll the node's own sentinel, until cancelled."""
        while True:
            await asyncio.sleep(_POLL_S)
            try:
                self._leader = await self._ask(self._sentinels[:1])
            except RedisError:
                continue

    async def _ask(self, sentinels: Sequence[str]) -> str:
        addresses = (address.rpartition(":") for address in sentinels)
        client = Sentinel(
            [(host, int(port)) for host, _, port in addresses],
            sentinel_kwargs={
                "password": self._password,
                "protocol": 2,
                "socket_timeout": _SENTINEL_TIMEOUT_S,
                "socket_connect_timeout": _SENTINEL_TIMEOUT_S,
            },
        )
        try:
            host, port = await client.discover_master(PRIMARY)
        finally:
            await client.aclose()
        return self._servers[f"{host}:{port}"]
