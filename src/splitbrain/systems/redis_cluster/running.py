"""A running cluster, either started by the test or given with ``--endpoints``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from redis.asyncio import Connection

from splitbrain.contracts.clients import DriverOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.existing_system import FailoverOptions
from splitbrain.systems.program import ProgramSystem
from splitbrain.systems.redis.connection import ReconnectingConnection, connected, info_of, scan
from splitbrain.systems.redis.running import Servers, StartedServers, connect_as
from splitbrain.systems.redis_cluster.admin import Admin
from splitbrain.systems.redis_cluster.connection import TXN_SLOT, TXN_TAG, ClusterConnection
from splitbrain.systems.sessions import closing


class StartedCluster(StartedServers):
    """A cluster that the test started."""

    has_leader_per_shard = True
    _txn_prefix = TXN_TAG

    def __init__(
        self,
        system: ProgramSystem,
        spec: TestSpec,
        testbed: Testbed,
        password: str,
        shard_count: int,
    ) -> None:
        super().__init__(system, spec, testbed, password)
        self._replica_count = len(testbed.nodes) - shard_count
        self.cluster = Admin(
            testbed.nodes,
            shard_count,
            self._direct,
            self._query,
            password,
            node_timeout_s=FailoverOptions.of(spec).failover_after_s,
        )

    def _direct(self, node: str) -> ReconnectingConnection:
        return ReconnectingConnection(partial(self._open, node), self._timeout_s)

    async def ready(self) -> None:
        """Form the cluster, and wait until any replica could replace its primary."""
        await super().ready()
        for name in self._testbed.nodes:
            self.awaited = f"{name} has not joined the cluster"
            await self.wait_until(partial(self._serves, name))

    async def _serves(self, node: str) -> bool:
        state = info_of(await self.ask(node, "CLUSTER", "INFO"))["cluster_state"]
        view = await self.cluster.view(node)
        replica_count = sum(member.primary_id != "-" for member in view.values())
        link = (await self._replication(node)).get("master_link_status", "up")
        return (state, replica_count, link) == ("ok", self._replica_count, "up")

    async def primaries(self) -> Sequence[str]:
        """Return the primaries of all shards. The first is the newest owner of ``TXN_SLOT``.

        If faults must spare the primaries, the result has every node that any server regards as
        one, and waits for a manual failover that is in progress.
        """
        if self._spares_primary:
            async with self.cluster.failing_over:
                views = await self.cluster.views()
            members = [member for view in views.values() for member in view.items()]
        else:
            views = await self.cluster.views()
            members = [(name, view[name]) for name, view in views.items()]
            if not any(member.owns(TXN_SLOT) for _, member in members):
                return ()  # another shard's primary must not count as a new leader
        members.sort(key=lambda each: (each[1].owns(TXN_SLOT), each[1].epoch), reverse=True)
        return list(dict.fromkeys(name for name, member in members if member.slots))

    async def settings(self) -> Mapping[str, str]:
        return {**await super().settings(), "replicas": str(self._replica_count)}

    async def _connections(
        self, node: str
    ) -> tuple[ClusterConnection, ClusterConnection | None]:
        create = partial(
            ClusterConnection,
            self._open_announced,
            sorted(self._nodes, key=lambda address: self._nodes[address] != node),
            self._timeout_s,
            retries=DriverOptions.of(self._spec).driver_retries,
        )
        return create(), create(replicas=True) if self._reads_replicas else None

    async def _open_announced(self, address: str) -> Connection:
        """Connect to an announced address, which clients may reach through a published port."""
        if address in self._nodes:
            return await self._open(self._nodes[address])
        return await connected(address, password=self._password)

    async def stop(self) -> None:
        await self.cluster.close()
        await super().stop()


class ExistingCluster(Servers):
    """An existing cluster. Clients discover its other servers through the endpoints."""

    _txn_prefix = TXN_TAG

    def _connection_to(self, endpoint: Endpoint) -> ClusterConnection:
        connect = partial(connect_as, endpoint)
        return ClusterConnection(
            connect, [endpoint.address], self._timeout_s, retries=self._retries
        )

    async def _primary_addresses(self, endpoint: Endpoint) -> set[str]:
        async with closing(self._connection_to(endpoint)) as cluster:
            return {address for _, address in await cluster.load_slot_map()}

    async def _remove(self, endpoint: Endpoint, prefix: str) -> None:
        async with closing(self._connection_to(endpoint)) as cluster:
            for primary in await self._primary_addresses(endpoint):
                async for keys in scan(cluster.server(primary), f"{prefix}*"):
                    for key in keys:  # one command cannot delete keys in different slots
                        await cluster.ask("DEL", key)
