"""What a host name means inside the database's namespace.

The names of Services and of selected pods are resolved without DNS. Its caches would lead clients to
the address of a deleted pod, which another pod may have by then.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.substrates.kubernetes.kubectl import Object
from splitbrain.substrates.kubernetes.pods import Pod

_SERVICE_LABEL: Final = "kubernetes.io/service-name"


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """A Service at the start of a test.

    Attributes:
        ip: its cluster IP, or "" if it is headless.
        backends: the addresses behind it, whether or not they are ready.
        target_ports: the pods' port for each port of the Service.
        is_sticky: whether it sends all connections from one address to the same pod.
    """

    ip: str
    backends: frozenset[str]
    target_ports: Mapping[int, int]
    is_sticky: bool


def _service(service: Object, all_slices: Iterable[Object]) -> Service:
    name, spec = service["metadata"]["name"], service["spec"]
    backends: set[str] = set()
    ports_by_name: dict[str, int] = {}
    for each in all_slices:
        if each["metadata"].get("labels", {}).get(_SERVICE_LABEL) == name:
            backends.update(_addresses(each))
            ports_by_name |= {p.get("name", ""): p["port"] for p in each.get("ports") or ()}
    ip = spec.get("clusterIP", "None")
    return Service(
        ip="" if ip == "None" else ip,
        backends=frozenset(backends),
        is_sticky=spec.get("sessionAffinity") == "ClientIP"
        or spec.get("internalTrafficPolicy") == "Local",
        target_ports={
            port["port"]: ports_by_name.get(port.get("name", ""), port["port"])
            for port in spec.get("ports", ())
        },
    )


def _addresses(endpoint_slice: Object) -> list[str]:
    return [ip for each in endpoint_slice.get("endpoints") or () for ip in each["addresses"]]


def api_addresses(service: Object, endpoint_slice: Object) -> list[tuple[str, int]]:
    """Return the addresses of the API server: that of its Service, and those behind it."""
    spec = service["spec"]
    addresses = [(spec["clusterIP"], port["port"]) for port in spec["ports"]]
    for ip in _addresses(endpoint_slice):
        addresses += [(ip, port["port"]) for port in endpoint_slice["ports"]]
    return addresses


class Names:
    """The Services and the selected pods of a namespace, at the start of a test."""

    def __init__(
        self,
        namespace: str,
        pods: Mapping[str, Pod],
        services: Iterable[Object],
        slices: Sequence[Object],
    ) -> None:
        self._namespace = namespace
        self._services = {each["metadata"]["name"]: _service(each, slices) for each in services}
        self._nodes = {pod.name: node for node, pod in pods.items()} | {n: n for n in pods}
        self._nodes_by_ip = {ip: node for node, pod in pods.items() for ip in pod.ips}

    def _is_local(self, domain: Sequence[str]) -> bool:
        return list(domain[:2]) in ([], [self._namespace], [self._namespace, "svc"])

    def node(self, host: str) -> str | None:
        """Return the node that a name such as ``db-0`` or ``db-0.db.NAMESPACE.svc`` stands for."""
        name, *domain = host.lower().rstrip(".").split(".")
        if not domain or (domain[0] in self._services and self._is_local(domain[1:])):
            return self._nodes.get(name)
        return None

    def service(self, host: str) -> Service | None:
        name, *domain = host.lower().rstrip(".").split(".")
        if name in self._services and self._is_local(domain):
            return self._services[name]
        return next((each for each in self._services.values() if each.ip == host), None)

    def candidates(self, host: str) -> list[str]:
        """Return the names to look up for a host that is not a node, from another namespace."""
        service = self.service(host)
        if service is not None and service.ip:
            return [service.ip]
        if host.rpartition(".")[2] not in self._services:
            return [host]
        return [f"{host}.{self._namespace}.svc", host]

    def why_unrelated(self, host: str) -> str:
        """Return why a host is not known to lead to a selected pod, or "" if it does."""
        if self.node(host) or host in self._nodes_by_ip:
            return ""
        service = self.service(host)
        if service is None:
            services = ", ".join(self._services) or "none"
            return f"is neither a selected pod nor a Service in {self._namespace} ({services})"
        if service.backends.isdisjoint(self._nodes_by_ip):
            return "is a Service that leads to none of the selected pods"
        return ""

    def internal_ips(self) -> list[str]:
        """Return the cluster IPs of the Services that lead only to selected pods."""
        return [
            service.ip
            for service in self._services.values()
            if service.ip and service.backends and service.backends.issubset(self._nodes_by_ip)
        ]

    def unselected_backends(self, host: str) -> int:
        service = self.service(host)
        return len(service.backends.difference(self._nodes_by_ip)) if service else 0
