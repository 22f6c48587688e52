"""Chooses the ports of the links that recognize calls.

Whatever arrives at such a port counts as a call of the link's caller. The kernel reassigns a port
as soon as its server has exited, while the clients of that server may still be reconnecting. These
links therefore listen above the range from which the kernel assigns ports.
"""

from __future__ import annotations

import contextlib
import random
import socket
from pathlib import Path
from typing import Final

_HOST: Final = "127.0.0.1"
_KERNEL_RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
_PORT_MAX: Final = 65535
_TRIES_MAX: Final = 100


def unassigned_ports() -> range:
    """Return the ports above those that the kernel assigns, by default from 61000."""
    try:
        _, highest = _KERNEL_RANGE.read_text(encoding="ascii").split()
    except OSError:
        return range(0)
    return range(int(highest) + 1, _PORT_MAX + 1)


def listener_for_calls() -> socket.socket:
    """Listen on a loopback port that the kernel never assigns or, if none is free, on any port."""
    ports = unassigned_ports()
    for port in random.SystemRandom().sample(ports, min(len(ports), _TRIES_MAX)):
        with contextlib.suppress(OSError):
            return _listen(port)
    return _listen(0)


def _listen(port: int) -> socket.socket:
    """Without SO_REUSEADDR, this also fails for a port that has recently had connections."""
    # asyncio sets TCP_NODELAY only if the protocol is explicit.
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        listener.bind((_HOST, port))
        listener.listen()
    except OSError:
        listener.close()
        raise
    return listener
