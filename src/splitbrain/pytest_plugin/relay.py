"""Runs a test with the marker ``sweep`` in a second session, and relays its reports to the first.

A process cannot leave a sandbox, and the session's other tests must not be in the sweep's. The second
session loads this module as a plugin, and sends one ``_Result`` before it exits.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import sys
from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass, field
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from splitbrain.env.signals import take_signals
from splitbrain.errors import SplitbrainError
from splitbrain.masking import mask
from splitbrain.pytest_plugin.attempts import intercept
from splitbrain.pytest_plugin.reports import log_reports
from splitbrain.pytest_plugin.sandbox import permissions_for
from splitbrain.pytest_plugin.second_session import (
    RELAY_PLUGIN,
    OneTest,
    arguments_of,
    selection_of,
    session_argv,
)
from splitbrain.substrates.sandbox.launch import CONNECTION, STANDARD, SandboxedProcess
from splitbrain.sweeps.parallel.machine import Neighbors

_COVERAGE_OPTIONS: Final = ("branch", "source", "source_pkgs", "include", "omit")


class Surroundings(NamedTuple):
    """What a sweep must know of the session that the user has started.

    Attributes:
        coverage: the arguments of ``coverage.Coverage``, if that session measures it.
    """

    is_worker: bool
    neighbors: Neighbors
    coverage: Mapping[str, Any] | None = None

    @classmethod
    def of(cls, config: pytest.Config) -> Surroundings:
        """pytest-xdist gives each worker a temporary directory, and all of those have one parent."""
        is_worker = hasattr(config, "workerinput")
        workers = getattr(config, "workerinput", {}).get("workercount", 1)
        own_directory = config.getoption("basetemp", None)
        neighbors = Neighbors(workers)
        if workers > 1 and own_directory is not None:
            neighbors = Neighbors(workers, Path(own_directory).parent)
        if (measurement := _measurement()) is None:
            return cls(is_worker, neighbors)
        arguments = {name: measurement.get_option(f"run:{name}") for name in _COVERAGE_OPTIONS}
        arguments["config_file"] = measurement.config.config_file or False
        return cls(is_worker, neighbors, arguments)


@dataclass
class _Result:
    """What the second session has produced.

    Attributes:
        reports: in pytest's serializable form.
        problems: its errors of collection.
        interruption: the reason and the exit code, if the whole session must end.
    """

    reports: list[dict[str, Any]] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    interruption: tuple[str, int | None] | None = None
    coverage: bytes = b""
    log: str = ""


def _measurement() -> Any:
    """Return the running instance of coverage.py, or None."""
    module = sys.modules.get("coverage")
    return module.Coverage.current() if module else None


# --- in the first session -------------------------------------------------------------------------


def relay(
    item: pytest.Item, next_item: pytest.Item | None, environment: Mapping[str, str]
) -> None:
    config = item.config
    if hasattr(config.hook, "pytest_timeout_cancel_timer"):  # the second session has its own
        config.hook.pytest_timeout_cancel_timer(item=item)
    try:
        result = _run_second_session(item, environment)
    except SplitbrainError as error:
        result = _Result(problems=[f"splitbrain: {error.with_notes}"])
    _keep_outputs(config, result)
    if result.interruption is not None:
        reason, code = result.interruption
        raise pytest.exit.Exception(reason, code) if reason else KeyboardInterrupt
    reports = [
        config.hook.pytest_report_from_serializable(config=config, data=data)
        for data in result.reports
    ]
    for report in reports:
        report.nodeid = item.nodeid
    if not reports:
        text = mask("\n".join(result.problems))
        call = pytest.CallInfo.from_call(lambda: pytest.fail(text, pytrace=False), "call")
        reports = [pytest.TestReport.from_item_and_call(item, call)]
    log_reports(item, next_item, reports)


def _run_second_session(item: pytest.Item, environment: Mapping[str, str]) -> _Result:
    config = item.config
    surroundings = Surroundings.of(config)
    permissions = permissions_for(config, item)
    if locks := surroundings.neighbors.directory:
        permissions = permissions._replace(writable=[*permissions.writable, str(locks)])
    connection, other_end = Pipe()
    with connection, _with_terminal(config):
        connection.send(surroundings)
        with other_end:
            process = SandboxedProcess(
                session_argv(["-p", __name__, *arguments_of(config)]),
                permissions,
                directory=config.invocation_params.dir,
                environment={**environment, **selection_of(item)},
                descriptors={**STANDARD, CONNECTION: other_end.fileno()},
            )
        result = _Result()
        with contextlib.closing(process), _forwarding_signals(process) as signals:
            with contextlib.suppress(EOFError, ConnectionError):
                result = connection.recv()
            ending = process.wait()
    if signals and result.interruption is None:
        result.interruption = "", None
    if not result.reports:
        headline = (
            f"splitbrain: pytest exited with {ending.code} in the sandbox, without a report"
        )
        if ending.refusals:
            headline = f"UNKNOWN: {ending.notes()[0]}"
        elif ending.code == pytest.ExitCode.NO_TESTS_COLLECTED:
            headline += (
                ", because it did not collect this test again. Give its parameters fixed ids"
            )
        result.problems[:0] = [headline, *ending.notes()[1:]]
    return result


@contextlib.contextmanager
def _with_terminal(config: pytest.Config) -> Iterator[None]:
    """Between tests, pytest still captures the standard input, which a debugger needs."""
    capture = config.pluginmanager.get_plugin("capturemanager")
    if capture is None:
        yield
        return
    capture.suspend_global_capture(in_=True)
    try:
        yield
    finally:
        capture.resume_global_capture()
        capture.suspend_global_capture()


@contextlib.contextmanager
def _forwarding_signals(process: SandboxedProcess) -> Iterator[list[int]]:
    signals = []

    def forward(number: int, _frame: object) -> None:
        signals.append(number)
        process.send_signal(signal.SIGINT)

    handlers = take_signals(forward)
    try:
        yield signals
    finally:
        for kind, handler in handlers.items():
            signal.signal(kind, handler)


def _keep_outputs(config: pytest.Config, result: _Result) -> None:
    if result.coverage:
        data = sys.modules["coverage"].CoverageData(no_disk=True)
        data.loads(result.coverage)
        _measurement().get_data().update(data)
    plugin = config.pluginmanager.get_plugin("logging-plugin")
    handler = getattr(plugin, "log_file_handler", None)
    if result.log and isinstance(handler, logging.StreamHandler):
        handler.stream.write(mask(result.log))


# --- in the second session ------------------------------------------------------------------------


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Register the plugin. Only a second session loads this module as one."""
    os.set_inheritable(CONNECTION, False)
    pluginmanager.register(RelayedTest(Connection(CONNECTION)), RELAY_PLUGIN)


