"""Many TCP connections over one byte stream. Both splitbrain and the relay pod run this code.

``kubectl port-forward`` cannot replace it. That command bypasses Services, and exits when a
connection is refused or reset.

Each connection has its own window, so that a paused server delays only its own clients.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import itertools
import json
import socket
import struct
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from splitbrain.substrates.kubernetes.remote import LEASE_S, keeper

_HEADER = struct.Struct("!BQI")
_WINDOW_BYTES = 1 << 20
_CONNECT_S = 3.0
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class Frame(enum.IntEnum):
    PING = 0
    OPEN = 1
    OPENED = 2
    DATA = 3
    ACK = 4
    EOF = 5
    RESET = 6


class Connection(asyncio.Protocol):
    """One end of a connection: a socket, whose data is exchanged with the tunnel's other end."""

    def __init__(self, tunnel: Tunnel, number: int) -> None:
        self._tunnel = tunnel
        self.number = number
        self._transport: Any = None
        self._unacknowledged = self._delivered = 0
        self._is_congested = self._has_sent_eof = self._has_received_eof = False
        self._backlog: list[tuple[Frame, bytes]] | None = []

    def begin(self) -> None:
        """Start sending, because the other end now has its socket."""
        backlog, self._backlog = self._backlog, None
        for frame, payload in backlog or ():
            self._send(frame, payload)

    def _send(self, frame: Frame, payload: bytes = b"") -> None:
        if self._backlog is None:
            self._tunnel.send(frame, self.number, payload)
        else:
            self._backlog.append((frame, payload))

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._tunnel.connections[self.number] = self

    def data_received(self, data: bytes) -> None:
        self._send(Frame.DATA, data)
        self._unacknowledged += len(data)
        if self._unacknowledged >= _WINDOW_BYTES:
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        self._has_sent_eof = True
        self._send(Frame.EOF)
        return not self._has_received_eof

    def connection_lost(self, exc: Exception | None) -> None:
        del self._tunnel.connections[self.number]
        if not (self._has_sent_eof and self._has_received_eof):
            self._send(Frame.RESET)

    def pause_writing(self) -> None:
        self._is_congested = True

    def resume_writing(self) -> None:
        self._is_congested = False
        self._acknowledge()

    def _acknowledge(self) -> None:
        if self._delivered >= _WINDOW_BYTES // 2 and not self._is_congested:
            self._send(Frame.ACK, b"%d" % self._delivered)
            self._delivered = 0

    def receive(self, frame: int, payload: bytes) -> None:
        """Handle a frame from the tunnel's other end."""
        if self._transport.is_closing():
            return
        if frame == Frame.DATA:
            self._transport.write(payload)
            self._delivered += len(payload)
            self._acknowledge()
        elif frame == Frame.ACK:
            self._unacknowledged -= int(payload)
            if not self._has_sent_eof:
                self._transport.resume_reading()
        elif frame == Frame.EOF:
            self._has_received_eof = True
            if self._has_sent_eof:
                self._transport.close()
            else:
                with contextlib.suppress(OSError):
                    self._transport.write_eof()
        elif frame == Frame.RESET:
            self.reset()

    def reset(self) -> None:
        """Close the socket so that its peer cannot take a truncated message for a complete one."""
        if self.number not in self._tunnel.connections:
            return
        with contextlib.suppress(OSError):
            sock = self._transport.get_extra_info("socket")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        self._transport.abort()


class _ServerConnection(Connection):
    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self._send(Frame.OPENED)
        self.begin()


