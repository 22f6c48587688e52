"""A system that runs already, and whose clients are the user's program."""

from __future__ import annotations

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.systems.client_program.process import Clients, KvSession, TxnSession
from splitbrain.systems.endpoint_system import EndpointSystem, TrackedSystem, addresses_of
from splitbrain.systems.existing_system import refuse_faults


class ClientProgramSystem(EndpointSystem):
    """Whatever runs already: --endpoints, to which your --client-program speaks; no faults."""

    name = "client-program"

    def validate(self, spec: TestSpec) -> None:
        """Refuse a test without an address or a program.

        Raises:
            RequestError: the address or the program is missing, or an address contains a password.
            Unsupported: faults.
        """
        if not spec.options.keys() >= {"endpoints", "client-program"}:
            raise RequestError(
                "system client-program needs --endpoints ADDRESS and --client-program COMMAND"
            )
        addresses_of(spec)
        refuse_faults(spec)


class ExistingSystemByProgram(TrackedSystem):
    """See ``contracts.system.RunningSystem``."""

    def __init__(self, spec: TestSpec, clients: Clients) -> None:
        super().__init__(spec, self._open)
        self._clients = clients
        self._addresses = {node: endpoint.url for node, endpoint in self.endpoints.items()}

    async def _open(self, address: str) -> KvSession:
        node = next(node for node, url in self._addresses.items() if url == address)
        return KvSession(*await self._clients.open(node, self._addresses))

    async def ready(self) -> None:
        """Start a client for each address; the workload tests what else it supports.

        Raises:
            HostError: a client cannot connect.
        """
        for address in dict.fromkeys(self._addresses.values()):
            try:
                await (await self._open(address)).close()
            except (Definite, Undetermined) as error:
                raise HostError(f"client program: no way to {address}: {error}") from None

    async def txn(self, node: str) -> TxnSession:
        client = await self._clients.open(node, self._addresses)
        return TxnSession(*client, self.prefix, self.changed)
