"""The earlier base classes of plugins. They run as a ``Deployment`` that calls their methods."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, NoReturn

from msgspec.structs import replace

from splitbrain._compat.systems.adapter import OldSystem, adapt, call_routine, server_of
from splitbrain._compat.systems.base import System, variations_of
from splitbrain.contracts.declarations import FaultModel
from splitbrain.contracts.deployment import (
    Deployment,
    accepts_connections,
    client_factory,
    poll_leaders,
    raise_crash,
)
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.contracts.variation import reject_unused_settings
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.env.threads import call_plugin
from splitbrain.errors import RequestError
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.deployment_calls import portable
from splitbrain.systems.programs import program_on, start_programs
from splitbrain.systems.requirements import (
    impossible_for_server,
    reject_existing_containers,
    reject_faults,
    reject_unproxied,
    require_packages,
    require_programs,
    require_simulator,
    required_addresses,
)


class ProgramSystem(System):
    """The earlier base class of systems that run one program on each node."""

    client: Callable[[str, float], Any] | Mapping[str, Callable[[str, float], Any]]
    same_addresses: bool = False
    drivers: Mapping[str, str] = {}
    simulated: bool = True
    needs_mounts = True
    fault_model: Mapping[Fault, Limit] = dict.fromkeys(FaultModel.DEFAULT, Limit())
    asked_who_leads = True
    proxied_clients = True

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        raise NotImplementedError  # validate rejects a class that does not override this

    def open_client(self, spec: TestSpec, address: str) -> Any:
        return client_factory(adapt(self), spec.vocabulary)(address, self.op_timeout_s(spec))

    async def leads(self, address: str) -> bool:
        return False

    async def server_version(self, address: str) -> str:
        return ""

    async def server_time(self, address: str) -> float | None:
        return None

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return 2.0 * self.election_s

    def validate(self, spec: TestSpec) -> None:
        if type(self).program is ProgramSystem.program or not hasattr(type(self), "client"):
            raise RequestError(
                f"system {self.name!r} must define the method program(self, spec, node, "
                "links) and the class attribute client. See "
                "docs/getting-started/own-service.md."
            )
        if spec.vocabulary == "txn" and client_factory(adapt(self), "txn") is not None:
            # Keys in transactions get no prefix, so they could overwrite existing data.
            reject_existing_containers(spec, self.name)
        reject_unused_settings(variations_of(self), spec)
        self.refuse_control(spec)
        require_packages(self.drivers)
        self.refuse_missing(spec)

    async def serves(self, address: str) -> bool:
        return await accepts_connections(address)

    async def primaries(self, spec: TestSpec, testbed: Testbed) -> Sequence[str]:
        async def leads(node: str) -> bool:
            return await self.leads(testbed.client_address(node))

        if type(self).leads is ProgramSystem.leads:
            return ()
        return await poll_leaders(leads, testbed.nodes)

    def _reports_leaders(self) -> bool:
        names = ("leads", "primaries", "start")
        return any(
            getattr(type(self), name) is not getattr(ProgramSystem, name) for name in names
        )

    def refuse_missing(self, spec: TestSpec) -> None:
        require_programs(OldSystem(self), spec)

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        return impossible_for_server(self.name, server_of(self), spec)

    def refuse_control(self, spec: TestSpec) -> None:
        require_simulator(OldSystem(self), spec, is_allowed=self.simulated)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        await self.launch(spec, testbed)
        return Running(self, spec, testbed)

    async def launch(self, spec: TestSpec, testbed: Testbed) -> None:
        await start_programs(OldSystem(self), spec, testbed, testbed.nodes)

    def program_for_joining(self, spec: TestSpec, testbed: Testbed, name: str) -> Program:
        routine = self.routine_operations().get("joining_program")
        build = partial(routine.method, spec) if routine else None
        return program_on(OldSystem(self), spec, testbed, name, build)


class EndpointSystem(ProgramSystem):
    """The earlier base class of systems that test existing servers."""

    simulated = False
    takes_endpoints = True
    fault_model: Mapping[Fault, Limit] = {}
    election_s = 2.5  # a guess, because the real election timeout is unknown

    def validate(self, spec: TestSpec) -> None:
        if not hasattr(type(self), "client"):
            raise RequestError(
                f"system {self.name!r} must define the class attribute client. See "
                "docs/guides/add-a-database.md."
            )
        reject_unproxied(spec, required_addresses(spec))
        reject_faults(spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        return Running(self, spec, testbed)


class NamespacedSystem(ProgramSystem):
    """The earlier base class of systems that keep each run's data in a namespace."""

    simulated = False
    takes_endpoints = True
    namespace: str = ""

    def create_namespace(self, spec: TestSpec, address: str) -> object:
        return None

    def drop_namespace(self, spec: TestSpec, address: str) -> object:
        raise NotImplementedError  # validate rejects a class that does not override this

    async def server_settings(self, address: str) -> Mapping[str, str]:
        return {}

    async def disconnect(self) -> None:
        """Close any connections that the system itself has opened. Called at the end of the run."""

    def validate(self, spec: TestSpec) -> None:
        if not spec.has_endpoints:
            reject_existing_containers(spec, self.name)
            super().validate(spec)
            return
        if type(self).drop_namespace is NamespacedSystem.drop_namespace:
            raise RequestError(
                f"system {self.name!r} cannot be used with --endpoints, because it could not "
                "delete the test's data. Define the method drop_namespace(self, spec, address)."
            )
        reject_unused_settings(variations_of(self), spec)
        reject_unproxied(spec, required_addresses(spec))
        reject_faults(spec)
        require_packages(self.drivers)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        running = Running(self, spec, testbed, NamespacedCalls)
        self.namespace = running.deployment.namespace
        if not spec.has_endpoints:
            await self.launch(spec, testbed)
            running.simulate_clients(type(self))
        return running


