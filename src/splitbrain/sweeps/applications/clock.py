"""The clock that an application shares with its test, and that can skip idle time.

Once it has started, this process also reads that clock. ``real_time_s`` measures the sweep itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import time
from typing import Final

from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.sandbox.messages import SKIP, ClockUsage

_WALL_OFFSET_MAX_S: Final = 60.0


def real_time_s() -> float:
    """Return a monotonic time that is never skipped, in steps of 10 ms."""
    return os.times().elapsed


class SharedClock:
    """Its methods run on the sweep's event loop, unless the clock has not started.

    Args:
        obstacle: why the application cannot have such a clock, or "".
    """

    def __init__(self, obstacle: str = "") -> None:
        self._obstacle = obstacle
        self._connection: socket.socket | None = None
        self._interruption = asyncio.Event()
        self._rewound_s = 0.0

    @property
    def _sandbox(self) -> inside.Sandbox:
        sandbox = inside.current()
        assert isinstance(sandbox, inside.Sandbox)
        return sandbox

    def rule_out(self, reason: str) -> None:
        """Call this before a process is launched without the clock."""
        self._obstacle = self._obstacle or reason

    @property
    def obstacle(self) -> str:
        """Why idle time cannot be skipped, or ""."""
        if self._obstacle or self.is_started:
            return self._obstacle
        if not inside.current().is_confined:
            return "that requires the sandbox"
        return self._sandbox.clock_obstacle()

    @property
    def is_started(self) -> bool:
        return self._connection is not None

    def start(self, proxy: int) -> None:
        """Add this process and the proxy, given its ID. From then on, every process must be traced."""
        if self.is_started or self.obstacle:
            return
        connection, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with other_end:
            self._obstacle = self._sandbox.start_clock(proxy, other_end)
        self._connection = connection
        asyncio.get_running_loop().add_reader(connection, self._receive, connection)

    def _receive(self, connection: socket.socket) -> None:
        """The response only wakes the loop, whose timers are then due."""
        if not connection.recv(1):
            asyncio.get_running_loop().remove_reader(connection)

    async def skip(self, seconds: float, slack_s: float) -> None:
        """Wait that long, or until ``hold``. Only one task may do so at a time.

        Args:
            slack_s: how late the ticks of Redis may be.
        """
        assert self._connection is not None
        until_s = time.monotonic() + seconds
        self._interruption.clear()
        self._connection.send(SKIP.pack(round(until_s * 1e9) + 1000, round(slack_s * 1e9)))
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(until_s):
                    await self._interruption.wait()
        finally:
            if time.monotonic() < until_s:
                self.hold()

    def hold(self) -> None:
        """End the current skip. Nothing is skipped once this has returned."""
        if self._connection is not None:
            self._connection.send(SKIP.pack(0, 0))
            self._interruption.set()

    def usage(self) -> ClockUsage:
        return self._sandbox.clock_usage()

    @property
    def is_far_ahead(self) -> bool:
        """Whether the wall clock has left the time at which the servers were set up."""
        return self.is_started and self.usage().skipped_s > self._rewound_s + _WALL_OFFSET_MAX_S

    def rewind(self) -> None:
        """Set the wall clock to the real time."""
        self._sandbox.rewind_clock()
        self._rewound_s = self.usage().skipped_s

    def close(self) -> None:
        if self._connection is not None:
            asyncio.get_running_loop().remove_reader(self._connection)
            self._connection.close()
