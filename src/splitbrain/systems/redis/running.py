"""Running Redis servers, either started by the test or given with ``--endpoints``."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from redis.asyncio import Connection

from splitbrain.contracts.clients import DriverOptions, LeaseOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.workload import Kv, Locks, Transactions
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.systems.endpoints import Endpoint, endpoints_of, secret_of, tls_of
from splitbrain.systems.existing_system import ExistingSystem, reads_own_node
from splitbrain.systems.program import ProgramSystem, Running
from splitbrain.systems.redis.connection import (
    ReconnectingConnection,
    SentinelClient,
    connected,
    info_of,
    scan,
    server_name,
    settings_of,
)
from splitbrain.systems.redis.node import PRIMARY
from splitbrain.systems.redis.session import KvSession, LockSession, TxnSession
from splitbrain.systems.redis.switchover import Switchover
from splitbrain.systems.sessions import closing
from splitbrain.systems.side_effects import (
    HEADROOM_BYTES,
    allows_side_effects,
    side_effect_error,
)

_QUERY_TIMEOUT_S: Final = 0.5
_SWITCHOVER_TIMEOUT_S: Final = 5.0


_SCHEMES: Final = {"redis": 6379, "rediss": 6379}
_PASSWORD: Final = "REDISCLI_AUTH"  # noqa: S105 - the variable that redis-cli reads
_REMEDIES: Final = {
    "no-login": f"Set the password in {_PASSWORD}, and put the user in the URL.",
    "read-only": "The server is a replica. Use the address of the primary.",
    "other-node": "The server is part of a cluster. Use --system redis-cluster.",
    "not-a-cluster": "Use --system redis for a server that is not in cluster mode.",
    "no-cluster": "Check the state of the cluster with CLUSTER INFO.",
}
"""Advice for the user, by error code."""


class StartedServers(Running):
    """Servers that the test started. A subclass determines which server a client uses.

    Args:
        password: the password of all servers and sentinels.
    """

    _txn_prefix = ""

    def __init__(
        self, system: ProgramSystem, spec: TestSpec, testbed: Testbed, password: str
    ) -> None:
        super().__init__(system, spec, testbed)
        self._password = password
        self._timeout_s = system.op_timeout_s(spec)
        self._reads_replicas = reads_own_node(spec)
        self._spares_primary = RotationOptions.of(spec).targets == ("follower",)
        self._nodes = {node.address: name for name, node in testbed.nodes.items()}

    async def _replication(self, node: str) -> Mapping[str, str]:
        """Return the server's replication status, which is empty if it does not respond."""
        return info_of(await self._query(node, "INFO", "replication") or b"")

    async def server_versions(self) -> Sequence[str]:
        return [await self.version_on(node) or "" for node in self._testbed.nodes]

    async def version_on(self, node: str) -> str | None:
        reply = await self._query(node, "INFO", "server")
        return None if reply is None else server_name(reply)

    async def server_time(self, node: str) -> float | None:
        reply = await self._query(node, "TIME")
        return int(reply[0]) + int(reply[1]) / 1e6 if reply else None

    async def settings(self) -> Mapping[str, str]:
        """Return the settings of the primary."""
        leader, *_ = await self.primaries() or self._testbed.nodes
        async with closing(
            ReconnectingConnection(partial(self._open, leader), self._timeout_s)
        ) as connection:
            return await settings_of(connection)

    async def ask(self, node: str, *arguments: str) -> Any:
        """Send one command to a node's server. See ``ReconnectingConnection.ask``."""
        async with closing(
            ReconnectingConnection(partial(self._open, node), self._timeout_s)
        ) as connection:
            return await connection.ask(*arguments)

    async def completed_rewrites(self, node: str) -> int:
        """Return how many rewrites of the append-only file the server has completed.

        Raises:
            Definite: the server does not count them.
        """
        info = info_of(await self.ask(node, "INFO", "persistence"))
        if "aof_rewrites" not in info:
            raise Definite("not-supported", "only Redis 7.0 and later count rewrites")
        is_unfinished = (
            info["aof_rewrite_in_progress"] == "1" or info["aof_last_bgrewrite_status"] != "ok"
        )
        return int(info["aof_rewrites"]) - is_unfinished

    async def _query(self, node: str, *arguments: str) -> Any:
        """Return the reply from a node's server or sentinel, or None if it does not respond."""
        port = "sentinel" if arguments[0] in ("SENTINEL", "PUBLISH") else ""
        address = self._testbed.client_address(node, port=port)
        connection = ReconnectingConnection(
            partial(connected, address, password=self._password), _QUERY_TIMEOUT_S
        )
        try:
            return await connection.ask(*arguments)
        except (Definite, Undetermined):
            return None
        finally:
            await connection.close()

    async def kv(self, node: str) -> Kv:
        """Open a session with the primary. With read-from=eventual, reads go to the node's server."""
        return KvSession(*await self._connections(node))

    async def txn(self, node: str) -> Transactions:
        return TxnSession(*await self._connections(node), prefix=self._txn_prefix)

    async def lock(self, node: str) -> Locks:
        connection, _ = await self._connections(node)
        lease_s = LeaseOptions.of(self._spec).lease_s
        return LockSession(connection, connection.another(), lease_s=lease_s)

    async def _connections(
        self, node: str
    ) -> tuple[ReconnectingConnection, ReconnectingConnection | None]:
        """Return a client's connection for writes, and another if reads go to a replica."""
        raise NotImplementedError

    async def _open(self, node: str) -> Connection:
        return await connected(self._testbed.client_address(node), password=self._password)


