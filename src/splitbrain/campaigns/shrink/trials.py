"""Runs the tests of one search within its time limit, and keeps only the runs that matter."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from splitbrain.campaigns.recovery_watch import RecoveryWatch
from splitbrain.campaigns.shrink.experiments import is_exact, key_of
from splitbrain.campaigns.shrink.schedules import names_of, started_faults
from splitbrain.campaigns.shrink.spec import has_final_phase, step_times
from splitbrain.checkers.bands import effect_of, fault_bands, phase_marks
from splitbrain.checkers.first_write import is_write
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.removal import remove_directory
from splitbrain.env.signals import Signals
from splitbrain.errors import SplitbrainError
from splitbrain.harness.driver import Progress
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.results.findings.damage import Damage, damages_of
from splitbrain.results.findings.identity import Identity, Outcome
from splitbrain.results.plays import plays_of
from splitbrain.results.runs import point_latest
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.cpu_time import cpu_s
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import Abandoned, run

_ERRORS_MAX = 3
"""The search ends after this many consecutive runs with errors."""


class Trials:
    """Runs tests, and decides whether they show one finding.

    A simulation repeats exactly, so each further run of a simulated test has the next seed.

    Args:
        first: a run that shows the finding. Its directory is never deleted.
        store: the results directory, or None to keep simulations in memory.
        seconds: the time limit: CPU time for simulations, and wall-clock time otherwise.
        signals: ends the search when it receives a signal.
        progress: called several times per second during a run.

    Attributes:
        count: the number of runs so far.
        error: the message of the last run that could not be completed.
    """

    def __init__(
        self,
        first: RunResult,
        identity: Identity,
        catalog: Catalog,
        store: Path | None,
        *,
        seconds: float,
        signals: Signals | None = None,
        progress: Callable[[], None] = lambda: None,
    ) -> None:
        self._first, self._identity, self._catalog = first, identity, catalog
        self._store, self._signals, self._progress = store, signals, progress
        self._clock = cpu_s if first.spec.is_simulated else time.monotonic
        self._began_s, self._limit_s = self._clock(), seconds
        self._failures = {key_of(first.spec): first}
        self._seeds = Counter([key_of(first.spec)])
        self._directories: list[Path] = []
        self._errors = self.count = 0
        self.error = ""
        self._ends_early = not identity.beside
        """Whether a run ends at its first anomaly. That of another finding would come too soon."""
        # The first run may have ended early, at its anomaly.
        marks = phase_marks(first.history)
        main_s = (marks.get("heal", first.seconds * 1e9) - marks.get("main", 0)) / 1e9
        self._play_s = main_s / max(1, len(plays_of(first.history)))
        self._overhead_s = 0.0 if first.spec.is_simulated else max(0.0, first.seconds - main_s)
        """The expected duration of a run, apart from its main phase."""

    @property
    def elapsed_s(self) -> float:
        return self._clock() - self._began_s

    @property
    def is_broken(self) -> bool:
        return self._errors >= _ERRORS_MAX

    def fits(self, spec: TestSpec, runs: int = 1) -> bool:
        """Whether these runs are expected to end in time."""
        is_stopped = self.is_broken or (self._signals and self._signals.count)
        needed_s = runs * (self._main_s(spec) + self._overhead_s)
        return not is_stopped and self.elapsed_s + needed_s <= self._limit_s

    def failure(self, spec: TestSpec) -> RunResult:
        """Return the first run of a test that showed the finding."""
        return self._failures[key_of(spec)]

    def damage(self, result: RunResult) -> Damage | None:
        return self._identity.find(damages_of(result.result, result.history))

    def evidence(self, result: RunResult) -> tuple[int, ...]:
        """Return the history indexes of the events that show the finding."""
        damage = self.damage(result)
        return damage.kinds[0].example.ops if damage and damage.kinds else ()

    def failed_ns(self, result: RunResult) -> int:
        """Return the time by which a run had shown the finding."""
        events = [result.history[index] for index in self.evidence(result)]
        end_ns = phase_marks(result.history).get("heal", round(result.seconds * 1e9))
        if all(map(is_write, events)):  # a write may have been lost at any later time
            return end_ns
        return min(end_ns, max(event.time_ns for event in events))

    def run(self, spec: TestSpec) -> Outcome:
        """Run a test. After a signal, the outcome is unknown, and no further test ``fits``."""
        began_s, key = self._clock(), key_of(spec)
        self.count += 1
        try:
            result = self._run(spec, self._seeds[key] if spec.is_simulated else 0)
            outcome = "unknown" if result.interrupted else self._outcome(result)
        except (KeyboardInterrupt, Abandoned):
            self._limit_s = 0.0
            return "unknown"
        except SplitbrainError as error:
            self._errors, self.error = self._errors + 1, str(error)
            return "unknown"
        if result.interrupted:
            self._limit_s = 0.0
        self._errors = 0
        self._ends_early &= outcome != "other"
        self._seeds[key] += 1
        overhead_s = max(0.0, self._clock() - began_s - self._main_s(spec))
        self._overhead_s = (self._overhead_s + overhead_s) / 2
        if outcome == "failed" and self._failures.get(key, self._first) is self._first:
            self._failures[key] = result
        elif result.directory is not None:
            remove_directory(result.directory, ignore_errors=True)
        return outcome

    def keep_only(self, kept: RunResult) -> None:
        """Delete the directories of all other runs."""
        if not self._directories or self._store is None:
            return
        assert kept.directory is not None
        for directory in self._directories:
            if directory != kept.directory:
                remove_directory(directory, ignore_errors=True)
        if kept.directory.resolve().is_relative_to(self._store.resolve()):
            point_latest(self._store, kept.directory)
        elif not (latest := self._store / "latest").exists():
            latest.unlink(missing_ok=True)

    def _run(self, spec: TestSpec, seed_offset: int) -> RunResult:
        test = resolve(replace(spec, seed=spec.seed + seed_offset), self._catalog)
        if spec.is_simulated:
            self._progress()
            return run(test, self._catalog, store=None)
        recovery = RecoveryWatch(spec.concurrency, test.workload.answers)

        def stop_reason(state: Progress) -> str:
            if self.elapsed_s > self._limit_s:
                return "the time for shrinking is over"
            return recovery.stop_reason(state, self._directories[-1])

        return run(
            replace(test, shortens_waits=True),
            self._catalog,
            store=self._store,
            progress=lambda _state: self._progress(),
            signals=self._signals,
            on_directory=self._directories.append,
            report=False,
            end_on_anomaly=self._ends_early,
            stop_when=stop_reason,
        )

    def _outcome(self, result: RunResult) -> Outcome:
        damages = damages_of(result.result, result.history)
        outcome = self._identity.outcome(result.result, damages)
        if outcome == "failed":
            # The server's settings can reveal that this configuration permits the anomaly.
            if result.cause and not self._first.cause:
                return "other"
            is_cut_off = not result.invalid and self.elapsed_s > self._limit_s
            return "unknown" if is_cut_off else outcome
        symptoms = {name for damage in damages for name in damage.symptoms}
        if not has_final_phase(result.spec) and any(op.type == "ok" for op in result.history):
            symptoms.discard("no-progress")  # only the final phase could show progress
        if is_exact(result.spec) and symptoms <= set(self._identity.beside):
            outcome = "passed"  # such a script is too short for a valid verdict
        return "unknown" if outcome == "passed" and not _had_effect(result) else outcome

    def _main_s(self, spec: TestSpec) -> float:
        """Estimate the length of the main phase, which can end before its time limit."""
        if spec.is_simulated:
            return 0.0
        if spec.operations:
            times_ns = step_times(spec)
            return min(spec.time_limit_s, (times_ns[-1] - times_ns[0]) / 1e9)
        if spec.sequences and (rounds := SequenceOptions.of(spec).sequence_rounds):
            return min(spec.time_limit_s, self._play_s * rounds * len(spec.sequences))
        return spec.time_limit_s


def _had_effect(result: RunResult) -> bool:
    """Whether each kind of scheduled fault had a proven effect, without which a pass shows nothing."""
    bands = fault_bands(result.history)
    effective = {band.fault for band in bands if effect_of(band) == "effective"}
    # A schedule starts a fault on single links without probes, so nothing can prove it.
    effective.update(
        band.fault
        for band in bands
        if effect_of(band) == "unproven" and "links" in (band.value.get("parameters") or {})
    )
    return effective.issuperset(names_of(started_faults(result.spec.schedule)))
