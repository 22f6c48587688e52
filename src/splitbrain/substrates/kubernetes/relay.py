"""Gives each server in the cluster a port on this machine, which stays when its pod is replaced."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Sequence
from typing import Final

from splitbrain.substrates.kubernetes.helper import FIRST_RESPONSE_S
from splitbrain.substrates.kubernetes.own_pods import OwnPods
from splitbrain.substrates.kubernetes.remote import LEASE_S, PING_S
from splitbrain.substrates.kubernetes.remote.tunnel import Connection, Frame, Tunnel
from splitbrain.substrates.kubernetes.tasks import Tasks
from splitbrain.substrates.real.testbed import HOST, ReservedPort

Target = Callable[[], tuple[Sequence[str], int]]
"""Returns the names to try and the port of a server, for each new connection."""
_RETRY_S: Final = 0.1
_BACKLOG: Final = 1024


async def tunnel_through_pod(pods: OwnPods, tasks: Tasks) -> Tunnel:
    """Start the relay pod, and return the tunnel to it."""
    tunnels: list[Tunnel] = []
    deadline = 0.0

    def on_ping() -> None:
        nonlocal deadline
        deadline = time.monotonic() + LEASE_S

    async def run() -> None:
        nonlocal deadline
        async with pods.session("tunnel") as session:
            tunnel = Tunnel(*session)
            tunnels.append(tunnel)
            deadline = time.monotonic() + FIRST_RESPONSE_S
            serving = asyncio.create_task(tunnel.run(on_ping))
            try:
                while not serving.done() and time.monotonic() < deadline:
                    tunnel.send(Frame.PING)
                    await asyncio.wait([serving], timeout=PING_S)
            finally:
                serving.cancel()
                await asyncio.wait([serving])
        raise pods.lost("the relay pod")

    tasks.start(run())
    await tasks.until(lambda: tunnels and tunnels[0].has_responded.is_set())
    return tunnels[0]


def direct_tunnel(tasks: Tasks) -> Tunnel:
    """Return a tunnel whose other end connects to the servers from this process."""
    near_input, far_input = asyncio.StreamReader(), asyncio.StreamReader()
    near, far = Tunnel(near_input, far_input.feed_data), Tunnel(far_input, near_input.feed_data)
    for tunnel in (near, far):
        tasks.start(tunnel.run(lambda: None))
    return near


class Forward:
    """A local port that leads to one server.

    While the server refuses connections, so does the port. A client can then be certain that its
    request had no effect, which it cannot be after a reset.

    Attributes:
        problem: why the latest connection failed, or "".
    """

    def __init__(self, tunnel: Tunnel, target: Target, tasks: Tasks) -> None:
        self.problem = ""
        self._tunnel = tunnel
        self._target = target
        self._tasks = tasks
        self._port = ReservedPort()
        self._has_listened = asyncio.Event()
        self._has_failed = asyncio.Event()
        tasks.start(self._serve())

    async def address(self) -> tuple[str, int]:
        await self._has_listened.wait()
        return HOST, self._port.number

    async def _serve(self) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.closing(self._port):
            while True:
                address = HOST, self._port.number
                with socket.create_server(address, backlog=_BACKLOG) as listener:
                    listener.setblocking(False)
                    loop.add_reader(listener, self._accept, listener)
                    self._has_listened.set()
                    try:
                        await self._await_refusal()
                    finally:
                        loop.remove_reader(listener)
                while not await self._accepts():  # noqa: ASYNC110 - polls
                    await asyncio.sleep(_RETRY_S)

    async def _await_refusal(self) -> None:
        while True:
            await self._has_failed.wait()
            self._has_failed.clear()
            if not await self._accepts():  # the failure may concern an earlier pod
                return

    async def _accepts(self) -> bool:
        number = next(self._tunnel.numbers)
        self.problem = await self._tunnel.open(number, *self._target())
        self._tunnel.send(Frame.RESET, number)
        return not self.problem

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            client, _ = listener.accept()
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._tasks.start(self._connect(client))

    async def _connect(self, client: socket.socket) -> None:
        connection = Connection(self._tunnel, next(self._tunnel.numbers))
        await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, client)
        self.problem = await self._tunnel.open(connection.number, *self._target())
        if self.problem:
            connection.reset()
            self._has_failed.set()
        else:
            connection.begin()
