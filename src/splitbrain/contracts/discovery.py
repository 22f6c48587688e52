"""Finds the bundled workloads, systems and faults, importing only what a test needs.

Bundled modules declare their entries in the same way as plugins, in tables such as ``WORKLOADS``.
Entries that belong to one system are declared in its package, in its ``system`` module, or in its
``workloads``, ``checkers`` and ``faults`` subpackages. Names are global, so any entry can be
requested with any system.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from importlib import import_module
from itertools import chain
from typing import Any, Final, TypeVar

T = TypeVar("T")

ON_DEMAND: Final = ("systems.minitikv", "systems.tikv")
"""Large systems, which are imported only if a name is not found in any other module.

Their ``__init__`` files import nothing. ``SYSTEMS`` and ``OPTIONS`` are in their ``system`` module.
"""


def is_bundled(definition: object) -> bool:
    """Return whether a class or function is part of splitbrain."""
    return str(getattr(definition, "__module__", "")).startswith("splitbrain.")


class Table(Mapping[str, T]):
    """The union of all tables with a given name, in the given packages and the bundled systems.

    A lookup imports modules until it finds the entry. A failed lookup or an iteration imports them
    all.

    >>> "register" in Table("WORKLOADS", "workloads")
    True
    """

    def __init__(self, name: str, *packages: str, hints: Mapping[str, str] = {}) -> None:
        self._hints = hints
        """The modules of entries that a search would find late."""
        self._name = name
        self._packages = packages
        self._found: dict[str, T] = {}
        self._missing: set[str] = set()

    def __getitem__(self, name: str) -> T:
        if name not in self._found and name not in self._missing:
            for module in chain(self._namesakes(name), self._modules(_systems())):
                if name in (entries := self._entries(module)):
                    self._found[name] = entries[name]
                    break
            else:
                self._missing.add(name)
        return self._found[name]

    def __iter__(self) -> Iterator[str]:
        return iter(sorted({name for each in self.by_module().values() for name in each}))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def by_module(self) -> dict[str, Mapping[str, T]]:
        """Return each module's table, keyed by its module name relative to ``splitbrain``."""
        return {module: self._entries(module) for module in self._modules(_systems())}

    def for_system(self, system: str) -> dict[str, T]:
        """Return the shared entries and those of ``system``, without importing other systems."""
        modules = self._modules(each for each in _systems() if _title(each) == system)
        return {name: entry for each in modules for name, entry in self._entries(each).items()}

    def _namesakes(self, name: str) -> Iterable[str]:
        """Return the modules to search first: most entries are in a module of the same name."""
        if name in self._hints:
            return [self._hints[name]]
        if not self._packages:
            return self._modules(each for each in _systems() if _title(each) == name)
        modules = _children(self._packages[0]) if len(self._packages) == 1 else ()
        return [module for module in modules if _title(module) == name]

    def _modules(self, systems: Iterable[str]) -> Iterator[str]:
        for package in self._packages:
            yield from _children(package)
        subpackages = {_title(package) for package in self._packages}
        for system in systems:
            children = _children(system)
            for child in children:
                if _title(child) in subpackages:
                    yield from _children(child)
            yield system
            if f"{system}.system" in children:
                yield f"{system}.system"

    def _entries(self, module: str) -> Mapping[str, T]:
        if module in ON_DEMAND and self._name in ("SYSTEMS", "OPTIONS"):
            module += ".system"
        tables = vars(import_module(f"splitbrain.{module}"))
        entries: Mapping[str, T] = tables.get(self._name, {})
        if self._name == "OPTIONS" and "SYSTEMS" in tables:
            return {**entries, **_options_of(*tables["SYSTEMS"].values())}
        return entries


@cache
def _options_of(*systems: Any) -> Mapping[str, Any]:
    from splitbrain.contracts.system import declared_options

    return {k: v for system in systems for k, v in declared_options(system).items()}


@cache
def _children(package: str) -> tuple[str, ...]:
    """List the direct submodules and subpackages of a package."""
    path = vars(import_module(f"splitbrain.{package}")).get("__path__", [])
    return tuple(f"{package}.{module.name}" for module in pkgutil.iter_modules(path))


@cache
def _systems() -> tuple[str, ...]:
    return tuple(sorted(_children("systems"), key=ON_DEMAND.__contains__))


def _title(module: str) -> str:
    return module.rpartition(".")[2].replace("_", "-")
