"""Matches the needs of fault sequences with the faults of a test."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from splitbrain.contracts.capabilities import client_nodes_of
from splitbrain.contracts.fault import STOPPING_FAULTS, Fault, minority_kinds
from splitbrain.contracts.services import services_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.errors import RequestError, Unsupported
from splitbrain.nemesis.base import FaultSet
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.nemesis.sequences.definition import ALIASES, MAINTENANCE, FaultSequence
from splitbrain.nemesis.sequences.player import SequenceProgram
from splitbrain.nemesis.triggers.events import REQUESTS
from splitbrain.nemesis.triggers.points import TriggerOptions
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.faults import Faults

_NOT_MAINTENANCE = frozenset(
    {"transfer", "restart", "upgrade", "change-members", "resize"}
    | {"add-store", "remove-store", "replace-store"}
)
"""Routine operations that have their own sequences, or that stop or replace nodes."""


def sequence_named(name: str, catalog: Catalog) -> FaultSequence:
    if name not in catalog.sequences:
        raise catalog.unknown("sequence", name, catalog.sequences)
    sequence: FaultSequence = catalog.sequences[name]
    return sequence


def matching_faults(need: str, nemeses: Faults, kinds: Collection[Fault]) -> dict[str, str]:
    """Return the faults that satisfy a need, each with the name that ``--nemesis`` accepts for it.

    Args:
        kinds: the kinds of faults that may be injected.
    """
    members = {}
    # Groups come first, so that a fault's own name replaces that of its group.
    for name, group in sorted(nemeses.items(), key=lambda item: not item[1].members):
        for fault in group.members or (group,):
            if fault.kind is None or fault.kind in kinds:
                members[fault.name] = (fault, name)
    if need == Fault.ONE_WAY:
        wanted = ["partition"] if Fault.ONE_WAY in kinds else []
    elif need in nemeses:
        wanted = sorted(nemeses[need].faults)
    elif need == MAINTENANCE:
        wanted = [
            name
            for name, (fault, _) in members.items()
            if (fault.admin_action or hasattr(fault, "routines")) and fault.one_shot
            if name not in _NOT_MAINTENANCE
        ]
    else:
        wanted = list(ALIASES.get(need, (need,)))
    return {name: members[name][1] for name in wanted if name in members}


def why_unsuitable(
    sequence: FaultSequence, spec: TestSpec, system: SystemUnderTest, faults: Collection[str]
) -> str:
    """Return why a sequence with these faults does not suit a cluster or its fault model, or ""."""
    if len(client_nodes_of(system, spec)) < sequence.min_nodes:
        where = " in the stack's entry" if services_of(system, spec) else ""
        return f"it needs at least {sequence.min_nodes} nodes{where}"
    if sequence.counts_resources and (spec.is_simulated or spec.traits.controls_endpoints):
        return f"it inspects the nodes' processes, which is not supported on {spec.substrate}"
    limited = minority_kinds(system.faults(spec).kinds) & STOPPING_FAULTS
    if sequence.stops_majority and limited.intersection(faults):
        return (
            f"it stops a majority of the nodes, which {spec.system} does not claim to withstand"
        )
    if RotationOptions.of(spec).targets == ("follower",) and not sequence.spares_leader:
        return "it affects the leader, but faults are limited to followers (targets=follower)"
    return ""


def need_text(need: str) -> str:
    if need == MAINTENANCE:
        return "a maintenance action"
    return f"the fault {' or '.join(ALIASES.get(need, (need,)))}"


def program_of(
    spec: TestSpec,
    system: SystemUnderTest,
    catalog: Catalog,
    faults: FaultSet,
    kinds: Collection[Fault],
    *,
    sees_disk_calls: bool,
    why_impossible: Callable[[str], str | None],
    minority_kinds: frozenset[Fault],
) -> SequenceProgram:
    """Return the sequences of a test, or raise RequestError or Unsupported if one cannot be played."""
    reject_conflicts(spec)
    clients_min = 2 * len(client_nodes_of(system, spec))
    if SequenceOptions.of(spec).sequence_traffic and spec.concurrency < clients_min:
        raise RequestError(
            "option sequence-traffic needs two clients for each node; raise --concurrency to "
            f"{clients_min}",
            option="sequence-traffic",
        )
    nemeses = {name: faults.nemeses[name] for name in spec.nemesis}
    sequences = {name: sequence_named(name, catalog) for name in spec.sequences}
    usable: Mapping[str, list[str]] = {
        need: list(matching_faults(need, nemeses, kinds))
        for sequence in sequences.values()
        for need in (*sequence.needs, *sequence.uses)
    }
    for name, sequence in sequences.items():
        needed_faults = [fault for need in sequence.needs for fault in usable[need]]
        reasons = []
        if unsuitable := why_unsuitable(sequence, spec, system, needed_faults):
            reasons.append(unsuitable)
        reasons += [
            f"it needs {need_text(need)}; add it to --nemesis"
            for need in sequence.needs
            if not usable[need]
        ]
        if sequence.requests and (why := why_impossible(REQUESTS[0])):
            reasons.append(f"it waits for requests, but {why}")
        if reasons:
            raise Unsupported(
                f"cannot play the sequence {name}: {reasons[0]}", setting="sequences"
            )
    roles = () if faults.system.missing(spec, system) else faults.system.roles
    return SequenceProgram(
        sequences=sequences,
        options=SequenceOptions.of(spec),
        usable=usable,
        leader_roles=(*(role for role in roles if role.endswith("-leader")), "leader"),
        sees_disk_calls=sees_disk_calls
        and any(sequence.crash_points for sequence in sequences.values()),
        why_impossible=why_impossible,
        minority_kinds=minority_kinds,
    )


def reject_conflicts(spec: TestSpec) -> None:
    """Raise RequestError if the spec has settings for random or scheduled faults."""
    conflicts = {
        "--faults": spec.schedule,
        "--operations": spec.operations,
        "--nemesis-interval": spec.nemesis_interval_s,
        "option targets": RotationOptions.of(spec).targets not in (None, ("follower",)),
        "option rotation": RotationOptions.of(spec).rotation,
        "option quiet": RotationOptions.of(spec).quiet,
        "option shapes": PartitionOptions.of(spec).shapes,
        "option at": TriggerOptions.of(spec).at,
        "option trigger-points": TriggerOptions.of(spec).trigger_points,
    }
    for name, is_set in conflicts.items():
        if is_set:
            raise RequestError(
                f"{name} cannot be used with --sequence, because a sequence decides when and "
                "where faults strike and clients work. Remove one of them"
            )
