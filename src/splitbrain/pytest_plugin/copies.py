"""The pytest process of a parallel copy of a sweep."""

from __future__ import annotations

import gc
import sys
from collections.abc import Mapping
from multiprocessing.connection import Connection

import pytest

from splitbrain.pytest_plugin.items import EndedByPytest, ItemAttempts, marker_arguments
from splitbrain.pytest_plugin.second_session import (
    COPY_PLUGIN,
    OneTest,
    arguments_of,
    selection_of,
    session_argv,
)
from splitbrain.sweeps.parallel.copies import CopyCommand, CopySweeper, take_connection


def copy_command(item: pytest.Item, environment: Mapping[str, str]) -> CopyCommand:
    config = item.config
    argv = session_argv(["-p", __name__, *arguments_of(config)])
    return CopyCommand(
        argv, config.invocation_params.dir, {**environment, **selection_of(item)}
    )


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Register the plugin. Only a copy loads this module as one."""
    connection = take_connection()
    assert connection is not None
    pluginmanager.register(CopyPlugin(connection), COPY_PLUGIN)


class CopyPlugin(OneTest):
    """splitbrain's own plugin passes the test to ``run``."""

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self._connection = connection

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        if not session.items:
            self._connection.send("pytest did not collect the test with the same parameters")

    def run(self, attempts: ItemAttempts) -> None:
        """Make attempts until the sweep dismisses this copy."""
        application, _ = marker_arguments(attempts.item)
        try:
            with CopySweeper(self._connection, application) as copy:
                attempts.run(copy)
        except EndedByPytest:
            for entry in attempts.runs[-1].reported:
                sys.stderr.write(entry.report.longreprtext)
        except EOFError:
            pass  # it was dismissed before it began
        finally:
            gc.freeze()  # the sweep waits for this process, whose last collections are slow
