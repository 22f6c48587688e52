"""The search for a smaller test on real nodes, where a run takes many seconds and may not fail.

There is time for some dozen runs.  So what makes all further runs shorter comes first: only faults and
operations around the time of the anomaly are kept, then only its own operations.  Faults and nodes come
next, single operations last.  A smaller test may need one run more to fail than the first test did: a
small test that seldom fails is of little use.
"""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from splitbrain.campaigns.shrink.search import Search
from splitbrain.campaigns.shrink.spec import (
    only_around,
    only_until,
    repeated_spec,
    tidy_spec,
    with_plain_faults,
    without_node,
)
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import SplitbrainError
from splitbrain.results.hunts import Shrunk
from splitbrain.results.runs import point_latest, read_run
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.memory_run import MemoryRun
from splitbrain.runner.run import Abandoned, Finished, run_spec

_BEFORE_NS = 5_000_000_000
"""Faults that ended up to this long before the anomaly may have caused it: a failover takes seconds."""


class NodeRun(MemoryRun, frozen=True, kw_only=True):
    """A run on real nodes, with its directory."""

    finished: Finished


class SearchOnNodes(Search):
    """The smallest test so far; the store keeps only the directory of its run.

    Args:
        kind: of the anomaly.
        catalog: of names.
        store: where runs have their directories.
        seconds: the limit in wall-clock time, including the runs of ``count``.
        progress: called some times a second with the smallest test so far; None until one has failed.
        attempts: the maximum number of runs of one test.

    Attributes:
        failed, tried: the anomaly occurred in ``failed`` of ``tried`` runs of the smallest test.
    """

    run: NodeRun

    def __init__(
        self,
        kind: str,
        catalog: Catalog,
        store: Path,
        seconds: float,
        progress: Callable[[Shrunk | None], None],
        *,
        attempts: int,
    ) -> None:
        super().__init__(kind, self._run_on_nodes, seconds, progress, clock=time.monotonic)
        self._catalog = catalog
        self._store = store
        self._show_progress = progress
        self._attempts = self._runs_max = attempts
        self._directories: list[Path] = []
        self._run_s = 0.0
        self._is_repeated = False
        self.failed = self.tried = 0

    def shrink(self, spec: TestSpec) -> Shrunk:
        """The smallest test that is found in time."""
        self.repeat(spec)
        self._is_repeated = True
        self._runs_max = min(self._attempts, self.tried + 1)
        scripted = repeated_spec(self.spec, self.run.history)
        times = [self.run.history[index].time_ns for index in self.evidence()]
        recent_steps = only_around(scripted, min(times) - _BEFORE_NS, max(times))
        if not self.try_spec(tidy_spec(recent_steps)):
            self.try_spec(tidy_spec(only_until(scripted, max(times))))
        self.guess_operations()
        self.drop_faults()
        self.drop_nodes()
        self.drop_options()
        self.drop_operations()
        self.try_spec(with_plain_faults(tidy_spec(self.spec)))
        return self.best

    def try_spec(self, spec: TestSpec, *, retry_s: float = 0.0) -> bool:
        """Whether a test still has the anomaly; other seeds are not tried: they change nothing here."""
        return super().try_spec(spec)

    def drop_nodes(self) -> None:
        """Leave out the last node until it is needed; then the others are usually needed, too."""
        while len(self.spec.nodes) > 1:
            if not self.try_spec(without_node(self.spec, self.spec.nodes[-1])):
                return

    def time_is_over(self) -> bool:
        """Whether the remaining time is needed to count how often the smallest test fails."""
        return self.elapsed_s + (self._attempts - 1) * self._run_s > self._limit_s

    def failing_run(self, spec: TestSpec) -> NodeRun | None:
        """The first run with the anomaly, of up to ``_runs_max`` runs."""
        self.remove_other_runs()
        for number in range(1, self._runs_max + 1):
            self._tries += 1
            run = self._run_on_nodes(spec)
            if self.shows(run):
                self.failed, self.tried = 1, number
                return run
            if self.elapsed_s > self._limit_s:
                break
        return None

    def count(self) -> None:
        """Run the smallest test up to its maximum number of runs, to count how often it fails."""
        with contextlib.suppress(KeyboardInterrupt, SplitbrainError):
            while self.tried < self._attempts and self.elapsed_s < self._limit_s:
                run = self._run_on_nodes(self.spec)
                self.tried += 1
                self.failed += self.shows(run)
        self.remove_other_runs()

    def remove_other_runs(self) -> None:
        """Remove the directories of all runs except that of the smallest test."""
        if not self._is_repeated:
            return
        smallest_run = self.run.finished.directory
        for directory in self._directories:
            if directory != smallest_run:
                shutil.rmtree(directory, ignore_errors=True)
        self._directories = [smallest_run]
        point_latest(self._store, smallest_run)

    def _run_on_nodes(self, spec: TestSpec) -> NodeRun:
        """Run a test; raises KeyboardInterrupt if the user ends the run."""
        began_s = time.monotonic()
        try:
            finished = run_spec(
                spec,
                self._catalog,
                self._store,
                progress=lambda _state: self._show_progress(
                    self.best if self._is_repeated else None
                ),
                on_directory=self._directories.append,
            )
        except Abandoned as error:
            raise KeyboardInterrupt from error
        if finished.interrupted:
            raise KeyboardInterrupt
        self._run_s = time.monotonic() - began_s
        run = read_run(finished.directory)
        return NodeRun(
            spec=run.spec,
            history=run.history,
            result=finished.result,
            faults=run.faults,
            events=run.events,
            seconds=finished.seconds,
            places={},
            digest="",
            finished=finished,
        )
