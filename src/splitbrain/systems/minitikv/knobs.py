"""Settings that a run draws from its seed, in order to reach rare states.

A cluster without seeded bugs must be valid with any of them. An explicit option overrides the drawn
value. Every simulated run draws *knobs*, which are not displayed. Runs with ``--nemesis all`` draw
*options*, and the runs of a hunt draw many more. Drawn options are displayed.

In a simulated hunt, a quarter of the random runs set one or two options to an end of their range.
Unless the option ``outside`` is set, one in twelve checks the costly invariants at every step.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.cluster.config import StoreConfig
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.shared_options import (
    NO_CHECK,
    ConsistencyOptions,
    OutsideOptions,
    RunOptions,
)
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.env.random import Random
from splitbrain.nemesis.faults.clock import DriftOptions
from splitbrain.substrates.sim.knobs import KnobOptions
from splitbrain.systems.minitikv.node_roles import RoleOptions, has_pd
from splitbrain.systems.minitikv.options import (
    InvariantOptions,
    PdOptions,
    ResilienceOptions,
    SessionOptions,
    StoreOptions,
)
from splitbrain.systems.minitikv.workloads.front_ends import MONGODB, MYSQL
from splitbrain.workloads.keys import StalenessOptions
from splitbrain.workloads.mix import MixOptions

_NON_DEFAULT_FRACTION = 0.25
"""The fraction of runs in which a knob differs from its default."""

_CHOICES: Mapping[str, tuple[Any, ...]] = {
    "entries-per-append": (1, 2, 8),
    "inflight": (1, 4),
    "snapshot-every": (20, 100, 500),
    "snapshot-tail": (0, 10),
    "slow-apply-ms": (5.0, 50.0),
    "slow-commit-ms": (20.0, 200.0),
    "election-timeouts": ("*=1.0", "*=1.5"),
}


def drawn_knobs(spec: TestSpec) -> Mapping[str, Any]:
    """Draw the knobs of a run from its seed, independently of each other.

    With distant sites or without pre-votes, the election timeout stays randomized. Otherwise all
    stores would repeatedly become candidates at the same time, before any vote request arrives.

    >>> drawn_knobs(TestSpec(workload="append", seed=10))
    {'election-timeouts': '*=1.5'}
    >>> drawn_knobs(TestSpec(workload="append", seed=10, topology="3dc"))
    {}
    """
    random = Random(spec.seed).child("store-knobs")
    needs_random_timeouts = bool(spec.topology) or not StoreOptions.of(spec).pre_vote
    return {
        name: random.stream(name).choice(choices)
        for name, choices in _CHOICES.items()
        if random.fraction(name, "odd") < _NON_DEFAULT_FRACTION
        and not (needs_random_timeouts and name == "election-timeouts")
    }


_OPTIONS: Mapping[str, tuple[Scalar, ...]] = {
    "read-from": ("leader", "leader", "follower"),
    "snapshot-every": (5, 25, 200, 2000),
    "lease-reads": (False, True),
}
_OP_TIMEOUT_T = (0.75, 2.0)
"""Choices for the timeout of an operation on a raw key, in election timeouts."""
_TXN_OPTIONS: Mapping[str, tuple[Scalar, ...]] = {
    "txn-mode": ("optimistic", "both"),
    "commit-path": ("2pc", "parallel", "async", "1pc"),
    "lock-ttl-ms": (50, 200, 1000, 3000),
    "regions": (3, 4, 6),
}
_SLOW_STORES: Mapping[str, tuple[int, ...]] = {
    "slow-appliers": (30, 150),
    "slow-disks": (10, 50),
}
_VERY_SLOW_MS = 100
"""At this delay, the operation timeout is raised. A transaction waits for the slow store several
times, so with the default of 2 T, one operation in twenty would time out without any fault.
"""
_SLOW_OP_TIMEOUT_T = 4.0
_SITES_LOCK_TTL_MS = 1000
_REPLICAS = 3
"""Few enough replicas to leave free stores to which a region can move."""


def drawn_options(
    spec: TestSpec, stores: Sequence[str], election_s: float = 1.0
) -> Mapping[str, Scalar]:
    """Draw the options of a run with ``--nemesis all``. One store always applies or syncs slowly.

    Lease reads are disabled if clocks may drift beyond the lease's bound.

    >>> stores = ("n1", "n2", "n3", "n4", "n5")
    >>> drawn = StoreOptions.of(drawn_options(TestSpec(workload="register", seed=1), stores))
    >>> drawn.snapshot_every, drawn.lease_reads
    (25, True)
    """
    choices = SettingChoices(Random(spec.seed).child("draws"))
    table = {**_OPTIONS, **(_TXN_OPTIONS if spec.vocabulary == "txn" else {})}
    given = ConsistencyOptions.given(spec)
    if given.locking_reads is not None:  # without locks, updates may legitimately be lost
        table.pop("txn-mode", None)
    if given.guarantee is not None:
        table.pop("read-from")
    options = {name: choices.choice(name, values) for name, values in table.items()}
    config = StoreConfig(node=stores[0], nodes=tuple(stores))
    if (DriftOptions.of(spec).drift or 0.0) > config.lease_drift_bound:
        options |= StoreOptions.named(lease_reads=False)
    if spec.vocabulary == "kv":
        timeout_t = choices.choice("op-timeout", _OP_TIMEOUT_T)
        options |= _op_timeout(timeout_t * election_s)
    lock_ttl_ms = SessionOptions.of(options).lock_ttl_ms
    if spec.topology and lock_ttl_ms:  # a commit needs several round trips between sites
        options |= SessionOptions.named(lock_ttl_ms=max(_SITES_LOCK_TTL_MS, int(lock_ttl_ms)))
    if has_pd(spec) and len(stores) - RoleOptions.of(spec).spares > _REPLICAS:
        options |= PdOptions.named(replicas=_REPLICAS)
    stream = choices.stream("slow-store")
    option = stream.choice(tuple(_SLOW_STORES))
    store, slow_ms = stream.choice(tuple(stores)), stream.choice(_SLOW_STORES[option])
    options[option] = f"{store}={slow_ms}"
    if spec.vocabulary == "txn" and slow_ms >= _VERY_SLOW_MS:
        options |= _op_timeout(_SLOW_OP_TIMEOUT_T * election_s)
    return options


def _op_timeout(seconds: float) -> dict[str, Scalar]:
    return RunOptions.named(op_timeout=round(seconds, 3))


def _rarely(*values: Scalar) -> tuple[Scalar | None, ...]:
    """Return choices that keep an option's default in five runs out of six."""
    return *values, *(None,) * (5 * len(values))


