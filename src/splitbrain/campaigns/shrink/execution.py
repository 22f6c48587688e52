"""Shrinks a failed run for ``shrink`` and ``hunt``, and writes the files of the smaller test."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.shrink.anomalies import damage_named
from splitbrain.campaigns.shrink.investigation import Investigation
from splitbrain.campaigns.shrink.promises import Promises
from splitbrain.campaigns.shrink.pytest_file import file_name, python_test
from splitbrain.campaigns.shrink.search import Search, size_of
from splitbrain.campaigns.shrink.spec import has_final_phase, with_options
from splitbrain.checkers.kinds import kind_id
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, RequestError
from splitbrain.masking import mask
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.damage import damages_of
from splitbrain.results.findings.diagnosis import Diagnosis
from splitbrain.results.findings.identity import Identity
from splitbrain.results.findings.record import (
    FindingRecord,
    link_to,
    linked_run,
    record_of,
    write_record,
)
from splitbrain.results.hunts import Shrunk
from splitbrain.results.runs import is_run, read_spec
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.report import rewrite_report
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run

ATTEMPTS = 5
_DIAGNOSIS_S = 3.0
"""The CPU time in which the cause of a shrunk simulation is tested with other seeds."""
_UNMEASURED = Counts()


class SmallRun(msgspec.Struct, frozen=True, kw_only=True):
    """The run of a shrunk test.

    Attributes:
        finished: the result, which has a run directory and a report.
        test: the pytest file in that directory.
        failed, tried: the anomaly occurred in ``failed`` of ``tried`` runs.
        identity: how to recognize the finding, including the symptoms that the search has seen.
        rate: how often the returned test showed the finding, without the run that selected it. For
            a simulation, it counts runs with other seeds.
        diagnosis: what the search has shown about the cause.
    """

    shrunk: Shrunk
    finished: RunResult
    test: Path
    failed: int
    tried: int
    identity: Identity = Identity(symptoms=())
    rate: Counts = Counts()
    diagnosis: Diagnosis = Diagnosis(statement="")


def shrink_spec(
    spec: TestSpec,
    kind: str,
    catalog: Catalog,
    *,
    seconds: float,
    progress: Callable[[Shrunk], None] | None = None,
    tries_other_seeds: bool = False,
) -> Shrunk:
    """Return the smallest simulated test found that still produces this kind of anomaly.

    Args:
        spec: the spec of a run that produced the anomaly.
        seconds: the CPU time limit. When it is reached, the smallest test so far is returned.
        progress: called after each attempt with the smallest test so far.
        tries_other_seeds: whether to search for a failing seed if the spec's own seed passes.

    Raises:
        CannotError: the original spec does not reproduce the anomaly.
    """
    promises = None
    if capabilities_of(make_system(spec, catalog)).has_program:
        promises = Promises(spec, kind, catalog)

    def run_test(candidate: TestSpec) -> RunResult:
        if promises is not None and not promises.permits(candidate):
            raise RequestError("the smaller test exceeds what the system promises to withstand")
        return run(candidate, catalog, store=None)

    search = Search(kind, run_test, seconds, progress)
    return search.shrink(spec, tries_other_seeds=tries_other_seeds)


def write_small_run(
    shrunk: Shrunk,
    kind: str,
    catalog: Catalog,
    store: Path,
    seconds: float = _DIAGNOSIS_S,
    *,
    source: Path | None = None,
    sought: Identity | None = None,
) -> SmallRun:
    """Search for the cause of a shrunk simulation for ``seconds``, and save its weakest failing test.

    Args:
        source: the directory of the run that was shrunk.
        sought: the finding in that run.
    """
    first = run(shrunk.spec, catalog, store=None)
    damages = damages_of(first.result, first.history)
    damage = damage_named(kind, damages)
    if damage is None:
        finished = run(shrunk.spec, catalog, store=store)
        return with_test(shrunk, kind, catalog, finished, failed=0, tried=1)
    identity = Identity.of(damage, damages)
    identity = sought + identity if sought else identity
    investigation = Investigation(
        first, identity, kind, catalog, None, seconds=seconds, attempts=ATTEMPTS
    )
    investigation.find_cause()
    experiments, trials = investigation.experiments, investigation.trials
    weakest = trials.failure(experiments.best)
    if weakest is not first:
        shrunk = replace(
            size_of(weakest, weakest.spec), tries=shrunk.tries, seconds=shrunk.seconds
        )
    finished = run(shrunk.spec, catalog, store=store)
    damage = trials.damage(finished)
    if damage is None:
        return with_test(shrunk, kind, catalog, finished, failed=0, tried=1)
    small = with_test(
        shrunk,
        kind,
        catalog,
        finished,
        failed=1,
        tried=1,
        rate=experiments.counts(experiments.best),
        identity=identity + Identity.of(damage),
        source=source,
    )
    small = replace(small, diagnosis=investigation.diagnosis)
    write_records(small, source)
    return small


def shrink_on_nodes(
    first: RunResult,
    identity: Identity,
    kind: str,
    catalog: Catalog,
    store: Path,
    *,
    seconds: float,
    attempts: int = ATTEMPTS,
    fixed: frozenset[str] = frozenset(),
    signals: Signals | None = None,
    progress: Callable[[Shrunk], None] = lambda _: None,
) -> SmallRun:
    """Search for the cause of a failed run on real nodes, and for a smaller test that shows it.

    Only the returned run is left in ``store``. It is ``first`` if no other run has failed.
    ``Investigation`` describes the arguments.
    """
    investigation = Investigation(
        first,
        identity,
        kind,
        catalog,
        store,
        seconds=seconds,
        attempts=attempts,
        fixed=fixed,
        signals=signals,
        progress=progress,
    )
    experiments, trials = investigation.experiments, investigation.trials
    try:
        investigation.find_cause()
        investigation.reduce_script()
    finally:
        spec = experiments.most_reliable()
        finished = trials.failure(spec)
        trials.keep_only(finished)
    assert finished.directory is not None
    if finished is not first:
        rewrite_report(finished.directory, catalog)
    if damage := trials.damage(finished):
        identity += Identity.of(damage)
    rate = experiments.counts(spec)
    small = with_test(
        investigation.shrunk(finished),
        kind,
        catalog,
        finished,
        failed=rate.failed,
        tried=rate.tried,
        rate=rate,
        identity=identity,
        source=first.directory,
    )
    small = replace(small, diagnosis=investigation.diagnosis_for(spec))
    write_records(small, first.directory, experiments.counts(first.spec))
    return small


def write_records(
    small: SmallRun, source: Path | None = None, repeats: Counts = _UNMEASURED
) -> None:
    """Record the finding in the small run's directory, and in that of the run that was shrunk.

    Args:
        repeats: the outcomes of the search's runs of the spec of ``source``.
    """
    directory = small.finished.directory
    assert directory is not None
    if directory != source:
        record = FindingRecord(
            identity=small.identity,
            rate=small.rate,
            diagnosis=small.diagnosis,
            original=link_to(_original_of(source, small.identity), directory) if source else "",
        )
        write_record(directory, record)
    if source is None:
        return
    record = record_of(source, small.identity)
    record = replace(record, rate=record.rate + repeats)
    if small.diagnosis.established or not (record.diagnosis and record.diagnosis.established):
        shrunk = record.shrunk if directory == source else link_to(directory, source)
        record = replace(record, diagnosis=small.diagnosis, shrunk=shrunk)
    write_record(source, record)


def _original_of(source: Path, identity: Identity) -> Path:
    """Return the run that has not been shrunk from any other one."""
    return linked_run(source, record_of(source, identity).original) or source


def _with_final_phase(spec: TestSpec, catalog: Catalog) -> TestSpec:
    """Restore the final phase of a simulation, without which a fixed system cannot be valid."""
    if has_final_phase(spec):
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
    rate: Counts = _UNMEASURED,
    identity: Identity | None = None,
    source: Path | None = None,
) -> SmallRun:
    """Write the pytest file into the run's directory. ``source`` is the run that was shrunk."""
    assert finished.directory is not None
    original = None
    if identity is not None:
        symptoms = [name.partition(":")[0] for name in identity.symptoms]
        if symptoms and {kind, kind_id(kind)}.isdisjoint(symptoms):
            kind = symptoms[0]
        directory = source and _original_of(source, identity)
        if directory and directory != finished.directory and is_run(directory):
            original = read_spec(directory / "spec.json")
    path = finished.directory / file_name(kind)
    system = make_system(shrunk.spec, catalog)
    text = python_test(
        _with_final_phase(shrunk.spec, catalog),
        system,
        kind,
        str(finished),
        rate=rate,
        is_invalid=finished.invalid,
        identity=identity,
        original=original,
    )
    try:
        path.write_text(mask(text, restorable=True), encoding="utf-8")
    except OSError as error:
        raise HostError(f"cannot write {path}: {error.strerror}") from error
    small = SmallRun(shrunk=shrunk, finished=finished, test=path, failed=failed, tried=tried)
    return replace(small, rate=rate, identity=identity or small.identity)
