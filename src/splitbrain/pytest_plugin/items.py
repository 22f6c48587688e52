"""Reads the marker ``sweep`` of a pytest item, and runs the item for each attempt.

This is what the process of a sweep and those of its parallel copies have in common.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import pytest

from splitbrain.errors import CannotError, RequestError, SplitbrainError, Unsupported
from splitbrain.pytest_plugin.attempts import ItemRun, SharedTimeLimit, decisive
from splitbrain.pytest_plugin.reports import ENDS_SESSION
from splitbrain.runner.catalog import builtin
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.handle import Sweep
from splitbrain.sweeps.execution import Driven
from splitbrain.sweeps.searching.time_limit import SweepOverdue
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.systems.stack.definition import Stack

_ENDS_SWEEP: Final = (SplitbrainError, SweepOverdue, *ENDS_SESSION)


class EndedByPytest(Exception):
    """An attempt has neither passed nor failed."""


def marker_arguments(item: pytest.Item) -> tuple[SweptApplication, dict[str, Any]]:
    """Return the application and the settings. A function overrides its class and its module."""
    markers = list(item.iter_markers("sweep"))
    settings: dict[str, Any] = {}
    for marker in reversed(markers):
        settings.update(marker.kwargs)
    arguments = next((marker.args for marker in markers if marker.args), ())
    if "compose" in settings and not arguments:
        return _compose_application(item, settings), settings
    if len(arguments) != 1 or not isinstance(arguments[0], Stack) or "compose" in settings:
        raise RequestError(
            "the marker sweep takes one Stack or compose=FILE, followed by keyword arguments"
        )
    substrate = item.config.getoption("--splitbrain-on")
    if substrate not in (None, "local"):
        raise Unsupported(f"a sweep of a stack runs on local, and not on {substrate}")
    from splitbrain.sweeps.applications.stack import StackApplication  # requires Linux

    return StackApplication(arguments[0], builtin(), ready_s=_ready_s(settings)), settings


def _ready_s(settings: dict[str, Any]) -> float | None:
    if "ready_s" not in settings:
        return None
    return SweepSettings.of({"ready_s": settings["ready_s"]}).ready_s


def _compose_application(item: pytest.Item, settings: dict[str, Any]) -> SweptApplication:
    """Remove the keyword arguments that describe the project from ``settings``."""
    from splitbrain.sweeps.applications.compose import ComposeApplication

    def take(key: str) -> list[str]:
        given = settings.pop(key, ())
        return [str(given)] if isinstance(given, str | Path) else [*map(str, given)]

    paths = [item.path.parent / file for file in take("compose")]
    roles = settings.pop("roles", {})
    if not isinstance(roles, dict):
        raise RequestError(f'roles must be a dict such as {{"db": "server"}}: {roles!r}')
    return ComposeApplication(
        paths,
        protect=take("protect"),
        setup=take("setup"),
        roles=roles,
        passive=take("passive"),
        ready_s=_ready_s(settings),
    )


class ItemAttempts:
    """The attempts that this process makes of one test.

    Attributes:
        runs: one for each attempt that has begun, in order.
    """

    def __init__(self, item: pytest.Item) -> None:
        self.item = item
        self.limit = SharedTimeLimit(item)
        self.runs: list[ItemRun] = []
        self._user_properties = list(item.user_properties)
        self._sweep: Sweep | None = None
        self._has_ended = False
        self._problem: BaseException | None = None

    def run(self, driven: Driven) -> None:
        """Run the item for as long as there are attempts.

        Raises:
            EndedByPytest: the test's body did not run to a result.
        """
        self._driven = driven
        while driven.advance():
            if (
                driven.is_control
            ):  # the test has passed, and these attempts have their own limit
                self.limit.waive()
            try:
                self._attempt()
            except (CannotError, EndedByPytest) as error:
                if not driven.excuse(error):
                    raise
                self._problem = None

    def begin(self) -> Sweep:
        """Start the application for the fixture ``sweep``."""
        try:
            sweep = self._driven.begin()
        except Exception as error:
            self._problem = error
            raise
        self._sweep = sweep
        sweep._around_check = self.runs[-1].raising_soft_failures
        return sweep

    def _attempt(self) -> None:
        self._sweep = None
        self._has_ended = False
        self.item.user_properties[:] = self._user_properties
        run = ItemRun(self.item, self._end_attempt)
        self.runs.append(run)
        run.run()
        if problem := self.limit.expired or self._problem:
            raise problem
        if not self._has_ended:
            if self.item.config.getoption("setuponly", False):
                raise EndedByPytest("pytest was started with --setup-only")
            raise EndedByPytest("the test skipped itself, or one of its fixtures failed")
        if (error := decisive(run.teardown_failures)) is not None:
            self._driven.amend(error)

    def _end_attempt(self, run: ItemRun) -> None:
        """End the attempt if the test's body has run, and has either passed or failed.

        A fixture that has failed while a program is down also ends it.
        """
        failures = run.failures
        last = run.reported[-1].report
        for error in failures:
            if not self._problem and isinstance(error, _ENDS_SWEEP):
                self._problem = error
        if self._problem or self.limit.expired or self._sweep is None:
            return
        is_unprepared = bool(failures) and self._sweep._has_unready_program
        if is_unprepared or (last.when == "call" and (failures or last.passed)):
            try:
                self._driven.end(decisive(failures))
            except (Exception, SweepOverdue) as problem:  # noqa: BLE001 - not a failure of the teardown
                self._problem = problem
            self._has_ended = True
