"""Runs the nodes of a stack under recorders, and finds the bypasses among their destinations.

Every destination of a program other than the proxy is a bypass, because calls to it get no faults.
The exceptions are its own service, DNS, and the sockets of the C library and of the preloader. A
server's TCP connections count only if they leave the stack. Of a program without a recorder, only
the TCP connections that are open during a ``sample`` are seen.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from splitbrain.campaigns.sweep.applications.application import Bypass
from splitbrain.substrates.real.process import ProcessHost, ProcessInstance
from splitbrain.substrates.real.testbed import HOST
from splitbrain.substrates.sockets import listeners, recorder
from splitbrain.substrates.sockets.diagnostics import open_connections
from splitbrain.substrates.tools.procfs import socket_inodes

OWN_PORT: Final = "at its own port"
OTHER_PORT: Final = "at another port"
_ROUTES: Final = {"tcp": "over TCP", "udp": "over UDP", "unix": "over a Unix socket"}
_DNS_PORTS: Final = (53, 5353)
_PROBED_PORTS: Final = (0, 9)
"""Resolvers connect a UDP socket to these, without sending, to sort the addresses of a name."""
_SYSTEM_SOCKETS: Final = (
    "/dev/log", "/run/systemd/", "/run/nscd/", "/var/run/nscd/", "/run/nslcd/", "/var/lib/sss/",
    "/run/avahi-daemon/", "/run/samba/winbindd/",
)  # fmt: skip
"""The C library uses these to log, and to look up hosts and users."""


class NodePorts(NamedTuple):
    """A node, with the ports that are reserved for it.

    Attributes:
        files: the arguments of ``FileChanges``, if its changes to files are calls.
    """

    service: str
    host: ProcessHost
    ports: Collection[int]
    is_program: bool
    files: Mapping[str, object] | None = None


class SocketRecord(msgspec.Struct, frozen=True):
    """A line from a recorder."""

    kind: str
    protocol: str = ""
    address: str = ""
    port: int = 0
    socket: int = 0
    listener: int = 0
    reason: str = ""

    @classmethod
    def of(cls, protocol: str, host: str, port: int, socket: int = 0) -> SocketRecord:
        """Describe a connection that no recorder has seen."""
        listener = listeners.find_listener(protocol, host, port)
        return cls("connect", protocol, host, port, socket, listener)

    @property
    def is_lookup(self) -> bool:
        """Whether it is for DNS, or for the system's log and name services."""
        if self.protocol == "unix":
            return self.address.startswith(_SYSTEM_SOCKETS)
        return self.port in _DNS_PORTS or (
            self.protocol == "udp" and self.port in _PROBED_PORTS
        )

    @property
    def leads_nowhere(self) -> bool:
        return listeners.is_loopback(self.address) and not self.listener

    @property
    def route(self) -> str:
        return _ROUTES.get(self.protocol, "over a socket")

    def to_outside(self, caller: str) -> Bypass:
        if self.protocol not in ("tcp", "udp"):
            return Bypass(caller, self.address, self.route)
        host = f"[{self.address}]" if ":" in self.address else self.address
        return Bypass(caller, f"{host}:{self.port}", self.route)


