"""The description of a stack, which combines the declarations of its services' systems."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.checkers.workloads.queue import PROMISES
from splitbrain.contracts.capabilities import Capabilities, capabilities_of, client_nodes_of
from splitbrain.contracts.clients import proxied
from splitbrain.contracts.declarations import FaultModel, Server, Timeouts
from splitbrain.contracts.fault import BETWEEN_NODES, Fault, Limit
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.services import Composite, ServiceView, service_of
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.substrate_traits import substrates_with
from splitbrain.contracts.system import SystemUnderTest, op_timeout_of
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.variation import Variations
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import NotInstalled, RequestError, Unsupported
from splitbrain.nemesis.faults.routines import routine_faults
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.stacks.targets import SERVICE_ROLES, check_targets
from splitbrain.systems.clients import session_of
from splitbrain.systems.lifecycle import validate_system
from splitbrain.systems.requirements import impossible_faults
from splitbrain.systems.stack.commands import CommandSystem, check_placeholders
from splitbrain.systems.stack.definition import (
    Stack,
    calls_of,
    entry_of,
    nodes_of,
    shared_data_of,
)
from splitbrain.systems.stack.running import RunningStack

_UNSUPPORTED_OPTIONS: Final = (
    "endpoints",
    "compose",
    "containers",
    "binaries",
    "upgrade-binaries",
)


@contextlib.contextmanager
def _naming(service: str) -> Iterator[None]:
    """Add the service's name to an error in the test's description."""
    try:
        yield
    except (RequestError, Unsupported, NotInstalled) as error:
        kind = next(
            base
            for base in (NotInstalled, Unsupported, RequestError)
            if isinstance(error, base)
        )
        raise kind(f"service {service!r}: {error}") from error


def declared_model(
    faults: bool | Collection[str], system: SystemUnderTest, spec: TestSpec
) -> Mapping[Fault, Limit]:
    """Return the fault model that a service's ``faults`` argument stands for."""
    if faults is True:
        return system.faults(spec).kinds
    if not faults:
        return {}
    return {Fault(kind): Limit() for kind in faults}


