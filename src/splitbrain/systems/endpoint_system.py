"""A system of your own that runs already, in a few lines: its client.

::

    class Shop(EndpointSystem):
        name = "shop"
        client = MyClient                   # MyClient("db.example:4001", 5.0).get("key")

    SYSTEMS = {"shop": Shop}

The client is as for ``ProgramSystem``.  The addresses of ``--endpoints`` are passed to it as they are.
The test uses keys of its own, and deletes them at the end.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.systems import endpoints
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.existing_system import ExistingSystem, refuse_faults
from splitbrain.systems.program import Prefixed, ProgramSystem, server_versions_at, session_of
from splitbrain.systems.sessions import WholeTransactions

_WRITE_METHODS: Final = frozenset({"put", "cas"})


def addresses_of(spec: TestSpec) -> tuple[str, ...]:
    """The addresses of ``--endpoints``, as the user's client understands them.

    Raises:
        RequestError: there are none, or one contains a password.
    """
    addresses = endpoints.addresses_of(spec)
    if not addresses:
        raise RequestError(f"system {spec.system} runs already: give --endpoints ADDRESS")
    return addresses


class EndpointSystem(ProgramSystem):
    """A system that runs before and after the test; derive yours from it."""

    takes_endpoints = True
    fault_model: Mapping[Fault, Limit] = {}
    election_s = 2.5  # its real election timeout is unknown

    def validate(self, spec: TestSpec) -> None:
        """Refuse an impossible test before anything is sent.

        Raises:
            RequestError: the class or an address is missing, or an address contains a password.
            Unsupported: faults.
        """
        if not hasattr(type(self), "client"):
            raise RequestError(
                f"system {self.name!r} needs a class attribute client; see docs/databases.md"
            )
        addresses_of(spec)
        refuse_faults(spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        def connect(address: str) -> Awaitable[Any]:
            return session_of(functools.partial(self.open_client, spec, address))

        return TrackedSystem(spec, connect, self)


class TrackedSystem(ExistingSystem):
    """Records which keys the test changes, and deletes them at the end.

    Queues stay, and so do keys of transactions if their client has no ``delete``.

    Args:
        connect: opens a session of the test's vocabulary with an address.
        system: reports the servers' versions.
    """

    def __init__(
        self,
        spec: TestSpec,
        connect: Callable[[str], Awaitable[Any]],
        system: ProgramSystem | None = None,
    ) -> None:
        self._system = system
        self.changed: set[str] = set()
        self._vocabulary = spec.vocabulary

        async def open_tracked(endpoint: Endpoint) -> Any:
            return _Tracked(await connect(endpoint.url), self.changed)

        addresses = tuple(Endpoint(url=address) for address in addresses_of(spec))
        super().__init__(spec, addresses, open_tracked, self._remove)

    async def ready(self) -> None:
        """Open a session at every server, and read a key if it has any.

        Raises:
            HostError: a server does not answer, or refuses the login.
        """
        if self._vocabulary == "kv":
            await super().ready()
            return
        for endpoint in self._servers():
            try:
                await Prefixed(await self._connect(endpoint), "").close()
            except (Definite, Undetermined, OSError) as error:
                raise HostError(f"{endpoint.address} does not serve: {error}") from error

    async def server_versions(self) -> Sequence[str]:
        addresses = (endpoint.url for endpoint in self.endpoints.values())
        return await server_versions_at(self._system, addresses) if self._system else ()

    async def txn(self, node: str) -> Any:
        session = await self._connect(self.endpoints[node])
        return _Transactions(session, self.prefix, self.changed)

    queue = lock = ExistingSystem.kv
    """They are named by the first argument, as keys are."""

    async def _remove(self, endpoint: Endpoint, prefix: str) -> None:
        if not self.changed:
            return
        session = await self._connect(endpoint)
        try:
            for key in sorted(self.changed):
                await session.delete(key)
        except AttributeError:
            if self._vocabulary == "kv":
                raise HostError("the client has no method delete") from None
        finally:
            await session.close()


class _Tracked:
    """A session that records the keys that it changes."""

    def __init__(self, session: Any, changed: set[str]) -> None:
        self._session = session
        self._changed = changed

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._session, name)
        if name not in _WRITE_METHODS:
            return method

        def call(key: str, *arguments: Any) -> Any:
            self._changed.add(key)
            return method(key, *arguments)

        return call


class _Transactions(WholeTransactions):
    system = "a system given by --endpoints"

    def __init__(self, session: Any, prefix: str, changed: set[str]) -> None:
        super().__init__(prefix, changed)
        self._session = session

    async def do(self, steps: list[list[Any]]) -> Sequence[Sequence[Any]]:
        results: Sequence[Sequence[Any]] = await self._session.whole(steps)
        return results

    async def close(self) -> None:
        await Prefixed(self._session, "").close()
