"""The values from which a hunt draws its runs, on real nodes and in the simulator.

Partitions and pauses usually outlast an election timeout, and kills leave a slow system time to
start.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any

import msgspec

from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.triggers.events import DISK_CALL, LEADER_CHANGE, RESTART
from splitbrain.substrates.sim.knobs import KnobOptions
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.txn_micros import MicroOptions

RECOVERY_LIMIT_S = 120
"""A cluster that has not recovered after this time is considered stuck rather than slow."""
FAULT_OPTIONS: Mapping[str, Scalar] = {
    **RotationOptions.named(required_faults="none"),
    **RunOptions.named(min_response_fraction=0.0, unproven_share=1.0),
}
"""With these options, a short run with frequent faults can be valid. They hide no anomaly."""
SHORT_LIVED_KEYS = (8, 24)
"""A write hides the loss of earlier ones. A retired key keeps its last value until the final read."""
EXTREME_SHARE = 0.2
"""This fraction of the runs with drawn settings has one or two of them at an end of their range."""
_EXTREMES: Mapping[str, Sequence[Any]] = {
    **KvOptions.named(keys=(1, 500), key_skew=(10.0,), read_share=(0.0, 0.98)),
    **MicroOptions.named(key_life=(1, 100_000), txn_length=(1, 24)),
    "ops per key": ((2, 2), (100_000, 100_000)),
    "timeout": (0.0, 10.0),
}


class Distributions(msgspec.Struct, frozen=True, kw_only=True):
    """The candidates for each setting. A repeated value is more likely, and None is the default.

    Times that end in ``_t`` are multiples of the system's election timeout.

    Attributes:
        options: the options of every run.
        usual_nodes_odds: this many runs use the system's usual number of nodes for each run that
            draws the number.
        sequence_clients: the clients per node in a run of fault sequences. Some must still be free
            while others wait for an isolated node.
        is_sparse: whether most runs change only a few of the workload's options.
        extremes: the ends of the useful range of each choice of the workload and the clients. The
            clients' timeout is still at least half of the system's default.
        waiting_shares: the fraction of the faults that wait for an event.
        op_timeouts_t: a short timeout keeps clients from all waiting for an isolated leader. A long
            one lets a request outlast a failover.
        failover_intervals_t: the nemesis intervals of partitions and pauses, which cause a failover
            only if they outlast a timeout.
        chain_factor: lengthens those intervals if the user has chosen ``rotation=chains``, most of
            whose faults are far shorter.
        restart_shares: between crashes, the interval is at least this fraction of the startup time.
            Otherwise the nodes would never be up for long enough to acknowledge a write.
        restart_interval_min_s: the shortest interval between crashes, whatever the startup time.
        operations_min: a run with faults lasts long enough to start this many operations.
        transaction_cost: a transaction counts as this many operations, which makes its runs smaller.
        rates: the operations per second of a run with faults (0: no limit), or per election timeout
            if ``scales_rates``.
        calm_rates_hz, calm_lengths_s: for a run without faults, in which only requests can race.
        calm_share: this fraction of the random runs has no faults, besides those that draw none.
        intervals_max: a run lasts at most this many nemesis intervals.
        startups_min: a run lasts at least this many times as long as its startup.
        length_digits: the decimal places of a run's duration.
    """

    options: Mapping[str, Scalar]
    usual_nodes_odds: int = 0
    concurrency: Sequence[int]
    sequence_clients: int
    workload_options: Mapping[str, Sequence[Scalar | None]]
    ops_per_key: Sequence[tuple[int, int] | None]
    is_sparse: bool = False
    extremes: Mapping[str, Sequence[Any]]
    targets: Sequence[str | None]
    shapes: Sequence[str | None]
    rotations: Sequence[str]
    events: Sequence[str | None]
    waiting_shares: Sequence[float | None] = (None,)
    op_timeouts_t: Sequence[float | None]
    intervals_t: Sequence[float]
    failover_intervals_t: Sequence[float]
    chain_factor: int = 1
    restart_shares: Sequence[float] = (0.0,)
    restart_interval_min_s: float = 0.0
    operations_min: int = 0
    transaction_cost: int = 1
    rates: Sequence[float]
    scales_rates: bool = False
    burst_sizes: Sequence[int] = ()
    calm_share: float = 0.0
    calm_rates_hz: Sequence[float]
    calm_lengths_s: Sequence[float] = (inf,)
    operations_max: float = inf
    lengths_t: Sequence[float]
    length_range_s: tuple[float, float] = (0.0, inf)
    intervals_max: Sequence[float] = (inf,)
    startups_min: int = 0
    length_digits: int = 0


REAL = Distributions(
    options=RunOptions.named(
        recovery_seconds=RECOVERY_LIMIT_S, check_seconds=20, strict_nodes=True
    ),
    concurrency=(3, 5, 10, 10, 10, 20, 30),
    sequence_clients=10,
    workload_options={
        **KvOptions.named(
            keys=(None, 1, 2, 3, 12, 50),
            key_skew=(None, None, 1.0, 3.0),
            read_share=(None, None, 0.2, 0.8),
        ),
        **MicroOptions.named(key_life=(None, 3, 10, 200), txn_length=(None, None, 2, 8)),
    },
    ops_per_key=(None, None, (5, 20), (400, 800)),
    is_sparse=True,
    extremes={**_EXTREMES, "concurrency": (2, 50)},
    targets=(None, None, None, "leader", "leader", "one", "minority", "majority", "all"),
    shapes=(None, None, "isolate-leader", "next-leader", "one-way-in,one-way-out", "bridge"),
    rotations=("turns", "storm", "storm"),
    events=(None, None, None, RESTART, LEADER_CHANGE, DISK_CALL, DISK_CALL),
    op_timeouts_t=(None, None, 1.0, 5.0),
    intervals_t=(0.3, 0.6, 1.0, 1.5, 2.0, 3.0),
    failover_intervals_t=(1.0, 2.0, 3.0, 3.0, 4.0),
    chain_factor=2,
    restart_shares=(0.3, 0.6, 1.0),
    rates=(20.0, 50.0, 50.0, 100.0, 100.0, 100.0, 300.0, 0.0),
    burst_sizes=(1, 6),
    calm_rates_hz=(0.0,),
    calm_lengths_s=(5.0, 10.0),
    lengths_t=(6.0, 10.0, 10.0, 15.0),
    length_range_s=(5.0, 60.0),
    startups_min=2,
)
"""Most rates are low, which leaves CPU time for more clusters and faults."""

SIMULATED = Distributions(
    # A shuffled order depends on the harness's timers, so the script of a run may not repeat it.
    options={
        **FAULT_OPTIONS,
        **KnobOptions.named(sim_order="time"),
        **RunOptions.named(strict_nodes=True),
    },
    usual_nodes_odds=2,
    concurrency=(3, 6, 6, 9),
    sequence_clients=5,
    workload_options={
        **KvOptions.named(keys=(1, 1, 2, 3, 6), read_share=(0.3, 0.5, 0.5, 0.8)),
        **MicroOptions.named(key_life=(5, 20, 100), txn_length=(2, 4)),
    },
    ops_per_key=(None, None, SHORT_LIVED_KEYS),
    extremes={**_EXTREMES, "concurrency": (2, 20)},
    targets=(None, None, None, "leader", "leader", "one", "majority", "all"),
    shapes=(None, None, "isolate-leader", "one-way-in,one-way-out", "bridge"),
    rotations=("turns", "turns", "storm", "storm", "storm", "storm", "storm"),
    events=(None, None, None, DISK_CALL, DISK_CALL, DISK_CALL, RESTART, LEADER_CHANGE),
    waiting_shares=(0.5, 0.9),
    op_timeouts_t=(None, 0.5, 1.0),
    intervals_t=(0.3, 0.6, 1.0, 2.0),
    failover_intervals_t=(1.0, 2.0, 3.0, 4.0),
    restart_interval_min_s=0.3,  # a simulated interpreter takes up to 0.2 s to start
    operations_min=150,
    transaction_cost=2,
    rates=(10.0, 20.0, 20.0, 40.0),
    scales_rates=True,
    burst_sizes=(1, 3, 6, 6),
    calm_share=0.3,
    calm_rates_hz=(30.0, 100.0, 300.0),
    operations_max=300,  # with half as many, a hunt has a third more runs, but finds fewer races
    lengths_t=(20.0,),
    intervals_max=(6, 10, 15),
    length_digits=3,
)
"""Each operation, heartbeat and restart costs CPU time, so the runs are short and small."""
