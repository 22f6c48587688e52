"""Server sockets for protocols in which a client can upgrade to TLS after the first packets.

asyncio streams buffer everything that has arrived. A client that requests TLS sends its first TLS
message immediately, and that message would be lost in the buffer. The first packets are therefore
read directly from the socket, without reading ahead.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final, TypeAlias

from splitbrain.errors import HostError

ConnectionHandler: TypeAlias = Callable[[socket.socket], Awaitable[None]]
"""Serves one client until it disconnects, and closes the socket."""

_RETRY_S: Final = 0.1


async def exactly(connection: socket.socket, count: int) -> bytes:
    """Read exactly ``count`` bytes from a socket. Raise EOFError if it closes first."""
    data = b""
    while len(data) < count:
        chunk = await asyncio.get_running_loop().sock_recv(connection, count - len(data))
        if not chunk:
            raise EOFError
        data += chunk
    return data


async def streams(
    connection: socket.socket, tls: ssl.SSLContext | None = None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Wrap a socket in streams, performing a TLS handshake first if ``tls`` is given."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    transport, _ = await loop.connect_accepted_socket(lambda: protocol, connection, ssl=tls)
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


@contextlib.asynccontextmanager
async def listening(host: str, port: int, converse: ConnectionHandler) -> AsyncIterator[int]:
    """Serve clients on a port (0: any free port) and yield it. Close all connections on exit.

    Raises:
        HostError: the port is in use, or the address does not belong to this machine.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        server = socket.create_server((host, port), family=family, backlog=100)
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror
        raise HostError(
            f"cannot listen on {host}:{port}: {reason}. Choose another port or address"
        ) from None
    connection_tasks: set[asyncio.Task[None]] = set()

    async def accept() -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection, _ = await loop.sock_accept(server)
            except OSError:  # too many open files
                await asyncio.sleep(_RETRY_S)
                continue
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            task = asyncio.ensure_future(converse(connection))
            connection_tasks.add(task)
            task.add_done_callback(connection_tasks.discard)

    with server:
        server.setblocking(False)
        acceptor = asyncio.create_task(accept())
        try:
            yield server.getsockname()[1]
        finally:
            tasks = (acceptor, *connection_tasks)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
