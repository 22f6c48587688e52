"""Routes the clients of PostgreSQL servers that an operator or Patroni manages on Kubernetes."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from psycopg.conninfo import make_conninfo

from splitbrain import Definite, Undetermined
from splitbrain.systems.common.replication import ReplicatedServers, Replication
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.postgres.session import Connection

_RETRY_S: Final = 0.25
_NO_RESPONSE: Final = ("timeout", "connection-lost", "interrupted")


class ManagedStandbys(Replication):
    """Connects clients only to primaries, and confirms their reads through the standbys.

    During a failover, a Service can lead to a deposed primary, or to one that is already a standby.
    """

    has_replicas = True

    def __init__(self, servers: ReplicatedServers) -> None:
        super().__init__(servers)
        self._servers = servers
        self._confirms: bool | None = None

    async def connect_to_node(self, node: str) -> Connection:
        if self._confirms is None:
            self._confirms = await self._can_confirm(node)
        return await self._open_primary(node, confirms=self._confirms)

    async def connect_for_reads(self, node: str) -> Connection:
        server = make_conninfo(self._servers.address(node), target_session_attrs="any")
        with self._servers.connecting_to_pod(node):
            return await Connection.open(server, self._servers.timeout_s)

    async def _open_primary(self, node: str, *, confirms: bool) -> Connection:
        """Keep trying briefly, because a Service chooses a pod for each connection."""
        deadline_s = time.monotonic() + self._servers.timeout_s
        while True:
            try:
                return await self._try_endpoints(node, confirms=confirms)
            except Definite as error:
                if error.code == "no-login" or time.monotonic() > deadline_s:
                    raise
            await asyncio.sleep(_RETRY_S)

    async def _try_endpoints(self, node: str, *, confirms: bool) -> Connection:
        """Prefer the client's own endpoint, so that both of two primaries would get clients."""
        errors = []
        for url in dict.fromkeys(map(self._servers.address, (node, *self.spec.nodes))):
            server = make_conninfo(url, target_session_attrs="read-write")
            try:
                return await Connection.open(server, self._servers.timeout_s, confirms=confirms)
            except Definite as error:
                errors.append(error)
        raise errors[0]

    async def _can_confirm(self, node: str) -> bool:
        """Try a confirmation without committing it. Compatible databases may not support it."""
        async with closing(await self._open_primary(node, confirms=True)) as connection:
            try:
                await connection.ask("BEGIN")
                await connection.confirm()
                await connection.ask("ROLLBACK")
            except (Definite, Undetermined) as error:
                if error.code in _NO_RESPONSE:
                    raise Definite("no-connection", error.detail) from error
                return False
        return True
