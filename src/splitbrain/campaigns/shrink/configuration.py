"""Shrinks the configuration of a failed run on real nodes, and measures its failure rate.

A failure that depends on timing rarely recurs with the same schedule, but it does recur with the
same kinds of faults and load. Every run here therefore has a new seed, and the resulting command
has none. Only a single play of a fault sequence keeps its seed, which selects its steps.

The search keeps a configuration because it failed, so its runs overstate the failure rate. The rate
is measured in separate runs after the search.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from splitbrain.campaigns.shrink.anomalies import anomalies_named
from splitbrain.campaigns.shrink.execution import SmallRun, with_test
from splitbrain.campaigns.shrink.flaky_search import FlakySearch
from splitbrain.campaigns.shrink.plays import is_single_play
from splitbrain.campaigns.shrink.reductions import Reductions
from splitbrain.campaigns.shrink.search import size_of
from splitbrain.checkers.bands import phase_marks
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random
from splitbrain.env.removal import remove_directory
from splitbrain.env.signals import Signals
from splitbrain.errors import SplitbrainError
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.results.bands import bands_of
from splitbrain.results.hunts import Shrunk
from splitbrain.results.plays import plays_of, suspect_of
from splitbrain.results.runs import point_latest
from splitbrain.runner.catalog import Catalog, parts_of
from splitbrain.runner.report import write_run_report
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import Abandoned, run

MEASURED_RUNS = 10
_MEASURED_SHARE = 0.4
"""The largest fraction of the time that is reserved for measuring the failure rate."""
_ERRORS_MAX = 3
"""The search and the measurement each end after this many consecutive runs with errors."""
_SEEDS = range(1_000_000)


def shrink_configuration(
    first: RunResult,
    fails: Callable[[RunResult], bool],
    kind: str,
    catalog: Catalog,
    store: Path,
    *,
    seconds: float,
    fixed: frozenset[str],
    signals: Signals | None,
    progress: Callable[[Shrunk], None] = lambda _: None,
) -> SmallRun:
    """Return a failed run of the smallest configuration found, with its pytest file.

    The result's ``failed`` and ``tried`` count only the runs of the measurement. ``failed`` can
    therefore be 0, and ``tried`` is 0 if there was no time for a measurement.

    Args:
        first: the failed run. Its directory is never deleted, and it is returned if no other run
            fails.
        fails: returns whether a run has the same failure.
        kind: the kind of the anomaly, or the reason for an unknown verdict.
        store: the results directory. Only the returned run is left in it.
        seconds: the wall-clock time limit. No run starts unless it is expected to end in time.
        fixed: the options that must be kept.
        signals: ends the search when it receives a signal.
        progress: called several times per second with the smallest failed run so far.
    """
    shrinker = ConfigurationShrinker(
        first, fails, kind, catalog, store, seconds=seconds, signals=signals, progress=progress
    )
    shrinker.shrink(fixed)
    return shrinker.small_run()


class ConfigurationShrinker:
    """Performs the runs of ``shrink_configuration``, which describes the arguments.

    Attributes:
        smallest: a failed run of the smallest configuration so far.
    """

    def __init__(
        self,
        first: RunResult,
        fails: Callable[[RunResult], bool],
        kind: str,
        catalog: Catalog,
        store: Path,
        *,
        seconds: float,
        signals: Signals | None = None,
        progress: Callable[[Shrunk], None] = lambda _: None,
    ) -> None:
        self.smallest = self._first = first
        self._fails, self._kind, self._catalog, self._store = fails, kind, catalog, store
        self._limit_s, self._signals, self._progress = seconds, signals, progress
        self._began_s = time.monotonic()
        self._seeds = Random(first.seed).stream("shrink")
        self._keeps_seed = is_single_play(first.spec)
        # The first run may have ended early, at its anomaly.
        marks = phase_marks(first.history)
        first_main_s = (marks.get("heal", first.seconds * 1e9) - marks.get("main", 0)) / 1e9
        self._play_s = first_main_s / max(1, len(plays_of(first.history)))
        self._overhead_s = max(0.0, first.seconds - first_main_s)
        """The expected duration of a run, apart from its main phase."""
        self._size = size_of(first, first.spec)
        self._directories: list[Path] = []
        self._runs = self._errors = self._failed = self._tried = 0

    def shrink(self, fixed: frozenset[str], measured_runs: int = MEASURED_RUNS) -> None:
        """Search for a smaller configuration, and measure its failure rate."""
        try:
            # The original spec is rejected if, for example, its server has been uninstalled.
            with contextlib.suppress(KeyboardInterrupt, SplitbrainError):
                self._measure(self._search(fixed, measured_runs), measured_runs)
        finally:
            self._remove_other_runs()

    def small_run(self) -> SmallRun:
        """Write the pytest file, and return the result."""
        command = self.smallest.again
        if not self._keeps_seed:
            command = command.removesuffix(f" --seed {self.smallest.seed}")
        return with_test(
            self._shrunk(),
            self._kind,
            self._catalog,
            replace(self.smallest, again=command),
            failed=self._failed,
            tried=self._tried,
            seeded=self._keeps_seed,
        )

    def _search(self, fixed: frozenset[str], measured_runs: int) -> TestSpec:
        first = self._first
        reductions = Reductions(
            first.spec,
            self._kind,
            self._catalog,
            is_invalid=first.invalid,
            fixed=fixed,
            suspect=self._suspect(),
        )
        search = FlakySearch(reductions.apply(first.spec, ()) or first.spec, reductions)
        while (candidate := search.propose()) is not None:
            reserved_s = min(
                _MEASURED_SHARE * self._limit_s, measured_runs * self._run_s(search.best)
            )
            if not self._can_run(candidate, reserved_s):
                break
            search.record(failed=bool(self._run(candidate, measures=False)))
        return search.best

    def _measure(self, spec: TestSpec, runs: int) -> None:
        self._errors = 0
        while self._tried < runs and self._can_run(spec, 0.0):
            if (failed := self._run(spec, measures=True)) is not None:
                self._failed += failed
                self._tried += 1

    def _run_s(self, spec: TestSpec) -> float:
        return self._main_s(spec) + self._overhead_s

    def _main_s(self, spec: TestSpec) -> float:
        """Estimate the length of the main phase, which ends early after a number of rounds."""
        rounds = SequenceOptions.of(spec).sequence_rounds
        if not (spec.sequences and rounds):
            return spec.time_limit_s
        return self._play_s * rounds * len(spec.sequences)

    def _suspect(self) -> str:
        """Return the name of the sequence that probably led to the first failure, or ""."""
        history = self._first.history
        plays = plays_of(history)
        anomalies = anomalies_named(self._kind, self._first.result)
        if plays and anomalies:
            anomaly = anomalies[0]
            if suspect := suspect_of(anomaly, history, plays, bands_of(history)):
                return suspect.play.sequence
        return plays[-1].sequence if plays else ""  # no play follows once a cluster is stuck

    def _can_run(self, spec: TestSpec, reserved_s: float) -> bool:
        remaining_s = self._limit_s - (time.monotonic() - self._began_s) - reserved_s
        return (
            not (self._signals and self._signals.count)
            and self._errors < _ERRORS_MAX
            and self._run_s(spec) <= remaining_s
        )

    def _run(self, spec: TestSpec, *, measures: bool) -> bool | None:
        """Run a spec. Return whether it failed, or None if it ended with an error.

        Raises:
            KeyboardInterrupt: a signal ended the run.
        """
        self._remove_other_runs()
        self._runs += 1
        began_s = time.monotonic()
        try:
            result = run(
                spec if self._keeps_seed else replace(spec, seed=self._seeds.choice(_SEEDS)),
                self._catalog,
                store=self._store,
                progress=lambda _state: self._progress(self._shrunk()),
                signals=self._signals,
                on_directory=self._directories.append,
                report=False,
            )
        except Abandoned as error:
            raise KeyboardInterrupt from error
        except SplitbrainError:
            self._errors += 1
            return None
        if result.interrupted:
            raise KeyboardInterrupt
        self._errors = 0
        overhead_s = max(0.0, time.monotonic() - began_s - self._main_s(spec))
        self._overhead_s = (self._overhead_s + overhead_s) / 2
        # The running server's settings can reveal that this configuration permits the anomaly.
        is_expected = bool(result.cause) and not self._first.cause
        if is_expected or not self._fails(result):
            return False
        if not measures or self.smallest is self._first:
            assert result.in_memory is not None
            assert result.report is not None
            parts = parts_of(result.spec, self._catalog)
            write_run_report(result.in_memory, result.result, parts, result.report)
            self.smallest, self._size = result, size_of(result, result.spec)
        return True

    def _shrunk(self) -> Shrunk:
        return replace(self._size, tries=self._runs, seconds=time.monotonic() - self._began_s)

    def _remove_other_runs(self) -> None:
        if not self._directories:
            return
        kept = self.smallest.directory
        assert kept is not None
        for directory in self._directories:
            if directory != kept:
                remove_directory(directory, ignore_errors=True)
        self._directories = [each for each in self._directories if each == kept]
        if kept.is_relative_to(self._store):
            point_latest(self._store, kept)
        elif not (latest := self._store / "latest").exists():
            latest.unlink(missing_ok=True)
