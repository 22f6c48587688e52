"""Finds the faults of a test, and rejects faults, roles and shapes that the test cannot have.

The faults of other systems are imported only to explain a name that this test does not have.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import cache
from importlib import import_module
from typing import Any

from splitbrain.checkers.bands import ONE_SHOT
from splitbrain.contracts.discovery import Table
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.system import System
from splitbrain.contracts.testbed import Substrate
from splitbrain.errors import HarnessError, UnknownName, Unsupported, describe_origin
from splitbrain.harness.heal import HEAL_ALL
from splitbrain.nemesis.base import FaultInjector, FaultSet
from splitbrain.nemesis.faults import ALL
from splitbrain.nemesis.faults.partition import (
    FOUR_NODE_SHAPES,
    ONE_WAY_SHAPES,
    SHAPES,
    PartitionOptions,
)
from splitbrain.nemesis.rotation import RotationOptions, TriggerPointOptions
from splitbrain.nemesis.targets import LEAST_NODES, ROLES, SystemFaults
from splitbrain.nemesis.trigger_points import TriggerOptions, can_strike, moments, names_of

Faults = Mapping[str, type[FaultInjector]]

MIN_NODES: Mapping[str, int] = {**LEAST_NODES, **dict.fromkeys(FOUR_NODE_SHAPES, 4)}
"""The roles and shapes that need at least this many nodes."""

_NEMESES = Table[type[FaultInjector]]("NEMESES", "nemesis.faults")
_SYSTEM_FAULTS = Table[SystemFaults]("SYSTEM_FAULTS", "nemesis.faults")


@cache
def bundled_faults(system: str | None = None) -> FaultSet:
    """The generic faults and those of one bundled system; by default those of all systems.

    The faults of ``--nemesis all`` come first, in their order.
    """
    table = _NEMESES if system is None else _NEMESES.for_system(system)
    faults = {name: table[name] for name in (*ALL, *sorted(table))}
    return FaultSet(
        nemeses={name: each for name, each in faults.items() if not each.scheduled_only},
        injectors={fault.name: fault for fault in _members(faults.values())},
        system=_SYSTEM_FAULTS.for_system(system or "").get(system or "", SystemFaults()),
    )


def _members(nemeses: Iterable[type[FaultInjector]]) -> list[type[FaultInjector]]:
    return [fault for each in nemeses for fault in each.members or (each,)]


def plugin_faults(plugins: Mapping[str, Any]) -> Faults:
    """The entries of plugins' ``NEMESES`` as classes; those with the first interface get an adapter."""
    return {
        name: entry
        if isinstance(entry, type) and issubclass(entry, FaultInjector)
        else import_module("splitbrain._compat.faults").group_of_family(name, entry)
        for name, entry in plugins.items()
    }


def fault_name(scheduled: ScheduledFault) -> str:
    return scheduled.f.partition("-")[2]


def faults_of(spec: TestSpec, system: System, plugins: Mapping[str, Any]) -> FaultSet:
    """The faults that a test can name: the generic ones, those of its system, and those of plugins.

    Raises:
        HarnessError: a fault has no name, or two have the same.
    """
    custom = plugin_faults(plugins)
    custom_names = {fault.name for fault in _members(custom.values())}
    local = bundled_faults(system.faults_of)
    scheduled_names = {fault_name(each) for each in spec.schedule if each.f != HEAL_ALL}
    is_enough = (
        set(spec.nemesis) <= {*local.nemeses, *custom}
        and scheduled_names <= {*local.injectors, *custom_names}
        # Checkers recognize one-shot faults by name, on every system.
        and custom_names.isdisjoint(ONE_SHOT)
    )
    bundled = local if is_enough else bundled_faults()
    injectors = dict(bundled.injectors)
    for fault in _members(custom.values()):
        if not fault.name:
            raise HarnessError(
                f"the fault {_origin(fault)} has no name; set its attribute name"
            )
        if (other := injectors.setdefault(fault.name, fault)) is not fault:
            raise HarnessError(
                f"two families have the fault {fault.name!r}: {_origin(other)}, and "
                f"{_origin(fault)}; rename it in one of them"
            )
    return FaultSet({**bundled.nemeses, **custom}, injectors, local.system)


def _origin(fault: type[FaultInjector]) -> str:
    """The code that defines a fault.  A generated class has it as ``inner``."""
    return describe_origin(getattr(fault, "inner", fault))


