"""Finds the traffic of a Compose project that the proxy has not seen.

The firewalls log such packets. A Unix socket in shared storage shows its use by its access time,
and by the connections that are still open.
"""

from __future__ import annotations

import asyncio
import posixpath
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Final, NamedTuple

from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.docker.compose import sockets
from splitbrain.substrates.docker.compose.packet_log import LOST, LoggedPacket
from splitbrain.sweeps.applications.application import Bypass
from splitbrain.sweeps.remarks import Remark

if TYPE_CHECKING:
    from splitbrain.substrates.docker.compose.replica import ProjectReplica
    from splitbrain.substrates.docker.compose.volumes import MountView, SocketFile

_DNS_PORT: Final = 53
_NAMED_MAX: Final = 10


class _Finding(NamedTuple):
    """A bypass, and the nodes whose health check may have caused it."""

    bypass: Bypass
    nodes: frozenset[str] = frozenset()


def _shared_paths(views: Collection[MountView]) -> Iterator[tuple[str, PurePosixPath]]:
    """Yield each node, with a path at which it could offer a socket to another."""
    for view in views:
        for other in views:
            if view.node == other.node or view.mount.is_read_only:
                continue
            if view.path.is_relative_to(other.path):
                yield view.node, view.path
            elif other.path.is_relative_to(view.path):
                yield view.node, other.path


