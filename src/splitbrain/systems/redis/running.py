"""Redis servers under test: those that the test has started, and existing ones."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from redis.asyncio import Connection

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.workload import Kv, Transactions
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.systems.endpoints import Endpoint, endpoints_of, secret_of, tls_of
from splitbrain.systems.existing_system import ExistingSystem, reads_own_node
from splitbrain.systems.program import ProgramSystem, Running
from splitbrain.systems.redis.connection import (
    Guide,
    Line,
    connected,
    info_of,
    server_name,
    settings_of,
)
from splitbrain.systems.redis.node import PRIMARY
from splitbrain.systems.redis.session import KvSession, TxnSession
from splitbrain.systems.sessions import closing

_QUERY_TIMEOUT_S: Final = 0.5


_SCHEMES: Final = {"redis": 6379, "rediss": 6379}
_PASSWORD: Final = "REDISCLI_AUTH"  # noqa: S105 - the variable that redis-cli reads
_REMEDIES: Final = {
    "no-login": f"give the password by {_PASSWORD}, and the user in the URL",
    "read-only": "it is a replica; give the address of the primary",
    "other-node": "Redis Cluster is not supported; give a server that is not part of one",
}
"""By the code of an error."""


class Started(Running):
    """One server, or a primary and its replicas with sentinels.

    Args:
        password: of all servers and sentinels.
    """

    def __init__(
        self, system: ProgramSystem, spec: TestSpec, testbed: Testbed, password: str
    ) -> None:
        super().__init__(system, spec, testbed)
        self._password = password
        self._timeout_s = system.op_timeout_s(spec)
        self._reads_replicas = reads_own_node(spec)
        self._is_single = len(testbed.nodes) == 1
        self._nodes = {node.address: name for name, node in testbed.nodes.items()}
        self._guides = (
            {} if self._is_single else {name: self._make_guide(name) for name in testbed.nodes}
        )
        self._listeners: list[asyncio.Task[None]] = []

    def _make_guide(self, node: str) -> Guide:
        client_address = self._testbed.client_address
        return Guide(
            [
                client_address(name, port="sentinel")
                for name in sorted(self._testbed.nodes, key=node.__ne__)
            ],
            {address: client_address(name) for address, name in self._nodes.items()},
            self._password,
        )

    async def ready(self) -> None:
        """Wait until every replica is in sync, and the sentinels could fail over."""
        for name in self._testbed.nodes:
            await self.wait_until(partial(self._serves, name))
        self._listeners = [
            asyncio.create_task(guide.listen()) for guide in self._guides.values()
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
        """The servers that accept writes, the latest primary first."""
        names = self._testbed.nodes
        replications = await asyncio.gather(*map(self._replication, names))
        return latest_first(dict(zip(names, replications, strict=True)))

    async def _replication(self, node: str) -> Mapping[str, str]:
        """The server's replication status; empty if it does not answer."""
        return info_of(await self._query(node, "INFO", "replication") or b"")

    async def server_versions(self) -> Sequence[str]:
        replies = [await self._query(node, "INFO", "server") for node in self._testbed.nodes]
        return [server_name(reply or b"") for reply in replies]

    async def settings(self) -> Mapping[str, str]:
        """The settings of the primary."""
        leader, *_ = await self.primaries() or self._testbed.nodes
        async with closing(Line(partial(self._open, leader), self._timeout_s)) as line:
            return await settings_of(line)

    async def _query(self, node: str, *arguments: str) -> Any:
        """The reply of a node's server or sentinel; None if it does not answer."""
        port = "sentinel" if arguments[0] == "SENTINEL" else ""
        address = self._testbed.client_address(node, port=port)
        line = Line(partial(connected, address, password=self._password), _QUERY_TIMEOUT_S)
        try:
            return await line.ask(*arguments)
        except (Definite, Undetermined):
            return None
        finally:
            await line.close()

    async def kv(self, node: str) -> Kv:
        """A session with the primary; with read-from=eventual it reads from the node's own server."""
        return KvSession(*await self._lines(node))

    async def txn(self, node: str) -> Transactions:
        return TxnSession(*await self._lines(node))

    async def _lines(self, node: str) -> tuple[Line, Line | None]:
        node_line = Line(partial(self._open, node), self._timeout_s)
        if self._is_single:
            primary_line = node_line
        else:
            guide = self._guides[node]
            primary_line = Line(guide.open, self._timeout_s, guide.holds)
        await primary_line.open()
        return primary_line, node_line if self._reads_replicas else None

    async def _open(self, node: str) -> Connection:
        return await connected(self._testbed.client_address(node), password=self._password)

    async def stop(self) -> None:
        await end_tasks(self._listeners)
        await super().stop()


