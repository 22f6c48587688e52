"""Finds the servers outside a test on which its clients depend.

A new client performs an operation behind a fence, which refuses all addresses except the test's. If
it fails, the refused addresses are admitted until it succeeds. The clients of the run itself are
never fenced, so a client that cannot work behind a fence makes only this experiment inconclusive.

An address is ``host:port``, the absolute path of a Unix socket, or ``@NAME`` for an abstract one.

``systems.client_program`` applies ``FENCE`` to programs. An audit hook applies it to Python's sockets.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import socket
import struct
import sys
import tempfile
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, Protocol

_LOOPBACK: Final = ("127.0.0.1", "::1")
_DNS_PORT: Final = 53
_ROUNDS_MAX: Final = 4
_CREDENTIALS: Final = struct.Struct("i 2I")
SYSTEM_SOCKETS: Final = (
    "/dev/log",
    "/run/avahi-daemon/",
    "/run/nscd/",
    "/run/systemd/journal/",
    "/run/systemd/resolve/",
    "/run/systemd/userdb/",
    "/var/lib/sss/pipes/",
)
"""The services with which the C library looks up names and writes to the system log."""


class OwnAddresses(NamedTuple):
    """The addresses of a test's nodes, proxies and services.

    Attributes:
        hosts: the IP addresses at which every port belongs to the test.
        ports: the test's ports on this machine.
        sockets: the Unix sockets to which the test's processes are known to be bound.
        pids: those processes. They also identify a socket that was renamed, or cannot be inspected.
    """

    hosts: frozenset[str]
    ports: frozenset[int]
    sockets: frozenset[str] = frozenset()
    pids: frozenset[int] = frozenset()

    def includes(self, address: str) -> bool:
        if is_socket(address):
            return _is_among(address, self.sockets) or _listener_of(address) in self.pids
        host, _, port = address.rpartition(":")
        return host in self.hosts or (int(port) in self.ports and is_local(host))


class OwnsAddresses(Protocol):
    """A testbed that can distinguish its servers from others. See ``substrate_capabilities``."""

    @abstractmethod
    async def own_addresses(self) -> OwnAddresses:
        """Return the addresses that currently belong to the test."""

    @abstractmethod
    def process_connections(self) -> Mapping[int, str]:
        """Return the destination of each connection that this process uses, by inode."""


class Fence:
    """The destinations that a client may reach.

    Attributes:
        log: the file to which each refused address is appended.
        is_enforced: false once it has ended, or if it could not be applied to a program.
    """

    def __init__(self, hosts: Collection[str], addresses: Collection[str], log: str) -> None:
        self.hosts = sorted(hosts)
        self.addresses = sorted(addresses)
        self.log = log
        self.is_enforced = True

    def refused(self) -> set[str]:
        with open(self.log, "rb") as log:
            lines = [os.fsdecode(line.removesuffix(b"\n")) for line in log]
        return {
            line if is_socket(line) else line.replace("[", "").replace("]", "")
            for line in lines
        }


FENCE: Final = ContextVar[Fence | None]("fence", default=None)
"""The fence of the clients that the current task opens."""


class Dependence(NamedTuple):
    """The result of the experiment.

    Attributes:
        needed: the addresses outside the test without which the operation fails.
        unneeded: those that the client tried, but did not need.
    """

    needed: frozenset[str]
    unneeded: frozenset[str]


async def outside_dependence(
    own: OwnAddresses, attempt: Callable[[], Awaitable[bool]]
) -> Dependence | None:
    """Return the addresses that a client uses outside the test, or None if that remains unknown.

    Args:
        attempt: opens a client, and returns whether its operation succeeded.
    """
    inside = {f"{host}:{port}" for host in _LOOPBACK for port in own.ports} | own.sockets
    outside: set[str] = set()
    for _ in range(_ROUNDS_MAX):
        with fenced(own.hosts, inside | outside) as fence:
            has_succeeded = await attempt()
            refused = fence.refused()
            if not fence.is_enforced or not (has_succeeded or refused):
                return None
        further = set(filter(own.includes, refused))
        if has_succeeded:
            break
        inside |= further
        if not further:
            outside |= refused
    else:
        return None
    if outside:  # the first failure may have had another cause
        with fenced(own.hosts, inside):
            if not await attempt():
                return Dependence(frozenset(outside), frozenset())
    return Dependence(frozenset(), frozenset(outside | (refused - further)))


@contextlib.contextmanager
def fenced(hosts: Collection[str], addresses: Collection[str]) -> Iterator[Fence]:
    _install_hook()
    with tempfile.NamedTemporaryFile(prefix="splitbrain-refused-") as log:
        fence = Fence(hosts, addresses, log.name)
        token = FENCE.set(fence)
        try:
            yield fence
        finally:
            FENCE.reset(token)
            fence.is_enforced = False  # a driver's background tasks keep their context


def is_socket(address: str) -> bool:
    """Whether an address is that of a Unix socket."""
    return address.startswith(("/", "@"))


def _is_among(address: str, addresses: Collection[str]) -> bool:
    """Whether a Unix socket is a system service or one of these, possibly through another mount."""
    if address in addresses or address.startswith(SYSTEM_SOCKETS):
        return True
    for other in addresses:
        with contextlib.suppress(OSError):
            if other.startswith("/") and os.path.samefile(address, other):
                return True
    return False


def _listener_of(address: str) -> int | None:
    """Return the process that began to listen at a Unix socket."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        probe.connect(address.replace("@", "\0") if address.startswith("@") else address)
        credentials = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        return int(_CREDENTIALS.unpack(credentials)[0])
    return None


def is_local(host: str) -> bool:
    """Whether an IP address is one of this machine's."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError:
        return host in _LOOPBACK
    return True


def ips_of(host: str, family: int = socket.AF_UNSPEC) -> list[str]:
    try:
        entries = socket.getaddrinfo(host.strip("[]"), None, family, socket.SOCK_STREAM)
    except OSError:
        return []
    return [str(entry[4][0]).removeprefix("::ffff:").partition("%")[0] for entry in entries]


@functools.cache
def _install_hook() -> None:
    sys.addaudithook(_refuse_connection)


def _refuse_connection(event: str, arguments: Sequence[Any]) -> None:
    if event != "socket.connect" or not (fence := FENCE.get()) or not fence.is_enforced:
        return
    client, address = arguments
    refused = None
    if client.family in (socket.AF_INET, socket.AF_INET6):
        refused = _outside_port(fence, client, *address[:2])
    elif client.family == socket.AF_UNIX:
        name = address if isinstance(address, str) else os.fsdecode(bytes(address))
        refused = _outside_socket(fence, name)
    if refused:
        with open(fence.log, "ab") as log:
            log.write(os.fsencode(f"{refused}\n"))
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the address is outside the test")


def _outside_socket(fence: Fence, name: str) -> str | None:
    if name.startswith("\0"):
        address = name.replace("\0", "@")
    elif os.path.exists(name):
        address = os.path.realpath(name)
    else:
        return None
    return None if _is_among(address, fence.addresses) else address


def _outside_port(fence: Fence, client: socket.socket, name: str, port: int) -> str | None:
    if client.type != socket.SOCK_STREAM or port == _DNS_PORT:
        return None
    for host in ips_of(os.fsdecode(name), client.family)[:1]:
        if host not in fence.hosts and f"{host}:{port}" not in fence.addresses:
            return f"{host}:{port}"
    return None
