"""The sandbox, as its first process uses it."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import signal
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from splitbrain.errors import HostError
from splitbrain.substrates.sandbox import attach, messages, mounts
from splitbrain.substrates.sandbox.layer import Layers
from splitbrain.substrates.sandbox.messages import (
    CLIENT,
    OWN_SIGNAL,
    ClockUsage,
    Description,
    Event,
    Permissions,
)
from splitbrain.substrates.sockets import listeners


class Unconfined:
    """Stands for the sandbox in a process that has none."""

    is_confined = False
    permissions = Permissions()
    layers = Layers({}, "", "", (), set)

    def events(self) -> list[Event]:
        """Return what the supervisor has observed since the previous call."""
        return []

    def redirect(self, ports: Mapping[int, tuple[str, int]], node: str = CLIENT) -> None:
        """Lead a node's connections to these local TCP ports elsewhere, instead of any earlier ones."""
        raise HostError("connections can be redirected only in a sandbox")

    def make_writable(self, path: Path) -> None:
        """Let the changes to a real directory take effect at once, and those to a file at the end."""

    @contextlib.contextmanager
    def writing(self, directory: Path) -> Iterator[None]:
        """Create a real directory if necessary, and make it writable for a moment."""
        yield

    def tracing_prefix(
        self,
        caller: str,
        files: Mapping[str, object] | None,
        role: str = "",
        *,
        is_keeper: bool,
    ) -> list[str]:
        """Return the words that trace the command after them.

        Args:
            files: the arguments of ``FileChanges``, if its changes to files are reported.
            role: its ``Role`` on the skipping clock, if it has one.
        """
        return []

    def traced_with(self, pid: int) -> list[int]:
        """Return the threads of a traced process and of its descendants, including orphans."""
        return []


class Sandbox(Unconfined):
    is_confined = True

    def __init__(self, description: Description) -> None:
        self._description = description
        self.permissions = Permissions(*description.permissions)
        self._writable = list(self.permissions.writable)
        self._machine = "/nonexistent"
        if description.has_mounts:
            os.set_inheritable(description.machine, False)
            self._machine = f"/proc/self/fd/{description.machine}"
        self.layers = Layers(
            description.layers,
            self._machine,
            description.directory,
            self._writable,
            self._paths_in_use,
        )

    def events(self) -> list[Event]:
        return [Event(*fields) for fields in request(self._description, "events")]

    def redirect(self, ports: Mapping[int, tuple[str, int]], node: str = CLIENT) -> None:
        request(self._description, "redirect", ports, node)

    def make_writable(self, path: Path) -> None:
        real = os.path.realpath(path)
        self._writable.append(real)
        request(self._description, "permit", real)
        if os.path.isdir(self._machine + real):
            mounts.expose(self._description.machine, real)

    @contextlib.contextmanager
    def writing(self, directory: Path) -> Iterator[None]:
        real = os.path.realpath(directory)
        with contextlib.ExitStack() as undo:
            request(self._description, "permit", real)
            undo.callback(request, self._description, "forbid", real)
            has_mounts = self._description.has_mounts
            try:
                os.makedirs(self._machine + real if has_mounts else real, exist_ok=True)
            except OSError as error:
                raise HostError(f"cannot create {directory}: {error.strerror}") from error
            if has_mounts:
                mounts.expose(self._description.machine, real)
                undo.callback(mounts.hide, real)
            yield

    def tracing_prefix(
        self,
        caller: str,
        files: Mapping[str, object] | None,
        role: str = "",
        *,
        is_keeper: bool,
    ) -> list[str]:
        bootstrap = attach.BOOTSTRAP.format("keep" if is_keeper else "execute")
        arguments = (self._description.address, json.dumps(["trace", caller, files, role]))
        directory = os.path.dirname(attach.__file__)
        return [sys.executable, "-I", "-S", "-c", bootstrap, directory, *arguments]

    def traced_with(self, pid: int) -> list[int]:
        threads: list[int] = request(self._description, "traced_with", pid)
        return threads

    def clock_obstacle(self) -> str:
        """Return why idle time cannot be skipped, as far as is known, or ""."""
        return str(request(self._description, "clock_obstacle"))

    def start_clock(self, proxy: int, connection: socket.socket) -> str:
        """Make this process and the proxy share the clock. Return why that has failed, or "".

        Args:
            connection: the supervisor's end of the connection for the messages ``SKIP``.
        """
        attach.disable_leak_detection(os.environ)
        descriptors = [connection.fileno()]
        return str(request(self._description, "start_clock", proxy, descriptors=descriptors))

    def clock_usage(self) -> ClockUsage:
        return ClockUsage(*request(self._description, "clock_usage"))

    def rewind_clock(self) -> None:
        """Set the wall clock to the real time."""
        request(self._description, "rewind_clock")

    def _paths_in_use(self) -> set[str]:
        paths = set(listeners.unix_paths())
        for pid in request(self._description, "processes"):
            with contextlib.suppress(OSError):  # it may have exited
                paths.add(os.readlink(f"/proc/{pid}/cwd"))
                if pid == os.getpid():
                    continue
                for entry in os.scandir(f"/proc/{pid}/fd"):
                    with contextlib.suppress(OSError):
                        if not os.path.isdir(entry.path):
                            paths.add(os.readlink(entry.path))
        return paths


def surrounding() -> Description | None:
    """Describe the sandbox that this process is in, even if it is not the first."""
    text = os.environ.get(messages.DESCRIPTION)
    return Description(*json.loads(text)) if text else None


@functools.cache
def current() -> Unconfined:
    """Return the sandbox that was created for this process."""
    description = surrounding()
    if description is None or description.pid != os.getpid():
        return Unconfined()
    return Sandbox(description)


def request(
    description: Description, name: str, *arguments: object, descriptors: Sequence[int] = ()
) -> Any:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(description.address)
        messages.send(connection, [name, *arguments], descriptors)
        return messages.receive(connection)[0]


@contextlib.contextmanager
def own_work() -> Iterator[None]:
    """Let the test's thread work for splitbrain."""
    mark_thread(is_own=True)
    try:
        yield
    finally:
        mark_thread(is_own=False)


def mark_thread(*, is_own: bool) -> None:
    """Declare whether this thread, and all that it starts, works for splitbrain or for the test."""
    if current().is_confined:
        signal.pthread_sigmask(signal.SIG_BLOCK if is_own else signal.SIG_UNBLOCK, [OWN_SIGNAL])
