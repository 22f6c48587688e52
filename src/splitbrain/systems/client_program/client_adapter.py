"""Replaces a system's clients with the user's client program."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Mapping
from functools import partial
from itertools import cycle
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.confinement import ConfinesClients
from splitbrain.contracts.declarations import FaultModel, Server, Timeouts
from splitbrain.contracts.deployment import Deployment
from splitbrain.contracts.evidence import Evidence, call_explain
from splitbrain.contracts.running import Opener
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import HasRunInfo, provides
from splitbrain.contracts.system import SystemUnderTest, op_timeout_of
from splitbrain.contracts.testbed import Inhabited, Links, Node, Program, Testbed
from splitbrain.errors import (
    Definite,
    HostError,
    RequestError,
    Undetermined,
    Unsupported,
)
from splitbrain.substrates.docker import client_service
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.systems.client_program.command import (
    ClientProgramOptions,
    argv_of,
    has_client_program,
)
from splitbrain.systems.client_program.conformance import ClientCheck
from splitbrain.systems.client_program.operations import vocabularies_of
from splitbrain.systems.client_program.process import (
    ClientProcess,
    Clients,
    KvSession,
    LogSession,
    TxnSession,
)
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.jsonlines import Ask
from splitbrain.systems.written_keys import LOG_WRITES, TrackedSession, delete_keys

_WHOLE_TRANSACTIONS: Final = frozenset({"append", "wr", "mini"})
"""Workloads whose transactions fit in one request, because no write depends on a read."""
_READ_PAUSE_S: Final = 0.1
_MISTAKES: Final = {
    **dict.fromkeys(
        ("failed-write-visible", "aborted-read", "G1a"),
        "the client program replied that a write had no effect, but it had one. Unless the server "
        "guarantees that for this error, reply with code 13 (outcome unknown)",
    ),
    "garbage-read": "the client program may have changed a value or its JSON type. To rule that "
    "out, run 'splitbrain check-client'",
}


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
        await ClientCheck(self, self._open, self.namespace, self._written_keys).run()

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


class ServedByProgram(Deployment):
    """Nodes that have no client other than the program, which therefore shows when they are ready."""

    async def wait_ready(self) -> None:
        """Wait for a read through each node, because a port opens before there is a leader."""
        clients = NodeClients(self.system, self.spec, self.testbed)
        for node in self.spec.nodes:
            await self.wait_until(
                partial(self.is_ready, node), f"{node} at {self.address(node)}"
            )
        if self.spec.vocabulary in ("kv", "txn"):
            for node in self.spec.nodes:
                await self.wait_until(partial(self._can_read, clients, node))
        await ClientCheck(self, clients.open, clients.prefix, set()).run()

    async def _can_read(self, clients: NodeClients, node: str) -> bool:
        try:
            async with closing(await clients.openers[self.spec.vocabulary](node)) as session:
                if isinstance(session, KvSession):
                    await session.get("ready")
                else:
                    await session.do([["r", f"{clients.prefix}ready", None]])
        except (Definite, Undetermined) as error:
            rule = "reply with error 20, and follow any redirect to the leader"
            if error.code == "timeout":
                rule = "flush its output after each reply"
            self._awaited = (
                f"a read of an absent key through {node} failed with '{error}'. If the server "
                f"works, note that the client program must {rule}"
            )
            await asyncio.sleep(_READ_PAUSE_S)
            return False
        return True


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


class AnyContainers(SystemUnderTest):
    """Any containers (--compose or --container), tested through your --client-program."""

    name = AnyServers.name
    election_s = 1.5  # a guess, which the option election-seconds replaces
    server = Server(native=True)
    faults = FaultModel(restarts=False)  # a container that keeps its command is never stopped
    Deployment = ServedByProgram

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        return Program(name="container")  # it keeps its own command

    def timeouts(self, spec: TestSpec) -> Timeouts:
        return Timeouts(election_s=RunOptions.of(spec).election_seconds or self.election_s)


def with_client_program(system: SystemUnderTest, spec: TestSpec) -> SystemUnderTest:
    """Return the system, or a copy that describes the test's client program as its clients."""
    if not has_client_program(spec):
        return system
    docker = DockerOptions.of(spec)
    if type(system) is AnyServers and docker.attached and not spec.has_endpoints:
        system = AnyContainers()
    described = copy.copy(system)
    vars(described).update(
        client=None,
        checks=(),
        vocabularies=vocabularies_of(spec),
        # A program receives the addresses of all nodes, and configures its own driver.
        driver=replace(
            system.driver,
            timestamps=False,
            sticky=False,
            proxied=not docker.client_service,
            retries=(),
        ),
        consistency=lambda spec: system.consistency(spec) or "strong-serializable",
        explain=partial(_explain, system),
    )
    return described


