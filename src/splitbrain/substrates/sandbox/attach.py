"""Starts a program under the supervisor's tracer, for its changes to files or for the clock.

This file runs before each such program, so it has few imports.
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import socket
import struct
import sys
from collections.abc import MutableMapping

SWITCH = "SPLITBRAIN_RECORD_CONNECTIONS"
"""An environment variable that disables the tracer if it is 0."""
TRACERS = ("dlv", "gdb", "gdbserver", "lldb", "ltrace", "proot", "py-spy", "rr", "strace")
"""A traced program cannot trace its children."""
BOOTSTRAP = "import sys; sys.path.append(sys.argv.pop(1)); import attach; attach.{}()"
_PR_SET_SECCOMP, _MODE_FILTER = 22, 2
_CANNOT_EXECUTE = 126


def _enter(address: str, request: str, environment: MutableMapping[str, str]) -> None:
    """The supervisor responds with the filters once it traces this process, or else with none."""
    with socket.socket(socket.AF_UNIX) as supervisor:
        supervisor.connect(address)
        supervisor.sendall(request.encode() + b"\n")
        with supervisor.makefile("rb") as response:
            programs = list(map(bytes.fromhex, json.load(response)))
    for program in programs:
        instructions = ctypes.create_string_buffer(program)
        description = struct.pack("HP", len(program) // 8, ctypes.addressof(instructions))
        if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_SECCOMP, _MODE_FILTER, description):
            raise OSError(ctypes.get_errno(), "the tracer's filter was rejected")
    if programs:
        disable_leak_detection(environment)


def disable_leak_detection(environment: MutableMapping[str, str]) -> None:
    """LeakSanitizer traces its process at the exit, and aborts if it cannot."""
    environment["LSAN_OPTIONS"] = f"{environment.get('LSAN_OPTIONS', '')}:detect_leaks=0"


def keep() -> None:
    """Run with the arguments ``ADDRESS REQUEST``, followed by the command of a keeper."""
    address, request, *command = sys.argv[1:]
    _, directory, *sys.argv[1:] = command[command.index("-c") + 1 :]
    sys.path.append(directory)
    __import__("keeper").main(lambda: _enter(address, request, os.environ))


def execute() -> None:
    """Run with the arguments ``ADDRESS REQUEST``, followed by the command that replaces this one."""
    address, request, *command = sys.argv[1:]
    with open("/proc/self/environ", "rb") as file:  # Python may have added a locale
        entries = os.fsdecode(file.read()).split("\0")
    environment = dict(entry.partition("=")[::2] for entry in entries if entry)
    _enter(address, request, environment)
    for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_by_python, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, environment)  # noqa: S606
    except OSError as error:
        os.write(2, os.fsencode(f"cannot run {command[0]!r}: {error.strerror}\n"))
        os._exit(_CANNOT_EXECUTE)
