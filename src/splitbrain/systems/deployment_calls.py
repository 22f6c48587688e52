"""Calls a deployment's methods, with a default for each protocol that it does not implement.

In a simulation, these calls run in the process of the clients, which can reach the nodes.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from numbers import Number
from typing import Any

from splitbrain.contracts.clients import proxied
from splitbrain.contracts.deployment import (
    Deployment,
    LeaderCheck,
    Leaders,
    ServerTime,
    ServerVersion,
    Sessions,
    poll_leaders,
)
from splitbrain.contracts.routine import deployment_routines
from splitbrain.env.threads import call_plugin
from splitbrain.errors import HarnessError
from splitbrain.systems.clients import session_of


class DeploymentCalls:
    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self._claimants: list[str] = []
        """The nodes that last reported being a leader, starting with the most recent claim."""

    async def is_ready(self, node: str) -> bool:
        return bool(await call_plugin(self.deployment.is_ready, node))

    async def leaders(self) -> Sequence[str]:
        deployment = self.deployment
        if isinstance(deployment, Leaders):
            leaders = await call_plugin(deployment.leaders)
            if isinstance(leaders, str):
                raise HarnessError(
                    f"leaders must return a list of nodes, such as [{leaders!r}]"
                )
            return list(leaders or ())
        if isinstance(deployment, LeaderCheck):
            if deployment.spec.is_simulated:  # its histories depend on the order of the nodes
                return await poll_leaders(deployment.is_leader, deployment.testbed.nodes)
            return await self._newest_leaders(deployment)
        return ()

    async def _newest_leaders(self, check: LeaderCheck) -> Sequence[str]:
        """Put a new leader before a deposed one, and do not wait for nodes that cannot respond."""
        nodes = self.deployment.testbed.nodes
        statuses = {name: node.state().status for name, node in nodes.items()}
        awake = [name for name in nodes if statuses[name] not in ("paused", "killed")]
        leaders = await poll_leaders(check.is_leader, awake)
        earlier = [
            name for name in self._claimants if name in leaders or statuses[name] == "paused"
        ]
        self._claimants = [name for name in leaders if name not in earlier] + earlier
        return [name for name in self._claimants if name in leaders]

    async def server_version(self, node: str) -> str:
        if isinstance(self.deployment, ServerVersion):
            return str(await call_plugin(self.deployment.server_version, node) or "")
        return ""

    async def server_time(self, node: str) -> Any:
        if isinstance(self.deployment, ServerTime):
            return await call_plugin(self.deployment.server_time, node)
        return None

    async def routine(self, name: str, is_probe: bool, arguments: Sequence[str]) -> Any:
        routine = deployment_routines(type(self.deployment))[name]
        method = routine.probe if is_probe and routine.probe else routine.method
        return portable(name, await call_plugin(method, self.deployment, *arguments))

    async def method(self, name: str, *arguments: Any) -> Any:
        """Call a method that the deployment is known to have."""
        return await call_plugin(getattr(self.deployment, name), *arguments)

    async def session(self, vocabulary: str, node: str) -> Any:
        deployment = self.deployment
        if isinstance(deployment, Sessions):
            return await deployment.open_session(node, vocabulary)
        address = await proxied(deployment.address(node))
        return await session_of(partial(deployment.open_client, address, vocabulary))


def portable(routine: str, result: Any) -> Any:
    """Reduce the result of a routine operation to what its fault needs, and what can be pickled."""
    if isinstance(result, Collection) and not isinstance(result, str | bytes):
        return list(result) if routine == "members" else None
    return result if isinstance(result, Number | str | bytes) else None
