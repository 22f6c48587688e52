"""Routes the clients of MySQL or MariaDB servers that an operator manages on Kubernetes."""

from __future__ import annotations

from typing import Final

from splitbrain import Definite, Undetermined
from splitbrain.systems.common.replication import ReplicatedServers, Replication
from splitbrain.systems.common.sql_connection import Connection

_ROLE: Final = """SHOW GLOBAL VARIABLES WHERE variable_name IN ('read_only', 'wsrep_on', 'log_bin',
    'group_replication_group_name', 'rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled')"""


async def enabled_variables(connection: Connection) -> set[str]:
    """Return the variables that describe the server's role, and are neither off nor empty."""
    rows = (await connection.ask(_ROLE)).rows
    return {row[0] for row in rows if row[1] not in ("OFF", "0", "", None)}


class ManagedReplicas(Replication):
    """Connects clients only to writable servers, because a Service can lead to a demoted one."""

    has_replicas = True

    def __init__(self, servers: ReplicatedServers) -> None:
        super().__init__(servers)
        self._servers = servers
        self._has_seen_replica = False

    async def connect_to_node(self, node: str) -> Connection:
        """Search the endpoints for the primary. If all accept writes, a client keeps its own."""
        nodes = {self._servers.address(each): each for each in (node, *self.spec.nodes)}
        errors = []
        for each in nodes.values():
            try:
                return await self._open_writable(each)
            except (Definite, Undetermined) as error:
                errors.append(Definite(error.code, error.detail))
                if not self._has_seen_replica:
                    break
        raise errors[0]

    async def connect_for_reads(self, node: str) -> Connection:
        with self._servers.connecting_to_pod(node):
            return await self._open(node)

    async def _open_writable(self, node: str) -> Connection:
        connection = await self._open(node)
        try:
            if "read_only" not in await enabled_variables(connection):
                return connection
        except BaseException:
            await connection.close()
            raise
        await connection.close()
        self._has_seen_replica = True
        raise Definite("read-only", "the server is read-only; use the primary's Service")