class RelayedTest(OneTest):
    """Its terminal shows only what is printed while the test runs."""

    may_debug = may_have_other_parameters = True

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self._connection = connection
        self._result = _Result()
        self._pid = os.getpid()
        self._silence = pytest.MonkeyPatch()
        self.surroundings: Surroundings = connection.recv()
        self._coverage = None
        if (arguments := self.surroundings.coverage) is not None:
            import coverage

            self._coverage = coverage.Coverage(data_file=None, **arguments)
            self._coverage.set_option(
                "run:disable_warnings", ["no-data-collected", "module-not-imported"]
            )
            self._coverage.start()

    @pytest.hookimpl(trylast=True)
    def pytest_configure(self, config: pytest.Config) -> None:
        self._mute(config)

    def _mute(self, config: pytest.Config) -> None:
        if config.pluginmanager.has_plugin("terminalreporter"):
            self._silence.setattr(config.get_terminal_writer(), "write", lambda *_, **__: None)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._result.problems.append(report.longreprtext)

    @contextlib.contextmanager
    def reporting(self, config: pytest.Config) -> Iterator[None]:
        """Keep the test's reports for the first session."""

        def keep(_: object, arguments: Mapping[str, Any]) -> list[object]:
            data = config.hook.pytest_report_to_serializable(config=config, **arguments)
            self._result.reports.append(data)
            return []

        self._silence.undo()
        try:
            with intercept(config, "pytest_runtest_logreport", keep):
                yield
        finally:
            self._mute(config)

    def pytest_internalerror(self, excrepr: object) -> None:
        self._result.problems.append(str(excrepr))

    def pytest_keyboard_interrupt(self, excinfo: pytest.ExceptionInfo[BaseException]) -> None:
        error = excinfo.value
        if isinstance(error, pytest.exit.Exception):
            self._result.interruption = error.msg, error.returncode
        elif not self._result.problems:  # pytest also interrupts itself after those
            self._result.interruption = "", None

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_unconfigure(self) -> Generator[None]:
        try:
            return (yield)
        finally:
            if os.getpid() == self._pid:  # a child of the test may have returned to pytest
                self._send_result()

    def _send_result(self) -> None:
        if self._coverage is not None:
            self._coverage.stop()
            self._result.coverage = self._coverage.get_data().dumps()
        with contextlib.suppress(OSError):
            self._result.log = self.log_file.read_text(errors="replace")
        self._connection.send(self._result)
