"""Probes TCP servers that run no agent, such as the API server of Kubernetes."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from functools import partial

from .endpoint import Respond, SocketAddress
from .loop import Loop


def connect(
    loop: Loop, servers: Iterable[SocketAddress], wait_s: float, respond: Respond
) -> None:
    """Respond with ``connected``, which is true if any server accepts a connection in time."""
    pending: list[socket.socket] = []

    def close(sock: socket.socket) -> None:
        pending.remove(sock)
        loop.unwatch(sock)
        sock.close()

    def finish(*, connected: bool) -> None:
        timer.cancel()
        while pending:
            close(pending[0])
        respond({"connected": connected})

    def on_writable(sock: socket.socket) -> None:
        if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            close(sock)
        else:
            finish(connected=True)

    timer = loop.call_at(loop.now_ns() + int(wait_s * 1e9), partial(finish, connected=False))
    for server in servers:
        sock = socket.socket()
        sock.setblocking(False)
        if sock.connect_ex(server) in (0, errno.EINPROGRESS):
            pending.append(sock)
            loop.watch_writable(sock, partial(on_writable, sock))
        else:
            sock.close()
