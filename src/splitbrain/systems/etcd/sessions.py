"""Sessions with a cluster of etcd, whether the test started it or not."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain.contracts.option import values_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Transactions
from splitbrain.errors import HostError
from splitbrain.systems.etcd.bugs import numbers_of
from splitbrain.systems.etcd.locks import LockSession
from splitbrain.systems.etcd.member import Member
from splitbrain.systems.etcd.options import OPTIONS, serializable_reads
from splitbrain.systems.etcd.session import KvSession
from splitbrain.systems.etcd.transactions import TxnSession
from splitbrain.systems.program import Prefixed

_MIN_VERSION: Final = (3, 3)
"""The first version that compares ranges, without which a transaction would miss new keys."""


class Sessions:
    """Opens sessions; each has a connection of its own with its node's member.

    Attributes:
        test: with its options.
        prefix: before each key.
        op_timeout_s: how long a client waits for one request.
    """

    test: TestSpec
    prefix: str
    op_timeout_s: float

    def member(self, node: str) -> Member:
        """A new connection with the node's member."""
        raise NotImplementedError

    async def settings(self) -> Mapping[str, str]:
        """The oldest version among the members."""
        return {"version": min(await self._versions(), key=numbers_of)}

    async def server_versions(self) -> Sequence[str]:
        return [f"etcd {version}" for version in await self._versions()]

    async def _versions(self) -> list[str]:
        members = {node: self.member(node) for node in self.test.nodes}
        try:
            statuses = [await status_of(member, node) for node, member in members.items()]
        finally:
            for member in members.values():
                await member.close()
        return [status.version for status in statuses]

    async def kv(self, node: str) -> Any:
        session = KvSession(self.member(node), serializable=serializable_reads(self.test))
        return Prefixed(session, self.prefix)

    async def txn(self, node: str) -> Transactions:
        return TxnSession(self.member(node), self.prefix)

    async def lock(self, node: str) -> Any:
        lease_s = int(values_of(OPTIONS, self.test.options)["lease-s"])
        session = LockSession(self.member(node), timeout_s=self.op_timeout_s, lease_s=lease_s)
        return Prefixed(session, self.prefix)


async def status_of(member: Member, place: str) -> pb.StatusResponse:
    """The status of a member.

    Raises:
        HostError: it is too old.
        Definite: it does not answer.
        Undetermined: likewise.
    """
    status: pb.StatusResponse = await member.ask(pb.StatusRequest(), leaderless=True)
    if numbers_of(status.version) < _MIN_VERSION:
        min_version = ".".join(map(str, _MIN_VERSION))
        raise HostError(
            f"{place} runs etcd {status.version}; the test needs {min_version} or newer"
        )
    return status
