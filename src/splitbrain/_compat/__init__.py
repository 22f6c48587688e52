"""Backward compatibility for names from earlier releases. This package is loaded only on demand.

Current code imports an adapter from this package when a plugin defines a fault in an old form or
uses an old attribute of ``TestSpec``. ``splitbrain/__init__.py`` imports the package when a program
requests a module or an attribute that does not exist. Four tables resolve such requests. Their
module names are relative to ``splitbrain``:

    exports.txt   MODULE NAME...            the old module's ``__all__``
    modules.txt   MODULE MODULE             the module that now has most of its names
    names.txt     MODULE:NAME MODULE:NAME   a name that was renamed or moved individually
    removed.txt   MODULE:NAME ADVICE        a name with no equivalent; raises ImportError

The modules in this package are adapters for released functions and classes whose replacements have
a different signature. ``names.txt`` maps the old names to these adapters.
"""

from __future__ import annotations

import sys
from functools import cache
from importlib import import_module, resources
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec as find_current_spec
from types import CodeType, ModuleType
from typing import Any

_PREFIX = "splitbrain."

_replaced: dict[tuple[str, str], list[Any]] = {}
"""For each module and old name, a stack of the values that assignments have overwritten."""


@cache
def table(name: str) -> dict[str, str]:
    """Read a table, mapping the first word of each line to the rest of the line."""
    text = resources.files(__name__).joinpath(f"{name}.txt").read_text(encoding="utf-8")
    return dict(line.partition(" ")[::2] for line in text.splitlines())


@cache
def _old_modules() -> frozenset[str]:
    """Return all modules in the tables, along with their parent packages."""
    keys = (*table("modules"), *table("names"), *table("removed"))
    paths = [key.partition(":")[0].split(".") for key in keys]
    return frozenset(".".join(path[: end + 1]) for path in paths for end in range(len(path)))


def _relative(full_name: str) -> str:
    return full_name.removeprefix("splitbrain").removeprefix(".")


def _location(module: str, name: str) -> tuple[ModuleType, str] | None:
    """Look up an old name in the tables, and return its current module and name."""
    key = f"{module}:{name}"
    if advice := table("removed").get(key):
        raise ImportError(
            f"{_PREFIX}{module}.{name} was removed. {advice}", name=_PREFIX + module
        )
    if target := table("names").get(key):
        home, _, new_name = target.partition(":")
        return import_module(f"{_PREFIX}{home}".rstrip(".")), new_name
    if home := table("modules").get(module, ""):
        return import_module(_PREFIX + home), name
    return None


def attribute(full_name: str, name: str) -> Any:
    """Resolve an old name of a module. Raise AttributeError if the name never existed."""
    module = _relative(full_name)
    if name == "__all__" and module in table("exports"):
        exported = table("exports")[module].split()
        return [each for each in exported if f"{module}:{each}" not in table("removed")]
    if not name.startswith("__"):
        is_renamed = f"{module}:{name}" in table("names")
        if not is_renamed and f"{module}.{name}".lstrip(".") in _old_modules():
            return import_module(f"{full_name}.{name}")
        if (location := _location(module, name)) and hasattr(*location):
            return getattr(*location)
    raise AttributeError(f"module {full_name!r} has no attribute {name!r}")


def assign(module: ModuleType, name: str, value: Any) -> bool:
    """Forward an assignment from an old name to the current one, so that patching still works.

    Returns False for an ordinary assignment, which the caller must perform itself.
    """
    if isinstance(value, ModuleType) and value.__name__ == f"{module.__name__}.{name}":
        # Python binds each imported module as an attribute of its package. An old module must not
        # overwrite a current name.
        return isinstance(value, _OldModule) and name in vars(module)
    if name.startswith("__") or name in vars(module):
        return False
    location = _location(_relative(module.__name__), name)
    if location is None or not hasattr(*location):
        return False
    _replaced.setdefault((module.__name__, name), []).append(getattr(*location))
    setattr(*location, value)
    return True


def undo_assignment(module: ModuleType, name: str) -> bool:
    """Undo the last forwarded assignment. Return False if there is none.

    ``mock`` undoes such a patch by deleting the attribute, because the attribute was not in the
    module's ``__dict__``.
    """
    values = _replaced.get((module.__name__, name))
    if not values or not (location := _location(_relative(module.__name__), name)):
        return False
    setattr(*location, values.pop())
    return True


class _OldModule(ModuleType):
    """A placeholder for a module that no longer exists."""

    def __getattr__(self, name: str) -> Any:
        return attribute(self.__name__, name)

    def __setattr__(self, name: str, value: Any) -> None:
        if not assign(self, name, value):
            super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        if not undo_assignment(self, name):
            super().__delattr__(name)

    def __dir__(self) -> list[str]:
        return [*vars(self), *getattr(self, "__all__", ())]

    def __reduce__(self) -> tuple[Any, ...]:
        return import_module, (self.__name__,)


class _OldModuleLoader(Loader):
    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _OldModule(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        """Do nothing: each name is imported when it is first used."""

    def get_code(self, full_name: str) -> CodeType | None:
        """Return the code of the replacement module, so that ``python -m OLD_NAME`` works."""
        home = table("modules").get(full_name.removeprefix(_PREFIX))
        spec = find_current_spec(_PREFIX + home) if home else None
        return spec.loader.get_code(spec.name) if spec else None  # type: ignore[union-attr]


def find_spec(fullname: str) -> ModuleSpec | None:
    """Return the import spec for a module that no longer exists, or None if it never existed."""
    module = fullname.removeprefix(_PREFIX)
    if module not in _old_modules():
        return None
    is_package = any(other.startswith(f"{module}.") for other in _old_modules())
    return ModuleSpec(fullname, _OldModuleLoader(), is_package=is_package)
