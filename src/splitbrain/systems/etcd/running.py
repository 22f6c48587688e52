"""Members that the test has started."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Inhabited, Testbed
from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.etcd.member import Access, Member
from splitbrain.systems.etcd.sessions import Sessions, status_of
from splitbrain.systems.program import ProgramSystem, Running

_STATUS_TIMEOUT_S: Final = 0.5


class Started(Sessions, Running):
    """See ``contracts.system.RunningSystem``."""

    def __init__(self, system: ProgramSystem, spec: TestSpec, testbed: Testbed) -> None:
        super().__init__(system, spec, testbed)
        self.test = spec
        self.prefix = testbed.key_prefix if isinstance(testbed, Inhabited) else ""
        self.op_timeout_s = system.op_timeout_s(spec)
        self._members = {
            name: self._member_at(name, _STATUS_TIMEOUT_S) for name in testbed.nodes
        }

    def member(self, node: str) -> Member:
        return self._member_at(node, self.op_timeout_s)

    def _member_at(self, node: str, timeout_s: float) -> Member:
        return Member(self._testbed.client_address(node), Access(timeout_s=timeout_s))

    async def ready(self) -> None:
        """Wait until every member serves a linearizable read, which needs a leader."""
        for node, member in self._members.items():
            await self.wait_until(partial(status_of, member, node))
            await self.wait_until(partial(member.ask, pb.RangeRequest(key=b"ready")))

    async def primaries(self) -> Sequence[str]:
        terms = await asyncio.gather(*(self._leader_term(name) for name in self._members))
        terms_of_nodes = sorted(zip(terms, self._members, strict=True), reverse=True)
        return [name for term, name in terms_of_nodes if term]

    async def _leader_term(self, node: str) -> int:
        """The term in which the node's member leads; 0 if it does not lead or does not answer."""
        try:
            status = await status_of(self._members[node], node)
        except (Definite, Undetermined):
            return 0
        return status.raft_term if status.leader == status.header.member_id else 0

    async def stop(self) -> None:
        for member in self._members.values():
            await member.close()
        await super().stop()
