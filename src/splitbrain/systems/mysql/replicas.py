"""A primary, and replicas that read its binary log; there is no failover."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.errors import Definite, HostError, Undetermined
from splitbrain.systems.mysql.endpoints import Server
from splitbrain.systems.program import ProgramSystem
from splitbrain.systems.sql.connection import Connection
from splitbrain.systems.sql.replicated import Replicated
from splitbrain.systems.sql.table import Dialect

_POLL_S: Final = 0.1
_NET_TIMEOUT_S: Final = 2
"""``slave_net_timeout``: the default of a minute is longer than a test."""
_FOLLOW: Final = (
    "CHANGE MASTER TO MASTER_HOST=%s, MASTER_PORT=%s, MASTER_USER=%s, MASTER_PASSWORD=%s, "
    "MASTER_USE_GTID=slave_pos, MASTER_CONNECT_RETRY=1"
)
_REPLICA_COUNT: Final = (
    "SELECT variable_value FROM information_schema.global_status "
    "WHERE variable_name = 'slaves_connected'"
)


def replica_settings(number: int, *, semi_synchronous: bool) -> Sequence[str]:
    """The settings of a server by its number; 0 is the primary."""
    role = "slave" if number else "master"
    return (
        f"--server-id={number + 1}",
        "--log-bin=binlog",
        "--binlog-format=ROW",
        f"--slave-net-timeout={_NET_TIMEOUT_S}",
        *([f"--rpl-semi-sync-{role}-enabled=ON"] if semi_synchronous else []),
    )


class Replicas(Replicated):
    """The first node's server is the primary.

    Args:
        system: what runs.
        spec: the test.
        testbed: its nodes.
        dialect: of their servers.
        connect: opens a connection with a node's own server.
        server: the login for an address.
    """

    def __init__(
        self,
        system: ProgramSystem,
        spec: TestSpec,
        testbed: Testbed,
        dialect: Dialect,
        connect: Callable[[str], Awaitable[Connection]],
        server: Callable[[str], Server],
    ) -> None:
        self._leader = spec.nodes[0]
        self._open = connect
        self._server = server
        super().__init__(system, spec, testbed, dialect, lambda _: connect(self._leader))

    async def _connect_to_node(self, node: str) -> Connection:
        return await self._open(node)

    async def ready(self) -> None:
        """Start replication, and wait until all replicas have the test's table."""
        replicas = [node for node in self._testbed.nodes if node != self._leader]
        await asyncio.gather(*map(self._follow, replicas))
        leader = await self._await_connection(self._leader)
        try:
            # Without replicas a semi-synchronous primary would block the first client.
            while (await leader.ask(_REPLICA_COUNT)).rows != [(str(len(replicas)),)]:
                self.raise_crash()
                await asyncio.sleep(_POLL_S)
        finally:
            await leader.close()
        await super().ready()
        await self._await_table()

    async def _follow(self, node: str) -> None:
        connection = await self._await_connection(node)
        leader = self._server(self._testbed.links(node)[self._leader])
        try:
            await connection.ask(
                _FOLLOW, leader.host, leader.port, leader.user, leader.password
            )
            await connection.ask("START SLAVE")
        except (Definite, Undetermined) as error:
            raise HostError(f"{node} does not follow {self._leader}: {error.detail}") from None
        finally:
            await connection.close()

    async def _await_connection(self, node: str) -> Connection:
        """Connect to a server, which may still be starting."""
        while True:
            try:
                return await self._open(node)
            except Definite:
                self.raise_crash()
                await asyncio.sleep(_POLL_S)

    async def primaries(self) -> Sequence[str]:
        return [self._leader]
