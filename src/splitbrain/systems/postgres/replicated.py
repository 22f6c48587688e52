"""A primary and its standbys that the test has started: clients use the current primary."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.systems.postgres.failover import Group
from splitbrain.systems.postgres.launch import USER
from splitbrain.systems.postgres.members import Members
from splitbrain.systems.postgres.session import DIALECT, Connection
from splitbrain.systems.program import ProgramSystem
from splitbrain.systems.sql import replicated

_READY_POLL_S: Final = 0.05


class Replicated(replicated.Replicated):
    """Several servers, of which one is the primary at a time."""

    def __init__(
        self,
        system: ProgramSystem,
        spec: TestSpec,
        testbed: Testbed,
        group: Group,
        servers: Mapping[str, str],
    ) -> None:
        super().__init__(system, spec, testbed, DIALECT, self._open)
        self._servers = servers
        self._op_timeout_s = system.op_timeout_s(spec)
        self._group = group
        sources = {
            name: {other: _source(address) for other, address in testbed.links(name).items()}
            for name in testbed.nodes
        }
        self._members = Members(group, testbed.nodes, servers, sources)

    async def start(self) -> None:
        await self._members.start()

    async def ready(self) -> None:
        """Wait until the first server serves, and all others have a copy."""
        while not self._members.whole():
            self.raise_crash()
            await asyncio.sleep(_READY_POLL_S)
        await super().ready()

    async def _open(self, node: str) -> Connection:
        """Connect to the primary, for clients of every node."""
        return await Connection.open(
            self._servers[self._members.leader],
            self._op_timeout_s,
            confirms=self._group.synchronous,
        )

    async def _connect_to_node(self, node: str) -> Connection:
        return await Connection.open(self._servers[node], self._op_timeout_s)

    async def primaries(self) -> Sequence[str]:
        return [self._members.leader] if self._members.leads() else []

    async def stop(self) -> None:
        await self._members.close()
        await super().stop()


def _source(address: str) -> str:
    """The connection string of a standby; the password is in its environment, and so not in its log."""
    host, _, port = address.rpartition(":")
    return f"host={host} port={port} user={USER} sslmode=disable gssencmode=disable"