class Started(StartedServers):
    """A single server, or a primary with replicas and sentinels."""

    def __init__(
        self, system: ProgramSystem, spec: TestSpec, testbed: Testbed, password: str
    ) -> None:
        super().__init__(system, spec, testbed, password)
        self._is_single = len(testbed.nodes) == 1
        self._sentinel_clients = (
            {}
            if self._is_single
            else {name: self._create_sentinel_client(name) for name in testbed.nodes}
        )
        self._listeners: list[asyncio.Task[None]] = []
        self._switchover: asyncio.Task[None] | None = None

    def _create_sentinel_client(self, node: str) -> SentinelClient:
        client_address = self._testbed.client_address
        return SentinelClient(
            [
                client_address(name, port="sentinel")
                for name in sorted(self._testbed.nodes, key=node.__ne__)
            ],
            {address: client_address(name) for address, name in self._nodes.items()},
            self._password,
        )

    async def ready(self) -> None:
        """Wait until every replica is in sync, and the sentinels have a quorum for failover."""
        for name in self._testbed.nodes:
            await self.wait_until(partial(self._serves, name))
        await self._verify_settings()
        self._listeners = [
            asyncio.create_task(sentinel_client.listen())
            for sentinel_client in self._sentinel_clients.values()
        ]

    async def _serves(self, node: str) -> bool:
        replication = await self._replication(node)
        if self._is_single:
            return bool(replication)
        is_in_sync = (
            replication.get("role") == "master" or replication.get("master_link_status") == "up"
        )
        return is_in_sync and bool(await self._query(node, "SENTINEL", "CKQUORUM", PRIMARY))

    async def primaries(self) -> Sequence[str]:
        """Return the servers that accept writes, the most recent primary first.

        If faults must spare the primary, wait for a planned failover that is in progress. A fault
        would otherwise choose the replica that is about to be promoted.
        """
        switchover = self._switchover
        was_idle = switchover is None or switchover.done()
        leaders = await self._query_primaries()
        is_current = was_idle and switchover is self._switchover
        if is_current or self._switchover is None or not self._spares_primary:
            return leaders
        await asyncio.wait([self._switchover], timeout=_SWITCHOVER_TIMEOUT_S)
        return await self._query_primaries()

    async def _query_primaries(self) -> Sequence[str]:
        names = self._testbed.nodes
        replications = await asyncio.gather(*map(self._replication, names))
        return latest_first(dict(zip(names, replications, strict=True)))

    async def switch_over(self, old: str, new: str) -> None:
        """Run a planned failover. It continues after a timeout, or if this call is cancelled.

        Raises:
            Definite: the old primary has kept its role.
            Undetermined: the sentinels began their own failover.
        """
        if self._switchover is not None and not self._switchover.done():
            raise Definite("busy", "an earlier planned failover has not finished")
        switchover = Switchover(self._testbed.nodes, self._query, old=old, new=new)
        task = self._switchover = asyncio.create_task(switchover.run())
        task.add_done_callback(lambda _: task.cancelled() or task.exception())  # not logged
        # The fault that interrupts a failover may be healed only after this call has returned.
        await asyncio.wait([task], timeout=_SWITCHOVER_TIMEOUT_S)
        if not task.done():
            raise Undetermined("timeout", f"{old} or {new} does not respond")
        task.result()

    async def _connections(
        self, node: str
    ) -> tuple[ReconnectingConnection, ReconnectingConnection | None]:
        node_connection = ReconnectingConnection(partial(self._open, node), self._timeout_s)
        if self._is_single:
            primary_connection = node_connection
        else:
            sentinel_client = self._sentinel_clients[node]
            primary_connection = ReconnectingConnection(
                sentinel_client.open, self._timeout_s, sentinel_client.holds
            )
        retries = DriverOptions.of(self._spec).driver_retries
        primary_connection.retries = node_connection.retries = retries
        await primary_connection.open()
        return primary_connection, node_connection if self._reads_replicas else None

    async def stop(self) -> None:
        await end_tasks([*self._listeners, *filter(None, [self._switchover])])
        await super().stop()