class Tunnel:
    """One end of the byte stream.

    Attributes:
        has_responded: is set once the other end has sent anything.
    """

    def __init__(self, reader: asyncio.StreamReader, write: Callable[[bytes], object]) -> None:
        self.connections: dict[int, Connection] = {}
        self.numbers = itertools.count(1)
        self.has_responded = asyncio.Event()
        self._reader = reader
        self._write = write
        self._is_open = True
        self._turns: Counter[str] = Counter()
        self._openings: dict[int, asyncio.Future[str]] = {}
        self._dials: set[asyncio.Task[None]] = set()

    def send(self, frame: Frame, number: int = 0, payload: bytes = b"") -> None:
        if self._is_open:
            self._write(_HEADER.pack(frame, number, len(payload)) + payload)

    async def open(self, number: int, hosts: Sequence[str], port: int) -> str:
        """Make the other end connect to the first host that exists. Return its error, or ""."""
        if not self._is_open:
            return "the tunnel is closed"
        self._openings[number] = asyncio.get_running_loop().create_future()
        self.send(Frame.OPEN, number, json.dumps([hosts, port]).encode())
        try:
            return await self._openings[number]
        finally:
            del self._openings[number]

    async def run(self, on_ping: Callable[[], None]) -> None:
        """Handle frames until the stream ends, and then reset all connections."""
        try:
            with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                while True:
                    frame, number, size = _HEADER.unpack(
                        await self._reader.readexactly(_HEADER.size)
                    )
                    self.has_responded.set()
                    if frame == Frame.PING:
                        on_ping()
                    else:
                        self._receive(frame, number, await self._reader.readexactly(size))
        finally:
            self._is_open = False
            for dial in self._dials:
                dial.cancel()
            for opening in self._openings.values():
                opening.cancel()
            for connection in list(self.connections.values()):
                connection.reset()

    def _receive(self, frame: int, number: int, payload: bytes) -> None:
        opening = self._openings.get(number)
        if frame == Frame.OPEN:
            dial = asyncio.ensure_future(self._dial(number, *json.loads(payload)))
            self._dials.add(dial)
            dial.add_done_callback(self._dials.discard)
        elif opening is not None and not opening.done():
            opening.set_result(payload.decode())
        elif number in self.connections:
            self.connections[number].receive(frame, payload)

    async def _dial(self, number: int, hosts: Sequence[str], port: int) -> None:
        loop = asyncio.get_running_loop()
        problem = "it has no address"
        for address in await self._addresses(hosts):
            connecting = loop.create_connection(
                lambda: _ServerConnection(self, number), address, port
            )
            try:
                await asyncio.wait_for(connecting, _CONNECT_S)
                return
            except (OSError, asyncio.TimeoutError) as error:  # noqa: UP041 - they differ before 3.11
                problem = str(error) or f"no response within {_CONNECT_S:g} s"
        self.send(Frame.RESET, number, problem.encode())

    async def _addresses(self, hosts: Sequence[str]) -> list[str]:
        """Resolve the first host that exists. Its addresses take turns at coming first.

        The resolver's own order would lead all clients of a headless Service to the same pod.
        """
        for host in hosts:
            with contextlib.suppress(socket.gaierror, UnicodeError):
                records = await asyncio.get_running_loop().getaddrinfo(host, None)
                addresses = sorted({str(record[4][0]) for record in records})
                self._turns[host] += 1
                first = self._turns[host] % len(addresses)
                return addresses[first:] + addresses[:first]
        return []


async def _serve_stdio(session: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    stdout, _ = await loop.connect_write_pipe(asyncio.BaseProtocol, sys.stdout)
    tunnel = Tunnel(reader, stdout.write)
    lease: asyncio.TimerHandle

    def renew_lease() -> None:
        nonlocal lease
        lease.cancel()
        lease = loop.call_later(LEASE_S, serving.cancel)
        tunnel.send(Frame.PING)

    serving = asyncio.ensure_future(tunnel.run(renew_lease))
    lease = loop.call_later(LEASE_S, serving.cancel)
    loop.add_reader(session, serving.cancel)
    await asyncio.wait([serving])


def main() -> None:
    with keeper.join() as session:
        asyncio.run(_serve_stdio(session))
        session.sendall(keeper.CLEAN)
