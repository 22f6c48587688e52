"""``splitbrain selftest``: hunts for each seeded bug of the default system, with no hints.

    store/selftest/<bug>/           the hunt directory for the bug; see ``records``
    store/selftest/outside/<bug>/   the same for ``--outside``

A self-test resumes from the previous one. It skips the bugs that were already found, and spends the
remaining CPU budget of each other bug.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.execution import Hunt
from splitbrain.campaigns.hunt.outcomes.findings import HARNESS, HuntTotals
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.request import HuntReporter, HuntRequest, HuntResult
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.campaigns.hunt.workers.tasks import LocalWorkers
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.shared_options import OutsideOptions
from splitbrain.env.signals import Signals
from splitbrain.errors import UnknownName
from splitbrain.results.hunts import Trial
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.pool import jobs_here


@contextmanager
def hunter(
    catalogs: Catalogs,
    reporter: HuntReporter,
    jobs: int | None,
    *,
    load: tuple[str, ...] = (),
    outside: bool = False,
) -> Iterator[Callable[[str, HuntRequest], HuntResult]]:
    """Yield a function that hunts for one bug. All hunts share workers and a signal handler."""
    options = OutsideOptions.named(outside=True) if outside else {}
    with Signals().campaign() as signals, LocalWorkers(jobs or jobs_here()) as workers:

        def hunt(bug: str, request: HuntRequest) -> HuntResult:
            settings = {"bugs": (bug,), "options": options, "load": load}
            target = Target((), settings, catalogs.of(load))
            return Hunt(
                request,
                configuration=target.configuration,
                chooser=target.chooser(request.seed),
                workers=workers,
                reporter=reporter,
                catalogs=catalogs,
                stopped=lambda: signals.count > 0,
            ).run()

        yield hunt


def trial_of(bug: str, knowledge: HuntTotals, limit_s: float) -> Trial:
    """Summarize the results of the hunts for one bug."""
    failures = [
        f for f in knowledge.findings.values() if f.cause.checker != HARNESS and f.rate.failed
    ]
    if failures:
        first = min(failures, key=lambda finding: finding.after_s)
        return Trial(
            bug=bug,
            status="found",
            processor_s=first.after_s,
            runs=knowledge.runs,
            finding=first,
        )
    status: Literal["missed", "open"] = "missed" if knowledge.processor_s >= limit_s else "open"
    return Trial(bug=bug, status=status, processor_s=knowledge.processor_s, runs=knowledge.runs)


def bugs_named(names: Sequence[str], catalog: Catalog) -> tuple[str, ...]:
    """Validate and return the given seeded bugs, or all of them if ``names`` is empty.

    Raises:
        UnknownName: a bug does not exist.
    """
    bugs = catalog.systems[DEFAULTS["system"]]().bugs
    for name in names:
        if name not in bugs:
            raise UnknownName("bug", name, bugs)
    return tuple(dict.fromkeys(names)) or tuple(sorted(bugs))


def hunt_each(
    bugs: Iterable[str],
    directory: Path,
    *,
    limit_s: float,
    seed: int,
    shrink: bool,
    hunt: Callable[[str, HuntRequest], HuntResult],
    report: Callable[[Trial], None],
) -> tuple[Trial, ...]:
    """Hunt for each bug in turn, stopping early if the user interrupts.

    Args:
        limit_s: the CPU time limit for each bug.
        shrink: whether to shrink findings, including those from earlier hunts.
        hunt: runs the hunt for one bug.
        report: called with the result for each bug.

    Raises:
        MalformedFile, NewerStore: a hunt record is unreadable. No hunt was started.
    """
    records = {bug: Records(directory / bug) for bug in bugs}
    knowledge = {bug: record.read() for bug, record in records.items()}
    trials = {bug: trial_of(bug, knowledge[bug], limit_s) for bug in records}
    for bug, record in records.items():
        interrupted = False
        finding = trials[bug].finding
        unfinished = finding is None or (shrink and finding.small is None)
        if unfinished and knowledge[bug].processor_s < limit_s:
            request = HuntRequest(
                directory=record.directory,
                processor_s=limit_s,
                seed=seed + knowledge[bug].runs,
                first=True,
                past_errors=True,
                shrink=shrink,
            )
            interrupted = hunt(bug, request).interrupted
            trials[bug] = trial_of(bug, record.read(), limit_s)
        report(trials[bug])
        if interrupted:
            break
    return tuple(trials.values())


def selftest_exit(trials: Iterable[Trial]) -> int:
    """Return 0 if every bug was found, 1 if any was missed, and 3 if any has budget left."""
    states = {trial.status for trial in trials}
    return 1 if "missed" in states else 3 if "open" in states else 0
