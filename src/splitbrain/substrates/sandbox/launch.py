"""Starts a program in a new sandbox. The caller may itself be in one."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from splitbrain.contracts.fence import SYSTEM_SOCKETS
from splitbrain.env.signals import take_signals
from splitbrain.errors import STATE_HOME, HarnessError, HostError, state_home
from splitbrain.substrates.sandbox import inside, messages
from splitbrain.substrates.sandbox.messages import Ending, Permissions, Request
from splitbrain.substrates.wheels import CACHE_DIRECTORY, cache_directory

STANDARD: Final[Mapping[int, int]] = {0: 0, 1: 1, 2: 2}
CONNECTION: Final = 3
"""The descriptor that a program gets for a connection to its launcher."""


class SandboxedProcess:
    """The program and all its descendants are killed at ``close``, or if this process exits.

    Args:
        descriptors: for each number in the program, a descriptor of this process.

    Raises:
        OSError: the supervisor could not be started.
    """

    def __init__(
        self,
        argv: Sequence[str],
        permissions: Permissions,
        *,
        directory: Path,
        environment: Mapping[str, str],
        descriptors: Mapping[int, int] = STANDARD,
    ) -> None:
        own = {STATE_HOME: str(state_home()), CACHE_DIRECTORY: str(cache_directory())}
        for path in own.values():
            with contextlib.suppress(OSError):  # the code that needs it reports that
                os.makedirs(path, mode=0o700, exist_ok=True)
        writable = map(os.path.realpath, (*permissions.writable, *own.values()))
        request = Request(
            argv=argv,
            directory=str(directory),
            environment={**environment, **own},
            descriptors=list(descriptors),
            permissions=permissions._replace(writable=list(dict.fromkeys(writable))),
            system_sockets=SYSTEM_SOCKETS,
        )
        self._supervisor: subprocess.Popen[bytes] | None = None
        self._connection, other_end = socket.socketpair()
        with other_end:
            if description := inside.surrounding():
                inside.request(description, "launch", descriptors=[other_end.fileno()])
            else:
                self._supervisor = messages.start_supervisor(other_end.fileno())
        messages.send(self._connection, request, list(descriptors.values()))
        self._receive()

    def _receive(self) -> list[object]:
        try:
            message: list[object] = messages.receive(self._connection)[0]
        except EOFError:
            self.close()
            raise HarnessError(
                "the supervisor of the sandbox has exited unexpectedly"
            ) from None
        return message

    def send_signal(self, number: int) -> None:
        with contextlib.suppress(OSError):
            self._connection.send(bytes([number]))

    def has_ended(self, timeout_s: float) -> bool:
        waiting = select.poll()
        waiting.register(self._connection, select.POLLIN)
        return bool(waiting.poll(1000 * timeout_s))

    def wait(self) -> Ending:
        """Wait until the sandbox has been removed, and close this object.

        Raises:
            HostError: this machine cannot confine a program.
        """
        ending = Ending(*self._receive())  # type: ignore[arg-type]
        self.close()
        if ending.problem:
            raise HostError(
                f"a sweep needs a sandbox, which this machine cannot create ({ending.problem}). "
                "It requires Linux 5.9 with seccomp, on x86-64 or ARM64. To let the sweep change "
                "your files and reach your servers instead, pass --no-sandbox (in pytest, "
                "--splitbrain-no-sandbox)"
            )
        return ending

    def close(self) -> None:
        self._connection.close()
        if self._supervisor is not None:
            self._supervisor.wait()


def run_in_sandbox(argv: Sequence[str], permissions: Permissions) -> int:
    """Run a program in place of this process, and return the exit code that a shell would show."""
    process = SandboxedProcess(argv, permissions, directory=Path.cwd(), environment=os.environ)
    handlers = take_signals(lambda number, _: process.send_signal(number))
    try:
        ending = process.wait()
    finally:
        for kind, handler in handlers.items():
            signal.signal(kind, handler)
    for line in ending.notes():
        os.write(2, os.fsencode(f"splitbrain: {line}\n"))
    return ending.code if ending.code >= 0 else 128 - ending.code