class ComposeBypasses:
    """The evidence of one copy.

    Args:
        services: the service of each node.
        unswept: the services whose calls to other services get no faults anyway.
    """

    def __init__(
        self, replica: ProjectReplica, services: Mapping[str, str], unswept: Collection[str]
    ) -> None:
        self._replica = replica
        self._services = services
        self._unswept = unswept
        self._untaken: set[Bypass] = set()
        self._during_check: dict[str, set[Bypass]] = {}
        """What each node that is running its health check has caused so far."""
        self._doubtful: defaultdict[str, set[Bypass]] = defaultdict(set)
        self._lookups: set[tuple[str, str]] = set()
        self._blocked: set[Bypass] = set()
        self._lock = asyncio.Lock()
        self._shared = list(_shared_paths(replica.volumes.views))

    async def take(self) -> set[Bypass]:
        """Return the bypasses since the previous call."""
        await self._collect()
        bypasses, self._untaken = self._untaken, set()
        return bypasses

    async def reset(self) -> None:
        """Discard the bypasses that were not taken, but keep the blocked ones for the remarks."""
        services = set(self._services.values())
        self._blocked |= {
            bypass for bypass in await self.take() if bypass.callee not in services
        }
        self._doubtful.clear()

    async def check_health(self, node: str) -> bool:
        """Run a health check. What occurs during it is a bypass, unless a second run repeats it."""
        is_healthy, bypasses = await self._run_check(node)
        self._doubtful[node] |= bypasses
        if is_healthy and self._doubtful[node]:
            _, repeated = await self._run_check(node)
            self._untaken |= self._doubtful.pop(node, set()) - (bypasses & repeated)
        return is_healthy

    async def _run_check(self, node: str) -> tuple[bool, set[Bypass]]:
        await self._collect()
        bypasses = self._during_check[node] = set()
        try:
            is_healthy = await self._replica.containers[node].is_healthy()
            await self._collect()
        finally:
            self._during_check.pop(node, None)
        return is_healthy, bypasses

    def remarks(self) -> Iterator[Remark]:
        """Describe what the isolation has blocked, other than the bypasses of an attempt."""
        endpoints = self._replica.volumes.endpoints
        groups = {
            "lookups of names outside the project": [
                f"{name} by {service}" for service, name in sorted(self._lookups)
            ],
            "connections outside the test": [
                f"{bypass.caller} -> {bypass.callee}" for bypass in sorted(self._blocked)
            ],
            "sockets and FIFOs of this machine in bind mounts": endpoints,
        }
        for what, items in groups.items():
            if items:
                rest = len(items) - _NAMED_MAX
                more = f" and {rest} more" if rest > 0 else ""
                summary = f"the copy blocked {what}"
                text = f"{summary}: {', '.join(items[:_NAMED_MAX])}{more}"
                yield Remark(Label.UNTESTED, text, summary)

    async def _collect(self) -> None:
        async with self._lock:
            findings = await self._socket_findings()
            for node, log in self._replica.packet_logs.items():
                for packet in log.take():
                    if packet.protocol == "DNS":
                        self._note_lookup(node, packet.host)
                    elif packet.port != _DNS_PORT:
                        findings.append(
                            _Finding(self._describe(node, packet), frozenset([node]))
                        )
            for bypass, nodes in findings:
                if bypass.caller in self._unswept and bypass.callee in self._services.values():
                    continue
                checking = nodes & self._during_check.keys()
                for node in checking:
                    self._during_check[node].add(bypass)
                if not checking:
                    self._untaken.add(bypass)

    def _note_lookup(self, node: str, name: str) -> None:
        """Resolvers also query DNS for the IPv6 addresses and the SRV records of known names."""
        labels = [label for label in name.split(".") if not label.startswith("_")]
        is_reverse_lookup = bool(labels) and labels[-1] == "arpa"
        if (
            not is_reverse_lookup
            and ".".join(labels) not in self._replica.firewalls[node].names
        ):
            self._lookups.add((self._services[node], name))

    def _describe(self, node: str, packet: LoggedPacket) -> Bypass:
        caller = self._services[node]
        router = self._replica.router
        if packet == LOST:
            return Bypass(
                caller,
                "an unknown address",
                "with more packets than could be logged",
                "blocked",
            )
        port = f" (port {packet.port})" if packet.port else ""
        for other, callee in self._services.items():
            if router.address(other) == packet.host:
                if packet.protocol == "TCP":
                    return Bypass(caller, callee, f"at its IP address{port}")
                return Bypass(caller, callee, f"over {packet.protocol}{port}")
        names = {address: name for name, address in self._replica.firewalls[node].hosts.items()}
        host = names.get(packet.host)
        if not host:
            host = f"[{packet.host}]" if ":" in packet.host else packet.host
        address = f"{host}:{packet.port}" if packet.port else host
        return Bypass(caller, address, f"over {packet.protocol}", "blocked")

    async def _socket_findings(self) -> list[_Finding]:
        if not self._shared:
            return []
        bound, connected = dict[str, set[str]](), dict[str, set[str]]()
        for node, container in self._replica.containers.items():
            is_alive = container.state().status in ("running", "paused")
            own, others = sockets.unix_sockets(container.pid) if is_alive else ((), ())
            bound[node] = set(map(posixpath.basename, own))
            connected[node] = set(map(posixpath.basename, others))
        paths = [path for node, path in self._shared if bound[node]]
        if not paths:
            return []
        files = await self._replica.volumes.take_sockets(paths)
        return [finding for file in files for finding in self._uses(file, bound, connected)]

    def _uses(
        self, file: SocketFile, bound: Mapping[str, set[str]], connected: Mapping[str, set[str]]
    ) -> Iterator[_Finding]:
        """Return who has used a socket, given the names of the sockets that each node has open."""
        services, name = self._services, file.path.name
        views = [
            view for view in self._replica.volumes.views if file.path.is_relative_to(view.path)
        ]
        writers = [
            view.node for view in views if not view.mount.is_read_only and bound[view.node]
        ]
        owners = [node for node in writers if name in bound[node]]
        if not owners and file.was_used:  # it has been renamed
            owners = writers
        for owner in owners:
            callers = [view for view in views if view.node != owner]
            known = [view for view in callers if name in connected[view.node]]
            for view in known or callers:
                path = view.mount.target / file.path.relative_to(view.path)
                route = f"through the socket {path}"
                nodes = frozenset([owner, view.node])
                caller = services[view.node]
                if known:
                    nodes = frozenset([view.node])
                elif view.mount.is_read_only or file.was_used is None:
                    route = f"possibly {route}, whose use cannot be observed"
                    nodes = frozenset()
                elif not file.was_used:
                    continue
                elif len({services[other.node] for other in callers}) > 1:
                    caller = ""
                yield _Finding(Bypass(caller, services[owner], route), nodes)
