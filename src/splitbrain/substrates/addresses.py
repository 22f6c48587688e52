"""Node addresses, and IP address allocation for nodes that share a bridge."""

from __future__ import annotations

import errno
import hashlib
import ipaddress
import socket
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from splitbrain.errors import HostError

PORT = 20160
"""The port that every node listens on when each node has its own IP address."""

_FIRST_HOST = 10
_POOL = ipaddress.IPv4Network("10.128.0.0/9")


def split_address(address: str) -> tuple[str, int]:
    """Split ``host:port`` into host and port.

    >>> split_address("10.0.0.2:20160")
    ('10.0.0.2', 20160)
    """
    host, _, port = address.rpartition(":")
    return host, int(port)


def free_subnets(label: str, used_subnets: Iterable[str]) -> Iterator[str]:
    """Yield /24 subnets that do not overlap any of ``used_subnets``.

    The order depends on the run's label, so runs that start at the same time choose different
    subnets.

    >>> next(free_subnets("r7", ["0.0.0.0/0"])) == next(free_subnets("r7", []))
    True
    """
    used_networks = [
        network for network in map(ipaddress.IPv4Network, used_subnets) if network.prefixlen
    ]
    count = 1 << (24 - _POOL.prefixlen)
    start = int.from_bytes(hashlib.sha256(label.encode()).digest()[:4], "big")
    for offset in range(count):
        base = int(_POOL.network_address) + (start + offset) % count * 256
        subnet = ipaddress.IPv4Network((base, 24))
        if not any(subnet.overlaps(network) for network in used_networks):
            yield str(subnet)


def reserve_subnet(label: str) -> tuple[str, socket.socket]:
    """Return an unused subnet, and a socket that reserves it against other runs until it is closed.

    The routing table shows a subnet only after its interface is up. The socket has an abstract
    name, which belongs to the same network namespace as that table and disappears with the process.

    Raises:
        HostError: all subnets are in use.
    """
    for subnet in free_subnets(label, routes()):
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(f"\0splitbrain-subnet-{subnet}")
        except OSError as error:
            reservation.close()
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            return subnet, reservation
    raise HostError(
        f"cannot choose addresses for the nodes, because this machine has routes for all of "
        f"{_POOL}. Check them with 'ip route', or use --on local"
    )


def gateway_of(subnet: str) -> str:
    """Return the bridge's address, which is also the source address of splitbrain's clients.

    >>> gateway_of("10.130.7.0/24")
    '10.130.7.1'
    """
    return str(ipaddress.IPv4Network(subnet)[1])


def address_of(subnet: str, nodes: Sequence[str], node: str) -> str:
    """Return a node's fixed IP address in the subnet.

    >>> address_of("10.130.7.0/24", ("n1", "n2"), "n2")
    '10.130.7.11'
    """
    return str(ipaddress.IPv4Network(subnet)[_FIRST_HOST + nodes.index(node)])


def additional_ports(address: str, names: Sequence[str]) -> Mapping[str, str]:
    """Return the addresses of a node's additional ports, numbered after its main port.

    >>> additional_ports("10.0.0.2:20160", ("peer",))
    {'peer': '10.0.0.2:20161'}
    """
    ip, port = split_address(address)
    return {name: f"{ip}:{port + offset}" for offset, name in enumerate(names, 1)}


def routes() -> list[str]:
    """Return the subnets in this machine's routing table."""
    try:
        lines = Path("/proc/net/route").read_text(encoding="ascii").splitlines()[1:]
    except OSError:
        return []
    networks = []
    for line in lines:
        _, destination, _, _, _, _, _, mask, *_ = line.split()
        address, bits = (
            int.from_bytes(bytes.fromhex(field), "little") for field in (destination, mask)
        )
        dotted = ".".join(str(byte) for byte in address.to_bytes(4, "big"))
        networks.append(f"{dotted}/{bits.bit_count()}")
    return networks
