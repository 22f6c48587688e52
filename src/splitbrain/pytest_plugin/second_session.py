"""Starts a second pytest with the arguments of the first, but without its workers and reports."""

from __future__ import annotations

import hashlib
import inspect
import json
import os
import re
import sys
from collections.abc import Generator, Mapping, Sequence
from pathlib import Path
from types import FunctionType
from typing import Any, Final

import pytest

from splitbrain.env.removal import temporary_directory
from splitbrain.substrates.sandbox import inside

_BOOTSTRAP: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv.pop(1)); import pytest; "
    "sys.exit(pytest.main())"
)
"""It must not import splitbrain, because pytest would warn that it cannot rewrite its assertions."""
_OVERRIDES: Final[Mapping[str, object]] = {
    "numprocesses": 0,
    "dist": "no",
    "distload": False,
    "tx": [],
    "looponfail": False,
    "lf": False,
    "stepwise": False,
    "cacheclear": False,
    **dict.fromkeys(("debug", "xmlpath", "htmlpath", "report_log", "pastebin"), None),
    "json_report": False,
    "allure_report_dir": None,
}
"""The options of pytest and of common plugins that would start workers or write reports."""
COPY_PLUGIN, RELAY_PLUGIN = "splitbrain-copy", "splitbrain-relay"
"""The names of the two kinds of ``OneTest``."""
_TEST: Final = "SPLITBRAIN_SELECTED_TEST"
_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")


def session_argv(arguments: Sequence[str]) -> list[str]:
    return [sys.executable, "-c", _BOOTSTRAP, json.dumps([*map(str, sys.path)]), *arguments]


def is_single_test(config: pytest.Config) -> bool:
    return any(map(config.pluginmanager.has_plugin, (COPY_PLUGIN, RELAY_PLUGIN)))


def arguments_of(config: pytest.Config) -> list[str]:
    """Return the user's arguments, without the ``-p`` of a ``OneTest``."""
    arguments = list(map(str, config.invocation_params.args))
    return arguments[2:] if is_single_test(config) else arguments


def override_options(config: pytest.Config, *, may_debug: bool = False) -> None:
    """Call this in the second session, before its main hook."""
    options = vars(config.option)
    options |= {name: value for name, value in _OVERRIDES.items() if name in options}
    if not may_debug:
        options |= {"usepdb": False, "trace": False}
    sandbox = inside.surrounding()
    if sandbox is not None and not sandbox.has_mounts:  # the project cannot be written
        config._inicache["cache_dir"] = f"{sandbox.directory}/pytest-cache"


def disable_coverage_plugin(early_config: pytest.Config) -> None:
    """pytest-cov would erase the first session's data. Call this before it has started."""
    early_config.known_args_namespace.cov_source = []


def selection_of(item: pytest.Item) -> dict[str, str]:
    """Return the environment variable with which ``OneTest`` finds a test."""
    test = {"file": str(item.path), "identity": _identity_of(item), "id": item.nodeid}
    return {_TEST: json.dumps(test)}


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


class OneTest:
    """A plugin that confines a second session to one test.

    Like a worker of pytest-xdist, it creates all fixtures again, and has its own temporary directory.

    Attributes:
        log_file: takes the place of the first session's.
    """

    may_debug = False
    may_have_other_parameters = False
    log_file: Path

    def __init__(self) -> None:
        self._test: Mapping[str, str] = json.loads(os.environ.pop(_TEST))

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_load_initial_conftests(self, early_config: pytest.Config) -> Generator[None]:
        disable_coverage_plugin(early_config)
        return (yield)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_cmdline_main(self, config: pytest.Config) -> Generator[None, Any, Any]:
        override_options(config, may_debug=self.may_debug)
        config.args = [self._test["file"]]
        # The sandbox resets the files in any temporary directory but splitbrain's own.
        with temporary_directory() as scratch, temporary_directory("pytest-") as parent:
            self.log_file = Path(scratch, "pytest.log")
            vars(config.option).update(basetemp=f"{parent}/pytest", log_file=str(self.log_file))
            return (yield)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None]:
        """The test has already been selected, so no other plugin may remove it."""
        equal = [item for item in items if _identity_of(item) == self._test["identity"]]
        if not equal and self.may_have_other_parameters:
            equal = [item for item in items if self._has_same_name(item)]
        chosen = sorted(equal, key=self._has_same_name, reverse=True)[:1]
        yield
        items[:] = chosen

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[Any]
    ) -> Generator[None, Any, Any]:
        """A fixture that outlives the attempts also keeps its files."""
        if fixturedef.scope == "function":
            return (yield)
        with inside.current().layers.keeping():
            return (yield)

    def _has_same_name(self, item: pytest.Item) -> bool:
        return item.nodeid.partition("::")[2] == self._test["id"].partition("::")[2]