def roles_and_shapes(
    own: SystemFaults, words: Iterable[str]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The roles and shapes of a system; those of all systems if it does not have all these words."""
    systems = _systems_with(own, words)
    return (
        (*ROLES, *(role for each in systems for role in each.roles)),
        (*SHAPES, *(shape for each in systems for shape in each.shapes)),
    )


def _systems_with(own: SystemFaults, words: Iterable[str]) -> Collection[SystemFaults]:
    has_all = set(words) <= {*ROLES, *SHAPES, *own.roles, *own.shapes}
    return [own] if has_all else list(_SYSTEM_FAULTS.values())


def _option_words(spec: TestSpec) -> Mapping[str, tuple[str, ...] | None]:
    return {
        "targets": RotationOptions.of(spec).targets,
        "shapes": PartitionOptions.of(spec).shapes,
    }


def check_words(spec: TestSpec, faults: FaultSet) -> None:
    """Reject (RequestError) unknown words in the options ``targets`` and ``shapes``."""
    given = [word for words in _option_words(spec).values() for word in words or ()]
    roles, shapes = roles_and_shapes(faults.system, given)
    allowed = {
        "targets": Option(words="", some_of=roles, kind="target"),
        "shapes": Option(words="", some_of=shapes, kind="partition shape"),
    }
    for name, value in spec.options.items():
        if name in allowed:
            allowed[name].check(name, value)


def refuse_missing(spec: TestSpec, system: System, faults: FaultSet) -> None:
    """Reject (Unsupported) faults, roles and shapes that the system under test cannot have."""
    named = [(name, faults.nemeses[name]) for name in spec.nemesis]
    starts = [fault_name(each) for each in spec.schedule if each.f.startswith("start-")]
    for name, fault in (*named, *((name, faults.injectors[name]) for name in starts)):
        if reason := fault.missing(spec, system):
            raise Unsupported(f"fault {name!r} {reason}")
    words = {word for words in _option_words(spec).values() for word in words or ()}
    for each in spec.schedule:
        if each.f != HEAL_ALL:
            words |= {*each.targets, str(each.parameters.get("shape", ""))} - {"", *spec.nodes}
    for owner in _systems_with(faults.system, words):
        own_words = words & {*owner.roles, *owner.shapes}
        if own_words and (reason := owner.missing(spec, system)):
            raise Unsupported(f"{min(own_words)!r} {reason}")


def moment_options(spec: TestSpec, system: System, substrate: Substrate) -> TriggerPointOptions:
    """Which random faults of the test wait for a moment.

    Raises:
        Unsupported: the test requests moments, and there are none.
        UnknownName: the test requests an unknown moment.
    """
    options = TriggerOptions.of(spec)
    requested = list(options.at or ())
    for fault in spec.schedule:
        requested += names_of(fault.parameters.get("at", ()))
    known_moments = moments(system.places)
    if not can_strike(system, substrate):
        if requested or options.moments:
            request = f"the moment {requested[0]!r}" if requested else "option moments"
            reason = (
                "only simulated nodes show in time what they do; use --on sim"
                if known_moments
                else f"{spec.system} names no places at which a fault could strike"
            )
            raise Unsupported(f"{request}: {reason}")
        return TriggerPointOptions()
    for name in requested:
        if name not in known_moments:
            raise UnknownName("moment", name, known_moments)
    return TriggerPointOptions(share=options.moments, moments=options.at or known_moments)


def wants_one_way(spec: TestSpec) -> bool:
    """Whether the test requests a one-way partition."""
    shapes = PartitionOptions.of(spec).shapes or ()
    return "partition" in spec.nemesis and not ONE_WAY_SHAPES.isdisjoint(shapes)


def refuse_impossible_words(
    spec: TestSpec, available: frozenset[Fault], missing: Mapping[Fault, str]
) -> None:
    """Refuse (Unsupported) a partition shape or a target that is not possible on this testbed.

    Args:
        available: the possible kinds of faults.
        missing: for each other kind, how to make it possible.
    """
    for name, words in _option_words(spec).items():
        for word in words or ():
            if word in ONE_WAY_SHAPES and Fault.ONE_WAY not in available:
                why = missing[Fault.ONE_WAY]
                raise Unsupported(
                    f"option {name}={word}: one-way partitions are not possible on "
                    f"{spec.substrate}: {why}"
                )
            if len(spec.nodes) < MIN_NODES.get(word, 1):
                raise Unsupported(
                    f"option {name}={word} needs {MIN_NODES[word]} nodes or more, and this test has "
                    f"{len(spec.nodes)}; raise --nodes or leave {word} out"
                )
