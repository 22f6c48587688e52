"""Runs a pytest item once, as one attempt of a sweep, and collects everything that pytest reports.

The outcome comes from the reports that pytest would have logged, after the hooks of all plugins.
They are held back, because a sweep logs only those of the attempt that its verdict describes.
pytest has no public way to do this or to repeat a test, so this module uses its internals.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from types import FrameType
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol
from _pytest.skipping import xfailed_key

from splitbrain.sweeps.assertions import is_assertion

_EXPECTS_FAILURE: Final = "__unittest_expecting_failure__"


@dataclass(frozen=True, eq=False)
class Reported:
    """A report, with the exception that caused it."""

    report: pytest.TestReport
    error: BaseException | None = None


@contextmanager
def intercept(
    config: pytest.Config, hook: str, handle: Callable[[Callable[[], Any], Any], Any]
) -> Iterator[None]:
    """Replace the calls of a hook. ``handle`` gets a function that proceeds, and the arguments."""
    manager = config.pluginmanager
    execute = manager._inner_hookexec

    def intercepted(name: str, methods: Any, arguments: Mapping[str, Any], first: bool) -> Any:
        __tracebackhide__ = True
        if name != hook:
            return execute(name, methods, arguments, first)
        return handle(lambda: execute(name, methods, arguments, first), arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(manager, "_inner_hookexec", intercepted)
        yield


@contextmanager
def without_xfail(item: pytest.Item) -> Iterator[None]:
    """Make pytest report an outcome as if the test had no marker ``xfail``."""
    xfailed = item.stash.get(xfailed_key, None)
    item.stash[xfailed_key] = None
    try:
        yield
    finally:
        item.stash[xfailed_key] = xfailed


@contextmanager
def expected_failure_as_xfail(item: pytest.Item) -> Iterator[None]:
    """Apply ``unittest.expectedFailure`` to the whole sweep instead of to each attempt."""
    test_class = getattr(item, "cls", None)
    with pytest.MonkeyPatch.context() as patch:
        for owner in (test_class, getattr(test_class, item.name, None)):
            if getattr(owner, _EXPECTS_FAILURE, False):
                patch.setattr(owner, _EXPECTS_FAILURE, False)
                item.add_marker(pytest.mark.xfail(strict=True, reason="expectedFailure"))
        yield


def decisive(failures: Sequence[BaseException]) -> BaseException | None:
    """Return the first failed assertion, or else the first other exception."""
    for failure in failures:
        if is_assertion(failure):
            return failure
    return failures[0] if failures else None


class ItemRun:
    """One execution of an item, with its function-scoped fixtures.

    Args:
        before_teardown: called once the test's body has ended, or its setup has failed.

    Attributes:
        reported: all reports so far, in order, including those of subtests.
        phases: after ``run``, the reports of the setup, the call (if any) and the teardown.
    """

    def __init__(self, item: pytest.Item, before_teardown: Callable[[ItemRun], None]) -> None:
        self._item = item
        self._before_teardown = before_teardown
        self._error: BaseException | None = None
        self._soft_failures: list[BaseException] = []
        self._teardown_index = 0
        self.reported: list[Reported] = []
        self.phases: list[pytest.TestReport] = []

    @property
    def failures(self) -> list[BaseException]:
        """An exception for everything that has failed so far."""
        return [*self._soft_failures, *_failures(self.reported)]

    @property
    def teardown_failures(self) -> list[BaseException]:
        return list(_failures(self.reported[self._teardown_index :]))

    @property
    def has_unreported_failures(self) -> bool:
        """Whether something has failed that is in none of the reports."""
        return bool(self._soft_failures)

    @property
    def subtests(self) -> list[pytest.TestReport]:
        """The reports that plugins have logged in addition to those of the phases."""
        phases = {id(report) for report in self.phases}
        return [entry.report for entry in self.reported if id(entry.report) not in phases]

    def run(self) -> None:
        item, config = self._item, self._item.config
        self._forget_previous_run()
        with (
            intercept(config, "pytest_runtest_makereport", self._make_report),
            intercept(config, "pytest_runtest_logreport", self._hold_report),
            intercept(config, "pytest_runtest_teardown", self._tear_down),
            _uncounted_subtests(config),
        ):
            # With its parent as the next item, only the test's own fixtures are torn down.
            self.phases = runtestprotocol(item, nextitem=item.parent)  # type: ignore[arg-type]
        # Each report takes one exception of a TestCase. The others must not reach the next attempt.
        vars(item).pop("_excinfo", None)

    def _forget_previous_run(self) -> None:
        item = self._item
        item._report_sections.clear()
        test_class = getattr(item, "cls", None)
        instance = getattr(vars(item).get("_obj"), "__self__", None)
        if test_class is not None and isinstance(instance, test_class):
            vars(item)["_obj"] = None  # pytest binds the method to a new instance
            vars(item).pop("_instance", None)

    def _make_report(self, proceed: Callable[[], Any], arguments: Mapping[str, Any]) -> Any:
        call: pytest.CallInfo[None] = arguments["call"]
        if call.when == "setup":
            report = proceed()
        else:
            with without_xfail(self._item):  # the marker applies to the verdict
                report = proceed()
        self._error = None if call.excinfo is None else call.excinfo.value
        return report

    def _hold_report(self, _: object, arguments: Mapping[str, Any]) -> list[object]:
        self.reported.append(Reported(arguments["report"], self._error))
        self._error = None
        return []

    def _tear_down(self, proceed: Callable[[], Any], _: object) -> Any:
        __tracebackhide__ = True
        self._teardown_index = len(self.reported)
        try:
            self._before_teardown(self)
        finally:
            result = proceed()
        return result

    @contextmanager
    def raising_soft_failures(self) -> Iterator[None]:
        """Raise the failures of subtests and of pytest-check in a block, instead of reporting them."""
        __tracebackhide__ = True
        self._soft_failures += _take_failed_checks()
        start = len(self.reported)
        try:
            yield
        finally:
            failures = [*_take_failed_checks(), *_failures(self.reported[start:])]
            del self.reported[start:]
        if (failure := decisive(failures)) is not None:
            raise failure


def _failures(reported: Sequence[Reported]) -> Iterator[BaseException]:
    for entry in reported:
        if not entry.report.failed:
            continue
        if entry.error is None:
            # A plugin that fails a report without an exception has checked something itself.
            yield AssertionError(entry.report.longreprtext)
        else:
            yield entry.error


def _take_failed_checks() -> list[BaseException]:
    """Remove the failures that pytest-check has collected for the next report."""
    log = sys.modules.get("pytest_check.check_log")
    if log is None:
        return []
    texts = list(log.get_failures())
    if not texts:
        return []
    log.clear_failures()
    return [AssertionError("\n".join(texts))]


@contextmanager
def _uncounted_subtests(config: pytest.Config) -> Iterator[None]:
    """Restore pytest 9's count of failed subtests, which would override the verdict."""
    key = getattr(sys.modules.get("_pytest.subtests"), "failed_subtests_key", None)
    counts: dict[object, int] = {} if key is None else config.stash.get(key, {})
    before = dict(counts)
    try:
        yield
    finally:
        counts.clear()
        counts.update(before)


