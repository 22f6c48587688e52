"""Shrinks a simulated run, and writes the pytest file of a shrunk test."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec

from splitbrain.campaigns.shrink.anomalies import anomalies_named
from splitbrain.campaigns.shrink.pytest_file import file_name, python_test
from splitbrain.campaigns.shrink.reductions import Reductions
from splitbrain.campaigns.shrink.search import Search
from splitbrain.campaigns.shrink.spec import with_options
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import HostError, RequestError
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.diagnosis import Diagnosis
from splitbrain.results.findings.identity import Identity
from splitbrain.results.hunts import Shrunk
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run


class SmallRun(msgspec.Struct, frozen=True, kw_only=True):
    """The run of a shrunk test.

    Attributes:
        finished: the result, which has a run directory and a report.
        test: the pytest file in that directory.
        failed, tried: the anomaly occurred in ``failed`` of ``tried`` runs.
        identity: how to recognize the finding, including the symptoms that the search has seen.
        rate: how often the returned test showed the finding, without the run that selected it.
        diagnosis: what the search has shown about the cause.
    """

    shrunk: Shrunk
    finished: RunResult
    test: Path
    failed: int
    tried: int
    identity: Identity = Identity(symptoms=())
    rate: Counts = Counts()
    diagnosis: Diagnosis = Diagnosis(statement="not established")


def shrink_spec(
    spec: TestSpec,
    kind: str,
    catalog: Catalog,
    *,
    seconds: float,
    progress: Callable[[Shrunk], None] | None = None,
) -> Shrunk:
    """Return the smallest simulated test found that still produces this kind of anomaly.

    Args:
        spec: the spec of a run that produced the anomaly.
        seconds: the CPU time limit. When it is reached, the smallest test so far is returned.
        progress: called after each attempt with the smallest test so far.

    Raises:
        CannotError: the original spec does not reproduce the anomaly.
    """
    reductions = None
    if capabilities_of(make_system(spec, catalog)).has_program:
        reductions = Reductions(spec, kind, catalog, is_invalid=True, fixed=frozenset())

    def run_test(candidate: TestSpec) -> RunResult:
        if reductions is not None and not reductions.permits_script(candidate):
            raise RequestError("the smaller test exceeds what the system promises to withstand")
        return run(candidate, catalog, store=None)

    return Search(kind, run_test, seconds, progress).shrink(spec)


def write_small_run(shrunk: Shrunk, kind: str, catalog: Catalog, store: Path) -> SmallRun:
    """Run a shrunk simulated test, and write its run directory, report and pytest file."""
    finished = run(shrunk.spec, catalog, store=store)
    has_failed = bool(anomalies_named(kind, finished.result))
    return with_test(shrunk, kind, catalog, finished, failed=int(has_failed), tried=1)


def _with_final_phase(spec: TestSpec, catalog: Catalog) -> TestSpec:
    """Restore the final phase of a simulation, without which a fixed system cannot be valid."""
    if not spec.is_simulated or RunOptions.of(spec).recovery_seconds:
        return spec
    restored = with_options(spec, spec.options.keys() - RunOptions.named(recovery_seconds=0))
    return restored if run(restored, catalog, store=None).invalid else spec


def with_test(
    shrunk: Shrunk,
    kind: str,
    catalog: Catalog,
    finished: RunResult,
    *,
    failed: int,
    tried: int,
    seeded: bool = True,
) -> SmallRun:
    """Write the pytest file into the run's directory. Unless ``seeded``, it uses random seeds."""
    assert finished.directory is not None
    path = finished.directory / file_name(kind)
    system = make_system(shrunk.spec, catalog)
    text = python_test(
        _with_final_phase(shrunk.spec, catalog),
        system,
        kind,
        str(finished),
        catalog=catalog,
        failed=failed,
        tried=tried,
        seeded=seeded,
        is_invalid=finished.invalid,
    )
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        raise HostError(f"cannot write {path}: {error.strerror}") from error
    return SmallRun(shrunk=shrunk, finished=finished, test=path, failed=failed, tried=tried)
