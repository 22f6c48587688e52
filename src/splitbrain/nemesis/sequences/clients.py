"""Releases client operations for a fault sequence, and waits for their results."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from splitbrain.contracts.director import ClientLoad, Controls


class DirectedClients:
    """The clients of a run. They perform the most recent load that is still active, if any."""

    def __init__(self, controls: Controls) -> None:
        self._controls = controls
        self._loads: list[ClientLoad] = []

    @contextlib.contextmanager
    def working(self, load: ClientLoad) -> Iterator[None]:
        self._loads.append(load)
        self._controls.set_load(load)
        try:
            yield
        finally:
            self._loads.remove(load)
            self._controls.set_load(self._loads[-1] if self._loads else None)

    async def work_until(
        self, load: ClientLoad, is_done: Callable[[], bool], limit_s: float
    ) -> bool:
        """Apply a load until a condition on its counts holds. Return False after ``limit_s``."""
        changed = asyncio.Event()
        load.on_change = changed.set
        with self.working(load), contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while not is_done():
                    changed.clear()
                    await changed.wait()
        return is_done()
