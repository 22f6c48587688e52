"""Starts simulated runs ahead of their turn, in a worker pool.

The history of a simulation depends only on its seed, so any process can produce it. A run on real
processes is sensitive to timing, so it runs in its turn, with no other run in progress. While the
drill waits for one result, the pool starts the following runs, up to the next one that is not
simulated.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from itertools import groupby
from pathlib import Path
from typing import Self

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.drill.plan import DrillPlan, estimate_s
from splitbrain.campaigns.drill.runner import Gate, attempt
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError
from splitbrain.harness.driver import Progress
from splitbrain.results.runs import point_latest
from splitbrain.runner.pool import WorkerExit, WorkerPool, report_status, worker_signals
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun, run

WORTH_S = 5.0
"""No workers are started if the runs are expected to take less than this in total."""
_POLL_S = 0.1
"""The interval at which workers report their progress, and signals are forwarded to them."""
_TURNS_AHEAD = 8
"""How far ahead each worker may run, in turns. A killed drill loses its unreported runs."""


def parallel_ranges(plan: DrillPlan) -> Iterator[range]:
    """Yield the ranges of consecutive simulated turns that are worth running in parallel."""
    specs = enumerate(map(plan.spec, plan.turns))
    for is_simulated, group in groupby(specs, key=lambda indexed: indexed[1].is_simulated):
        turns = list(group)
        seconds = sum(estimate_s(spec) for _, spec in turns)
        if is_simulated and len(turns) > 1 and seconds > WORTH_S:
            yield range(turns[0][0], turns[-1][0] + 1)


class ParallelRuns:
    """Implements ``EarlyRuns`` with a worker pool, which is stopped when the context exits.

    Args:
        progress: returns the progress callback for the next run, or None.
    """

    def __init__(
        self,
        plan: DrillPlan,
        store: Path,
        gate: Gate,
        *,
        jobs: int,
        signals: Signals,
        progress: Callable[[], Callable[[Progress], None] | None],
    ) -> None:
        self._plan, self._store, self._gate = plan, store, gate
        self._signals, self._progress = signals, progress
        self._ranges = tuple(parallel_ranges(plan))
        self._pool = WorkerPool[int](jobs)
        self._directories: dict[int, Path] = {}
        self._results: dict[int, tuple[RunResult | BrokenRun, float]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._pool.close()

    def has_started(self, turn_index: int) -> bool:
        """Start any runs that can start now, and return whether this turn's run has started."""
        if not self._next_turns(turn_index):  # this run needs the machine to itself
            self._pool.close()
        self._start_turns(turn_index)
        return turn_index in self._results or turn_index in self._pool.running

    def result(self, turn_index: int) -> tuple[RunResult | BrokenRun, float]:
        show = self._progress()
        while turn_index not in self._results:
            self._receive()
            self._start_turns(turn_index)
            self._pool.forward_signals(self._signals.count)
            for index in self._pool.running:
                if status := self._pool.status(index):
                    self._directories[index], state = status
                    if index == turn_index and state is not None and show is not None:
                        show(state)
        result, seconds = self._results.pop(turn_index)
        if result.directory is not None:  # later runs have already moved ``latest``
            with contextlib.suppress(OSError):
                point_latest(self._store, result.directory)
        return result, seconds

    def _next_turns(self, turn_index: int) -> range:
        for turns in self._ranges:
            if turn_index in turns:
                end = turn_index + _TURNS_AHEAD * self._pool.jobs
                return range(turn_index, min(turns.stop, end))
        return range(0)

    def _start_turns(self, first_index: int) -> None:
        """Start runs in order, beginning at ``first_index``, while workers are free."""
        for index in self._next_turns(first_index):
            if index in self._results or index in self._pool.running:
                continue
            turn = self._plan.turns[index]
            if not self._pool.free or self._gate.why_not(turn):
                return
            try:
                self._pool.submit(index, _run_in_worker, self._plan.spec(turn), self._store)
            except OSError:  # no more processes can be started
                self._pool.jobs = len(self._pool.running)
                return

    def _receive(self) -> None:
        for index, value in self._pool.results(_POLL_S):
            directory = self._directories.pop(index, None)
            if isinstance(value, WorkerExit):
                error = HostError(
                    f"splitbrain's worker process for this run exited ({value.reason}). If it "
                    "ran out of memory, try --jobs 1"
                )
                self._results[index] = BrokenRun.of(error, str(error), directory), 0.0
            else:
                self._results[index] = value
            self._gate.learn(self._plan.turns[index], *self._results[index])


_WORKER_CATALOGS = Catalogs()


def _run_in_worker(spec: TestSpec, store: Path) -> tuple[RunResult | BrokenRun, float]:
    """Execute one run, and report its directory and progress as the task's status."""
    directory: Path | None = None
    reported_s = 0.0

    def on_directory(new_directory: Path) -> None:
        nonlocal directory
        directory = new_directory
        report_status((directory, None))

    def progress(state: Progress) -> None:
        nonlocal reported_s
        if time.monotonic() - reported_s >= _POLL_S:
            reported_s = time.monotonic()
            report_status((directory, state))

    def run_test(spec: TestSpec, store: Path) -> RunResult:
        return run(
            spec,
            _WORKER_CATALOGS.of(spec.load),
            store=store,
            progress=progress,
            signals=worker_signals(),
            on_directory=on_directory,
        ).portable()

    return attempt(spec, store, run_test, time.monotonic, lambda: directory)
