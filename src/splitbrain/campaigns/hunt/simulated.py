"""Draws the configuration of a simulated run: a short run with frequent faults.

The system contributes its own options (``draw_options``) and its fault preferences
(``SystemFaults``).
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from splitbrain.checkers.kinds import REPLICAS
from splitbrain.contracts.choices import Choices
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.shared_options import ConsistencyOptions, RunOptions, TestbedOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import SystemUnderTest, draw_options
from splitbrain.contracts.testbed import TOPOLOGIES
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Random
from splitbrain.errors import NotInstalled, RequestError, UnknownName, Unsupported
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.trigger_points import TriggerOptions, trigger_point_names
from splitbrain.runner.catalog import Catalog, make_system, make_workload
from splitbrain.runner.draws import possible_faults
from splitbrain.runner.faults import bundled_faults
from splitbrain.runner.specify import with_checks
from splitbrain.substrates.sim.knobs import draw_hunt_options
from splitbrain.systems.lifecycle import validate_system
from splitbrain.workloads.keys import StalenessOptions
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.mix import MixOptions

_WORKLOADS: Mapping[str, int] = {
    "kv": 18,
    "cas-register": 5,
    "register": 7,
    "set": 1,
    "mix": 12,
    "txn-kv": 2,
    "append": 4,
    "versioned": 2,
    "snapshot-reads": 2,
    "txn-set": 2,
    "bank": 2,
    "mini": 2,
    "monotonic": 1,
    "lock": 1,
    "write-skew": 1,
    "predicate": 4,
}
"""The default workloads of a hunt, with their weights.

``queue`` is excluded, because draining the queue at the end can take as long as twenty other runs.
"""
_OWN_WORKLOADS: Mapping[str, Mapping[str, int]] = {
    "minitikv": {"edge": 2, "mysql-front-end": 2, "mongodb-front-end": 2},
}
"""The additional workloads that test a component of one system, with their weights."""
_NODES = (3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 5, 1, 2, 6, 7)
_TOPOLOGIES = (*("",) * 7, "3dc")
_SITE_DELAYS_MS = (1.0, 5.0)
_CONCURRENCY = (2, 5, 10, 10, 20)
_LOCK_CONCURRENCY_MAX = 5
"""Every client must acquire a lock before the run ends, and more clients mean longer waits."""
_RATES_HZ = (10.0, 20.0, 20.0, 50.0, 100.0)
"""Low rates keep runs cheap. With many workers, some are idle when a fault is injected."""
_OPERATIONS: Mapping[str, int] = {"kv": 600, "txn": 250}
"""The approximate limit on operations per run, by vocabulary. Transactions cost more messages."""
_LENGTHS_T = (5.0, 10.0, 20.0)
_INTERVALS_T = (1.0, 2.0, 3.0, 4.0)
"""Durations, as multiples of the system's election timeout."""
_WAVE_INTERVALS = 3.0
"""The approximate time between the ends of two fault waves, in nemesis intervals."""
_TRIGGERED_FRACTIONS = (0.0, 0.5, 0.9)
"""The fraction of faults that wait for a trigger point."""
_HALFWAY_COUNTS = (0, 0, 3, 3)
"""The maximum number of trigger points that faults wait for (0: any trigger point).

They are chosen among the trigger points at which a cluster change is half complete.
"""
_ROTATIONS = ("storm", "storm", "storm", "waves")
_FAULTS: Mapping[str, tuple[int, ...]] = {
    "changes": (0, 1, 1, 2, 3),
    "partitions": (0, 1, 1),
    "failures": (0, 1, 1, 2),
    "disturbances": (0, 1, 1),
}
"""How many faults of each class (see ``_class_of``) a configuration has.

With only a few faults, each one occurs often and overlaps the others in many ways.
"""
_FAULT_WEIGHTS: Mapping[str, int] = {"kill": 3, "power": 3, "pause": 2, "one-way-delay": 2}
"""Weights of the faults that are favored within their class, as they depose or delay leaders."""
_NEXT_LEADER = "next-leader"
_SHAPES = (None, "isolate-leader,leader-in-minority,one-way-in,one-way-out", _NEXT_LEADER)
"""The sets of partition shapes to choose from. None means all shapes."""
_STALENESS_BOUND_S = 600.0
"""The maximum age of a stale read. A replica can lag for as long as a fault lasts."""
_CLOCKS = frozenset({"clock-jump", "clock-strobe", "clock-drift", "clock"})
_CLIENT_OPTIONS: Mapping[str, Mapping[str, tuple[Scalar, ...]]] = {
    "kv": KvOptions.named(keys=(1, 3, 6), key_skew=(0.0, 2.0), read_share=(0.2, 0.5, 0.8)),
    "txn": MixOptions.named(
        keys=(2, 3, 5, 12),
        key_life=(5, 20, 100, 1000),
        key_skew=(0.0, 1.0, 3.0),
        read_share=(0.2, 0.5, 0.8),
        txn_length=(2, 4),
        value_bytes=(300, 300, 3000),
    ),
}
"""Candidate values for workload options, by vocabulary."""
_VERDICT_OPTIONS: Mapping[str, Scalar] = {
    **RotationOptions.named(required_faults="none"),
    **RunOptions.named(answered_share=0.0, unproven_share=1.0, served_clients="rest"),
}
"""Options that let a short run with frequent faults produce a verdict.

Such a run gathers little proof of each fault's effect. In the final phase, clients stop after their
first success. Otherwise they would delay the remaining clients, which costs about a quarter of a
hunt's CPU time.
"""