_HUNT: Mapping[str, tuple[Scalar | None, ...]] = {
    "scale": (None, None, 0.2),
    "entries-per-append": (64, 64, 1, 2, 8),
    "inflight": (256, 256, 1, 4),
    "max-uncommitted": (None, None, None, 3),
    "snapshot-every": (5, 5, 10, 30, 1000),
    "snapshot-tail": (0, 0, 10, 1000),
    "slow-apply-ms": (0.0, 0.0, 5.0, 20.0),
    "slow-commit-ms": (0.0, 0.0, 0.0, 20.0, 200.0),
    "lease-reads": (False, True),
    "pre-vote": (True, True, False),
    "read-from": ("leader", "leader", "follower"),
    "requests": (None, "varied", "varied"),
    "share-client": (False, False, True),
    "max-pending": _rarely(2, 5),
    "retry": _rarely("fixed", "decorrelated-jitter", "5-tries"),
}
_HUNT_RAW: Mapping[str, tuple[Scalar | None, ...]] = {
    "pd": (None, None, None, None, "beside", "apart"),
    "route": ("bound", "always", "leader-cache"),
    # Each operation may have to try every node, which a growing backoff has no time for.
    "retry": _rarely("fixed"),
}
_HUNT_OP_TIMEOUT_T: Mapping[str, tuple[float, ...]] = {
    "kv": (0.3, 0.5, 0.5, 0.5, 2.0),
    "txn": (0.75, 2.0, 2.0),
}
"""Choices for the operation timeout, in election timeouts. With long timeouts, all clients block on
a partitioned leader, so none of them reads from it after a new leader is elected.
"""
_HUNT_PD: Mapping[str, tuple[Scalar | None, ...]] = {
    "regions": (1, 2, 3, 3, 6),
    "split-keys": (None, None, 10, 50),
    "merge-keys": (None, 10, 1000, 1000),
    "merge-pause-s": (0.5, 2.0, 10.0),
    "region-heartbeat-s": (0.3, 1.0, 3.0),
    "joint-changes": (True, True, False),
    "tso-window-s": (0.1, 1.0, 3.0),
    "id-block": (1, 10, 1000),
    "pd-snapshot-every": (5, 50, 1000),
    "pd-snapshot-tail": (0, 0, 100),
    "store-down-s": (10.0, 60.0),
    "balance-leaders": _rarely(False),
    "balance-regions": _rarely(False),
}
_BALANCERS = (None, None, "weighted", "random", "outstanding", "latency", "topology")
_SPARE_STORES_MIN = 4
"""The minimum number of stores for which one may be a spare that joins later."""
_HUNT_TXN: Mapping[str, tuple[Scalar | None, ...]] = {
    "pd": (None, None, None, "apart"),
    "read-from": ("leader", "leader", "follower", "closest"),
    "txn-mode": ("optimistic", "pessimistic", "both", "both"),
    "isolation": ("snapshot", "snapshot", "serializable"),
    # "mixed" includes every path but "group".
    "commit-path": (*("mixed",) * 3, "2pc", "parallel", "async", "1pc", "group", "group"),
    "lock-ttl-ms": (20, 50, 200, 1000, 3000),
    "safe-window-ms": (None, None, None, 20),
    "gc-life-s": (None, None, 3.0),
    "safe-ts-s": (0.1, 0.5),
    "conflict-retries": (0, 0, 3),
    "gc-keys": (None, 1, 3),
    "gc-hold-s": _rarely(1, 5),
    "split-bytes": _rarely(5000),
    "prewrite-bytes": (None, None, 1, 100),
    "lock-wait-ms": _rarely(-1, 20),
    "commit-group-size": (None, 2, 3),
    "follow-topology": _rarely(True),
    "breaker": _rarely("share"),
    "health-s": (None, None, 0.1),
}
_READ_COMMITTED = {"isolation": (*_HUNT_TXN["isolation"] * 2, "read-committed")}
"""Only for workloads that tolerate lost updates."""
_FRONT_END_WORKLOADS = ("append", "append", "append", "bank", "mini", "txn-set", "write-skew")
_FRONT_END = {
    "front-end-drops": (0.0, 0.02, 0.1),
    # A front end chooses these itself.
    **dict.fromkeys(("commit-path", "read-from", "requests", "conflict-retries"), (None,)),
}
_HUNT_WORKLOADS: Mapping[str, Mapping[str, tuple[Scalar | None, ...]]] = {
    **dict.fromkeys(("append", "mix", "txn-kv"), _READ_COMMITTED),
    "edge": {
        "link-share": (0.3, 0.7, 1.0),
        "link-period-s": (0.2, 1.0, 3.0),
        "max-age-s": (0.1, 1.0, 10.0),
        "gather-s": (0.0, 0.05, 0.5),
        "restart-share": (0.0, 0.1, 0.2),
    },
    MYSQL: {
        **_FRONT_END,
        "front-end-workload": (*_FRONT_END_WORKLOADS, "predicate", "predicate"),
    },
    MONGODB: {**_FRONT_END, "front-end-workload": _FRONT_END_WORKLOADS, "isolation": (None,)},
}
"""The choices that are added or replaced for some workloads."""
_THROTTLES = frozenset({
    "entries-per-append", "inflight", "max-uncommitted", "max-pending", "slow-apply-ms",
    "slow-commit-ms", "lock-ttl-ms", "prewrite-bytes", "split-keys", "merge-keys", "id-block",
    "pd-snapshot-every", "conflict-retries",
})  # fmt: skip
"""Options that cost throughput. Together, they leave real nodes a few transactions per second."""
RACE_OPTIONS: Mapping[str, tuple[Scalar, ...]] = {
    # The few keys belong to different regions.
    "split-keys": (2, 4),
    "region-heartbeat-s": (0.3,),
    # Most locks expire while their owners are still committing.
    "lock-ttl-ms": (5, 20, 20, 500, 500),
    "commit-path": ("2pc", "2pc", "parallel", "async", "async", "mixed", "group", "group"),
    "txn-mode": ("optimistic", "optimistic", "both"),
    "share-client": (False, True),
    # No second replica repairs what a restart loses.
    "replicas": (1,),
    "check": (NO_CHECK,),
    "snapshot-every": (1, 1, 1000),
    "snapshot-tail": (0,),
}
_REAL_NODES = (3, 3, 3, 5)
_SIMULATED_NODES = (*(3,) * 18, *(5,) * 8, *(4,) * 6, 1, 2, 6, 7)