def latest_first(replications: Mapping[str, Mapping[str, str]]) -> Sequence[str]:
    """The nodes that accept writes, the latest primary first.

    A promoted server keeps the replication id of its predecessor.  Among the others a server with
    replicas comes first: an old primary that restarts has none.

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
    """The servers of ``--endpoints``; none if the test starts its own.

    Raises:
        RequestError: a URL is invalid, or has an invalid database or TLS file.
    """
    endpoints = endpoints_of(spec, _SCHEMES)
    for endpoint in endpoints:
        if not (endpoint.path or "0").isdecimal():
            raise RequestError(
                f"--endpoints {endpoint.address}/{endpoint.path}: what follows the address is the "
                "number of a database, such as 0"
            )
        if endpoint.scheme == "rediss":
            tls_of(endpoint)
    return endpoints


class Servers(ExistingSystem):
    """See ``contracts.system.RunningSystem``."""

    def __init__(self, spec: TestSpec, timeout_s: float) -> None:
        super().__init__(spec, servers_of(spec), self._open_session, self._remove)
        self._timeout_s = timeout_s

    async def ready(self) -> None:
        """Write at every server, and read it back at the first: they must be one database.

        Raises:
            HostError: one does not answer, refuses the login, or is another database.
        """
        first, *_ = self.endpoints.values()
        for endpoint in self._servers():
            line, first_line = self._line(endpoint), self._line(first)
            keys = [f"{self.prefix}ready-{number}" for number in (1, 2)]
            try:
                await line.ask("MSET", keys[0], endpoint.address, keys[1], endpoint.address)
                value = await first_line.ask("GET", keys[0])
            except (Definite, Undetermined) as error:
                remedy = _REMEDIES.get(error.code, "is it running, and is the address right?")
                raise HostError(
                    f"{endpoint.address} does not serve: {error.detail.rstrip('.')}; {remedy}"
                ) from None
            finally:
                await line.close()
                await first_line.close()
            if value != endpoint.address.encode():
                raise HostError(
                    f"--endpoints: {first.address} does not show a write to {endpoint.address}; "
                    "give addresses of one database"
                )

    async def server_versions(self) -> Sequence[str]:
        versions = []
        for endpoint in self._servers():
            async with closing(self._line(endpoint)) as line:
                [reply] = await line.ask_all([("INFO", "server")])
            versions.append(server_name(reply) if isinstance(reply, bytes) else "")
        return versions

    async def settings(self) -> Mapping[str, str]:
        """The settings of the first server; all belong to one database."""
        async with closing(self._line(next(iter(self.endpoints.values())))) as line:
            return await settings_of(line)

    async def txn(self, node: str) -> Transactions:
        """A session of the vocabulary ``txn``."""
        return TxnSession(self._line(self.endpoints[node]), prefix=self.prefix)

    async def _open_session(self, endpoint: Endpoint) -> KvSession:
        line = self._line(endpoint)
        await line.open()
        return KvSession(line)

    async def _remove(self, endpoint: Endpoint, prefix: str) -> None:
        line, cursor = self._line(endpoint), b"0"
        try:
            while True:
                cursor, keys = await line.ask(
                    "SCAN", cursor, "MATCH", f"{prefix}*", "COUNT", "1000"
                )
                if keys:
                    await line.ask("DEL", *keys)
                if cursor == b"0":
                    return
        finally:
            await line.close()

    def _line(self, endpoint: Endpoint) -> Line:
        files = {"ssl_ca_certs": "cafile", "ssl_certfile": "certfile", "ssl_keyfile": "keyfile"}
        tls = {name: endpoint.options.get(option) for name, option in files.items()}
        connect = partial(
            connected,
            endpoint.address,
            username=endpoint.user,
            password=secret_of(_PASSWORD),
            database=int(endpoint.path or 0),
            tls=tls if endpoint.scheme == "rediss" else None,
        )
        return Line(connect, self._timeout_s)
