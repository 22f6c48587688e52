"""The environment of a real node process: asyncio, real files, and real clocks with faults.

    env = RealEnv(node="n1", peers=("n1", "n2"), data_dir="/run/n1", seed=7)
    env.transport = transport            # carries messages; it was made with env.receive
    env.attach(shell)                    # the shell was built with env
    shell.start()

Every callback of the node runs through :meth:`RealEnv.guard`, on one event loop.  So callbacks never
overlap, and an exception that leaves one ends the process at once: its traceback goes to stderr and
the exit code is 70.  Nothing is cleaned up then, as after any other crash.

Each event of the node (:meth:`RealEnv.event`) is one JSON line in a file, written at once:

    {"base_monotonic_ns": 81234, "node": "n1", "kind": "leader", "term": 3}

``base_monotonic_ns`` is the machine's CLOCK_MONOTONIC, without clock faults, so that the events of all
nodes on a machine have comparable times.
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
"""Runs a callback of the node; any exception ends the node."""


class RealClock:
    """The machine's clocks, with the faults that were set through the control socket.

    Callbacks run on ``loop``, through ``guard``.  Each timer is armed for the true time at which the
    node's own clock, which may drift, will reach its deadline; when the rate changes, it is armed
    again.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, guard: _Guard) -> None:
        self._loop = loop
        self._guard = guard
        self._skew = SkewedClock()
        self._timers: set[_Timer] = set()

    def monotonic_ns(self) -> int:
        """The machine's monotonic clock, with this node's drift."""
        return self._skew.monotonic_ns(time.monotonic_ns())

    def wall_ns(self) -> int:
        """The machine's wall clock, with this node's offset, strobe and drift."""
        return self._skew.wall_ns(time.monotonic_ns(), time.time_ns())

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> _Timer:
        """Run ``callback`` on the loop once this node's monotonic clock shows ``when_ns``."""
        timer = _Timer(self, when_ns, callback)
        self._timers.add(timer)
        self._arm(timer)
        return timer

    # -- faults ------------------------------------------------------------------------------

    def jump(self, delta_ns: int) -> None:
        """Add ``delta_ns`` to the wall clock, once."""
        self._skew.jump(delta_ns)

    def strobe(self, delta_ns: int, period_ns: int) -> None:
        """Let the wall clock flip by ``delta_ns`` and back each period."""
        self._skew.strobe(time.monotonic_ns(), delta_ns, period_ns)

    def drift(self, rate: float) -> None:
        """Let both clocks run at (1 + rate) times the true speed; ValueError if ``rate`` is too low."""
        self._skew.drift(time.monotonic_ns(), rate)
        self._rearm()

    def reset(self) -> None:
        """End all faults: correct the wall clock and the speed."""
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
        # The loop's clock is a float, and a little early.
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
    """The time of a client in its own process; implements :class:`splitbrain.env.Pacer`."""

    def monotonic_ns(self) -> int:
        """The machine's monotonic clock."""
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
        """Cancel the callback; has no effect if it has run or was cancelled before."""
        self.clock.forget(self)


EXIT_CRASH = 70
"""Exit code of a node whose callback raised."""


class RealEnv:
    """Implements :class:`splitbrain.env.Env`.  It must be made inside a running event loop.

    Args:
        peers: names of all nodes, in one fixed order.
        data_dir: directory of the node's files; created if it is missing.
        seed: for the node's random streams, which differ after each restart.
        power: keep un-fsynced bytes in the process (:mod:`splitbrain.env.real_disk`).
        events: path of the events file; empty: events are dropped.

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
        """Deliver a message to the node; messages before ``attach`` are lost."""
        if self.shell is not None:
            shell = self.shell
            self.guard(lambda: shell.on_message(sender, message))

    def guard(self, callback: Callable[[], None]) -> None:
        """Run a callback of the node; an exception ends the process."""
        try:
            callback()
        except BaseException as error:  # noqa: BLE001 - whatever it is, the node is dead
            crash(error)

    def event(self, kind: str, /, **fields: Any) -> None:
        """Write one JSON line to the events file, at once."""
        if self._events is None:
            return
        header = {"base_monotonic_ns": time.monotonic_ns(), "node": self.node, "kind": kind}
        with contextlib.suppress(OSError):  # a full disk must not end the node here
            os.write(self._events, msgspec.json.encode(header | fields) + b"\n")

    def log(self, line: str) -> None:
        with contextlib.suppress(OSError):
            print(f"{_time_of_day()} {self.node} {line}", file=sys.stderr, flush=True)  # noqa: T201

    def close(self) -> None:
        """Finish the disk's work and close the files."""
        self.real_disk.close()
        if self._events is not None:
            os.close(self._events)
            self._events = None

    def _deliver(self, callback: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has ended, and the node with it
            self._loop.call_soon_threadsafe(self.guard, callback)


def _time_of_day() -> str:
    """The machine's time, in UTC; reports align it with the test's by the event ``test-start``."""
    return f"{datetime.fromtimestamp(time.time_ns() / 1e9, tz=UTC):%H:%M:%S.%f}"


class _NullTransport:
    """Drops all messages, until the transport is set."""

    def send(self, to: str, message: Any) -> None:
        """Drop the message."""


def reuse_large_blocks() -> None:
    """Save kernel work in a process that reads many sockets; call it once.

    asyncio allocates 256 KB for each read.  At first glibc gets such blocks from the kernel and returns
    them each time.  Once a larger block was freed, it keeps them for the next read.
    """
    bytearray(1 << 20)


def crash(error: BaseException) -> NoReturn:
    """End the process as a crash: traceback on stderr, exit code 70, no cleanup.

    At a fail point the process stops instead, until it is killed.
    """
    while isinstance(error, NodeHalted):
        os.kill(os.getpid(), signal.SIGSTOP)
        time.sleep(1.0)  # the first process of a container cannot stop itself
    with contextlib.suppress(OSError, ValueError):
        print(f"{_time_of_day()} crash: {type(error).__name__}", file=sys.stderr)  # noqa: T201
    traceback.print_exception(error)
    with contextlib.suppress(OSError, ValueError):
        sys.stderr.flush()
        sys.stdout.flush()
    os._exit(EXIT_CRASH)
