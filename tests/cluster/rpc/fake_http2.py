"""A server that receives gRPC requests and never replies to them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

SETTINGS, SETTINGS_ACK = b"\0\0\0\x04\0\0\0\0\0", b"\0\0\0\x04\x01\0\0\0\0"
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA = 0


class FakeHttp2:
    """Implements just enough HTTP/2 to receive a request, then passes the connection to ``then``.

    Without ``then``, it aborts each connection immediately. It keeps no references to closed
    connections.
    """

    def __init__(self, then: Callable[[asyncio.Transport], Any] | None = None) -> None:
        self.then = then
        self.requests = 0
        self.open: set[asyncio.Transport] = set()
        self._server: asyncio.Server | None = None
        self.address = ""

    async def start(self) -> FakeHttp2:
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: _Connection(self), "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def close(self) -> None:
        assert self._server is not None
        self._server.close()
        await asyncio.sleep(0.01)  # wait for connections that were just accepted
        for transport in tuple(self.open):
            transport.abort()
        await asyncio.sleep(0.01)


def cut(transport: asyncio.Transport) -> None:
    """Abort the connection with a reset."""
    transport.abort()


class _Connection(asyncio.Protocol):
    def __init__(self, server: FakeHttp2) -> None:
        self._server = server
        self._transport: Any = None
        self._has_preface = False
        self._data = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._server.open.add(self._transport)
        if self._server.then is None:
            self._transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._server.open.discard(self._transport)

    def data_received(self, data: bytes) -> None:
        self._data += data
        if not self._has_preface and len(self._data) >= len(PREFACE):
            assert self._data.startswith(PREFACE)
            self._data = self._data.removeprefix(PREFACE)
            self._has_preface = True
            self._transport.write(SETTINGS + SETTINGS_ACK)
        while self._has_preface and len(self._data) >= 9:
            end = 9 + int.from_bytes(self._data[:3])
            if len(self._data) < end:
                break
            kind, self._data = self._data[3], self._data[end:]
            if kind == DATA and self._server.then is not None:  # requests have arrived
                self._server.requests += 1
                self._server.then(self._transport)