def draw_configuration(
    seed: int,
    catalog: Catalog,
    *,
    workloads: Sequence[str] = (),
    system: str = DEFAULTS["system"],
    near: TestSpec | None = None,
) -> TestSpec:
    """Draw the configuration for a seed. This is a pure function.

    Args:
        seed: determines every choice, and is also the seed of the run.
        workloads: the workloads to choose from. If empty, all default workloads that the system
            supports.
        near: a configuration from which most settings are inherited.

    Raises:
        UnknownName: a workload or the system does not exist.
    """
    inherited = None if near is None else _settings(near, catalog)
    choices = Choices(Random(seed).child("world"), inherited)
    for name in workloads:
        if name not in catalog.workloads:
            raise UnknownName("workload", name, catalog.workloads)
    spec = TestSpec(workload="", system=system, substrate="sim", seed=seed)
    target = make_system(spec, catalog)
    candidates = workloads or tuple(suitable_workloads(target, spec, catalog))
    if not candidates:
        raise RequestError(
            f"{system} supports none of the workloads that a hunt runs by default. Name a "
            "workload, as in 'splitbrain hunt WORKLOAD'"
        )
    spec = msgspec.structs.replace(
        spec,
        workload=choices.choice("workload", candidates),
        nodes=tuple(f"n{number + 1}" for number in range(choices.choice("nodes", _NODES))),
        concurrency=choices.choice("concurrency", _CONCURRENCY),
        rate_hz=choices.choice("rate", _RATES_HZ),
    )
    workload = make_workload(spec, catalog)
    spec = msgspec.structs.replace(spec, vocabulary=workload.vocabulary)
    spec = _with_sites(spec, target, choices)
    if _takes_locks(spec):
        concurrency = min(spec.concurrency, _LOCK_CONCURRENCY_MAX)
        spec = msgspec.structs.replace(spec, concurrency=concurrency)
    spec = with_checks(
        _with_options(spec, _draw_options(spec, workload, target, choices)), target
    )
    spec = msgspec.structs.replace(
        spec, nodes=(*spec.nodes, *instruments_of(target).further_nodes(spec))
    )
    election_s = target.timeouts(spec).election_s
    interval_s = round(choices.choice("interval", _INTERVALS_T) * election_s, 3)
    time_limit_s = round(choices.choice("time-limit", _LENGTHS_T) * election_s, 3)
    max_rate_hz = _OPERATIONS.get(spec.vocabulary, 600) / time_limit_s
    return msgspec.structs.replace(
        _with_faults(spec, catalog, target, choices, interval_s),
        rate_hz=min(spec.rate_hz, round(max_rate_hz, 1)),
        time_limit_s=time_limit_s,
        nemesis_interval_s=interval_s,
    )


def _with_options(spec: TestSpec, options: Mapping[str, Scalar]) -> TestSpec:
    return msgspec.structs.replace(spec, options={**spec.options, **options})


