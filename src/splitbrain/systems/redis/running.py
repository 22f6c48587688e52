"""Servers that the test has started, and which of them clients use."""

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
from splitbrain.errors import Definite, Undetermined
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
from splitbrain.systems.redis.sessions import KvSession, TxnSession

_QUERY_TIMEOUT_S: Final = 0.5


class Started(Running):
    """One server, or a primary and its replicas with sentinels.

    Args:
        system: see ``Running``, like the next two.
        spec: the test.
        testbed: where it runs.
        password: of all servers and sentinels.
    """

    def __init__(
        self, system: ProgramSystem, spec: TestSpec, testbed: Testbed, password: str
    ) -> None:
        super().__init__(system, spec, testbed)
        self._password = password
        self._timeout_s = system.op_timeout_s(spec)
        self._reads_replicas = spec.options.get("read-from") == "eventual"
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
        line = Line(partial(self._open, leader), self._timeout_s)
        try:
            return await settings_of(line)
        finally:
            await line.close()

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
        """The same for transactions."""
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