def hunt_nodes(spec: TestSpec) -> Sequence[int]:
    return _SIMULATED_NODES if spec.is_simulated else _REAL_NODES


_EXTREME_COUNTS = (0, 0, 0, 0, 0, 0, 1, 2)
"""How many options a simulated run sets to an end of their range."""
_EXTREMES: Mapping[str, tuple[Scalar, ...]] = {
    "bytes-per-append": (1,),
    "entries-per-apply": (1,),
    "max-uncommitted": (1,),
    "max-pending": (1,),
    "snapshot-every": (1,),
    "slow-commit-ms": (10_000.0,),
    "sim-delay-ms": (0.0,),
    "sim-fsync-ms": (0.0,),
    "sim-duplicates": (1.0,),
    "sim-reordering": (1.0,),
    "clocks-ahead": ("n1=60000",),
}
"""Values that turn a feature off, are the minimum, or outlast every timeout."""
_EXTREMES_PD: Mapping[str, tuple[Scalar, ...]] = {
    "pd-snapshot-every": (1,),
    "tso-window-s": (0.02, 600.0),
    "store-down-s": (6.0,),
    "merge-pause-s": (0.0,),
    "region-heartbeat-s": (60.0,),
    "leader-tolerance": (0,),
}
_EXTREMES_TXN: Mapping[str, tuple[Scalar, ...]] = {
    "lock-ttl-ms": (1, 10_000),
    "safe-window-ms": (0,),
    "commit-keys": (1,),
    "commit-group-size": (1,),
    "lock-wait-ms": (1,),
    "breaker-open-s": (0.0,),
}
_THOROUGH = (*(False,) * 11, True)
"""Thorough checks make a run two to ten times as expensive."""
_STALE_WORKLOADS = ("mix", "snapshot-reads", "versioned")
_STALENESS_BOUND_S = 600.0
"""The maximum age of a stale read. A replica can lag for as long as a fault lasts."""


