"""Accepts the connections that the firewall of another network namespace has redirected."""

from __future__ import annotations

import socket
import struct
from typing import Final

from splitbrain.substrates.proxy import Redirection

_SO_ORIGINAL_DST: Final = 80


def bound_socket(redirection: Redirection) -> socket.socket:
    """Return a socket in that namespace, bound to the port at which the connections arrive."""
    with socket.socket(socket.AF_UNIX) as handover:
        handover.settimeout(5.0)
        handover.connect(redirection.sockets)
        _, (descriptor,), _, _ = socket.recv_fds(handover, 1, 1)
    result = socket.socket(fileno=descriptor)
    result.bind(("", redirection.port))
    return result


def original_port(accepted: socket.socket) -> int:
    """Return the port to which the client has connected."""
    address = accepted.getsockopt(socket.SOL_IP, _SO_ORIGINAL_DST, 16)
    (port,) = struct.unpack_from("!2xH", address)  # in struct sockaddr_in, after the family
    return int(port)
