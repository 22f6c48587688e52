"""Redis Cluster during a run. The methods import the driver only when they are called."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from splitbrain import (
    Definite,
    Endpoint,
    FaultWording,
    Stream,
    Undetermined,
    maintenance,
    operation,
)
from splitbrain.systems.common.options import FailoverOptions
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.redis.deployment import RedisDeployment
from splitbrain.systems.redis_cluster.options import (
    ClusterOptions,
    why_no_atomic_migration,
    why_no_failover,
    why_no_migration,
)

if TYPE_CHECKING:
    from redis.asyncio import Connection

    from splitbrain.systems.redis_cluster.connection import ClusterConnection


class ClusterDeployment(RedisDeployment):
    def __init__(self) -> None:
        from splitbrain.systems.redis_cluster.admin import Admin
        from splitbrain.systems.redis_cluster.connection import TXN_TAG

        super().__init__()
        shard_count = ClusterOptions.of(self.spec).primaries
        self._txn_prefix = TXN_TAG
        self._replica_count = len(self.spec.nodes) - shard_count
        self._stream = Stream(self.spec.seed)
        self.cluster = Admin(
            self.testbed.nodes,
            shard_count,
            self._direct,
            self._query,
            self.system.password,
            node_timeout_s=FailoverOptions.of(self.spec).failover_after_s,
        )

    async def wait_ready(self) -> None:
        """Wait until any replica could replace its primary."""
        for name in self.testbed.nodes:
            await self.wait_until(
                partial(self._serves, name), f"{name} has not joined the cluster"
            )

    async def server_settings(self) -> Mapping[str, str]:
        settings = await super().server_settings()
        return (
            settings if self._endpoints else {**settings, "replicas": str(self._replica_count)}
        )

    async def close(self) -> None:
        await self.cluster.close()
        await super().close()

    async def _serves(self, node: str) -> bool:
        from splitbrain.systems.redis.connection import info_of

        state = info_of(await self.ask(node, "CLUSTER", "INFO"))["cluster_state"]
        view = await self.cluster.view(node)
        replica_count = sum(member.primary_id != "-" for member in view.values())
        link = (await self._replication(node)).get("master_link_status", "up")
        return (state, replica_count, link) == ("ok", self._replica_count, "up")

    async def leaders(self) -> Sequence[str]:
        """Return the primaries of all shards. The first is the newest owner of ``TXN_SLOT``.

        If faults must spare the primaries, the result has every node that any server regards as
        one, and waits for a manual failover that is in progress.
        """
        from splitbrain.systems.redis_cluster.connection import TXN_SLOT

        if self._spares_primary:
            async with self.cluster.failing_over:
                views = await self.cluster.views()
            members = [member for view in views.values() for member in view.items()]
        else:
            views = await self.cluster.views()
            members = [(name, view[name]) for name, view in views.items()]
            if not any(member.owns(TXN_SLOT) for _, member in members):
                return ()  # another shard's primary must not count as a new leader
        members.sort(key=lambda pair: (pair[1].owns(TXN_SLOT), pair[1].epoch), reverse=True)
        return list(dict.fromkeys(name for name, member in members if member.slots))

    async def _connections(
        self, node: str
    ) -> tuple[ClusterConnection, ClusterConnection | None]:
        from splitbrain.systems.redis_cluster.connection import ClusterConnection

        create = partial(
            ClusterConnection,
            self._open_announced,
            sorted(self._nodes, key=lambda address: self._nodes[address] != node),
            self.timeout_s,
            retries=self._options.driver_retries,
        )
        for_writes = create()
        for_reads = create(replicas=True) if self._reads_replicas else None
        return for_writes, for_reads

    async def _open_announced(self, address: str) -> Connection:
        """Connect to an announced address, which clients may reach through a published port."""
        from splitbrain.systems.redis.connection import connected

        if address in self._nodes:
            return await self._open(self._nodes[address])
        return await connected(address, password=self.system.password)

    async def initialize(self) -> None:
        try:
            await self.cluster.form()
        except Undetermined as error:  # every step can be repeated
            raise Definite(error.code, error.detail) from error

    @operation(unless=why_no_failover)
    async def transfer_leader(self, leader: str, to: str) -> None:
        await self.cluster.fail_over(leader, to)

    async def _moved_slots(self, node: str) -> int:
        return await self.cluster.moved_slots(node)

    @maintenance(
        probe=_moved_slots,
        unless=why_no_migration,
        wording=FaultWording("slot migration", "slots were migrated to another shard"),
    )
    async def migrate_slots(self, node: str) -> None:
        """Moves slots of Redis Cluster that are in use to another shard, with MIGRATE."""
        await self.cluster.migrate(node, self._stream, atomically=False)

    @maintenance(
        probe=_moved_slots,
        unless=why_no_atomic_migration,
        wording=FaultWording(
            "atomic slot migration", "slots were migrated atomically to another shard"
        ),
    )
    async def migrate_slots_atomically(self, node: str) -> None:
        """Moves slots that are in use to another shard, with Redis's or Valkey's atomic migration."""
        await self.cluster.migrate(node, self._stream, atomically=True)

    # --- an existing cluster, whose other servers the clients discover through the endpoints ------

    async def term_of_pod(self, node: str) -> int:
        """Order the primaries as ``leaders`` does."""
        from splitbrain.systems.redis_cluster.connection import TXN_SLOT

        lines = (await self._ask_pod(node, "CLUSTER", "NODES")).decode().splitlines()
        [own] = (line.split() for line in lines if "myself" in line.split()[2])
        epoch, _link, *slots = own[6:]
        ranges = [each.split("-") for each in slots if not each.startswith("[")]
        if any(int(bounds[0]) <= TXN_SLOT <= int(bounds[-1]) for bounds in ranges):
            return 2 + int(epoch)
        if not ranges:
            return 0
        return 1 if self._spares_primary else -1

    def _connection_to(self, endpoint: Endpoint, timeout_s: float = 0) -> ClusterConnection:
        from splitbrain.systems.redis.existing import connect_as
        from splitbrain.systems.redis_cluster.connection import ClusterConnection

        connect = partial(connect_as, endpoint)
        return ClusterConnection(
            connect,
            [endpoint.address],
            timeout_s or self.timeout_s,
            retries=self._options.driver_retries,
        )

    async def _primary_addresses(self, endpoint: Endpoint) -> set[str]:
        async with closing(self._connection_to(endpoint, self._admin_timeout_s)) as cluster:
            return {address for _, address in await cluster.load_slot_map()}

    async def drop_namespace(self) -> None:
        from splitbrain.systems.redis.connection import scan

        endpoint = self._first_endpoint()
        async with closing(self._connection_to(endpoint)) as cluster:
            for primary in await self._primary_addresses(endpoint):
                async for keys in scan(cluster.server(primary), f"{self.namespace}*"):
                    for key in keys:  # one command cannot delete keys in different slots
                        await cluster.ask("DEL", key)
