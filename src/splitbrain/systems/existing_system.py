"""Systems that run already, and are given by ``--endpoints``.

A system that supports this has the attribute ``takes_endpoints = True``.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import cycle
from typing import Any, Final

from splitbrain.contracts.option import Option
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
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.program import Prefixed, ProgramSystem, fault_names

_TIMEOUT_S: Final = 5.0

OPTIONS = {
    "endpoints": Option(words="addresses of a system that runs already: --endpoints"),
}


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

    def op_timeout_s(self, spec: TestSpec) -> float:
        """How long a client waits for one request: by default 2 T, and with ``--endpoints`` 5 s."""
        default_s = _TIMEOUT_S if "endpoints" in spec.options else 2 * self.election_s
        return float(spec.options.get("op-timeout", default_s))


def refuse_value(spec: TestSpec, option: str, system: str, values: Sequence[str]) -> None:
    """Refuse (RequestError) a value of an option that only other systems have.

    Args:
        spec: the test.
        option: its name.
        system: the system, for the message.
        values: the values that it has; the first is the default.
    """
    value = spec.options.get(option, values[0])
    if value not in values:
        *others, last = values
        raise RequestError(
            f"option {option}={value}: {system} has {', '.join(others)} and {last}"
        )


def may_have_failed(spec: TestSpec, *faults: str) -> bool:
    """Whether a server may have had one of these faults.  On existing servers any fault is possible."""
    return "endpoints" in spec.options or not {*faults}.isdisjoint(fault_names(spec))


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

    async def ready(self) -> None:
        """Read a key at every server.

        Raises:
            HostError: a server does not answer, or refuses the login.
        """
        for endpoint in {
            endpoint.url: endpoint for endpoint in self.endpoints.values()
        }.values():
            try:
                session = await self._connect(endpoint)
                try:
                    await session.get(f"{self.prefix}ready")
                finally:
                    await session.close()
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
