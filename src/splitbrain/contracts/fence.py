"""Finds the servers outside a test on which its clients depend.

A new client performs an operation behind a fence, which refuses all addresses except the test's. If
it fails, the refused addresses are admitted until it succeeds. The clients of the run itself are
never fenced, so a client that cannot work behind a fence makes only this experiment inconclusive.

``systems.client_program`` applies ``FENCE`` to programs. An audit hook applies it to Python's sockets.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import socket
import sys
import tempfile
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, Protocol

_LOOPBACK: Final = ("127.0.0.1", "::1")
_DNS_PORT: Final = 53
_ROUNDS_MAX: Final = 4


class OwnAddresses(NamedTuple):
    """The addresses of a test's nodes, proxies and services.

    Attributes:
        hosts: the IP addresses at which every port belongs to the test.
        ports: the test's ports on this machine.
    """

    hosts: frozenset[str]
    ports: frozenset[int]

    def includes(self, address: str) -> bool:
        host, _, port = address.rpartition(":")
        return host in self.hosts or (int(port) in self.ports and is_local(host))


class OwnsAddresses(Protocol):
    """A testbed that can distinguish its servers from others. See ``substrate_capabilities``."""

    @abstractmethod
    async def own_addresses(self) -> OwnAddresses:
        """Return the addresses that currently belong to the test."""

    @abstractmethod
    def process_connections(self) -> Mapping[int, str]:
        """Return the destination of each TCP socket on which this process has sent data, by inode."""


class Fence:
    """The destinations that a client may reach.

    Attributes:
        log: the file to which each refused ``host:port`` is appended.
        is_enforced: false once it has ended, or if it could not be applied to a program.
    """

    def __init__(self, hosts: Collection[str], addresses: Collection[str], log: str) -> None:
        self.hosts = sorted(hosts)
        self.addresses = sorted(addresses)
        self.log = log
        self.is_enforced = True

    def refused(self) -> set[str]:
        with open(self.log, encoding="ascii") as log:
            return {line.strip().replace("[", "").replace("]", "") for line in log}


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
    inside = {f"{host}:{port}" for host in _LOOPBACK for port in own.ports}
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
    if client.family not in (socket.AF_INET, socket.AF_INET6):
        return
    name, port, *_ = address
    if client.type != socket.SOCK_STREAM or port == _DNS_PORT:
        return
    for host in ips_of(os.fsdecode(name), client.family)[:1]:
        if host not in fence.hosts and f"{host}:{port}" not in fence.addresses:
            with open(fence.log, "a", encoding="ascii") as log:
                log.write(f"{host}:{port}\n")
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the address is outside the test")
