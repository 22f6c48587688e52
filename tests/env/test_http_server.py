"""The HTTP servers set TCP_NODELAY, so that responses do not wait for delayed ACKs."""

from __future__ import annotations

import socket

from splitbrain.cluster.edge import server as edge
from splitbrain.results.serve import server


def test_accepted_connections_have_nodelay() -> None:
    with edge._listen(0) as edge_listener, server._listen("127.0.0.1", 0) as serve_listener:
        for listener in (edge_listener, serve_listener):
            with (
                socket.create_connection(listener.getsockname()),
                listener.accept()[0] as accepted,
            ):
                assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
