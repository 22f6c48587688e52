"""The environment of a real node process: asyncio, real files, and clocks that faults can skew.

    env = RealEnv(node="n1", peers=("n1", "n2"), data_dir="/run/n1", seed=7)
    env.transport = transport            # created with env.receive as its callback
    env.attach(shell)                    # created with env
    shell.start()

All of the node's callbacks run through :meth:`RealEnv.guard` on one event loop, so they never
overlap. An uncaught exception in a callback prints its traceback to stderr and immediately exits
the process with code 70. As in any other crash, nothing is cleaned up.

:meth:`RealEnv.event` writes each event as one unbuffered JSON line:

    {"base_monotonic_ns": 81234, "node": "n1", "kind": "leader", "term": 3}

``base_monotonic_ns`` is the machine's CLOCK_MONOTONIC, unaffected by clock faults, so event times
are comparable across all nodes on a machine.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, NoReturn

import msgspec

from splitbrain.env import Clock, Disk, Shell, Transport
from splitbrain.env.disk_metrics import MeteredDisk
from splitbrain.env.random import Random
from splitbrain.env.real_disk import RealDisk
from splitbrain.env.skewed_clock import SkewedClock
from splitbrain.errors import NodeHalted

_Guard = Callable[[Callable[[], None]], None]
"""Runs a node's callback, and crashes the node if the callback raises."""


class RealClock:
    """The machine's clocks, skewed by the faults injected through the control socket.

    Callbacks run on ``loop`` through ``guard``. The node's clock can drift, so each timer is
    scheduled for the real time at which that clock will reach the deadline. Timers are rescheduled
    when the rate changes.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, guard: _Guard) -> None:
        self._loop = loop
        self._guard = guard
        self._skew = SkewedClock()
        self._timers: set[_Timer] = set()

    def monotonic_ns(self) -> int:
        """Return the machine's monotonic time, with this node's drift applied."""
        return self._skew.monotonic_ns(time.monotonic_ns())

    def wall_ns(self) -> int:
        """Return the machine's wall-clock time, with this node's clock faults applied."""
        return self._skew.wall_ns(time.monotonic_ns(), time.time_ns())

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> _Timer:
        """Run ``callback`` on the loop once this node's monotonic clock reaches ``when_ns``."""
        timer = _Timer(self, when_ns, callback)
        self._timers.add(timer)
        self._arm(timer)
        return timer

    # -- faults ------------------------------------------------------------------------------

    def jump(self, delta_ns: int) -> None:
        """Add ``delta_ns`` to the wall clock, once."""
        self._skew.jump(delta_ns)

    def strobe(self, delta_ns: int, period_ns: int) -> None:
        """Shift the wall clock by ``delta_ns`` and back again, switching once per period."""
        self._skew.strobe(time.monotonic_ns(), delta_ns, period_ns)

    def drift(self, rate: float) -> None:
        """Run both clocks at (1 + rate) times real speed. Raise ValueError if the rate is too low."""
        self._skew.drift(time.monotonic_ns(), rate)
        self._rearm()

    def reset(self) -> None:
        """Heal all clock faults, restoring the correct wall-clock time and speed."""
        self._skew.reset(time.monotonic_ns())
        self._rearm()

    # -- timers ------------------------------------------------------------------------------

    def _rearm(self) -> None:
        for timer in self._timers:
            if timer.handle is not None:
                timer.handle.cancel()
            self._arm(timer)

    def _arm(self, timer: _Timer) -> None:
        delay_ns = self._skew.base_deadline(timer.when_ns) - time.monotonic_ns()
        if delay_ns <= 0:
            timer.handle = self._loop.call_soon(self._fire, timer)
        else:
            timer.handle = self._loop.call_later(delay_ns / 1e9, self._fire, timer)

    def _fire(self, timer: _Timer) -> None:
        # The loop's clock is a float, so a timer can fire slightly early.
        if self.monotonic_ns() < timer.when_ns:
            self._arm(timer)
            return
        self._timers.discard(timer)
        self._guard(timer.callback)

    def forget(self, timer: _Timer) -> None:
        if timer.handle is not None:
            timer.handle.cancel()
        self._timers.discard(timer)


class RealPacer:
    """A :class:`splitbrain.env.Pacer` for clients that run in real time."""

    def monotonic_ns(self) -> int:
        """Return the machine's monotonic time."""
        return time.monotonic_ns()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class _Timer:
    """A pending ``call_at``."""

    __slots__ = ("callback", "clock", "handle", "when_ns")

    def __init__(self, clock: RealClock, when_ns: int, callback: Callable[[], None]) -> None:
        self.clock = clock
        self.when_ns = when_ns
        self.callback = callback
        self.handle: asyncio.Handle | None = None

    def cancel(self) -> None:
        """Cancel the callback. This does nothing if it has already run or been canceled."""
        self.clock.forget(self)