class OutOfTime(pytest.fail.Exception):  # type: ignore[misc,name-defined]
    """The limit of pytest-timeout has expired. Actions and checks do not catch this exception."""


class SharedTimeLimit:
    """Applies the limit of pytest-timeout to all attempts together.

    pytest-timeout would cancel its timer at the first failure, and with ``func_only`` it would
    start a new one in each attempt. Its exception would look like a failed assertion.

    Attributes:
        expired: the exception, once the limit has expired. The test may have caught it.
    """

    def __init__(self, item: pytest.Item) -> None:
        self._item = item
        self._is_started = False
        self._is_deferred = False
        self._is_waived = False
        self._handler: Callable[[int, FrameType | None], Any] | None = None
        self.expired: OutOfTime | None = None

    @contextmanager
    def applied(self) -> Iterator[None]:
        config = self._item.config
        has_plugin = hasattr(config.hook, "pytest_timeout_set_timer")
        if not has_plugin or not hasattr(signal, "SIGALRM"):
            yield
            return
        self._wrap_handler()
        try:
            with (
                intercept(config, "pytest_timeout_set_timer", self._set_timer),
                intercept(config, "pytest_timeout_cancel_timer", self._cancel_timer),
            ):
                yield
        finally:
            if self._is_started:
                config.hook.pytest_timeout_cancel_timer(item=self._item)
            elif signal.getsignal(signal.SIGALRM) == self._on_alarm:
                signal.signal(signal.SIGALRM, self._handler)

    def defer(self) -> None:
        """From now on, only note an expiry, so that it cannot interrupt cleanup or reporting."""
        self._is_deferred = True

    def waive(self) -> None:
        """From now on, ignore an expiry."""
        self._is_waived = True

    def _set_timer(self, proceed: Callable[[], Any], _: object) -> bool:
        if not self._is_started:
            self._is_started = True
            proceed()
            self._wrap_handler()
        return True

    def _cancel_timer(self, proceed: Callable[[], Any], _: object) -> bool:
        if self._item.config.getoption("usepdb", False):
            proceed()
        return True

    def _wrap_handler(self) -> None:
        handler = signal.getsignal(signal.SIGALRM)
        if callable(handler) and getattr(handler, "__module__", "") == "pytest_timeout":
            self._handler = handler
            signal.signal(signal.SIGALRM, self._on_alarm)

    def _on_alarm(self, number: int, frame: FrameType | None) -> None:
        __tracebackhide__ = True
        assert self._handler is not None
        if self._is_waived:
            return
        try:
            self._handler(number, frame)
        except pytest.fail.Exception as failure:
            self.expired = OutOfTime(str(failure))
            if not self._is_deferred:
                raise self.expired from None
