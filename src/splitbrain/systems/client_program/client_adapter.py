"""Replaces a system's clients with the user's client program."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Mapping
from functools import cached_property, partial
from itertools import cycle
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.confinement import ConfinesClients
from splitbrain.contracts.declarations import FaultModel, Server, Timeouts
from splitbrain.contracts.deployment import Deployment
from splitbrain.contracts.evidence import Evidence, call_explain
from splitbrain.contracts.running import Opener, ProgramClients
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import HasRunInfo, provides
from splitbrain.contracts.system import SystemUnderTest, op_timeout_of
from splitbrain.contracts.testbed import Inhabited, Links, Node, Program, Testbed
from splitbrain.contracts.workload import Workload
from splitbrain.env.tasks import run_all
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
from splitbrain.systems.client_program.objects import CounterSession, LockSession, QueueSession
from splitbrain.systems.client_program.operations import vocabularies_of
from splitbrain.systems.client_program.process import (
    Clients,
    Connection,
    KvSession,
    LogSession,
    TxnSession,
)
from splitbrain.systems.client_program.readiness import why_unserved
from splitbrain.systems.clients import Prefixed
from splitbrain.systems.jsonlines import Ask
from splitbrain.systems.written_keys import KEY_WRITES, LOG_WRITES, TrackedSession, delete_keys

_SESSIONS: Final[Mapping[str, Any]] = {
    "kv": KvSession,
    "txn": TxnSession,
    "kafka": LogSession,
    "lock": LockSession,
    "queue": QueueSession,
    "rpc": CounterSession,
}
_READ_PAUSE_S: Final = 0.1
_MISTAKES: Final = {
    **dict.fromkeys(
        ("failed-write-visible", "aborted-read", "G1a", "dirty-update"),
        "the client program replied that a write had no effect, but it had one. Unless the server "
        "guarantees that for this error, reply with code 13 (outcome unknown)",
    ),
    "garbage-read": "the client program may have changed a value or its JSON type. To rule that "
    "out, run 'splitbrain check-client'",
}
_LEASES: Final = (
    "if the lock has a lease, the lease may have expired while a fault delayed its holder"
)


class ProgramDeployment(Deployment):
    """Existing servers that are accessed through a client program. Its sessions prefix their keys."""

    routes_connections = True

    def __init__(self) -> None:
        self._clients = Clients(argv_of(self.spec), self.timeout_s, spec=self.spec)
        self._written_keys: set[str] = set()
        self._cleanup_nodes = cycle(self.spec.nodes)  # a repeated cleanup tries the next node

    async def _open(self, node: str) -> tuple[Connection, Ask]:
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

    def program_clients(self) -> ProgramClients:
        stop = self._clients.stop
        check = ClientCheck(self, self._open, stop, self.namespace, self._written_keys)
        return ProgramClients(stop, check.run)

    async def open_session(self, node: str, vocabulary: str) -> Any:
        kind, opened = _SESSIONS[vocabulary], await self._open(node)
        if writes := {"kv": KEY_WRITES, "kafka": LOG_WRITES}.get(vocabulary):
            tracked = TrackedSession(kind(*opened), self._written_keys, writes)
            return Prefixed(tracked, self.namespace)
        return kind(*opened, self.namespace, self._written_keys)

    async def drop_namespace(self) -> None:
        if self._written_keys:
            session = KvSession(*await self._open(next(self._cleanup_nodes)))
            await delete_keys(session, self._written_keys)


class ServedByProgram(Deployment):
    """Nodes that have no client other than the program, which therefore shows when they are ready."""

    @cached_property
    def clients(self) -> NodeClients:
        return NodeClients(self.system, self.spec, self.testbed)

    def program_clients(self) -> ProgramClients:
        clients = self.clients
        check = ClientCheck(self, clients.open, clients.stop, clients.prefix, set())
        return ProgramClients(clients.stop, check.run)

    async def wait_ready(self) -> None:
        for node in self.spec.nodes:
            await self.wait_until(
                partial(self.is_ready, node), f"{node} at {self.address(node)}"
            )
        # Starting a program for each node during the election would only slow the servers down.
        first, *others = (partial(self._serves, node) for node in self.spec.nodes)
        await self.wait_until(first)
        await run_all(map(self.wait_until, others))

    async def _serves(self, node: str) -> bool:
        clients = self.clients
        if problem := await why_unserved(
            clients.open, node, self.spec.vocabulary, clients.prefix
        ):
            self._awaited = problem
            await asyncio.sleep(_READ_PAUSE_S)
        return not problem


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
        consistency=partial(_consistency, system),
        explain=partial(_explain, system),
    )
    return described


def _consistency(system: SystemUnderTest, spec: TestSpec) -> str:
    if spec.vocabulary != "queue":
        return system.consistency(spec) or "strong-serializable"
    own = system.consistency(spec) if "queue" in system.vocabularies else ""
    return ClientProgramOptions.of(spec).queue_guarantee or own or "fifo"


def with_program_answers(workload: Workload, spec: TestSpec) -> Workload:
    """Count a conflict as a response, because a program may build any request from several."""
    if not has_client_program(spec):
        return workload
    return replace(workload, answers=frozenset({*workload.answers, "write-conflict"}))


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
    if kind == "two-holders" and not explanation and spec.fault_names:
        return _LEASES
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
            spec=spec,
        )
        self.stop = self._clients.stop
        self._testbed = testbed
        self.prefix = testbed.key_prefix if provides(testbed, Inhabited) else ""
        self.openers: Mapping[str, Opener] = {
            vocabulary: partial(self._session, kind) for vocabulary, kind in _SESSIONS.items()
        }

    async def open(self, node: str) -> tuple[Connection, Ask]:
        addresses = {name: self._testbed.client_address(name) for name in self._testbed.nodes}
        return await self._clients.open(node, addresses)

    async def _session(self, kind: Any, node: str) -> Any:
        return kind(*await self.open(node), self.prefix)


def reject_program_options(spec: TestSpec) -> None:
    """Raise RequestError if a test without a client program has an option for one."""
    for name in ("client-operations", "client-service", *ClientProgramOptions.declarations()):
        if name in spec.options:
            subject = "check-client" if name == "check-client-replies" else f"option {name}"
            raise RequestError(f"{subject} requires --client-program", option=name)


def validate_program(system: SystemUnderTest, spec: TestSpec) -> None:
    """Reject a program that cannot be executed or checked.

    Raises:
        RequestError: the program does not exist.
        Unsupported: the nodes are simulated.
    """
    argv_of(spec)
    if spec.is_simulated:
        raise Unsupported(
            "--client-program cannot be used with simulated nodes. Use --on local."
        )
    if ClientProgramOptions.of(spec).check_client_replies:
        _require_checkable(system, spec)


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
