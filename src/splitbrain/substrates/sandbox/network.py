"""Decides about each held call that names a destination, before it has sent anything.

A call proceeds if its receiver is a socket that the sandbox has bound itself, a resolver, a service
of the C library, or on an allowed link. All else fails with "Connection refused".

Connecting a UDP socket sends nothing, and programs do it to find their own address. Such a socket
is therefore replaced with one that leads to a *sink*, and only a datagram there is a refusal.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import re
import selectors
import socket
import stat
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatchcase
from typing import Final, Protocol

from splitbrain.substrates.sandbox.messages import CLIENT, OWN, SETUP, Event, Permissions
from splitbrain.substrates.sandbox.paths import resolve
from splitbrain.substrates.sandbox.resumption import fields_of
from splitbrain.substrates.sandbox.seccomp import HeldCall
from splitbrain.substrates.sockets import listeners

CALLS: Final = ("bind", "listen", "connect", "sendto", "sendmsg", "sendmmsg")
_MESSAGE: Final = struct.Struct("PI52x")
"""The address and its length in ``struct mmsghdr``, which begins with a ``struct msghdr``."""
_MESSAGE_NAME: Final = struct.Struct("PI")
_MESSAGES_MAX, _ADDRESS_BYTES_MAX, _SINKS_MAX = 1024, 128, 256
_DNS_PORT: Final = 53
_LOOPBACK: Final = "127.0.0.1"
_MAPPED: Final = "::ffff:"
_UNIX: Final = "over a Unix socket"
_UDP: Final = "over UDP"

Address = tuple[str, int]


class Surroundings(Protocol):
    def identify(self, thread: int) -> tuple[str, str]:
        """Return the ``caller`` and the ``program`` of an ``Event``."""

    def node_of(self, thread: int) -> str:
        """Return the name of a program's node, or ``client`` for the test."""

    def is_own_file(self, path: str) -> bool:
        """Return whether only the sandbox can have created a file."""

    def decide_creation(self, thread: int, path: str) -> int | None:
        """Return an error number if the file of a socket must not be created."""

    def record(self, event: Event) -> None: ...


