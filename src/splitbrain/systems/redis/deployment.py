"""Redis servers during a run. The methods import the driver only when they are called."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from splitbrain import (
    QUERY_TIMEOUT_S,
    Definite,
    Deployment,
    Endpoint,
    FaultWording,
    HostError,
    Links,
    Setting,
    StandardOptions,
    Undetermined,
    maintenance,
    reads_own_node,
)
from splitbrain.systems.common.pods import ROLE_TIMEOUT_S, has_existing_replicas
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.side_effects import HasCapacity, allows_side_effects
from splitbrain.systems.redis.options import RedisOptions, unless_older_than

if TYPE_CHECKING:
    from redis.asyncio import Connection

    from splitbrain.systems.redis.connection import Open, ReconnectingConnection
    from splitbrain.systems.redis.pods import PrimarySearch

_QUERY_TIMEOUT_S: Final = 0.5
_NOT_READ_BACK: Final = ("requirepass", "masterauth", "dir", "replicaof")
_UNITS: Final = {"k": 10**3, "m": 10**6, "g": 10**9}


class RedisDeployment(Deployment, HasCapacity):
    """What all topologies share. A subclass determines which started server a client uses."""

    routes_connections = True
    _txn_prefix = ""

    def __init__(self) -> None:
        from splitbrain.systems.redis.existing import servers_of

        self._options = StandardOptions.of(self.spec)
        self._reads_replicas = reads_own_node(self.spec)
        self._spares_primary = self._options.targets == ("follower",)
        self._nodes = {node.address: name for name, node in self.testbed.nodes.items()}
        self._endpoints = {endpoint.url: endpoint for endpoint in servers_of(self.spec)}
        self.__monitors: dict[str, ReconnectingConnection] = {}
        self.__searches: dict[str, PrimarySearch] = {}

    async def open_session(self, node: str, vocabulary: str) -> Any:
        from splitbrain.systems.redis.session import KvSession, LockSession, TxnSession

        if endpoint := self._endpoints.get(self.address(node)):
            primary, replica = self._connection_to(endpoint), None
            if vocabulary == "kv":
                await primary.open()
        else:
            primary, replica = await self._connections(node)
        if vocabulary == "txn":
            return TxnSession(primary, replica, prefix=self.namespace + self._txn_prefix)
        if vocabulary == "lock":
            return LockSession(primary, primary.another(), lease_s=self._options.lease_s)
        return KvSession(primary, replica)

    async def leaders(self) -> Sequence[str]:
        raise NotImplementedError

    async def _connections(
        self, node: str
    ) -> tuple[ReconnectingConnection, ReconnectingConnection | None]:
        """Return a client's connection for writes, and another if reads go to a replica."""
        raise NotImplementedError

    async def _open(self, node: str) -> Connection:
        from redis.exceptions import AuthenticationError

        from splitbrain.systems.redis.connection import connected

        address, password = self.testbed.client_address(node), self.system.password
        try:
            return await connected(address, password=password)
        except AuthenticationError:
            # If a sweep has removed the password, Redis accepts only a login with a user name.
            # The first attempt has none, because Redis 5 does not support user names.
            return await connected(address, password=password, username="default")

    async def _query(self, node: str, *arguments: str) -> Any:
        """Return the reply from a node's server or sentinel, or None if it does not respond."""
        from splitbrain.systems.redis.connection import ReconnectingConnection, connected

        port = "sentinel" if arguments[0] in ("SENTINEL", "PUBLISH") else ""
        address = self.testbed.client_address(node, port=port)
        connection = ReconnectingConnection(
            partial(connected, address, password=self.system.password), _QUERY_TIMEOUT_S
        )
        try:
            return await connection.ask(*arguments)
        except (Definite, Undetermined):
            return None
        finally:
            await connection.close()

    async def _replication(self, node: str) -> Mapping[str, str]:
        """Return the server's replication status, which is empty if it does not respond."""
        from splitbrain.systems.redis.connection import info_of

        return info_of(await self._query(node, "INFO", "replication") or b"")

    async def server_time(self, node: str) -> float | None:
        reply = await self._query(node, "TIME")
        if not reply:
            return None
        seconds, microseconds = reply
        return int(seconds) + int(microseconds) / 1e6

    def _direct(self, node: str, timeout_s: float = 0) -> ReconnectingConnection:
        from splitbrain.systems.redis.connection import ReconnectingConnection

        return ReconnectingConnection(partial(self._open, node), timeout_s or self.timeout_s)

    async def ask(self, node: str, *arguments: str) -> Any:
        """Send one command to a node's server. See ``ReconnectingConnection.ask``."""
        async with closing(self._direct(node)) as connection:
            return await connection.ask(*arguments)

    async def server_version(self, node: str) -> str:
        from splitbrain.systems.redis.connection import server_name
        from splitbrain.systems.redis.existing import info_at

        if endpoint := self._endpoints.get(self.address(node)):
            reply = await info_at(endpoint, endpoint.address, "server", self._admin_timeout_s)
        else:
            reply = await self._query(node, "INFO", "server")
        return server_name(reply) if reply else ""

    async def server_settings(self) -> Mapping[str, str]:
        """Return the settings of the primary."""
        from splitbrain.systems.redis.connection import settings_of

        if self._endpoints:
            connection = self._connection_to(self._first_endpoint())
        else:
            candidates = await self.leaders() or list(self.testbed.nodes)
            connection = self._direct(candidates[0])
        async with closing(connection):
            return await settings_of(connection)

    async def applied_settings(self, node: str) -> Sequence[Setting]:
        nodes = self.testbed.nodes
        program = self.system.program(self.spec, nodes[node], Links.direct(nodes, node))
        lines = program.files["redis.conf"].decode().splitlines()
        pairs = (line.partition(" ") for line in lines)
        wanted = {name: value for name, _, value in pairs if name not in _NOT_READ_BACK}
        essential = ("appendonly", *RedisOptions.of(self.spec).server_settings())
        settings = []
        async with closing(self._direct(node, QUERY_TIMEOUT_S)) as connection:
            for name, value in wanted.items():
                reply = await connection.ask("CONFIG", "GET", name)
                reported = reply[1].decode() if reply else None
                settings.append(Setting(name, value, reported, name in essential, _UNITS))
        return settings

    async def _completed_rewrites(self, node: str) -> int:
        """Return how many rewrites of the append-only file the server has completed.

        Raises:
            Definite: the server does not count them.
        """
        from splitbrain.systems.redis.connection import info_of

        info = info_of(await self.ask(node, "INFO", "persistence"))
        if "aof_rewrites" not in info:
            raise Definite("not-supported", "only Redis 7.0 and later count rewrites")
        is_unfinished = (
            info["aof_rewrite_in_progress"] == "1" or info["aof_last_bgrewrite_status"] != "ok"
        )
        started_count = int(info["aof_rewrites"])
        return started_count - 1 if is_unfinished else started_count

    @maintenance(
        probe=_completed_rewrites,
        keeps_data=True,
        unless=unless_older_than(7, 0),
        wording=FaultWording("AOF rewrite", "the append-only file was rewritten on {nodes}"),
    )
    async def rewrite_aof(self, node: str) -> None:
        """Makes a Redis or Valkey server rewrite its append-only file."""
        await self.ask(node, "BGREWRITEAOF")

    # --- existing servers -------------------------------------------------------------------------

    async def _ask_pod(self, node: str, *arguments: str) -> Any:
        from splitbrain.systems.redis.connection import ReconnectingConnection
        from splitbrain.systems.redis.existing import connect_as

        if node not in self.__monitors:
            endpoint = self._endpoints[self.address(node)]
            connect = partial(connect_as, endpoint, endpoint.address)
            self.__monitors[node] = ReconnectingConnection(connect, ROLE_TIMEOUT_S)
        return await self.__monitors[node].ask(*arguments)

    async def term_of_pod(self, node: str) -> int:
        """Prefer a primary that has replicas, because a restarted pod may begin as a primary."""
        from splitbrain.systems.redis.connection import info_of

        info = info_of(await self._ask_pod(node, "INFO", "replication"))
        if info["role"] != "master":
            return 0
        return 1 if info.get("connected_slaves", "0") == "0" else 2

    async def close(self) -> None:
        for connection in self.__monitors.values():
            await connection.close()

    def _first_endpoint(self) -> Endpoint:
        return next(iter(self._endpoints.values()))

    async def check_servers(self) -> None:
        """Check that the servers share one database, by writing to each and reading from the first."""
        from splitbrain.systems.redis.existing import explaining, reject_full_server

        first = self._first_endpoint()
        if not allows_side_effects(self.spec):
            with explaining(first):
                for address in await self._primary_addresses(first):
                    await reject_full_server(first, address, self._admin_timeout_s)
        key, other_key = (
            f"{self.namespace}{self._txn_prefix}ready-{number}" for number in (1, 2)
        )
        for endpoint in self._endpoints.values():
            with explaining(endpoint):
                async with closing(self._admin_connection(endpoint)) as connection:
                    await connection.ask(
                        "MSET", key, endpoint.address, other_key, endpoint.address
                    )
                async with closing(self._admin_connection(first)) as connection:
                    value = await connection.ask("GET", key)
            if value != endpoint.address.encode():
                raise HostError(
                    f"a value written to {endpoint.address} is not visible at "
                    f"{first.address}. All addresses in --endpoints must serve the same data."
                )

    async def almost_full_servers(self) -> dict[str, str]:
        from splitbrain.systems.redis.existing import memory_risk

        first, risks = self._first_endpoint(), {}
        for address in await self._primary_addresses(first):
            with contextlib.suppress(Definite, Undetermined):
                if risk := await memory_risk(first, address, self._admin_timeout_s):
                    risks[address] = risk
        return risks

    async def _primary_addresses(self, endpoint: Endpoint) -> set[str]:
        if has_existing_replicas(self.spec):  # any of them can become the primary
            return {each.address for each in self._endpoints.values()}
        return {endpoint.address}

    async def drop_namespace(self) -> None:
        from splitbrain.systems.redis.connection import scan

        async with closing(self._admin_connection(self._first_endpoint())) as connection:
            async for keys in scan(connection, f"{self.namespace}*"):
                await connection.ask("DEL", *keys)

    @property
    def _admin_timeout_s(self) -> float:
        """The timeout for checks and cleanup, which a short ``op-timeout`` must not fail."""
        return max(self.timeout_s, QUERY_TIMEOUT_S)

    def _admin_connection(self, endpoint: Endpoint) -> ReconnectingConnection:
        return self._connection_to(endpoint, self._admin_timeout_s)

    def _connection_to(
        self, endpoint: Endpoint, timeout_s: float = 0
    ) -> ReconnectingConnection:
        from splitbrain.systems.redis.connection import ReconnectingConnection
        from splitbrain.systems.redis.existing import connect_as
        from splitbrain.systems.redis.pods import PrimarySearch

        connect: Open = partial(connect_as, endpoint, endpoint.address)
        if has_existing_replicas(self.spec):
            others = [each for each in self._endpoints.values() if each != endpoint]
            search = PrimarySearch([endpoint, *others])
            connect = self.__searches.setdefault(endpoint.url, search).connect
        return ReconnectingConnection(
            connect, timeout_s or self.timeout_s, retries=self._options.driver_retries
        )
