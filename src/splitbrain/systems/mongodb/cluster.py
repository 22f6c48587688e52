"""Forms and changes the replica sets and shards of a cluster, and creates the run's collection."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

from bson import Int64

from splitbrain import Definite, HostError, Setting, Testbed, TestSpec, Undetermined
from splitbrain.systems.common.side_effects import side_effect_error
from splitbrain.systems.mongodb.driver import Admin, reading, writing
from splitbrain.systems.mongodb.servers import (
    CONFIG,
    SHARDS,
    member_address,
    parameters_of,
    replica_sets,
)
from splitbrain.systems.mongodb.settings import DATABASE

_TIMEOUTS: Final = {
    "heartbeatIntervalMillis": 250,
    "heartbeatTimeoutSecs": 1,
    "catchUpTakeoverDelayMillis": 3000,
}
"""These are much shorter than the defaults, so that a short test has many failovers."""
_CHUNKS: Final = 8
_WIRE_VERSION_6_0: Final = 17
_POLL_S: Final = 0.05
_REPLICATION_S: Final = 10.0
_HELLO_S: Final = 0.7
_MAJORITY: Final = {"w": "majority"}


@contextlib.contextmanager
def _ignoring(*codes: str) -> Iterator[None]:
    try:
        yield
    except Undetermined as error:
        if error.code not in codes:
            raise


async def is_router(admin: Admin, address: str) -> bool:
    return bool((await admin.run(address, "isMaster")).get("msg") == "isdbgrid")


async def create_collection(
    admin: Admin, address: str, name: str, *, may_enable_sharding: bool
) -> None:
    """Create a collection. In a sharded cluster, distribute it by the hash of its keys.

    Raises:
        HostError: the server is neither a mongos nor a member of a replica set, or its database
            would have to be changed.
    """
    is_sharded, hello = await is_router(admin, address), await admin.run(address, "isMaster")
    if not is_sharded and "setName" not in hello:
        raise HostError(
            f"the server at {address} is a standalone server, which has no transactions or "
            "linearizable reads. Pass a replica set or mongos routers to --endpoints"
        )
    database = admin.client(address).get_default_database(DATABASE)
    must_enable_sharding = is_sharded and hello["maxWireVersion"] < _WIRE_VERSION_6_0
    if must_enable_sharding and not may_enable_sharding:
        raise side_effect_error(
            address,
            f"before MongoDB 6.0, it must run enableSharding on the database {database.name}, "
            "which cannot be undone",
        )
    with _ignoring("NamespaceExists"), writing():
        await database.command("create", name, writeConcern=_MAJORITY)
    if must_enable_sharding:
        with _ignoring("AlreadyInitialized"):
            await admin.run(address, "enableSharding", database.name)
    if is_sharded:
        await admin.run(
            address, "shardCollection", database[name].full_name, key={"_id": "hashed"}
        )


async def await_collection(admin: Admin, address: str, name: str) -> None:
    """Raise HostError unless a collection appears. A write would create a separate one."""
    database = admin.client(address).get_default_database(DATABASE)
    deadline_s = time.monotonic() + _REPLICATION_S
    with reading():
        while not await database.list_collection_names(filter={"name": name}):
            if time.monotonic() > deadline_s:
                raise HostError(
                    f"a collection created through the first URL is not visible at {address}. "
                    "Pass only the servers of one cluster to --endpoints"
                )
            await asyncio.sleep(_POLL_S)


async def _abort_transactions(admin: Admin, address: str, application: str) -> None:
    """Abort the transactions that the clients with this application name have left open."""
    pipeline: list[dict[str, Any]] = [
        {"$currentOp": {"idleSessions": True, "localOps": True}},
        {"$match": {"appName": application, "transaction": {"$exists": True}}},
    ]
    reply = await admin.run(
        address, "aggregate", pipeline=pipeline, cursor={"batchSize": 10_000}
    )
    sessions = [{"id": each["lsid"]["id"]} for each in reply["cursor"]["firstBatch"]]
    if sessions:  # an empty list would select all sessions of the user
        await admin.run(address, "killSessions", sessions)


async def drop_collection(admin: Admin, address: str, name: str) -> None:
    """Drop a collection, whose name is also the application name of its clients.

    A transaction outlives its connection, and by default blocks the drop for up to a minute.
    """
    with contextlib.suppress(Undetermined):  # hosted services may forbid these commands
        await _abort_transactions(admin, address, name)
    with writing():
        await admin.client(address).get_default_database(DATABASE).drop_collection(name)


class Cluster:
    """The replica sets that the test started. Every node has one member of each."""

    def __init__(
        self, spec: TestSpec, testbed: Testbed, admin: Admin, timeouts_ms: Mapping[str, int]
    ) -> None:
        self._settings = {**_TIMEOUTS, **timeouts_ms}
        self._testbed, self._admin = testbed, admin
        self._nodes, self._sets = tuple(testbed.nodes), replica_sets(spec)

    def client_address(self, node: str) -> str:
        return self._testbed.client_address(node)

    def _host(self, node: str, replica_set: str) -> str:
        return member_address(self._testbed.node(node), replica_set)

    async def _run(self, node: str, replica_set: str, *command: Any, **fields: Any) -> Any:
        port = replica_set if replica_set in (CONFIG, *SHARDS) else ""
        address = self._testbed.client_address(node, port=port)
        return await self._admin.run(address, *command, **fields)

    # --- forming ----------------------------------------------------------------------------------

    async def form(self) -> None:
        """Initiate the replica sets, and register the shards. A repeated call is harmless."""
        for outcome in await asyncio.gather(
            *map(self._initiate, self._sets), return_exceptions=True
        ):
            if outcome is not None:
                raise outcome
        router = self.client_address(self._nodes[0])
        for shard in self._sets[:-1]:
            hosts = ",".join(self._host(node, shard) for node in self._nodes)
            await self._admin.run(router, "addShard", f"{shard}/{hosts}")
        if CONFIG in self._sets:  # only the move-chunk fault may move chunks
            with writing():
                settings = self._admin.client(router).config.settings
                await settings.update_one(
                    {"_id": "balancer"}, {"$set": {"stopped": True, "mode": "off"}}, upsert=True
                )

    async def _initiate(self, name: str) -> None:
        members = [
            {"_id": number, "host": self._host(node, name)}
            for number, node in enumerate(self._nodes)
        ]
        config: dict[str, Any] = {"_id": name, "members": members, "settings": self._settings}
        if name == CONFIG:
            config["configsvr"] = True
        # The node that initiates a replica set usually becomes its primary.
        first = self._nodes[self._sets.index(name) % len(self._nodes)]
        with _ignoring("AlreadyInitialized"):
            await self._run(first, name, "replSetInitiate", config)
        hellos = await self._hellos(name)
        is_formed = all(hello.get("ismaster") or hello.get("secondary") for hello in hellos)
        if not is_formed or not any(hello["ismaster"] for hello in hellos):
            raise Definite("not-ready", f"the members of {name} are still starting")

    async def read_back(self, node: str, parameters: Mapping[str, str]) -> list[Setting]:
        """Return the parameters and the replica set settings of each of the node's members."""
        settings = []
        for name in self._sets:
            wanted = parameters_of(name, parameters)
            reported = await self._run(node, name, "getParameter", **dict.fromkeys(wanted, 1))
            reported |= (await self._run(node, name, "replSetGetConfig"))["config"]["settings"]
            for key, value in (wanted | self._settings).items():
                settings.append(Setting(key, value, reported.get(key)))
        return settings

    async def hashes(self, node: str) -> dict[str, str]:
        """Return the hash of each collection, if the node is at the same write as a primary."""
        hellos = dict(zip(self._nodes, await self._hellos(self._sets[0]), strict=True))
        latest = [h["lastWrite"]["opTime"] for h in hellos.values() if h.get("ismaster")]
        if latest != [hellos[node].get("lastWrite", {}).get("opTime")]:
            raise Definite("lagging", "the node has not applied the latest write")
        database = self._admin.client(self.client_address(node))[DATABASE]
        with reading():
            hashes = (await database.command("dbHash"))["collections"]
        return {f"the hash of collection {name}": value for name, value in hashes.items()}

    # --- primaries --------------------------------------------------------------------------------

    async def _hellos(self, replica_set: str) -> list[dict[str, Any]]:
        """Return each member's description of itself, which is empty if it does not respond."""

        async def hello(node: str) -> Any:
            with contextlib.suppress(Definite, Undetermined, TimeoutError):
                if self._testbed.node(node).state().status == "running":
                    async with asyncio.timeout(_HELLO_S):
                        return await self._run(node, replica_set, "isMaster")
            return {}

        return list(await asyncio.gather(*map(hello, self._nodes)))

    async def primaries(self, replica_set: str = "") -> list[str]:
        """Return the nodes that report being the primary, the newest first."""
        hellos = zip(self._nodes, await self._hellos(replica_set or self._sets[0]), strict=True)
        elections = {
            node: hello["electionId"] for node, hello in hellos if "electionId" in hello
        }
        return sorted(elections, key=elections.__getitem__, reverse=True)

    async def step_down(self, leader: str) -> None:
        """Make the leader step down, and also the primary of every other replica set."""

        async def step_down_primary(name: str) -> None:
            with contextlib.suppress(Definite, Undetermined):
                for node in (await self.primaries(name))[:1]:
                    await self._step_down(node, name)

        await asyncio.gather(
            self._step_down(leader, self._sets[0]), *map(step_down_primary, self._sets[1:])
        )

    async def _step_down(self, node: str, replica_set: str) -> None:
        await self._run(node, replica_set, "replSetStepDown", 2, secondaryCatchUpPeriodSecs=1)

    # --- members ----------------------------------------------------------------------------------

    async def members(self, node: str) -> list[str]:
        """Return the nodes in the first replica set, according to one node."""
        name = self._sets[0]
        config = (await self._run(node, name, "replSetGetConfig"))["config"]
        hosts = {member["host"] for member in config["members"]}
        return [each for each in self._nodes if self._host(each, name) in hosts]

    async def set_member(self, node: str, *, is_member: bool) -> None:
        """Add or remove a node. The set that ``members`` reports changes after all others have."""
        for name in reversed(self._sets):
            while not await self._reconfigure(name, node, is_member):  # noqa: ASYNC110 - polls
                await asyncio.sleep(_POLL_S)

    async def _reconfigure(self, name: str, node: str, is_member: bool) -> bool:
        """Take one step toward the change, and return whether a majority has the result."""
        primary = next(iter(await self.primaries(name)), None)
        if primary is None:
            return False
        if primary == node and not is_member:  # a primary cannot remove itself
            await self._step_down(node, name)
            return False
        config = (await self._run(primary, name, "replSetGetConfig"))["config"]
        host = self._host(node, name)
        members = [member for member in config["members"] if member["host"] != host]
        if (len(members) < len(config["members"])) == is_member:
            versions = [hello.get("setVersion") for hello in await self._hellos(name)]
            return 2 * versions.count(config["version"]) > len(self._nodes)
        if is_member:
            # A new ID keeps the progress of the erased member from counting for the new one.
            used = {member["_id"] for member in members}
            ids = ((len(self._nodes) + config["version"] + step) % 256 for step in range(256))
            members.append(
                {"_id": next(each for each in ids if each not in used), "host": host}
            )
        config.pop("term", None)
        config |= {"members": members, "version": config["version"] + 1}
        with _ignoring("ConfigurationInProgress", "CurrentConfigNotCommittedYet"):
            await self._run(primary, name, "replSetReconfig", config, maxTimeMS=3000)
        return False

    # --- chunks -----------------------------------------------------------------------------------

    async def split(self, collection: str) -> None:
        """Split a sharded collection evenly, and make every mongos load its routing table."""
        router, namespace = self.client_address(self._nodes[0]), f"{DATABASE}.{collection}"
        bounds = [chunk["min"]["_id"] for chunk in await self._chunks(router, namespace)]
        for number in range(1, _CHUNKS):
            middle = Int64(2**64 // _CHUNKS * number - 2**63)
            if not any(isinstance(each, int) and abs(each - middle) < 16 for each in bounds):
                await self._admin.run(router, "split", namespace, middle={"_id": middle})
        for node in self._nodes:
            with reading():
                client = self._admin.client(self.client_address(node))
                await client[DATABASE][collection].find_one()

    async def _chunks(self, router: str, namespace: str) -> list[dict[str, Any]]:
        config = self._admin.client(router).config
        with reading():
            collection = await config.collections.find_one({"_id": namespace}) or {}
            # Since 5.0, chunks refer to their collection by its UUID.
            query = {"$or": [{"ns": namespace}, {"uuid": collection.get("uuid", "")}]}
            return await config.chunks.find(query).to_list()

    async def move_chunk(self, node: str, collection: str) -> None:
        """Move the chunk that has rested longest, from the fullest shard to the emptiest other."""
        router, namespace = self.client_address(node), f"{DATABASE}.{collection}"
        chunks = await self._chunks(router, namespace)
        counts = Counter(chunk["shard"] for chunk in chunks)
        target, *_, source = sorted(self._sets[:-1], key=counts.__getitem__)
        movable = (chunk for chunk in chunks if chunk["shard"] == source)
        chunk = min(movable, key=lambda chunk: chunk["lastmod"])
        bounds = [chunk["min"], chunk["max"]]
        await self._admin.run(router, "moveChunk", namespace, bounds=bounds, to=target)

    async def chunk_version(self, node: str, collection: str) -> int:
        """Return the major version of the routing table, which each migration increments."""
        chunks = await self._chunks(self.client_address(node), f"{DATABASE}.{collection}")
        return int(max(chunk["lastmod"].time for chunk in chunks))
