"""Helpers that replace parts of the standard library."""

from __future__ import annotations

import os
import sys
from types import ModuleType
from typing import Any


def replace(owner: object, **attributes: Any) -> None:
    """Set attributes of a module or class."""
    for name, value in attributes.items():
        setattr(owner, name, value)


def replace_module(real: ModuleType, *, without: tuple[str, ...] = (), **changes: Any) -> Any:
    """Make later imports return a changed copy of a module, and return that copy."""
    copy = sys.modules[real.__name__] = ModuleType(real.__name__)
    vars(copy).update({k: v for k, v in vars(real).items() if k not in without}, **changes)
    return copy


class Builtin:
    """Wraps a function so that, like a C function, it does not become a method in a class body."""

    def __init__(self, name: str, function: Any) -> None:
        self.__name__ = self.__qualname__ = name
        self._function = function

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        return self._function(*arguments, **named)


def replace_functions(module: ModuleType, **functions: Any) -> None:
    """Replace C functions of a module. ``os`` keeps listing them in its ``supports_`` sets."""
    capabilities = (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks)
    for name, function in functions.items():
        replacement = Builtin(name, function)
        for supported in capabilities:
            if getattr(module, name, None) in supported:
                supported.add(replacement)
        setattr(module, name, replacement)


def os_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))
