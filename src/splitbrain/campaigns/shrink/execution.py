"""``splitbrain shrink``: reduces a failing run to a small test and writes it as a pytest file."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from splitbrain.campaigns.replay import stored_catalog, stored_run
from splitbrain.campaigns.shrink.pytest_file import file_name, python_test
from splitbrain.campaigns.shrink.search import Search, SearchOnNodes
from splitbrain.campaigns.shrink.spec import repeated_spec
from splitbrain.checkers.verdict import INVALID
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import HostError, RequestError
from splitbrain.results.anomalies import findings
from splitbrain.results.hunts import Shrunk
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.evaluation import stored_verdict
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run


class SmallRun(msgspec.Struct, frozen=True, kw_only=True):
    """The run of a shrunk test.

    Attributes:
        finished: the result, which has a run directory and a report.
        test: the pytest file in that directory.
        failed, tried: the anomaly occurred in ``failed`` of ``tried`` runs.
    """

    shrunk: Shrunk
    finished: RunResult
    test: Path
    failed: int
    tried: int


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
    search = Search(kind, lambda tried: run(tried, catalog, store=None), seconds, progress)
    return search.shrink(spec)


def shrink_run(
    directory: Path,
    load: Sequence[str],
    store: Path,
    *,
    seconds: float,
    attempts: int,
    progress: Callable[[Shrunk | None], None],
) -> SmallRun:
    """Shrink a stored run, and write the shrunk run and a pytest file.

    Args:
        load: the plugin files. The default is those that the run used.
        store: the results directory for the shrunk run.
        seconds: the time limit: CPU time for a simulated run, and wall-clock time otherwise.
        attempts: on real nodes, the maximum number of runs of each candidate test.
        progress: called with the smallest test so far. On real nodes, it is called with None until
            the anomaly has been reproduced.

    Raises:
        RequestError: the directory does not contain a run, or the run's verdict is not invalid.
        CannotError: the anomaly cannot be reproduced.
    """
    catalog = stored_catalog(directory, load)
    original = stored_run(directory)
    result = stored_verdict(original, catalog)
    if result.verdict != INVALID:
        raise RequestError(
            f"{directory}: the verdict is {result.verdict}, so there is nothing to shrink. "
            "Only an invalid run can be shrunk"
        )
    kind = findings(result)[0].anomaly.kind
    if original.spec.substrate == "sim":
        shrunk = shrink_spec(original.spec, kind, catalog, seconds=seconds, progress=progress)
        return write_small_run(shrunk, kind, catalog, store)
    search = SearchOnNodes(kind, catalog, store, seconds, progress, attempts=attempts)
    shrunk = search.shrink(repeated_spec(original.spec, original.history))
    search.count()
    return _with_test(
        shrunk, kind, catalog, search.run, failed=search.failed, tried=search.tried
    )


def write_small_run(shrunk: Shrunk, kind: str, catalog: Catalog, store: Path) -> SmallRun:
    """Run a shrunk simulated test, and write its run directory, report and pytest file."""
    finished = run(shrunk.spec, catalog, store=store)
    return _with_test(
        shrunk, kind, catalog, finished, failed=int(kind in finished.kinds), tried=1
    )


def _with_test(
    shrunk: Shrunk, kind: str, catalog: Catalog, finished: RunResult, *, failed: int, tried: int
) -> SmallRun:
    assert finished.directory is not None
    path = finished.directory / file_name(kind)
    system = make_system(shrunk.spec, catalog)
    text = python_test(shrunk.spec, system, kind, str(finished), failed=failed, tried=tried)
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        raise HostError(f"cannot write {path}: {error.strerror}") from error
    return SmallRun(shrunk=shrunk, finished=finished, test=path, failed=failed, tried=tried)
