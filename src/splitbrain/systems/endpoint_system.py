"""``EndpointSystem``, the base class of plugins that test an existing cluster."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from splitbrain.contracts.clients import proxied
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.systems import endpoints
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.existing_system import ExistingSystem, reject_faults, reject_unproxied
from splitbrain.systems.program import Prefixed, ProgramSystem, server_versions_at, session_of
from splitbrain.systems.sessions import WholeTransactions

_WRITE_METHODS: Final = frozenset({"put", "cas"})


def addresses_of(spec: TestSpec) -> tuple[str, ...]:
    """Return the addresses of ``--endpoints`` unparsed, for the user's client to interpret.

    Raises:
        RequestError: there is no address, or an address contains a password.
    """
    addresses = endpoints.addresses_of(spec)
    if not addresses:
        raise RequestError(
            f"the system {spec.system!r} tests an existing cluster, but no address was given. "
            "Specify one with --endpoints ADDRESS."
        )
    return addresses


class EndpointSystem(ProgramSystem):
    """Base class for testing an existing cluster, which splitbrain neither starts nor stops.

    A subclass needs only a name and a client::

        class Shop(EndpointSystem):
            name = "shop"
            client = MyClient  # used as MyClient("db.example:4001", 5.0).get("key")

        SYSTEMS = {"shop": Shop}

    To test this example system, save it as ``shop.py`` and run ``splitbrain run register --load
    shop.py --system shop --endpoints ADDRESS``. Write the client class as described for
    ``ProgramSystem``. Each client receives one of the addresses from ``--endpoints``, exactly as
    you typed it. Addresses are saved with the run, so they must not contain a password. Let the
    client read the password from the environment instead.

    splitbrain adds a prefix that is unique to the run to every key and queue name. At the end of
    the test, it calls the client's ``delete`` method for each key that the test wrote. Queues are
    not removed.

    splitbrain does not control the servers, so it can inject only faults between clients and
    servers: ``lost-reply``, ``late-request`` and ``client-pause``. With these, the ``HOST:PORT`` in
    each address is replaced by that of a local proxy. You can cause other faults yourself while the
    test runs.
    """

    simulated = False
    takes_endpoints = True
    fault_model: Mapping[Fault, Limit] = {}
    election_s = 2.5  # a guess, because the real election timeout is unknown

    def validate(self, spec: TestSpec) -> None:
        """Reject an invalid test before any request is sent.

        Raises:
            RequestError: the class has no ``client``, no address was given, or an address contains
                a password.
            Unsupported: the test requests a fault of the servers.
        """
        if not hasattr(type(self), "client"):
            raise RequestError(
                f"system {self.name!r} must define the class attribute client. See "
                "docs/guides/add-a-database.md."
            )
        reject_unproxied(spec, addresses_of(spec))
        reject_faults(spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        async def connect(address: str) -> Any:
            address = await proxied(address)
            return await session_of(functools.partial(self.open_client, spec, address))

        return TrackedSystem(spec, connect, self)


class TrackedSystem(ExistingSystem):
    """An existing cluster that records which keys the test changes, and deletes them at the end.

    Queues are not deleted. Keys written by transactions are deleted only if the client has a
    ``delete`` method.

    Args:
        connect: opens a session of the test's vocabulary at an address.
        system: reports the versions of the servers.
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
        """Open a session with every server, and read a key if the vocabulary is ``kv``.

        Raises:
            HostError: a server does not respond, or rejects the login.
        """
        if self._vocabulary == "kv":
            await super().ready()
            return
        for endpoint in self._servers():
            try:
                await Prefixed(await self._connect(endpoint), "").close()
            except (Definite, Undetermined, OSError) as error:
                raise HostError(
                    f"cannot use the server at {endpoint.address}: {error}"
                ) from error

    async def server_versions(self) -> Sequence[str]:
        addresses = (endpoint.url for endpoint in self.endpoints.values())
        return await server_versions_at(self._system, addresses) if self._system else ()

    async def txn(self, node: str) -> Any:
        session = await self._connect(self.endpoints[node])
        return _Transactions(session, self.prefix, self.changed)

    queue = lock = watch = ExistingSystem.kv
    """The first argument names a queue, a lock or the watched keys, so it gets the run's prefix."""

    async def _remove(self, endpoint: Endpoint, prefix: str) -> None:
        if not self.changed:
            return
        session = await self._connect(endpoint)
        try:
            for key in sorted(self.changed):
                await session.delete(key)
        except AttributeError:
            if self._vocabulary == "kv":
                raise HostError(
                    "the plugin's client class does not define the method delete(key), which "
                    "splitbrain needs to remove the test's keys"
                ) from None
        finally:
            await session.close()


class _Tracked:
    """A session that records the keys that it changes."""

    def __init__(self, session: Any, changed: set[str]) -> None:
        self._session = session
        self._changed = changed

    async def close(self) -> None:
        await Prefixed(self._session, "").close()

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._session, name)
        if name not in _WRITE_METHODS:
            return method

        def call(key: str, *arguments: Any) -> Any:
            self._changed.add(key)
            return method(key, *arguments)

        return call


class _Transactions(WholeTransactions):
    system = "a system given with --endpoints"

    def __init__(self, session: Any, prefix: str, changed: set[str]) -> None:
        super().__init__(prefix, changed)
        self._session = session

    async def do(self, steps: list[list[Any]]) -> Sequence[Sequence[Any]]:
        results: Sequence[Sequence[Any]] = await self._session.whole(steps)
        return results

    async def transact_rows(self, steps: list[list[Any]]) -> Any:
        return await self._session.transact_rows(steps)

    async def close(self) -> None:
        await Prefixed(self._session, "").close()
