"""Records the logs of the nodes that did not recover from a restart."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.contracts.services import RunningComposite
from splitbrain.harness.observers.base import ObservedRun, RunObserver
from splitbrain.harness.restarts import RestartCheck


class StuckNodes(RunObserver):
    def __init__(self, run: ObservedRun) -> None:
        super().__init__(run)
        self._setup = run.setup
        self._restarts: RestartCheck | None = None
        self._deadline_ns = 0
        self._logs: Mapping[str, Sequence[str]] = {}

    async def before_main(self) -> None:
        setup = self._setup
        if setup.test.checks_restarts:
            self._restarts = RestartCheck(setup.testbed, setup.running.accepts_clients)
            await self._restarts.begin()

    def after_heal(self) -> None:
        self._deadline_ns = self._setup.testbed.time_ns() + round(self._setup.recovery_s * 1e9)

    async def after_final(self) -> None:
        # A fault that was not healed can keep a node out, for example by having removed it.
        if self._run.skips_recovery or self._run.heal_failed:
            return
        stuck: list[str] = []
        if self._restarts is not None:
            stuck += await self._restarts.stuck_nodes(self._is_over)
        if isinstance(stack := self._setup.running, RunningComposite):
            stuck += await stack.crash_loops(self._is_over)
        if not self._run.skips_recovery:
            self._logs = {name: await self._setup.read_log_tail(name) for name in stuck}

    def end_marker(self) -> Mapping[str, Any]:
        return {"stuck": self._logs} if self._logs else {}

    def _is_over(self) -> bool:
        return self._run.skips_recovery or self._setup.testbed.time_ns() > self._deadline_ns
