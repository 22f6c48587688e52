"""The databases and brokers of a stack, as far as faults can strike them."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

from splitbrain.substrates.real.node import RealNode
from splitbrain.sweeps.applications.servers import of_system
from splitbrain.sweeps.calls import DATA_LOSS, SERVER_RESTART

_SHUTDOWN_S: Final = 30.0
_POLL_S: Final = 0.02


def faults_of(system: object, nodes: int) -> frozenset[str]:
    """Return the ways in which a service can restart. With several nodes, it could fail over."""
    kind = of_system(system)
    if nodes > 1 or kind is None:
        return frozenset()
    if kind.is_volatile:
        return frozenset({SERVER_RESTART, DATA_LOSS})
    return frozenset({SERVER_RESTART})


class StackServer:
    """Implements ``SweptServer``.

    Args:
        start: starts the node, and waits until it is ready.
        restore: also gives it the data that its setup has left.
    """

    def __init__(
        self,
        system: object,
        node: RealNode[Any],
        start: Callable[[], Awaitable[None]],
        restore: Callable[[], Awaitable[None]],
    ) -> None:
        self.faults = faults_of(system, 1)
        # After SIGTERM, PostgreSQL would wait for its clients. Its packages also send SIGINT.
        self._stop_signal = signal.SIGINT if system == "postgres" else signal.SIGTERM
        self._node = node
        self._start = start
        self._restore = restore

    async def shut_down(self) -> None:
        await self._node.begin_stop(self._stop_signal)
        deadline_s = time.monotonic() + _SHUTDOWN_S
        while (await self._node.observe()).process != "absent":
            if time.monotonic() > deadline_s:
                break
            await asyncio.sleep(_POLL_S)
        await self._node.kill()

    async def start(self, *, loses_data: bool) -> None:
        await (self._restore() if loses_data else self._start())
