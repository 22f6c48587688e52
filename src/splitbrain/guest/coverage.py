"""Loads the user's modules with a coverage counter in each block.

The simulator compiles them (``substrates.sim.python.instrument``). The counters are in a file that
all nodes of a run share, so a kill does not lose them.
"""

from __future__ import annotations

import marshal
import mmap
import os
import sys
from importlib import import_module
from importlib.machinery import SourceFileLoader
from types import CodeType
from typing import Any, Final

from splitbrain.guest import channel, scheduler
from splitbrain.guest.patching import replace

MARKER: Final = "__splitbrain_switch__"
"""The built-in name of a C function that returns its argument. See ``preemption``."""

_MemoryMap: Final = mmap.mmap


class _Scope:
    """Which files are the user's: all outside ``installed``, and those of ``packages``."""

    counters = memoryview(b"")
    installed: tuple[str, ...] = ("",)
    packages: tuple[str, ...] = ()


_scope: Final = _Scope()


def is_user_file(path: str, module: str = "") -> bool:
    is_installed = path.startswith((*_scope.installed, "<")) or "/site-packages/" in path
    return not is_installed or module.partition(".")[0] in _scope.packages


def file_label(path: str, module: str) -> str:
    """Return a file's path from its top-level package.

    >>> file_label("/src/store/raft/__init__.py", "store.raft"), file_label("/src/server.py", "")
    ('store/raft/__init__.py', 'server.py')
    """
    depth = module.count(".") + 1 + (bool(module) and path.endswith("/__init__.py"))
    return "/".join(path.split("/")[-depth:])


def compile_file(path: str, module: str, source: bytes) -> CodeType:
    """Compile a source file with coverage counters."""
    compiled = scheduler.call("compile", path, module, source)
    if compiled is None:  # let Python raise the SyntaxError
        return compile(source, path, "exec", dont_inherit=True)
    data, name, start, end = compiled
    vars(sys.modules["builtins"])[name] = _scope.counters[start:end]
    code: CodeType = marshal.loads(data)  # noqa: S302 - the simulator is trusted
    return code


def start(packages: tuple[str, ...]) -> None:
    """Instrument the user's modules from now on, and the given installed packages."""
    _scope.counters = memoryview(_MemoryMap(channel.COVERAGE_FD, channel.COVERAGE_BYTES))
    own = os.path.dirname(os.path.dirname(__file__))
    _scope.installed = (f"{os.path.dirname(os.__file__)}/", f"{own}/", "/usr/lib/python3/")
    _scope.packages = packages
    vars(sys.modules["builtins"])[MARKER] = import_module("_typing")._idfunc
    get_code = SourceFileLoader.get_code

    def get_instrumented_code(loader: SourceFileLoader, name: str) -> Any:
        path = loader.get_filename(name)
        if not is_user_file(path, name):
            return get_code(loader, name)
        return compile_file(path, name, loader.get_data(path))

    replace(SourceFileLoader, get_code=get_instrumented_code)
