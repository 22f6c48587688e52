"""Draws the configuration of a simulated run: a short run with frequent faults.

The system contributes its own options (``draw_options``) and its fault preferences
(``SystemFaults``).

A random run has either faults with many short delays, or faults with contention and at most one
long delay. Some runs with transactions have only contention.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from splitbrain.checkers.kinds import REPLICAS
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.shared_options import (
    ConsistencyOptions,
    OutsideOptions,
    RunOptions,
    TestbedOptions,
)
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import SystemUnderTest, draw_options
from splitbrain.contracts.testbed import TOPOLOGIES
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Random
from splitbrain.errors import NotInstalled, RequestError, UnknownName, Unsupported
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.triggers.points import TriggerOptions, trigger_point_names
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
_WITHOUT_TIMESTAMPS: Mapping[str, int] = {"append": 14, "bank": 12, "wr": 2, "long-fork": 1}
"""The weights of the workloads that replace those whose checkers need timestamps."""
_OWN_WORKLOADS: Mapping[str, Mapping[str, int]] = {
    "minitikv": {"edge": 2, "mysql-front-end": 2, "mongodb-front-end": 2},
}
"""The additional workloads that test a component of one system, with their weights."""
_NODES = (3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 5, 1, 2, 6, 7)
_FEW_NODES = (3, 3, 4)
_TOPOLOGIES = (*("",) * 7, "3dc")
_SITE_DELAYS_MS = (1.0, 5.0)
_CONCURRENCY = (2, 5, 10, 10, 20)
_FEW_CLIENTS, _MANY_CLIENTS = 5, 10
_LOCK_CONCURRENCY_MAX = 5
"""Every client must acquire a lock before the run ends, and more clients mean longer waits."""
_DELAY_OPTIONS = frozenset({
    "link-jitter-ms", "slow-appliers", "slow-disks", "slow-apply-ms", "slow-commit-ms",
})  # fmt: skip
"""These options widen the windows for races, but together they let few operations complete."""
_LONG_DELAYS_MS: Mapping[str, float] = {
    "sim-delay-ms": 5.0,
    "sim-jitter-ms": 25.0,
    "sim-fsync-ms": 30.0,
    "slow-apply-ms": 80.0,
}
_LONG_DELAY_TIMEOUT_T = 4.0
_BURST_SIZES = (1, 3, 5)
_DELAYED, _BUSY, _CALM = "delayed", "busy", "calm"
"""The styles of runs: faults with many short delays, faults with contention, and only contention."""
_CALM_T, _CALM_OPERATIONS = 4.0, 120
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
    outside: bool = False,
    is_short: bool = False,
) -> TestSpec:
    """Draw the configuration for a seed. This is a pure function.

    Args:
        seed: determines every choice, and is also the seed of the run.
        workloads: the workloads to choose from. If empty, all default workloads that the system
            supports.
        outside: the value of the option ``outside``.
        is_short: whether the run must be cheap: short, with few nodes and clients.

    Raises:
        UnknownName: a workload or the system does not exist.
    """
    choices = SettingChoices(Random(seed).child("world"))
    spec = bare_spec(seed, system, outside=outside)
    for name in workloads:
        if name not in catalog.workloads:
            raise UnknownName("workload", name, catalog.workloads)
    target = make_system(spec, catalog)
    candidates = workloads or tuple(suitable_workloads(target, spec, catalog))
    if not candidates:
        raise RequestError(
            f"{system} supports none of the workloads that a hunt runs by default. Name a "
            "workload, as in 'splitbrain hunt WORKLOAD'"
        )
    spec = with_cluster(
        spec,
        catalog,
        workload=choices.choice("workload", candidates),
        nodes=choices.choice("nodes", _FEW_NODES if is_short else _NODES),
    )
    spec = _with_drawn_settings(spec, catalog, choices)
    election_s = target.timeouts(spec).election_s
    style = choices.choice("style", _styles(spec, is_short=is_short))
    if style != _DELAYED:
        spec = _with_contention(spec, choices, election_s, is_short=is_short)
    if style == _CALM:
        operations = _CALM_OPERATIONS // 2 if is_short else _CALM_OPERATIONS
        time_limit_s = round(_CALM_T * election_s, 3)
        rate_hz = round(operations / time_limit_s, 1)
        return msgspec.structs.replace(spec, rate_hz=rate_hz, time_limit_s=time_limit_s)
    spec = _with_options(spec, _schedule_options(target, choices))
    length_t = choices.choice("time-limit", _LENGTHS_T[:1] if is_short else _LENGTHS_T)
    interval_t = choices.choice("interval", _INTERVALS_T[:2] if is_short else _INTERVALS_T)
    interval_s = round(interval_t * election_s, 3)
    time_limit_s = round(length_t * election_s, 3)
    operations = _OPERATIONS.get(spec.vocabulary, 600) // (3 if is_short else 1)
    max_rate_hz = operations / time_limit_s
    return msgspec.structs.replace(
        _with_faults(spec, catalog, target, choices, interval_s),
        rate_hz=min(spec.rate_hz, round(max_rate_hz, 1)),
        time_limit_s=time_limit_s,
        nemesis_interval_s=interval_s,
    )


def bare_spec(seed: int, system: str, *, outside: bool) -> TestSpec:
    """Return the incomplete spec from which a configuration is built."""
    options = OutsideOptions.named(outside=True) if outside else {}
    return TestSpec(workload="", system=system, substrate="sim", seed=seed, options=options)


def with_cluster(spec: TestSpec, catalog: Catalog, *, workload: str, nodes: int) -> TestSpec:
    """Add the workload and the nodes to a bare spec, and leave all other settings unchanged."""
    spec = msgspec.structs.replace(
        _with_options(spec, _VERDICT_OPTIONS),
        workload=workload,
        nodes=tuple(f"n{number + 1}" for number in range(nodes)),
    )
    spec = msgspec.structs.replace(spec, vocabulary=make_workload(spec, catalog).vocabulary)
    if _takes_locks(spec):  # an idle client might hold the lock
        spec = _with_options(spec, RunOptions.named(served_clients="work"))
    return spec


def _with_drawn_settings(spec: TestSpec, catalog: Catalog, choices: SettingChoices) -> TestSpec:
    """Draw the settings of the system, the simulator and the clients, which precede any faults."""
    target, workload = make_system(spec, catalog), make_workload(spec, catalog)
    concurrency = choices.choice("concurrency", _CONCURRENCY)
    if _takes_locks(spec):
        concurrency = min(concurrency, _LOCK_CONCURRENCY_MAX)
    spec = msgspec.structs.replace(
        spec, concurrency=concurrency, rate_hz=choices.choice("rate", _RATES_HZ)
    )
    spec = _with_sites(spec, target, choices)
    return with_system_options(spec, target, _draw_options(spec, workload, target, choices))


def with_system_options(
    spec: TestSpec, target: SystemUnderTest, options: Mapping[str, Scalar]
) -> TestSpec:
    """Add options, and the checks and nodes that the system needs with them."""
    spec = with_checks(_with_options(spec, options), target)
    return msgspec.structs.replace(
        spec, nodes=(*spec.nodes, *instruments_of(target).further_nodes(spec))
    )


def _with_options(spec: TestSpec, options: Mapping[str, Scalar]) -> TestSpec:
    return msgspec.structs.replace(spec, options={**spec.options, **options})


def _styles(spec: TestSpec, *, is_short: bool) -> tuple[str, ...]:
    """Return the candidates for the style of a run.

    An invariant detects a bad state at once. From outside, many operations must follow it.
    """
    has_races = spec.vocabulary == "txn"
    if is_short:
        return (_BUSY, _CALM) if has_races else (_BUSY,)
    if OutsideOptions.of(spec).outside:
        return (_DELAYED, _BUSY, _BUSY, _CALM, _CALM) if has_races else (_DELAYED, _BUSY)
    return (_DELAYED, _DELAYED, _DELAYED, _BUSY)


def _with_contention(
    spec: TestSpec, choices: SettingChoices, election_s: float, *, is_short: bool
) -> TestSpec:
    """Replace the many short delays with at most one long one, and start operations in bursts."""
    dropped = set(_DELAY_OPTIONS)
    if spec.vocabulary == "txn":  # one lost message would stall all that wait for its locks
        dropped.add("sim-client-loss")
    options = {name: value for name, value in spec.options.items() if name not in dropped}
    options |= RunOptions.named(burst_size=choices.choice("burst", _BURST_SIZES))
    drawn = spec.builtin_options
    delays = [] if is_short else [name for name in _LONG_DELAYS_MS if name in drawn]
    if name := choices.choice("long delay", ("", *delays)):
        options[name] = _LONG_DELAYS_MS[name]
        options |= RunOptions.named(op_timeout=round(_LONG_DELAY_TIMEOUT_T * election_s, 3))
    is_small = is_short or _takes_locks(spec)
    concurrency = _FEW_CLIENTS if is_small else _MANY_CLIENTS
    return msgspec.structs.replace(
        spec, options=options, concurrency=concurrency, rate_hz=max(_RATES_HZ)
    )


def _with_sites(spec: TestSpec, target: SystemUnderTest, choices: SettingChoices) -> TestSpec:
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
    spec: TestSpec, workload: Workload, target: SystemUnderTest, choices: SettingChoices
) -> dict[str, Scalar]:
    """Draw the options of the system, the simulator and the workload."""
    options = {**draw_hunt_options(spec.nodes, choices), **draw_options(target, spec, choices)}
    has_read_modes = ConsistencyOptions.given(options).read_from is not None
    has_stale_reads = workload.stale and has_read_modes and target.driver.timestamps
    if has_stale_reads and choices.choice("stale", (0, 0, 1)):
        options |= ConsistencyOptions.named(read_from="stale")
        options |= StalenessOptions.named(staleness_bound=_STALENESS_BOUND_S)
    for name, values in _CLIENT_OPTIONS.get(spec.vocabulary, {}).items():
        options |= {name: choices.choice(name, values)}
    return options


def _schedule_options(target: SystemUnderTest, choices: SettingChoices) -> dict[str, Scalar]:
    """Draw how random faults overlap, and the trigger points that they wait for."""
    options = RotationOptions.named(rotation=choices.choice("rotation", _ROTATIONS))
    places = instruments_of(target).places
    if trigger_point_names(places):
        share = choices.choice("moments", _TRIGGERED_FRACTIONS)
        options |= TriggerOptions.named(moments=share)
        halfway_triggers = [name for name, point in places.items() if point.halfway]
        max_triggers = choices.choice("halfway", _HALFWAY_COUNTS)
        if share and max_triggers and halfway_triggers:
            at = choices.sample("at", halfway_triggers, 1, max_triggers)
            options |= TriggerOptions.named(at=",".join(at))
    return options


def _with_faults(
    spec: TestSpec,
    catalog: Catalog,
    target: SystemUnderTest,
    choices: SettingChoices,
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
    choices: SettingChoices,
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
    weights = {**_WORKLOADS, **({} if spec.timestamps else _WITHOUT_TIMESTAMPS)}
    if "kafka" in system.vocabularies:  # an ``rpc`` client may not implement its requests
        weights["kafka"] = 5
    for name, weight in weights.items():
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
