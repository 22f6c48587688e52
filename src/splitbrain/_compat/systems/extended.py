"""Gives a current description the old interface, so that an old plugin can extend it.

Calls go both ways. An old method that the plugin inherits calls the description's *class*. The
description's *instance* has its methods replaced by the old ones, so that it sees the plugin's
overrides. The same applies to the deployment.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from types import SimpleNamespace
from typing import Any, ClassVar, Final

from msgspec.structs import replace

from splitbrain._compat.systems.adapter import OldSystem
from splitbrain._compat.systems.base import System
from splitbrain._compat.systems.programs import (
    NamespacedCalls,
    NamespacedSystem,
    ProgramSystem,
    Running,
)
from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.declarations import FaultModel
from splitbrain.contracts.deployment import Deployment, Sessions, accepts_connections
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.routine import MARK, deployment_routines
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import draw_options
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.contracts.variation import node_counts
from splitbrain.env import Pacer
from splitbrain.env.plugin_attributes import is_bundled
from splitbrain.env.random import Random
from splitbrain.env.threads import call_plugin
from splitbrain.substrates.tools.procfs import LAUNCHER
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.lifecycle import start_system, validate_system
from splitbrain.systems.requirements import impossible_for_server

_OLD_NAMES: Final = {
    "is_ready": "serves",
    "leaders": "primaries",
    "close": "disconnect",
    **{
        name: name
        for name in ("open_client", "create_namespace", "drop_namespace", "server_settings")
    },
}
"""The overrides that only the databases with ``open_client`` ever called."""


class Extended(System):
    """The base class of the old forms of descriptions.

    Attributes:
        _current_class: the description.
        _renamed: maps the description's own attributes to their old names.
        _first_model: the ``fault_model`` that the plugin inherits.
        _first_also: the bundled system's ``also_withstands``.
    """

    _current_class: ClassVar[Any]
    _renamed: ClassVar[Mapping[str, str]] = {}
    _first_model: ClassVar[Mapping[Fault, Limit]] = {}
    _first_also: ClassVar[tuple[str, ...]] = ()

    @cached_property
    def _current_instance(self) -> Any:
        return self._current_class()

    @cached_property
    def login(self) -> Any:  # type: ignore[override]
        return self._current_instance.driver.login

    def _current(self) -> Any:
        """Return the description, updated with this object's attributes."""
        old = OldSystem(self)
        current = self._current_instance
        names = (
            "name",
            "vocabularies",
            "election_s",
            "driver",
            "variations",
            "timeouts",
            "consistency",
        )
        vars(current).update({name: getattr(old, name) for name in names}, server=old.server)
        vars(current).update({new: getattr(self, name) for new, name in self._renamed.items()})
        return current

    def _inherited(self, method: str, *arguments: Any) -> Any:
        function = getattr(self._current_class, method)
        if isinstance(function, FaultModel):
            return function
        return function(self._current(), *arguments)

    def start(self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer) -> Any:
        if issubclass(self._current_class, SelfManaged):
            return self._inherited("start", spec, testbed, random, pacer)
        return start_system(self._current(), spec, testbed, random, pacer)

    def validate(self, spec: TestSpec) -> None:
        validate_system(self._current(), spec)

    def election_timeout_s(self, spec: TestSpec) -> float:
        return float(self._inherited("timeouts", spec).election_s)

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        operation_s: float | None = self._inherited("timeouts", spec).operation_s
        return operation_s or 2 * self.election_timeout_s(spec)

    def level(self, spec: TestSpec) -> str:
        return str(self._inherited("consistency", spec))

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        return str(self._inherited("explain", spec, kind, settings))

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Where the bundled system builds on its ``fault_model``, build on the plugin's instead."""
        kinds: Mapping[Fault, Limit] = self._inherited("faults", spec).kinds
        if not self._first_model.keys() <= kinds.keys():
            return kinds
        added = kinds.keys() - self._first_model.keys()
        if Fault.DISK_FULL in added:  # the disk faults were added together
            added.add(Fault.DISK_SLOW)
        return {**self.fault_model, **{k: v for k, v in kinds.items() if k in added}}

    def further_faults(self, spec: TestSpec) -> Sequence[str]:
        omitted = {*self._first_also} - {*self._inherited("faults", spec).also}
        names = self.also_withstands
        return tuple(name for name in names if name not in omitted) if omitted else names

    def world_options(self, spec: TestSpec, choices: SettingChoices) -> Mapping[str, Scalar]:
        return draw_options(self._current(), spec, choices)

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        return node_counts(self._current_class.variations, spec)


