"""Replaces a system's clients with the user's client program."""

from __future__ import annotations

import os
import shlex
import shutil
from typing import Any, Final, cast

from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem, System
from splitbrain.contracts.testbed import Inhabited, Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import Definite, HostError, RequestError, Undetermined, Unsupported
from splitbrain.systems.client_program.process import (
    ClientProcess,
    Clients,
    KvSession,
    TxnSession,
)
from splitbrain.systems.endpoint_system import EndpointSystem, TrackedSystem, addresses_of
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import reject_faults, reject_unproxied
from splitbrain.systems.jsonlines import Ask

_WHOLE_TRANSACTIONS: Final = frozenset({"append", "wr", "mini"})
"""Workloads whose transactions fit in one request, because no write depends on a read."""


class ClientProgramOptions(Options, owner="client-program"):
    client_program: str | None = option(
        None,
        "Command that starts your own client program, which then performs the test's "
        "operations instead of splitbrain's built-in client. Equivalent to --client-program.",
    )


class ClientProgramSystem(EndpointSystem):
    """Any existing cluster (--endpoints), tested through your --client-program."""

    name = "client-program"

    def validate(self, spec: TestSpec) -> None:
        """Reject a test that has no address or no program.

        Raises:
            RequestError: the address or the program is missing, or an address contains a password.
            Unsupported: the test requests a fault of the servers.
        """
        if not has_endpoints(spec) or ClientProgramOptions.of(spec).client_program is None:
            raise RequestError(
                "--endpoints ADDRESS or --client-program COMMAND is missing. To test existing "
                "servers with your own client program, pass both"
            )
        addresses_of(spec)
        reject_faults(spec)


class ExistingSystemByProgram(TrackedSystem):
    """An existing cluster that is accessed through a client program."""

    def __init__(self, spec: TestSpec, clients: Clients) -> None:
        super().__init__(spec, self._open)
        self._clients = clients
        self._addresses = {node: endpoint.url for node, endpoint in self.endpoints.items()}

    async def _open(self, address: str) -> KvSession:
        node = next(node for node, url in self._addresses.items() if url == address)
        return KvSession(*await self._clients.open(node, self._addresses))

    async def ready(self) -> None:
        """Start a client for each address to check that it can connect.

        Raises:
            HostError: a client cannot connect.
        """
        for address in dict.fromkeys(self._addresses.values()):
            try:
                await (await self._open(address)).close()
            except (Definite, Undetermined) as error:
                raise HostError(
                    f"the client program cannot connect to {address}: {error}"
                ) from None

    async def txn(self, node: str) -> TxnSession:
        client = await self._clients.open(node, self._addresses)
        return TxnSession(*client, self.prefix, self.changed)


def by_program(system: System, spec: TestSpec) -> System:
    """Return the system, with its clients replaced if the test specifies a client program."""
    command = ClientProgramOptions.of(spec).client_program
    return system if command is None else cast("System", _Adapter(system))


class _Adapter:
    """Wraps a ``System``, replacing its clients and delegating everything else."""

    vocabularies = frozenset({"kv", "txn"})
    timestamps = False
    bound = False  # a program receives the addresses of all nodes
    checks = ()
    proxied_clients = True
    retried_vocabularies = frozenset[str]()  # the program configures its own driver

    def __init__(self, inner: System) -> None:
        self.inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def level(self, spec: TestSpec) -> str:
        """Return the system's consistency model, or the strictest one if it declares none."""
        return self.inner.level(spec) or "strong-serializable"

    def validate(self, spec: TestSpec) -> None:
        """Reject a program that cannot be executed, and workloads that a program cannot run.

        Raises:
            RequestError: the program does not exist.
            Unsupported: the workload has transactions whose writes depend on their reads.
        """
        argv_of(spec)
        if spec.substrate == "sim":
            raise Unsupported(
                "--client-program cannot be used with simulated nodes. Use --on local."
            )
        if (
            spec.vocabulary == "txn"
            and spec.workload not in _WHOLE_TRANSACTIONS
            and not spec.load
        ):
            raise Unsupported(
                f"a client program cannot run the workload {spec.workload!r}. The program "
                "receives each transaction as one request, but this workload's writes depend "
                "on reads in the same transaction. Supported transactional workloads: "
                f"{', '.join(sorted(_WHOLE_TRANSACTIONS))}"
            )
        self.inner.validate(spec)
        if has_endpoints(spec):
            reject_unproxied(spec, addresses_of(spec))

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        argv, timeout_s = argv_of(spec), self.inner.op_timeout_s(spec)
        if has_endpoints(spec):
            return ExistingSystemByProgram(spec, Clients(argv, timeout_s))
        # Servers that the test starts may require a generated password.
        clients = Clients(argv, timeout_s, self.inner.login)
        running = await self.inner.start(spec, testbed, random, pacer)
        return cast("RunningSystem", _Running(running, testbed, clients))


class _Running:
    """Wraps a ``RunningSystem``, replacing its sessions and delegating everything else."""

    def __init__(self, inner: RunningSystem, testbed: Testbed, clients: Clients) -> None:
        self.inner = inner
        self._clients = clients
        self._prefix = testbed.key_prefix if isinstance(testbed, Inhabited) else ""
        self._testbed = testbed

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    async def _open(self, node: str) -> tuple[ClientProcess, Ask]:
        addresses = {name: self._testbed.client_address(name) for name in self._testbed.nodes}
        return await self._clients.open(node, addresses)

    async def kv(self, node: str) -> KvSession:
        return KvSession(*await self._open(node), self._prefix)

    async def txn(self, node: str) -> TxnSession:
        return TxnSession(*await self._open(node), self._prefix)


def argv_of(spec: TestSpec) -> list[str]:
    """Split the command of the client program into arguments, as a shell would.

    Raises:
        RequestError: the program cannot be executed.
    """
    command = ClientProgramOptions.of(spec).client_program or ""
    try:
        argv = shlex.split(command)
    except ValueError as error:
        raise RequestError(f"--client-program {command!r}: {error}") from None
    if not argv or shutil.which(argv[0]) is None:
        problem = (
            "does not exist" if argv and not os.path.exists(argv[0]) else "is not executable"
        )
        raise RequestError(
            f"invalid --client-program {command!r}: {argv[0] if argv else ''!r} {problem}. "
            "Build the program, or make it executable with chmod +x."
        )
    return argv
