"""Leads the connections between containers to the proxy, whatever their port.

Each node has a second IP address, which belongs to the *router* container, and to which the node's
names resolve in other containers. The router's own firewall redirects each pair of caller and
callee to one of its ports. The proxy runs on this machine, but listens at those ports with
sockets that the router has created (``proxy.redirection``).
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from splitbrain.errors import RequestError
from splitbrain.substrates.docker.compose.namespace import NetworkNamespace
from splitbrain.substrates.proxy import LinkSpec, Redirection

NODES_MAX: Final = 100
_ROUTER, _FIRST_NODE, _FIRST_ALIAS = 2, 10, 10 + NODES_MAX
_FIRST_PORT: Final = 10000


class Router:
    """The addresses in a /24 subnet, and the router's configuration."""

    def __init__(self, subnet: str, nodes: Sequence[str], directory: Path) -> None:
        if len(nodes) > NODES_MAX:
            raise RequestError(
                f"the project has {len(nodes)} containers; the limit is {NODES_MAX}"
            )
        self._subnet = ipaddress.IPv4Network(subnet)
        self.nodes = list(nodes)
        self.namespace = NetworkNamespace(directory)
        self.own_address = str(self._subnet[_ROUTER])

    def address(self, node: str) -> str:
        """Return the IP address of a node's container."""
        return str(self._subnet[_FIRST_NODE + self.nodes.index(node)])

    def alias(self, node: str) -> str:
        """Return the IP address that leads to a node through the proxy."""
        return str(self._subnet[_FIRST_ALIAS + self.nodes.index(node)])

    def link(self, name: str, caller: str, callee: str) -> LinkSpec:
        sockets = str(self.namespace.socket)
        redirection = Redirection(sockets=sockets, port=self._port(caller, callee))
        host = self.address(callee)
        return LinkSpec(name=name, host=host, port=0, parses=True, redirection=redirection)

    def _port(self, caller: str, callee: str) -> int:
        return _FIRST_PORT + NODES_MAX * self.nodes.index(caller) + self.nodes.index(callee)

    def prepare(self, pairs: Sequence[tuple[str, str]]) -> dict[str, Any]:
        """Write the rules for these callers and callees, and return the router's ``HostConfig``."""
        rules = (
            f"-A PREROUTING -p tcp -s {self.address(caller)} -d {self.alias(callee)} "
            f"-j DNAT --to-destination {self.alias(callee)}:{self._port(caller, callee)}\n"
            for caller, callee in pairs
        )
        addresses = [f"address add {self.alias(node)}/32 dev eth0" for node in self.nodes]
        return self.namespace.prepare(addresses, f"*nat\n{''.join(rules)}COMMIT\n")
