"""Reads the sockets of a container from /proc, given one of its processes."""

from __future__ import annotations

import ipaddress
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_LISTEN: Final = "0A"


def listening_ports(pid: int) -> set[int]:
    """Return the TCP ports at which other containers can connect."""
    return {
        port
        for (host, port), _, state in _tcp_sockets(pid)
        if state == _LISTEN and not ipaddress.ip_address(host).is_loopback
    }


def called_hosts(pid: int) -> set[str]:
    """Return the IP addresses to which the container has connected, now or within a minute."""
    sockets = list(_tcp_sockets(pid))
    served = {port for (_, port), _, state in sockets if state == _LISTEN}
    return {host for (_, port), (host, _), _ in sockets if port not in served}


def undelivered_datagrams(pid: int) -> int:
    """Return how many UDP datagrams have arrived at closed ports."""
    rows = [line.split() for line in _lines(pid, "snmp") if line.startswith("Udp:")]
    return int(rows[1][rows[0].index("NoPorts")]) if rows else 0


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
        return Path(f"/proc/{pid}/net/{table}").read_text(encoding="ascii").splitlines()
    except OSError:
        return []
