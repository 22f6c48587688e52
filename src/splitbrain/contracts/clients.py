"""The route from splitbrain's clients to the servers, and the retries of their drivers.

In a run with client faults, each worker has its own TCP proxy for every server that it connects to.
Code that opens a connection passes the server's address through ``proxied``. That function
identifies the worker by a context variable, so connections that do not belong to a worker, such as
those of readiness checks, leader polls and the cleanup, are never affected by a client fault.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final, Protocol

from splitbrain.contracts.option import Options, option
from splitbrain.history.op import Op

Route = Callable[[str, int], Awaitable[tuple[str, int]]]
"""Maps the host and port of a server to those at which one worker must connect to it."""

Call = Callable[[], Awaitable[Op]]
"""Executes one operation. It returns the completion, or raises if the outcome is unknown."""

ROUTE: Final = ContextVar[Route | None]("route", default=None)
"""The route of the current worker, or None if connections are direct."""

RELAY: Final = ContextVar[Route | None]("relay", default=None)
"""The route that all connections of a run take after any proxy. See ``RelaysClients``."""

SERVER_ADDRESS: Final = re.compile(
    r"(?:^|(?<=//)|(?<=[@,]))(?P<host>\[[0-9A-Fa-f:.]+\]|[\w.-]+):(?P<port>\d{1,5})(?=$|[,/?;])"
)
"""Matches ``host:port``, alone, in a comma-separated list or in a URL."""


class DriverOptions(Options, owner="clients"):
    """The options that configure the database driver of any system.

    If your system sets ``Driver(retries=...)``, read ``DriverOptions.of(spec).driver_retries`` in
    its deployment's ``open_client``, and enable the driver's retries if it is true.
    """

    driver_retries: bool = option(
        False,
        "Let the database driver resend a request after a timeout or a lost connection, as it "
        "does in many applications. A write can then be applied twice.",
    )


class OperationOptions(Options, owner="client-program"):
    client_operations: tuple[str, ...] = option(
        "",
        "Comma-separated operations that the client program implements, such as read,write. The "
        "default is what the program declares.",
    )


class LeaseOptions(Options, owner="locks"):
    """The lease of the locks in the ``lock`` workload."""

    lease_s: int = option(
        5,
        "Time to live, in seconds, of a lock that its holder no longer renews. Applies only "
        "with locks=service. The client-pause fault pauses a holder for longer than this.",
        between=(2, 3600),  # etcd's minimum is 2 s
    )


class ClientProxy(Protocol):
    """The proxies between the workers of one run and the servers."""

    def route(self, worker: int) -> Route:
        """Return the route of a worker."""

    def redirect(self, worker: int, address: str) -> None:
        """Lead all connections of a worker to one address, whichever server it requests."""

    async def execute(self, worker: int, op: Op, call: Call) -> Op:
        """Execute a worker's operation under the active client faults."""

    async def close(self) -> None:
        """Close all connections, and discard any data that is still held."""


async def proxied_host(host: str, port: int) -> tuple[str, int]:
    """Return the host and port at which the current client must connect to a server."""
    for route in filter(None, (RELAY.get(), ROUTE.get())):
        host, port = await route(host.strip("[]"), port)
    return host, port


async def proxied(address: str) -> str:
    """Return the address at which the current client must connect to a server.

    splitbrain already applies this function to the address that it passes to your client. Call it
    from an ``async def`` method of your client for any other server that the client discovers, such
    as a new primary, so that ``lost-reply``, ``late-request`` and ``client-pause`` also affect that
    connection. On Kubernetes, every connection needs this function to reach the cluster. In any
    other run without these faults, the address is returned unchanged.

    Args:
        address: ``host:port``, a comma-separated list of such pairs, or a URL that contains them.
    """
    if ROUTE.get() is None and RELAY.get() is None:
        return address
    for match in reversed(list(SERVER_ADDRESS.finditer(address))):
        host, port = await proxied_host(match["host"], int(match["port"]))
        address = f"{address[: match.start()]}{host}:{port}{address[match.end() :]}"
    return address