def _simulation_options(
    spec: TestSpec, choices: SettingChoices, *, with_pd: bool
) -> dict[str, Scalar]:
    """Draw the options that would make real nodes or fault sequences too slow or too uncertain."""
    if not spec.is_simulated or spec.sequences:
        return {}
    table = {**_EXTREMES, **(_EXTREMES_PD if with_pd else {})}
    table |= _EXTREMES_TXN if spec.vocabulary == "txn" else {}
    count = choices.choice("count of extremes", _EXTREME_COUNTS)
    names = choices.sample("extremes", tuple(table), count, count)
    options = {name: choices.choice(f"extreme {name}", table[name]) for name in names}
    options |= KnobOptions.named(
        sim_order=choices.choice("order", ("time", "time", "shuffled"))
    )
    if spec.workload == "mix":
        options |= MixOptions.named(value_bytes=choices.choice("value bytes", (300, 300, 3000)))
    if OutsideOptions.of(spec).outside:
        return options
    if choices.choice("thorough", _THOROUGH):
        options |= InvariantOptions.named(thorough_invariants=True)
    if spec.workload in _STALE_WORKLOADS and choices.choice("stale", (False, False, True)):
        options |= ConsistencyOptions.named(read_from="stale")
        options |= StalenessOptions.named(staleness_bound=_STALENESS_BOUND_S)
    return options


def _may_throttle(name: str, spec: TestSpec, choices: SettingChoices) -> bool:
    is_affordable = spec.is_simulated and not spec.sequences
    return is_affordable or choices.stream(f"throttle {name}").random() < 1 / 3


