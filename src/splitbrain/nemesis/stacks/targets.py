"""The targets of faults in a stack.

A generic role such as ``minority`` applies within one service. The services that withstand a fault
take turns, so that even a short run reaches each of them.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from splitbrain.contracts.capabilities import client_nodes_of
from splitbrain.contracts.fault import Fault, Injection
from splitbrain.contracts.services import Composite, RunningComposite, ServiceView, service_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import RunContext
from splitbrain.errors import RequestError, Unsupported
from splitbrain.harness.phases import scheduled_id
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.targets import (
    LEADER_ROLES,
    LEAST_NODES,
    ROLES,
    SystemFaults,
    resolve_roles,
)

SERVICE_ROLES: Final = ("leader", "follower", "one", "minority", "majority", "all")
_LEAST_NODES: Final = {**LEAST_NODES, "minority": 2}


def check_targets(spec: TestSpec, services: Sequence[ServiceView]) -> None:
    """Reject a target that is protected from faults, or that has too few nodes."""
    scheduled = (
        target
        for fault in spec.schedule
        for target in fault.targets or (str(fault.parameters.get("node")),)
    )
    for target in (*(RotationOptions.of(spec).targets or ()), *scheduled):
        named = service_of(target, services)
        if named and named.is_spared:
            raise RequestError(
                f"cannot target {target}, because the service {named.name!r} has faults=False. "
                f"For faults on the calls to it, target CALLER/{named.name}"
            )
        if named and named.is_replicated and target != named.name and "/" not in target:
            _require_inner_partitions(spec, named, target)
        least = _LEAST_NODES.get(target.rpartition(":")[2], 1)
        candidates = [named] if named else services
        has_enough_nodes = any(
            len(service.nodes) >= least and not service.is_spared for service in candidates
        )
        if least > 1 and not has_enough_nodes:
            raise Unsupported(
                f"the target {target} needs a service with at least {least} nodes. Set nodes= for "
                "the service, or choose another target"
            )


def _require_inner_partitions(spec: TestSpec, service: ServiceView, target: str) -> None:
    """Reject a partition of some of a service's nodes if the links between them cannot be cut."""
    random_targets = RotationOptions.of(spec).targets or ()
    is_random = "partition" in spec.nemesis and target in random_targets
    is_scheduled = any(
        fault.f == "start-partition" and target in fault.targets for fault in spec.schedule
    )
    reason = service.impossible.get(Fault.PARTITION)
    if reason and (is_random or is_scheduled):
        raise Unsupported(f"cannot partition {target}: {reason}")


def calls_matching(
    targets: Collection[str], services: Sequence[ServiceView]
) -> list[tuple[str, str]]:
    """Return each caller and callee that a target names, alone or as ``caller/callee``."""
    named = set()
    for target in targets:
        service = service_of(target, services)
        if service and "/" not in target:
            named.add(service.name)
    return [
        (caller.name, callee)
        for caller in services
        for callee in caller.calls
        if not caller.is_spared
        if f"{caller.name}/{callee}" in targets or named & {caller.name, callee}
    ]


def narrowed(run: RunContext, service: ServiceView) -> RunContext:
    """Return the run as the faults and routine operations of one service see it."""
    if isinstance(stack := run.running, RunningComposite):  # not in Compose or a dry run
        running, testbed = stack.service(service.name)
        run = replace(run, running=running, testbed=testbed)
    serving = tuple(client_nodes_of(service.system, service.spec))
    return replace(run, spec=service.spec, limits=service.model, serving=serving)