def latest_first(replications: Mapping[str, Mapping[str, str]]) -> Sequence[str]:
    """Return the nodes that accept writes, the most recent primary first.

    A promoted server records the replication id of its predecessor. Among unrelated primaries, one
    with replicas comes first, because a restarted old primary has none.

    >>> old = {"role": "master", "master_replid": "a", "master_replid2": "0", "connected_slaves": "2"}
    >>> new = {"role": "master", "master_replid": "b", "master_replid2": "a", "connected_slaves": "1"}
    >>> latest_first({"n1": old, "n2": new, "n3": {"role": "slave"}, "n4": {}})
    ['n2', 'n1']
    """
    primaries = {
        name: fields for name, fields in replications.items() if fields.get("role") == "master"
    }
    names_by_id = {fields["master_replid"]: name for name, fields in primaries.items()}

    def rank(name: str) -> tuple[int, int]:
        predecessor, generation = primaries[name], 0
        while generation < len(names_by_id) and predecessor["master_replid2"] in names_by_id:
            predecessor, generation = (
                primaries[names_by_id[predecessor["master_replid2"]]],
                generation + 1,
            )
        return generation, int(primaries[name]["connected_slaves"])

    return sorted(primaries, key=rank, reverse=True)


def servers_of(spec: TestSpec) -> tuple[Endpoint, ...]:
    """Return the servers of ``--endpoints``, or nothing if the test starts its own.

    Raises:
        RequestError: a URL is invalid, or has an invalid database or TLS file.
    """
    endpoints = endpoints_of(spec, _SCHEMES)
    for endpoint in endpoints:
        if not (endpoint.path or "0").isdecimal():
            raise RequestError(
                f"invalid database {endpoint.path!r} in --endpoints "
                f"{endpoint.address}/{endpoint.path}: expected a database number, such as 0"
            )
        if endpoint.scheme == "rediss":
            tls_of(endpoint)
    return endpoints


