"""Runs several clusters of real nodes at once, while the machine's CPUs have room."""

from __future__ import annotations

import logging
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Self

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.tasks import LocalWorkers, Reply, Run, Task, perform
from splitbrain.runner.pool import cpu_usage, jobs_here, report_status, worker_signals
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

_CLUSTER_BYTES = 1 << 30
_CLUSTERS_PER_CORE = 3
_BUSY_MAX = 0.7
"""No cluster is added while the CPUs are busier than this."""
_WINDOW_S = 1.5
"""How long the CPUs are observed. It is also the least time between two starts."""
_SLOW_RECOVERY_S = 60.0
"""A cluster that has been recovering for this long gets the machine to itself."""
_STOP_WAITS_S = (8.0, 60.0)
"""How long to wait for the runs after the signal that ends them, and after the one that aborts them."""
_POLL_S = 0.1


def clusters_here() -> int:
    """Return the largest number of clusters that may run at once. Most of them are mostly idle."""
    return jobs_here(_CLUSTER_BYTES, per_core=_CLUSTERS_PER_CORE)


class ClusterWorkers:
    """Implements ``Workers`` for runs on real nodes.

    Args:
        jobs: the largest number of tasks at once.
        usage: returns the busy and the available CPU seconds since some fixed time.
    """

    def __init__(
        self,
        jobs: int,
        *,
        usage: Callable[[], tuple[float, float]] = cpu_usage,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._pool = LocalWorkers(jobs)
        self._usage, self._clock = usage, clock
        self._samples: deque[tuple[float, float, float]] = deque()
        """The time and the CPU usage of recent polls, since the last task was started."""
        self._lone_task: Task | None = None
        """A task that needs the machine to itself. It is waiting or running."""
        self._recovering_since_s: dict[int, float] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.give_up()
        self._pool.close()

    @property
    def free(self) -> int:
        if self._lone_task is not None or not self._pool.free:
            return 0
        return int(not self._pool.running or (self._has_room() and not self._is_any_slow()))

    def _has_room(self) -> bool:
        if not self._samples or self._samples[-1][0] - self._samples[0][0] < _WINDOW_S:
            return False
        (_, busy_before_s, total_before_s), (_, busy_s, total_s) = (
            self._samples[0],
            self._samples[-1],
        )
        return busy_s - busy_before_s < _BUSY_MAX * (total_s - total_before_s)

    def _is_any_slow(self) -> bool:
        now_s = self._clock()
        return any(
            now_s - since_s > _SLOW_RECOVERY_S for since_s in self._recovering_since_s.values()
        )

    def start(self, task: Task) -> None:
        if isinstance(task, Run) and task.alone:
            self._lone_task = task
        if self._lone_task is None or not self._pool.running:
            self._submit(task)

    def _submit(self, task: Task) -> None:
        self._samples.clear()
        self._pool.submit(task.number, _perform_in_worker, task)

    def replies(self, timeout_s: float) -> list[Reply]:
        """Return the replies to finished tasks. An interrupted run is dropped unless it is invalid."""
        replies = self._pool.replies(timeout_s)
        now_s = self._clock()
        self._samples.append((now_s, *self._usage()))
        while len(self._samples) > 1 and now_s - self._samples[1][0] >= _WINDOW_S:
            self._samples.popleft()
        self._recovering_since_s = {
            number: self._recovering_since_s.get(number, now_s)
            for number in self._pool.running
            if self._pool.status(number) == "final"
        }
        if self._lone_task is not None:
            if any(reply.number == self._lone_task.number for reply in replies):
                self._lone_task = None
            elif not self._pool.running:
                self._submit(self._lone_task)
        return [reply for reply in replies if not _is_cut_short(reply)]

    def give_up(self) -> Sequence[Reply]:
        """End the runs as Ctrl-C would, so that they heal their faults and check their histories."""
        self._lone_task = None
        replies: list[Reply] = []
        for count, wait_s in enumerate(_STOP_WAITS_S, 1):
            end_s = self._clock() + wait_s
            while self._pool.running and self._clock() < end_s:
                self._pool.forward_signals(count)
                replies += self.replies(_POLL_S)
        self._pool.give_up()
        return replies


def _is_cut_short(reply: Reply) -> bool:
    match reply.value:
        case BrokenRun(interrupted=True) | RunResult(interrupted=True, invalid=False):
            return True
    return False


_WORKER_CATALOGS = Catalogs()


def _perform_in_worker(task: Task) -> Reply:
    """Execute a task, and report the phase of its run as the task's status."""
    # The tasks that a driver leaves behind would print tracebacks between the hunt's lines.
    logging.getLogger("asyncio").disabled = True
    sys.unraisablehook = lambda _: None
    signals, phase = worker_signals(), "start"
    report_status(phase)

    def on_phase(new_phase: str) -> None:
        nonlocal phase
        if new_phase != phase:
            report_status(phase := new_phase)

    return perform(task, _WORKER_CATALOGS, signals=signals, on_phase=on_phase)