def _with_sites(spec: TestSpec, target: SystemUnderTest, choices: Choices) -> TestSpec:
    """Sometimes spread the nodes over sites, which affects where a system places its replicas."""
    topology = choices.choice("topology", _TOPOLOGIES)
    is_possible = topology and len(spec.nodes) >= len(TOPOLOGIES[topology])
    if not is_possible or Fault.DELAY not in target.faults(spec).kinds:
        return spec
    delay_ms = choices.choice("site-delay-ms", _SITE_DELAYS_MS)
    spec = _with_options(spec, TestbedOptions.named(site_delay_ms=delay_ms))
    return msgspec.structs.replace(spec, topology=topology)


def _takes_locks(spec: TestSpec) -> bool:
    return "lock" in (spec.workload, spec.vocabulary)


def _draw_options(
    spec: TestSpec, workload: Workload, target: SystemUnderTest, choices: Choices
) -> dict[str, Scalar]:
    """Draw the options of the system, the trigger points, the simulator and the workload."""
    options = dict(draw_options(target, spec, choices))
    if trigger_point_names(instruments_of(target).places):
        share = choices.choice("moments", _TRIGGERED_FRACTIONS)
        options |= TriggerOptions.named(moments=share)
        halfway_triggers = [
            name for name, point in instruments_of(target).places.items() if point.halfway
        ]
        max_triggers = choices.choice("halfway", _HALFWAY_COUNTS)
        if share and max_triggers and halfway_triggers:
            at = choices.sample("at", halfway_triggers, 1, max_triggers)
            options |= TriggerOptions.named(at=",".join(at))
    has_read_modes = ConsistencyOptions.given(options).read_from is not None
    if workload.stale and has_read_modes and choices.choice("stale", (0, 0, 1)):
        options |= ConsistencyOptions.named(read_from="stale")
        options |= StalenessOptions.named(staleness_bound=_STALENESS_BOUND_S)
    options |= draw_hunt_options(spec.nodes, choices)
    for name, values in _CLIENT_OPTIONS.get(spec.vocabulary, {}).items():
        options |= {name: choices.choice(name, values)}
    if _takes_locks(spec):  # an idle client might hold the lock
        options |= RunOptions.named(served_clients="work")
    rotation = RotationOptions.named(rotation=choices.choice("rotation", _ROTATIONS))
    return {**rotation, **_VERDICT_OPTIONS, **options}


def _with_faults(
    spec: TestSpec,
    catalog: Catalog,
    target: SystemUnderTest,
    choices: Choices,
    interval_s: float,
) -> TestSpec:
    """Add a few faults of each class to the spec, together with their options."""
    own = bundled_faults(instruments_of(target).faults_of).system
    unsuitable = own.unsuitable(spec)
    faults = {
        name: fault
        for name, fault in possible_faults(spec, catalog, target).items()
        if name not in unsuitable
    }
    if REPLICAS in RunOptions.of(spec).check:
        replica_options = RunOptions.named(
            compare_every_s=round(_WAVE_INTERVALS * interval_s, 3),
            require_recovery=own.must_recover(spec),
        )
        spec = _with_options(spec, replica_options)
    weights = {**_FAULT_WEIGHTS, **own.hunt_weights}
    grouped = {member.name for fault in faults.values() for member in fault.members}
    drawn: set[str] = set()
    for class_name, counts in _FAULTS.items():
        candidates = [
            name
            for name, fault in faults.items()
            if name not in grouped and _class_of(fault) == class_name
            for _ in range(weights.get(name, 1))
        ]
        count = choices.choice(f"count of {class_name}", counts)
        drawn.update(choices.sample(class_name, candidates, count, count))
    shapes = choices.choice("shapes", (*_SHAPES, *own.hunt_shapes(spec)))
    if shapes and "partition" in drawn:
        spec = _with_options(spec, PartitionOptions.named(shapes=shapes))
        if shapes == _NEXT_LEADER and own.election_moment in trigger_point_names(
            instruments_of(target).places
        ):
            at_election = TriggerOptions.named(
                moments=max(_TRIGGERED_FRACTIONS), at=own.election_moment
            )
            spec = _with_options(spec, at_election)
    nemesis = tuple(name for name in faults if name in drawn)
    options = _with_caused_triggers(
        spec.options, [faults[name] for name in nemesis], choices, target
    )
    return msgspec.structs.replace(spec, nemesis=nemesis, options=options)


