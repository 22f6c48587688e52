"""The configuration of one placement driver (PD) member.

TiKV's PD reacts slowly. For example, it marks a store as down after half an hour, which is longer
than most tests. minitikv uses shorter times, and multiplies all of them by ``scale``, as it does
for stores.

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

PD_LOG_FILE = "pd.log"


class PdConfig(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One member's configuration. All times are before scaling.

    Fields marked with ``knob`` are command-line options.

    Attributes:
        nodes: the names of all 1 or 3 members. A member's id is its position, starting at 1.
        cluster_id: included in every reply. A request with a different id is rejected.
        scale: the factor applied to all times.
        heartbeat_s: the interval between heartbeats in PD's own Raft group.
        election_s: the lower bound of that group's randomized election timeout.
        max_pending: the maximum number of pending requests. Further requests fail with PdBusy.
        leader_operators: the maximum number of concurrent leader transfers (TiKV: 4).
        replica_operators: the maximum number of concurrent replica repairs (TiKV: 64).
        region_operators: the maximum number of concurrent operators that balance regions.
        store_additions: the maximum number of peers being added to one store at a time.
        store_heartbeat_s: the interval between a store's heartbeats (TiKV: 10 s).
        store_disconnected_s: how long a store can go without a heartbeat before it stops receiving
            new peers (TiKV: 20 s).
        schedule_s: the interval between scheduler runs.
        fast_step_s: the timeout for a leader transfer, a promotion or a removal.
        slow_step_s: the timeout for adding a peer, including its snapshot.
        resend_s: the interval after which an unfinished step is sent again.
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
            "Number of replicas per region. The default is 5, or 3 with --topology. In a "
            "smaller cluster, the default is the largest odd number that does not exceed the "
            "number of stores.",
            minimum=1,
        ),
    ] = 3
    location_labels: Annotated[
        tuple[str, ...],
        knob(
            "Comma-separated list of store labels, such as dc,rack. The replicas of a region "
            "are placed on stores that differ in these labels. List the widest scope first."
        ),
    ] = ()
    joint_changes: Annotated[
        bool,
        knob(
            "Move a replica to another store in one membership change (Raft joint "
            "consensus), instead of adding the new replica and then removing the old one."
        ),
    ] = True
    balance_leaders: Annotated[
        bool,
        knob(
            "Balance region leaders by transferring leadership to stores that lead fewer regions."
        ),
    ] = True
    balance_regions: Annotated[
        bool,
        knob(
            "Balance data across stores by moving replicas to the stores that hold the least "
            "data."
        ),
    ] = True
    leader_tolerance: Annotated[
        int,
        knob(
            "Tolerance for leader balancing. A leader is moved from one store to another "
            "only if their leader counts differ by more than twice this value."
        ),
    ] = 1
    region_tolerance: Annotated[
        float,
        knob(
            "How far a store's data size may differ from the mean of all stores before "
            "replicas are moved. The value is a multiple of the average region size."
        ),
    ] = 1.0  # TiKV: 5 or more
    tso_window_s: Annotated[
        float,
        knob(
            "How many seconds' worth of future timestamps the placement driver reserves with "
            "each write to its log. The value is multiplied by the `scale` option."
        ),
    ] = 3.0  # same as TiKV
    id_block: Annotated[
        int, knob("Number of ids that the placement driver reserves at a time.", minimum=1)
    ] = 1000
    store_down_s: Annotated[
        float,
        knob(
            "How long a store can be unresponsive before its replicas are recreated on other "
            "stores, in seconds. The value is multiplied by the `scale` option."
        ),
    ] = 60.0  # TiKV: 1800 s
    regions: Annotated[
        int,
        knob(
            "Target number of regions. The region with the most keys is split until this number "
            "is reached."
        ),
    ] = 1
    merge_keys: Annotated[
        int,
        knob(
            "Merge two adjacent regions if together they have at most this many keys (0: "
            "never merge). Merging stops when the number of regions has dropped to the value "
            "of the `regions` option."
        ),
    ] = 0
    merge_bytes: Annotated[
        int,
        knob("Do not merge regions whose combined size exceeds this many bytes (0: no limit)."),
    ] = 0  # TiKV: 54 MB
    merge_pause_s: Annotated[
        float,
        knob(
            "How long merges are postponed after a region splits or the placement driver "
            "elects a new leader, in seconds. The value is multiplied by the `scale` option."
        ),
    ] = 20.0  # TiKV: 1 h
    region_heartbeat_s: Annotated[
        float,
        knob(
            "Interval between the heartbeats that a region sends to the placement driver "
            "while nothing about the region changes, in seconds. The value is multiplied by "
            "the `scale` option."
        ),
    ] = 6.0  # TiKV: 60 s
    pd_snapshot_every: Annotated[
        int,
        knob("Number of applied entries between snapshots of the placement driver's state."),
    ] = 1000
    pd_snapshot_tail: Annotated[
        int,
        knob(
            "Number of Raft entries that the placement driver keeps after a snapshot, so "
            "that lagging members can catch up from the log.",
            minimum=0,
        ),
    ] = 100

    def __post_init__(self) -> None:
        """Validate the field values."""
        if self.node not in self.nodes:
            raise RequestError(
                f"node {self.node!r} is not one of the placement driver's members: "
                f"{', '.join(self.nodes)}"
            )
        if self.scale <= 0 or self.tso_window_ms < 2:
            raise RequestError(
                "the timestamp window is too short: tso-window-s multiplied by scale "
                f"({self.scale}) must be at least 0.002 s, and scale must be positive"
            )
        if self.store_disconnected_s > self.store_down_s:
            raise RequestError(
                f"invalid value {self.store_down_s} for option store-down-s: must be at "
                f"least {self.store_disconnected_s}, the time after which a store counts as "
                "disconnected"
            )

    @property
    def member_id(self) -> int:
        """This member's id in protocol messages."""
        return self.nodes.index(self.node) + 1

    @property
    def tick_ns(self) -> int:
        """Length of one Raft tick."""
        return int(self.election_s * self.scale * 1e9) // self.ticks_per_election

    @property
    def tso_window_ms(self) -> int:
        return int(self.tso_window_s * self.scale * 1000)

    def ns(self, seconds: float) -> int:
        """Scale a time in seconds and convert it to nanoseconds."""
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
        """Return a copy with the given :data:`PD_KNOBS` applied. Other options are ignored.

        Raises:
            RequestError: a value has the wrong type or is out of range.
        """
        changes: dict[str, Any] = {}
        for name, value in options.items():
            if name in PD_KNOBS:
                is_list = name == "location-labels"
                changes[name.replace("-", "_")] = str(value).split(",") if is_list else value
        try:
            return msgspec.convert(msgspec.to_builtins(self) | changes, PdConfig, strict=False)
        except msgspec.ValidationError as error:
            raise RequestError(f"invalid option for the placement driver: {error}") from error


PD_KNOBS = {
    field.replace("_", "-"): meta.description for field, meta in knobs_of(PdConfig).items()
}
"""The description of each PD option, keyed by its command-line name."""
