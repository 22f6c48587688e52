"""Finds the faults of a test, and rejects unsupported faults, roles and shapes.

The faults of other systems are imported only if they are needed to explain an unavailable name.
"""

from __future__ import annotations

import inspect
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache
from typing import Any

from splitbrain.checkers.bands import ONE_SHOT
from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.discovery import Table, is_bundled
from splitbrain.contracts.fault import RESERVED_NAMES, Fault
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.option import Option
from splitbrain.contracts.services import Composite, services_of
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.substrate_capabilities import LimitsFaults
from splitbrain.contracts.system import SystemUnderTest, is_description
from splitbrain.errors import (
    HarnessError,
    RequestError,
    UnknownName,
    Unsupported,
    describe_origin,
)
from splitbrain.harness.heal import HEAL_ALL
from splitbrain.nemesis.base import FaultInjector, FaultSet
from splitbrain.nemesis.faults import ALL
from splitbrain.nemesis.faults.partition import (
    FOUR_NODE_SHAPES,
    ONE_WAY_SHAPES,
    SHAPES,
    PartitionOptions,
)
from splitbrain.nemesis.faults.routines import routine_faults
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.routine import RoutineFault
from splitbrain.nemesis.stacks.unused import why_unused_shapes
from splitbrain.nemesis.targets import LEAST_NODES, ROLES, SystemFaults
from splitbrain.runner.bundled_substrates import substrate_with

Faults = Mapping[str, type[FaultInjector]]

MIN_NODES: Mapping[str, int] = {**LEAST_NODES, **dict.fromkeys(FOUR_NODE_SHAPES, 4)}
"""The minimum number of nodes for each role or shape that has one."""

_NEMESES = Table[type[FaultInjector]]("NEMESES", "nemesis.faults")
_SYSTEM_FAULTS = Table[SystemFaults]("SYSTEM_FAULTS", "nemesis.faults")


@cache
def bundled_faults(system: str | None = None) -> FaultSet:
    """Return the generic faults plus those of one bundled system, or by default of all.

    A system's fault replaces a generic fault of the same name. The faults in ``--nemesis all`` come
    first, in their defined order.
    """
    if system is None:
        tables = _NEMESES.by_module().values()
        table = {name: fault for each in tables for name, fault in each.items()}
    else:
        table = _NEMESES.for_system(system)
    faults = {name: table[name] for name in (*ALL, *sorted(table))}
    return FaultSet(
        nemeses={name: each for name, each in faults.items() if not each.scheduled_only},
        injectors={fault.name: fault for fault in _members(faults.values())},
        system=_SYSTEM_FAULTS.for_system(system or "").get(system or "", SystemFaults()),
    )


def _fault_owner(system: SystemUnderTest) -> str:
    """Return the bundled system whose own faults apply to this one, or ""."""
    if owner := instruments_of(system).faults_of:
        return owner
    if isinstance(system, SelfManaged):
        return _fault_owner(system.extends) if system.extends else ""
    for base in type(system).__mro__:
        if base.__module__.startswith("splitbrain.systems."):
            return base.__module__.split(".")[2].replace("_", "-")
    return ""


def system_faults(system: SystemUnderTest, *, foreign: bool = False) -> FaultSet:
    """Return the faults of a system. Of several faults with one name, the most specific applies.

    The order of precedence is: the system's routine operations, the faults of the bundled system that
    it extends or names in ``faults_of``, other systems' faults whose admin action the system offers,
    and generic faults.

    Args:
        foreign: whether to include the faults of other systems that the system cannot use, so that
            a request for one of them is rejected with a reason.
    """
    local = bundled_faults(_fault_owner(system))
    borrows = (
        bool(instruments_of(system).admin_actions) and not instruments_of(system).faults_of
    )
    everything = bundled_faults() if foreign or borrows else local
    routines = routine_faults(system)

    def merge(faults: Faults, local_faults: Faults) -> Faults:
        borrowed = {
            name: fault
            for name, fault in faults.items()
            if borrows and fault.admin_action in instruments_of(system).admin_actions
        }
        return {**faults, **local_faults, **borrowed, **routines}

    faults = FaultSet(
        merge(everything.nemeses, local.nemeses),
        merge(everything.injectors, local.injectors),
        local.system,
    )
    if isinstance(system, Composite):
        from splitbrain.nemesis.stacks.faults import stack_faults

        return stack_faults(system, faults)
    return faults


