"""Adds the assertions of real nodes to the run's invariants and coverage points."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from typing import Any

from splitbrain.checkers.runs.invariants import DAMAGED, SKIPPED
from splitbrain.contracts.substrate_capabilities import ReportsAssertions, provides
from splitbrain.harness.observers.base import ObservedRun, RunObserver
from splitbrain.harness.setup import Setup


class Assertions(RunObserver):
    """It must precede ``Invariants``, which records the violations."""

    def __init__(self, run: ObservedRun) -> None:
        super().__init__(run)
        self._damage_by_node: dict[str, str] = {}
        self._skipped: set[str] = set()
        for _, node in _nodes(run.setup):
            node.begin_run()

    def poll(self) -> None:
        visits = self._run.setup.run.visits
        for name, node in _nodes(self._run.setup):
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
        await _read_to_end(self._run.setup, failed=False)
        self.poll()

    def end_marker(self) -> Mapping[str, Any]:
        fields = {DAMAGED: self._damage_by_node.values(), SKIPPED: self._skipped}
        return {name: sorted(texts) for name, texts in fields.items() if texts}


async def collect_remaining_failures(setup: Setup, *, failed: bool) -> None:
    """Add the nodes' failures to the violations of a run that has not reached its normal end."""
    try:
        await _read_to_end(setup, failed=failed)
    finally:
        for _, node in _nodes(setup):
            for violation in node.assertions().violations:
                setup.run.visits.violate(violation)


async def _read_to_end(setup: Setup, *, failed: bool) -> None:
    nodes = [node for _, node in _nodes(setup)]
    await asyncio.gather(*(node.collect_assertions() for node in nodes))
    need_stop = [node.begin_shutdown() for node in nodes]
    if any(need_stop):
        await setup.stop_system(failed=failed)
    await asyncio.gather(*(node.finish_assertions() for node in nodes))


def _nodes(setup: Setup) -> Iterator[tuple[str, ReportsAssertions]]:
    for name, node in setup.testbed.nodes.items():
        if provides(node, ReportsAssertions):
            yield name, node
