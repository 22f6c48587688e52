"""Records the failures that programs have logged."""

from __future__ import annotations

from splitbrain.checkers.runs.node_crash import NODE_PANIC
from splitbrain.contracts.substrate_capabilities import (
    ReportsPanics,
    provides,
)
from splitbrain.harness.observers.base import RunObserver


class Panics(RunObserver):
    def poll(self) -> None:
        self._record(is_last=False)

    def before_teardown(self) -> None:
        self._record(is_last=True)

    def _record(self, *, is_last: bool) -> None:
        for node in self._run.setup.testbed.nodes.values():
            if not provides(node, ReportsPanics):
                continue
            for panic in node.panics(is_last=is_last):
                value = {
                    "reason": panic.reason,
                    "log": list(panic.log),
                    "incarnation": panic.incarnation,
                }
                self._run.record_event(NODE_PANIC, value, panic.node)
