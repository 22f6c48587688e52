"""The cluster that ``splitbrain up`` starts, with nodes that a test can kill individually."""

from __future__ import annotations

import asyncio
import contextlib
import time
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.cluster.messages import pd
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.systems.minitikv.up.cluster import FixedLayout
from tests.cluster.rpc.processes import Cluster, find_port

__all__ = ["WholeCluster", "wait_for_bootstrap"]

_BOOTSTRAP_TIMEOUT_S = 15.0


class WholeCluster(Cluster):
    """Three stores and three placement driver members.

    Attributes:
        members: the names of the PD members. ``nodes`` has the names of the stores.
    """

    def __init__(self, directory: Path, mode: str, scale: float = 1 / 3) -> None:
        super().__init__(directory)
        self._shape = FixedLayout(mode=mode)
        self._scale = scale
        self.members = self._shape.members
        assert (self._shape.names, len(self.members)) == (self.nodes, 3)
        self.addresses |= {member: f"127.0.0.1:{find_port()}" for member in self.members}

    def config(self, node: str, **more: Any) -> dict[str, Any]:
        plan = self._shape.plan(node)
        parts = {"store": plan.store, "pd": plan.pd}
        return {
            **super().config(node, **more),
            "stores": plan.stores,
            "store": None,
            **{
                name: msgspec.to_builtins(msgspec.structs.replace(part, scale=self._scale))
                for name, part in parts.items()
                if part is not None
            },
        }

    @property
    def pd(self) -> list[str]:
        """The placement driver addresses to give to clients."""
        return [self.addresses[member] for member in self.members]

    async def start_serving(self) -> str:
        """Start all nodes, and return the leader store once the placement driver reports one."""
        nodes = (*self.nodes, *self.members)
        for node in nodes:
            self.start(node)
        for node in nodes:
            await self.ready(node)
        leader = await self.leader()
        caller = GrpcCaller(self.addresses, self.nodes)
        try:
            await wait_for_bootstrap(caller, self.members)
        finally:
            await caller.close()
        return leader


async def wait_for_bootstrap(caller: GrpcCaller, members: tuple[str, ...]) -> str:
    """Wait until PD reports a leader for the first region, and return PD's leader."""
    deadline = time.monotonic() + _BOOTSTRAP_TIMEOUT_S
    while time.monotonic() < deadline:
        for member in members:
            with contextlib.suppress(OSError, EOFError):
                answer = await caller.call(member, pd.GetRegion(b"k"), timeout_s=1)
                if answer.error is None and answer.region.leader is not None:
                    return member
        await asyncio.sleep(0.05)
    raise AssertionError("the placement driver did not report a region in time")
