"""Reads the sockets of a container from /proc, given one of its processes."""

from __future__ import annotations

import ipaddress
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_LISTEN: Final = "0A"
_DATAGRAM: Final = "0002"
_UNCONNECTED: Final = "01"


def listening_ports(pid: int) -> set[int]:
    """Return the TCP ports at which other containers can connect."""
    return {
        port
        for (host, port), _, state in _tcp_sockets(pid)
        if state == _LISTEN and not ipaddress.ip_address(host).is_loopback
    }


def unix_sockets(pid: int) -> tuple[set[str], set[str]]:
    """Return the paths at which the container has bound sockets, and others that it is connected to.

    The kernel lists the accepting end of a connection in the client's network namespace.
    """
    bound, accepted = set[str](), set[str]()
    for line in _lines(pid, "unix")[1:]:
        fields = line.split(maxsplit=7)
        if len(fields) < 8:  # it has no path
            continue
        *_, kind, state, _inode, path = fields
        if path.startswith("@"):  # an abstract address
            continue
        if kind == _DATAGRAM or state == _UNCONNECTED:
            bound.add(path)
        else:
            accepted.add(path)
    return bound, accepted - bound


def _tcp_sockets(pid: int) -> Iterator[tuple[tuple[str, int], tuple[str, int], str]]:
    for line in (*_lines(pid, "tcp")[1:], *_lines(pid, "tcp6")[1:]):
        _, local, remote, state, *_ = line.split()
        yield _endpoint(local), _endpoint(remote), state


def _endpoint(text: str) -> tuple[str, int]:
    host, _, port = text.partition(":")
    words = [int(host[start : start + 8], 16) for start in range(0, len(host), 8)]
    address = ipaddress.ip_address(struct.pack(f"={len(words)}I", *words))
    return str(getattr(address, "ipv4_mapped", None) or address), int(port, 16)


def _lines(pid: int, table: str) -> list[str]:
    try:
        return Path(f"/proc/{pid}/net/{table}").read_text("utf-8", "replace").splitlines()
    except OSError:
        return []
