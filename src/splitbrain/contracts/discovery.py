"""Finds the bundled workloads, systems, faults and so on, and imports only what a test needs.

Bundled modules declare their entries as plugins do, in tables such as ``WORKLOADS``.  Entries that
belong to one system are declared in its package, in its module ``system``, or in the modules of its
subpackages ``workloads``, ``checkers`` and ``faults``.
Names are global: every entry can be requested with every system.
"""

from __future__ import annotations

import pkgutil
import sys
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from importlib import import_module
from itertools import chain
from typing import Final, TypeVar

T = TypeVar("T")

ON_DEMAND: Final = ("systems.minitikv", "systems.tikv")
"""Systems that are imported only if no other module has a name, because they are large.

Their packages import nothing: ``SYSTEMS`` and ``OPTIONS`` are in their module ``system``.
"""


class Table(Mapping[str, T]):
    """The union of the tables with one name, in the given packages and in the bundled systems.

    A lookup imports modules until one has the entry.  A miss, or iteration, imports all of them.

    >>> "register" in Table("WORKLOADS", "workloads")
    True
    """

    def __init__(self, name: str, *packages: str) -> None:
        self._name = name
        self._packages = packages
        self._found: dict[str, T] = {}

    def __getitem__(self, name: str) -> T:
        if name not in self._found:
            for module in chain(self._namesakes(name), self._modules(_systems())):
                if name in (entries := self._entries(module)):
                    self._found[name] = entries[name]
                    break
        return self._found[name]

    def __iter__(self) -> Iterator[str]:
        return iter(sorted({name for each in self.by_module().values() for name in each}))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def by_module(self) -> dict[str, Mapping[str, T]]:
        """The table of each module, by its name relative to ``splitbrain``."""
        return {module: self._entries(module) for module in self._modules(_systems())}

    def for_system(self, system: str) -> dict[str, T]:
        """All entries except those of other systems, which are not imported."""
        modules = self._modules(each for each in _systems() if _title(each) == system)
        return {name: entry for each in modules for name, entry in self._entries(each).items()}

    def imported(self) -> set[str]:
        """All names except those of the ``ON_DEMAND`` systems that have not been imported."""
        systems = [
            each
            for each in _systems()
            if each not in ON_DEMAND or f"splitbrain.{each}" in sys.modules
        ]
        return {name for module in self._modules(systems) for name in self._entries(module)}

    def _namesakes(self, name: str) -> Iterable[str]:
        """Where to look first: most workloads, substrates and systems have a module of their name."""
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
        entries: Mapping[str, T] = vars(import_module(f"splitbrain.{module}")).get(
            self._name, {}
        )
        return entries


@cache
def _children(package: str) -> tuple[str, ...]:
    """The modules and packages directly in a package."""
    path = vars(import_module(f"splitbrain.{package}")).get("__path__", [])
    return tuple(f"{package}.{module.name}" for module in pkgutil.iter_modules(path))


def _systems() -> list[str]:
    return sorted(_children("systems"), key=ON_DEMAND.__contains__)


def _title(module: str) -> str:
    return module.rpartition(".")[2].replace("_", "-")
