"""Recognizes the command lines that run a Python program."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import sys
from typing import Final

from splitbrain.contracts.testbed import Program
from splitbrain.errors import Unsupported
from splitbrain.guest.channel import ROOT

DATA_DIR: Final = f"{ROOT}/data"
CONFIG_DIR: Final = f"{ROOT}/config"

_NAMES: Final = ("python", "python3", f"python3.{sys.version_info.minor}")
_PYTHON: Final = re.compile(r"python[0-9.]*")
_HARMLESS_FLAGS: Final = re.compile(r"-[uBEsq]+")
"""Interpreter flags that do not change what a simulated program does."""


def python_entry(program: Program) -> tuple[str, str, list[str]]:
    """Return the arguments of ``guest.program.run`` for a program's command line.

    Raises:
        Unsupported: the command does not run a Python program with this interpreter.
    """
    command, *arguments = program.argv or ("",)
    if not _PYTHON.fullmatch(os.path.basename(command)):
        if (script := _python_script(command, program)) is None:
            raise _rejection(program, f"{command or 'its command'} is not a Python program")
        return "script", script, arguments
    if command not in _NAMES and os.path.realpath(command) != os.path.realpath(sys.executable):
        problem = f"it uses {command}, and the simulator can use only {sys.executable}"
        raise _rejection(program, problem)
    while arguments and _HARMLESS_FLAGS.fullmatch(arguments[0]):
        del arguments[0]
    if len(arguments) > 1 and arguments[0] in ("-m", "-c"):
        return "module" if arguments[0] == "-m" else "code", arguments[1], arguments[2:]
    if not arguments or arguments[0].startswith("-"):
        raise _rejection(program, "its command is not python FILE, python -m or python -c")
    return "script", arguments[0], arguments[1:]


def _python_script(command: str, program: Program) -> str | None:
    """Return the path of an executable whose first line names Python, or None."""
    search = program.environment.get("PATH", os.environ.get("PATH", os.defpath))
    search = f"{search}:{os.path.dirname(sys.executable)}"
    path = command if "/" in command else shutil.which(command, path=search)
    if path is None:
        return None
    start = program.files.get(path.removeprefix(f"{CONFIG_DIR}/"), b"")
    with contextlib.suppress(OSError), open(path, "rb") as file:
        start = start or file.read(256)
    line = start.partition(b"\n")[0]
    return path if line.startswith(b"#!") and b"python" in line else None


def _rejection(program: Program, problem: str) -> Unsupported:
    return Unsupported(
        f"{program.name} cannot be simulated, because {problem}. Use --on local."
    )
