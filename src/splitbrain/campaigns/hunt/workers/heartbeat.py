"""The signs of progress by which a hunt distinguishes a slow run on real nodes from a hung one."""

from __future__ import annotations

import time
from pathlib import Path

import msgspec

from splitbrain.campaigns.hunt.outcomes.observations import Observer
from splitbrain.campaigns.hunt.workers.tasks import ShrinkConfiguration, Task
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.harness.driver import Progress
from splitbrain.results.hunts import Shrunk
from splitbrain.runner.pool import report_status

_SILENCE_S = 180.0
"""The least time without progress after which a run is hung. One fault may take 120 s."""
_PERIOD_S = 1.0


class Heartbeat(msgspec.Struct, frozen=True):
    """The status of a task. It changes only while the task makes progress.

    Attributes:
        later_directories: the runs that have followed the first one on a shared cluster.
        slow_recovery_s, unserved_nodes: see ``Progress``.
    """

    phase: str = "start"
    directory: Path | None = None
    time_s: float = 0.0
    stall_s: float = 0.0
    step: str = ""
    later_directories: tuple[Path, ...] = ()
    slow_recovery_s: float = 0.0
    unserved_nodes: tuple[str, ...] = ()


def silence_limit_s(task: Task) -> float:
    """Return how long a task may go without a heartbeat. Long timeouts in its spec extend this."""
    options = RunOptions.of(task.spec)
    waits_s = (options.ready_seconds, options.recovery_seconds, options.check_seconds)
    limit_s = max(_SILENCE_S, 1.5 * max(waits_s), 4 * (options.op_timeout or 0))
    limit_s += task.spec.traits.delays.restart_limit_s * len(task.spec.nodes)
    if isinstance(task, ShrinkConfiguration):
        limit_s += task.seconds
    return limit_s


class ReportingObserver(Observer):
    """An observer in a worker process, which sends the heartbeats of its run to the pool."""

    def __init__(self, time_limit_s: float) -> None:
        super().__init__()
        self._time_limit_s = time_limit_s
        self._main_end_s = self._next_s = 0.0
        self._reported: tuple[object, ...] = ()
        self._later: tuple[Path, ...] = ()

    def on_directory(self, directory: Path) -> None:
        if self.directory is None:
            super().on_directory(directory)
        else:
            self._later += (directory,)
        report_status(Heartbeat(directory=self.directory, later_directories=self._later))

    def on_shrunk(self, best: Shrunk) -> None:
        """Report the number of the run that a search for a smaller configuration has reached."""
        if (best.tries,) != self._reported:
            self._reported = (best.tries,)
            report_status(Heartbeat("main", step=f"test {best.tries}"))

    def progress(self, state: Progress) -> None:
        """Send a heartbeat. After the run's time limit, a running event loop is not enough."""
        super().progress(state)
        if not self._main_end_s:
            self._main_end_s = state.time_s + self._time_limit_s
        time_s = min(state.time_s, self._main_end_s)
        current = (time_s, state.phase, state.ops, state.faults, state.slow_recovery_s > 0)
        if current != self._reported and time.monotonic() >= self._next_s:
            self._reported = current
            self._next_s = time.monotonic() + _PERIOD_S
            report_status(
                Heartbeat(
                    state.phase,
                    self.directory,
                    state.time_s,
                    self.stall_s,
                    state.step,
                    self._later,
                    state.slow_recovery_s,
                    state.unserved_nodes,
                )
            )
