"""Leads the connections between containers to the proxy, whatever their port.

Each node has a second IP address, which belongs to the *router* container, and to which the node's
names resolve in other containers. The router's own firewall redirects each pair of caller and
callee to one of its ports. The proxy runs on this machine, but listens at those ports with
sockets that the router has created (``proxy.redirection``).
"""

from __future__ import annotations

import ipaddress
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from splitbrain.errors import RequestError
from splitbrain.substrates.proxy import LinkSpec, Redirection

NODES_MAX: Final = 100
_ROUTER, _FIRST_NODE, _FIRST_ALIAS = 2, 10, 10 + NODES_MAX
_FIRST_PORT: Final = 10000
_PROGRAM: Final = """
import json, os, socket, subprocess
setup = json.load(open("/handover/setup.json"))
subprocess.run(["ip", "-batch", "-"], input=setup["addresses"], text=True, check=True)
for command in ("iptables-restore", "iptables-legacy-restore"):
    if subprocess.run([command], input=setup["rules"], text=True).returncode == 0:
        break
else:
    raise SystemExit("cannot add NAT rules")
server = socket.create_server("/handover/new", family=socket.AF_UNIX)
os.chmod("/handover/new", 0o666)
os.rename("/handover/new", "/handover/socket")
while True:
    with server.accept()[0] as peer, socket.socket() as created:
        socket.send_fds(peer, [b"."], [created.fileno()])
"""


class Router:
    """The addresses in a /24 subnet, and the router's configuration.

    Args:
        directory: an empty directory, inside one that only this user can enter.

    Attributes:
        socket: appears when the router is ready.
    """

    COMMAND: Final = ("python3", "-ISc", _PROGRAM)

    def __init__(self, subnet: str, nodes: Sequence[str], directory: Path) -> None:
        if len(nodes) > NODES_MAX:
            raise RequestError(
                f"the project has {len(nodes)} containers; the limit is {NODES_MAX}"
            )
        self._subnet, self._nodes = ipaddress.IPv4Network(subnet), list(nodes)
        self._directory, self.socket = directory, directory / "socket"
        self.own_address = str(self._subnet[_ROUTER])

    def address(self, node: str) -> str:
        """Return the IP address of a node's container."""
        return str(self._subnet[_FIRST_NODE + self._nodes.index(node)])

    def alias(self, node: str) -> str:
        """Return the IP address that leads to a node through the proxy."""
        return str(self._subnet[_FIRST_ALIAS + self._nodes.index(node)])

    def link(self, name: str, caller: str, callee: str) -> LinkSpec:
        redirection = Redirection(sockets=str(self.socket), port=self._port(caller, callee))
        host = self.address(callee)
        return LinkSpec(name=name, host=host, port=0, parses=True, redirection=redirection)

    def _port(self, caller: str, callee: str) -> int:
        return _FIRST_PORT + NODES_MAX * self._nodes.index(caller) + self._nodes.index(callee)

    def prepare(self, pairs: Sequence[tuple[str, str]]) -> dict[str, Any]:
        """Write the rules for these callers and callees, and return the router's ``HostConfig``."""
        rules = (
            f"-A PREROUTING -p tcp -s {self.address(caller)} -d {self.alias(callee)} "
            f"-j DNAT --to-destination {self.alias(callee)}:{self._port(caller, callee)}\n"
            for caller, callee in pairs
        )
        addresses = (f"address add {self.alias(node)}/32 dev eth0\n" for node in self._nodes)
        setup = {"addresses": "".join(addresses), "rules": f"*nat\n{''.join(rules)}COMMIT\n"}
        (self._directory / "setup.json").write_text(json.dumps(setup))
        return {"CapAdd": ["NET_ADMIN", "NET_RAW"], "Binds": [f"{self._directory}:/handover:z"]}
