"""The faults of a stack, including the routine operations of its services."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import ClassVar, Final, cast

from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.services import Composite, ServiceView, service_of, services_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultContext, FaultInjector, FaultSet
from splitbrain.nemesis.faults.routines import routine_faults
from splitbrain.nemesis.routine import RoutineFault
from splitbrain.nemesis.stacks.calls import StackLateRequest, StackLostReply, StackPartition
from splitbrain.nemesis.stacks.targets import StackTargets, narrowed
from splitbrain.nemesis.targets import ROLES, SystemFaults
from splitbrain.nemesis.triggers.call_faults import DroppedRequest, ErrorReply, RejectedRequest

CALL_INJECTORS: Final = {
    fault.name: fault for fault in (DroppedRequest, RejectedRequest, ErrorReply)
}
"""The faults that only stacks have. They strike the call that triggers them."""

_COPIED: Final = (
    "optional_parameters",
    "recorded_parameters",
    "wording",
    "name", "description", "legend", "harm", "one_shot", "slowness", "runs_in_background", "is_instant",
)  # fmt: skip


class _ServiceRoutine(RoutineFault):
    """Runs a routine operation within one of the services that declare it.

    Attributes:
        owners: the fault of each such service.
    """

    owners: ClassVar[Mapping[str, type[FaultInjector]]]

    @classmethod
    def _reason(cls, service: ServiceView) -> str | None:
        if service.is_spared:
            return f"belongs to the service {service.name!r}, which has faults=False"
        reason = cls.owners[service.name].missing(service.spec, service.system)
        if not reason:
            return reason
        return f"of the service {service.name!r} {reason.replace('--nodes', 'its nodes')}"

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        reasons = [
            cls._reason(service)
            for service in services_of(system, spec)
            if service.name in cls.owners
        ]
        return reasons[0] if all(reasons) else None

    @cached_property
    def _services(self) -> list[ServiceView]:
        services = cast("StackTargets", self.context.system).services(self.run.spec)
        return [
            service
            for service in services
            if service.name in self.owners and not self._reason(service)
        ]

    @cached_property
    def _injectors(self) -> Mapping[str, FaultInjector]:
        return {
            service.name: self.owners[service.name](
                FaultContext(narrowed(self.run, service), SystemFaults(), self.ledger)
            )
            for service in self._services
        }

    def draw(self, stream: Stream) -> Injection:
        name = stream.choice(list(self._injectors))
        injection = self._injectors[name].draw(stream)
        injection.parameters["service"] = name
        injection.aimed = True
        return injection

    async def start(self, injection: Injection) -> Sequence[Proof]:
        names = (*injection.targets, str(injection.parameters.get("service")))
        named = (service_of(name, self._services) for name in names)
        service = next(filter(None, named), self._services[0])
        injection.parameters["service"] = service.name
        targets = (target.removeprefix(f"{service.name}:") for target in injection.targets)
        injection.targets = tuple(
            target for target in targets if target in (*service.nodes, *ROLES)
        )
        return await self._injectors[service.name].start(injection)

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        injector = self._injectors.get(injection.parameters.get("service", ""))
        return await injector.stop(injection) if injector else ()

    async def heal(self) -> None:
        for injector in self._injectors.values():
            await injector.heal()


def stack_faults(system: Composite, generic: FaultSet) -> FaultSet:
    """Return the generic faults, adapted to a stack."""
    owners = defaultdict[str, dict[str, type[FaultInjector]]](dict)
    for service, service_system in system.systems.items():
        for name, fault in routine_faults(service_system).items():
            owners[name][service] = fault
    own: dict[str, type[FaultInjector]] = {
        fault.name: fault for fault in (StackPartition, StackLostReply, StackLateRequest)
    }
    for name, faults in owners.items():
        copied = {key: getattr(next(iter(faults.values())), key) for key in _COPIED}
        own[name] = type(name, (_ServiceRoutine,), {**copied, "owners": faults})
    kinds = {name: fault.kind for name, fault in generic.injectors.items() if fault.kind}
    kinds |= {name: Fault.CLIENT_LINKS for name in kinds if name.startswith("client-")}
    targets = StackTargets(system, {**kinds, "restart": Fault.KILL}, own)
    injectors = {**generic.injectors, **own, **CALL_INJECTORS}
    return FaultSet({**generic.nemeses, **own}, injectors, targets)