class Servers(ExistingSystem):
    """Existing Redis servers."""

    _txn_prefix = ""

    def __init__(self, spec: TestSpec, timeout_s: float) -> None:
        super().__init__(spec, servers_of(spec), self._open_session, self._remove)
        self._timeout_s = timeout_s
        self._lease_s = LeaseOptions.of(spec).lease_s
        self._retries = DriverOptions.of(spec).driver_retries
        self._checks_memory = not allows_side_effects(spec)

    async def ready(self) -> None:
        """Check that the servers share one database, by writing to each and reading from the first.

        Raises:
            HostError: a server does not respond, rejects the login, or has a different database.
        """
        first, *_ = self.endpoints.values()
        for endpoint in self._servers():
            connection, first_connection = (
                self._connection_to(endpoint),
                self._connection_to(first),
            )
            keys = [f"{self.prefix}{self._txn_prefix}ready-{number}" for number in (1, 2)]
            try:
                if self._checks_memory and endpoint is first:
                    await self._reject_full_servers(endpoint)
                await connection.ask(
                    "MSET", keys[0], endpoint.address, keys[1], endpoint.address
                )
                value = await first_connection.ask("GET", keys[0])
            except (Definite, Undetermined) as error:
                remedy = _REMEDIES.get(
                    error.code, "Check that it is running and that the address is correct."
                )
                raise HostError(
                    f"cannot use the server at {endpoint.address}: "
                    f"{error.detail.rstrip('.')}. {remedy}"
                ) from None
            finally:
                await connection.close()
                await first_connection.close()
            if value != endpoint.address.encode():
                raise HostError(
                    f"a value written to {endpoint.address} is not visible at "
                    f"{first.address}. All addresses in --endpoints must serve the same data."
                )

    async def _primary_addresses(self, endpoint: Endpoint) -> set[str]:
        return {endpoint.address}

    async def _reject_full_servers(self, endpoint: Endpoint) -> None:
        for address in await self._primary_addresses(endpoint):
            connect = partial(connect_as, endpoint, address)
            async with closing(ReconnectingConnection(connect, self._timeout_s)) as connection:
                [reply] = await connection.ask_all([("INFO", "memory")])
            info = info_of(reply) if isinstance(reply, bytes) else {}
            limit, used = (int(info.get(name, 0)) for name in ("maxmemory", "used_memory"))
            if 0 < limit < used + HEADROOM_BYTES:
                raise side_effect_error(
                    address,
                    f"it uses {used:,} of {limit:,} bytes, so the test's keys could make it evict "
                    "other keys or reject writes. Raise maxmemory",
                )

    async def server_versions(self) -> Sequence[str]:
        versions = []
        for endpoint in self._servers():
            direct = ReconnectingConnection(
                partial(connect_as, endpoint, endpoint.address), self._timeout_s
            )
            async with closing(direct) as connection:
                [reply] = await connection.ask_all([("INFO", "server")])
            versions.append(server_name(reply) if isinstance(reply, bytes) else "")
        return versions

    async def settings(self) -> Mapping[str, str]:
        """Return the settings of the first server. All servers belong to one database."""
        async with closing(
            self._connection_to(next(iter(self.endpoints.values())))
        ) as connection:
            return await settings_of(connection)

    async def txn(self, node: str) -> Transactions:
        connection = self._connection_to(self.endpoints[node])
        return TxnSession(connection, prefix=self.prefix + self._txn_prefix)

    async def lock(self, node: str) -> Locks:
        connection = self._connection_to(self.endpoints[node])
        return LockSession(
            connection, connection.another(), lease_s=self._lease_s, prefix=self.prefix
        )

    async def _open_session(self, endpoint: Endpoint) -> KvSession:
        connection = self._connection_to(endpoint)
        await connection.open()
        return KvSession(connection)

    async def _remove(self, endpoint: Endpoint, prefix: str) -> None:
        async with closing(self._connection_to(endpoint)) as connection:
            async for keys in scan(connection, f"{prefix}*"):
                await connection.ask("DEL", *keys)

    def _connection_to(self, endpoint: Endpoint) -> ReconnectingConnection:
        connect = partial(connect_as, endpoint, endpoint.address)
        return ReconnectingConnection(connect, self._timeout_s, retries=self._retries)


async def connect_as(endpoint: Endpoint, address: str) -> Connection:
    """Connect to ``address`` with the user, the database and the TLS files of an endpoint."""
    files = {"ssl_ca_certs": "cafile", "ssl_certfile": "certfile", "ssl_keyfile": "keyfile"}
    tls = {name: endpoint.options.get(option) for name, option in files.items()}
    return await connected(
        address,
        username=endpoint.user,
        password=secret_of(_PASSWORD),
        database=int(endpoint.path or 0),
        tls=tls if endpoint.scheme == "rediss" else None,
    )
