"""splitbrain: does a distributed system keep its promises when networks split and nodes die?

The public names are loaded lazily (PEP 562), because a node process of the bundled cluster imports
this package too and must not pay for numpy or networkx.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

__version__ = "0.1.0"

_HOMES = {
    "Definite": "splitbrain.errors",
    "Dialect": "splitbrain.systems.sql.table",
    "EndpointSystem": "splitbrain.systems.endpoint_system",
    "Fault": "splitbrain.contracts.fault",
    "History": "splitbrain.history.history",
    "KvClient": "splitbrain.workloads.clients",
    "Limit": "splitbrain.contracts.fault",
    "LinearizableChecker": "splitbrain.checkers.linearizable.checker",
    "Op": "splitbrain.history.op",
    "Program": "splitbrain.contracts.testbed",
    "ProgramSystem": "splitbrain.systems.program",
    "Result": "splitbrain.checkers.verdict",
    "SequentialObject": "splitbrain.checkers.linearizable.sequential_object",
    "SqlSystem": "splitbrain.systems.sql.own",
    "TestSpec": "splitbrain.contracts.spec",
    "Undecodable": "splitbrain.errors",
    "Undetermined": "splitbrain.errors",
    "Workload": "splitbrain.contracts.workload",
    "fault": "splitbrain.nemesis.custom",
    "kv_ops": "splitbrain.workloads.kv",
}

__all__ = [
    "Definite",
    "Dialect",
    "EndpointSystem",
    "Fault",
    "History",
    "KvClient",
    "Limit",
    "LinearizableChecker",
    "Op",
    "Program",
    "ProgramSystem",
    "Result",
    "SequentialObject",
    "SqlSystem",
    "TestSpec",
    "Undecodable",
    "Undetermined",
    "Workload",
    "__version__",
    "fault",
    "kv_ops",
]


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module 'splitbrain' has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)


# The rest of this file passes requests for missing modules and attributes to ``_compat``.

_FORMER_PACKAGES = frozenset(
    f"splitbrain.{name}"
    for name in ("commands.drill", "commands.experiment", "commands.hunt", "substrates.wheels")
)
"""Modules that were packages.  Python imports their old submodules only if they have a ``__path__``."""


class _Module(ModuleType):
    """The class of every module of splitbrain; it looks up missing attributes among the old names."""

    def __setattr__(self, name: str, value: Any) -> None:
        # Python binds each module to its package after importing it, so the class spreads from here.
        _adopt(f"{self.__name__}.{name}", value)
        # Tools that patch a name read it first, so _compat is loaded by now if the name is an old one.
        assign = getattr(sys.modules.get("splitbrain._compat"), "assign", None)
        if assign is None or not assign(self, name, value):
            super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        undo = getattr(sys.modules.get("splitbrain._compat"), "undo_assignment", None)
        if undo is None or not undo(self, name):
            super().__delattr__(name)

    def __getattr__(self, name: str) -> Any:
        # pytest probes plugins for ``pytest_plugins``.  ``from package import module`` tries the
        # attribute before it imports the module.
        is_probe = name.startswith(("_", "pytest")) and name != "__all__"
        if is_probe or PathFinder.find_spec(name, vars(self).get("__path__", [])):
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        return import_module("splitbrain._compat").attribute(self.__name__, name)

    def __reduce__(self) -> tuple[Any, ...]:
        return import_module, (self.__name__,)


def _adopt(full_name: str, value: Any) -> None:
    """If the value is the module of that name, make it and its loaded submodules ``_Module``s."""
    if type(value) is ModuleType and value.__name__ == full_name:
        value.__class__ = _Module
        if "__path__" in vars(value):
            for name in [
                name for name in list(sys.modules) if name.startswith(f"{full_name}.")
            ]:
                _adopt(name, sys.modules.get(name))
        elif full_name in _FORMER_PACKAGES:
            value.__path__ = []


class _OldModuleFinder:
    """The last finder that Python tries, so imports of current modules never reach it."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if not name.startswith("splitbrain.") or name.startswith("splitbrain._"):
            return None
        spec: ModuleSpec | None = import_module("splitbrain._compat").find_spec(name)
        return spec


_adopt(__name__, sys.modules[__name__])
sys.meta_path.append(_OldModuleFinder())
