"""The part of the pytest plugin that repeats a test with ``@pytest.mark.sweep`` for each attempt.

pytest reports the test once, with the verdict of the whole sweep. Fixtures with the scope of a
function are created for each attempt, and all others stay.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

import pytest
from _pytest.runner import runtestprotocol  # pytest has no public way to repeat a test

from splitbrain.campaigns.sweep.application import Application
from splitbrain.campaigns.sweep.calls import Schedule
from splitbrain.campaigns.sweep.execution import Sweeper
from splitbrain.campaigns.sweep.handle import Sweep
from splitbrain.campaigns.sweep.settings import SweepSettings
from splitbrain.campaigns.sweep.stack import StackApplication
from splitbrain.checkers.attempts import TEST_ERROR
from splitbrain.commands.output import LiveLine
from splitbrain.env.platforms import require_platform
from splitbrain.errors import RequestError, SplitbrainError, Unsupported, report_unexpected
from splitbrain.results.sweeps import sweep_text
from splitbrain.runner.catalog import builtin
from splitbrain.systems.stack.definition import Stack


def _arguments(item: pytest.Item) -> tuple[Sequence[Any], dict[str, Any]]:
    """Merge the markers' arguments. A function overrides its class, and a class its module."""
    markers = list(item.iter_markers("sweep"))
    settings = {k: v for marker in reversed(markers) for k, v in marker.kwargs.items()}
    return next((marker.args for marker in markers if marker.args), ()), settings


