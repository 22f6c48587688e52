"""What a worker does on real nodes: run a test, check an abandoned run, or shrink a finding."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.findings import failures_of
from splitbrain.campaigns.hunt.outcomes.observations import Observation, Observer
from splitbrain.campaigns.recovery_watch import RecoveryWatch
from splitbrain.campaigns.shrink.execution import SmallRun, shrink_on_nodes
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Test
from splitbrain.env.signals import Signals
from splitbrain.harness.driver import Progress
from splitbrain.results.hunts import Finding, Shrunk
from splitbrain.results.runs import read_run
from splitbrain.runner.catalog import Catalog, parts_of
from splitbrain.runner.report import write_run_report
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import check_unfinished, run


def run_on_nodes(
    test: Test,
    catalog: Catalog,
    store: Path,
    observer: Observer,
    signals: Signals | None,
    *,
    end_on_anomaly: bool,
) -> tuple[RunResult, Observation]:
    """Run a test and observe it."""
    recovery = RecoveryWatch(test.spec.concurrency, test.workload.answers)

    def stop_reason(state: Progress) -> str:
        assert observer.directory is not None
        return recovery.stop_reason(state, observer.directory)

    def is_hunt_over() -> bool:
        return signals is not None and signals.count > 0

    result = run(
        replace(
            test,
            recovers_when_stopped=is_hunt_over,
            shortens_waits=True,
            probes_redundancy=True,
        ),
        catalog,
        store=store,
        progress=observer.progress,
        signals=signals,
        on_directory=observer.on_directory,
        report=False,
        end_on_anomaly=end_on_anomaly,
        stop_when=stop_reason,
    )
    return result, _observe(result, test, catalog, observer)


def check_abandoned_run(
    spec: TestSpec, catalog: Catalog, directory: Path, stall_s: float
) -> tuple[RunResult, Observation]:
    """Check and observe the history of a run that ended without a verdict."""
    test = resolve(spec, catalog)
    result = check_unfinished(directory, test, catalog)
    return result, _observe(result, test, catalog, Observer(stall_s))


def _observe(
    result: RunResult, test: Test, catalog: Catalog, observer: Observer
) -> Observation:
    """Summarize a checked run. Only a run with a failure or a lead gets a report."""
    assert result.directory is not None
    recording = result.in_memory or read_run(result.directory)  # it was checked in parts
    observation = observer.observation(test, recording)
    if failures_of(result, test.spec) or any(play.leads for play in observation.plays):
        report = recording.path / "report.html"
        write_run_report(recording, result.result, parts_of(recording.spec, catalog), report)
    return observation


def shrink_finding(
    first: RunResult,
    finding: Finding,
    catalog: Catalog,
    store: Path,
    *,
    seconds: float,
    fixed: frozenset[str],
    signals: Signals | None,
    progress: Callable[[Shrunk], None],
) -> SmallRun:
    """Search for the cause of a finding, as ``splitbrain shrink`` does."""
    return shrink_on_nodes(
        first,
        finding.pattern,
        finding.kind,
        catalog,
        store,
        seconds=seconds,
        fixed=fixed,
        signals=signals,
        progress=progress,
    )
