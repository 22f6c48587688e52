"""The part of the pytest plugin that repeats a test with ``@pytest.mark.sweep`` for each attempt.

pytest reports the test once, with the verdict of the whole sweep. Fixtures with the scope of a
function are created for each attempt, and all others stay.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from splitbrain.campaigns.sweep.application import Application
from splitbrain.campaigns.sweep.calls import Schedule
from splitbrain.campaigns.sweep.execution import Sweeper
from splitbrain.campaigns.sweep.handle import Sweep
from splitbrain.campaigns.sweep.replay import PYTEST_ATTEMPT, split_configuration
from splitbrain.campaigns.sweep.settings import SweepSettings
from splitbrain.commands.output import LiveLine
from splitbrain.env.platforms import require_platform
from splitbrain.errors import RequestError, SplitbrainError, Unsupported, report_unexpected
from splitbrain.pytest_attempts import (
    ItemRun,
    OutOfTime,
    TimeLimit,
    decisive,
    expected_failure_as_xfail,
    without_xfail,
)
from splitbrain.results.sweeps import SweepRecord, sweep_text
from splitbrain.runner.catalog import builtin
from splitbrain.systems.stack.definition import Stack


def _arguments(item: pytest.Item) -> tuple[Sequence[Any], dict[str, Any]]:
    """Merge the markers' arguments. A function overrides its class, and a class its module."""
    markers = list(item.iter_markers("sweep"))
    settings = {k: v for marker in reversed(markers) for k, v in marker.kwargs.items()}
    return next((marker.args for marker in markers if marker.args), ()), settings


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
    """The attempts of one test."""

    def __init__(self, item: pytest.Item, store: Path) -> None:
        self._item, self._store = item, store
        self._user_properties = list(item.user_properties)
        self._sweeper: Sweeper | None = None
        self._limit = TimeLimit(item)
        self._runs: list[ItemRun] = []
        """One for each attempt that has begun, in order."""
        self._has_begun = self._has_ended = self._has_shown_progress = False
        self._problem: BaseException | None = None
        self._line = LiveLine(sys.stderr)

    def begin(self) -> Sweep:
        """Start the application for the fixture ``sweep``."""
        assert self._sweeper is not None
        try:
            sweep = self._sweeper.begin()
        except Exception as error:
            self._problem = error
            raise
        self._has_begun = True
        sweep._around_check = self._runs[-1].raising_soft_failures
        return sweep

    def run(self, next_item: pytest.Item | None) -> None:
        item = self._item
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        with self._limit.applied():
            reports = self._reports()
        teardown = pytest.CallInfo.from_call(
            lambda: item.session._setupstate.teardown_exact(next_item),
            "teardown",
            reraise=_ENDS_SESSION,
        )
        if reports[-1].when != "teardown" or (teardown.excinfo and not reports[-1].failed):
            reports = [each for each in reports if each.when != "teardown"]
            reports.append(pytest.TestReport.from_item_and_call(item, teardown))
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)

    def _reports(self) -> list[pytest.TestReport]:
        """Run the sweep, and return the reports to log."""
        call: pytest.CallInfo[Any]
        try:
            call = pytest.CallInfo.from_call(self._sweep, "call", reraise=_ENDS_SESSION)
        except _ENDS_SESSION:
            self._line.clear()
            self._print_partial_verdict()
            raise
        self._limit.defer()
        self._line.clear()
        self._item.user_properties += self._properties()
        if call.excinfo is not None:
            return [pytest.TestReport.from_item_and_call(self._item, call)]
        if isinstance(call.result, _Ending):
            return self._verdict_reports(call.result, call)
        return [each.report for each in call.result.reported]

    def _sweep(self) -> _Ending | ItemRun:
        """Run all attempts. If pytest ends the test in the first, return that one instead."""
        try:
            with expected_failure_as_xfail(self._item), self._new_sweeper() as sweeper:
                try:
                    while sweeper.advance():
                        self._attempt(sweeper)
                finally:
                    self._limit.defer()
        except _ENDS_SESSION:
            raise
        except OutOfTime:
            ending: _Ending | ItemRun = _Ending("fail")
        except _EndedByPytest:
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
            ending = self._verdict(sweeper.record)
        if (expired := self._limit.expired) is not None:
            last = self._runs[-1] if self._runs else None
            return _Ending("fail", f"{expired}\n{self._text()}".strip(), last)
        return ending

    def _attempt(self, sweeper: Sweeper) -> None:
        self._has_begun = self._has_ended = False
        self._item.user_properties[:] = self._user_properties
        run = ItemRun(self._item, self._end_attempt)
        self._runs.append(run)
        run.run()
        if problem := self._limit.expired or self._problem:
            raise problem
        if not self._has_ended:
            if self._item.config.getoption("setuponly", False):
                raise _EndedByPytest("pytest was started with --setup-only")
            raise _EndedByPytest("the test skipped itself, or one of its fixtures failed")
        if (error := decisive(run.teardown_failures)) is not None:
            sweeper.amend(error)

    def _end_attempt(self, run: ItemRun) -> None:
        """End the attempt if the test's body has run, and has either passed or failed."""
        assert self._sweeper is not None
        failures, last = run.failures, run.reported[-1].report
        for error in failures:
            if isinstance(error, (SplitbrainError, *_ENDS_SESSION)):
                self._problem = self._problem or error
        if self._problem or self._limit.expired or not self._has_begun:
            return
        if last.when == "call" and (failures or last.passed):
            try:
                self._sweeper.end(decisive(failures))
            except Exception as problem:  # noqa: BLE001 - not a failure of the teardown
                self._problem = problem
            self._has_ended = True

    def _verdict(self, record: SweepRecord) -> _Ending:
        shown = self._runs[record.failure - 1] if record.failure else self._runs[-1]
        if record.verdict == "valid" and not self._runs[0].failures:
            return _Ending("pass", run=shown)
        action = "fail"
        if record.verdict == "unknown" and not self._has_failed_without_faults(record):
            action = self._item.config.getoption("--splitbrain-unknown")
        cause = decisive(shown.failures) if record.failure else None
        return _Ending(action, self._text(), shown, cause)

    def _has_failed_without_faults(self, record: SweepRecord) -> bool:
        return any(
            run.failures and not attempt.faults and not attempt.order
            for run, attempt in zip(self._runs, record.attempts, strict=False)
        )

    def _early_ending(self) -> _Ending | ItemRun:
        """Report an attempt in which the body did not run, skipped itself or had no ``sweep``."""
        assert self._sweeper is not None
        run, config = self._runs[-1], self._item.config
        problems = [each.report for each in run.reported if not each.report.passed]
        if config.getoption("setuponly", False):
            return run
        if not problems:
            text = "splitbrain: add the argument sweep to the test, and call sweep.act"
            return _Ending("fail", text, run)
        if len(self._runs) == 1 and not run.has_unreported_failures:
            return run
        action = "fail"
        if not any(each.failures for each in self._runs):
            action = config.getoption("--splitbrain-unknown")
        text = f"{self._text()}\n\n{problems[0].longreprtext}".strip()
        return _Ending(action, text, cause=decisive(run.failures))

    def _new_sweeper(self) -> Sweeper:
        require_platform("sweeping an application")
        item = self._item
        arguments, settings = _arguments(item)
        application = self._application(arguments, settings)
        only = item.config.getoption("--splitbrain-attempt")
        self._sweeper = Sweeper(
            item.nodeid,
            application,
            SweepSettings.of(settings),
            store=self._store,
            only=Schedule.parse(only) if only else None,
            repeat=self._repeat_command,
            working_directory=item.config.invocation_params.dir,
            progress=self._show_progress,
        )
        return self._sweeper

    def _application(self, arguments: Sequence[Any], settings: dict[str, Any]) -> Application:
        """Remove the keyword arguments that describe the application from ``settings``."""
        item = self._item
        if "compose" in settings and not arguments:
            from splitbrain.campaigns.sweep.compose import ComposeApplication

            given = (settings.pop(key, ()) for key in ("compose", "protect", "setup"))
            files, protect, setup = ([it] if isinstance(it, str | Path) else it for it in given)
            paths = [item.path.parent / file for file in files]
            if not isinstance(roles := settings.pop("roles", {}), dict):
                raise RequestError(
                    f'roles must be a dict such as {{"db": "server"}}: {roles!r}'
                )
            return ComposeApplication(
                paths, protect=[*map(str, protect)], setup=[*map(str, setup)], roles=roles
            )
        if len(arguments) != 1 or not isinstance(arguments[0], Stack) or "compose" in settings:
            raise RequestError(
                "the marker sweep takes one Stack or compose=FILE, followed by keyword arguments"
            )
        if (substrate := item.config.getoption("--splitbrain-on")) not in (None, "local"):
            raise Unsupported(f"a sweep of a stack runs on local, and not on {substrate}")
        from splitbrain.campaigns.sweep.stack import StackApplication  # requires Linux

        return StackApplication(arguments[0], builtin())

    def _show_progress(self, text: str, time_s: float) -> None:
        if time_s > _SILENT_S:
            if not self._has_shown_progress:  # pytest has begun a line
                self._has_shown_progress = True
                sys.stderr.write("\n")
            self._line.show(f"{self._item.name}: {text}", time_s)

    def _repeat_command(self, texts: Sequence[str]) -> str:
        item = self._item
        path = os.path.relpath(item.path, item.config.invocation_params.dir)
        name = "::".join([path, *item.nodeid.split("::")[1:]])
        configuration, _ = split_configuration(item.config.invocation_params.args)
        attempt = (f"{PYTEST_ATTEMPT}={text}" for text in texts)
        return shlex.join(["pytest", name, *configuration, *attempt])

    def _text(self) -> str:
        if self._sweeper is None or self._sweeper.directory is None:
            return ""
        return sweep_text(self._sweeper.record, self._sweeper.directory)

    def _print_partial_verdict(self) -> None:
        """Print the verdict of an interrupted test, for which pytest logs no report."""
        is_worker = hasattr(self._item.config, "workerinput")  # xdist discards its stdout
        if text := self._text():
            stream = sys.stderr if is_worker else sys.stdout
            stream.write(f"\nsplitbrain: {self._item.nodeid}\n{text}\n")
            stream.flush()

    def _properties(self) -> list[tuple[str, object]]:
        if self._sweeper is None or self._sweeper.directory is None:
            return []
        return [
            ("splitbrain_sweep", self._text()),
            ("splitbrain_verdict", self._sweeper.record.verdict),
            ("splitbrain_report", str(self._sweeper.directory / "report.html")),
        ]

    def _verdict_reports(
        self, ending: _Ending, sweep: pytest.CallInfo[Any]
    ) -> list[pytest.TestReport]:
        """Return a report with the verdict, and with the output of the attempt that it describes."""
        item, run = self._item, ending.run
        call = pytest.CallInfo.from_call(lambda: _conclude(ending), "call")
        call.start, call.stop, call.duration = sweep.start, sweep.stop, sweep.duration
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
        report.sections = list(run.phases[-1].sections)
        title = f"attempt {self._runs.index(run) + 1}"
        report.sections[:0] = [(title, each.longreprtext) for each in run.phases if each.failed]
        # A failed subtest would fail the session, even if the test is xfailed or skipped.
        subtests = [each for each in run.subtests if report.failed or not each.failed]
        setup = [each for each in run.phases[:1] if each.passed]
        return [*setup, *subtests, report]


def _conclude(ending: _Ending) -> None:
    """Raise the exception from which pytest and its plugins derive the test's outcome."""
    __tracebackhide__ = True
    if ending.action == "skip":
        pytest.skip(ending.text)
    if ending.action == "fail":
        if ending.cause is not None:
            raise ending.cause  # xfail(raises=...) examines its type
        pytest.fail(ending.text, pytrace=False)


class _EndedByPytest(Exception):
    """An attempt has neither passed nor failed."""


_ENDS_SESSION = (KeyboardInterrupt, pytest.exit.Exception)
_SILENT_S = 10.0
"""How long a sweep runs before it shows its progress."""
