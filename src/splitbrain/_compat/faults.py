"""The original fault interface, in which a *family* draws ``Draft``s and executes ``Act``s.

``group_of_family`` adapts a plugin's family to a ``FaultInjector``. ``_BuiltinFamily`` adapts in
the other direction, for programs that use the released classes of the built-in faults.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType, SimpleNamespace
from typing import Any, ClassVar

import msgspec

from splitbrain._compat.families import (
    PD_ROLES,
    ROLES,
    Act,
    Draft,
    Family,
    HasInjector,
    MakeFamily,
    Outcome,
    OwnFamily,
    _act,
    _injection,
    _InjectorFamily,
)
from splitbrain._compat.systems.adapter import adapt
from splitbrain.contracts.discovery import Table
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.option import Option
from splitbrain.contracts.test import FaultPackage, RunContext
from splitbrain.env.random import Random, Stream
from splitbrain.harness.generator.lift import DONE
from splitbrain.history.op import Op
from splitbrain.nemesis import rotation as schedules
from splitbrain.nemesis import targets as roles
from splitbrain.nemesis.base import (
    FaultContext,
    FaultInjector,
    FaultSet,
    down,
)
from splitbrain.nemesis.custom import Action, FunctionFault, Observe, fault
from splitbrain.nemesis.faults import ALL, partition
from splitbrain.nemesis.ledger import Harm, Ledger
from splitbrain.nemesis.packages import completion_of, fault_packages, injection_of
from splitbrain.nemesis.rotation import Overrides, Rotation, RotationFault, TriggerPointOptions
from splitbrain.runner.faults import bundled_faults, faults_of

_PD_SHAPES = ("isolate-pd-leader", "isolate-pds")

PD_WORDS = frozenset({*PD_ROLES, *_PD_SHAPES})
SHAPES = {**partition.SHAPES, **dict.fromkeys(_PD_SHAPES, partition.isolate_leader)}


def unpack(op: Op) -> Act:
    return _act(injection_of(op), start=op.f.startswith("start-"))


def completion(op: Op, act: Act, outcome: Outcome) -> Op:
    targets, parameters, proofs = outcome
    return completion_of(op, Injection(act.fault, targets, dict(parameters), id=act.id), proofs)


def resolve_targets(
    world: RunContext, act: Act, primaries: Sequence[str], *, exclude: Iterable[str] = ()
) -> tuple[str, ...]:
    """Resolve roles to nodes. Placement driver roles match no node; use ``aim`` for them."""
    injection = _injection(act)
    injection.targets = tuple(t for t in act.targets if t not in PD_ROLES) or act.targets
    return roles.resolve_roles(world, injection, primaries, exclude=exclude)


async def aim(world: RunContext, act: Act) -> Act:
    """Return the act with its status-dependent roles resolved to nodes."""
    injection, system = _injection(act), bundled_faults("minitikv").system
    await (
        system.resolve(world, injection)
        if act.start
        else roles.SystemFaults.resolve(system, world, injection)
    )
    return _act(injection, start=act.start)


def mask(
    world: RunContext,
    target: str,
    nodes: Iterable[str],
    effective: bool | None,
    observed: str = "",
    ledger: Ledger | None = None,
    *,
    seen: str = "",
) -> Proof:
    """Return a proof, masked if another fault has killed or paused one of ``nodes``."""
    for node in nodes:
        if cause := down(world, node, ledger):
            return Proof(
                target=target,
                masked=cause,
                observed=f"{node} was down because of the {cause} fault",
            )
    return Proof(target=target, effective=effective, observed=observed or seen)


def make_packages(
    world: RunContext,
    own: Mapping[str, MakeFamily] = MappingProxyType({}),
    waiting: TriggerPointOptions = TriggerPointOptions(),  # noqa: B008 - frozen
) -> Sequence[FaultPackage]:
    """Return the fault package for all built-in faults and the given plugin faults."""
    system = adapt(SimpleNamespace(faults_of="minitikv"))
    return fault_packages(world, faults_of(world.spec, system, own), waiting)


# --- the built-in faults as families --------------------------------------------------------------


class Description(msgspec.Struct, frozen=True):
    """Describes a fault or a group.

    The ``in_`` fields are 1-based positions in the fault lists that ``--nemesis all`` uses.
    """

    name: str
    words: str
    legend: str
    members: tuple[str, ...]
    kind: Fault | None
    kinds: frozenset[Fault]
    in_all: int
    in_waves: int
    in_sample: int
    harm: Harm
    once: bool
    first_alone: bool
    slowness: int
    is_instant: bool
    preferred_moments: tuple[str, ...]
    caused_moments: tuple[str, ...]
    required_parameters: tuple[str, ...]
    needs: Any


def _description(injector: type[FaultInjector]) -> Description:
    name, system = injector.name, bundled_faults("minitikv").system
    in_all, in_waves, in_sample = (
        names.index(name) + 1 if name in names else 0
        for names in (ALL, system.wave_faults, system.sampled_faults)
    )
    unchanged = (
        *("name", "legend", "kinds", "harm", "first_alone", "slowness", "is_instant"),
        *("preferred_moments", "caused_moments", "required_parameters"),
    )
    return Description(
        **{field: getattr(injector, field) for field in unchanged},
        words=injector.description,
        members=tuple(member.name for member in injector.members),
        kind=None if injector.kind == name else injector.kind,
        in_all=in_all,
        in_waves=in_waves,
        in_sample=in_sample,
        once=injector.one_shot,
        needs=SimpleNamespace(
            action=injector.admin_action,
            transactions=getattr(injector, "needs_transactions", False),
            driver=getattr(injector, "needs_pd", False),
            stores=getattr(injector, "min_stores", 1),
            data_files=injector.kind in (Fault.BIT_FLIP, Fault.TRUNCATE),
        ),
    )


def described() -> Mapping[str, Description]:
    return {name: _description(each) for name, each in bundled_faults().nemeses.items()}


def schedulable() -> Mapping[str, Description]:
    injectors = bundled_faults().injectors
    names = (*(name for name in ALL if name in injectors), *sorted(injectors))
    return {name: _description(injectors[name]) for name in names}


def options() -> Mapping[str, Option]:
    tables = Table[Option]("OPTIONS", "nemesis", "nemesis.faults").for_system("")
    for name, kind, words in (
        ("targets", "target", ROLES),
        ("shapes", "partition shape", SHAPES),
    ):
        tables[name] = msgspec.structs.replace(tables[name], some_of=tuple(words), kind=kind)
    return tables


class _Described:
    """A descriptor that computes ``described`` on access, to avoid importing minitikv early."""

    def __get__(self, instance: object, owner: type[_BuiltinFamily]) -> tuple[Description, ...]:
        return tuple(map(_description, owner._injector_classes()))


class _BuiltinFamily(_InjectorFamily):
    _names: ClassVar[str]
    described = _Described()

    def __init__(self, world: RunContext, ledger: Ledger | None = None) -> None:
        context = FaultContext(world, bundled_faults("minitikv").system, ledger)
        super().__init__(context, self._injector_classes())

    @classmethod
    def _injector_classes(cls) -> list[type[FaultInjector]]:
        bundled: FaultSet = bundled_faults("minitikv")
        return [{**bundled.nemeses, **bundled.injectors}[name] for name in cls._names.split()]


class AdminFamily(_BuiltinFamily):
    _names = "admin"

    def draft(self, name: str, stream: Stream) -> Draft:
        parameters = {
            "action": "transfer-leader",
            "to": stream.choice(self._context.run.client_nodes),
        }
        return Draft(
            fault="admin", targets=("leader",), parameters=parameters, lasting=False, aimed=True
        )


class ClientNetFamily(_BuiltinFamily):
    _names = "client-net client-delay client-loss client-duplication"


class ClientFamily(_BuiltinFamily):
    _names = "client-pause client-drop"


class ClockFamily(_BuiltinFamily):
    _names = "clock clock-jump clock-strobe clock-drift"


class CpuFamily(_BuiltinFamily):
    _names = "cpu"


class DiskFamily(_BuiltinFamily):
    _names = "disk-slow disk-error disk-full"


class FailPointFamily(_BuiltinFamily):
    _names = "failpoint"


class FleetFamily(_BuiltinFamily):
    _names = "add-store remove-store replace-store resize"


class GcFamily(_BuiltinFamily):
    _names = "gc"


class LeverFamily(_BuiltinFamily):
    _names = "transfer shuffle-leaders evict-leader pd-transfer"


class NetworkFamily(_BuiltinFamily):
    _names = (
        "network delay one-way-delay loss duplication reordering corruption stale-messages rate"
    )


class PartitionFamily(_BuiltinFamily):
    _names = "partition"


class ProcessFamily(_BuiltinFamily):
    _names = "kill power pause oom"


class RestartFamily(_BuiltinFamily):
    _names = "restart"


class _OwnFaultType(type):
    def __instancecheck__(cls, value: Any) -> bool:
        """Treat the classes that ``fault`` returns as instances: they have the same interface."""
        is_result = cls is OwnFault and FunctionFault in getattr(value, "__mro__", ())
        return is_result or super().__instancecheck__(value)


@dataclass(frozen=True, slots=True)
class OwnFault(HasInjector, metaclass=_OwnFaultType):
    """A fault defined by three functions. Call it with a ``RunContext`` to create its family."""

    name: str
    hurt: Action
    mend: Action
    seen: Observe

    @property
    def faults(self) -> frozenset[str]:
        return frozenset({self.name})

    def as_injector(self) -> type[FaultInjector]:
        return fault(self.name, self.hurt, self.mend, self.seen)

    def __call__(self, world: RunContext, ledger: Ledger | None = None) -> OwnFamily:
        return OwnFamily(world, self, ledger)


# --- the random schedule of families --------------------------------------------------------------


class Plan(schedules.TurnPlan):
    """A ``TurnPlan`` whose faults hold a ``Draft`` instead of an ``Injection``."""

    def __init__(
        self,
        families: Mapping[str, Family],
        interval_ns: int,
        random: Random,
        overrides: Overrides = Overrides(),  # noqa: B008 - frozen
    ) -> None:
        super().__init__(families, interval_ns, random, overrides)  # type: ignore[arg-type]
        self._families = families

    def _draw_from(self, package: str, stream: Stream) -> tuple[Any, Any]:
        draft = self._families[package].draft(package, stream)
        return draft, self._stand_in(draft)

    def with_overrides(self, fault: RotationFault, round_number: int) -> RotationFault:
        return self._with_overrides(fault, self._stand_in(fault.draft), round_number)

    def _stand_in(self, draft: Any) -> Any:
        """Return an object with the injector attributes that the schedule reads."""
        bundled = bundled_faults("minitikv")
        injector = bundled.injectors.get(draft.fault, FaultInjector)
        return SimpleNamespace(
            context=bundled,
            one_shot=not draft.lasting,
            is_instant=injector.is_instant,
            caused_moments=injector.caused_moments,
            preferred_moments=injector.preferred_moments,
        )


def rotation(
    families: Mapping[str, Family],
    interval_ns: int,
    now_ns: int,
    random: Random,
    *,
    overrides: Overrides = Overrides(),  # noqa: B008 - frozen
) -> Generator:
    if not families:
        return DONE
    plan = Plan(families, interval_ns, random, overrides)
    return Rotation(plan=plan, due_ns=plan.first_ns(now_ns))