class ExtendedProgram(Extended, ProgramSystem):
    _cluster: DeployedCluster | None = None

    def _overrides(self, name: str) -> bool:
        return hasattr(self, name) and not is_bundled(getattr(self, name))

    def _current(self) -> Any:
        current = super()._current()
        bundled = self._current_class.server
        same_addresses: bool | Callable[[TestSpec], bool] = bool(self.same_addresses)
        if same_addresses and callable(bundled.same_addresses):
            # The old attribute cannot depend on the test.
            same_addresses = bundled.same_addresses
        current.program = self.program
        current.server = replace(
            current.server,
            check_installation=self.refuse_missing,
            same_addresses=same_addresses,
            # A plugin's command may have relative paths.
            native=bundled.native and not self._overrides("program"),
            drops_root=bundled.drops_root,
            sharded=bundled.sharded,
        )
        return current

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        program: Program = self._inherited("program", spec, node, links)
        added = {LAUNCHER: "1"} if self._current_class.server.launcher else {}
        return replace(program, environment={**program.environment, **added})

    def validate(self, spec: TestSpec) -> None:
        if not spec.has_endpoints and not self.simulated:
            self.refuse_control(spec)
        super().validate(spec)

    def refuse_missing(self, spec: TestSpec) -> None:
        if spec.uses_local_programs:
            check = self._current_class.server.check_installation or super().refuse_missing
            check(spec)

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        return impossible_for_server(self.name, self._current().server, spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> Any:
        if issubclass(self._current_class, SelfManaged):
            return await super().start(spec, testbed, random, pacer)
        cluster = self._deploy(spec, testbed)
        if not spec.has_endpoints:
            await self.launch(spec, testbed)
        return cluster

    def _deploy(self, spec: TestSpec, testbed: Testbed) -> DeployedCluster:
        kind = self._current_class.Deployment
        calls = Running(self, spec, testbed, NamespacedCalls).deployment
        overrides = {name: _forward(calls, name) for name in self._overridden_calls(spec)}
        if self._overrides("program"):  # its server may have other settings
            overrides["applied_settings"] = lambda *_: ()
        self._cluster = DeployedCluster(
            self._current(), spec, testbed, type(kind.__name__, (kind,), overrides)
        )
        calls._endpoint_of = self._cluster.deployment._endpoint_of  # it changes on Kubernetes
        if isinstance(self, NamespacedSystem):
            vars(self)["namespace"] = self._cluster.deployment.namespace
        return self._cluster

    def _overridden_calls(self, spec: TestSpec) -> Iterable[str]:
        """Return the methods of the deployment that must call the plugin."""
        kind = self._current_class.Deployment
        names = [name for name in ("server_version", "server_time") if self._overrides(name)]
        if not issubclass(kind, Sessions):
            inherited = (
                NamespacedSystem if isinstance(self, NamespacedSystem) else ProgramSystem
            )
            for name, old_name in _OLD_NAMES.items():
                if hasattr(inherited, old_name) and self._overrides(old_name):
                    names.append(name)
            if self._overrides("leads"):
                names.append("leaders")
        routine = self.routine_operations().get("initialize")
        is_called = not issubclass(kind, Sessions) or hasattr(kind, "initialize")
        if is_called and routine and not routine.unavailable(spec):
            names.append("initialize")
        return names

    async def launch(self, spec: TestSpec, testbed: Testbed) -> None:
        if self._cluster is not None and self._cluster.deployment.testbed is testbed:
            await self._cluster.launch()
        else:
            await super().launch(spec, testbed)

    def _deployment(self, spec: TestSpec | None = None) -> Any:
        """Return the run's deployment, or one without nodes if a method is called outside a run."""
        if self._cluster is not None:
            return self._cluster.deployment
        testbed: Any = SimpleNamespace(nodes={})
        return DeployedCluster(
            self._current(), spec or TestSpec(workload=""), testbed
        ).deployment

    async def _call(self, method: str, *arguments: Any) -> Any:
        function = getattr(self._current_class.Deployment, method)
        return await call_plugin(function, self._deployment(), *arguments)

    async def _call_at(self, method: str, address: str, default: object) -> Any:
        """Call a method that takes a node, for the node at an address."""
        function = getattr(self._current_class.Deployment, method, None)
        if not function:
            return default
        deployment = self._deployment()
        node = next(
            (name for name in deployment.testbed.nodes if deployment.address(name) == address),
            address,
        )
        if node == address:
            deployment._endpoint_of[node] = address
        return await call_plugin(function, deployment, node)

    def open_client(self, spec: TestSpec, address: str) -> Any:
        deployment = copy.copy(self._deployment(spec))
        deployment.spec = spec
        deployment.timeout_s = self.op_timeout_s(spec)
        return self._current_class.Deployment.open_client(deployment, address, spec.vocabulary)

    async def serves(self, address: str) -> bool:
        return bool(await self._call_at("is_ready", address, False))

    async def leads(self, address: str) -> bool:
        return bool(await self._call_at("is_leader", address, False))

    async def server_version(self, address: str) -> str:
        return str(await self._call_at("server_version", address, ""))

    async def server_time(self, address: str) -> Any:
        return await self._call_at("server_time", address, None)


def _forward(calls: Deployment, name: str) -> Callable[..., Any]:
    method = getattr(calls, name)

    async def call(_self: Deployment, *arguments: Any) -> Any:
        if name == "initialize" and not isinstance(calls.system.inner, NamespacedSystem):
            for node in calls.testbed.nodes:
                await calls.wait_until(partial(accepts_connections, calls.address(node)))
        return await method(*arguments)

    if inspect.iscoroutinefunction(method):
        return call
    return lambda _, *arguments: method(*arguments)


def old_routines(kind: type[Deployment]) -> dict[str, Any]:
    """Return the routine operations of a deployment, and their probes, as methods of a system."""

    def old_form(function: Callable[..., Any]) -> Any:
        name = function.__name__

        async def call(self: ExtendedProgram, _run: object, *arguments: Any) -> Any:
            if name == "initialize":  # its old form also took the testbed
                return await self._call(name)
            return await self._call(name, *arguments)

        def build(self: ExtendedProgram, spec: TestSpec, node: Node, links: Links) -> Any:
            return function(self._deployment(spec), node, links)

        method: Any = build if name == "joining_program" else call
        method.__name__, method.__doc__ = name, function.__doc__
        return methods.setdefault(name, method)

    methods: dict[str, Any] = {}
    for routine in deployment_routines(kind).values():
        method = old_form(routine.method)
        probe = old_form(routine.probe) if routine.probe else None
        setattr(method, MARK, replace(routine, method=method, probe=probe))
    return methods
