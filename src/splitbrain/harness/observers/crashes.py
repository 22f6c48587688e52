"""Records the nodes that exited on their own."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from splitbrain.contracts.testbed import NodeCrash
from splitbrain.harness.observers.base import ObservedRun, RunObserver
from splitbrain.history.op import NEMESIS, Op


class Crashes(RunObserver):
    """Records each crash once, and then calls ``on_crash``."""

    def __init__(self, run: ObservedRun, on_crash: Callable[[], None]) -> None:
        super().__init__(run)
        self._on_crash = on_crash
        self._recorded: set[tuple[str, int]] = set()

    @property
    def count(self) -> int:
        return len(self._recorded)

    def poll(self) -> None:
        self.record(self._run.setup.testbed.crashes())

    def finish(self) -> None:
        self.poll()

    def record(self, crashes: Iterable[NodeCrash]) -> None:
        for crash in crashes:
            crash_id = (crash.node, crash.incarnation)
            if crash_id in self._recorded:
                continue
            self._recorded.add(crash_id)
            self._run.setup.crashed_nodes.add(crash.node)
            event = crash_event(crash)
            self._run.record_event(event.f, event.value, event.node)
            self._on_crash()


def crash_event(crash: NodeCrash) -> Op:
    value = {"reason": crash.reason, "log": list(crash.log), "incarnation": crash.incarnation}
    if crash.disk_error:
        value["disk_error"] = crash.disk_error
    return Op(process=NEMESIS, type="info", f="node-crash", node=crash.node, value=value)
