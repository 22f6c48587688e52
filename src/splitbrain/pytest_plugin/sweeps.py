"""The part of the pytest plugin that repeats a test with ``@pytest.mark.sweep`` for each attempt.

pytest reports the test once, with the verdict of the whole sweep. Fixtures with the scope of a
function are created for each attempt, and all others stay.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from splitbrain.commands.sweep_display import SweepDisplay
from splitbrain.env.platforms import require_platform
from splitbrain.errors import SplitbrainError, Unsupported, report_unexpected
from splitbrain.pytest_plugin.attempts import (
    ItemRun,
    OutOfTime,
    decisive,
    expected_failure_as_xfail,
    without_xfail,
)
from splitbrain.pytest_plugin.copies import copy_command
from splitbrain.pytest_plugin.items import (
    EndedByPytest,
    ItemAttempts,
    marker_arguments,
)
from splitbrain.pytest_plugin.relay import Surroundings
from splitbrain.pytest_plugin.reports import ENDS_SESSION, log_reports
from splitbrain.pytest_plugin.sandbox import session_exclusions
from splitbrain.pytest_plugin.second_session import arguments_of
from splitbrain.results.sweep_summary import warnings_of
from splitbrain.results.sweeps import SweepRecord, sweep_text
from splitbrain.results.verdict_layout import Form
from splitbrain.sweeps.applications.clock import real_time_s
from splitbrain.sweeps.calls import AttemptSchedule
from splitbrain.sweeps.execution import Sweeper
from splitbrain.sweeps.replay import (
    PYTEST_ATTEMPT,
    launcher_of,
    split_configuration,
)
from splitbrain.sweeps.searching.time_limit import SweepOverdue
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.verdicts.reasons import DRY_RUN


class Overdue(SweepOverdue, pytest.fail.Exception):  # type: ignore[misc,name-defined]
    """After any other ``BaseException`` in a teardown, pytest would skip the remaining fixtures."""


@dataclass(frozen=True)
class _Ending:
    """How pytest reports a sweep.

    Attributes:
        action: ``pass``, ``fail`` or ``skip``.
        text: the reason for a failure or a skip.
        run: the attempt whose output and subtests are shown.
        cause: the test's own exception. The marker ``xfail`` applies only if there is one.
    """

    action: str
    text: str = ""
    run: ItemRun | None = None
    cause: BaseException | None = None


class SweptTest:
    """The sweep of one test.

    Args:
        environment: the variables with which pytest was started, for parallel copies.
    """

    def __init__(
        self,
        attempts: ItemAttempts,
        store: Path,
        environment: Mapping[str, str],
        surroundings: Surroundings,
    ) -> None:
        self._attempts = attempts
        self._store = store
        self._environment = environment
        self._item = attempts.item
        self._limit = attempts.limit
        self._runs = attempts.runs
        self._began_s = real_time_s()
        self._sweeper: Sweeper | None = None
        self._is_worker, self._neighbors, _ = surroundings
        self._display = SweepDisplay(
            f"{self._item.name}: ",
            opening="" if self._is_worker else "\n",  # pytest has begun a line
            is_shared=self._is_worker,
        )

    def run(self, next_item: pytest.Item | None) -> None:
        with self._limit.applied():
            reports = self._reports()
        for report in reports:
            # Unlike a property, an attribute reaches the terminal's summary but not the JUnit file.
            vars(report)["splitbrain_printed"] = self._text()
        log_reports(self._item, next_item, reports)

    def _reports(self) -> list[pytest.TestReport]:
        """Run the sweep, and return the reports to log."""
        call: pytest.CallInfo[Any]
        try:
            call = pytest.CallInfo.from_call(self._sweep, "call", reraise=ENDS_SESSION)
        except ENDS_SESSION:
            self._display.close()
            self._print_partial_verdict()
            raise
        self._limit.defer()
        self._display.close()
        self._item.user_properties += self._properties()
        if call.excinfo is not None:
            return [pytest.TestReport.from_item_and_call(self._item, call)]
        if isinstance(call.result, _Ending):
            return self._verdict_reports(call.result, call)
        return [entry.report for entry in call.result.reported]

    def _sweep(self) -> _Ending | ItemRun:
        """Run all attempts. If pytest ends the test in the first, return that one instead."""
        try:
            with expected_failure_as_xfail(self._item), self._new_sweeper() as sweeper:
                try:
                    self._attempts.run(sweeper)
                finally:
                    self._limit.defer()
        except ENDS_SESSION:
            raise
        except OutOfTime:
            ending: _Ending | ItemRun = _Ending("fail")
        except EndedByPytest:
            ending = self._early_ending()
        except SplitbrainError as error:
            is_unsupported = isinstance(error, Unsupported)
            action = self._item.config.getoption("--splitbrain-unsupported")
            return _Ending(
                action if is_unsupported else "fail", f"splitbrain: {error.with_notes}"
            )
        except Exception as error:  # noqa: BLE001 - report it as splitbrain's error
            return _Ending("fail", f"splitbrain: {report_unexpected(error)}")
        else:
            ending = self._verdict(sweeper)
        expired = self._limit.expired
        if expired is not None:
            last = self._runs[-1] if self._runs else None
            return _Ending("fail", f"{expired}\n{self._text()}".strip(), last)
        return ending

    def _verdict(self, sweeper: Sweeper) -> _Ending:
        record = sweeper.record
        runs = dict(zip(sweeper.own_attempts, self._runs, strict=False))
        shown = runs[max(runs)] if runs else None  # not a control
        if sweeper.is_overdue and record.verdict == "unknown" and self._runs:
            shown = self._runs[-1]
        if record.failure in runs:
            shown = runs[record.failure]
        runs = {number: run for number, run in runs.items() if number not in sweeper.disowned}
        has_failed_first = 1 in runs and runs[1].failures
        if record.verdict == "valid" and not has_failed_first:
            return _Ending("pass", run=shown)
        action = "fail"
        if record.verdict == "unknown" and not _has_failed_without_faults(record, runs):
            action = self._item.config.getoption("--splitbrain-unknown")
            if record.reason == DRY_RUN:
                action = "skip"
        cause = decisive(shown.failures) if shown and record.failure else None
        if cause is None and record.failure and record.verdict == "invalid":
            cause = AssertionError(
                record.sentence
            )  # the test has not noticed that a program is down
        return _Ending(action, sweeper.text, shown, cause)

    def _early_ending(self) -> _Ending | ItemRun:
        """Report an attempt in which the body did not run, skipped itself or had no ``sweep``."""
        assert self._sweeper is not None
        run = self._runs[-1]
        config = self._item.config
        problems = [entry.report for entry in run.reported if not entry.report.passed]
        if config.getoption("setuponly", False):
            return run
        if not problems:
            text = "splitbrain: add the argument sweep to the test, and call sweep.act"
            return _Ending("fail", text, run)
        if len(self._runs) == 1 and not run.has_unreported_failures:
            return run
        action = "fail"
        if not any(item_run.failures for item_run in self._runs):
            action = config.getoption("--splitbrain-unknown")
        text = f"{self._text()}\n\n{problems[0].longreprtext}".strip()
        return _Ending(action, text, cause=decisive(run.failures))

    def _new_sweeper(self) -> Sweeper:
        require_platform("sweeping an application")
        item = self._item
        application, settings = marker_arguments(item)
        exclude = SweepSettings.of(
            settings
        ).exclude  # an option must not hide the marker's error
        settings["exclude"] = [*exclude, *session_exclusions(item.config)]
        for name in ("depth", "jobs", "minutes"):
            value = item.config.getoption(f"--splitbrain-{name}")
            if value is not None:
                settings[name] = value
        if item.config.getoption("usepdb", False) and not settings.get("fail_on"):
            settings["controls"] = False  # their failures would start the debugger
        only = item.config.getoption("--splitbrain-attempt")
        self._sweeper = Sweeper(
            item.nodeid,
            application,
            SweepSettings.of(settings),
            store=self._store,
            only=AttemptSchedule.parse(only) if only else None,
            repeat=self._repeat_command,
            copy_command=copy_command(item, self._environment),
            display=self._display,
            is_dry_run=item.config.getoption("--splitbrain-dry-run"),
            neighbors=self._neighbors,
            check_language="pytest",
            form=Form.of(verbose=item.config.getoption("verbose") > 0),
            overdue_type=Overdue,
        )
        return self._sweeper

    def _repeat_command(self, texts: Sequence[str]) -> str:
        item = self._item
        path = os.path.relpath(item.path, item.config.invocation_params.dir)
        name = "::".join([path, *item.nodeid.split("::")[1:]])
        configuration, _ = split_configuration(arguments_of(item.config))
        attempt = (f"{PYTEST_ATTEMPT}={text}" for text in texts)
        return shlex.join([*launcher_of(configuration), name, *configuration, *attempt])

    def _text(self) -> str:
        if self._sweeper is None or self._sweeper.directory is None:
            return ""
        return self._sweeper.text

    def _print_partial_verdict(self) -> None:
        """Print the verdict of an interrupted test, for which pytest logs no report."""
        if text := self._text():
            stream = sys.stderr if self._is_worker else sys.stdout  # xdist discards stdout
            stream.write(f"\nsplitbrain: {self._item.nodeid}\n{text}\n")
            stream.flush()

    def _properties(self) -> list[tuple[str, object]]:
        if self._sweeper is None or self._sweeper.directory is None:
            return []
        return [
            ("splitbrain_sweep", sweep_text(self._sweeper.record, self._sweeper.directory)),
            ("splitbrain_verdict", self._sweeper.record.verdict),
            ("splitbrain_report", str(self._sweeper.directory / "report.html")),
            *(("splitbrain_warning", text) for text in warnings_of(self._sweeper.record)),
        ]

    def _number_of(self, run: ItemRun) -> int:
        assert self._sweeper is not None
        numbers = [*self._sweeper.own_attempts, len(self._sweeper.record.attempts) + 1]
        return numbers[self._runs.index(run)]

    def _verdict_reports(
        self, ending: _Ending, sweep: pytest.CallInfo[Any]
    ) -> list[pytest.TestReport]:
        """Return a report with the verdict, and with the output of the attempt that it describes."""
        item, run = self._item, ending.run
        call = pytest.CallInfo.from_call(lambda: _conclude(ending), "call")
        call.start = sweep.start
        call.duration = real_time_s() - self._began_s
        call.stop = call.start + call.duration
        is_expectable = ending.action == "pass" or ending.cause is not None
        with nullcontext() if is_expectable else without_xfail(item):
            report: pytest.TestReport = item.ihook.pytest_runtest_makereport(
                item=item, call=call
            )
        if ending.action == "fail" and not hasattr(report, "wasxfail"):
            report.outcome = "failed"  # even if the cause is a skip that a plugin has rejected
            failure = pytest.CallInfo.from_call(
                lambda: pytest.fail(ending.text, pytrace=False), "call"
            )
            report.longrepr = pytest.TestReport.from_item_and_call(item, failure).longrepr
        if run is None or not run.phases:
            return [report]
        title = f"attempt {self._number_of(run)}"
        failures = [(title, phase.longreprtext) for phase in run.phases if phase.failed]
        report.sections = [*failures, *run.phases[-1].sections]
        # A failed subtest would fail the session, even if the test is xfailed or skipped.
        subtests = [subtest for subtest in run.subtests if report.failed or not subtest.failed]
        setup = run.phases[0]
        if setup.passed:
            return [setup, *subtests, report]
        return [*subtests, report]


def _has_failed_without_faults(record: SweepRecord, runs: Mapping[int, ItemRun]) -> bool:
    return any(
        runs[attempt.number].failures
        for attempt in record.attempts
        if attempt.number in runs and not (attempt.faults or attempt.order or attempt.control)
    )


def _conclude(ending: _Ending) -> None:
    """Raise the exception from which pytest and its plugins derive the test's outcome."""
    __tracebackhide__ = True
    if ending.action == "skip":
        pytest.skip(ending.text)
    if ending.action == "fail":
        if ending.cause is not None:
            raise ending.cause  # xfail(raises=...) examines its type
        pytest.fail(ending.text, pytrace=False)
