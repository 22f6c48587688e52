"""Reads the metrics of an etcd member."""

from __future__ import annotations

import socket
import ssl
from contextlib import closing
from http.client import HTTPConnection

from splitbrain import split_address


def metrics_of(
    address: str, timeout_s: float, tls: ssl.SSLContext | None = None, via: str = ""
) -> dict[str, str]:
    """Return the value of each metric. This call blocks, and connects to ``via`` if it is given."""
    connection = HTTPConnection(address)
    host, port = split_address(via or address)
    with closing(connection):
        connection.sock = socket.create_connection((host.strip("[]"), port), timeout_s)
        if tls:
            connection.sock = tls.wrap_socket(connection.sock, server_hostname=connection.host)
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode(errors="replace").splitlines()
    return {name: value for name, _, value in (line.partition(" ") for line in lines)}
