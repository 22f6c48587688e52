"""Replaces the clients of any system, or of existing servers, with the user's program."""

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
from splitbrain.systems.existing_system import refuse_faults
from splitbrain.systems.jsonlines import Ask

_WHOLE_TRANSACTIONS: Final = frozenset({"append", "wr", "mini"})
"""Workloads whose transactions can be sent whole, because no write depends on a read."""


class ClientProgramOptions(Options, owner="client-program"):
    client_program: str | None = option(
        None,
        "Command of a program that replaces the system's clients, as with --client-program.",
    )


class ClientProgramSystem(EndpointSystem):
    """Whatever runs already: --endpoints, to which your --client-program speaks; no faults."""

    name = "client-program"

    def validate(self, spec: TestSpec) -> None:
        """Refuse a test without an address or a program.

        Raises:
            RequestError: the address or the program is missing, or an address contains a password.
            Unsupported: faults.
        """
        if not has_endpoints(spec) or ClientProgramOptions.of(spec).client_program is None:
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


def by_program(system: System, spec: TestSpec) -> System:
    """The system; if the test names a client program, with that as its clients."""
    command = ClientProgramOptions.of(spec).client_program
    return system if command is None else cast("System", _Adapter(system))


class _Adapter:
    """See ``contracts.system.System``; everything else is passed to the system itself."""

    vocabularies = frozenset({"kv", "txn"})
    timestamps = False
    bound = False  # a program knows the addresses of all nodes
    checks = ()

    def __init__(self, inner: System) -> None:
        self.inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def level(self, spec: TestSpec) -> str:
        """What transactions promise: the strictest level, if the system does not say."""
        return self.inner.level(spec) or "strong-serializable"

    def validate(self, spec: TestSpec) -> None:
        """Refuse a program that cannot be executed, and workloads that it does not support.

        Raises:
            RequestError: the program does not exist.
            Unsupported: transactions whose writes depend on what they read.
        """
        argv_of(spec)
        if spec.substrate == "sim":
            raise Unsupported("--client-program needs real nodes: choose --on local")
        if (
            spec.vocabulary == "txn"
            and spec.workload not in _WHOLE_TRANSACTIONS
            and not spec.load
        ):
            raise Unsupported(
                f"workload {spec.workload!r} decides by what it reads, and a client program gets "
                f"transactions whole; it can do {', '.join(sorted(_WHOLE_TRANSACTIONS))}"
            )
        self.inner.validate(spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        argv, timeout_s = argv_of(spec), self.inner.op_timeout_s(spec)
        if has_endpoints(spec):
            return ExistingSystemByProgram(spec, Clients(argv, timeout_s))
        # Servers that the test starts may need a password that only the test knows.
        clients = Clients(argv, timeout_s, self.inner.login)
        running = await self.inner.start(spec, testbed, random, pacer)
        return cast("RunningSystem", _Running(running, testbed, clients))


class _Running:
    """See ``contracts.system.RunningSystem``; everything else is passed to the system itself."""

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
    """The program and its arguments, as a shell would split them.

    Raises:
        RequestError: it cannot be executed.
    """
    command = ClientProgramOptions.of(spec).client_program or ""
    try:
        argv = shlex.split(command)
    except ValueError as error:
        raise RequestError(f"--client-program {command!r}: {error}") from None
    if not argv or shutil.which(argv[0]) is None:
        problem = "is no file" if argv and not os.path.exists(argv[0]) else "cannot be run"
        raise RequestError(
            f"--client-program {command!r}: {argv[0] if argv else 'nothing'!r} {problem}; build it, or "
            "make it executable by chmod +x"
        )
    return argv
