"""Code shared by the bundled databases, and support for existing clusters (``--endpoints``).

A system that supports ``--endpoints`` sets ``takes_endpoints = True``.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import cycle
from typing import Any, Final, Literal

from splitbrain.contracts.clients import SERVER_ADDRESS
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import (
    CannotError,
    Definite,
    HarnessError,
    HostError,
    RequestError,
    Undetermined,
    Unsupported,
)
from splitbrain.systems.endpoints import Endpoint, has_endpoints
from splitbrain.systems.program import Prefixed, ProgramSystem, fault_names
from splitbrain.systems.sessions import closing

READ_FROM: Final = ("leader", "eventual")
_TIMEOUT_S: Final = 5.0
_CLIENT_FAULTS: Final = ("lost-reply", "late-request", "client-pause")
"""The faults that affect only splitbrain's own connections, and so need no control of a server."""
_VERIFIED_TLS: Final = re.compile(
    r"^(https|wss|rediss|amqps|grpcs|tls)://|=verify[-_](full|identity)", re.IGNORECASE
)


class FailoverOptions(Options, owner="mysql, postgres, redis"):
    failover_after_s: float = option(
        2.0,
        "Seconds that the primary must be unreachable before another server is promoted.",
        between=(0.5, 60),
    )


class ReplicationOptions(Options, owner="mysql, postgres"):
    replication: (
        Literal["synchronous", "asynchronous", "semi-synchronous", "galera", "group"] | None
    ) = option(
        None,
        "How commits are replicated to other nodes. PostgreSQL supports synchronous "
        "(the default) and asynchronous. MariaDB supports asynchronous (the default), "
        "semi-synchronous and galera. Oracle MySQL supports asynchronous (the default), "
        "semi-synchronous and group.",
    )


def client_faults_of(spec: TestSpec) -> list[str]:
    """Return the test's faults that act between its clients and the servers."""
    return [name for name in fault_names(spec) if name in _CLIENT_FAULTS]


def reject_unproxied(spec: TestSpec, addresses: Sequence[str]) -> None:
    """Raise Unsupported if a client fault cannot replace an address that a custom client receives."""
    for fault in client_faults_of(spec)[:1]:
        for address in addresses:
            hosts = {match["host"] for match in SERVER_ADDRESS.finditer(address)}
            if not hosts:
                raise Unsupported(
                    f"the fault {fault!r} needs the host and port of each server, but {address} "
                    "in --endpoints does not contain them. Write them as HOST:PORT"
                )
            if _VERIFIED_TLS.search(address) and not hosts <= {"localhost", "127.0.0.1"}:
                raise Unsupported(
                    f"the fault {fault!r} replaces the host in {address} with 127.0.0.1, which "
                    "the server's TLS certificate would not match. Pass the address as "
                    "HOST:PORT, and set the certificate's host name in your client"
                )


def reject_faults(spec: TestSpec) -> None:
    """Reject faults that require control of the nodes, and substrates other than ``local``.

    Raises:
        RequestError: the substrate is not ``local``.
        Unsupported: the test requests a fault of the servers.
    """
    if spec.substrate != "local":
        raise RequestError(
            f"--endpoints cannot be combined with --on {spec.substrate}, because splitbrain "
            "starts no nodes for an existing cluster and only runs clients on this machine. "
            "Use --on local."
        )
    if faults := [name for name in fault_names(spec) if name not in _CLIENT_FAULTS]:
        raise Unsupported(
            f"cannot inject the fault {faults[0]!r}, because splitbrain does not control "
            "servers given with --endpoints. Use --nemesis none, and cause faults yourself "
            f"while the test runs, or use a fault of the clients: {', '.join(_CLIENT_FAULTS)}."
        )


def reject_server_options(spec: TestSpec, names: Iterable[str]) -> None:
    """Raise RequestError if a test of existing servers has an option that configures servers."""
    for name in sorted(set(names).intersection(spec.options)):
        if has_endpoints(spec):
            raise RequestError(
                f"the option {name} configures the servers that splitbrain starts, so it cannot "
                "be combined with --endpoints. Remove the option"
            )


