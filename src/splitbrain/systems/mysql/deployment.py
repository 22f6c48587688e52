"""MariaDB servers, or existing MySQL-compatible ones, during a run."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from splitbrain import QUERY_TIMEOUT_S, Dialect, Links, Setting
from splitbrain.systems.common.options import require_own_single_server
from splitbrain.systems.common.pods import has_existing_replicas
from splitbrain.systems.common.replicas import LaggingReplicas
from splitbrain.systems.common.replication import ReplicatedServers, Replication
from splitbrain.systems.common.saved_states import SavedStates
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.mysql import variables
from splitbrain.systems.mysql.endpoints import MysqlServer, servers_by_url
from splitbrain.systems.mysql.pods import ManagedReplicas, enabled_variables
from splitbrain.systems.mysql.replication import FixedPrimary, Galera

if TYPE_CHECKING:
    from splitbrain.systems.common import sql_connection
    from splitbrain.systems.mysql.session import Connection


class MySqlDeployment(ReplicatedServers, SavedStates, LaggingReplicas):
    @cached_property
    def _existing(self) -> Mapping[str, tuple[str, MysqlServer]]:
        """The address and the credentials of each node's server in ``--endpoints``."""
        servers = servers_by_url(self.spec)
        return {node: servers[self.address(node)] for node in self.spec.nodes if servers}

    def describe_server(self, node: str) -> str:
        if not self._existing:
            return self.address(node)
        address, _ = self._existing[node]
        return address

    def dialect(self) -> Dialect:
        from splitbrain.systems.mysql.session import IN_DATABASE

        has_database = any(server.database for _, server in self._existing.values())
        return IN_DATABASE if has_database else super().dialect()

    async def open(self, node: str, timeout_s: float = 0) -> Connection:
        from splitbrain.systems.mysql.session import Connection

        if self._existing:
            _, server = self._existing[node]
        else:
            server = self.system.credentials(self.address(node))
        return await Connection.open(server, timeout_s or self.timeout_s)

    def replicate(self) -> Replication:
        if self.system.replication(self.spec) == "galera":
            return Galera(self)
        return FixedPrimary(self, self.system.credentials)

    def replication_of_pods(self) -> Replication:
        return ManagedReplicas(self)

    async def term_at(self, connection: sql_connection.Connection) -> int:
        return 0 if {"read_only", "wsrep_on"} & await enabled_variables(connection) else 1

    async def server_settings(self) -> Mapping[str, str]:
        settings = dict(await super().server_settings())
        if has_existing_replicas(self.spec):
            async with closing(await self.connect(self.spec.nodes[0])) as connection:
                if await enabled_variables(connection) == {"log_bin"}:
                    settings["replication"] = "asynchronous"
        return settings

    async def create_namespace(self) -> None:
        await super().create_namespace()
        if self.system.replication(self.spec):
            await self.wait_until(self._is_replicated)

    async def _is_replicated(self) -> bool:
        await self.await_replication()
        return True

    def save_state(self) -> Callable[[], None]:
        from splitbrain.systems.mysql.saved_data import SavedDatabases

        require_own_single_server(self.spec)
        server = self.system.credentials(self.address(self.spec.nodes[0]))
        saved = SavedDatabases(server)
        saved.save()
        return saved.restore

    @contextlib.asynccontextmanager
    async def holding_replication(self, replica: str) -> AsyncIterator[None]:
        async with closing(await self.open(replica, QUERY_TIMEOUT_S)) as connection:
            await connection.ask("FLUSH TABLES WITH READ LOCK")  # it ends with the session
            yield

    async def is_following(self, replica: str) -> bool:
        return bool(await self._last_value(replica, "SHOW STATUS LIKE 'Slave_running'") == "ON")

    async def applied_position(self, node: str) -> int:
        gtids = await self._last_value(node, "SELECT @@gtid_current_pos")
        return sum(int(gtid.rpartition("-")[2]) for gtid in gtids.split(",") if gtid)

    async def _last_value(self, node: str, query: str) -> Any:
        async with closing(await self.open(node, QUERY_TIMEOUT_S)) as connection:
            return (await connection.ask(query)).rows[-1][-1]

    async def applied_settings(self, node: str) -> Sequence[Setting]:
        async with closing(await self.open(node, QUERY_TIMEOUT_S)) as connection:
            rows = (await connection.ask("SHOW GLOBAL VARIABLES")).rows
        nodes = self.testbed.nodes
        argv = self.system.program(self.spec, nodes[node], Links.direct(nodes, node)).argv
        return variables.settings_of(argv, {row[0]: row[1] for row in rows})