def address_text(host: str, port: int | str) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class Network:
    """The decisions for one sandbox.

    Args:
        system_sockets: the prefixes of the paths at which the C library's services listen.

    Attributes:
        redirections: the address to which each TCP port of this machine leads instead, by the
            result of ``node_of``. A key may also have a host, and is otherwise ``("", PORT)``.
        resolvers: the DNS servers.
        foreign_peer: the address of the latest call, if a reply may come from outside the services.
    """

    def __init__(
        self,
        permissions: Permissions,
        system_sockets: Sequence[str],
        surroundings: Surroundings,
        selector: selectors.BaseSelector,
    ) -> None:
        self._permissions = permissions
        self._system_sockets = tuple(system_sockets)
        self._surroundings = surroundings
        self._selector = selector
        self.redirections: dict[Address, dict[str, Address]] = {}
        self.resolvers = _resolvers()
        self.foreign_peer = ""
        self._owners: dict[int | str, str] = {}
        """The caller that has bound each socket, by its inode and by its path."""
        self._holders: dict[int, str] = {}
        """For each of those inodes, the entry in ``/proc`` of a descriptor that it once had."""
        self._receivers: dict[tuple[str, Address], int] = {}
        self._chosen_ports: dict[int, str] = {}
        self._sinks: dict[Event, socket.socket] = {}

    def decide(self, call: HeldCall) -> int | None:
        """Return the argument for ``call.respond``. Raise OSError if the call cannot be read."""
        self.foreign_peer = ""
        if call.name in ("bind", "listen"):
            return self._decide_binding(call)
        for pointer, address in _addresses(call):
            family = _family(address)
            if family == socket.AF_UNIX:
                error = self._decide_unix(call, address)
            elif family in (socket.AF_INET, socket.AF_INET6):
                error = self._decide_internet(call, pointer, address)
            elif family in (socket.AF_UNSPEC, socket.AF_NETLINK):
                error = None
            else:
                error = self._leave(call, f"an address of family {family}", "over a socket")
            if error is not None:
                return error
        return None

    def _decide_binding(self, call: HeldCall) -> int | None:
        inode = self._claim(call)
        if call.name == "listen":
            if port := self._chosen_ports.pop(inode, ""):
                self._surroundings.record(Event("listen", self._owners[inode], port))
            return None
        for _, address in _addresses(call):
            if _family(address) == socket.AF_UNIX:
                path = _unix_path(call, address)
                if path.startswith("@") or os.path.lexists(_seen_by(call, path)):
                    return None  # it creates no file
                self._owners[path] = self._owners[inode]
                return self._surroundings.decide_creation(call.thread, path)
            if port_number := int.from_bytes(address[2:4], "big"):
                self._chosen_ports[inode] = str(port_number)
        return None

    def _claim(self, call: HeldCall) -> int:
        """Remember that the call's socket belongs to the sandbox, and return its inode."""
        link = _link_of(call)
        inode = os.stat(link).st_ino
        if inode not in self._owners:
            self._owners[inode], _ = self._surroundings.identify(call.thread)
            self._holders[inode] = link
        return inode

    def _decide_unix(self, call: HeldCall, address: bytes) -> int | None:
        path = _unix_path(call, address)
        if path.startswith(self._system_sockets):
            return None
        if path.startswith("@"):
            inodes = listeners.find_abstract(path)
            if not inodes:
                return self._reach_nothing(call, path, _UNIX)
            owner = next((self._owners[each] for each in inodes if each in self._owners), "")
        elif not stat.S_ISSOCK(os.stat(_seen_by(call, path)).st_mode):
            return errno.ECONNREFUSED
        else:
            owner = self._owners.get(path, OWN if self._surroundings.is_own_file(path) else "")
        if not owner:
            return self._leave(call, path, _UNIX)
        self._stay(call, owner, path, _UNIX)
        return None

    def _decide_internet(self, call: HeldCall, pointer: int, address: bytes) -> int | None:
        # The offsets are those of struct sockaddr_in and struct sockaddr_in6.
        family, port = _family(address), int.from_bytes(address[2:4], "big")
        host = listeners.destination_of(
            address[4:8] if family == socket.AF_INET else address[8:24]
        )
        is_tcp = b"TCP" in os.getxattr(_link_of(call), "system.sockprotoname")
        if port == _DNS_PORT and host in self.resolvers:
            self.foreign_peer = address_text(host, port)
            return None
        if is_tcp and (target := self._redirection(call, host, port)):
            call.write(pointer, _packed(family, target))
            return None
        if not is_tcp:
            self._claim(call)  # the kernel gives it a port, to which a reply may be sent
        text, route = address_text(host, port), "over TCP" if is_tcp else _UDP
        inode = self._receiver("tcp" if is_tcp else "udp", (host, port))
        if inode in self._owners:
            self._stay(call, self._owners[inode], text, route)
            return None
        if not inode and listeners.is_loopback(host) and not is_tcp:
            return None
        if not inode and is_tcp and listeners.is_local(host) and not self._allows(call, text):
            return self._reach_nothing(call, text, route)
        if call.name == "connect" and not is_tcp and not self._allows(call, text):
            return self._connect_to_sink(call, family, text)
        return self._leave(call, text, route)

    def _redirection(self, call: HeldCall, host: str, port: int) -> Address | None:
        targets = self.redirections.get((host, port)) or self.redirections.get(("", port))
        if targets is None or not listeners.is_local(host):
            return None
        return targets.get(self._surroundings.node_of(call.thread))

    def _receiver(self, protocol: str, address: Address) -> int:
        """The kernel's table is expensive, and needed only until it has shown an open own socket."""
        inode = self._receivers.get((protocol, address), 0)
        with contextlib.suppress(OSError, KeyError):
            if os.stat(self._holders[inode]).st_ino == inode:
                return inode
        inode = listeners.find_listener(protocol, *address)
        if inode in self._holders:
            self._receivers[protocol, address] = inode
        return inode

    def _stay(self, call: HeldCall, owner: str, address: str, route: str) -> None:
        if owner == OWN:
            return
        if owner == CLIENT and route != _UDP:
            self.foreign_peer = address
        caller, program = self._surroundings.identify(call.thread)
        if caller not in (owner, OWN):
            inode = os.stat(_link_of(call)).st_ino
            event = Event("direct", caller, address, route, program, owner, inode)
            self._surroundings.record(event)

    def _allows(self, call: HeldCall, address: str) -> bool:
        caller, _ = self._surroundings.identify(call.thread)
        if caller == OWN:
            return self._permissions.has_containers
        link = f"{caller.removesuffix(SETUP)}->{address}"
        return any(fnmatchcase(link, pattern) for pattern in self._permissions.links)

    def _leave(self, call: HeldCall, address: str, route: str) -> int | None:
        caller, program = self._surroundings.identify(call.thread)
        if not self._allows(call, address):
            self._surroundings.record(Event("refused", caller, address, route, program))
            return errno.ECONNREFUSED
        if route != _UDP:
            self.foreign_peer = address
        if caller != OWN:
            self._surroundings.record(Event("allowed", caller, address, route, program))
        return None

    def _reach_nothing(self, call: HeldCall, address: str, route: str) -> int:
        """The kernel does not get the call, because a rule of its firewall could forward it."""
        caller, program = self._surroundings.identify(call.thread)
        self._surroundings.record(Event("nowhere", caller, address, route, program))
        return errno.ECONNREFUSED

    def _connect_to_sink(self, call: HeldCall, family: int, address: str) -> int:
        caller, program = self._surroundings.identify(call.thread)
        event = Event("refused", caller, address, _UDP, program)
        if event not in self._sinks:
            if len(self._sinks) >= _SINKS_MAX:
                self._surroundings.record(event)
                return errno.ECONNREFUSED
            sink = self._sinks[event] = socket.socket(type=socket.SOCK_DGRAM)
            sink.bind((_LOOPBACK, 0))
            sink.setblocking(False)
            on_datagram: Callable[[], None] = functools.partial(self._drain, event)
            self._selector.register(sink, selectors.EVENT_READ, on_datagram)
        _, port = self._sinks[event].getsockname()
        number = call.arguments[0] & 0xFFFFFFFF
        flags = int(fields_of(f"/proc/{call.thread}/fdinfo/{number}")["flags"], 8)
        with socket.socket(family, socket.SOCK_DGRAM) as substitute:
            substitute.setblocking(not flags & os.O_NONBLOCK)
            host = _LOOPBACK if family == socket.AF_INET else _MAPPED + _LOOPBACK
            substitute.connect((host, port))
            call.replace_descriptor(number, substitute.fileno(), flags & os.O_CLOEXEC)
        return 0

    def _drain(self, event: Event) -> None:
        with contextlib.suppress(BlockingIOError):
            self._sinks[event].recv(1)
            self._surroundings.record(event)


