"""Helpers that replace parts of the standard library."""

from __future__ import annotations

import os
import sys
from types import ModuleType
from typing import Any, Self


def replace(owner: object, **attributes: Any) -> None:
    """Set attributes of a module or class."""
    for name, value in attributes.items():
        setattr(owner, name, value)


def replace_module(real: ModuleType, *, without: tuple[str, ...] = (), **changes: Any) -> Any:
    """Make later imports return a changed copy of a module, and return that copy."""
    copy = sys.modules[real.__name__] = ModuleType(real.__name__)
    vars(copy).update({k: v for k, v in vars(real).items() if k not in without}, **changes)
    return copy


class Builtin(staticmethod):  # type: ignore[type-arg]
    """Wraps a function so that it behaves like a C function of the given module.

    It does not become a method in a class body, and it is copied and pickled by name.
    """

    def __new__(cls, name: str, function: Any, module: str = "builtins") -> Self:
        return super().__new__(cls, function)  # type: ignore[call-arg] # 3.15 checks the arguments

    def __init__(self, name: str, function: Any, module: str = "builtins") -> None:
        super().__init__(function)
        self.__name__ = self.__qualname__ = name
        self.__module__ = module

    def __get__(self, instance: object, owner: object = None) -> Builtin:
        return self

    def __reduce__(self) -> str:
        return self.__name__

    def __repr__(self) -> str:
        return f"<built-in function {self.__name__}>"


def replace_functions(module: ModuleType, **functions: Any) -> None:
    """Replace C functions of a module. ``os`` keeps listing them in its ``supports_`` sets."""
    capabilities = (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks)
    for name, function in functions.items():
        replacement = Builtin(name, function, module.__name__)
        for supported in capabilities:
            if getattr(module, name, None) in supported:
                supported.add(replacement)
        setattr(module, name, replacement)


def os_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))
