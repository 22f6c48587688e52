"""Leads clients to pods and Services, and verifies that ``--endpoints`` belong to the selection."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from splitbrain.contracts.endpoint_hosts import endpoint_hosts, own_endpoints
from splitbrain.errors import HostError
from splitbrain.substrates.kubernetes.context import Context
from splitbrain.substrates.kubernetes.kubectl import path
from splitbrain.substrates.kubernetes.node import PodNode
from splitbrain.substrates.kubernetes.relay import Forward, direct_tunnel, tunnel_through_pod
from splitbrain.substrates.kubernetes.remote.containers import source_address
from splitbrain.substrates.kubernetes.remote.tunnel import Tunnel
from splitbrain.substrates.kubernetes.services import Names

_LOOPBACK: Final = ("127.0.0.1", "localhost", "::1")
_SERVICE_ATTEMPTS: Final = 10
"""A Service for the primary has no pod for some seconds after a failover."""


class Routes:
    """The local ports of all servers that the clients of a run have asked for."""

    _names: Names
    _tunnel: Tunnel

    def __init__(self, nodes: Mapping[str, PodNode], context: Context) -> None:
        self._nodes = nodes
        self._context = context
        self._hosts = endpoint_hosts(context.run.spec)
        self._forwards: dict[tuple[str, int], Forward] = {}

    async def check_endpoints(self) -> None:
        """Raise HostError if the clients might use a database that the faults do not reach."""
        context = self._context
        for _ in range(_SERVICE_ATTEMPTS):
            names = self._names = await self._read_names()
            services = filter(None, map(names.service, self._hosts))
            if all(service.backends for service in services):
                break
            await asyncio.sleep(1)
        for host in self._hosts:
            service = names.service(host)
            if service and service.ip and service.is_sticky and len(self._nodes) > 1:
                raise HostError(
                    f"the Service {host} would send all clients to one pod, because of its "
                    "sessionAffinity or internalTrafficPolicy. That can hide a split brain. "
                    "List the pods in --endpoints instead"
                )
            problem = names.why_unrelated(host)
            if problem and not context.options.indirect:
                raise HostError(
                    f"{host!r} in --endpoints {problem}. If it forwards to the selected pods, "
                    "as a pooler does, add --option kubernetes.indirect=true"
                )
            if problem:
                context.record(None, "indirect", f"{host} leads to the selected pods")
                if context.needs.api_addresses and context.options.isolates_fully:
                    text = (
                        f"requests through {host} to isolated pods, which also lose that host "
                        "unless you add --option kubernetes.isolation=selected"
                    )
                    context.record(None, "unselected", text)
            elif count := names.unselected_backends(host):
                text = f"no fault applied to {count} of the pods behind the Service {host}"
                context.record(None, "unselected", text)

    def record_indirect_nodes(self) -> None:
        count = len(self._nodes) - len(own_endpoints(self._context.run.spec))
        if count and len(self._nodes) > 1:
            text = (
                f"a check that every pod serves clients, because --endpoints has no separate "
                f"address for {count} of the {len(self._nodes)} pods"
            )
            self._context.record(None, "unselected", text)

    async def _read_names(self) -> Names:
        namespace, get = self._context.options.namespace, self._context.kubectl.get
        services = await get(path(namespace, "services"))
        slices = await get(path(namespace, "endpointslices"))
        pods = {name: node.pod for name, node in self._nodes.items() if node.pod}
        return Names(namespace, pods, services["items"], slices["items"] or ())

    async def open(self) -> None:
        context = self._context
        if context.needs.relay:
            self._tunnel = await tunnel_through_pod(context.own_pods, context.tasks)
        else:
            self._tunnel = direct_tunnel(context.tasks)

    def spared_ips(self) -> list[str]:
        """Return the addresses of the clients, and of the Services between the selected pods."""
        clients = self._context.own_pods.relay_ips or [
            source_address(node.ip) for node in self._nodes.values() if node.ip
        ]
        return [ip for ip in (*clients, *self._names.internal_ips()) if ip and ":" not in ip]

    async def route(self, host: str, port: int) -> tuple[str, int]:
        if host in _LOOPBACK:  # it has already been routed
            return host, port
        if (host, port) not in self._forwards:
            target = partial(self._target, host, port)
            self._forwards[host, port] = Forward(self._tunnel, target, self._context.tasks)
        return await self._forwards[host, port].address()

    def _target(self, host: str, port: int) -> tuple[Sequence[str], int]:
        name = self._names.node(host)
        if name is None:
            return self._names.candidates(host), port
        # A query for the leader has the port of an endpoint, which may be that of a Service.
        for service in filter(None, map(self._names.service, self._hosts)):
            if port in service.target_ports:
                port = service.target_ports[port]
                break
        pod = self._nodes[name].pod
        return pod.ips[:1] if pod and not pod.is_finished else (), port

    def problems(self) -> str:
        """Describe the servers that could not be reached. Clients see only a reset."""
        source = "the relay pod" if self._context.needs.relay else "splitbrain"
        return "; ".join(
            f"{source} cannot connect to {host}:{port}: {forward.problem}"
            for (host, port), forward in self._forwards.items()
            if forward.problem and host in self._hosts
        )
