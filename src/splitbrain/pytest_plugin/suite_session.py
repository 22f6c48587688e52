"""The pytest session of a suite's sweep. It runs the tests that the sweep orders, in any order."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Generator, Iterator
from multiprocessing.connection import Connection
from typing import Any

import pytest

from splitbrain.pytest_plugin.attempts import ItemRun, Reported
from splitbrain.pytest_plugin.second_session import override_options
from splitbrain.sweeps.suite.callers import answer_queries
from splitbrain.sweeps.suite.messages import (
    BODY,
    BODY_ENDED,
    Collection,
    Ending,
    Order,
    Outcome,
)
from splitbrain.sweeps.suite.project import Project
from splitbrain.sweeps.suite.reactions import Reactions


class SuiteSession:
    """A pytest plugin. ``variable`` is the value of ``messages.CONNECTION``."""

    _reactions: Reactions
    _order: Order
    _run: ItemRun | None

    def __init__(self, variable: str) -> None:
        descriptor, _, self._address = variable.partition(" ")
        os.set_inheritable(int(descriptor), False)
        self._connection = Connection(int(descriptor))
        self._pid = os.getpid()
        signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
        self._load_errors: dict[str, str] = {}
        self._body_errors: list[BaseException] | None = None
        """None until the current test has reached its body."""

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_cmdline_main(self, config: pytest.Config) -> Generator[None, Any, Any]:
        override_options(config)
        return (yield)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            last_line = report.longreprtext.strip().rpartition("\n")[2]
            self._load_errors[report.nodeid] = last_line.removeprefix("E").strip()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        config = session.config
        items = {item.nodeid: item for item in session.items}
        if not items:
            return True  # pytest prints the reason
        # The file of a doctest is the project's own.
        files = {item.path for item in session.items if not hasattr(item, "dtest")}
        project = Project(config.rootpath, files)
        self._reactions = Reactions(project)
        answer_queries(self._address, project, self._reactions)
        arguments = {name: _argument_of(item) for name, item in items.items()}
        with contextlib.suppress(EOFError):  # the sweep was killed
            self._connection.send(Collection(arguments, self._load_errors))
            while order := self._connection.recv():
                if order.test in items:
                    self._connection.send(self._execute(items[order.test], order))
                else:
                    self._connection.send(
                        Ending("unprepared", "its ID differs between sessions")
                    )
        return True

    def _execute(self, item: pytest.Item, order: Order) -> Ending:
        if "sweep" in getattr(item, "fixturenames", ()) and item.get_closest_marker("sweep"):
            return Ending("skipped")  # a marked test would start a second sweep
        file = item.getparent(pytest.File)  # type: ignore[type-abstract]
        kept = {"function": item, "class": file, "session": None}[order.renewal]
        # A fault may have broken the fixtures of the previous test.
        with contextlib.suppress(Exception, pytest.fail.Exception):
            item.session._setupstate.teardown_exact(kept)  # type: ignore[arg-type]
        self._body_errors, self._order, self._run = None, order, None
        item.ihook.pytest_runtest_protocol(item=item, nextitem=item.parent)
        if os.getpid() != self._pid:  # a child of the test has returned to pytest
            os._exit(1)
        if self._run is None:
            return Ending("unprepared", "a plugin replaces pytest_runtest_protocol for it")
        return self._ending(self._run)

    def pytest_runtest_protocol(self, item: pytest.Item) -> bool:
        """This follows the hooks of ``conftest.py``, but precedes the plugins that rerun failures."""
        self._run = ItemRun(item, lambda _: None)
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        self._run.run()
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_set_timer(self) -> bool:
        """The sweep has its own limits, because it pauses a test and delays its calls."""
        return True

    def _ending(self, run: ItemRun) -> Ending:
        failed = [entry for entry in run.reported if entry.report.failed]
        if not failed and any(report.skipped for report in run.phases):
            return Ending("skipped")
        errors = self._body_errors
        if errors is None:
            text = (
                _line_of(failed[0]) if failed else "its body cannot be separated from its setup"
            )
            return Ending("unprepared", text)
        # A plugin such as pytest-check fails a report without an exception.
        errors += [AssertionError() for each in failed if each.error is None]
        if not errors or not failed:
            return Ending("passed", is_clean=not failed)
        outcome: Outcome = "failed"
        if any(map(self._reactions.is_report, errors)):
            outcome = "reported"
        elif any(map(self._reactions.is_driver_error, errors)):
            outcome = "cut off"
        return Ending(
            outcome=outcome,
            text=_line_of(failed[0]),
            details=failed[0].report.longreprtext,
            is_clean=len(failed) <= len(errors),
            has_given_up=all(map(self._reactions.is_giving_up, errors)),
        )

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None]:
        """A ``TestCase`` runs its ``setUp`` and ``tearDown`` in this phase."""
        test_class = getattr(item, "cls", None)
        call_method = getattr(test_class, "_callTestMethod", None)
        if call_method is None:
            with self._body():
                return (yield)

        def call_as_body(case: object, method: object) -> None:
            __tracebackhide__ = True
            with self._body():
                call_method(case, method)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(test_class, "_callTestMethod", call_as_body)
            return (yield)

    @contextlib.contextmanager
    def _body(self) -> Iterator[None]:
        __tracebackhide__ = True
        if self._run is None:
            yield
            return
        self._pause(BODY)
        self._body_errors = errors = []
        reactions = self._reactions
        reactions.begin(has_fault=False)
        is_attempt = self._order.renewal != "function"
        try:
            with reactions.tracing() if is_attempt else contextlib.nullcontext():
                yield
        except BaseException as error:
            errors.append(error)
            raise
        finally:
            errors += self._run.failures  # those of subtests
            self._pause(BODY_ENDED)

    def _pause(self, message: str) -> None:
        if os.getpid() == self._pid:
            self._connection.send(message)
            self._connection.recv()


def _argument_of(item: pytest.Item) -> str:
    path = os.path.relpath(item.path, item.config.invocation_params.dir)
    return "::".join([path, *item.nodeid.split("::")[1:]])


def _line_of(entry: Reported) -> str:
    crash = getattr(entry.report.longrepr, "reprcrash", None)
    text: str = (
        crash.message if crash else entry.report.longreprtext.strip().rpartition("\n")[2]
    )
    return text.partition("\n")[0]
