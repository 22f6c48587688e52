"""The configuration of one member of the placement driver.

TiKV's PD waits long before it acts: a store counts as down after half an hour, which is longer than
most tests.  So these times are shorter here, and ``scale`` multiplies all of them, like those of a
store.

    >>> config = PdConfig(node="n2", nodes=("n1", "n2", "n3"), scale=0.5)
    >>> config.member_id, config.tso_window_ms, config.store_down_ns
    (2, 1500, 30000000000)
    >>> config.with_options({"location-labels": "dc,rack", "snapshot-every": 9}).location_labels
    ('dc', 'rack')
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from splitbrain.cluster.config import knob, knobs_of
from splitbrain.cluster.raft.types import RaftConfig
from splitbrain.errors import RequestError

NS = 1_000_000_000


class PdConfig(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One member's configuration; times are before scaling.

    Fields marked with ``knob`` are options of the command line.

    Attributes:
        nodes: names of all members, 1 or 3 of them; a member's id is its position, from 1.
        cluster_id: part of every reply; a request with another id is refused.
        scale: multiplies all times.
        heartbeat_s: interval between heartbeats of PD's own Raft group.
        election_s: lower bound of its randomised election timeout.
        max_pending: maximum number of waiting requests; PD refuses more as busy.
        leader_operators: maximum number of concurrent leader transfers.  (TiKV: 4)
        replica_operators: maximum number of concurrent repairs.  (TiKV: 64)
        region_operators: maximum number of concurrent operators that balance regions.
        store_additions: maximum number of peers that are being added to one store.
        store_heartbeat_s: interval between a store's heartbeats.  (TiKV: 10 s)
        store_disconnected_s: a store that is silent for this time gets no new peers.  (TiKV: 20 s)
        schedule_s: interval at which schedulers run.
        fast_step_s: timeout of a leader transfer, promotion or removal.
        slow_step_s: timeout of adding a peer, with its snapshot.
        resend_s: interval after which a step is repeated if it was not done.
    """

    node: str
    nodes: tuple[str, ...]
    cluster_id: int = 1
    scale: float = 1.0
    heartbeat_s: float = 1.0
    election_s: float = 3.0
    ticks_per_election: int = 30
    bugs: tuple[str, ...] = ()
    max_pending: int = 10_000
    leader_operators: int = 4
    replica_operators: int = 64
    region_operators: int = 8
    store_additions: int = 4
    store_heartbeat_s: float = 1.0
    store_disconnected_s: float = 6.0
    schedule_s: float = 1.0
    fast_step_s: float = 12.0
    slow_step_s: float = 60.0
    resend_s: float = 3.0

    replicas: Annotated[
        int,
        knob(
            "Number of replicas of each region (by default 5, or 3 with --topology, reduced "
            "to an odd number that the stores can hold).",
            minimum=1,
        ),
    ] = 3
    location_labels: Annotated[
        tuple[str, ...],
        knob("Labels over which replicas are spread, widest first, separated by commas."),
    ] = ()
    joint_changes: Annotated[
        bool, knob("Replace a peer in one joint change, instead of adding and then removing.")
    ] = True
    balance_leaders: Annotated[
        bool, knob("Transfer leadership to stores that lead fewer regions.")
    ] = True
    balance_regions: Annotated[bool, knob("Move peers to stores that hold less data.")] = True
    leader_tolerance: Annotated[
        int,
        knob(
            "Number of leaders by which a store may differ from the mean before leaders are "
            "balanced."
        ),
    ] = 1
    region_tolerance: Annotated[
        float,
        knob(
            "Amount of data, in average regions, by which a store may differ from the mean "
            "before peers are moved."
        ),
    ] = 1.0  # TiKV: 5 and more
    tso_window_s: Annotated[
        float,
        knob("Seconds, before scaling, by which the stored limit of timestamps is ahead."),
    ] = 3.0  # as TiKV
    id_block: Annotated[
        int, knob("Number of ids that the placement driver reserves at once.", minimum=1)
    ] = 1000
    store_down_s: Annotated[
        float, knob("Seconds, before scaling, after which an unresponsive store is replaced.")
    ] = 60.0  # TiKV: 1800 s
    regions: Annotated[
        int, knob("Split the region with the most keys until there are this many regions.")
    ] = 1
    merge_keys: Annotated[
        int,
        knob(
            "Merge adjacent regions that have at most this many keys together, as long as "
            "there are more than `regions` (0: never)."
        ),
    ] = 0
    merge_bytes: Annotated[
        int,
        knob("Do not merge regions whose combined size exceeds this many bytes (0: no limit)."),
    ] = 0  # TiKV: 54 MB
    merge_pause_s: Annotated[
        float,
        knob(
            "Seconds, before scaling, without merges after a split or a start of the "
            "placement driver."
        ),
    ] = 20.0  # TiKV: 1 h
    region_heartbeat_s: Annotated[
        float, knob("Seconds, before scaling, between heartbeats of an unchanged region.")
    ] = 6.0  # TiKV: 60 s
    pd_snapshot_every: Annotated[
        int, knob("Number of applied entries between snapshots of the placement driver.")
    ] = 1000
    pd_snapshot_tail: Annotated[
        int,
        knob(
            "Entries that the placement driver keeps after a snapshot, for members that lag.",
            minimum=0,
        ),
    ] = 100

    def __post_init__(self) -> None:
        """Refuse settings that can never work."""
        if self.node not in self.nodes:
            raise RequestError(
                f"{self.node!r} is no member of the placement driver on {', '.join(self.nodes)}"
            )
        if self.scale <= 0 or self.tso_window_ms < 2:
            raise RequestError(f"scale {self.scale} leaves no time for a window of timestamps")
        if self.store_disconnected_s > self.store_down_s:
            raise RequestError(
                f"a store cannot be down ({self.store_down_s} s) before it is disconnected "
                f"({self.store_disconnected_s} s)"
            )

    @property
    def member_id(self) -> int:
        """This member's number on the wire."""
        return self.nodes.index(self.node) + 1

    @property
    def tick_ns(self) -> int:
        """Length of one Raft tick."""
        return int(self.election_s * self.scale * 1e9) // self.ticks_per_election

    @property
    def tso_window_ms(self) -> int:
        return int(self.tso_window_s * self.scale * 1000)

    def ns(self, seconds: float) -> int:
        """A time in seconds, scaled, in nanoseconds."""
        return int(seconds * self.scale * NS)

    @property
    def store_disconnected_ns(self) -> int:
        return self.ns(self.store_disconnected_s)

    @property
    def store_down_ns(self) -> int:
        return self.ns(self.store_down_s)

    def raft(self) -> RaftConfig:
        ticks = self.ticks_per_election
        return RaftConfig(
            node=self.node,
            voters=self.nodes,
            election_ticks=ticks,
            heartbeat_ticks=max(1, round(ticks * self.heartbeat_s / self.election_s)),
            tick_ns=self.tick_ns,
        )

    def with_options(self, options: Mapping[str, str | int | float | bool]) -> PdConfig:
        """This configuration with these options; those not in :data:`PD_KNOBS` are ignored.

        Raises:
            RequestError: a value has the wrong type, or is out of range.
        """
        changes: dict[str, Any] = {}
        for name, value in options.items():
            if name in PD_KNOBS:
                is_list = name == "location-labels"
                changes[name.replace("-", "_")] = str(value).split(",") if is_list else value
        try:
            return msgspec.convert(msgspec.to_builtins(self) | changes, PdConfig, strict=False)
        except msgspec.ValidationError as error:
            raise RequestError(f"options of the placement driver: {error}") from error


PD_KNOBS = {
    field.replace("_", "-"): meta.description for field, meta in knobs_of(PdConfig).items()
}
"""Descriptions of PD's options, by their command-line names."""
