"""``splitbrain shrink``: chooses how to shrink a stored run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from splitbrain.campaigns.replay import stored_catalog, stored_run
from splitbrain.campaigns.shrink.anomalies import anomalies_named, names_in
from splitbrain.campaigns.shrink.configuration import ConfigurationShrinker
from splitbrain.campaigns.shrink.execution import (
    SmallRun,
    shrink_spec,
    with_test,
    write_small_run,
)
from splitbrain.campaigns.shrink.search import SearchOnNodes
from splitbrain.campaigns.shrink.spec import repeated_spec
from splitbrain.checkers.verdict import INVALID, Result
from splitbrain.errors import CannotError, RequestError
from splitbrain.results.hunts import Shrunk
from splitbrain.results.runs import StoredRun
from splitbrain.runner.catalog import Catalog, parts_of
from splitbrain.runner.checking.evaluation import stored_verdict
from splitbrain.runner.report import cause_of
from splitbrain.runner.result import RunResult


def shrink_run(
    directory: Path,
    load: Sequence[str],
    store: Path,
    *,
    seconds: float,
    attempts: int,
    progress: Callable[[Shrunk | None], None],
    kind: str = "",
) -> SmallRun:
    """Shrink a stored run, and write the shrunk run and a pytest file.

    On real nodes, the recorded faults and operations are shrunk if they reproduce the anomaly
    reliably. Otherwise, or if the run played fault sequences, its configuration is shrunk.

    Args:
        load: the plugin files. The default is those that the run used.
        store: the results directory for the shrunk run.
        seconds: the time limit: CPU time for a simulated run, and wall-clock time otherwise.
        attempts: on real nodes, the maximum number of runs of each candidate script, and the number
            of runs that measure the failure rate.
        progress: called with the smallest test so far. On real nodes, it is called with None until
            the anomaly has been reproduced.
        kind: the kind of anomaly that the smaller test must have. The default is the most harmful.

    Raises:
        RequestError: the directory does not contain a run, or the run's verdict is not invalid.
        CannotError: the anomaly cannot be reproduced.
    """
    catalog = stored_catalog(directory, load)
    original = stored_run(directory)
    spec, result = original.spec, stored_verdict(original, catalog)
    if result.verdict != INVALID:
        raise RequestError(
            f"{directory}: the verdict is {result.verdict}, so there is nothing to shrink. "
            "Only an invalid run can be shrunk"
        )
    if kind and not anomalies_named(kind, result):
        raise RequestError(
            f"{directory}: the run has no anomaly of the kind {kind!r}. Choose --kind from "
            f"{', '.join(names_in(result))}"
        )
    kind = kind or names_in(result)[0]
    if spec.is_simulated:
        shrunk = shrink_spec(spec, kind, catalog, seconds=seconds, progress=progress)
        return write_small_run(shrunk, kind, catalog, store)
    search = SearchOnNodes(kind, catalog, store, seconds, progress, attempts=attempts)
    script = repeated_spec(spec, original.history)
    if spec.operations:  # the run had no random configuration
        search.shrink(script)
    elif not spec.sequences and search.is_reliable(script):
        search.reduce()
    else:
        first = _result_of(original, result, catalog)
        shrinker = ConfigurationShrinker(
            first,
            search.has_anomaly,
            kind,
            catalog,
            store,
            seconds=seconds - search.elapsed_s,
            progress=lambda best: progress(None if shrinker.smallest is first else best),
        )
        shrinker.shrink(frozenset(), attempts)
        if shrinker.smallest is not first:
            search.discard()
            return shrinker.small_run()
        if not search.failed:
            raise CannotError(
                f"cannot shrink the run: the {kind} anomaly did not occur when the run was "
                f"repeated{'' if spec.sequences else ', either exactly or'} with new seeds. "
                "Allow more runs with --minutes and --attempts"
            )
    search.count()
    return with_test(
        search.best, kind, catalog, search.run, failed=search.failed, tried=search.tried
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
        again="",
        cause=cause_of(run, result, parts_of(run.spec, catalog)),
        in_memory=run,
    )
