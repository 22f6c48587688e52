"""Finds the primary on Kubernetes, where the driver cannot reach the members that it discovers."""

from __future__ import annotations

from splitbrain import Definite, Undetermined, proxied
from splitbrain.systems.mongodb.driver import Admin, hosts_of, url_of


async def primary_url(admin: Admin, address: str) -> str:
    """Return a connection string that names only the primary, or a mongos."""
    failure: Exception = Definite("no-primary", "no reachable member reports a primary")
    for seed in hosts_of(address):
        url = url_of(address, seed)
        try:
            hello = await admin.run(url, "isMaster")
        except (Definite, Undetermined) as error:
            failure = error
            continue
        if hello["ismaster"]:
            return url
        if primary := hello.get("primary"):
            return url_of(address, await proxied(primary))
    raise failure


async def election_number(admin: Admin, address: str) -> int:
    """Return a number that grows with each election if the first host is a primary, or else 0."""
    hello = await admin.run(url_of(address, await proxied(hosts_of(address)[0])), "isMaster")
    return int(str(hello.get("electionId", 0)), 16) if hello["ismaster"] else 0