class RecordFile:
    """The file to which a recorder appends."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0

    def read(self) -> list[SocketRecord]:
        """Return the distinct records that are new."""
        with self._path.open("rb", buffering=0) as file:
            file.seek(self._position)
            text = file.readall()
        text = text[: text.rfind(b"\n") + 1]  # the last line may be incomplete
        self._position += len(text)
        lines = dict.fromkeys(text.splitlines())
        return [msgspec.json.decode(line, type=SocketRecord) for line in lines]


def _record_launches(
    member: NodePorts,
    proxy_ports: Collection[int],
    untraced: Collection[str],
    without_ptrace: Collection[str],
) -> RecordFile:
    """Make a node start under a recorder, unless its service is among ``untraced`` at that time."""
    path = Path(f"{member.host.paths.control_file}.sockets")
    path.write_bytes(b"")
    launch = member.host.launcher

    async def launch_recorded(argv: Sequence[str], **options: Any) -> ProcessInstance:
        if member.service not in untraced:
            options["command_prefix"] = recorder.command_prefix(
                str(path),
                proxy_ports,
                is_server=not member.is_program,
                files=member.files,
                uses_ptrace=member.service not in without_ptrace,
            )
        return await launch(argv, **options)

    member.host.launcher = launch_recorded
    return RecordFile(path)


class Destinations:
    """It must be created before the nodes start.

    Attributes:
        own_ports: the service of each reserved port.
        gaps: for each service whose records may be incomplete, the reason.
        late: for each service in which the tracer has extended a timeout, the system call.
        unrecorded: the services whose recorder does not work.
        untraced: the services that are to start without a recorder.
        without_ptrace: the services whose recorder is to use only seccomp.
        connections: the nodes' TCP connections that bypass the proxy, by inode and with their
            port.
        opened: by port, how many TCP connections the nodes have opened, other than to the proxy.
    """

    def __init__(self, members: Sequence[NodePorts], proxy_ports: Collection[int]) -> None:
        self.untraced: set[str] = set()
        self.without_ptrace: set[str] = set()
        self._members = members
        self._services = {member.service: member.is_program for member in members}
        self._proxy_ports = proxy_ports
        self._files = [
            _record_launches(each, proxy_ports, self.untraced, self.without_ptrace)
            for each in members
        ]
        self._samples: list[tuple[NodePorts, SocketRecord]] = []
        self._sampled: set[int] = set()
        self._zygotes = {
            os.path.realpath(f"{member.host.paths.control_file}.z") for member in members
        }
        self._owners: dict[int | str, str] = {}
        """The service of each socket, by inode or path."""
        self._listening: set[int] = set()
        self._connecting: dict[int, tuple[NodePorts, int]] = {}
        """The node and the port of each TCP socket that may not have connected yet, by inode."""
        self.own_ports = {port: member.service for member in members for port in member.ports}
        self.gaps: dict[str, str] = {}
        self.late: dict[str, str] = {}
        self.unrecorded: set[str] = set()
        self.connections: dict[int, tuple[int, Bypass]] = {}
        self.opened = Counter[int]()

    def forget_programs(self) -> None:
        """Discard what the programs have done. They must be down."""
        self.read()
        self._listening.clear()
        self._sampled.clear()
        self.connections = {
            inode: (port, bypass)
            for inode, (port, bypass) in self.connections.items()
            if not self._services[bypass.caller]
        }

    @property
    def unobserved(self) -> set[str]:
        """The services that run without a recorder."""
        return self.unrecorded | self.untraced

    def sample(self) -> None:
        """Find the open TCP connections from the nodes without a recorder to the outside."""
        holders = {
            inode: member
            for member in self._members
            if member.service in self.unobserved
            for pid in member.host.pids()
            for inode in socket_inodes(pid)
        }
        self._owners.update({inode: member.service for inode, member in holders.items()})
        inodes = holders.keys() - self._sampled
        for connection in open_connections(inodes) if inodes else ():
            _, host, port, inode, _ = connection
            self._sampled.add(inode)
            if host == HOST and (port in self._proxy_ports or port in self.own_ports):
                continue
            record = SocketRecord.of("tcp", host, port, inode)
            if not (record.leads_nowhere or record.listener in self._owners):
                self._samples.append((holders[inode], record))

    def read(self) -> set[Bypass]:
        """Return the bypasses that the nodes have made since the previous call."""
        records, self._samples = self._samples, []
        for member, file in zip(self._members, self._files, strict=True):
            records += [(member, record) for record in file.read()]
        for member, record in records:
            self._learn(member, record)
        bypasses = set()
        for member, record in records:
            if not record.protocol or self._is_plumbing(record):
                continue
            bypass = self._bypass_of(member.service, record)
            if bypass.callee == member.service:
                continue
            is_outside = record.protocol == "tcp" and bypass.callee not in self._services
            if not (member.is_program or is_outside):
                continue
            bypasses.add(bypass)
            if record.kind == "unwatched":
                self.gaps.setdefault(member.service, record.reason)
            if record.protocol == "tcp":
                self.connections[record.socket] = record.port, bypass
        return bypasses

    def connecting(self) -> dict[int, int]:
        """Return the port of each socket that a node still has, and that is not ``connected``.

        A call is recorded before it is executed, and its thread can be delayed for any time.
        """
        hosts = {member.host for member, _ in self._connecting.values()}
        held = {inode for host in hosts for pid in host.pids() for inode in socket_inodes(pid)}
        self._connecting = {
            inode: call for inode, call in self._connecting.items() if inode in held
        }
        return {inode: port for inode, (_, port) in self._connecting.items()}

    def connected(self, inodes: Iterable[int]) -> None:
        """Record that the kernel has shown the connections of these sockets."""
        for inode in inodes:
            self._connecting.pop(inode, None)

    def other_ports(self) -> dict[int, tuple[str, str]]:
        """Return the host and service of each further port at which a program listens now."""
        ports = {}
        # The table is expensive, so each inode is kept only while it matters.
        if self._listening:
            for host, port, inode in listeners.listeners("tcp"):
                if inode in self._listening and port in self.own_ports:
                    self._listening.remove(inode)
                elif inode in self._listening:
                    ports[port] = host, self._owners[inode]
        return ports

    def _learn(self, member: NodePorts, record: SocketRecord) -> None:
        if record.socket:
            self._owners[record.socket] = member.service
        if record.kind == "bind" and record.address:
            self._owners[record.address] = member.service
        if record.kind == "listen" and member.is_program:
            self._listening.add(record.socket)
        if record.protocol == "tcp":
            self.opened[record.port] += 1
            self._connecting[record.socket] = member, record.port
        if record.kind == "late":
            self.late.setdefault(member.service, record.reason)
        if record.kind == "off":
            self.unrecorded.add(member.service)
        if record.kind in ("off", "gap"):
            self.gaps.setdefault(member.service, record.reason)

    def _is_plumbing(self, record: SocketRecord) -> bool:
        is_lookup = record.is_lookup and record.listener not in self._owners
        return is_lookup or record.address in self._zygotes

    def _bypass_of(self, caller: str, record: SocketRecord) -> Bypass:
        callee = self._owners.get(record.listener or record.address)
        if record.protocol == "tcp":
            own = self.own_ports.get(record.port)
            if own and (callee == own or record.address == HOST):
                return Bypass(caller, own, OWN_PORT)
            if callee:
                return Bypass(caller, callee, OTHER_PORT)
        return Bypass(caller, callee, record.route) if callee else record.to_outside(caller)
