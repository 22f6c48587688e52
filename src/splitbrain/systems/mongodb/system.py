"""The ``mongodb`` system."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.routine import maintenance, operation
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.contracts.variation import OnlyIf, Preset, Values
from splitbrain.errors import Definite, Undetermined, Unsupported
from splitbrain.systems.endpoints import addresses_of, has_endpoints
from splitbrain.systems.existing_system import client_faults_of
from splitbrain.systems.mongodb import servers
from splitbrain.systems.mongodb.settings import (
    MongoOptions,
    Settings,
    explanation_of,
    level_of,
    reject_invalid_settings,
)
from splitbrain.systems.namespaced import NamespacedSystem
from splitbrain.systems.program import ON_THIS_MACHINE
from splitbrain.systems.read_back import Setting

if TYPE_CHECKING:
    from splitbrain.systems.mongodb.cluster import Cluster
    from splitbrain.systems.mongodb.driver import Admin


_ELECTION: Final = "electionTimeoutMillis"
_CATCH_UP: Final = "catchUpTimeoutMillis"
_DEFAULT_TIMEOUT_MS: Final = 1000
"""Elections are 10 times as fast as by default."""


def _has_transactions(spec: TestSpec) -> bool:
    return spec.vocabulary == "txn"


def _is_replica_set(spec: TestSpec) -> bool:
    return not MongoOptions.of(spec).shards and not has_endpoints(spec)


def _has_one_snapshot(spec: TestSpec) -> bool:
    """Whether a transaction reads from one snapshot with every read concern."""
    return _has_transactions(spec) and _is_replica_set(spec)


def _shard_counts(spec: TestSpec) -> Sequence[int | None]:
    """Favor shards for transactions, which otherwise never use two-phase commit.

    A sharded cluster must be small, because each node runs up to four servers.
    """
    if len(spec.nodes) > 3 or MongoOptions.of(spec).read_concern not in (None, "snapshot"):
        return ()
    return (None, 2, 2) if _has_transactions(spec) else (None, None, None, 2)


def _why_no_migration(spec: TestSpec) -> str | None:
    is_possible = MongoOptions.of(spec).shards > 1
    return None if is_possible else "needs at least two shards. Add --option shards=2"


class MongoDB(NamespacedSystem):
    """A MongoDB replica set or sharded cluster, started by splitbrain or existing (--endpoints)."""

    name = "mongodb"
    client: Any = None  # see open_client
    vocabularies = retried_vocabularies = frozenset({"kv", "txn", "watch"})
    isolation = ("snapshot",)
    timestamps = False
    election_s = 2.0
    ports = (servers.CONFIG, *servers.SHARDS)
    same_addresses = True
    needs: Mapping[str, str] = {"mongod": "mongodb-org"}
    drivers: Mapping[str, str] = {"pymongo": "splitbrain[mongodb]"}
    data_files = ("*/journal/WiredTigerLog.*", "*/collection-*.wt")
    fault_model: Mapping[Fault, Limit] = {**NamespacedSystem.fault_model, Fault.POWER: Limit()}
    also_withstands = ("transfer", "change-members", "move-chunk", "upgrade")
    hunt_options: Mapping[str, Values] = {"shards": _shard_counts}
    hunt_client_options: Mapping[str, Values] = {
        # Applications normally leave retries on, and MongoDB applies a retried write only once.
        "driver-retries": (None, True, True),
        "read-concern": OnlyIf(_has_one_snapshot, "local", "majority"),
    }
    hunt_presets: Mapping[str, Preset] = {
        "shards": {"shards": 2},
        "snapshots": {"mongodb.syncdelay": 1},
        "small-batches": {
            "mongodb.replBatchLimitOperations": 1,
            "mongodb.bgSyncOplogFetcherBatchSize": 2,
        },
    }
    # The first two belong to the replica set's configuration. The others are server parameters.
    # Those that add much work would overload a sharded cluster.
    hunt_settings: Mapping[str, Values] = {
        _ELECTION: (600,),
        _CATCH_UP: (10,),  # causes more rollbacks
        "enableElectionHandoff": (False,),
        "enableFlowControl": (False,),
        "syncdelay": OnlyIf(_is_replica_set, 1),  # seconds between checkpoints
        "replBatchLimitOperations": OnlyIf(_is_replica_set, 1, 5),
        "replWriterThreadCount": (1, 2),
        "bgSyncOplogFetcherBatchSize": OnlyIf(_is_replica_set, 2, 10),
        "internalQueryExecYieldIterations": (1, 2),
        "wiredTigerCursorCacheSize": (0,),
        "logicalSessionRefreshMillis": OnlyIf(_is_replica_set, 1000),
        "periodicNoopIntervalSecs": (1,),
        "maxNumberOfTransactionOperationsInSingleOplogEntry": OnlyIf(_has_transactions, 1, 2),
        "maxTransactionLockRequestTimeoutMillis": OnlyIf(_has_transactions, 1, 100),
        "transactionLifetimeLimitSeconds": OnlyIf(_has_transactions, 1, 2),
    }

    _cluster: Cluster
    _is_sharded = False
    _routes: Mapping[str, str] = {}
    """The address at which clients reach a node, where it differs from the advertised one."""

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        return 3, 3, 3, 3, 3, 5

    def election_timeout_s(self, spec: TestSpec) -> float:
        return self.election_s * self._timeouts_ms(spec)[_ELECTION] / _DEFAULT_TIMEOUT_MS

    def _timeouts_ms(self, spec: TestSpec) -> Mapping[str, int]:
        """Return the settings that belong to the configuration of each replica set."""
        names = (_ELECTION, _CATCH_UP)
        return {name: self._milliseconds(spec, name, _DEFAULT_TIMEOUT_MS) for name in names}

    def level(self, spec: TestSpec) -> str:
        return level_of(spec)

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        return explanation_of(spec, kind, settings or {})

    def validate(self, spec: TestSpec) -> None:
        reject_invalid_settings(spec)
        self._timeouts_ms(spec)
        super().validate(spec)

    def refuse_missing(self, spec: TestSpec) -> None:
        if spec.substrate in ON_THIS_MACHINE:
            servers.reject_unusable_servers(spec)

    def _server_parameters(self, spec: TestSpec) -> Mapping[str, str]:
        settings, timeouts = self.settings_for(spec), self._timeouts_ms(spec)
        return {name: value for name, value in settings.items() if name not in timeouts}

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        return servers.program_of(spec, node, links, self._server_parameters(spec))

    async def _read_back_settings(
        self, spec: TestSpec, testbed: Testbed, node: str
    ) -> Sequence[Setting]:
        return await self._cluster.read_back(node, self._server_parameters(spec))

    async def launch(self, spec: TestSpec, testbed: Testbed) -> None:
        from splitbrain.systems.mongodb.cluster import Cluster

        self._cluster = Cluster(spec, testbed, self._admin, self._timeouts_ms(spec))
        routes = {node.address: testbed.client_address(n) for n, node in testbed.nodes.items()}
        if not MongoOptions.of(spec).shards:
            self._routes = {own: route for own, route in routes.items() if own != route}
        if self._routes and Settings.of(spec).read_preference != "primary":
            raise Unsupported(
                "option read-from cannot be used if clients reach the nodes through proxies or "
                "published ports, because they then connect only to the primary"
            )
        await super().launch(spec, testbed)

    def open_client(self, spec: TestSpec, address: str) -> Any:
        from splitbrain.systems.mongodb import change_streams, session

        routes = self._routes if self._routes or client_faults_of(spec) else None
        settings, timeout_s = Settings.of(spec), self.op_timeout_s(spec)
        kind = session.Session
        if spec.vocabulary == "watch" and self._is_sharded:
            kind = change_streams.WatchSession
        elif spec.vocabulary == "watch":
            kind = change_streams.ReplicaSetWatchSession
        return kind(address, self.namespace, settings, timeout_s, routes)

    # --- the servers ------------------------------------------------------------------------------

    @cached_property
    def _admin(self) -> Admin:
        from splitbrain.systems.mongodb.driver import Admin

        return Admin(timeout_s=5 * self.election_s)

    async def disconnect(self) -> None:
        await self._admin.close()

    @operation
    async def initialize(self, spec: TestSpec, testbed: Testbed) -> None:
        try:
            await self._cluster.form()
        except Undetermined as error:
            raise Definite(error.code, error.detail) from error  # so that it is repeated

    def connection_url(self, addresses: Sequence[str]) -> str:
        query = "" if addresses[1:] else "?directConnection=true"
        return f"mongodb://{','.join(addresses)}/{query}"

    async def serves(self, address: str) -> bool:
        hello = await self._admin.run(address, "isMaster")
        return bool(hello["ismaster"] or hello.get("secondary"))

    async def create_namespace(self, spec: TestSpec, address: str) -> None:
        from splitbrain.systems.mongodb.cluster import (
            await_collection,
            create_collection,
            is_router,
        )

        if not has_endpoints(spec) and not MongoOptions.of(spec).shards:
            if not (primaries := await self._cluster.primaries()):
                raise Definite("no-primary")
            address = self._cluster.client_address(primaries[0])
        self._is_sharded = await is_router(self._admin, address)
        await create_collection(self._admin, address, self.namespace)
        for other in addresses_of(spec)[1:]:
            await await_collection(self._admin, other, self.namespace)
        if MongoOptions.of(spec).shards:
            await self._cluster.split(self.namespace)

    async def drop_namespace(self, spec: TestSpec, address: str) -> None:
        from splitbrain.systems.mongodb.cluster import drop_collection

        await drop_collection(self._admin, address, self.namespace)

    async def server_version(self, address: str) -> str:
        return f"MongoDB {(await self._admin.run(address, 'buildInfo'))['version']}"

    async def server_settings(self, address: str) -> Mapping[str, str]:
        from splitbrain.systems.mongodb.cluster import is_router

        return {
            "version": (await self._admin.run(address, "buildInfo"))["version"],
            "topology": "sharded" if await is_router(self._admin, address) else "replica set",
        }

    async def server_time(self, address: str) -> float:
        hello = await self._admin.run(address, "isMaster")
        return float(hello["localTime"].replace(tzinfo=UTC).timestamp())

    async def primaries(self, spec: TestSpec, testbed: Testbed) -> Sequence[str]:
        return await self._cluster.primaries()

    # --- routine operations -----------------------------------------------------------------------

    @operation
    async def transfer_leader(self, run: RunContext, leader: str, to: str) -> None:
        await self._cluster.step_down(leader)  # the primary chooses its successor

    @operation
    async def members(self, run: RunContext, node: str) -> Sequence[str]:
        return await self._cluster.members(node)

    @operation
    async def remove_node(self, run: RunContext, node: str, via: str) -> None:
        await self._cluster.set_member(node, is_member=False)

    @operation(start_first=True)
    async def add_node(self, run: RunContext, node: str, via: str) -> None:
        await self._cluster.set_member(node, is_member=True)

    async def _routing_table_version(self, run: RunContext, node: str) -> int:
        return await self._cluster.chunk_version(node, self.namespace)

    @maintenance(probe=_routing_table_version, keeps_data=True, unless=_why_no_migration)
    async def move_chunk(self, run: RunContext, node: str) -> None:
        """Migrates a chunk of the test's collection to another MongoDB shard."""
        await self._cluster.move_chunk(node, self.namespace)
