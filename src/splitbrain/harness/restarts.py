"""Checks that the nodes that were restarted during a test accept clients again.

Clients that fail over can all succeed while one node hangs in its recovery, so their operations do
not reveal such a node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from splitbrain.contracts.testbed import Testbed

_POLL_S = 0.1
_PROBE_S = 5.0


class RestartCheck:
    """Compares the nodes at the end of a test with the nodes at its start.

    Args:
        serves: returns whether a node is ready for clients.
    """

    def __init__(self, testbed: Testbed, serves: Callable[[str], Awaitable[bool]]) -> None:
        self._testbed, self._serves = testbed, serves
        self._incarnations: dict[str, int] = {}

    async def begin(self) -> None:
        """Record which nodes accept clients. The others, such as spare nodes, are not checked."""
        for name, node in self._testbed.nodes.items():
            if node.state().status == "running" and await self._is_ready(name):
                self._incarnations[name] = node.state().incarnation

    async def stuck_nodes(self, is_over: Callable[[], bool]) -> Sequence[str]:
        """Wait for the restarted nodes, and return those that are running but are not ready.

        A node that exits meanwhile is not returned, because its exit is reported as a crash.
        """
        waiting = [
            name
            for name, incarnation in self._incarnations.items()
            if self._testbed.node(name).state().incarnation > incarnation
        ]
        while True:
            waiting = [
                name
                for name in waiting
                if not await self._is_ready(name)
                and self._testbed.node(name).state().status == "running"
            ]
            if not waiting or is_over():
                return waiting
            await asyncio.sleep(_POLL_S)

    async def _is_ready(self, name: str) -> bool:
        try:
            async with asyncio.timeout(_PROBE_S):
                return await self._serves(name)
        except Exception:  # noqa: BLE001  # a plugin's probe may raise any error of its driver
            return False
