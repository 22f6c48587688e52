"""The observers for the optional capabilities of testbeds."""

from __future__ import annotations

from splitbrain.contracts.substrate_capabilities import (
    ReportsReadiness,
    WatchesNodes,
)
from splitbrain.harness.observers.base import ObservedRun, RunObserver


class Readiness(RunObserver):
    """Waits until the nodes pass the testbed's health checks."""

    def __init__(self, run: ObservedRun, testbed: ReportsReadiness) -> None:
        super().__init__(run)
        self._testbed = testbed

    async def settle(self) -> bool:
        await self._testbed.await_readiness(lambda: self._run.is_stopped, is_last=False)
        return True

    async def after_final(self) -> None:
        await self._testbed.await_readiness(lambda: self._run.is_stopped, is_last=True)


class NodeEvents(RunObserver):
    """Records the testbed's events, and aborts the test if some may be missing."""

    def __init__(self, run: ObservedRun, testbed: WatchesNodes) -> None:
        super().__init__(run)
        self._testbed = testbed

    def poll(self) -> None:
        self._record()
        self._testbed.require_connection()

    async def settle(self) -> bool:
        self._testbed.require_connection()
        return True

    async def after_final(self) -> None:
        self._testbed.require_connection()

    def finish(self) -> None:
        self._record()

    def _record(self) -> None:
        for event in self._testbed.node_events():
            self._run.record_event(event.f, event.value, event.node)
