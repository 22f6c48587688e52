"""Replaces a system's clients with the user's client program."""

from __future__ import annotations

import copy
import os
import shlex
import shutil
from collections.abc import Mapping
from functools import partial
from itertools import cycle
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.contracts.deployment import Deployment
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.running import Opener
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import provides
from splitbrain.contracts.system import SystemUnderTest, op_timeout_of
from splitbrain.contracts.testbed import Inhabited, Testbed
from splitbrain.errors import Definite, HostError, RequestError, Undetermined, Unsupported
from splitbrain.systems.client_program.process import (
    ClientProcess,
    Clients,
    KvSession,
    LogSession,
    TxnSession,
)
from splitbrain.systems.jsonlines import Ask
from splitbrain.systems.written_keys import LOG_WRITES, TrackedSession, delete_keys

_WHOLE_TRANSACTIONS: Final = frozenset({"append", "wr", "mini"})
"""Workloads whose transactions fit in one request, because no write depends on a read."""


class ClientProgramOptions(Options, owner="client-program"):
    client_program: str | None = option(
        None,
        "Command that starts your own client program, which then performs the test's "
        "operations instead of splitbrain's built-in client. Equivalent to --client-program.",
    )


class ProgramDeployment(Deployment):
    """Existing servers that are accessed through a client program."""

    routes_connections = True

    def __init__(self) -> None:
        self._clients = Clients(argv_of(self.spec), self.timeout_s)
        self._written_keys: set[str] = set()
        self._cleanup_nodes = cycle(self.spec.nodes)  # a repeated cleanup tries the next node

    async def _open(self, node: str) -> tuple[ClientProcess, Ask]:
        return await self._clients.open(
            node, {name: self.address(name) for name in self.spec.nodes}
        )

    async def check_servers(self) -> None:
        for address, node in {self.address(node): node for node in self.spec.nodes}.items():
            try:
                await KvSession(*await self._open(node)).close()
            except (Definite, Undetermined) as error:
                raise HostError(
                    f"the client program cannot connect to {address}: {error}"
                ) from None

    async def open_session(self, node: str, vocabulary: str) -> Any:
        if vocabulary == "txn":
            return TxnSession(*await self._open(node), self.namespace, self._written_keys)
        if vocabulary == "kafka":
            session = LogSession(*await self._open(node))
            return TrackedSession(session, self._written_keys, LOG_WRITES)
        return TrackedSession(KvSession(*await self._open(node)), self._written_keys)

    async def drop_namespace(self) -> None:
        if self._written_keys:
            session = KvSession(*await self._open(next(self._cleanup_nodes)))
            await delete_keys(session, self._written_keys)


class AnyServers(SystemUnderTest):
    """Any existing cluster (--endpoints), tested through your --client-program."""

    name = "client-program"
    election_s = 2.5  # a guess, because the real election timeout is unknown
    Deployment = ProgramDeployment

    def validate(self, spec: TestSpec) -> None:
        if not (spec.has_endpoints and has_client_program(spec)):
            raise RequestError(
                "--endpoints ADDRESS or --client-program COMMAND is missing. To test existing "
                "servers with your own client program, pass both",
                setting="endpoints",
            )


def has_client_program(spec: TestSpec) -> bool:
    return ClientProgramOptions.of(spec).client_program is not None


def with_client_program(system: SystemUnderTest, spec: TestSpec) -> SystemUnderTest:
    """Return the system, or a copy that describes the test's client program as its clients."""
    if not has_client_program(spec):
        return system
    described = copy.copy(system)
    vars(described).update(
        client=None,
        checks=(),
        vocabularies=frozenset({"kv", "txn", "kafka"}),
        # A program receives the addresses of all nodes, and configures its own driver.
        driver=replace(system.driver, timestamps=False, sticky=False, proxied=True, retries=()),
        consistency=lambda spec: system.consistency(spec) or "strong-serializable",
    )
    return described


def program_openers(
    system: SystemUnderTest, spec: TestSpec, testbed: Testbed
) -> Mapping[str, Opener]:
    """Return the openers of a client program's sessions with the test's own nodes."""
    clients = Clients(argv_of(spec), op_timeout_of(system, spec), system.driver.login)
    prefix = testbed.key_prefix if provides(testbed, Inhabited) else ""

    async def open_session(kind: type[KvSession | TxnSession | LogSession], node: str) -> Any:
        addresses = {name: testbed.client_address(name) for name in testbed.nodes}
        return kind(*await clients.open(node, addresses), prefix)

    return {
        "kv": partial(open_session, KvSession),
        "txn": partial(open_session, TxnSession),
        "kafka": partial(open_session, LogSession),
    }


def validate_program(spec: TestSpec) -> None:
    """Reject a program that cannot be executed, and workloads that a program cannot run.

    Raises:
        RequestError: the program does not exist.
        Unsupported: the workload has transactions whose writes depend on their reads.
    """
    argv_of(spec)
    if spec.is_simulated:
        raise Unsupported(
            "--client-program cannot be used with simulated nodes. Use --on local."
        )
    if spec.vocabulary == "txn" and spec.workload not in _WHOLE_TRANSACTIONS and not spec.load:
        raise Unsupported(
            f"a client program cannot run the workload {spec.workload!r}. The program "
            "receives each transaction as one request, but this workload's writes depend "
            "on reads in the same transaction. Supported transactional workloads: "
            f"{', '.join(sorted(_WHOLE_TRANSACTIONS))}",
            setting="workload",
        )


def argv_of(spec: TestSpec) -> list[str]:
    """Split the command of the client program into arguments, as a shell would.

    Raises:
        RequestError: the program cannot be executed.
    """
    command = ClientProgramOptions.of(spec).client_program or ""
    try:
        argv = shlex.split(command)
    except ValueError as error:
        raise RequestError(
            f"--client-program {command!r}: {error}", setting="client-program"
        ) from None
    if not argv or shutil.which(argv[0]) is None:
        problem = (
            "does not exist" if argv and not os.path.exists(argv[0]) else "is not executable"
        )
        raise RequestError(
            f"invalid --client-program {command!r}: {argv[0] if argv else ''!r} {problem}. "
            "Build the program, or make it executable with chmod +x."
        )
    return argv
