"""The configuration of one store: a frozen record, to and from JSON.

Protocol times are TiKV's divided by about three (heartbeat 1 s, election timeout T = 3 s, lease 2 s).
``scale`` multiplies all of them; a third gives T = 1 s.  Settings that make rare states more likely
without changing a guarantee are knobs; :data:`KNOBS` has their names as in ``--option``.

    >>> config = StoreConfig(node="n1", nodes=("n1", "n2", "n3"), scale=0.5)
    >>> config.election_timeout_s, round(config.lease_drift_bound, 3)
    (1.5, 0.137)
    >>> StoreConfig.from_json(config.to_json()) == config
    True
    >>> config.with_options({"snapshot-every": 50}).snapshot_every
    50
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.cluster.raft.types import ASSERTIONS, RaftConfig
from splitbrain.env.nesting import decode_record
from splitbrain.errors import RequestError, UnknownName

LEASE_MARGIN = 1.1
"""A follower must refuse to vote for a tenth longer than the lease, whatever the clocks do."""

KNOBS: Mapping[str, str] = {
    "lease-reads": "serve reads from the leader's lease instead of a ReadIndex round",
    "entries-per-append": "entries in one append message",
    "inflight": "append messages with entries on their way to one follower",
    "max-uncommitted": "entries that a leader may append before they are committed",
    "snapshot-every": "applied entries between two snapshots",
    "snapshot-tail": "entries kept in memory behind a snapshot, for followers a little behind",
    "slow-apply-ms": "up to so long between commit and apply, drawn anew for each batch",
    "slow-appliers": "stores that apply late, and by how many ms at most, such as n2=50",
    "slow-disks": "stores whose syncs take so many ms longer, such as n3=20",
    "slow-commit-ms": "delay of messages that only tell followers what is committed",
    "pre-vote": "ask before an election whether it can be won",
    "election-timeouts": "fixed timeouts in units of T, such as n1=1.0,n2=1.5, or *=1.2 for all",
    "assertions-off": "Raft assertions that must not stop a node, joined by commas",
    "max-pending": "requests that a store holds at once before it says that it is busy",
    "max-entry-bytes": "largest write",
    "safe-ts-s": "between two advances of the regions' safe timestamps, before scaling; 0: never",
    "gc-poll-s": "seconds, before scaling, between two questions how far garbage may go; 0: never",
    "gc-keys": "keys looked at for garbage in one tick of a store",
    "split-keys": "stored keys of a region above which it asks PD for a split; 0: never",
    "split-bytes": "bytes of a region's keys and values above which it asks for a split; 0: never",
    "first-stores": "stores that hold the first region at the beginning, joined by commas",
}
"""By the command-line name of a store's option: its description."""

_MINIMUMS: Mapping[str, float] = {
    "entries_per_append": 1,
    "inflight": 1,
    "max_uncommitted": 1,
    "max_pending": 1,
    "snapshot_every": 1,
    "snapshot_tail": 0,
    "safe_ts_s": 0,
    "split_keys": 0,
    "split_bytes": 0,
    "gc_poll_s": 0,
    "gc_keys": 1,
    "slow_apply_ms": 0,
    "slow_commit_ms": 0,
}


def lease_drift_bound(election_s: float, tick_s: float, lease_s: float) -> float:
    """The largest clock drift d at which lease reads are safe; if it is not positive, they never are.

    The leader's clock may run slow by d while the followers' clocks run fast by d.  A follower that has
    just heard the leader refuses to vote for (election - tick) / (1 + d) of true time; a lease
    lasts lease / (1 - d).  Lease reads are safe while the first is more than 1.1 times the second.
    """
    promise_s, lease_bound = election_s - tick_s, LEASE_MARGIN * lease_s
    return (promise_s - lease_bound) / (promise_s + lease_bound)


