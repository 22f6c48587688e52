"""The firewall of one node, which lets only the project's own traffic leave it.

A container of splitbrain owns the node's network namespace, and the service's containers join it.
The rules therefore precede a program's first packet, and a program cannot change them. Whatever
does not go to the proxy is logged. It is delivered if it is for another node, and otherwise rejected.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from splitbrain.substrates.docker.compose import packet_log
from splitbrain.substrates.docker.compose.namespace import NetworkNamespace
from splitbrain.substrates.docker.compose.router import Router

_LOG: Final = f"-j NFLOG --nflog-group {packet_log.GROUP}"
_REJECT: Final = ("-p tcp -j REJECT --reject-with tcp-reset", "-j REJECT")
_UNUSED: Final = ipaddress.IPv4Network("198.18.0.0/16")
"""Is reserved for tests of networks (RFC 2544)."""


class ServiceFirewall:
    """The configuration of that container.

    Args:
        extra_hosts: the service's own entries for /etc/hosts, as ``NAME:ADDRESS``.

    Attributes:
        hosts: the addresses of those names in the copy, of which none leads out of the container.
        names: all names in /etc/hosts, after ``prepare``.
    """

    def __init__(self, router: Router, directory: Path, extra_hosts: Iterable[str]) -> None:
        self._router = router
        self.namespace = NetworkNamespace(directory)
        self.hosts: dict[str, str] = {}
        self.names: set[str] = set()
        for number, entry in enumerate(extra_hosts, 1):
            name, _, address = entry.partition(":")
            self.hosts[name] = address if _is_local(address) else str(_UNUSED[number])

    def prepare(
        self, names: Iterable[tuple[str, str]], host: Mapping[str, Any], *, uses_proxy: bool
    ) -> dict[str, Any]:
        """Write the rules, and return the container's ``HostConfig``.

        Args:
            names: the host names of the other nodes, each with its address.
            host: the service's ``HostConfig``, from which the network's settings are taken.
            uses_proxy: if false, the traffic to other nodes is expected, and is not logged.
        """
        config = self.namespace.prepare(
            # Without a route, a connection would fail before the firewall could log it.
            [f"route replace default via {self._router.own_address}"],
            self._rules(uses_proxy=uses_proxy),
            ipv6_rules=_table(
                "filter",
                "-o lo -m addrtype --dst-type LOCAL -j ACCEPT",
                "-p ipv6-icmp -j DROP",
                _LOG,
                *_REJECT,
            ),
            kind=packet_log.SOCKET_KIND,
            greeting=packet_log.subscription(),
        )
        entries = list(self.hosts.items())
        entries += [(name, address) for name, address in names if name not in self.hosts]
        self.names = {name.lower() for name, _ in entries}
        sysctls = {k: v for k, v in (host.get("Sysctls") or {}).items() if k.startswith("net.")}
        return config | {
            "ExtraHosts": [f"{name}:{address}" for name, address in entries],
            # Docker would otherwise forward queries to this machine's DNS server.
            "Dns": [self._router.own_address],
            "DnsSearch": ["."],
            "DnsOptions": host.get("DnsOptions"),
            # A socket in TIME_WAIT would outlive its attempt, and occupy the program's port.
            "Sysctls": {**sysctls, "net.ipv4.tcp_max_tw_buckets": "0"},
        }

    def _rules(self, *, uses_proxy: bool) -> str:
        router = self._router
        first, last = router.nodes[0], router.nodes[-1]
        nodes = f"--dst-range {router.address(first)}-{router.address(last)}"
        aliases = f"--dst-range {router.alias(first)}-{router.alias(last)}"
        direct = (
            f"! -p tcp -d {router.alias(node)} -j DNAT --to-destination {router.address(node)}"
            for node in router.nodes
        )
        return _table("nat", *direct) + _table(
            "filter",
            f"-p udp -d {packet_log.RESOLVER} {_LOG}",
            "-o lo -j ACCEPT",
            f"-p tcp -m iprange {aliases} -j ACCEPT",
            "-m conntrack --ctdir REPLY -j ACCEPT",
            # These are the last packets of connections that conntrack has already forgotten.
            f"-p tcp ! --syn -m iprange ! {nodes} -j ACCEPT",
            "-p tcp --tcp-flags SYN,PSH NONE -j ACCEPT",
            "-p igmp -j DROP",
            f"-p udp --dport 53 -d {router.own_address} -j REJECT",
            _LOG if uses_proxy else f"-m iprange ! {nodes} {_LOG}",
            f"-m iprange {nodes} -j ACCEPT",
            *_REJECT,
        )


def joining(host: Mapping[str, Any], firewall: str) -> dict[str, Any]:
    """Return a service's ``HostConfig`` for the namespace of a firewall's container."""
    sysctls = host.get("Sysctls") or {}
    return {
        **host,
        **dict.fromkeys(("Dns", "DnsOptions", "DnsSearch", "ExtraHosts")),
        "NetworkMode": f"container:{firewall}",
        "Sysctls": {k: v for k, v in sysctls.items() if not k.startswith("net.")},
        "CapDrop": [*(host.get("CapDrop") or ()), "NET_RAW"],  # packet sockets skip the rules
    }


def _table(name: str, *rules: str) -> str:
    return "".join([f"*{name}\n", *(f"-A OUTPUT {rule}\n" for rule in rules), "COMMIT\n"])


def _is_local(address: str) -> bool:
    try:
        parsed = ipaddress.ip_address(address.strip("[]"))
    except ValueError:  # host-gateway
        return False
    return parsed.is_loopback or parsed.is_unspecified