def _addresses(call: HeldCall) -> Iterator[tuple[int, bytes]]:
    """Yield the pointer to each socket address among the arguments, and its contents."""
    arguments = call.arguments
    if call.name in ("bind", "connect"):  # (fd, address, length)
        locations = {(arguments[1], arguments[2])}
    elif call.name == "sendto":  # (fd, data, size, flags, address, length)
        locations = {(arguments[4], arguments[5])}
    elif call.name == "sendmsg":  # (fd, message, flags)
        locations = {_MESSAGE_NAME.unpack(call.read(arguments[1], _MESSAGE_NAME.size))}
    else:  # sendmmsg(fd, messages, count, flags)
        size = min(arguments[2] & 0xFFFFFFFF, _MESSAGES_MAX) * _MESSAGE.size
        locations = set(_MESSAGE.iter_unpack(call.read(arguments[1], size).ljust(size, b"\0")))
    for pointer, length in locations:
        if pointer and length & 0xFFFFFFFF:
            yield pointer, call.read(pointer, min(length & 0xFFFFFFFF, _ADDRESS_BYTES_MAX))


def _family(address: bytes) -> int:
    return int.from_bytes(address[:2], sys.byteorder)


def _packed(family: int, address: Address) -> bytes:
    """Return the beginning of a socket address that leads to an IPv4 host."""
    host, port = address
    start = struct.pack("H", family) + port.to_bytes(2, "big")
    if family == socket.AF_INET:
        return start + socket.inet_aton(host)
    return start + bytes(4) + socket.inet_pton(family, _MAPPED + host)


def _link_of(call: HeldCall) -> str:
    return f"/proc/{call.thread}/fd/{call.arguments[0] & 0xFFFFFFFF}"


def _seen_by(call: HeldCall, path: str) -> str:
    return f"/proc/{call.thread}/root/{path}"


def _unix_path(call: HeldCall, address: bytes) -> str:
    """Return the real path of a Unix socket, or ``@NAME`` if it is abstract."""
    name = address[2:]
    if not name or name.startswith(b"\0"):
        return "@" + os.fsdecode(name[1:].replace(b"\0", b"@"))
    return resolve(call.thread, os.fsdecode(name.partition(b"\0")[0]))


def _resolvers() -> list[str]:
    with contextlib.suppress(OSError), open("/etc/resolv.conf", "rb") as settings:
        if servers := re.findall(rb"(?m)^nameserver\s+([^\s%]+)", settings.read()):
            return list(map(os.fsdecode, servers))
    return [_LOOPBACK]
