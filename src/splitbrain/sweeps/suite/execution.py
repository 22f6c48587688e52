"""Runs the sweep of a test suite, and stores its result."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from splitbrain.checkers.statement import Verdict
from splitbrain.env.masked_files import mask_files
from splitbrain.env.signals import Signals
from splitbrain.errors import CannotError
from splitbrain.masking import mask
from splitbrain.results.findings.known import KnownFinding
from splitbrain.results.runs import write_bytes
from splitbrain.results.suite_sweeps import SUITES, SuiteRecord, write_suite, write_suite_junit
from splitbrain.results.text import plural, visible, with_verdict
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out
from splitbrain.sweeps.execution import Display
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.parallel.copies import CopyCommand
from splitbrain.sweeps.permissions import create_sweep_directory, permit_report
from splitbrain.sweeps.planning.gaps import BypassTally
from splitbrain.sweeps.states.variation import Dismissals
from splitbrain.sweeps.suite.messages import Collection
from splitbrain.sweeps.suite.plan import Job
from splitbrain.sweeps.suite.runner import OutOfTime, SuiteRunner
from splitbrain.sweeps.suite.search import Failure, SuiteSearch
from splitbrain.sweeps.suite.servers import SuiteServers
from splitbrain.sweeps.suite.verdict import OUT_OF_TIME, SuiteVerdict, findings_of

_PROGRESS_S: Final = 1.0
_REPORT: Final = "report.txt"


@dataclass(frozen=True, kw_only=True)
class SuiteRequest:
    """The settings of a suite's sweep.

    Attributes:
        command: starts pytest, whose plugin then follows ``messages``.
        only: the jobs to do, as a repeat command names them. All are done if it is empty.
        junit: where to write a JUnit file.
        repeat: returns the command that repeats a job, given the argument that selects its test.
    """

    servers: SuiteServers
    command: CopyCommand
    store: Path
    minutes: float
    is_writes_only: bool
    only: Sequence[str]
    known: Sequence[KnownFinding]
    repeat: Callable[[str, Job], str]
    junit: Path | None
    form: Form

    def includes(self, job: Job) -> bool:
        if self.only:
            return str(job) in self.only
        return job.is_urgent or not self.is_writes_only


def sweep_suite(request: SuiteRequest, display: Display) -> tuple[Verdict, str]:
    """Return the verdict, and its text.

    Raises:
        CannotError: the servers or pytest did not start.
    """
    began_s = time.monotonic()
    deadline_s = began_s + 60 * request.minutes
    runner = SuiteRunner(request.servers, request.command, deadline_s)

    def announce(failure: Failure) -> None:
        display.print([visible(f"found a failure after {failure.job}")])

    search = SuiteSearch(runner, request.includes, Dismissals(()), announce)
    suites = request.store / SUITES
    directory = create_sweep_directory(suites, suites, "logs")
    outside = BypassTally((), Exclusions(()))
    collection, obstacle = Collection({}, {}), ""
    with Signals() as signals, _showing_progress(search, display), ExitStack() as resources:
        resources.callback(mask_files, directory)
        resources.callback(runner.close)
        resources.callback(signals.ignore)
        try:
            collection = runner.open(directory.absolute())
            search.run(list(collection.tests), deadline_s)
        except OutOfTime:
            obstacle = OUT_OF_TIME
        except KeyboardInterrupt:
            obstacle = "the sweep was interrupted"
        except CannotError as error:
            outside.add(runner.outside())
            if not (search.results.tests or outside.escapes):
                raise
            obstacle = f"the sweep could not continue: {error}"
    findings = findings_of(
        search.results.failures,
        request.known,
        lambda test, job: request.repeat(collection.tests[test], job),
    )
    outside.add(runner.outside())
    verdict = SuiteVerdict(
        search,
        findings,
        obstacle,
        collection.errors,
        outside,
        request.only,
        time.monotonic() - began_s,
    )
    return _store(verdict, directory, request)


@contextmanager
def _showing_progress(search: SuiteSearch, display: Display) -> Iterator[None]:
    began_s, is_over = time.monotonic(), threading.Event()

    def show() -> None:
        while not is_over.wait(_PROGRESS_S):
            recorded = sum(list(search.results.tests.values()))
            elapsed_s = time.monotonic() - began_s
            parts = [f"{elapsed_s:.0f} s"]
            if total := recorded + search.unrecorded:
                parts.append(f"{recorded} of {plural(total, 'test')} recorded")
                parts.append(plural(len(search.results.jobs), "fault"))
            display.show(", ".join([*parts, f"now {search.activity}"]), elapsed_s)

    thread = threading.Thread(target=show, daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def _store(
    verdict: SuiteVerdict, directory: Path, request: SuiteRequest
) -> tuple[Verdict, str]:
    """Write the record and the report. A repeated failure is printed with pytest's traceback."""
    name, headline = verdict.headline()
    sentence = with_verdict(headline, name)
    entries = list(verdict.entries())
    record = SuiteRecord(
        verdict=name,
        sentence=sentence,
        details=tuple(lay_out(entries, Form.FULL)),
        findings=tuple(verdict.findings),
        counts=verdict.counts,
    )
    write_suite(directory, record)
    if request.junit:
        permit_report(request.junit)
        write_suite_junit(request.junit, record, verdict.seconds)
    failures = [
        f"{failure.test}, after {failure.fault} at {failure.place}\n\n{failure.details}\n"
        for finding in record.findings
        for failure in finding.failures
        if failure.details
    ]
    problems = [
        f"{test} fails without faults: {error}"
        for error, tests in verdict.search.results.problems.items()
        for test in tests
    ]
    report = "\n".join([sentence, *record.details, "", *failures, *problems, ""])
    write_bytes(directory / _REPORT, report.encode(errors="backslashreplace"))
    entries.append(Entry(Label.REPORT, str(directory / _REPORT)))
    lines = [visible(sentence), *lay_out(entries, request.form)]
    return name, mask("\n".join([*failures, *lines] if request.only else lines))