EXIT_CRASH = 70
"""The exit code of a node whose callback raised an exception."""


class RealEnv:
    """The :class:`splitbrain.env.Env` of a real process. Create it inside a running event loop.

    Args:
        peers: the names of all nodes, in a fixed order.
        data_dir: the directory for the node's files. It is created if needed.
        seed: the seed for the node's random streams, which differ after each restart.
        power: whether to keep unsynced data in memory (see :mod:`splitbrain.env.real_disk`).
        events: the path of the events file. If empty, events are discarded.

    Raises:
        OSError: a file or directory cannot be created or written.
    """

    def __init__(
        self,
        *,
        node: str,
        peers: tuple[str, ...],
        data_dir: str,
        seed: int = 0,
        power: bool = False,
        events: str = "",
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.node = node
        self.peers = peers
        self.real_clock = RealClock(self._loop, self.guard)
        self.clock: Clock = self.real_clock
        self.random = Random(seed).child("node", node, time.monotonic_ns())
        self.real_disk = RealDisk(data_dir, self._deliver, power=power)
        self.metered_disk = MeteredDisk(self.real_disk, self.clock.monotonic_ns)
        self.disk: Disk = self.metered_disk
        self.transport: Transport = _NullTransport()
        self.shell: Shell | None = None
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        self._events = os.open(events, flags, 0o644) if events else None

    def attach(self, shell: Shell) -> None:
        """Deliver messages to ``shell`` from now on."""
        self.shell = shell

    def receive(self, sender: str, message: Any) -> None:
        """Deliver a message to the node. Messages that arrive before ``attach`` are dropped."""
        if self.shell is not None:
            shell = self.shell
            self.guard(lambda: shell.on_message(sender, message))

    def guard(self, callback: Callable[[], None]) -> None:
        """Run one of the node's callbacks, and crash the process if it raises."""
        try:
            callback()
        except BaseException as error:  # noqa: BLE001 - any exception crashes the node
            crash(error)

    def event(self, kind: str, /, **fields: Any) -> None:
        """Write one unbuffered JSON line to the events file."""
        if self._events is None:
            return
        header = {"base_monotonic_ns": time.monotonic_ns(), "node": self.node, "kind": kind}
        # A full disk must not crash the node through this write
        with contextlib.suppress(OSError):
            os.write(self._events, msgspec.json.encode(header | fields) + b"\n")

    def log(self, line: str) -> None:
        with contextlib.suppress(OSError):
            print(f"{_time_of_day()} {self.node} {line}", file=sys.stderr, flush=True)  # noqa: T201

    def close(self) -> None:
        """Complete pending disk requests and close the files."""
        self.real_disk.close()
        if self._events is not None:
            os.close(self._events)
            self._events = None

    def _deliver(self, callback: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed, so the node has stopped
            self._loop.call_soon_threadsafe(self.guard, callback)


def _time_of_day() -> str:
    """Return the UTC time of day. Reports use the ``test-start`` event to convert it to test time."""
    return f"{datetime.fromtimestamp(time.time_ns() / 1e9, tz=UTC):%H:%M:%S.%f}"


class _NullTransport:
    """A placeholder that drops all messages until the real transport is set."""

    def send(self, to: str, message: Any) -> None:
        """Drop the message."""


def reuse_large_blocks() -> None:
    """Reduce system calls in a process that reads from many sockets. Call this once.

    asyncio allocates 256 KB for each read. By default, glibc maps and unmaps a block of that size
    every time. After a larger block has been freed once, glibc keeps such blocks for reuse.
    """
    bytearray(1 << 20)


def crash(error: BaseException) -> NoReturn:
    """Print the traceback to stderr and exit with code 70, without any cleanup.

    If the error comes from a fail point, the process instead pauses until it is killed.
    """
    while isinstance(error, NodeHalted):
        os.kill(os.getpid(), signal.SIGSTOP)
        time.sleep(1.0)  # PID 1 in a container cannot stop itself
    with contextlib.suppress(OSError, ValueError):
        print(f"{_time_of_day()} crash: {type(error).__name__}", file=sys.stderr)  # noqa: T201
    traceback.print_exception(error)
    with contextlib.suppress(OSError, ValueError):
        sys.stderr.flush()
        sys.stdout.flush()
    os._exit(EXIT_CRASH)
