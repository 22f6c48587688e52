"""The interfaces between a node of the bundled cluster and its environment.

A node consists of pure cores and a thin :class:`Shell`, a state machine driven by callbacks from one
:class:`Env`.  Messages, timers and disk completions arrive as callbacks; nothing in a node awaits.
So a node can be stopped at any event, a killed node runs none of its own code, and the simulator
needs no task per message.  The same shell runs in a simulated and in a real Env.

Every Env guarantees:

- Callbacks of one node never overlap, and never run inside a call that the node makes: ``send``,
  ``append``, ``fsync`` and ``call_at`` return first, the callback comes later.
- After a node is killed none of its callbacks runs again.
- An exception that leaves a callback ends the node: it is a crash, logged with its traceback.
- Times are integers in nanoseconds.  ``monotonic_ns`` never goes back; ``wall_ns`` may.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from splitbrain.env.random import Random, Stream

DiskDone = Callable[[Exception | None], None]
"""Called once, later, with None on success or the error that the disk reported."""


class Timer(Protocol):
    """A pending ``call_at``."""

    def cancel(self) -> None:
        """Cancel the callback; has no effect if it has run or was cancelled before."""


class Clock(Protocol):
    """One node's clocks, including the offset and drift that faults have set."""

    def monotonic_ns(self) -> int:
        """Time since some fixed point, at the node's own rate; never goes back."""

    def wall_ns(self) -> int:
        """The time since the epoch according to the node; may jump."""

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Timer:
        """Run ``callback`` once ``monotonic_ns() >= when_ns``."""


class Disk(Protocol):
    """One node's files, which are not in directories.

    Written bytes survive a kill; only bytes fsynced (or replaced) survive a loss of power, where
    the last un-fsynced write may be torn.  The next ``fsync`` reports errors of ``append``.
    """

    def files(self) -> tuple[str, ...]:
        """Names of all files, sorted."""

    def read(self, name: str) -> bytes:
        """A file's content, empty if there is no such file; synchronous, for recovery at start."""

    def append(self, name: str, data: bytes) -> None:
        """Write at the end of the file, and create it if necessary; durable after an ``fsync``."""

    def fsync(self, name: str, done: DiskDone) -> None:
        """Make everything durable that was appended before this call, then call ``done``."""

    def replace(self, name: str, data: bytes, done: DiskDone) -> None:
        """Atomically and durably make ``data`` the file's content, then call ``done``."""

    def remove(self, name: str) -> None:
        """Remove the file if it exists; durable with the next fsync or replace."""


class Transport(Protocol):
    """Best-effort messages: they may be lost, delayed, duplicated or reordered, but never changed."""

    def send(self, to: str, message: Any) -> None:
        """Send one frozen struct to a peer's name, or to the ``sender`` of a request."""


class Env(Protocol):
    """Everything that a node has access to."""

    node: str
    peers: tuple[str, ...]
    """Names of all nodes of the testbed, including this one, in one fixed order."""
    clock: Clock
    random: Random
    disk: Disk
    transport: Transport

    def event(self, kind: str, /, **fields: Any) -> None:
        """Record a state of the node (leader, term, snapshot ...) in ``events.jsonl``."""

    def log(self, line: str) -> None:
        """Write one line to the node's own log."""


class Shell(Protocol):
    """The interface of a node to its Env."""

    def start(self) -> None:
        """Recover from disk and arm the timers; called once, before all other methods."""

    def on_message(self, sender: str, message: Any) -> None:
        """Handle a message; replies go to ``sender`` by ``env.transport.send``."""

    def status(self) -> Mapping[str, Any]:
        """The node's state as JSON (role, term, leader, commit, applied, probe counts ...); cheap."""

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run an administrative verb (transfer leader, fail point ...); ValueError if it is invalid."""


class Caller(Protocol):
    """Sends a client's requests to nodes; each gets one reply."""

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        """Send ``request`` and wait for the reply.

        Raises:
            ConnectionError: the request certainly did not reach the node.
            TimeoutError: there was no reply in time; the node may still execute the request.
            EOFError: the connection ended after the request may have been sent.
        """

    async def close(self) -> None:
        """Close all connections."""


class Pacer(Protocol):
    """A client's time, which is virtual in simulation."""

    def monotonic_ns(self) -> int:
        """Nanoseconds since a fixed point."""

    async def sleep(self, seconds: float) -> None:
        """Wait."""
