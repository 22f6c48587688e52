"""Settings shared by all of splitbrain's HTTP servers. This module requires uvicorn."""

from __future__ import annotations

import socket
from typing import Any

import uvicorn


def listen(address: tuple[str, int], family: int = socket.AF_INET) -> socket.socket:
    """Create a listening socket whose connections inherit TCP_NODELAY.

    uvicorn writes the headers and the body separately. Without TCP_NODELAY, the body waits about 40
    ms for the client's delayed ACK. asyncio does not set the option on sockets from
    ``socket.create_server``.
    """
    listener = socket.create_server(address, family=family)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def uvicorn_config(application: Any, *, grace_s: int) -> uvicorn.Config:
    """Return a uvicorn configuration with logging and the ``Server`` header disabled.

    Args:
        grace_s: how long to wait for in-flight requests at shutdown.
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
