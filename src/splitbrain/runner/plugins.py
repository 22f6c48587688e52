"""Loads plug-in files given by ``--load``, and reports mistakes in them.

The author of such a file has to correct its errors, so they are reported as one line with file and line
number, never as a traceback through splitbrain:

    my_store.py:12: NameError: name 'Workload' is not defined
"""

from __future__ import annotations

import importlib.util
import os
import re
import sys
import traceback
from pathlib import Path
from types import ModuleType

from splitbrain.errors import PluginError

NAME = re.compile(r"(?!latest$)[A-Za-z0-9][A-Za-z0-9._-]*")
"""Valid names of plug-ins: they become directories of the store, next to its link ``latest``."""


def load_module(path: Path) -> ModuleType:
    """Run the file and return its module.

    Raises:
        PluginError: the file does not exist, or has an error; the message has the line.
    """
    if not path.is_file():
        raise PluginError(path, None, "no such file; --load takes a Python file")
    name = f"splitbrain_plugin_{path.stem}"
    spec = importlib.util.spec_from_file_location(name, path)
    if spec is None or spec.loader is None:
        raise PluginError(path, None, "not a Python file; --load takes FILE.py")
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


def error_line(path: object, error: BaseException) -> int | None:
    """The innermost line of the file ``path`` in the error's traceback; None if it is not in there."""
    frames = traceback.extract_tb(error.__traceback__)
    return next((f.lineno for f in reversed(frames) if _is_same_file(f.filename, path)), None)


def _is_same_file(file: str, path: object) -> bool:
    """Compare resolved paths, as tracebacks have absolute ones."""
    return os.path.realpath(file) == os.path.realpath(str(path))


def definition_line(path: Path, name: str) -> int | None:
    """The first line of the file that begins with ``name``."""
    for line_number, line in enumerate(path.read_text(errors="replace").splitlines(), start=1):
        if line.startswith(name):
            return line_number
    return None