class DatabaseSystem(ProgramSystem):
    """A database that the test either starts or reaches through ``--endpoints``."""

    simulated = False
    takes_endpoints = True
    vocabularies = frozenset({"kv", "txn"})
    timestamps = False
    client: Any = None  # the object that ``start`` returns opens the sessions

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return _TIMEOUT_S if has_endpoints(spec) else super().default_op_timeout_s(spec)


def reject_value(name: str, value: str | None, system: str, supported: Sequence[str]) -> None:
    """Raise RequestError if an option is set to a value that only other systems support."""
    if value is not None and value not in supported:
        *others, last = supported
        values = f"values {', '.join(others)} and {last}" if others else f"value {last}"
        raise RequestError(
            f"invalid value {value} for option {name}: {system} supports only the {values}"
        )


def reject_read_from(spec: TestSpec, system: str) -> None:
    """Raise RequestError unless the option ``read-from`` is ``leader`` or ``eventual``."""
    reject_value("read-from", ConsistencyOptions.of(spec).read_from, system, READ_FROM)


def reads_own_node(spec: TestSpec) -> bool:
    """Whether clients read from their own node, whose data may be stale."""
    return ConsistencyOptions.of(spec).read_from == "eventual"


def may_have_failed(spec: TestSpec, *faults: str) -> bool:
    """Whether any of these faults may have occurred, which is always true for existing servers."""
    return has_endpoints(spec) or not {*faults}.isdisjoint(fault_names(spec))


class ExistingSystem:
    """An existing cluster, in which every key of the run has a unique prefix.

    Implements ``contracts.system.RunningSystem``. Subclass it to offer vocabularies other than
    ``kv``.

    Args:
        spec: the test. Its nodes are assigned to the servers round-robin.
        endpoints: the servers of one database.
        connect: opens a ``kv`` session with a server, and raises HostError if the login is
            rejected.
        clear: deletes all keys with the given prefix at the end of the test.
    """

    def __init__(
        self,
        spec: TestSpec,
        endpoints: Sequence[Endpoint],
        connect: Callable[[Endpoint], Awaitable[Any]],
        clear: Callable[[Endpoint, str], Awaitable[None]],
    ) -> None:
        self.prefix = f"splitbrain:{secrets.token_hex(6)}:"
        self.endpoints = dict(zip(spec.nodes, cycle(endpoints), strict=False))
        self._connect = connect
        self._clear = clear

    def _servers(self) -> list[Endpoint]:
        """Return the endpoints without duplicates."""
        return list({endpoint.url: endpoint for endpoint in self.endpoints.values()}.values())

    async def ready(self) -> None:
        """Read a key from every server.

        Raises:
            HostError: a server does not respond, or rejects the login.
        """
        for endpoint in self._servers():
            try:
                async with closing(await self._connect(endpoint)) as session:
                    await session.get(f"{self.prefix}ready")
            except (Definite, Undetermined, OSError) as error:
                raise HostError(
                    f"cannot use the server at {endpoint.address}: {error}. Check that the "
                    "server is running and that the address is correct."
                ) from error

    async def kv(self, node: str) -> Any:
        return Prefixed(await self._connect(self.endpoints[node]), self.prefix)

    async def primaries(self) -> Sequence[str]:
        """Return no nodes. The leader is unknown, and no fault needs it."""
        return []

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Raise HarnessError, because an existing cluster has no admin actions."""
        raise HarnessError(
            f"the admin action {action!r} is not available for a system given with --endpoints"
        )

    async def probes(self) -> Mapping[str, int]:
        """Return no counters, because the system has no seeded bugs."""
        return {}

    async def stop(self) -> None:
        """Delete the test's keys.

        Raises:
            HostError: the keys could not be deleted.
        """
        first = next(iter(self.endpoints.values()))
        try:
            await self._clear(first, self.prefix)
        except (Definite, Undetermined, CannotError, OSError) as error:
            raise HostError(
                f"could not delete the test's keys from {first.address}: {error}. Delete the "
                f"keys that begin with {self.prefix} yourself."
            ) from error
