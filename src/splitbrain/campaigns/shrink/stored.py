"""``splitbrain shrink``: chooses how to shrink a finding of a stored run."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from splitbrain.campaigns.shrink.anomalies import anomalies_named, kind_of
from splitbrain.campaigns.shrink.execution import (
    SmallRun,
    shrink_on_nodes,
    shrink_spec,
    write_small_run,
)
from splitbrain.campaigns.shrink.investigation import Investigation
from splitbrain.campaigns.subjects import Subject
from splitbrain.checkers.verdict import Result
from splitbrain.errors import CannotError
from splitbrain.results.hunts import Shrunk
from splitbrain.results.runs import StoredRun
from splitbrain.results.text import plural
from splitbrain.runner.catalog import Catalog, parts_of
from splitbrain.runner.report import cause_of
from splitbrain.runner.result import RunResult


def shrink_subject(
    subject: Subject,
    store: Path,
    *,
    seconds: float,
    attempts: int,
    progress: Callable[[Shrunk], None],
    kind: str = "",
) -> SmallRun:
    """Search for the cause of a finding, and write a smaller run and its pytest file.

    Args:
        store: the results directory for the shrunk run.
        seconds: the time limit: CPU time for a simulated run, and wall-clock time otherwise.
        attempts: on real nodes, the number of runs of a candidate, and of the runs that measure
            the failure rate.
        progress: called with the smallest test so far.
        kind: the anomaly that a smaller simulation must have. The default is the finding's most
            harmful one.

    Raises:
        CannotError: the finding cannot be reproduced.
    """
    catalog, identity = subject.catalog, subject.record.identity
    first = _result_of(subject.run, subject.result, catalog)
    if not anomalies_named(kind, subject.result):
        kind = kind_of(subject.damage)
    if not first.spec.is_simulated:
        small = shrink_on_nodes(
            first,
            identity,
            kind,
            catalog,
            store,
            seconds=seconds,
            attempts=attempts,
            progress=progress,
        )
        if small.finished is first:
            raise CannotError(
                f"cannot shrink the run: {kind} did not occur again in "
                f"{plural(small.shrunk.tries, 'run')} ({small.diagnosis.statement}). Allow more "
                "runs with --minutes and --attempts"
            )
        return small
    if first.invalid:
        shrunk = shrink_spec(
            first.spec,
            kind,
            catalog,
            seconds=seconds,
            progress=progress,
            tries_other_seeds=subject.run.has_older_simulator,
        )
    else:  # a script does not wait for a stuck cluster
        investigation = Investigation(
            first,
            identity,
            kind,
            catalog,
            None,
            seconds=seconds,
            attempts=attempts,
            progress=progress,
        )
        investigation.find_cause()
        shrunk = investigation.shrunk(
            investigation.trials.failure(investigation.experiments.best)
        )
    return write_small_run(
        shrunk, kind, catalog, store, source=first.directory, sought=identity
    )


def _result_of(run: StoredRun, result: Result, catalog: Catalog) -> RunResult:
    """Describe a stored run as the starting point of a search, without formatting its verdict."""
    return RunResult(
        spec=run.spec,
        directory=run.path,
        result=result,
        sentence=result.summary,
        operations=run.operations,
        seconds=run.history[-1].time_ns / 1e9,
        repeat_command="",
        cause=cause_of(run, result, parts_of(run.spec, catalog)),
        in_memory=run,
    )