class ServiceSystem(Composite):
    """The base class of started and Compose stacks, with their clients, targets and fault model."""

    capabilities = Capabilities(is_external=True)

    def __init__(self, spec: TestSpec, client: Any, level: str) -> None:
        self.name = spec.system
        self._level = level
        if level and level not in (*PROMISES, "eventual"):
            from splitbrain.checkers.isolation.levels import level_of  # loads numpy

            level_of(level)
        if isinstance(client, Mapping):
            self.clients = client
        elif client:
            self.clients = {"kv": client}
        else:
            self.clients = {}
        self._offer(frozenset(self.clients))

    def _offer(self, vocabularies: AbstractSet[str]) -> None:
        """Set the vocabularies, and reject a ``level`` that none of their workloads would check."""
        self.vocabularies = vocabularies
        # The other workloads check linearizability anyway.
        is_for_queues = self._level in PROMISES and self._level != "linearizable"
        if is_for_queues and vocabularies and "queue" not in vocabularies:
            raise RequestError(
                f"level={self._level!r} applies only to queues, but the stack {self.name} has no "
                'client for them. Remove it, or add client={"queue": ...}'
            )

    def _name_targets(self, spec: TestSpec) -> None:
        names: list[str] = []
        for service in self.services(spec):
            names += (
                service.name,
                *service.nodes,
                *(f"{service.name}:{role}" for role in SERVICE_ROLES),
            )
            names += (f"{service.name}/{callee}" for callee in service.calls)
        self.targets = tuple(dict.fromkeys(names))

    def consistency(self, spec: TestSpec) -> str:
        return "" if self._level in PROMISES and spec.workload != "queue" else self._level

    async def open_session(self, spec: TestSpec, vocabulary: str, address: str) -> Any:
        client = self.clients[vocabulary]
        return await session_of(
            partial(client, await proxied(address), op_timeout_of(self, spec))
        )

    def _fault_kinds(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Return the faults that some service withstands, and that all named targets withstand."""
        services = self.services(spec)
        model: dict[Fault, Limit] = {}
        for service in services:
            for kind, limit in service.model.items():
                if model.get(kind, Limit()) == Limit():  # the first actual limit is kept
                    model[kind] = limit
        for target in RotationOptions.of(spec).targets or ():
            if named := service_of(target, services):
                # A fault on the links of a single server affects only its callers.
                links = () if named.is_replicated and ":" in target else BETWEEN_NODES
                model = {
                    kind: limit
                    for kind, limit in model.items()
                    if kind in named.model or kind in links
                }
        return model

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        services = self.services(spec)
        reasons = {
            kind: why for service in services for kind, why in service.impossible.items()
        }
        if all(service.is_spared for service in services):
            return dict.fromkeys(Fault, "every service of the stack has faults=False")
        if any(service.calls and not service.is_spared for service in services):
            return {kind: why for kind, why in reasons.items() if kind not in BETWEEN_NODES}
        if any(service.is_replicated and not service.is_spared for service in services):
            return reasons
        why = "no service that faults may affect has the address of another node"
        return {**reasons, **dict.fromkeys(BETWEEN_NODES, why)}


class StackSystem(ServiceSystem):
    """A stack, with a new system object for each of its services.

    Args:
        make: creates a service's system from its ``system`` argument, its own options and its spec.
        stored_options: converts the names of options to the keys that specs store.
    """

    def __init__(
        self,
        stack: Stack,
        spec: TestSpec,
        make: Callable[[Any, Mapping[str, Any], TestSpec], SystemUnderTest],
        stored_options: Callable[[Mapping[str, Scalar]], Mapping[str, Scalar]],
    ) -> None:
        super().__init__(spec, stack.client, stack.level)
        self._stack = stack
        self._entry = entry_of(stack)
        self._calls = {name: calls_of(stack, name) for name in stack.services}
        self._nodes = tuple(node for name in stack.services for node in nodes_of(stack, name))
        systems: dict[str, SystemUnderTest] = {}
        self._options: dict[str, Mapping[str, Scalar]] = {}
        for name, service in stack.services.items():
            with _naming(name):
                self._options[name] = stored_options(service.options)
                systems[name] = (
                    CommandSystem()
                    if service.command
                    else make(service.system, service.options, self._narrowed(spec, name))
                )
        self.systems = systems
        servers = [system.server for system in systems.values()]
        self.server = Server(
            requires={
                program: package
                for server in servers
                for program, package in server.requires.items()
            },
            ports=_joined(server.ports for server in servers),
            failure_log_lines=_joined(server.failure_log_lines for server in servers),
            expected_log_lines=_joined(server.expected_log_lines for server in servers),
        )
        polls_leaders = capabilities_of(systems[self._entry]).polls_leaders
        self.capabilities = replace(self.capabilities, polls_leaders=polls_leaders)
        self.variations = Variations(nodes=(len(self._nodes),))
        self._choose_clients()
        self._name_targets(spec)

    def select_nodes(self, spec: TestSpec) -> tuple[str, ...]:
        is_plain = len(spec.nodes) in (DEFAULTS["nodes"], len(self._nodes))
        return self._nodes if is_plain else spec.nodes  # ``validate`` rejects the others

    def _choose_clients(self) -> None:
        self._client_service = ""
        """The service whose system provides the clients, unless the user does."""
        if not self.clients:
            self._client_service = self._stack.services[self._entry].proxy_for or self._entry
            system = self.systems[self._client_service]
            self._offer(system.vocabularies)
            self.driver = replace(system.driver, sticky=False)

    def _narrowed(self, spec: TestSpec, name: str) -> TestSpec:
        options = {**self._options[name], **spec.options}
        options.pop("client-program", None)
        if options.pop("targets", None) in ("follower", f"{name}:follower"):
            options["targets"] = "follower"  # some fault models depend on it
        return replace(spec, nodes=nodes_of(self._stack, name), options=options)

    def _spec_of(self, spec: TestSpec, name: str) -> TestSpec:
        system = self.systems[name]
        spec = replace(self._narrowed(spec, name), system=system.name)
        if name == self._client_service:
            return spec
        if "kv" in system.vocabularies or not system.vocabularies:
            return replace(spec, workload="register", vocabulary="kv", level="")
        vocabulary = min(system.vocabularies)
        return replace(spec, workload=vocabulary, vocabulary=vocabulary, level="")

    def services(self, spec: TestSpec) -> Sequence[ServiceView]:
        return [self._view(self._spec_of(spec, name), name) for name in self.systems]

    def _view(self, spec: TestSpec, name: str) -> ServiceView:
        service, system = self._stack.services[name], self.systems[name]
        model = declared_model(service.faults, system, spec)
        is_replicated = service.nodes > 1 and not service.command
        impossible = impossible_faults(system, spec)
        if shared := shared_data_of(self._stack, name):
            why = f"{name} uses {{{shared[0]}.data}}, but would not lose power with {shared[0]}"
            impossible = {**impossible, Fault.POWER: why}
        excluded = set(impossible)
        if not (is_replicated or self._calls[name]):
            excluded |= BETWEEN_NODES
        return ServiceView(
            name=name,
            system=system,
            spec=spec,
            model={
                kind: limit
                for kind, limit in model.items()
                if kind not in excluded and (limit.nodes != "minority" or service.nodes > 2)
            },
            impossible=impossible,
            is_spared=not service.faults,
            calls=self._calls[name],
            is_replicated=is_replicated,
            is_entry=name == self._entry,
            is_proxy=bool(service.proxy_for) and name == self._entry and not self.clients,
        )

    def validate(self, spec: TestSpec) -> None:
        if not spec.traits.runs_stacks:
            supported = substrates_with(lambda traits: traits.runs_stacks)
            raise RequestError(  # pytest would skip an unsupported test
                f"a stack cannot run on {spec.substrate}. Use --on {supported}"
            )
        if spec.nodes != self._nodes or spec.topology:
            raise RequestError(
                f"the stack {self.name} has the nodes {', '.join(self._nodes)}. Remove --nodes, "
                "--topology, --compose and --container, and set nodes= for a service instead"
            )
        if not Path(self._stack.directory).is_dir():
            raise RequestError(f"the stack's directory {self._stack.directory} does not exist")
        services = self.services(spec)
        check_targets(spec, services)
        for service in services:
            with _naming(service.name):
                self._validate_service(service)

    def _validate_service(self, service: ServiceView) -> None:
        system, spec = service.system, service.spec
        check_placeholders(self._stack, self.systems, service.name)
        shared = shared_data_of(self._stack, service.name)
        if shared and not spec.traits.uses_local_programs:
            supported = substrates_with(lambda traits: traits.uses_local_programs)
            raise RequestError(
                f"{{{shared[0]}.data}} has no value on {spec.substrate}, where the nodes share no "
                f"file system. Use --on {supported}"
            )
        enabled_options = {name for name, value in spec.options.items() if value}
        for option in _UNSUPPORTED_OPTIONS:
            if option in enabled_options:
                raise Unsupported(
                    f"option {option} is not supported in a stack. Remove it", option=option
                )
        for file in self._stack.services[service.name].files.values():
            if isinstance(file, Path) and not Path(self._stack.directory, file).is_file():
                raise RequestError(f"{file} in files is not a file")
        is_external = capabilities_of(system).is_external
        if not is_external or instruments_of(system).further_nodes(spec):
            raise Unsupported(
                f"{system.name} cannot be a service, because it does not run exactly one ordinary "
                "program on each of its nodes"
            )
        if service.is_proxy and not self.driver.proxied:
            raise Unsupported("the clients of the service in proxy_for cannot be redirected")
        validate_system(system, spec)

    def faults(self, spec: TestSpec) -> FaultModel:
        kinds = self._fault_kinds(spec)
        return FaultModel(kinds, also=self._routine_faults(spec), restarts=Fault.KILL in kinds)

    def _routine_faults(self, spec: TestSpec) -> Sequence[str]:
        """Return the routine operations. A database's other promises do not bind an application."""
        names: list[str] = []
        for service in self.services(spec):
            if self._stack.services[service.name].faults is True:
                promised = service.system.faults(service.spec).also
                names += [name for name in promised if name in routine_faults(service.system)]
        return names

    def timeouts(self, spec: TestSpec) -> Timeouts:
        services = self.services(spec)
        return Timeouts(
            election_s=max(
                service.system.timeouts(service.spec).election_s for service in services
            ),
            operation_s=max(
                op_timeout_of(service.system, service.spec) for service in services
            ),
        )

    def client_nodes(self, spec: TestSpec) -> Sequence[str]:
        return client_nodes_of(self.systems[self._entry], self._spec_of(spec, self._entry))

    def consistency(self, spec: TestSpec) -> str:
        name = self._client_service
        if self._stack.level or not name:
            return super().consistency(spec)
        return self.systems[name].consistency(self._spec_of(spec, name))

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Cite a service only if faults were aimed at it, or if its own clients were used."""
        services = self.services(spec)
        targets = (*(RotationOptions.of(spec).targets or ()), *_scheduled_targets(spec))
        cited = (service_of(name, services) for name in (self._client_service, *targets))
        for service in filter(None, cited):
            prefix = f"{service.name}."
            own_settings = None
            if settings is not None:
                own_settings = {
                    key.removeprefix(prefix): value
                    for key, value in settings.items()
                    if key.startswith(prefix)
                }
            if text := service.system.explain(service.spec, kind, own_settings):
                return f"in {service.name}, {text}"
        if kind == NODE_CRASH:
            return "see the node's log; if it exits by design when it loses a server, set restart=True"
        return ""

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        return RunningStack(self._stack, self, spec, testbed, random=random, pacer=pacer)


def _scheduled_targets(spec: TestSpec) -> list[str]:
    return [target for fault in spec.schedule for target in fault.targets]


def _joined(lists: Iterable[Iterable[str]]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(name for names in lists for name in names))
