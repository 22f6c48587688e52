"""Adds the assertions of real nodes to the run's invariants and coverage points."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from typing import Any

from splitbrain.checkers.runs.invariants import DAMAGED, SKIPPED
from splitbrain.contracts.substrate_capabilities import ReportsAssertions, provides
from splitbrain.harness.observers.base import ObservedRun, RunObserver


class Assertions(RunObserver):
    """It must precede ``Invariants``, which records the violations."""

    def __init__(self, run: ObservedRun) -> None:
        super().__init__(run)
        self._damage_by_node: dict[str, str] = {}
        self._skipped: set[str] = set()

    def poll(self) -> None:
        visits = self._run.setup.run.visits
        for name, node in self._nodes():
            found = node.assertions()
            for violation in found.violations:
                visits.violate(violation)
            visits.declared.update(found.declared)
            for point in sorted(found.met):
                visits.counts[point] = visits.counts.get(point, 0) + 1
            if found.damage:
                self._damage_by_node.setdefault(name, found.damage)
            self._skipped.update(found.skipped)

    def finish(self) -> None:
        self.poll()

    async def before_end(self) -> None:
        """A program may write its buffered lines only when it exits, so stop it before the end."""
        nodes = [node for _, node in self._nodes()]
        await asyncio.gather(*(node.collect_assertions() for node in nodes))
        need_stop = [node.begin_shutdown() for node in nodes]
        if any(need_stop):
            await self._run.setup.stop_system(failed=False)
        await asyncio.gather(*(node.finish_assertions() for node in nodes))
        self.poll()

    def end_marker(self) -> Mapping[str, Any]:
        fields = {DAMAGED: self._damage_by_node.values(), SKIPPED: self._skipped}
        return {name: sorted(texts) for name, texts in fields.items() if texts}

    def _nodes(self) -> Iterator[tuple[str, ReportsAssertions]]:
        for name, node in self._run.setup.testbed.nodes.items():
            if provides(node, ReportsAssertions):
                yield name, node
