"""Reads the metrics of an etcd member."""

from __future__ import annotations

import ssl
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection


def metrics_of(
    address: str, timeout_s: float, tls: ssl.SSLContext | None = None
) -> dict[str, str]:
    """Return the value of each metric. This call blocks."""
    connection = (
        HTTPSConnection(address, timeout=timeout_s, context=tls)
        if tls
        else HTTPConnection(address, timeout=timeout_s)
    )
    with closing(connection):
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode(errors="replace").splitlines()
    return {name: value for name, _, value in (line.partition(" ") for line in lines)}