def _draw_from(
    table: Mapping[str, Sequence[Scalar | None]], spec: TestSpec, choices: SettingChoices
) -> dict[str, Scalar | None]:
    return {
        name: choices.choice(name, values)
        for name, values in table.items()
        if name not in _THROTTLES or _may_throttle(name, spec, choices)
    }


def hunt_options(
    spec: TestSpec, stores: Sequence[str], choices: SettingChoices, scale: float
) -> Mapping[str, Scalar]:
    """Draw the options of a hunt's run, which vary everything within the fault model.

    ``scale`` is the default value of the option ``scale``.
    """
    transactional = spec.vocabulary == "txn"
    table = {**_HUNT, **(_HUNT_TXN if transactional else _HUNT_RAW)}
    table |= _HUNT_WORKLOADS.get(spec.workload, {})
    if spec.workload == "append" and OutsideOptions.of(spec).outside:
        table["isolation"] = _HUNT_TXN["isolation"]  # see ``check_outside``
    options = _draw_from(table, spec, choices)
    if split_bytes := StoreOptions.given(
        options
    ).split_bytes:  # otherwise regions split and merge forever
        options |= PdOptions.named(merge_bytes=int(split_bytes) // 2)
    config = StoreConfig(
        node=stores[0], nodes=tuple(stores), scale=RunOptions.of(options).scale or scale
    )
    timeout_t = choices.choice("patience", _HUNT_OP_TIMEOUT_T[spec.vocabulary])
    if not transactional and ResilienceOptions.of(options).retry:
        timeout_t = max(_HUNT_OP_TIMEOUT_T["kv"])
    options |= _op_timeout(timeout_t * config.election_timeout_s)
    with_pd = transactional or bool(RoleOptions.of(options).pd)
    if with_pd:
        options |= _draw_from(_HUNT_PD, spec, choices)
        spares = choices.choice("spares", (0, 0, 1)) if len(stores) >= _SPARE_STORES_MIN else 0
        replicas_max = min(5, len(stores) - spares)
        default_replicas = min(_REPLICAS, replicas_max)
        replicas = choices.choice(
            "replicas", (default_replicas, default_replicas, *range(1, replicas_max + 1))
        )
        options |= PdOptions.named(replicas=replicas)
        if replicas == 1:
            options |= RunOptions.named(check=NO_CHECK)  # there are no replicas to compare
        if spares:
            options |= RoleOptions.named(spares=spares)
    elif len(stores) > _REPLICAS and choices.choice("few-founders", (False, False, True)):
        # The ``change-members`` fault adds the other stores later.
        options |= StoreOptions.named(first_stores=",".join(stores[:_REPLICAS]))
    # With fixed timeouts, the same nodes win elections repeatedly, and bring back their old
    # entries.
    quickest = choices.choice("quickest-store", (None, None, None, *range(len(stores))))
    if quickest is not None:
        stores_by_rank = (*stores[quickest:], *stores[:quickest])
        timeouts = (f"{store}={1 + rank / 2:g}" for rank, store in enumerate(stores_by_rank))
        options |= StoreOptions.named(election_timeouts=",".join(timeouts))
    # Choose a slow applier or a slow disk, but not both, or few operations would finish.
    option = choices.choice("slow-store", ("", *_SLOW_STORES))
    can_avoid = len(stores) >= _REPLICAS  # otherwise every majority includes the slow store
    if option and can_avoid and _may_throttle("slow-store", spec, choices):
        store_delays = tuple(f"{store}={ms}" for store in stores for ms in _SLOW_STORES[option])
        options[option] = choices.choice(option, store_delays)
        if transactional and PdOptions.of(options).replicas < _REPLICAS:
            # Every write to its regions waits for the slow store, so a short timeout would always
            # expire.
            longest_t = max(_HUNT_OP_TIMEOUT_T["txn"])
            options |= _op_timeout(longest_t * config.election_timeout_s)
    if transactional and ConsistencyOptions.given(options).read_from in ("follower", "closest"):
        options["balancer"] = choices.choice("balancer", _BALANCERS)
    options |= _simulation_options(spec, choices, with_pd=with_pd)
    return {name: value for name, value in options.items() if value is not None}
