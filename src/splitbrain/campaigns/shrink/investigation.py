"""Searches for the cause of a finding by experiment, and then for a short script that shows it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from splitbrain.campaigns.shrink.candidates import Candidates, is_scheduled
from splitbrain.campaigns.shrink.experiments import TOPICS, Candidate, Experiments
from splitbrain.campaigns.shrink.promises import Promises
from splitbrain.campaigns.shrink.schedules import names_of, started_faults
from splitbrain.campaigns.shrink.search import Search, size_of
from splitbrain.campaigns.shrink.spec import (
    only_around,
    only_until,
    repeated_spec,
    tidy_spec,
    with_plain_faults,
    without_node,
)
from splitbrain.campaigns.shrink.statement import diagnosis_of, stronger_remark
from splitbrain.campaigns.shrink.trials import Trials
from splitbrain.checkers.bands import fault_bands
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.results.findings.diagnosis import Diagnosis
from splitbrain.results.findings.identity import Identity
from splitbrain.results.hunts import Shrunk
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.result import RunResult

_BEFORE_NS: Final = 5_000_000_000
"""A fault that ended up to this long before the anomaly may be its cause: failover is slow."""
_SCRIPT_ATTEMPTS: Final = 2
"""The runs of each smaller script. One that fails more rarely is of little use."""
_MEASURED_RUNS: Final = 3
"""The time for this many runs is reserved to measure how often a script fails."""


class Investigation:
    """The search for the cause of one finding. It has an honest result whenever its time ends.

    Args:
        first: a run that shows the finding.
        kind: the kind of its anomaly, or the reason for its unknown verdict.
        attempts: the number of runs of a candidate, and of the runs that measure the failure rate.
        fixed: the options that must be kept.
        progress: called several times per second with the size of the best test.

    The other arguments are those of ``Trials``.
    """

    def __init__(
        self,
        first: RunResult,
        identity: Identity,
        kind: str,
        catalog: Catalog,
        store: Path | None,
        *,
        seconds: float,
        attempts: int,
        fixed: frozenset[str] = frozenset(),
        signals: Signals | None = None,
        progress: Callable[[Shrunk], None] = lambda _: None,
    ) -> None:
        self._first, self._attempts = first, attempts
        self._promises = Promises(first.spec, kind, catalog, fixed)
        self._candidates = Candidates(first, self._promises)
        self.trials = Trials(
            first,
            identity,
            catalog,
            store,
            seconds=seconds,
            signals=signals,
            progress=lambda: progress(self._counted(self._size)),
        )
        self._size = size_of(first, first.spec)
        self.experiments = Experiments(first.spec, self._candidates_of, attempts)

    def find_cause(self) -> None:
        """Run experiments until they are settled, and measure the failure rate of the best test."""
        experiments, fits = self.experiments, self.trials.fits
        while spec := experiments.propose(fits) or experiments.measurement(fits):
            experiments.record(spec, self.trials.run(spec))

    def reduce_script(self) -> None:
        """Spend the remaining time on a script of the best test's faults and operations."""
        best = self.experiments.best
        if best != self.experiments.most_reliable():  # its scripts would fail even more rarely
            return
        if not (self.trials.evidence(self.trials.failure(best)) and is_scheduled(best)):
            return
        search = _ScriptSearch(best, self.trials, self._promises, self._attempts)
        search.reduce()
        if search.spec == best:
            return
        refutes_cause = _fault_names(search.spec) != _fault_names(best)
        self.experiments.adopt(search.spec, TOPICS if refutes_cause else ())
        self.find_cause()

    def shrunk(self, run: RunResult) -> Shrunk:
        return self._counted(size_of(run, run.spec))

    def _counted(self, size: Shrunk) -> Shrunk:
        return replace(size, tries=self.trials.count, seconds=self.trials.elapsed_s)

    def _candidates_of(self, spec: TestSpec) -> Sequence[Candidate]:
        run = self.trials.failure(spec)
        self._size = size_of(run, spec)
        return self._candidates.of(
            replace(spec, seed=run.seed), run, self.trials.failed_ns(run)
        )

    @property
    def diagnosis(self) -> Diagnosis:
        best = self.experiments.bases["faults"]
        if any(band.marked for band in fault_bands(self.trials.failure(best).history)):
            return Diagnosis(
                statement="not established: splitbrain cannot repeat the faults that you marked"
            )
        if self.trials.is_broken and len(self.experiments.path) == 1:
            return Diagnosis(
                statement=f"not established: the tests could not run: {self.trials.error}"
            )
        return diagnosis_of(
            self.experiments,
            self._candidates.unavailable(best),
            are_withheld=self._candidates.has_existing_nodes,
        )

    def diagnosis_for(self, saved: TestSpec) -> Diagnosis:
        """Return the diagnosis, with a remark if it describes a weaker test than the saved one."""
        diagnosis, path = self.diagnosis, self.experiments.path
        if path.index(saved) >= path.index(self.experiments.bases["settings"]):
            return diagnosis
        return replace(diagnosis, statement=f"{diagnosis.statement}; {stronger_remark(saved)}")


def _fault_names(spec: TestSpec) -> set[str]:
    return set(names_of(started_faults(spec.schedule)))


class _ScriptSearch(Search):
    """The steps of ``Search`` that are worth their time on real nodes.

    Those that shorten all later runs come first.
    """

    def __init__(
        self, spec: TestSpec, trials: Trials, promises: Promises, attempts: int
    ) -> None:
        super().__init__("", trials.failure, float("inf"), None)
        self._trials, self._promises = trials, promises
        self._attempts = min(attempts, _SCRIPT_ATTEMPTS)
        self._reserved_runs = min(attempts, _MEASURED_RUNS)
        self.spec, self.run = spec, trials.failure(spec)

    def reduce(self) -> None:
        scripted = repeated_spec(self.spec, self.run.history)
        times = [self.run.history[index].time_ns for index in self.evidence()]
        recent_steps = only_around(scripted, min(times) - _BEFORE_NS, max(times))
        scripts = (recent_steps, only_until(scripted, max(times)))
        if not any(self.try_spec(tidy_spec(each)) for each in scripts if each.operations):
            return
        self.guess_operations()
        self.drop_faults()
        self.drop_nodes()
        self.drop_operations()
        self.try_spec(with_plain_faults(tidy_spec(self.spec)))

    def evidence(self) -> tuple[int, ...]:
        return self._trials.evidence(self.run)

    def time_is_over(self) -> bool:
        return not self._trials.fits(self.spec, 1 + self._reserved_runs)

    def try_spec(self, spec: TestSpec, *, retry_s: float = 0.0) -> bool:
        """Try a candidate with its own seed only, since the seed has no effect on a script."""
        return super().try_spec(spec)

    def failing_run(self, spec: TestSpec) -> RunResult | None:
        for _ in range(self._attempts if self._promises.permits(spec) else 0):
            if not self.time_is_over() and self._trials.run(spec) == "failed":
                run = self._trials.failure(spec)
                # Even a fixed system could not pass a script whose operations never succeed.
                earned = run.result.checkers.get("earned")
                return None if earned and earned.reason == "vacuous" else run
        return None

    def drop_nodes(self) -> None:
        """Remove nodes from the end until one is needed. The rest are then usually needed too."""
        if self.spec.traits.has_fixed_configuration:
            return
        while len(self.spec.nodes) > 1:
            if not self.try_spec(without_node(self.spec, self.spec.nodes[-1])):
                return
