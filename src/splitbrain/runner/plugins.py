"""Loads the plugin files passed to ``--load``, checks their entries, and reports their errors.

An error in a plugin is reported as one line with the file and line number, which is more useful to
its author than a traceback through splitbrain:

    my_store.py:12: NameError: name 'Workload' is not defined
"""

from __future__ import annotations

import importlib.util
import os
import re
import sys
import traceback
from collections.abc import Callable, Collection, Mapping
from functools import wraps
from pathlib import Path
from types import ModuleType
from typing import Any

from splitbrain.errors import PluginError, SplitbrainError

NAME = re.compile(r"(?!latest$)[A-Za-z0-9][A-Za-z0-9._-]*")
"""Valid plugin names. They become subdirectories of the results directory, next to ``latest``."""

Factory = Callable[..., Any]


def load_module(path: Path, taken: Collection[str] = ()) -> ModuleType:
    """Execute a plugin file and return its module, whose name is not one of ``taken``.

    Raises:
        PluginError: the file does not exist or contains an error. The message includes the line.
    """
    if not path.is_file():
        raise PluginError(
            path, None, "no such file; --load expects a Python file or a TOML file"
        )
    name = f"splitbrain_plugin_{path.stem}"
    while name in taken:
        name += "_"
    if path.suffix.lower() == ".toml":
        return _system_module(name, path)
    spec = importlib.util.spec_from_file_location(name, path)
    if spec is None or spec.loader is None:
        raise PluginError(
            path,
            None,
            "not a Python file; --load expects a file name that ends in .py or .toml",
        )
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    try:
        spec.loader.exec_module(module)
    except SyntaxError as error:
        in_plugin = error.filename is not None and _is_same_file(error.filename, path)
        line = error.lineno if in_plugin else error_line(path, error)
        location = "" if in_plugin else f" in {error.filename}:{error.lineno}"
        raise PluginError(path, line, f"syntax error{location}: {error.msg}") from error
    except (Exception, SystemExit) as error:
        problem = f"{type(error).__name__}: {error}"
        raise PluginError(path, error_line(path, error), problem) from error
    return module


def _system_module(name: str, path: Path) -> ModuleType:
    """Return a plugin that defines the system of a system file."""
    from splitbrain.systems.toml.description import system_class  # loads asyncio

    system = system_class(path)
    module = ModuleType(name)
    vars(module).update(__file__=str(path), SYSTEMS={system.name: system})
    return module


def table_of(module: ModuleType, path: str, table: str) -> Mapping[str, Any]:
    """Return a table of a plugin, such as ``WORKLOADS``, or an empty one if it is not defined.

    Raises:
        PluginError: the table or one of its entries is malformed.
    """

    def error(problem: str) -> PluginError:
        return PluginError(path, definition_line(Path(path), table), problem)

    entries = getattr(module, table, {})
    if not isinstance(entries, Mapping):
        raise error(
            f"the plugin's {table} table must be a mapping, not {type(entries).__name__}"
        )
    for name, entry in entries.items():
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise error(
                f"invalid name {name!r} in {table}: use letters, digits, '.', '_' and '-', "
                "as in my-register. The name 'latest' is reserved for use in the "
                "results directory"
            )
        if table != "OPTIONS" and not callable(entry):
            raise error(
                f"{table}[{name!r}] is not callable; it must be a class or a factory function"
            )
        if table == "NEMESES" and not _is_fault(entry):
            raise error(
                f"NEMESES[{name!r}] is not a fault; use a FaultInjector subclass or "
                "splitbrain.fault(...)"
            )
        if table == "FAULT_SEQUENCES" and not hasattr(entry, "script"):
            raise error(
                f"FAULT_SEQUENCES[{name!r}] is not a sequence; decorate the function with "
                "@splitbrain.sequence(needs=...)"
            )
    return entries


def _is_fault(entry: object) -> bool:
    from splitbrain.nemesis.base import FaultInjector  # loads asyncio

    return isinstance(entry, type) and issubclass(entry, FaultInjector)


def error_line(path: object, error: BaseException) -> int | None:
    """Return the innermost line of ``path`` in the error's traceback, or None if there is none."""
    frames = traceback.extract_tb(error.__traceback__)
    return next((f.lineno for f in reversed(frames) if _is_same_file(f.filename, path)), None)


def _is_same_file(file: str, path: object) -> bool:
    """Compare resolved paths, because tracebacks contain absolute paths."""
    return os.path.realpath(file) == os.path.realpath(str(path))


def definition_line(path: Path, name: str) -> int | None:
    """Return the number of the first line in the file that starts with ``name``."""
    for line_number, line in enumerate(
        path.read_text("utf-8", errors="replace").splitlines(), start=1
    ):
        if line.startswith(name):
            return line_number
    return None


def model_checker(path: str, name: str, make: Factory) -> Factory:
    """Return a factory of history-file checkers for a plugin's model."""
    from splitbrain.checkers.linearizable.checker import file_checker
    from splitbrain.checkers.linearizable.model_contract import with_contract

    @wraps(make, updated=())
    def make_model(**options: Any) -> Any:
        try:
            return with_contract(make(**options))
        except SplitbrainError:
            raise
        except Exception as error:
            line = error_line(path, error) or definition_line(Path(path), "MODELS")
            problem = f"cannot create model {name!r}: {type(error).__name__}: {error}"
            raise PluginError(path, line, problem) from error

    return file_checker(make_model, make.__doc__)