def described_faults(systems: Mapping[str, Any]) -> FaultSet:
    """Return the faults to list: all bundled ones, and the maintenance actions of these systems.

    Of several faults with one name, the generic one is listed.

    Args:
        systems: the factories of the systems. Only classes are inspected, and none is initialized.
    """
    actions: dict[str, type[FaultInjector]] = {}
    for factory in systems.values():
        if is_description(factory) and not inspect.isabstract(factory):
            actions |= routine_faults(object.__new__(factory))
    everything, generic = bundled_faults(), bundled_faults("")
    actions = {name: each for name, each in actions.items() if name not in everything.injectors}
    return FaultSet(
        {**everything.nemeses, **generic.nemeses, **actions},
        {**everything.injectors, **generic.injectors, **actions},
        everything.system,
    )


def _members(nemeses: Iterable[type[FaultInjector]]) -> list[type[FaultInjector]]:
    return [fault for each in nemeses for fault in each.members or (each,)]


def fault_name(scheduled: ScheduledFault) -> str:
    return scheduled.f.partition("-")[2]


def faults_of(spec: TestSpec, system: SystemUnderTest, plugins: Mapping[str, Any]) -> FaultSet:
    """Return the faults available to a test: generic, system-specific and from plugins.

    A plugin's fault replaces a bundled fault of the same name, unless that name is reserved.

    Raises:
        HarnessError: a fault has no name or a reserved name, or two plugin faults have one name.
    """
    custom: Faults = plugins
    custom_names = {fault.name for fault in _members(custom.values())}
    bundled = system_faults(system)
    scheduled_names = {fault_name(each) for each in spec.schedule if each.f != HEAL_ALL}
    is_enough = (
        set(spec.nemesis) <= {*bundled.nemeses, *custom}
        and scheduled_names <= {*bundled.injectors, *custom_names}
        # Checkers recognize one-shot faults by name, on every system.
        and custom_names.isdisjoint(ONE_SHOT)
    )
    if not is_enough:
        bundled = system_faults(system, foreign=True)
    replaced = custom_names - RESERVED_NAMES
    injectors = {name: each for name, each in bundled.injectors.items() if name not in replaced}
    for fault in _members(custom.values()):
        if not fault.name:
            raise HarnessError(
                f"the fault {_origin(fault)} has no name. Set its name attribute"
            )
        if (other := injectors.setdefault(fault.name, fault)) is not fault:
            raise HarnessError(
                f"two faults are named {fault.name!r}: {_origin(other)} and "
                f"{_origin(fault)}. Rename one of them"
            )
    nemeses = {
        name: each
        for name, each in bundled.nemeses.items()
        if all(injectors[fault.name] is fault for fault in _members([each]))
    }
    return FaultSet({**nemeses, **custom}, injectors, bundled.system)


def why_unavailable(
    fault: type[FaultInjector], spec: TestSpec, system: SystemUnderTest
) -> str | None:
    """Return why the test cannot use a fault, to follow its name, or None if it can."""
    is_ours = is_bundled(getattr(fault, "inner", fault)) or issubclass(fault, RoutineFault)
    if is_ours and not fault.needs_client_proxy:
        substrate = substrate_with(LimitsFaults, spec.substrate)
        if substrate is not None and (reason := substrate.why_not(spec, fault.name)):
            return f"is not supported on {spec.substrate}: {reason}"
    return fault.missing(spec, system)


def promised_names(spec: TestSpec, system: SystemUnderTest) -> Sequence[str]:
    """Return ``FaultModel.also``, and the substrate's own crashes if the system withstands kills."""
    model = system.faults(spec)
    if model.restarts and Fault.KILL in model.kinds:
        return (*model.also, *spec.traits.extra_crashes)
    return model.also


def further_faults(
    spec: TestSpec, system: SystemUnderTest, plugins: Mapping[str, Any], *, is_plugin: bool
) -> Faults:
    """Return the faults beyond ``ALL`` that the system promises to withstand and can use.

    Args:
        is_plugin: whether a plugin defines the system. A bundled system makes no promise about a
            plugin's fault that replaces the promised one.

    Raises:
        UnknownName: the system promises to withstand a fault that does not exist.
    """
    names = promised_names(spec, system)
    if not names:
        return {}
    nemeses, bundled = faults_of(spec, system, plugins).nemeses, system_faults(system).nemeses
    for name in names:
        if name not in nemeses and name not in bundled:
            raise UnknownName("fault in the fault model", name, nemeses)
    return {
        name: nemeses[name]
        for name in names
        if name in nemeses
        and (is_plugin or name not in plugins)
        and not why_unavailable(nemeses[name], spec, system)
    }