class StackTargets(SystemFaults):
    """Resolves services and roles to nodes.

    Args:
        kinds: for each generic fault, the kind that a service must withstand.
        independent: the faults that resolve their own targets.
    """

    def __init__(
        self, system: Composite, kinds: Mapping[str, Fault | None], independent: Collection[str]
    ) -> None:
        self.services = system.services
        self.roles = system.targets  # type: ignore[misc]
        self._kinds = kinds
        self._independent = independent
        self._turns = Counter[tuple[str, str]]()

    def in_turn(self, run: RunContext, injection: Injection, names: Sequence[str]) -> str:
        """Choose the name that this fault has chosen least often."""
        shuffled = run.random.stream("service", injection.id).shuffled(names)
        name = min(shuffled, key=lambda candidate: self._turns[injection.fault, candidate])
        self._turns[injection.fault, name] += 1
        return name

    def eligible(self, spec: TestSpec, fault: str) -> list[ServiceView]:
        """Return the services that withstand a fault. If none does, it was requested anyway."""
        kind = self._kinds.get(fault)
        if kind == Fault.CLIENT_LINKS:
            return [service for service in self.services(spec) if service.is_entry]
        exposed = [service for service in self.services(spec) if not service.is_spared]
        return [service for service in exposed if kind in service.model] or exposed

    def named_nodes(self, spec: TestSpec, name: str) -> Sequence[str]:
        return next(
            (service.nodes for service in self.services(spec) if service.name == name), (name,)
        )

    def services_by_node(self, spec: TestSpec) -> Mapping[str, str]:
        return {node: service.name for service in self.services(spec) for node in service.nodes}

    def spared_nodes(self, spec: TestSpec) -> Collection[str]:
        return {
            node
            for service in self.services(spec)
            if service.is_spared
            for node in service.nodes
        }

    def trigger_nodes(self, spec: TestSpec, injection: Injection) -> Sequence[str]:
        if any(service_of(target, self.services(spec)) for target in injection.targets):
            return spec.nodes
        return [
            node for service in self.eligible(spec, injection.fault) for node in service.nodes
        ]

    def requested(self, run: RunContext, injection: Injection) -> tuple[str, ...]:
        """Return the targets, except nodes outside the fault model that a random schedule chose."""
        spec = run.spec
        if spec.sequences or injection.id in map(scheduled_id, spec.schedule):
            return injection.targets
        allowed = {
            node for service in self.eligible(spec, injection.fault) for node in service.nodes
        }
        allowed.update(RotationOptions.of(spec).targets or ())
        return tuple(
            target
            for target in injection.targets
            if target in allowed or target not in spec.nodes
        )

    async def resolve(self, run: RunContext, injection: Injection) -> None:
        if injection.fault in self._independent:
            return
        needs_nodes = injection.fault in self._kinds and "links" not in injection.parameters
        if injection.targets or needs_nodes:
            targets = self.requested(run, injection) or ("one",)
            groups = await asyncio.gather(
                *(self.nodes(run, injection, target) for target in targets)
            )
            injection.targets = tuple(dict.fromkeys(node for nodes in groups for node in nodes))

    async def nodes(self, run: RunContext, injection: Injection, target: str) -> Sequence[str]:
        """Return the nodes of one target."""
        service = service_of(target, self.services(run.spec))
        if target in run.spec.nodes or not (service or target in ROLES):
            return (target,)
        role = target.partition(":")[2] or "all"
        if service is None:
            service, role = self._service_for(run, injection, target)
        own_run = narrowed(run, service)
        needs_leader = service.is_replicated and role in LEADER_ROLES
        leaders = await own_run.running.primaries() if needs_leader else ()
        return resolve_roles(own_run, replace(injection, targets=(role,)), leaders)

    def _service_for(
        self, run: RunContext, injection: Injection, role: str
    ) -> tuple[ServiceView, str]:
        """Choose a service for a role. A random role gives way if the service is too small."""
        spec = run.spec
        least = _LEAST_NODES.get(role, 1)
        services = self.eligible(spec, injection.fault)
        if RotationOptions.of(spec).targets or injection.id in map(scheduled_id, spec.schedule):
            large = [
                service
                for service in self.services(spec)
                if len(service.nodes) >= least and not service.is_spared
            ]
            names = {service.name for service in services}
            services = (
                [service for service in large if service.name in names] or large or services
            )
        elif "at" in injection.parameters:  # stay in the service in which the event occurred
            node = injection.parameters.get("node")
            services = [service for service in services if node in service.nodes] or services
        by_name = {service.name: service for service in services}
        service = by_name[self.in_turn(run, injection, list(by_name))]
        return service, role if len(service.nodes) >= least else "one"
