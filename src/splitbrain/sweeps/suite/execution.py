"""Runs the sweep of a test suite, and stores its result."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from splitbrain.checkers.statement import Verdict
from splitbrain.checkers.verdict import UNKNOWN
from splitbrain.env.masked_files import mask_files
from splitbrain.env.signals import Signals
from splitbrain.errors import CannotError
from splitbrain.masking import mask, masked_command
from splitbrain.results.findings.known import KnownFinding
from splitbrain.results.provenance import current_build
from splitbrain.results.runs import at_work, write_bytes
from splitbrain.results.sweep_junit import write_junit
from splitbrain.results.sweep_page import write_sweep_page
from splitbrain.results.sweeps import SweepRecord, sweep_text, write_sweep
from splitbrain.results.text import plural, visible, with_verdict
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out
from splitbrain.sweeps.execution import Display
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.parallel.copies import CopyCommand
from splitbrain.sweeps.permissions import create_sweep_directory, permit_report
from splitbrain.sweeps.planning.gaps import BypassTally
from splitbrain.sweeps.remarks import Reason
from splitbrain.sweeps.replay import PYTEST_ATTEMPT
from splitbrain.sweeps.suite.findings import Failure, findings_of
from splitbrain.sweeps.suite.messages import Collection
from splitbrain.sweeps.suite.plan import FAULTS, Job
from splitbrain.sweeps.suite.progress import progress_file, resume, save_progress
from splitbrain.sweeps.suite.runner import OutOfTime, SuiteRunner
from splitbrain.sweeps.suite.scope import Scope
from splitbrain.sweeps.suite.search import SuiteSearch
from splitbrain.sweeps.suite.servers import SuiteServers
from splitbrain.sweeps.suite.verdict import OUT_OF_TIME, SuiteVerdict

_PROGRESS_S: Final = 1.0
_FAILING_TESTS: Final = "logs/failing-tests.txt"


@dataclass(frozen=True, kw_only=True)
class SuiteRequest:
    """The settings of a suite's sweep.

    Attributes:
        name: identifies the sweep among those in the results directory.
        command: starts pytest, whose plugin then follows ``messages``.
        configuration: the arguments of pytest that a repeat command keeps.
        version: identifies the project's code and the base of any diff, or is "" if that is unknown.
        resumes: whether to continue an earlier sweep of the same version and tests.
        junit: where to write a JUnit file.
    """

    name: str
    servers: SuiteServers
    command: CopyCommand
    configuration: Sequence[str]
    store: Path
    minutes: float
    scope: Scope
    version: str
    resumes: bool
    known: Sequence[KnownFinding]
    junit: Path | None
    form: Form


class SuiteSweep:
    """One sweep. Creating it creates its directory."""

    def __init__(self, request: SuiteRequest, display: Display) -> None:
        self._request = request
        self._display = display
        self._began_s = time.monotonic()
        self._deadline_s = self._began_s + 60 * request.minutes
        self._runner = SuiteRunner(request.servers, request.command, self._deadline_s)
        self._search = SuiteSearch(self._runner, request.scope, self._announce)
        self._outside = BypassTally((), Exclusions(()))
        self._collection = Collection({}, {})
        self._progress_file = ""
        self._continued: Path | None = None
        self._directory = create_sweep_directory(request.store / "sweep", request.store, "runs")
        self._record = SweepRecord(
            name=request.name,
            faults=FAULTS,
            depth="writes" if request.scope.is_writes_only else "calls",
            is_repetition=bool(request.scope.only),
            working_directory=str(request.command.directory),
            recorded_by=current_build(),
        )

    def run(self) -> tuple[Verdict, str]:
        """Return the verdict, and its text.

        Raises:
            CannotError: the servers, the migration or pytest did not start.
        """
        directory = self._directory
        (directory / "logs").mkdir()
        with Signals() as signals, at_work(directory):
            write_sweep(directory, self._record)
            with _showing_progress(self._search, self._display), ExitStack() as resources:
                resources.callback(mask_files, directory)
                resources.callback(self._runner.close)
                resources.callback(signals.ignore)
                obstacle = self._sweep()
            return self._conclude(obstacle)

    def _announce(self, failure: Failure) -> None:
        self._display.print([visible(f"found a failure after {failure.job}")])

    def _sweep(self) -> Reason | None:
        """Return why the sweep has ended early, if it has."""
        try:
            self._collection = self._runner.open(self._directory.absolute())
            self._resume()
            self._search.run(list(self._collection.tests), self._deadline_s)
        except OutOfTime:
            return OUT_OF_TIME
        except KeyboardInterrupt:
            return Reason("interrupted", "the sweep was interrupted")
        except CannotError as error:
            reason = Reason("error", f"the sweep could not continue: {error}")
            self._outside.add(self._runner.outside())
            if not (self._search.results.tests or self._outside.escapes):
                sentence = with_verdict(reason.text, UNKNOWN)
                self._save(verdict=UNKNOWN, reason=reason.name, sentence=sentence)
                raise
            return reason
        return None

    def _resume(self) -> None:
        request = self._request
        if not request.version or request.scope.only:
            return
        tests = sorted(self._collection.tests)
        conditions = [request.version, request.configuration, request.scope.shard, tests]
        name = progress_file(conditions)
        if request.resumes:
            self._continued = resume(self._search, self._directory.parent, name)
            if self._continued is None:
                text = (
                    "starting from the beginning, because no earlier sweep had the same code, "
                )
                self._display.print([f"{text}packages, tests and settings"])
        self._progress_file = name

    def _repeat(self, test: str, job: Job) -> str:
        arguments = [self._collection.tests[test], *self._request.configuration]
        return masked_command(["splitbrain", "pytest", *arguments, f"{PYTEST_ATTEMPT}={job}"])

    def _save(self, **changes: object) -> None:
        self._record = replace(self._record, **changes)
        write_sweep(self._directory, self._record)
        write_sweep_page(self._directory)

    def _conclude(self, obstacle: Reason | None) -> tuple[Verdict, str]:
        request, search, directory = self._request, self._search, self._directory
        self._outside.add(self._runner.outside())
        # A later sweep would not repeat the tests that were refused something.
        if self._progress_file and not self._outside.gaps():
            save_progress(search, directory / self._progress_file)
        findings = findings_of(search.results.failures, request.known, self._repeat)
        seconds = time.monotonic() - self._began_s
        verdict = SuiteVerdict(
            search, findings, obstacle, self._collection.errors, self._outside, seconds
        )
        name, headline = verdict.headline()
        doubt, entries = verdict.doubt, list(verdict.entries())
        if self._continued:
            entries.append(
                Entry(Label.TESTED, f"this includes the results of {self._continued}")
            )
        self._save(
            verdict=name,
            reason=doubt.name if doubt and name == UNKNOWN else None,
            sentence=visible(with_verdict(headline, name)),
            details=tuple(lay_out(entries, Form.FULL)),
            services=tuple(request.servers.services),
            sites=tuple(verdict.sites()),
            findings=tuple(findings),
            counts=verdict.counts,
            doubt=doubt.text if doubt else "",
            seconds=round(seconds, 1),
        )
        self._list_failing_tests()
        if request.junit:
            permit_report(request.junit)
            write_junit(request.junit, self._record, directory)
        return name, self._text(entries)

    def _list_failing_tests(self) -> None:
        problems = self._search.results.problems.items()
        if lines := [f"{test}: {error}\n" for error, tests in problems for test in tests]:
            content = mask("".join(lines)).encode(errors="backslashreplace")
            write_bytes(self._directory / _FAILING_TESTS, content)

    def _text(self, entries: Sequence[Entry]) -> str:
        """A repeated failure is printed with pytest's traceback."""
        is_brief = self._request.form is Form.BRIEF
        brief_lines = lay_out(entries, Form.BRIEF) if is_brief else None
        text = sweep_text(self._record, self._directory, brief_lines)
        if not self._request.scope.only:
            return text
        tracebacks = [
            f"{failure.test}, after {failure.fault} at {failure.place}\n\n{failure.details}\n"
            for finding in self._record.findings
            for failure in finding.failures
            if failure.details
        ]
        return mask("\n".join([*tracebacks, text]))


@contextmanager
def _showing_progress(search: SuiteSearch, display: Display) -> Iterator[None]:
    began_s, is_over = time.monotonic(), threading.Event()

    def show() -> None:
        while not is_over.wait(_PROGRESS_S):
            recorded = len(search.results.tests)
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
