"""Records the invariant violations of the nodes."""

from __future__ import annotations

from splitbrain.checkers.runs.invariants import BROKEN
from splitbrain.harness.observers.base import ObservedRun, RunObserver


class Invariants(RunObserver):
    def __init__(self, run: ObservedRun) -> None:
        super().__init__(run)
        self._recorded_count = 0

    def poll(self) -> None:
        violations = tuple(self._run.setup.run.visits.violations.values())
        for violation in violations[self._recorded_count :]:
            self._recorded_count += 1
            self._run.record_event(BROKEN, violation._asdict())

    def finish(self) -> None:
        self.poll()

    async def before_end(self) -> None:
        self.poll()
