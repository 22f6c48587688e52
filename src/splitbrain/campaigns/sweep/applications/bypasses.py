"""Finds the traffic of a stack on local processes that does not go through the proxy.

The nodes run under recorders, which show every destination of their processes. The test's connections
to a service are those that the test's own process has open, and those that neither the proxy nor a
node accounts for. ``actions`` finds its connections to the outside.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from splitbrain.campaigns.sweep.applications.application import (
    Bypass,
    late_timeout_remark,
    unrecorded_files_remark,
)
from splitbrain.campaigns.sweep.applications.destinations import (
    OTHER_PORT,
    OWN_PORT,
    Destinations,
    NodePorts,
)
from splitbrain.campaigns.sweep.calls import CLIENT
from splitbrain.campaigns.sweep.remarks import Remark
from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.proxy import Counts
from splitbrain.substrates.real.testbed import HOST
from splitbrain.substrates.sockets import listeners
from splitbrain.substrates.sockets.diagnostics import Connections, Ends, TcpConnection
from splitbrain.substrates.tools.procfs import socket_inodes

_ANNOUNCEMENT_S: Final = 0.02
_SAMPLE_S: Final = 0.025
_NO_DIAGNOSTICS: Final = "the kernel has no socket diagnostics ({})"


class _Callee(NamedTuple):
    service: str
    route: str


class _Period(NamedTuple):
    """The state at the beginning of the time from one search to the next.

    Attributes:
        explained: by port, how many connections the proxy and the nodes had begun to open.
        by_nodes: the nodes' share of those.
        pending: how many of those may not have reached the service yet.
        other_ports: the host and service of the further ports at which programs listened.
    """

    explained: Counter[int]
    by_nodes: Counter[int]
    pending: Counter[int]
    other_ports: Mapping[int, tuple[str, str]]


class BypassFinder:
    """It must be created on the event loop, before the nodes start.

    Args:
        links: the port at which each link of the proxy listens, and the one to which it connects.
        counts: returns the proxy's counters by link.
    """

    def __init__(
        self,
        members: Sequence[NodePorts],
        links: Mapping[str, tuple[int, int]],
        counts: Callable[[], Awaitable[Mapping[str, Counts]]],
    ) -> None:
        self._members = members
        self._links = links
        self._counts = counts
        self._programs = {member.service for member in members if member.is_program}
        self.destinations = Destinations(members, [port for port, _ in links.values()])
        nodes = Counter(member.service for member in members if not member.is_program)
        self._monitored = {service for service, count in nodes.items() if count > 1}
        """The servers to which splitbrain itself may connect at any time, as for a failover."""
        self._excused: set[str] = set()
        self._kept: Collection[int] = ()
        """The sockets that this process had before the test's fixtures were set up."""
        self._problem = ""
        self._connections: Connections | None = None
        try:
            self._connections = Connections()
        except OSError as error:
            self._problem = _NO_DIAGNOSTICS.format(error.strerror)
        self._period = _Period(Counter(), Counter(), Counter(), {})
        self._is_startup = True
        self._open: set[Ends] = set()
        self._known_ends: set[Ends] = set()
        self._followed: dict[Ends, tuple[int, Bypass]] = {}
        """The connections that bypass the proxy, with how much they had sent."""
        self._lingering: Callable[[], set[Ends]] = set
        """Connections of earlier periods, whose announcements may still arrive."""
        self._sample()

    def _sample(self) -> None:
        with contextlib.suppress(OSError):  # ``find`` reports that
            self.destinations.sample()
        self._timer = asyncio.get_running_loop().call_later(_SAMPLE_S, self._sample)

    def begin_attempt(self) -> None:
        """Forget the previous attempt. The programs must be down."""
        self.destinations.forget_programs()
        self._kept = socket_inodes(os.getpid())
        self._is_startup = True
        self._known_ends = set(self._open)
        self._followed = {
            ends: (sent, bypass)
            for ends, (sent, bypass) in self._followed.items()
            if ends in self._open and bypass.caller not in (CLIENT, *self._programs)
        }

    async def find(self) -> set[Bypass]:
        """Implement ``SweptApplication.bypasses``."""
        self._timer.cancel()
        self._sample()
        bypasses = self.destinations.read()
        if self._connections is not None and not self._problem:
            try:
                bypasses |= await self._read_connections(self._connections)
            except OSError as error:
                self._problem = _NO_DIAGNOSTICS.format(error.strerror)
        ambiguous = {
            bypass
            for bypass in bypasses
            if bypass.caller in ("", CLIENT) and bypass.callee in self._monitored
        }
        self._excused.update(bypass.callee for bypass in ambiguous)
        return bypasses - ambiguous

    def remarks(self) -> list[Remark]:
        remarks = []
        gaps = self.destinations.gaps
        for service, reason in gaps.items():
            if service in self._programs:
                summary = f"no unrecorded connection of {service} bypassed the proxy"
                remarks.append(Remark(Label.ASSUMED, f"{summary} ({reason})", summary))
        with_files = {member.service for member in self._members if member.files}
        remarks += [
            unrecorded_files_remark(service, reason)
            for service, reason in gaps.items()
            if service in with_files
        ]
        for service in sorted(self._excused):
            text = f"the direct connections to {service} were splitbrain's, not the test's"
            remarks.append(Remark(Label.ASSUMED, text))
        problem = self._problem
        if not problem and self._connections is not None and self._connections.has_lost_some:
            problem = "the kernel dropped some reports of closed connections"
        if problem:
            summary = "neither the test nor a long-lived connection bypassed the proxy"
            text = f"{summary}, which could not be checked because {problem}"
            remarks.append(Remark(Label.ASSUMED, text, summary))
        remarks += [late_timeout_remark(*each) for each in self.destinations.late.items()]
        return remarks

    def close(self) -> None:
        self._timer.cancel()
        if self._connections is not None:
            self._connections.close()

    async def _read_connections(self, connections: Connections) -> set[Bypass]:
        """Find what the test has opened, and what has been sent on older connections."""
        destinations, period = self.destinations, self._period
        explained, relayed = await self._explained()
        by_nodes = destinations.opened - period.by_nodes
        expected = explained - period.explained + period.pending
        other_ports = destinations.other_ports()
        outgoing = [port for port, _ in destinations.connections.values()]
        connections.follow([*destinations.own_ports, *other_ports, *outgoing])
        # This precedes the dump, so that no socket escapes both.
        connecting = destinations.connecting()
        open_now = connections.open_now()
        open_inodes = {connection.inode for connection in open_now}
        destinations.connected(open_inodes)
        bypasses = destinations.read()
        new = self._take_new([*open_now, *connections.take_closed()], bypasses)
        missing = expected - _by_port(self._anonymous(new, other_ports))
        if missing:  # the kernel announces closed connections asynchronously
            await asyncio.sleep(_ANNOUNCEMENT_S)
            bypasses |= destinations.read()
            new += self._take_new(connections.take_closed(), bypasses)
        anonymous = self._anonymous(new, other_ports)
        if self._is_startup:
            # splitbrain itself has connected, to restore data and to run setups.
            bypasses = {bypass for bypass in bypasses if bypass.caller != CLIENT}
            kept = (
                self._callee_of(connection)
                for connection in open_now
                if connection.inode in self._kept
            )
            self._monitored |= {callee.service for callee in kept if callee} - self._programs
        elif _by_port(anonymous) - expected:
            bypasses |= await self._unexplained(anonymous)
        if missing or self._is_startup:
            self._lingering = connections.lingering()
        # The proxy and the recorders count a connection before they let it reach the service.
        relays = (
            connection
            for connection in open_now
            if connection.inode and connection.ends not in self._followed
        )
        unfinished = relayed - Counter(connection.port for connection in relays) + by_nodes
        pending = unfinished & (expected - _by_port(anonymous))
        pending |= Counter(connecting[inode] for inode in connecting.keys() - open_inodes)
        self._period = _Period(explained, period.by_nodes + by_nodes, pending, other_ports)
        self._open = {connection.ends for connection in open_now}
        self._is_startup = False
        return bypasses

    def _take_new(
        self, connections: Sequence[TcpConnection], bypasses: set[Bypass]
    ) -> list[TcpConnection]:
        """Return the new connections. Add each bypass that has sent more data to ``bypasses``."""
        new = [
            connection for connection in connections if connection.ends not in self._known_ends
        ]
        self._known_ends.update(connection.ends for connection in new)
        self._follow(new)
        for connection in connections:
            sent, bypass = self._followed.get(connection.ends, (0, None))
            if bypass is not None and connection.sent > sent:
                self._followed[connection.ends] = connection.sent, bypass
                bypasses.add(bypass)
        return new

    async def _explained(self) -> tuple[Counter[int], Counter[int]]:
        """Return, by port, the connections of the proxy and the nodes, and the proxy's open ones."""
        explained = self.destinations.opened.copy()
        relayed = Counter[int]()
        for link, counts in (await self._counts()).items():
            _, callee_port = self._links[link]
            explained[callee_port] += counts.connections
            relayed[callee_port] += counts.open
        return explained, relayed

    def _callee_of(self, connection: TcpConnection) -> _Callee | None:
        service = self.destinations.own_ports.get(connection.port)
        if service and connection.host == HOST:
            return _Callee(service, OWN_PORT)
        if connection.port in self._period.other_ports:
            host, service = self._period.other_ports[connection.port]
            if listeners.accepts(host, connection.host):
                return _Callee(service, OTHER_PORT)
        return None

    def _follow(self, new: Collection[TcpConnection]) -> None:
        """Remember the open connections that bypass the proxy."""
        recorded = self.destinations.connections
        holders = self._holders() if any(connection.inode for connection in new) else {}
        for connection in new:
            callee = self._callee_of(connection)
            caller = holders.get(connection.inode)
            if connection.inode in recorded:
                _, bypass = recorded[connection.inode]
                self._followed[connection.ends] = 0, bypass
            elif callee and caller and caller != callee.service:
                self._followed[connection.ends] = 0, Bypass(caller, *callee)

    def _holders(self) -> dict[int, str]:
        """Return the sockets of the test's process and of the programs with gaps, by inode."""
        holders = dict.fromkeys(socket_inodes(os.getpid()), CLIENT)
        for member in self._members:
            if member.is_program and self._has_gap(member.service):
                for pid in member.host.pids():
                    holders |= dict.fromkeys(socket_inodes(pid), member.service)
        return holders

    def _has_gap(self, service: str) -> bool:
        return service in self.destinations.gaps or service in self.destinations.untraced

    def _anonymous(
        self, new: Iterable[TcpConnection], other_ports: Collection[int]
    ) -> dict[Ends, _Callee]:
        """Return the connections to services that the proxy or a recorder should have counted."""
        anonymous = {}
        for connection in new:
            callee = self._callee_of(connection)
            if callee is None or not connection.sent:  # a readiness probe sends nothing
                continue
            if callee.route == OTHER_PORT and connection.port not in other_ports:
                continue  # the port may belong to another process by now
            is_server = callee.service not in self._programs
            if is_server and self._has_gap(callee.service):
                continue  # the server may have called itself
            if (
                connection.ends not in self._followed
                or connection.inode in self.destinations.connections
            ):
                anonymous[connection.ends] = callee
        return anonymous

    async def _unexplained(self, anonymous: Mapping[Ends, _Callee]) -> set[Bypass]:
        """Return the services that got more connections than the proxy and the nodes have opened."""
        period = self._period
        explained, _ = await self._explained()  # now it includes all that the kernel has shown
        earlier = self._lingering()
        remaining = {ends: callee for ends, callee in anonymous.items() if ends not in earlier}
        excess = _by_port(remaining) - (explained - period.explained + period.pending)
        caller = "" if self._programs & self.destinations.unobserved else CLIENT
        return {
            Bypass(caller, *callee)
            for (_, _, port), callee in remaining.items()
            if excess[port]
        }


def _by_port(connections: Iterable[Ends]) -> Counter[int]:
    return Counter(port for _, _, port in connections)
