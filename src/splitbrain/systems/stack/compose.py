"""A running Compose project as a stack.

The services are derived from the names of the spec's nodes, so a stored run needs no Docker engine.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.contracts.declarations import FaultModel
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.services import ServiceView
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Program, Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, UnknownName, Unsupported
from splitbrain.nemesis.stacks.targets import check_targets
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.docker.substrate import live_node_names
from splitbrain.systems.clients import Prefixed
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.stack.commands import CommandSystem
from splitbrain.systems.stack.definition import ComposeStack
from splitbrain.systems.stack.system import ServiceSystem, declared_model

if TYPE_CHECKING:
    from splitbrain.substrates.docker.borrowed import BorrowedTestbed


def _by_service(nodes: Sequence[str]) -> Mapping[str, tuple[str, ...]]:
    """Group the nodes. Only those of a service with several containers have a number.

    >>> _by_service(["redis-7", "web-1", "web-2", "job", "job-2"])
    {'redis-7': ('redis-7',), 'web': ('web-1', 'web-2'), 'job': ('job',), 'job-2': ('job-2',)}
    """
    groups: dict[str, tuple[str, ...]] = {}
    for node in nodes:
        name = re.sub(r"-\d+$", "", node)
        if name in nodes:
            name = node
        groups[name] = (*groups.get(name, ()), node)
    return {name if len(group) > 1 else group[0]: group for name, group in groups.items()}


class ComposeSystem(ServiceSystem):
    """Any service may call any other with which it shares a network."""

    def __init__(self, stack: ComposeStack, spec: TestSpec) -> None:
        self._stack = stack
        self._container = CommandSystem()
        self.systems = dict.fromkeys(_by_service(spec.nodes), self._container)
        super().__init__(spec, stack.client, stack.level)
        self._name_targets(spec)

    def faults(self, spec: TestSpec) -> FaultModel:
        """Omit rolling restarts, which existing containers do not support."""
        return FaultModel(self._fault_kinds(spec), restarts=False)

    def select_nodes(self, spec: TestSpec) -> tuple[str, ...]:
        self._require_project(spec)
        services = _by_service(spec.nodes)
        stack = self._stack
        for name in (stack.entry, *stack.faults, *stack.ignore):
            if name not in services:
                raise UnknownName("Compose service", name, services)
        wanted = (
            node for name in services if name not in stack.ignore for node in services[name]
        )
        return live_node_names(replace(spec, nodes=tuple(wanted)))

    def _require_project(self, spec: TestSpec) -> None:
        if not DockerOptions.of(spec).compose:
            raise RequestError(
                f"{self.name} describes a Compose project. Add --on docker --compose PROJECT"
            )

    def services(self, spec: TestSpec) -> Sequence[ServiceView]:
        services = _by_service(spec.nodes)
        faults = self._stack.faults
        return [
            ServiceView(
                name=name,
                system=self._container,
                spec=replace(spec, nodes=nodes),
                model=declared_model(faults.get(name, True), self._container, spec),
                is_spared=not faults.get(name, True),
                calls=tuple(other for other in services if other != name),
                is_replicated=len(nodes) > 1,
                is_entry=name == self._stack.entry,
                is_proxy=False,
            )
            for name, nodes in services.items()
        ]

    def client_nodes(self, spec: TestSpec) -> Sequence[str]:
        if nodes := _by_service(spec.nodes).get(self._stack.entry):
            return nodes
        raise RequestError(f"the entry {self._stack.entry!r} is not running. Start the project")

    def validate(self, spec: TestSpec) -> None:
        self._require_project(spec)
        check_targets(spec, self.services(spec))
        if spec.vocabulary == "txn":
            raise Unsupported(
                "transactions cannot run in existing containers, because their keys could "
                "overwrite existing data. Use another workload"
            )

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        if kind == NODE_CRASH:
            return "if this service is a job that may exit, list it in ignore"
        return ""

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        for node in testbed.nodes.values():
            await node.start(Program(name=self.name))  # a container keeps its own command
        return _RunningProject(self, spec, testbed)


class _RunningProject(DeployedCluster):
    def __init__(self, stack: ComposeSystem, spec: TestSpec, testbed: Testbed) -> None:
        super().__init__(CommandSystem(), spec, testbed)
        self._stack = stack
        self._containers = cast("BorrowedTestbed", testbed)
        self.openers = {name: partial(self._session_at, name) for name in stack.clients}

    async def ready(self) -> None:
        for name, node in self._containers.nodes.items():
            awaited = f"the health check of {name} has not passed"
            await self.deployment.wait_until(node.host.is_healthy, awaited)
        for name in self._stack.client_nodes(self._spec):
            awaited = f"{name} at {self.deployment.address(name)}"
            await self.deployment.wait_until(partial(self.accepts_clients, name), awaited)

    async def _session_at(self, vocabulary: str, node: str) -> Any:
        session = await self._stack.open_session(
            self._spec, vocabulary, self.deployment.address(node)
        )
        return Prefixed(session, self._containers.key_prefix)