def _explain(
    system: SystemUnderTest,
    spec: TestSpec,
    kind: str,
    settings: Mapping[str, str] | None = None,
    *,
    evidence: Evidence | None = None,
) -> str:
    """Return the system's explanation, or else the mistake with which a program could cause this."""
    if evidence is None:
        explanation = system.explain(spec, kind, settings)
    else:
        explanation = call_explain(system.explain, spec, kind, settings, evidence)
    return explanation or _MISTAKES.get(kind, "")


class NodeClients:
    """Starts a client program for the test's own nodes."""

    def __init__(self, system: SystemUnderTest, spec: TestSpec, testbed: Testbed) -> None:
        argv = argv_of(spec)
        docker = DockerOptions.of(spec)
        if docker.client_service and provides(testbed, HasRunInfo):
            argv = [*client_service.exec_argv(docker, testbed.run.label), *argv]
        confining = None
        if not docker.client_service and provides(testbed, ConfinesClients):
            confining = testbed
        timeout_s = op_timeout_of(system, spec)
        self._clients = Clients(
            argv,
            timeout_s,
            system.driver.login,
            confining,
            is_in_container=bool(docker.client_service),
        )
        self._testbed = testbed
        self.prefix = testbed.key_prefix if provides(testbed, Inhabited) else ""
        self.openers: Mapping[str, Opener] = {
            "kv": partial(self._session, KvSession),
            "txn": partial(self._session, TxnSession),
            "kafka": partial(self._session, LogSession),
        }

    async def open(self, node: str) -> tuple[ClientProcess, Ask]:
        addresses = {name: self._testbed.client_address(name) for name in self._testbed.nodes}
        return await self._clients.open(node, addresses)

    async def _session(self, kind: type[KvSession | TxnSession | LogSession], node: str) -> Any:
        return kind(*await self.open(node), self.prefix)


def reject_program_options(spec: TestSpec) -> None:
    """Raise RequestError if a test without a client program has an option for one."""
    for name in ("client-operations", "client-service", "check-client-replies"):
        if name in spec.builtin_options:
            raise RequestError(f"option {name} requires --client-program", option=name)


def validate_program(system: SystemUnderTest, spec: TestSpec) -> None:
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
    if ClientProgramOptions.of(spec).check_client_replies:
        _require_checkable(system, spec)
    is_bundled = not any(path.endswith(".py") for path in spec.load)
    if spec.vocabulary == "txn" and spec.workload not in _WHOLE_TRANSACTIONS and is_bundled:
        raise Unsupported(
            f"a client program cannot run the workload {spec.workload!r}. The program "
            "receives each transaction as one request, but this workload's writes depend "
            "on reads in the same transaction. Supported transactional workloads: "
            f"{', '.join(sorted(_WHOLE_TRANSACTIONS))}",
            setting="workload",
        )


def _require_checkable(system: SystemUnderTest, spec: TestSpec) -> None:
    if not (spec.has_endpoints or issubclass(system.Deployment, ServedByProgram)):
        raise RequestError(
            "the check of a client program requires a system file (--load FILE.toml), --compose, "
            "--container or --endpoints"
        )
    if not OperationOptions.of(spec).client_operations:
        raise RequestError(
            "the client program does not declare its operations. Before it reads any input, it "
            'must print and flush a line such as {"operations": ["read", "write"]}'
        )
