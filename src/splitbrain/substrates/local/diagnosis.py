"""Finds the likely reason why nodes cannot reach each other through the proxies of ``local``.

A system that does not work may simply be broken, so a cause is named only if the proxies' counters
or the nodes' sockets point to it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable
from pathlib import Path

import msgspec

from splitbrain.substrates.tools.procfs import socket_inodes

_CLOSED_PER_LINK_MIN = 3
"""With this many closed connections per used link, the nodes are probably rejecting each other."""
_SAME_ADDRESSES = (
    "If all nodes must use the same address for a given peer, set Server(same_addresses=True) in "
    "the system's class, and use --on netns for partitions"
)


class Traffic(msgspec.Struct, frozen=True, kw_only=True):
    """What the nodes did with the addresses of their peers.

    Attributes:
        udp_nodes: the nodes that have bound a UDP socket to one of their assigned ports.
        used_links: the number of links between nodes that carried any of the nodes' bytes.
        closed_connections: the number of connections through the proxies that have been closed.
        is_disturbed: whether faults or exits can explain closed connections and missing traffic.
    """

    udp_nodes: tuple[str, ...]
    used_links: int
    closed_connections: int
    is_disturbed: bool


def likely_cause(traffic: Traffic) -> str:
    """Return the cause, its evidence and a remedy in one line, or "" if nothing is suspicious.

    >>> likely_cause(Traffic(udp_nodes=(), used_links=6, closed_connections=2, is_disturbed=False))
    ''
    """
    closed = traffic.closed_connections
    if traffic.udp_nodes:
        return (
            "the nodes may be unable to reach each other, because they listen for UDP "
            f"({', '.join(traffic.udp_nodes)}) and the proxies of --on local carry only TCP. "
            "Use --on netns or --on docker"
        )
    if not traffic.used_links and closed and not traffic.is_disturbed:
        return (
            f"the nodes opened {closed} connections to each other, but no bytes were delivered. "
            "Check that each node listens at its node.address and node.ports"
        )
    if not traffic.used_links:
        return (
            "no bytes crossed any link between the nodes, so they may not be using the "
            f"addresses in links. {_SAME_ADDRESSES}"
        )
    if closed >= _CLOSED_PER_LINK_MIN * traffic.used_links and not traffic.is_disturbed:
        return (
            f"the nodes closed {closed} connections to each other without any fault, so they may "
            f"be rejecting the proxy addresses that --on local gives them. {_SAME_ADDRESSES}"
        )
    return ""


def listens_for_udp(pids: Iterable[int], ports: Collection[int]) -> bool:
    """Return whether one of these processes has bound a UDP socket to one of these ports."""
    inodes = set()
    for table in ("udp", "udp6"):
        with contextlib.suppress(OSError):
            rows = Path("/proc/net", table).read_text(encoding="ascii").splitlines()[1:]
            for fields in map(str.split, rows):
                if int(fields[1].rpartition(":")[2], 16) in ports:
                    inodes.add(int(fields[9]))
    return bool(inodes) and any(inodes & socket_inodes(pid) for pid in pids)
