"""What the bundled databases share, and existing systems that are given by ``--endpoints``.

A system that supports endpoints has the attribute ``takes_endpoints = True``.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import cycle
from typing import Any, Final, Literal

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


class FailoverOptions(Options, owner="postgres, redis"):
    failover_after_s: float = option(
        2.0, "Seconds without a primary before another server is promoted.", between=(0.5, 60)
    )


class ReplicationOptions(Options, owner="mysql, postgres"):
    replication: Literal["synchronous", "asynchronous", "semi-synchronous", "galera"] | None = (
        option(
            None,
            "How commits are replicated between several nodes. PostgreSQL supports synchronous (its "
            "default) and asynchronous. MariaDB supports asynchronous (its default), semi-synchronous "
            "and galera.",
        )
    )


def refuse_faults(spec: TestSpec) -> None:
    """Refuse faults, which need control over the nodes, and substrates other than ``local``.

    Raises:
        RequestError: the clients would not run on this machine.
        Unsupported: faults.
    """
    if spec.substrate != "local":
        raise RequestError(
            "--endpoints goes with --on local, because the clients run on this machine; not "
            f"--on {spec.substrate}"
        )
    if faults := fault_names(spec):
        raise Unsupported(
            f"fault {faults[0]!r}: splitbrain has no hold on the processes of a system given "
            "by --endpoints; cause faults yourself while the test runs, with --nemesis none"
        )


class DatabaseSystem(ProgramSystem):
    """A database that the test starts, or that runs already: ``--endpoints``."""

    takes_endpoints = True
    vocabularies = frozenset({"kv", "txn"})
    timestamps = False
    client: Any = None  # what ``start`` returns opens the sessions

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return _TIMEOUT_S if has_endpoints(spec) else super().default_op_timeout_s(spec)


def reject_value(name: str, value: str | None, system: str, supported: Sequence[str]) -> None:
    """Raise RequestError if an option is set to a value that only other systems support."""
    if value is not None and value not in supported:
        *others, last = supported
        raise RequestError(
            f"option {name}={value}: {system} has {', '.join(others)} and {last}"
        )


def reject_read_from(spec: TestSpec, system: str) -> None:
    """Raise RequestError unless reads go to the leader, or to the client's own node."""
    reject_value("read-from", ConsistencyOptions.of(spec).read_from, system, READ_FROM)


def reads_own_node(spec: TestSpec) -> bool:
    """Whether clients read from their own node, whose data may be stale."""
    return ConsistencyOptions.of(spec).read_from == "eventual"


def may_have_failed(spec: TestSpec, *faults: str) -> bool:
    """Whether a server may have had one of these faults.  On existing servers any fault is possible."""
    return has_endpoints(spec) or not {*faults}.isdisjoint(fault_names(spec))


class ExistingSystem:
    """Servers that keep running after the test, whose keys begin with a prefix of their own.

    See ``contracts.system.RunningSystem``; derive from it to offer more than ``kv``.

    Args:
        spec: the test; its nodes are spread over the servers.
        endpoints: the servers of one database.
        connect: opens a session of ``kv`` with one of them; HostError where a login is refused.
        clear: removes all keys with that prefix, at the end.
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
        """The endpoints without repetitions."""
        return list({endpoint.url: endpoint for endpoint in self.endpoints.values()}.values())

    async def ready(self) -> None:
        """Read a key at every server.

        Raises:
            HostError: a server does not answer, or refuses the login.
        """
        for endpoint in self._servers():
            try:
                async with closing(await self._connect(endpoint)) as session:
                    await session.get(f"{self.prefix}ready")
            except (Definite, Undetermined, OSError) as error:
                raise HostError(
                    f"{endpoint.address} does not serve: {error}; is the server running, and is the "
                    "address right?"
                ) from error

    async def kv(self, node: str) -> Any:
        return Prefixed(await self._connect(self.endpoints[node]), self.prefix)

    async def primaries(self) -> Sequence[str]:
        """Unknown; there are no faults that target the leader."""
        return []

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Nothing: there are no such actions."""
        raise HarnessError(f"a system given by --endpoints has no action {action!r}")

    async def probes(self) -> Mapping[str, int]:
        """There are no seeded bugs."""
        return {}

    async def stop(self) -> None:
        """Remove the test's keys.

        Raises:
            HostError: they could not be removed.
        """
        first = next(iter(self.endpoints.values()))
        try:
            await self._clear(first, self.prefix)
        except (Definite, Undetermined, CannotError, OSError) as error:
            raise HostError(
                f"{first.address}: the test could not delete its keys, which begin with "
                f"{self.prefix}; delete them yourself: {error}"
            ) from error
