"""A parallel copy: another process that runs the same test on another instance of the application.

The sweep starts the process in a separate sandbox, with one end of a socket pair. It sends a
``CopySetup``, and then one ``Assignment`` at a time. The copy answers each with a ``CopyReply``, or
with a text if it cannot continue. It cleans up and exits when the socket is closed.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import queue
import signal
import socket
import threading
from collections.abc import Mapping, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, NamedTuple, Self

from splitbrain.env.signals import Signals
from splitbrain.errors import CannotError
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.sandbox.launch import CONNECTION, SandboxedProcess
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.handle import Sweep
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.searching.executor import Assignment, Executor
from splitbrain.sweeps.searching.time_limit import kill_all
from splitbrain.sweeps.settings import SweepSettings

_SOCKET: Final = "SPLITBRAIN_COPY_SOCKET"
NUMBER: Final = "SPLITBRAIN_COPY"
"""The variable with which a test can keep its copies apart. The sweep's own process has none."""
_EXIT_S: Final = 120.0


class CopyCommand(NamedTuple):
    """Starts a process that makes a ``CopySweeper`` for the same test."""

    argv: Sequence[str]
    directory: Path
    environment: Mapping[str, str]


class CopySetup(NamedTuple):
    """The first message to a copy."""

    directory: Path
    settings: SweepSettings


class CopyReply(NamedTuple):
    """The result of an attempt.

    Attributes:
        stored: its run directory.
        remarks: those of the copy's application.
    """

    trace: AttemptTrace
    stored: Path
    remarks: Sequence[Remark]


class CopyBroke(Exception):
    """A copy cannot make attempts."""


class CopyProcess:
    """The sweep's handle on a copy. Only ``dismiss`` may be called from another thread.

    Raises:
        OSError: the process could not be started.
    """

    def __init__(self, command: CopyCommand, number: int, setup: CopySetup) -> None:
        (setup.directory / "runs").mkdir(parents=True)
        self._setup: CopySetup | None = setup
        self._log = setup.directory / "output.log"
        self._socket, other_end = socket.socketpair()
        variables = {_SOCKET: str(CONNECTION), NUMBER: str(number)}
        permissions = inside.current().permissions
        writable = [*permissions.writable, str(setup.directory)]
        with other_end, self._log.open("wb") as log, open(os.devnull, "rb") as nothing:
            descriptors = (nothing.fileno(), log.fileno(), log.fileno(), other_end.fileno())
            self._process = SandboxedProcess(
                command.argv,
                permissions._replace(writable=writable),
                directory=command.directory,
                environment={**command.environment, **variables},
                descriptors=dict(enumerate(descriptors)),
            )
        self._connection = Connection(os.dup(self._socket.fileno()))

    def make(self, assignment: Assignment, limit_s: float) -> CopyReply:
        """Wait until the copy has made an attempt, or raise CopyBroke."""
        try:
            if self._setup is not None:
                self._connection.send(self._setup)
                self._setup = None
            self._connection.send(assignment)
            if not self._connection.poll(limit_s):
                raise CopyBroke(f"its attempt did not end within {limit_s:.0f} s")
            reply: CopyReply | str = self._connection.recv()
        except (OSError, EOFError, pickle.UnpicklingError):
            raise CopyBroke(f"its process exited (see {self._log})") from None
        if isinstance(reply, str):
            raise CopyBroke(reply)
        return reply

    def dismiss(self) -> None:
        """Make the copy abandon its attempt, clean up and exit."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Dismiss the copy, and wait until it has exited or has been killed."""
        self.dismiss()
        if not self._process.has_ended(_EXIT_S):
            self._process.send_signal(signal.SIGKILL)
        self._connection.close()
        self._socket.close()
        with contextlib.suppress(CannotError):  # ``make`` has reported that its process exited
            self._process.wait()


def take_connection() -> Connection | None:
    """Return the connection to the sweep if this process is a copy. Children do not inherit it."""
    if _SOCKET not in os.environ:
        return None
    handle = int(os.environ.pop(_SOCKET))
    os.set_inheritable(handle, False)
    return Connection(handle)


class CopySweeper:
    """Takes the place of ``Sweeper`` in a copy's process. Dismissal raises KeyboardInterrupt."""

    def __init__(self, connection: Connection, application: SweptApplication) -> None:
        self._connection = connection
        self._setup: CopySetup = connection.recv()
        self._executor = Executor(application, self._setup.settings)
        self._assignments = queue.SimpleQueue[Assignment]()
        self._assignment: Assignment | None = None
        self._signals = Signals()
        self._is_closing = False
        self._count = 0

    @property
    def label(self) -> str:
        return self._executor.label

    @property
    def is_control(self) -> bool:
        return False

    def __enter__(self) -> Self:
        inside.current().layers.keep()
        self._signals.__enter__()
        threading.Thread(target=self._receive, daemon=True).start()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._signals.ignore()
        self._is_closing = True
        try:
            with contextlib.suppress(OSError):
                self._connection.send(str(error).partition("\n")[0] or "it was interrupted")
            self._executor.close()
        finally:
            self._signals.__exit__()

    def _receive(self) -> None:
        with contextlib.suppress(OSError, EOFError):
            while True:
                self._assignments.put(self._connection.recv())
        if not self._is_closing:
            processes = self._executor.test_processes()  # the test may be waiting for them
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
            kill_all(processes)

    def advance(self) -> bool:
        """Report the previous attempt, and wait for the next."""
        if self._assignment is not None:
            stored = self._setup.directory / "runs" / str(self._count)
            trace = self._executor.store(stored)
            self._executor.stop()
            inside.current().layers.reset()
            remarks = self._executor.remarks()
            self._connection.send(CopyReply(trace, stored, remarks))
        self._assignment = self._assignments.get()
        self._count += 1
        return True

    def begin(self) -> Sweep:
        assert self._assignment is not None
        if self._count == 1:
            self._executor.open(self._setup.directory)
        return self._executor.begin(self._assignment)

    def end(self, error: BaseException | None) -> None:
        self._executor.end(error)

    def amend(self, error: BaseException) -> None:
        self._executor.amend(error)

    def excuse(self, error: Exception) -> bool:
        return False
