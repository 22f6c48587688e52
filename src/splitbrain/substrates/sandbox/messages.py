"""What the supervisor and the processes on both sides of it exchange."""

from __future__ import annotations

import json
import socket
import struct
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

DESCRIPTION: Final = "SPLITBRAIN_SANDBOX"
"""The environment variable with a ``Description`` in JSON, which every process inside has."""
CALLER: Final = "SPLITBRAIN_CALLER"
"""The environment variable that names the service to which a process and its descendants belong."""
NODE: Final = "SPLITBRAIN_NODE"
"""The one that names their node."""
CLIENT: Final = "client"
"""The caller of any other process, unless it is splitbrain's own."""
OWN: Final = "_splitbrain"
SETUP: Final = "/setup"
"""The suffix of the caller that runs a service's setup."""
OWN_SIGNAL: Final = 60
"""splitbrain's own threads block this real-time signal, but not the next one.

Their threads and processes inherit that, which distinguishes them from those of the test.
"""
SKIP: Final = struct.Struct("qq")
"""A request to skip: the monotonic time at which to stop, and the slack of tickers, in nanoseconds.

The supervisor responds with a byte at that time. The time 0 ends a skip.
"""
_DESCRIPTORS_MAX: Final = 16
_NOTES_MAX: Final = 5


class Permissions(NamedTuple):
    """What a sandbox may reach besides its own sockets and files.

    Attributes:
        links: patterns of ``fnmatch`` for ``CALLER->ADDRESS``.
        writable: absolute paths, in which ``*`` is a wildcard.
        has_containers: whether splitbrain's own threads may reach everything, for Docker.
    """

    links: Sequence[str] = ()
    writable: Sequence[str] = ()
    has_containers: bool = False


class Request(NamedTuple):
    """What a launcher wants to run.

    Attributes:
        descriptors: the numbers that the descriptors of this message get in the program.
        permissions: the fields of ``Permissions``.
        system_sockets: as for ``Network``.
    """

    argv: Sequence[str]
    directory: str
    environment: Mapping[str, str]
    descriptors: Sequence[int]
    permissions: Sequence[Any]
    system_sockets: Sequence[str]


class Ending(NamedTuple):
    """How a sandbox has ended.

    Attributes:
        code: that of the first process, which is negative after a signal.
        refusals: those that the first process has not taken from the supervisor.
        problem: why there was no sandbox, and nothing has run.
    """

    code: int = 0
    refusals: Sequence[str] = ()
    problem: str = ""

    def notes(self) -> list[str]:
        notes = [f"{text}, which the sandbox refused" for text in self.refusals[:_NOTES_MAX]]
        if len(self.refusals) > _NOTES_MAX:
            notes.append(f"it also refused {len(self.refusals) - _NOTES_MAX} other calls")
        return notes


class Description(NamedTuple):
    """A sandbox, as the processes in it see it.

    Attributes:
        directory: the supervisor's private directory, which has its socket.
        pid: that of the first process.
        machine: that process's descriptor of the machine's real root directory, or -1 if the
            sandbox has no mounts of its own.
        layers: each directory whose changes are thrown away, with the one that stores them.
        permissions: the fields of ``Permissions``.
    """

    directory: str
    pid: int
    machine: int
    layers: dict[str, str]
    permissions: Sequence[Any]

    @property
    def has_mounts(self) -> bool:
        return self.machine >= 0

    @property
    def address(self) -> str:
        return f"{self.directory}/socket"


class Event(NamedTuple):
    """Something that the supervisor has observed.

    Attributes:
        kind: ``refused`` and ``allowed`` are calls to the outside, and ``nowhere`` is one to a local
            address without a listener. ``direct`` is a call to another part of the test, other
            than the proxy. ``unwritable`` is a refused change to a file. ``listen`` is a TCP port
            that the caller has chosen. The tracer reports ``gap`` if it may have missed a change,
            and ``late`` if it has extended a timeout.
        subject: an address, a path, or for the tracer a reason or the name of a system call.
        route: as in ``over UDP``, or ``by changing notes.txt``.
        program: the name of the calling process, unless that is the first one.
        callee: for ``direct``, the caller that owns the address.
        socket: for ``direct``, the inode of the caller's socket.
    """

    kind: Literal[
        "refused", "allowed", "nowhere", "direct", "unwritable", "listen", "gap", "late"
    ]
    caller: str
    subject: str
    route: str = ""
    program: str = ""
    callee: str = ""
    socket: int = 0

    @property
    def is_refusal(self) -> bool:
        return self.kind in ("refused", "unwritable")

    @property
    def service(self) -> str:
        return self.caller.removesuffix(SETUP)

    @property
    def sender(self) -> str:
        """Name the caller in a sentence."""
        if self.caller.endswith(SETUP):
            return f"the setup of {self.service}"
        if self.caller == OWN:
            return "splitbrain"
        if self.caller != CLIENT:
            return self.caller
        return f"the test's {self.program}" if self.program else "the test"

    def __str__(self) -> str:
        """Describe a refusal."""
        if self.kind == "unwritable":
            return f"{self.sender} tried to change {self.subject} {self.route}".rstrip()
        return f"{self.sender} tried to reach {self.subject} {self.route}"


class ClockUsage(NamedTuple):
    """The totals of the skipping clock.

    Attributes:
        cpu_s: the CPU time of the supervisor and of the live processes that share the clock.
        cause: what has most delayed the skipping since the previous report.
    """

    skipped_s: float
    cpu_s: float
    cause: str


def python_command(module: str) -> list[str]:
    """Return a command that calls a module's ``main``, and imports nothing of the user's."""
    bootstrap = (
        f"import sys; sys.path.append(sys.argv.pop(1)); import {module} as it; it.main()"
    )
    return [sys.executable, "-I", "-S", "-c", bootstrap, str(Path(__file__).parents[3])]


def start_supervisor(connection: int) -> subprocess.Popen[bytes]:
    argv = python_command("splitbrain.substrates.sandbox.supervisor")
    return subprocess.Popen(
        argv, stdin=connection, stdout=subprocess.DEVNULL, cwd="/", start_new_session=True
    )


def send(connection: socket.socket, message: object, descriptors: Sequence[int] = ()) -> None:
    line = json.dumps(message).encode() + b"\n"
    sent = socket.send_fds(connection, [line], descriptors) if descriptors else 0
    if sent < len(line):
        connection.sendall(line[sent:])


def receive(connection: socket.socket) -> tuple[Any, list[int]]:
    """Return the only message that is under way, and its descriptors. Raise EOFError at the end."""
    line, descriptors = b"", list[int]()
    while not line.endswith(b"\n"):
        try:
            data, more, _, _ = socket.recv_fds(connection, 1 << 16, _DESCRIPTORS_MAX)
        except ConnectionResetError:
            raise EOFError from None
        if not data:
            raise EOFError
        line += data
        descriptors += more
    return json.loads(line), descriptors
