"""MongoDB during a run. The methods import the driver only when they are called."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import UTC
from typing import TYPE_CHECKING, Any

from splitbrain import (
    Definite,
    Deployment,
    Endpoint,
    FaultWording,
    Setting,
    TestSpec,
    Undetermined,
    Unsupported,
    maintenance,
    operation,
)
from splitbrain.systems.common.options import require_own_single_server
from splitbrain.systems.common.saved_states import SavedStates
from splitbrain.systems.common.side_effects import allows_side_effects
from splitbrain.systems.mongodb.settings import MongoOptions, Settings

if TYPE_CHECKING:
    from splitbrain.systems.mongodb.cluster import Cluster


def _why_no_migration(spec: TestSpec) -> str | None:
    is_possible = MongoOptions.of(spec).shards > 1
    return None if is_possible else "needs at least two shards. Add --option shards=2"


class MongoDBDeployment(Deployment, SavedStates):
    _cluster: Cluster
    _is_sharded = False
    _routes: Mapping[str, str] = {}
    """The address at which clients reach a node, where it differs from the advertised one."""

    def __init__(self) -> None:
        from splitbrain.systems.mongodb.driver import Admin

        self._admin = Admin(
            timeout_s=5 * self.system.election_s, discovers=not self.spec.traits.relays_clients
        )

    async def launch(self, start: Callable[[Iterable[str]], Awaitable[None]]) -> None:
        from splitbrain.systems.mongodb.cluster import Cluster

        spec, testbed = self.spec, self.testbed
        self._cluster = Cluster(spec, testbed, self._admin, self.system.timeouts_ms(spec))
        routes = {node.address: testbed.client_address(n) for n, node in testbed.nodes.items()}
        if not MongoOptions.of(spec).shards:
            self._routes = {own: route for own, route in routes.items() if own != route}
        if self._routes and Settings.of(spec).read_preference != "primary":
            raise Unsupported(
                "option read-from cannot be used if clients reach the nodes through proxies or "
                "published ports, because they then connect only to the primary",
                option="read-from",
            )
        await start(testbed.nodes)

    def open_client(self, address: str, vocabulary: str) -> Any:
        from splitbrain.systems.mongodb import change_streams, session

        is_routed = self._routes or self.spec.client_faults or self.spec.traits.relays_clients
        routes = self._routes if is_routed else None
        settings = Settings.of(self.spec)
        kind = session.Session
        if vocabulary == "watch" and self._is_sharded:
            kind = change_streams.WatchSession
        elif vocabulary == "watch":
            kind = change_streams.ReplicaSetWatchSession
        return kind(address, self.namespace, settings, self.timeout_s, routes)

    async def close(self) -> None:
        await self._admin.close()

    async def initialize(self) -> None:
        try:
            await self._cluster.form()
        except Undetermined as error:
            raise Definite(error.code, error.detail) from error  # so that it is repeated

    async def leaders(self) -> Sequence[str]:
        return await self._cluster.primaries()

    async def term_of_pod(self, node: str) -> int:
        from splitbrain.systems.mongodb.pods import election_number

        return await election_number(self._admin, self.address(node))

    async def _admin_address(self, node: str) -> str:
        from splitbrain.systems.mongodb.pods import primary_url

        if self.spec.traits.relays_clients:
            return await primary_url(self._admin, self.address(node))
        return self.address(node)

    async def is_ready(self, node: str) -> bool:
        hello = await self._admin.run(self.address(node), "isMaster")
        return bool(hello["ismaster"] or hello.get("secondary"))

    async def server_version(self, node: str) -> str:
        build = await self._admin.run(await self._admin_address(node), "buildInfo")
        return f"MongoDB {build['version']}"

    async def server_time(self, node: str) -> float:
        hello = await self._admin.run(self.address(node), "isMaster")
        return float(hello["localTime"].replace(tzinfo=UTC).timestamp())

    async def create_namespace(self) -> None:
        from splitbrain.systems.mongodb.cluster import (
            await_collection,
            create_collection,
            is_router,
        )

        address = await self._admin_address(self.spec.nodes[0])
        if not self.spec.has_endpoints and not MongoOptions.of(self.spec).shards:
            primaries = await self._cluster.primaries()
            if not primaries:
                raise Definite("no-primary")
            address = self._cluster.client_address(primaries[0])
        self._is_sharded = await is_router(self._admin, address)
        may_change = not self.spec.has_endpoints or allows_side_effects(self.spec)
        await create_collection(
            self._admin, address, self.namespace, may_enable_sharding=may_change
        )
        others: Iterable[str] = Endpoint.addresses(self.spec)[1:]
        if self.spec.traits.relays_clients:
            others = {await self._admin_address(node) for node in self.spec.nodes}
        for other in others:
            await await_collection(self._admin, other, self.namespace)
        if MongoOptions.of(self.spec).shards:
            await self._cluster.split(self.namespace)

    async def drop_namespace(self) -> None:
        from splitbrain.systems.mongodb.cluster import drop_collection

        address = await self._admin_address(self.spec.nodes[0])
        await drop_collection(self._admin, address, self.namespace)

    async def server_settings(self) -> Mapping[str, str]:
        from splitbrain.systems.mongodb.cluster import is_router

        address = await self._admin_address(self.spec.nodes[0])
        return {
            "version": (await self._admin.run(address, "buildInfo"))["version"],
            "topology": "sharded" if await is_router(self._admin, address) else "replica set",
        }

    async def applied_settings(self, node: str) -> Sequence[Setting]:
        return await self._cluster.read_back(node, self.system.server_parameters(self.spec))

    async def replica_contents(self, node: str) -> Mapping[str, object]:
        if MongoOptions.of(self.spec).shards:
            raise Unsupported("the system is sharded")
        return await self._cluster.hashes(node)

    async def save_state(self) -> Callable[[], Awaitable[None]]:
        from splitbrain.systems.mongodb.saved_data import save_collections

        require_own_single_server(self.spec)
        if MongoOptions.of(self.spec).shards:
            raise Unsupported("a sharded cluster cannot be saved while it runs")
        return (await save_collections(self.address(self.spec.nodes[0]))).restore

    # --- routine operations -----------------------------------------------------------------------

    async def transfer_leader(self, leader: str, to: str) -> None:
        await self._cluster.step_down(leader)  # the primary chooses its successor

    async def members(self, node: str) -> Sequence[str]:
        return await self._cluster.members(node)

    async def remove_node(self, node: str, via: str) -> None:
        await self._cluster.set_member(node, is_member=False)

    @operation(start_first=True)
    async def add_node(self, node: str, via: str) -> None:
        await self._cluster.set_member(node, is_member=True)

    async def _routing_table_version(self, node: str) -> int:
        return await self._cluster.chunk_version(node, self.namespace)

    @maintenance(
        probe=_routing_table_version,
        keeps_data=True,
        unless=_why_no_migration,
        wording=FaultWording("chunk migration", "a chunk was migrated to another shard"),
    )
    async def move_chunk(self, node: str) -> None:
        """Migrates a chunk of the test's collection to another MongoDB shard."""
        await self._cluster.move_chunk(node, self.namespace)