def _with_caused_triggers(
    options: Mapping[str, Scalar],
    faults: Sequence[type[FaultInjector]],
    choices: Choices,
    target: SystemUnderTest,
) -> Mapping[str, Scalar]:
    """Restrict the awaited trigger points to those that the configuration's faults can cause.

    Otherwise half of the faults would wait for a trigger point that never occurs. For a custom
    system the causes are unknown, so the drawn trigger points are kept.
    """
    existing_triggers = frozenset(trigger_point_names(instruments_of(target).places))
    is_foreign_system = all(
        existing_triggers.isdisjoint(fault.caused_moments)
        for fault in bundled_faults(instruments_of(target).faults_of).nemeses.values()
    )
    awaits_election = PartitionOptions.of(options).shapes == (_NEXT_LEADER,)
    if TriggerOptions.of(options).at is None or awaits_election or is_foreign_system:
        return options
    caused_moments = [
        name for fault in faults for name in fault.caused_moments if name in existing_triggers
    ]
    if not caused_moments:
        dropped = TriggerOptions.named(at=None)
        return {name: value for name, value in options.items() if name not in dropped}
    chosen_triggers = choices.sample(
        "brought", tuple(dict.fromkeys(caused_moments)), 1, max(_HALFWAY_COUNTS)
    )
    preferred_moments = (name for fault in faults for name in fault.preferred_moments)
    at = ",".join(dict.fromkeys((*chosen_triggers, *preferred_moments)))
    return {**options, **TriggerOptions.named(at=at)}


def _class_of(fault: type[FaultInjector]) -> str:
    """Classify a fault as a cluster change, a partition, a node failure or a disturbance.

    >>> [_class_of(bundled_faults().nemeses[name]) for name in ("merge", "kill", "loss")]
    ['changes', 'failures', 'disturbances']
    """
    if fault.name == "partition":
        return "partitions"
    if fault.admin_action and (fault.one_shot or fault.caused_moments):
        return "changes"
    return "disturbances" if fault.first_alone or fault.name in _CLOCKS else "failures"


def suitable_workloads(
    system: SystemUnderTest, spec: TestSpec, catalog: Catalog
) -> Iterator[str]:
    """Yield each default workload that the system can run, repeated according to its weight."""
    spec = msgspec.structs.replace(spec, timestamps=system.driver.timestamps)
    for name, weight in _WORKLOADS.items():
        if name not in system.vocabularies:
            try:
                workload = make_workload(msgspec.structs.replace(spec, workload=name), catalog)
            except Unsupported:  # for example, it needs timestamps
                continue
            needed = (workload.vocabulary, workload.extension or workload.vocabulary)
            if any(each not in system.vocabularies for each in needed):
                continue
        yield from (name,) * weight
    for name, weight in _OWN_WORKLOADS.get(spec.system, {}).items():
        with contextlib.suppress(NotInstalled):
            validate_system(
                system, msgspec.structs.replace(spec, workload=name, vocabulary="txn")
            )
            yield from (name,) * weight


def _settings(spec: TestSpec, catalog: Catalog) -> Mapping[str, object]:
    """Return a configuration's settings, under the names that ``draw_configuration`` uses.

    A derived configuration redraws most of its faults, its timeouts and its slow nodes. This keeps
    a short hunt varied, and inheriting those settings does not find more bugs.
    """
    system = make_system(spec, catalog)
    election_s = system.timeouts(spec).election_s
    return {
        **spec.options,
        "workload": spec.workload,
        "nodes": len(spec.nodes) - len(instruments_of(system).further_nodes(spec)),
        "topology": spec.topology,
        "concurrency": spec.concurrency,
        "rate": spec.rate_hz,
        **dict.fromkeys(_FAULTS, spec.nemesis),
        "at": TriggerOptions.of(spec).at or (),
        "time-limit": round(spec.time_limit_s / election_s, 2),
        "interval": round((spec.nemesis_interval_s or 0.0) / election_s, 2),
    }
