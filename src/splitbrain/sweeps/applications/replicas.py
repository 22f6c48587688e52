"""The replicas of a service in a stack."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Sequence
from typing import Final

from splitbrain.contracts.running import RunningSystem
from splitbrain.errors import Definite, HostError, Undetermined
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.common.replicas import LaggingReplicas

_POLL_S: Final = 0.05


class Replicas:
    """The nodes that follow a primary. They have ``ready_s`` to catch up with it."""

    def __init__(
        self, primary: str, nodes: Sequence[str], deployment: LaggingReplicas, ready_s: float
    ) -> None:
        self.primary = primary
        self.nodes = nodes
        self._deployment = deployment
        self._ready_s = ready_s

    @classmethod
    async def of(
        cls, running: RunningSystem, nodes: Sequence[str], ready_s: float
    ) -> Replicas | None:
        """Return None unless the first node of a service is its only primary."""
        deployment = running.deployment if isinstance(running, DeployedCluster) else None
        primary, *replicas = nodes
        if not (replicas and isinstance(deployment, LaggingReplicas)):
            return None
        if list(await running.primaries()) != [primary]:
            return None
        return cls(primary, replicas, deployment, ready_s)

    @contextlib.asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as holds:
            for node in self.nodes:
                await holds.enter_async_context(self._deployment.holding_replication(node))
            yield

    async def positions(self) -> Sequence[int]:
        return await gather_all(map(self._deployment.applied_position, self.nodes))

    async def primary_position(self) -> int:
        return await self._deployment.applied_position(self.primary)

    async def catch_up(self) -> None:
        """Wait until all follow the primary, and have applied what it has now."""
        deadline_s = time.monotonic() + self._ready_s
        goal = None
        while time.monotonic() < deadline_s:
            with contextlib.suppress(OSError, Definite, Undetermined):  # one is still starting
                if all(await gather_all(map(self._deployment.is_following, self.nodes))):
                    goal = goal or await self.primary_position()
                    if min(await self.positions()) >= goal:
                        return
            await asyncio.sleep(_POLL_S)
        raise HostError(
            f"the replicas of {self.primary} did not catch up with it within {self._ready_s:g} s. "
            "Check their logs, or raise the sweep's setting ready_s (--ready-s)"
        )