def _origin(fault: type[FaultInjector]) -> str:
    """Describe where a fault is defined. A generated class points to its source as ``inner``."""
    return describe_origin(getattr(fault, "inner", fault))


def roles_and_shapes(
    own: SystemFaults, words: Iterable[str]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return a system's roles and shapes, or those of all systems if any name is not its own."""
    systems = _systems_with(own, words)
    return (
        (*ROLES, *(role for each in systems for role in each.roles)),
        (*SHAPES, *(shape for each in systems for shape in each.shapes)),
    )


def _systems_with(own: SystemFaults, words: Iterable[str]) -> Collection[SystemFaults]:
    has_all = set(words) <= {*ROLES, *SHAPES, *own.roles, *own.shapes}
    return [own] if has_all or own.roles else list(_SYSTEM_FAULTS.values())


def _option_words(spec: TestSpec) -> Mapping[str, tuple[str, ...] | None]:
    return {
        "targets": RotationOptions.of(spec).targets,
        "shapes": PartitionOptions.of(spec).shapes,
    }


def check_target_options(spec: TestSpec, faults: FaultSet) -> None:
    """Raise RequestError for unknown values in the ``targets`` and ``shapes`` options."""
    given = [word for words in _option_words(spec).values() for word in words or ()]
    roles, shapes = roles_and_shapes(faults.system, given)
    allowed = {
        "targets": Option(words="", some_of=roles, kind="target"),
        "shapes": Option(words="", some_of=shapes, kind="partition shape"),
    }
    for name, value in spec.options.items():
        if name in allowed:
            allowed[name].check(name, value)


def reject_unsupported_faults(
    spec: TestSpec, system: SystemUnderTest, faults: FaultSet
) -> None:
    """Raise Unsupported for faults, roles and shapes that the system does not support."""
    named = [(name, faults.nemeses[name]) for name in spec.nemesis]
    starts = [fault_name(each) for each in spec.schedule if each.f.startswith("start-")]
    for name, fault in (*named, *((name, faults.injectors[name]) for name in starts)):
        if reason := why_unavailable(fault, spec, system):
            raise Unsupported(f"fault {name!r} {reason}")
    words = {word for words in _option_words(spec).values() for word in words or ()}
    for each in spec.schedule:
        if each.f != HEAL_ALL:
            words |= {*each.targets, str(each.parameters.get("shape", ""))} - {"", *spec.nodes}
    for owner in _systems_with(faults.system, words):
        own_words = words & {*owner.roles, *owner.shapes}
        if own_words and (reason := owner.missing(spec, system)):
            raise Unsupported(f"{min(own_words)!r} {reason}")
    shapes = PartitionOptions.of(spec).shapes
    is_random = "partition" in spec.nemesis and not spec.schedule
    if (
        shapes
        and is_random
        and (why := why_unused_shapes(spec, services_of(system, spec), shapes))
    ):
        raise RequestError(f"option shapes has no effect, because {why}", option="shapes")


def wants_one_way(spec: TestSpec) -> bool:
    """Whether the test requests a one-way partition."""
    shapes = PartitionOptions.of(spec).shapes or ()
    return "partition" in spec.nemesis and not ONE_WAY_SHAPES.isdisjoint(shapes)


def reject_unsupported_targets(
    spec: TestSpec, available: frozenset[Fault], missing: Mapping[Fault, str]
) -> None:
    """Raise Unsupported for a partition shape or target that this testbed cannot provide.

    Args:
        available: the kinds of faults that are available.
        missing: for each other kind, what is needed to enable it.
    """
    for name, words in _option_words(spec).items():
        for word in words or ():
            if word in ONE_WAY_SHAPES and Fault.ONE_WAY not in available:
                why = missing[Fault.ONE_WAY]
                raise Unsupported(
                    f"option {name}={word} needs one-way partitions, which are not supported "
                    f"on {spec.substrate}: {why}",
                    option=name,
                )
            if len(spec.nodes) < MIN_NODES.get(word, 1):
                raise Unsupported(
                    f"option {name}={word} needs at least {MIN_NODES[word]} nodes, but this "
                    f"test has {len(spec.nodes)}. Increase --nodes or remove {word}",
                    option=name,
                )
