"""The pytest process of a parallel copy of a sweep.

It has the arguments of the original pytest, but collects only one test and writes no reports. Like a
worker of pytest-xdist, it creates all fixtures again, and has a separate temporary directory.
"""

from __future__ import annotations

import gc
import hashlib
import inspect
import json
import os
import re
import sys
from collections.abc import Generator, Mapping
from multiprocessing.connection import Connection
from types import FunctionType
from typing import Any, Final

import pytest

from splitbrain.campaigns.sweep.parallel.copies import CopyCommand, CopySweeper, take_connection
from splitbrain.env.removal import temporary_directory
from splitbrain.pytest_plugin.items import EndedByPytest, ItemAttempts, marker_arguments
from splitbrain.pytest_plugin.second_session import override_options, session_argv

PLUGIN: Final = "splitbrain-copy"
_TEST: Final = "SPLITBRAIN_COPY_TEST"
_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")


def copy_command(item: pytest.Item, environment: Mapping[str, str]) -> CopyCommand:
    config = item.config
    argv = session_argv(config, "-p", __name__)
    test = json.dumps(
        {"file": str(item.path), "identity": _identity_of(item), "name": item.name}
    )
    return CopyCommand(argv, config.invocation_params.dir, {**environment, _TEST: test})


def _identity_of(item: pytest.Item) -> str:
    """Identify a test within its file. Its ID may stand for other parameters in another process."""
    parents = [node.name for node in item.listchain()[:-1] if node.path == item.path]
    parameters = getattr(getattr(item, "callspec", None), "params", {})
    try:
        values = _describe(parameters, set())
    except Exception:  # noqa: BLE001 - a parameter's own __repr__ may raise anything
        values = item.name
    text = repr([parents, getattr(item, "originalname", item.name), values])
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()


def _describe(value: object, visited_ids: set[int]) -> str:
    """Return a text that depends neither on addresses nor on the order of sets.

    >>> _describe({"b": {2, 1}, "a": object()}, set())
    "{['a', <object object>], ['b', {1, 2}]}"
    """
    if isinstance(value, Mapping | set | frozenset):
        members = value.items() if isinstance(value, Mapping) else value
        texts = sorted(_describe(member, visited_ids) for member in members)
        return "{" + ", ".join(texts) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(_describe(member, visited_ids) for member in value) + "]"
    text = repr(value)
    if not (_ADDRESS.search(text) and hasattr(value, "__dict__")) or id(value) in visited_ids:
        return _ADDRESS.sub("", text)
    visited_ids.add(id(value))
    if isinstance(value, FunctionType):
        captured = inspect.getclosurevars(value).nonlocals
        parts = [
            value.__qualname__,
            value.__code__.co_firstlineno,
            value.__defaults__,
            captured,
        ]
        return _describe(parts, visited_ids)
    return _ADDRESS.sub("", text) + _describe(vars(value), visited_ids)


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Register the plugin. Only a copy loads this module as one."""
    connection = take_connection()
    assert connection is not None
    pluginmanager.register(CopyPlugin(connection, json.loads(os.environ.pop(_TEST))), PLUGIN)


class CopyPlugin:
    """Confines pytest to one test, which splitbrain's own plugin then passes to ``run``."""

    def __init__(self, connection: Connection, test: Mapping[str, Any]) -> None:
        self._connection = connection
        self._test = test

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_cmdline_main(self, config: pytest.Config) -> Generator[None, Any, Any]:
        override_options(config)
        options = vars(config.option)
        config.args = [self._test["file"]]
        with temporary_directory() as scratch:
            options |= {"basetemp": f"{scratch}/pytest", "log_file": f"{scratch}/pytest.log"}
            return (yield)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None]:
        """The test has already been selected, so no other plugin may remove it."""
        chosen = [item for item in items if _identity_of(item) == self._test["identity"]]
        if len(chosen) > 1:
            chosen = [item for item in chosen if item.name == self._test["name"]]
        yield
        items[:] = chosen[:1]
        if not chosen:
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
