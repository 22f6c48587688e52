"""The hosts in ``--endpoints``, and the node that each address belongs to.

These functions accept the addresses of any system, with or without a scheme.
"""

from __future__ import annotations

import re
from itertools import cycle
from typing import Final

from splitbrain.contracts.option import split_list
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec

_ADDRESS: Final = re.compile(r"(?s)((?:[\w+.:-]+://)?(?:[^/?]*@)?)([^/?;]*)(.*)")
"""The scheme and the user, the servers, and the rest."""
_PORT: Final = re.compile(r":\d+$")


def addresses_in(value: object) -> tuple[str, ...]:
    """Split the value of ``--endpoints`` into addresses, and remove duplicates.

    Commas separate addresses, but they also separate the hosts within one URL. After a URL, a new
    address therefore starts only at the next URL.

    >>> addresses_in("postgresql://a:1,b:2/db, postgresql://c/db")
    ('postgresql://a:1,b:2/db', 'postgresql://c/db')
    >>> addresses_in("a:1, b:2")
    ('a:1', 'b:2')
    """
    addresses: list[str] = []
    for word in split_list(value):
        if addresses and "://" in addresses[-1] and "://" not in word:
            addresses[-1] += f",{word}"
        else:
            addresses.append(word)
    return tuple(dict.fromkeys(addresses))


def _parts(address: str) -> tuple[str, list[str], str]:
    match = _ADDRESS.fullmatch(address)
    assert match is not None
    return match[1], match[2].split(","), match[3]


def _hosts_in(address: str) -> list[str]:
    _, servers, _ = _parts(address)
    return [_PORT.sub("", server).strip("[]") for server in servers]


def _addresses(spec: TestSpec) -> tuple[str, ...]:
    return addresses_in(RunOptions.of(spec).endpoints or "")


def endpoint_hosts(spec: TestSpec) -> list[str]:
    """Return each host once.

    >>> endpoint_hosts(TestSpec(workload="", options={"endpoints": "a:1,pg://me@a,b.db:2/c"}))
    ['a', 'b.db']
    """
    return list(dict.fromkeys(host for each in _addresses(spec) for host in _hosts_in(each)))


def own_endpoints(spec: TestSpec) -> dict[str, str]:
    """Return the addresses that name a single node, by that node."""
    if not spec.traits.controls_endpoints:
        return {}
    own: dict[str, str] = {}
    for address in _addresses(spec):
        host, *others = _hosts_in(address)
        name = host.partition(".")[0]
        if name in spec.nodes and not others:
            own.setdefault(name, address)
    return own


def shares_endpoints(spec: TestSpec) -> bool:
    """Whether a node's clients may be served by another node, as behind a load balancer."""
    return spec.traits.controls_endpoints and len(own_endpoints(spec)) < len(spec.nodes)


def endpoints_by_node(spec: TestSpec) -> dict[str, str]:
    """Give each node the address that names it. Other nodes take the other addresses in turn."""
    addresses, own = _addresses(spec), own_endpoints(spec)
    if not addresses:
        return {}
    turns = cycle(
        [address for address in addresses if address not in own.values()] or addresses
    )
    return {node: own.get(node) or next(turns) for node in spec.nodes}


def direct_addresses(spec: TestSpec) -> dict[str, str]:
    """Give each node an address that leads only to it, even if the endpoints are shared."""
    derived = {node: with_host(each, node) for node, each in endpoints_by_node(spec).items()}
    return derived | own_endpoints(spec)


def with_host(address: str, host: str) -> str:
    """Point an address at one other host.

    >>> with_host("postgresql://me@a:5433,b:5433/app", "db-0")
    'postgresql://me@db-0:5433/app'
    """
    prefix, servers, rest = _parts(address)
    port = _PORT.search(servers[0])
    return f"{prefix}{host}{port[0] if port else ''}{rest}"
