"""Explains the death of a process from a fatal signal, given the report of ``faulthandler``."""

from __future__ import annotations

import re
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from splitbrain.errors import HarnessError

CLIENT_PROGRAM_ADVICE = (
    "upgrade the driver, or run it in a separate process as a client program "
    "(--client-program; see docs/reference/client-programs.md)"
)
_SIGNALS = {
    "Segmentation fault": "SIGSEGV",
    "Aborted": "SIGABRT",
    "Bus error": "SIGBUS",
    "Illegal instruction": "SIGILL",
    "Floating point exception": "SIGFPE",
    "Floating-point exception": "SIGFPE",
}
_FATAL_ERROR = re.compile(f"^Fatal Python error: ({'|'.join(_SIGNALS)})$", re.MULTILINE)
_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)
_PACKAGE = Path(__file__).parents[1]
_CHECKING_PACKAGES = ("checkers", "history", "results")
"""The parts of splitbrain that use native libraries, but never call a client."""


class ClientCrash(HarnessError):
    """A native library in a client ended the process that ran the test."""


class _Frame(NamedTuple):
    path: Path
    line: int
    function: str


def crash_error(report: str) -> HarnessError | None:
    r"""Return the error for a report, or None if it does not name a fatal signal.

    >>> print(crash_error('Fatal Python error: Aborted\n  File "/home/kv.py", line 7 in get'))
    a native library in the client crashed with SIGABRT, in get (/home/kv.py:7)
    """
    fatal_error = _FATAL_ERROR.search(report)
    if fatal_error is None:
        return None
    frames = [
        _Frame(Path(path), int(line), function)
        for path, line, function in _FRAME.findall(report)
    ]
    crash = f"crashed with {_SIGNALS[fatal_error[1]]}, {_location(frames)}"
    if _is_checking(frames):
        return HarnessError(f"the check of the history {crash}")
    return ClientCrash(f"a native library in the client {crash}")


def _location(frames: Sequence[_Frame]) -> str:
    """Describe the innermost frame outside the standard library, which includes ``ctypes``."""
    for frame in frames:
        if not _is_in_standard_library(frame.path):
            return f"in {frame.function} ({frame.path}:{frame.line})"
    return "in a background thread"


def _is_in_standard_library(path: Path) -> bool:
    is_installed = not {"site-packages", "dist-packages"}.isdisjoint(path.parts)
    return path.is_relative_to(sysconfig.get_path("stdlib")) and not is_installed


def _is_checking(frames: Sequence[_Frame]) -> bool:
    for frame in frames:
        if frame.path.is_relative_to(_PACKAGE):
            return frame.path.relative_to(_PACKAGE).parts[0] in _CHECKING_PACKAGES
    return False
