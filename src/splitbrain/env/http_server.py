"""The settings of every HTTP server that splitbrain runs; needs uvicorn."""

from __future__ import annotations

import socket
from typing import Any

import uvicorn


def listen(address: tuple[str, int], family: int = socket.AF_INET) -> socket.socket:
    """A listening socket whose connections inherit TCP_NODELAY.

    uvicorn writes headers and body separately.  Without the option, the body waits about 40 ms for the
    client's delayed acknowledgement.  asyncio does not set it on sockets from ``socket.create_server``.
    """
    listener = socket.create_server(address, family=family)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def uvicorn_config(application: Any, *, grace_s: int) -> uvicorn.Config:
    """The configuration of a server that logs nothing, and sends no header with its name.

    Args:
        grace_s: how long open requests may take when the server stops.
    """
    return uvicorn.Config(
        application,
        log_level="critical",
        access_log=False,
        lifespan="off",
        ws="none",
        server_header=False,
        timeout_graceful_shutdown=grace_s,
    )
