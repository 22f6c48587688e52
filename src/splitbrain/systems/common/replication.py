"""The deployment of SQL servers whose kind of replication depends on the test."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain import SqlDeployment
from splitbrain.systems.common.options import reads_own_node
from splitbrain.systems.common.pods import ROLE_TIMEOUT_S, has_existing_replicas
from splitbrain.systems.common.sql_connection import Connection


class Replication:
    """Sets up one kind of replication, and routes the clients. The default is a single server.

    Attributes:
        has_replicas: whether clients write to a primary, and may read from their own node.
    """

    has_replicas = False

    def __init__(self, servers: ReplicatedServers) -> None:
        self.spec = servers.spec
        self.testbed = servers.testbed
        self.wait_until = servers.wait_until
        self._open = servers.open

    async def ready(self) -> None:
        """Start the replication, and wait until all servers take part."""

    async def connect_to_node(self, node: str) -> Connection:
        return await self._open(node)

    async def connect_to_primary(self, node: str) -> Connection:
        return await self.connect_to_node(node)

    async def connect_for_reads(self, node: str) -> Connection:
        return await self.connect_to_node(node)

    async def leaders(self) -> Sequence[str]:
        return self.spec.nodes if len(self.spec.nodes) == 1 else ()

    async def switch_over(self, to: str) -> None:
        raise NotImplementedError

    def keep_primary(self) -> None:
        """See ``LaggingReplicas``."""

    async def close(self) -> None:
        """Stop supervising the servers."""


class ReplicatedServers(SqlDeployment):
    routes_connections = True

    def __init__(self) -> None:
        self.__monitors: dict[str, Connection] = {}
        if has_existing_replicas(self.spec):
            self.replication = self.replication_of_pods()
        elif len(self.spec.nodes) > 1 and not self.spec.has_endpoints:
            self.replication = self.replicate()
        else:
            self.replication = Replication(self)
        self.reads_replicas = self.replication.has_replicas and reads_own_node(self.spec)

    def replicate(self) -> Replication:
        raise NotImplementedError

    def replication_of_pods(self) -> Replication:
        return Replication(self)

    async def term_at(self, connection: Connection) -> int:
        """Return 0 unless the server is a primary. See ``PodRoles``."""
        return 0

    async def term_of_pod(self, node: str) -> int:
        if node not in self.__monitors:
            self.__monitors[node] = await self.open(node, ROLE_TIMEOUT_S)
        try:
            return await self.term_at(self.__monitors[node])
        except BaseException:
            await self.__monitors.pop(node).close()
            raise

    async def open(self, node: str, timeout_s: float = 0) -> Connection:
        """Connect to a node's server, whatever its role. The default timeout is the clients'."""
        raise NotImplementedError

    async def wait_ready(self) -> None:
        await self.replication.ready()

    async def connect(self, node: str) -> Connection:
        return await self.replication.connect_to_node(node)

    async def connect_for_writes(self, node: str) -> Connection:
        return await self.replication.connect_to_primary(node)

    async def connect_for_reads(self, node: str) -> Connection:
        return await self.replication.connect_for_reads(node)

    async def leaders(self) -> Sequence[str]:
        return await self.replication.leaders()

    def keep_primary(self) -> None:
        self.replication.keep_primary()

    async def table_node(self) -> str:
        return next(iter(await self.leaders()), self.spec.nodes[0])

    async def close(self) -> None:
        for connection in self.__monitors.values():
            await connection.close()
        await self.replication.close()
