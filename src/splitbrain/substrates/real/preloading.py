"""Starts a node's Python program from a zygote that has already imported the program's libraries.

The zygote (see ``tools.zygote``) runs under an ordinary keeper of the node, but leaves the node's
cgroup. The cleanup after a run therefore finds it and its programs like any node's processes::

    keeper -> zygote -> keeper -> program

A program starts in the ordinary way whenever it has no working zygote.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import socket
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from splitbrain.errors import HostError
from splitbrain.substrates.real.process import ProcessHost, ProcessInstance
from splitbrain.substrates.tools import procfs, zygote
from splitbrain.substrates.tools.keeper import CLOCK_AGENT, WORKING_DIRECTORY

_PYTHON: Final = re.compile(r"python(3(\.\d+)?)?")
_TRIALS_MAX: Final = 4
_READY_S: Final = 60.0
_POLL_S: Final = 0.01


def python_command(
    argv: Sequence[str], environment: Mapping[str, str]
) -> tuple[Sequence[str], Sequence[str]] | None:
    """Split a command into the interpreter and the program, or return None if it is unsuitable.

    >>> python_command(["python3", "-u", "-m", "rq", "worker"], {})
    (['python3', '-u'], ['-m', 'rq', 'worker'])
    >>> python_command(["python3", "-O", "-m", "rq", "worker"], {})
    """
    directory = environment.get(WORKING_DIRECTORY, "")
    if CLOCK_AGENT in environment or {**os.environ, **environment}.get("PYTHONSAFEPATH"):
        return None
    if not _PYTHON.fullmatch(os.path.basename(argv[0])):
        name = os.path.join(directory, argv[0]) if "/" in argv[0] else argv[0]
        script = os.path.abspath(shutil.which(name, path=environment.get("PATH")) or "")
        argv = [*_interpreter_of(script), script, *argv[1:]]
        if argv[0] == script or not _PYTHON.fullmatch(os.path.basename(argv[0])):
            return None
    count = 2 if list(argv[1:2]) == ["-u"] else 1
    match argv[count:]:
        case ["-m", _, *_]:
            return argv[:count], argv[count:]
        case [script, *_] if os.path.isfile(os.path.join(directory, script)):
            if Path(script).suffix in ("", ".py"):
                return argv[:count], argv[count:]
    return None


def _interpreter_of(script: str) -> list[str]:
    with contextlib.suppress(OSError), open(script, "rb") as file:
        line = file.readline(256)
        if line.startswith(b"#!"):
            words = os.fsdecode(line[2:]).split()
            return words[1:] if words[:1] == ["/usr/bin/env"] else words
    return []


class _Launch(NamedTuple):
    """The arguments of ``ProcessInstance.launch``."""

    argv: Sequence[str]
    options: Mapping[str, Any]


class _ForkedKeeper(NamedTuple):
    """Implements ``Keeper`` for a child of a zygote."""

    pid: int
    start: int

    async def wait(self, timeout_s: float) -> bool:
        deadline = time.monotonic() + timeout_s
        while procfs.is_running(self.pid, self.start):
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(_POLL_S)
        return True


class _Zygote:
    """The connection to a zygote."""

    def __init__(self, instance: ProcessInstance, listener: socket.socket, cgroup: str) -> None:
        self.instance = instance
        self._listener = listener
        self._cgroup = cgroup
        self._connection: socket.socket | None = None

    async def wait_ready(self) -> bool:
        """Return False if the zygote has exited or hangs."""
        deadline = time.monotonic() + _READY_S
        while self._connection is None:
            try:
                self._connection, _ = self._listener.accept()
            except BlockingIOError:
                if await self.instance.wait(_POLL_S) or time.monotonic() > deadline:
                    return False
        return True

    async def fork(self) -> ProcessInstance | None:
        """Start the program, or return None if the zygote does not work."""
        if not await self.wait_ready():
            return None
        assert self._connection is not None
        connection = self._connection
        self._connection = None
        try:
            connection.setblocking(False)
            connection.send(b".")
            pid = int(await asyncio.get_running_loop().sock_recv(connection, zygote.PID_BYTES))
            process = procfs.read_process(pid)
            keeper = _ForkedKeeper(pid, process.start if process is not None else 0)
            return await ProcessInstance.attach(keeper, connection, self._cgroup)
        except (OSError, ValueError):
            connection.close()
            return None

    async def close(self) -> None:
        self._listener.close()
        if self._connection is not None:
            self._connection.close()
        await self.instance.kill()


class Preloader:
    """Takes over the launches of a host, whose program and environment must not change.

    In the first period that allows preloading, it only learns which modules the program imports.
    """

    def __init__(self, host: ProcessHost) -> None:
        host.launcher = self._launch
        self._address = f"{host.paths.control_file}.z"
        self._records = Path(f"{host.paths.control_file}.imports")
        self._is_allowed = False
        self._first: _Launch | None = None
        self._has_learned = False
        self._zygote: _Zygote | None = None

    async def begin(self, *, may_preload: bool) -> None:
        """Begin a period in which launches may or may not use the zygote. The node must be down."""
        self._is_allowed = may_preload
        if may_preload and self._first and self._zygote and not self._has_learned:
            self._has_learned = True
            for _ in range(_TRIALS_MAX):
                if await self._start("preload", self._first) != zygote.TRY_AGAIN:
                    break

    async def close(self) -> None:
        """Kill the zygote, and the node's program if it is running."""
        closing = self._zygote
        self._zygote = None
        if closing is not None:
            await closing.close()

    async def _launch(self, argv: Sequence[str], **options: Any) -> ProcessInstance:
        if self._is_allowed and self._first is None:
            self._first = _Launch(argv, options)
            await self._start("learn", self._first)
        if self._is_allowed and self._zygote and self._first == (argv, options):
            forking = asyncio.create_task(self._zygote.fork())
            try:
                instance = await asyncio.shield(forking)
            except asyncio.CancelledError:
                if instance := await forking:
                    await instance.kill()
                raise
            if instance is not None:
                return instance
            await self.close()
        return await ProcessInstance.launch(argv, **options)

    async def _start(self, mode: str, launch: _Launch) -> int | None:
        """Replace the zygote. Return the new one's exit code if it fails to start."""
        await self.close()
        if (command := python_command(launch.argv, launch.options["environment"])) is None:
            return None
        interpreter, program = command
        cgroup = launch.options["cgroup"]
        arguments = (mode, self._address, str(self._records), cgroup, *program)
        argv = (*interpreter, "-c", zygote.BOOTSTRAP, str(Path(zygote.__file__).parent))
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            self._records.touch()
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._address)
            listener.bind(self._address)
            listener.listen()
            instance = await ProcessInstance.launch((*argv, *arguments), **launch.options)
        except (OSError, HostError):
            listener.close()
            return None
        self._zygote = _Zygote(instance, listener, cgroup)
        if await self._zygote.wait_ready():
            return None
        await self.close()
        return instance.returncode
