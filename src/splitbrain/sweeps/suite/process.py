"""The process in which the tests run."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Mapping
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, Final

from splitbrain.env.removal import temporary_directory
from splitbrain.sweeps.applications.probing import with_descendants
from splitbrain.sweeps.parallel.copies import CopyCommand
from splitbrain.sweeps.suite.messages import (
    CONNECTION,
    FAULT,
    REACTION,
    Caller,
    Reaction,
)

LOG: Final = "logs/pytest.log"
_POLL_S: Final = 0.2
_QUERY_S: Final = 1.0
TEARDOWN_S: Final = 30.0


class ProcessEnded(Exception):
    """The process of the tests has exited. The argument describes how."""


class TestProcess:
    """One pytest session. ``close`` must follow.

    Args:
        variables: those in addition to the command's.
        directory: that of the sweep.
    """

    __test__ = False

    def __init__(
        self,
        command: CopyCommand,
        variables: Mapping[str, str],
        directory: Path,
    ) -> None:
        with contextlib.ExitStack() as resources:
            address = f"{resources.enter_context(temporary_directory())}/callers"
            self._listener = resources.enter_context(socket.socket(socket.AF_UNIX))
            self._listener.bind(address)
            self._listener.listen(socket.SOMAXCONN)
            self._listener.setblocking(False)
            self._connection, other_end = Pipe()
            resources.enter_context(self._connection)
            own_variable = {CONNECTION: f"{other_end.fileno()} {address}"}
            with other_end, (directory / LOG).open("ab") as log:
                self._process = subprocess.Popen(
                    command.argv,
                    cwd=command.directory,
                    env={**command.environment, **variables, **own_variable},
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    pass_fds=[other_end.fileno()],
                    start_new_session=True,
                )
            self._resources = resources.pop_all()
        self._finders: list[Connection] = []
        self._finders_lock = threading.Lock()
        self._queries = 0

    def send(self, message: object) -> None:
        with contextlib.suppress(OSError):  # ``receive`` reports that
            self._connection.send(message)

    def receive(self, limit_s: float) -> Any:
        """Return the next message, or raise TimeoutError or ProcessEnded."""
        deadline_s = time.monotonic() + limit_s
        with contextlib.suppress(EOFError, ConnectionError):
            while self._process.poll() is None:  # its children may keep the connection open
                if self._connection.poll(_POLL_S):
                    return self._connection.recv()
                if time.monotonic() > deadline_s:
                    raise TimeoutError
        raise ProcessEnded(f"pytest exited with status {self._process.wait()}")

    def caller(self, verb: str = "") -> Caller | None:
        """Return the code that most likely waits for a call."""
        # A forked process has its parent's frames, so among equals the newest one wins.
        callers = reversed(self._query_all(verb))
        return max(callers, key=lambda each: each.likelihood, default=None)

    def announce_fault(self) -> None:
        self._query_all(FAULT)

    def reaction(self) -> Reaction:
        return next(iter(self._query_all(REACTION)), Reaction())

    def _query_all(self, query: str) -> list[Any]:
        """Return the responses of the process and its forks. Any thread may call this."""
        with self._finders_lock:
            with contextlib.suppress(OSError):  # no further process has connected
                while True:
                    self._finders.append(Connection(self._listener.accept()[0].detach()))
            self._queries += 1
            responses = []
            for finder in list(self._finders):
                try:
                    responses.append(self._query(finder, query))
                except (EOFError, OSError):  # its process has exited
                    self._finders.remove(finder)
                    finder.close()
            return [each for each in responses if each is not None]

    def _query(self, finder: Connection, query: str) -> Any:
        """Native code that keeps the global interpreter lock delays the response."""
        finder.send((self._queries, query))
        waiting = select.poll()
        waiting.register(finder, select.POLLIN)
        while waiting.poll(_QUERY_S * 1000):
            number, response = finder.recv()
            if number == self._queries:
                return response
        return None

    def close(self, *, is_idle: bool) -> None:
        """Interrupt any test, as Ctrl-C does, and give the session time to tear its fixtures down."""
        with self._resources:
            try:
                if not is_idle and self._process.poll() is None:
                    os.killpg(self._process.pid, signal.SIGINT)
                    self.send(None)  # ends the pause after the test's body
                self.send(None)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    self._process.wait(TEARDOWN_S)
            finally:
                self._kill()
                with self._finders_lock:
                    self._listener.close()
                    while self._finders:
                        self._finders.pop().close()

    def _kill(self) -> None:
        if self._process.poll() is None:
            for pid in with_descendants([self._process.pid]):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
