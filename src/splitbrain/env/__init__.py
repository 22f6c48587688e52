"""The interfaces between a minitikv node and its environment.

A node consists of pure cores and a thin :class:`Shell`, which is a state machine driven by
callbacks from one :class:`Env`. Messages, timers and disk completions all arrive as callbacks, and
a node never awaits. As a result, a node can be stopped at any event, a killed node runs no more of
its code, and the simulator does not need a task per message. The same shell runs in both simulated
and real environments.

Every Env guarantees the following:

- A node's callbacks never overlap and are never reentrant. ``send``, ``append``, ``fsync`` and
  ``call_at`` always return before their callback runs.
- No callback runs after the node has been killed.
- An uncaught exception in a callback crashes the node, and its traceback is logged.
- Times are integer nanoseconds. ``monotonic_ns`` never decreases, but ``wall_ns`` can.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from splitbrain.env.random import Random

DiskDone = Callable[[Exception | None], None]
"""A completion callback, called exactly once with None on success or with the disk error."""


class Timer(Protocol):
    """A pending ``call_at``."""

    def cancel(self) -> None:
        """Cancel the callback. This does nothing if it has already run or been canceled."""


class Clock(Protocol):
    """A node's clocks, including any offset and drift injected by faults."""

    def monotonic_ns(self) -> int:
        """Return the time since an arbitrary origin. It can drift but never decreases."""

    def wall_ns(self) -> int:
        """Return the node's wall-clock time since the epoch, which can jump."""

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Timer:
        """Run ``callback`` once ``monotonic_ns() >= when_ns``."""


class Disk(Protocol):
    """A node's files, in a flat namespace without directories.

    Written data survives a kill. Only data that was fsynced or written with ``replace`` survives a
    power loss, which can also tear the last unsynced write. If an ``append`` fails, the next
    ``fsync`` reports the error.
    """

    def files(self) -> tuple[str, ...]:
        """Return the sorted names of all files."""

    def read(self, name: str) -> bytes:
        """Read a file synchronously, for recovery at startup. A missing file reads as empty."""

    def append(self, name: str, data: bytes) -> None:
        """Append to a file, creating it if needed. The data is durable after an ``fsync``."""

    def fsync(self, name: str, done: DiskDone) -> None:
        """Make all earlier appends to the file durable, then call ``done``."""

    def replace(self, name: str, data: bytes, done: DiskDone) -> None:
        """Replace the file's contents atomically and durably, then call ``done``."""

    def remove(self, name: str) -> None:
        """Remove the file if it exists. The next fsync or replace makes the removal durable."""


class Transport(Protocol):
    """Best-effort messaging.

    Messages can be lost, delayed, duplicated or reordered, but are never corrupted.
    """

    def send(self, to: str, message: Any) -> None:
        """Send a frozen struct to a named peer, or to the ``sender`` of a request."""


class Env(Protocol):
    """Everything that a node has access to."""

    node: str
    peers: tuple[str, ...]
    """The names of all nodes in the testbed, including this one, in a fixed order."""
    clock: Clock
    random: Random
    disk: Disk
    transport: Transport

    def event(self, kind: str, /, **fields: Any) -> None:
        """Record a state change, such as a new leader or a snapshot, in ``events.jsonl``."""

    def log(self, line: str) -> None:
        """Write one line to the node's log."""


class Shell(Protocol):
    """The interface through which an Env drives a node."""

    def start(self) -> None:
        """Recover from disk and start the timers. This is called once, before any other method."""

    def on_message(self, sender: str, message: Any) -> None:
        """Handle a message. Reply to ``sender`` with ``env.transport.send``."""

    def status(self) -> Mapping[str, Any]:
        """Return the node's state (role, term, leader and so on) as JSON. This must be cheap."""

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run an administrative command, such as a leader transfer.

        Raise ValueError if the command is invalid.
        """


class Caller(Protocol):
    """Sends a client's requests to nodes and returns one reply per request."""

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        """Send ``request`` and wait for the reply.

        Raises:
            ConnectionError: the request definitely did not reach the node.
            TimeoutError: no reply arrived in time. The node may still execute the request.
            EOFError: the connection was closed, and the request may already have been sent.
        """

    async def close(self) -> None:
        """Close all connections."""


class Pacer(Protocol):
    """A client's clock, which is virtual in a simulation."""

    def monotonic_ns(self) -> int:
        """Return the nanoseconds since an arbitrary origin."""

    async def sleep(self, seconds: float) -> None:
        """Sleep for the given number of seconds on this clock."""