class SweptTest:
    """The attempts of one test."""

    def __init__(self, item: pytest.Item, store: Path) -> None:
        self._item, self._store = item, store
        self._sweeper: Sweeper | None = None
        self._has_begun = self._is_running = self._has_shown_progress = False
        self._problem: BaseException | None = None
        self._reports: dict[int, list[pytest.TestReport]] = {}
        self._line = LiveLine(sys.stderr)

    def begin(self) -> Sweep:
        """Start the application for the fixture ``sweep``."""
        assert self._sweeper is not None
        try:
            sweep = self._sweeper.begin()
        except Exception as error:
            self._problem = error
            raise
        self._has_begun = self._is_running = True
        return sweep

    def observe(self, call: pytest.CallInfo[None]) -> None:
        """End the attempt after the test's body, or after a fixture that has failed."""
        error = call.excinfo and call.excinfo.value
        if self._sweeper and self._is_running and (error or call.when == "call"):
            self._is_running = False
            if isinstance(error, SplitbrainError):
                self._problem = error
            elif call.when == "call" and not isinstance(error, _ENDS_TEST):
                try:
                    self._sweeper.end(error)
                except Exception as problem:  # noqa: BLE001 - a hook must not raise
                    self._problem = problem
            else:
                self._has_begun = False

    def run(self, next_item: pytest.Item | None) -> None:
        item, properties = self._item, list(self._item.user_properties)
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        reports: list[pytest.TestReport] = []
        call = pytest.CallInfo.from_call(
            lambda: reports.extend(self._sweep()), "call", reraise=_ENDS_SESSION
        )
        self._line.clear()
        item.user_properties[:] = [*properties, *self._properties()]
        if not reports:
            reports = self._verdict_reports(call)
        teardown = pytest.CallInfo.from_call(
            lambda: item.session._setupstate.teardown_exact(next_item), "teardown"
        )
        if reports[-1].when != "teardown" or teardown.excinfo:
            reports = [each for each in reports if each.when != "teardown"]
            reports.append(pytest.TestReport.from_item_and_call(item, teardown))
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)

    def _sweep(self) -> list[pytest.TestReport]:
        """Fail unless the verdict is valid. Return pytest's reports if it ends the test itself."""
        __tracebackhide__ = True
        try:
            with self._new_sweeper() as sweeper:
                while sweeper.advance():
                    reports = self._attempt()
                    if self._problem is not None:
                        raise self._problem
                    if not self._has_begun or reports[-1].failed:
                        raise _EndedByPytest(reports)
                    self._reports[len(self._reports) + 1] = reports
        except _ENDS_SESSION:
            raise
        except _EndedByPytest as ending:
            problems = [report for report in ending.reports if not report.passed]
            if problems and not sweeper.record.attempts:
                return ending.reports
            for report in problems:
                action = (
                    "fail"
                    if report.failed
                    else self._item.config.getoption("--splitbrain-unknown")
                )
                self._end(action, f"{self._text()}\n\n{report.longreprtext}")
            self._end(
                "fail", "splitbrain: add the argument sweep to the test, and call sweep.act"
            )
        except SplitbrainError as error:
            is_unsupported = isinstance(error, Unsupported)
            action = self._item.config.getoption("--splitbrain-unsupported")
            self._end(action if is_unsupported else "fail", f"splitbrain: {error.with_notes}")
        except Exception as error:  # noqa: BLE001 - report it as splitbrain's error
            self._end("fail", f"splitbrain: {report_unexpected(error)}")
        if sweeper.record.verdict != "valid":
            action = self._item.config.getoption("--splitbrain-unknown")
            self._end(action if sweeper.record.verdict == "unknown" else "fail", self._text())
        return []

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
            return ComposeApplication(
                paths, protect=[*map(str, protect)], setup=[*map(str, setup)]
            )
        if len(arguments) != 1 or not isinstance(arguments[0], Stack) or "compose" in settings:
            raise RequestError(
                "the marker sweep takes one Stack or compose=FILE, followed by keyword arguments"
            )
        if (substrate := item.config.getoption("--splitbrain-on")) not in (None, "local"):
            raise Unsupported(f"a sweep of a stack runs on local, and not on {substrate}")
        return StackApplication(arguments[0], builtin())

    def _attempt(self) -> list[pytest.TestReport]:
        self._has_begun = False
        self._item._report_sections.clear()  # the output of the previous attempt
        # With its parent as the next item, only the test's own fixtures are torn down.
        return runtestprotocol(self._item, log=False, nextitem=self._item.parent)  # type: ignore[arg-type]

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
        return shlex.join(["pytest", name, *(f"--splitbrain-attempt={text}" for text in texts)])

    def _text(self) -> str:
        assert self._sweeper is not None
        assert self._sweeper.directory is not None
        return sweep_text(self._sweeper.record, self._sweeper.directory)

    def _properties(self) -> list[tuple[str, object]]:
        if self._sweeper is None or self._sweeper.directory is None:
            return []
        return [
            ("splitbrain_sweep", self._text()),
            ("splitbrain_verdict", self._sweeper.record.verdict),
            ("splitbrain_report", str(self._sweeper.directory / "report.html")),
        ]

    def _verdict_reports(self, call: pytest.CallInfo[None]) -> list[pytest.TestReport]:
        """Return a report with the verdict, and with the output of the attempt that it describes."""
        item, record = self._item, self._sweeper and self._sweeper.record
        self._sweeper = None
        report = item.ihook.pytest_runtest_makereport(item=item, call=call)
        reports = self._reports.get((record and record.failure) or len(self._reports), [])
        for each in reports[1:2]:
            report.sections = list(each.sections)
            if (
                record
                and each.failed
                and (record.reason == TEST_ERROR or record.verdict == "invalid")
            ):
                report.sections.insert(0, (f"attempt {record.failure}", each.longreprtext))
        return [*reports[:1], report]

    @staticmethod
    def _end(action: str, text: str) -> NoReturn:
        __tracebackhide__ = True
        if action == "skip":
            raise pytest.skip.Exception(text) from None
        raise pytest.fail.Exception(text, pytrace=False) from None


class _EndedByPytest(Exception):
    def __init__(self, reports: list[pytest.TestReport]) -> None:
        super().__init__("the test skipped itself, or one of its fixtures failed")
        self.reports = reports


_ENDS_TEST = (pytest.skip.Exception, pytest.xfail.Exception)
_ENDS_SESSION = (KeyboardInterrupt, pytest.exit.Exception)
_SILENT_S = 10.0
"""How long a sweep runs before it shows its progress."""
