"""Runs the nodes of a stack under recorders, and finds the bypasses among their destinations.

Every destination of a program other than the proxy is a bypass, because calls to it get no faults.
The exceptions are its own service, DNS, and the sockets of the C library and of the preloader.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from splitbrain.campaigns.sweep.applications.application import Bypass
from splitbrain.substrates.real.process import ProcessHost, ProcessInstance
from splitbrain.substrates.real.testbed import HOST
from splitbrain.substrates.sockets import listeners, recorder

OWN_PORT: Final = "at its own port"
OTHER_PORT: Final = "at another port"
_ROUTES: Final = {"tcp": "over TCP", "udp": "over UDP", "unix": "over a Unix socket"}
_DNS_PORTS: Final = (53, 5353)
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


class _Record(msgspec.Struct, frozen=True):
    """A line from a recorder."""

    kind: str
    protocol: str = ""
    address: str = ""
    port: int = 0
    socket: int = 0
    listener: int = 0
    reason: str = ""


class _Log:
    """Makes a node start under a recorder, and reads the records."""

    def __init__(self, member: NodePorts, proxy_ports: Collection[int]) -> None:
        self.member = member
        self._path = Path(f"{member.host.paths.control_file}.sockets")
        self._path.write_bytes(b"")
        self._position = 0
        launch = member.host.launcher
        prefix = recorder.command_prefix(
            str(self._path), proxy_ports, is_server=not member.is_program, files=member.files
        )

        async def launch_recorded(argv: Sequence[str], **options: Any) -> ProcessInstance:
            return await launch(argv, **{**options, "command_prefix": prefix})

        member.host.launcher = launch_recorded

    def read(self) -> list[_Record]:
        """Return the distinct records that are new."""
        with self._path.open("rb", buffering=0) as file:
            file.seek(self._position)
            text = file.readall()
        text = text[: text.rfind(b"\n") + 1]  # the last line may be incomplete
        self._position += len(text)
        lines = dict.fromkeys(text.splitlines())
        return [msgspec.json.decode(line, type=_Record) for line in lines]


class Destinations:
    """It must be created before the nodes start.

    Attributes:
        own_ports: the service of each reserved port.
        gaps: for each service whose records may be incomplete, the reason.
        unrecorded: the services that run without a recorder.
        connections: the programs' TCP connections that bypass the proxy, by inode and with their
            port.
        opened: by port, how many TCP connections the nodes have opened, other than to the proxy.
    """

    def __init__(self, members: Sequence[NodePorts], proxy_ports: Collection[int]) -> None:
        self._logs = [_Log(member, proxy_ports) for member in members]
        self._zygotes = {
            os.path.realpath(f"{member.host.paths.control_file}.z") for member in members
        }
        self._owners: dict[int | str, str] = {}
        """The service of each socket, by inode or path."""
        self._listening: set[int] = set()
        self.own_ports = {port: member.service for member in members for port in member.ports}
        self.gaps: dict[str, str] = {}
        self.unrecorded: set[str] = set()
        self.connections: dict[int, tuple[int, Bypass]] = {}
        self.opened = Counter[int]()

    def forget_programs(self) -> None:
        """Discard what the programs have done. They must be down."""
        self.read()
        self._listening.clear()
        self.connections.clear()

    def read(self) -> set[Bypass]:
        """Return the bypasses that the programs have made since the previous call."""
        records = [(log.member, record) for log in self._logs for record in log.read()]
        for member, record in records:
            self._learn(member, record)
        bypasses = set()
        for member, record in records:
            if not (member.is_program and record.protocol) or self._is_plumbing(record):
                continue
            bypass = self._bypass_of(member.service, record)
            if bypass.callee == member.service:
                continue
            bypasses.add(bypass)
            if record.kind == "unwatched":
                self.gaps.setdefault(member.service, record.reason)
            if record.protocol == "tcp":
                self.connections[record.socket] = record.port, bypass
        return bypasses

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

    def _learn(self, member: NodePorts, record: _Record) -> None:
        if record.socket:
            self._owners[record.socket] = member.service
        if record.kind == "bind" and record.address:
            self._owners[record.address] = member.service
        if record.kind == "listen" and member.is_program:
            self._listening.add(record.socket)
        if record.protocol == "tcp":
            self.opened[record.port] += 1
        if record.kind == "off":
            self.unrecorded.add(member.service)
        if record.kind in ("off", "gap"):
            self.gaps.setdefault(member.service, record.reason)

    def _is_plumbing(self, record: _Record) -> bool:
        if record.protocol != "unix":
            return record.port in _DNS_PORTS and record.listener not in self._owners
        return record.address in self._zygotes or record.address.startswith(_SYSTEM_SOCKETS)

    def _bypass_of(self, caller: str, record: _Record) -> Bypass:
        route = _ROUTES.get(record.protocol, "over a socket")
        if record.protocol not in ("tcp", "udp"):
            return Bypass(caller, self._owners.get(record.address, record.address), route)
        callee = self._owners.get(record.listener)
        if record.protocol == "tcp":
            own = self.own_ports.get(record.port)
            if own and (callee == own or record.address == HOST):
                return Bypass(caller, own, OWN_PORT)
            if callee:
                return Bypass(caller, callee, OTHER_PORT)
        host = f"[{record.address}]" if ":" in record.address else record.address
        return Bypass(caller, callee or f"{host}:{record.port}", route)