class _RunView(SimpleNamespace):
    """What a routine operation can use of the run in a simulation."""

    def __getattr__(self, name: str) -> NoReturn:
        from splitbrain.systems.simulated.client_process import reject_in_simulation

        reject_in_simulation("run", name)


class _PodView:
    """A testbed of pods, with the client addresses that only a deployment has."""

    def __init__(self, deployment: Deployment) -> None:
        self._testbed = deployment.testbed
        self.client_address = deployment.address

    def __getattr__(self, name: str) -> Any:
        return getattr(self._testbed, name)


class ProgramCalls(Deployment):
    """Calls the methods of a ``ProgramSystem``."""

    async def is_listening(self, node: str) -> bool:
        return await accepts_connections(self.address(node))

    async def initialize(self) -> None:
        await call_plugin(self.system.routines["initialize"].method, self.spec, self.testbed)

    async def is_ready(self, node: str) -> Any:
        return await self.system.inner.serves(self.address(node))

    def open_client(self, address: str, vocabulary: str) -> Any:
        return self.system.inner.open_client(replace(self.spec, vocabulary=vocabulary), address)

    async def leaders(self) -> Any:
        testbed = _PodView(self) if self.spec.traits.controls_endpoints else self.testbed
        return await self.system.inner.primaries(self.spec, testbed)

    async def server_version(self, node: str) -> Any:
        return await self.system.inner.server_version(self.address(node))

    async def server_time(self, node: str) -> Any:
        return await self.system.inner.server_time(self.address(node))

    async def old_routine(
        self, name: str, is_probe: bool, arguments: Sequence[str], fields: dict[str, Any]
    ) -> Any:
        run = _RunView(spec=self.spec, testbed=self.testbed, **fields)
        return portable(
            name, await call_routine(self.system.inner, run, name, is_probe, arguments)
        )


class NamespacedCalls(ProgramCalls):
    """Calls the methods of a ``NamespacedSystem``."""

    async def is_listening(self, node: str) -> bool:
        return True  # a router may listen only after the cluster has been formed

    async def create_namespace(self) -> None:
        await call_plugin(
            self.system.inner.create_namespace, self.spec, self.address(self.spec.nodes[0])
        )

    async def drop_namespace(self) -> None:
        await call_plugin(
            self.system.inner.drop_namespace, self.spec, self.address(self.spec.nodes[0])
        )

    async def server_settings(self) -> Any:
        return await self.system.inner.server_settings(self.address(self.spec.nodes[0]))

    async def close(self) -> None:
        await self.system.inner.disconnect()


class Running(DeployedCluster):
    """A ``ProgramSystem`` whose nodes have been launched."""

    _is_old_plugin = True

    def __init__(
        self,
        system: Any,
        spec: TestSpec,
        testbed: Testbed,
        kind: type[Deployment] = ProgramCalls,
    ) -> None:
        super().__init__(OldSystem(system), spec, testbed, kind)
        self._system = system
        self.wait_until = self.deployment.wait_until
        self.raise_crash = partial(raise_crash, testbed)
        if kind is ProgramCalls:
            self.simulate_clients(type(system))

    async def kv(self, node: str) -> Any:
        return await self.openers["kv"](node)

    def _observer_class(self) -> type[Deployment]:
        return ProgramCalls

    def _origin(self) -> type:
        return type(self._system)

    async def _initialize(self) -> None:
        routine = self._system.routine_operations().get("initialize")
        if routine and not routine.unavailable(self._spec):
            for node in self._testbed.nodes:
                is_listening = partial(self._calls.method, "is_listening", node)
                await self.deployment.wait_until(
                    is_listening, f"{node} at {self.deployment.address(node)}"
                )
            await super()._initialize()