class StoreConfig(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One store's configuration.

    Attributes:
        node: the node's name.
        nodes: the names of all stores; a store's id is its position here, from 1.
        scale: multiplies heartbeat_s, election_s and lease_s.
        heartbeat_s: interval of Raft heartbeats, before scaling.
        election_s: lower bound of the randomised election timeout, before scaling.
        lease_s: how long a confirmed heartbeat allows local reads, before scaling.
        ticks_per_election: at least 30, so that a tick is at most 1/30 of the timeout.
        mode: ``raw`` or ``txn``; a request of the other kind gets MismatchMode.
        pd: the names of the members of the placement driver; empty: there is none.
        store_heartbeat_s: interval of a store's heartbeats to PD, before scaling.
        region_heartbeat_s: interval of a region's heartbeats when nothing changes, before scaling.
        safe_ts_s: interval at which safe timestamps for stale reads advance, before scaling.  (TiKV: 20
            s)
        gc_poll_s: interval of requests to PD for the safe point, before scaling; 0: never.
        labels: by store, its labels such as (("zone", "dc1"),), which are reported to PD.
        first_stores: the stores with the first region at the beginning; empty: all.
        bugs: the names of seeded bugs.
        election_timeouts: by node (or ``*``), a fixed timeout in units of T, at least 1.
        others: see :data:`KNOBS`.
    """

    node: str
    nodes: tuple[str, ...]
    scale: float = 1.0
    heartbeat_s: float = 1.0
    election_s: float = 3.0
    lease_s: float = 2.0
    ticks_per_election: int = 30
    mode: str = "raw"
    first_stores: tuple[str, ...] = ()
    labels: Mapping[str, tuple[tuple[str, str], ...]] = {}
    pd: tuple[str, ...] = ()
    store_heartbeat_s: float = 1.0
    region_heartbeat_s: float = 6.0
    safe_ts_s: float = 0.5
    gc_poll_s: float = 3.0
    gc_keys: int = 256
    split_keys: int = 0
    split_bytes: int = 0
    bugs: tuple[str, ...] = ()
    lease_reads: bool = False
    pre_vote: bool = True
    entries_per_append: int = 64
    inflight: int = 256
    max_uncommitted: int = 4096
    snapshot_every: int = 10_000
    snapshot_tail: int = 1_000
    slow_apply_ms: float = 0.0
    slow_commit_ms: float = 0.0
    slow_appliers: Mapping[str, float] = {}
    slow_disks: Mapping[str, float] = {}
    election_timeouts: Mapping[str, float] = {}
    assertions_off: tuple[str, ...] = ()
    max_pending: int = 10_000
    max_entry_bytes: int = 8 << 20

    def __post_init__(self) -> None:
        """Refuse values that cannot work."""
        if self.node not in self.nodes:
            raise RequestError(f"node {self.node!r} is not one of {', '.join(self.nodes)}")
        if self.ticks_per_election < 30:
            raise RequestError(f"ticks_per_election {self.ticks_per_election} must be >= 30")
        for field, minimum in _MINIMUMS.items():
            if getattr(self, field) < minimum:
                raise RequestError(f"{field} {getattr(self, field)} must be at least {minimum}")
        for name in self.assertions_off:
            if name not in ASSERTIONS:
                raise UnknownName("assertion", name, ASSERTIONS)
        for name in self.first_stores:
            if name not in self.nodes:
                raise RequestError(
                    f"first store {name!r} is not one of {', '.join(self.nodes)}"
                )
        for name in (*self.slow_appliers, *self.slow_disks):
            if name not in self.nodes:
                raise UnknownName("node among slow stores", name, self.nodes)
        self._check_times()

    def _check_times(self) -> None:
        if self.scale <= 0:
            raise RequestError(f"scale {self.scale} must be positive")
        for node, factor in self.election_timeouts.items():
            if node != "*" and node not in self.nodes:
                raise UnknownName("node in election-timeouts", node, self.nodes)
            if factor < 1:
                raise RequestError(f"election-timeouts: {node}={factor} must be at least 1")
        if self.lease_reads and self.lease_drift_bound <= 0:
            raise RequestError(
                f"lease-reads: a lease of {self.lease_s} s is unsafe with an election timeout of "
                f"{self.election_s} s even on perfect clocks; shorten lease_s"
            )

    @property
    def election_timeout_s(self) -> float:
        """T: the lower bound of the randomised election timeout, scaled."""
        return self.election_s * self.scale

    @property
    def tick_ns(self) -> int:
        """The length of a Raft tick."""
        return int(self.election_timeout_s * 1e9) // self.ticks_per_election

    @property
    def lease_drift_bound(self) -> float:
        tick_s = self.election_s / self.ticks_per_election
        return lease_drift_bound(self.election_s, tick_s, self.lease_s)

    @property
    def apply_ms(self) -> float:
        """The longest random delay between commit and apply on this store."""
        return max(self.slow_apply_ms, self.slow_appliers.get(self.node, 0.0))

    @property
    def founders(self) -> tuple[str, ...]:
        """The stores with the first region at the beginning."""
        return self.first_stores or self.nodes

    @property
    def store_id(self) -> int:
        """The store's id."""
        return self.nodes.index(self.node) + 1

    def raft(self) -> RaftConfig:
        ticks = self.ticks_per_election
        fixed_timeout = self.election_timeouts.get(self.node, self.election_timeouts.get("*"))
        return RaftConfig(
            node=self.node,
            voters=self.nodes,
            election_ticks=ticks,
            heartbeat_ticks=max(1, round(ticks * self.heartbeat_s / self.election_s)),
            election_timeout_ticks=None
            if fixed_timeout is None
            else round(fixed_timeout * ticks),
            max_entries_per_append=self.entries_per_append,
            max_inflight=self.inflight,
            max_uncommitted=self.max_uncommitted,
            lease_reads=self.lease_reads,
            pre_vote=self.pre_vote,
            lease_ns=int(self.lease_s * self.scale * 1e9),
            tick_ns=self.tick_ns,
            assertions_off=frozenset(self.assertions_off),
        )

    def with_options(self, options: Mapping[str, str | int | float | bool]) -> StoreConfig:
        """This configuration with the given :data:`KNOBS`; other options are ignored.

        Raises:
            RequestError: a value has the wrong type.
        """
        changes: dict[str, Any] = {}
        for name, value in options.items():
            if name in KNOBS:
                field = name.replace("-", "_")
                changes[field] = _parse_option(name, value, getattr(self, field))
        raw = msgspec.to_builtins(self) | changes
        return msgspec.convert(raw, StoreConfig)

    def to_json(self) -> bytes:
        return msgspec.json.encode(self)

    @classmethod
    def from_json(cls, data: bytes) -> StoreConfig:
        try:
            return decode_record(data, cls)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            raise RequestError(f"store configuration: {error}; see StoreConfig") from error


def numbers_by_node(name: str, value: object) -> dict[str, float]:
    """Parse an option that has a number for each node.

    >>> numbers_by_node("slow-disks", "n1=5,n2=0.5")
    {'n1': 5.0, 'n2': 0.5}

    Raises:
        RequestError: the value has another format.
    """
    try:
        pairs = [part.split("=") for part in str(value).split(",") if part]
        return {node: float(number) for node, number in pairs}
    except ValueError as error:
        raise RequestError(f"option {name}={value}: write it as n1=5,n2=1") from error


def _parse_option(name: str, value: str | int | float | bool, default: Any) -> Any:
    try:
        if isinstance(default, tuple):
            return [part for part in str(value).split(",") if part]
        if isinstance(default, Mapping):
            return numbers_by_node(name, value)
        if isinstance(default, bool):
            return msgspec.convert(value, bool, strict=False)
        return msgspec.convert(value, type(default), strict=False)
    except (ValueError, msgspec.ValidationError) as error:
        raise RequestError(
            f"option {name}={value!r} is not a {type(default).__name__}: {KNOBS[name]}"
        ) from error
