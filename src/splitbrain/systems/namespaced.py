"""``NamespacedSystem``, the base class of plugins that test both new and existing clusters."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import cycle
from typing import Any, Final

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.env.threads import call_plugin
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.systems.endpoint_system import addresses_of
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import reject_faults, reject_unproxied
from splitbrain.systems.program import ProgramSystem, Running, reject_existing_containers

_SERVER_ERRORS: Final = (Definite, Undetermined, OSError)


class NamespacedSystem(ProgramSystem):
    """Base class for a database that splitbrain either starts or reaches through ``--endpoints``.

    Each run keeps its data in its own *namespace*, such as a table, a collection or a bucket. Keys
    therefore need no prefix, and all workloads work on existing servers. Write the class as a
    ``ProgramSystem``, and add ``create_namespace``, ``drop_namespace`` and an ``open_client`` that
    passes ``self.namespace`` to the client.

    The ``initialize`` operation is first called as soon as the nodes have been launched, so it
    should raise ``OSError`` or ``Definite`` until they accept connections.

    With ``--endpoints``, splitbrain starts nothing, and calls neither ``serves`` nor any routine
    operation. The other methods receive the addresses as the user typed them, as described for
    ``EndpointSystem``. Existing containers (``--compose`` and ``--container``) are rejected.

    Attributes:
        namespace: the name of the run's namespace, such as ``splitbrain_3f2a9c01b7d4``.
    """

    simulated = False
    takes_endpoints = True
    namespace: str = ""

    def create_namespace(self, spec: TestSpec, address: str) -> object:
        """Create ``self.namespace`` through the server at ``address``, before any client starts.

        The method may be ordinary or ``async def``. If splitbrain started the cluster, the call is
        repeated after ``OSError``, ``Definite`` and ``Undetermined``.
        """
        return None

    def drop_namespace(self, spec: TestSpec, address: str) -> object:
        """Remove ``self.namespace``, if it exists, from servers given with ``--endpoints``.

        The method may be ordinary or ``async def``. ``--endpoints`` requires it.
        """
        raise NotImplementedError  # validate rejects a class that does not override this

    async def server_settings(self, address: str) -> Mapping[str, str]:
        """Return the server's settings that ``explain`` needs. They are saved with the run."""
        return {}

    async def disconnect(self) -> None:
        """Close any connections that the system itself has opened. Called at the end of the run."""

    def validate(self, spec: TestSpec) -> None:
        if not has_endpoints(spec):
            reject_existing_containers(spec, self.name)
            super().validate(spec)
            return
        if type(self).drop_namespace is NamespacedSystem.drop_namespace:
            raise RequestError(
                f"system {self.name!r} cannot be used with --endpoints, because it could not "
                "delete the test's data. Define the method drop_namespace(self, spec, address)."
            )
        self._reject_unused_settings(spec)
        reject_unproxied(spec, addresses_of(spec))
        reject_faults(spec)
        self._require_drivers()

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        self.namespace = f"splitbrain_{secrets.token_hex(6)}"
        if has_endpoints(spec):
            return _Existing(self, spec, testbed)
        await self.launch(spec, testbed)
        return _Started(self, spec, testbed)


class _Started(Running):
    _system: NamespacedSystem

    async def ready(self) -> None:
        await super().ready()
        await self.wait_until(self._create_namespace)

    def __getattr__(self, vocabulary: str) -> Callable[[str], Awaitable[Any]]:
        """Return the session opener for a vocabulary. ``open_client`` creates every client."""
        if not vocabulary.startswith("_") and vocabulary in self._system.vocabularies:
            return partial(self._session_at, vocabulary)
        return super().__getattr__(vocabulary)

    async def _wait_for_listeners(self) -> None:
        """Do not wait, because a router may listen only after the cluster has been formed."""

    async def _create_namespace(self) -> bool:
        try:
            await call_plugin(self._system.create_namespace, self._spec, self._first_address())
        except _SERVER_ERRORS as error:
            self.awaited = f"create_namespace failed with {error!r}"
            raise
        return True

    def _first_address(self) -> str:
        return self._client_address(self._spec.nodes[0])

    async def settings(self) -> Mapping[str, str]:
        return await self._system.server_settings(self._first_address())

    async def stop(self) -> None:
        await asyncio.gather(self._system.disconnect(), super().stop())


class _Existing(_Started):
    """An existing cluster. The test's nodes are assigned to its addresses round-robin."""

    _may_have_namespace = False

    def _client_address(self, node: str) -> str:
        return dict(zip(self._spec.nodes, cycle(addresses_of(self._spec)), strict=False))[node]

    def _server_addresses(self) -> Iterable[str]:
        return addresses_of(self._spec)

    async def ready(self) -> None:
        """Query the version of every server, and create the namespace.

        Raises:
            HostError: a server does not respond, or rejects the login or the namespace.
        """
        try:
            for address in self._server_addresses():
                await self._system.server_version(address)
            address, self._may_have_namespace = self._first_address(), True
            await self._create_namespace()
        except _SERVER_ERRORS as error:
            raise HostError(f"cannot use the server at {address}: {error}") from error

    async def primaries(self) -> Sequence[str]:
        return ()

    async def stop(self) -> None:
        """Remove the namespace, or raise HostError."""
        system, address = self._system, self._first_address()
        try:
            if self._may_have_namespace:
                await call_plugin(system.drop_namespace, self._spec, address)
        except _SERVER_ERRORS as error:
            raise HostError(
                f"could not delete the test's data from {address}: {error}. Delete "
                f"{system.namespace} yourself."
            ) from error
        finally:
            await system.disconnect()
