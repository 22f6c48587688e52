"""Finds the local socket that receives what is sent to an IP address, in the tables of ``/proc``."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Collection, Iterator

_LISTEN = "0A"
_ADDRESS, _STATE, _INODE = 1, 3, 9
"""Columns of the tables."""
_ANY_V4, _ANY_V6 = "0.0.0.0", "::"  # noqa: S104
_MAPPED_PREFIX = bytes(10) + b"\xff\xff"


def host_of(packed: bytes) -> str:
    """Format an IP address. An IPv4 address has the same form in both families.

    >>> host_of(bytes(10) + bytes([255, 255, 127, 0, 0, 1]))
    '127.0.0.1'
    """
    if len(packed) == 16 and not packed.startswith(_MAPPED_PREFIX):
        return socket.inet_ntop(socket.AF_INET6, packed)
    return socket.inet_ntop(socket.AF_INET, packed[-4:])


def destination_of(packed: bytes) -> str:
    """Return the host that a connection to this address reaches."""
    host = host_of(packed)
    return {_ANY_V4: "127.0.0.1", _ANY_V6: "::1"}.get(host, host)


def is_loopback(host: str) -> bool:
    return host.startswith("127.") or host == "::1"


def listeners(protocol: str) -> Iterator[tuple[str, int, int]]:
    """Yield the host, port and inode of the listening ``tcp`` sockets, or of all ``udp`` sockets."""
    for table in (protocol, f"{protocol}6"):
        with contextlib.suppress(FileNotFoundError), open(f"/proc/net/{table}", "rb") as lines:
            next(lines)
            for line in lines:
                fields = line.decode().split()
                if protocol == "tcp" and fields[_STATE] != _LISTEN:
                    break  # the listeners come first, and the rest of the table is expensive
                words, _, port = fields[_ADDRESS].partition(":")
                numbers = struct.unpack(f">{len(words) // 8}I", bytes.fromhex(words))
                host = host_of(struct.pack(f"={len(numbers)}I", *numbers))
                yield host, int(port, 16), int(fields[_INODE])


def _unix_sockets() -> Iterator[tuple[int, str]]:
    """Yield the inode of each Unix socket that has a name, with its path or ``@NAME``."""
    with open("/proc/net/unix", "rb") as lines:
        next(lines)
        for line in lines:
            inode, *names = line.rstrip(b"\n").split(maxsplit=7)[6:] or [b""]
            if inode.isdigit() and names:
                yield int(inode), os.fsdecode(names[0])


def unix_names(inodes: Collection[int]) -> Iterator[str]:
    """Yield the real path, or ``@NAME``, of each of these sockets that is a bound Unix socket."""
    for inode, name in _unix_sockets():
        if inode in inodes:
            yield name if name.startswith("@") else os.path.realpath(name)


def unix_paths() -> Iterator[str]:
    """Yield the absolute paths to which Unix sockets were bound."""
    return (name for _, name in _unix_sockets() if name.startswith("/"))


def find_abstract(name: str) -> set[int]:
    """Return the inodes of the socket ``@NAME``, and of the connections that it has accepted."""
    return {inode for inode, own in _unix_sockets() if own == name}


def accepts(bound_host: str, host: str) -> bool:
    """Whether a socket that is bound to the first address receives what is sent to the second."""
    if bound_host == _ANY_V6 or (bound_host == _ANY_V4 and ":" not in host):
        return is_local(host)
    return bound_host == host


def find_listener(protocol: str, host: str, port: int) -> int:
    """Return the inode of the receiving socket, or 0 if this machine has none."""
    inodes = {bound: inode for bound, number, inode in listeners(protocol) if number == port}
    for bound_host in (host, _ANY_V4, _ANY_V6):
        if bound_host in inodes and accepts(bound_host, host):
            return inodes[bound_host]
    return 0


def is_local(host: str) -> bool:
    """Whether an IP address is this machine's own. The kernel then also uses it as the source."""
    if is_loopback(host):
        return True
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 1))  # sends nothing
            return bool(probe.getsockname()[0] == host)
    except OSError:
        return False
