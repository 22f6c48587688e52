"""The configuration of one store: an immutable record that is serialized as JSON.

The protocol's intervals are about a third of TiKV's: heartbeat 1 s, election timeout T = 3 s, lease
2 s. ``scale`` multiplies all of them, so a scale of one third gives T = 1 s. Fields marked with
``knob`` are command-line options. They make rare states more likely, and do not change any
guarantee.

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
from typing import Annotated, Any, get_type_hints

import msgspec
from msgspec import Meta

from splitbrain.cluster.raft.types import ASSERTIONS, RaftConfig
from splitbrain.env.nesting import decode_record
from splitbrain.errors import RequestError, UnknownName

LEASE_MARGIN = 1.1
"""A follower must withhold its vote for 10% longer than the lease, even if clocks drift."""


def knob(description: str, minimum: int | None = None) -> Meta:
    """Mark a configuration field as a command-line option."""
    return Meta(description=description, ge=minimum)


def knobs_of(config_class: type[msgspec.Struct]) -> dict[str, Meta]:
    """Return the description and minimum of each field that is an option, keyed by field name."""
    hints = get_type_hints(config_class, include_extras=True).items()
    return {name: hint.__metadata__[0] for name, hint in hints if hasattr(hint, "__metadata__")}


def lease_drift_bound(election_s: float, tick_s: float, lease_s: float) -> float:
    """Return the largest clock drift d at which lease reads are safe.

    If the result is not positive, lease reads are never safe.

    In the worst case the leader's clock runs slow by d while the followers' clocks run fast by d. A
    follower that has just heard from the leader withholds its vote for (election - tick) / (1 + d)
    of real time, and a lease lasts lease / (1 - d). Lease reads are safe as long as the first
    duration is more than 1.1 times the second.
    """
    promise_s, lease_bound = election_s - tick_s, LEASE_MARGIN * lease_s
    return (promise_s - lease_bound) / (promise_s + lease_bound)


class StoreConfig(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One store's configuration.

    Attributes:
        nodes: the names of all stores. A store's id is its position in this list, starting at 1.
        scale: the factor applied to heartbeat_s, election_s and lease_s.
        heartbeat_s: the interval between Raft heartbeats, before scaling.
        election_s: the lower bound of the randomized election timeout, before scaling.
        lease_s: how long a confirmed heartbeat allows local reads, before scaling.
        ticks_per_election: the number of Raft ticks in one election timeout, at least 30.
        mode: ``raw`` or ``txn``. Requests for the other mode fail with MismatchMode.
        pd: the names of the placement driver (PD) members, or empty if the cluster has no PD.
        store_heartbeat_s: the interval between a store's heartbeats to PD, before scaling.
        region_heartbeat_s: the interval between an unchanged region's heartbeats, before scaling.
        labels: the labels that each store reports to PD, such as (("zone", "dc1"),).
        bugs: the names of the seeded bugs to enable.
    """

    node: str
    nodes: tuple[str, ...]
    scale: float = 1.0
    heartbeat_s: float = 1.0
    election_s: float = 3.0
    lease_s: float = 2.0
    ticks_per_election: int = 30
    mode: str = "raw"
    first_stores: Annotated[
        tuple[str, ...],
        knob(
            "Comma-separated list of the stores that hold the first region when the cluster starts."
        ),
    ] = ()
    labels: Mapping[str, tuple[tuple[str, str], ...]] = {}
    pd: tuple[str, ...] = ()
    store_heartbeat_s: float = 1.0
    region_heartbeat_s: float = 6.0
    safe_ts_s: Annotated[
        float,
        knob(
            "How often a store advances the newest timestamp at which it can serve stale "
            "reads, in seconds (0: never). The value is multiplied by the `scale` option.",
            minimum=0,
        ),
    ] = 0.5  # TiKV: 20 s
    gc_poll_s: Annotated[
        float,
        knob(
            "How often a store queries the placement driver to find out which old versions "
            "it may garbage collect, in seconds (0: never). The value is multiplied by the "
            "`scale` option.",
            minimum=0,
        ),
    ] = 3.0
    gc_keys: Annotated[
        int,
        knob(
            "Number of keys that a store checks for obsolete versions in each step of "
            "garbage collection.",
            minimum=1,
        ),
    ] = 256
    split_keys: Annotated[
        int, knob("Split a region that has more keys than this (0: never).", minimum=0)
    ] = 0
    split_bytes: Annotated[
        int, knob("Split a region that has more bytes than this (0: never).", minimum=0)
    ] = 0
    bugs: tuple[str, ...] = ()
    lease_reads: Annotated[
        bool,
        knob(
            "Let a leader serve reads locally while it holds a lease, instead of confirming "
            "its leadership with a majority for each read."
        ),
    ] = False
    pre_vote: Annotated[
        bool,
        knob(
            "Enable Raft's pre-vote phase, in which a node checks that it could win an election "
            "before it starts one."
        ),
    ] = True
    entries_per_append: Annotated[
        int, knob("Maximum number of Raft entries in one append message.", minimum=1)
    ] = 64
    bytes_per_append: Annotated[
        int,
        knob(
            "Maximum size of the Raft entries in one append message, in bytes. A message always "
            "has room for one entry.",
            minimum=1,
        ),
    ] = 1 << 20
    entries_per_apply: Annotated[
        int,
        knob("Maximum number of committed Raft entries that are applied together.", minimum=1),
    ] = 1024
    inflight: Annotated[
        int, knob("Maximum number of append messages in flight to one follower.", minimum=1)
    ] = 256
    max_uncommitted: Annotated[
        int, knob("Maximum number of uncommitted entries in a leader's log.", minimum=1)
    ] = 4096
    snapshot_every: Annotated[
        int, knob("Number of applied entries between snapshots of a region.", minimum=1)
    ] = 10_000
    snapshot_tail: Annotated[
        int,
        knob(
            "Number of Raft entries kept in memory after a snapshot, so that lagging followers "
            "can catch up from the log.",
            minimum=0,
        ),
    ] = 1_000
    slow_apply_ms: Annotated[
        float,
        knob(
            "Maximum random delay between committing a Raft entry and applying it, in "
            "milliseconds.",
            minimum=0,
        ),
    ] = 0.0
    slow_commit_ms: Annotated[
        float,
        knob(
            "Delay added to Raft messages that only announce the commit index, in milliseconds.",
            minimum=0,
        ),
    ] = 0.0
    slow_appliers: Annotated[
        Mapping[str, float],
        knob(
            "Make the listed stores wait a random time, up to the given number of "
            "milliseconds, before they apply Raft entries. Example: n2=50."
        ),
    ] = {}
    slow_disks: Annotated[
        Mapping[str, float],
        knob(
            "Make each disk sync on the listed stores take longer by the given number of "
            "milliseconds. Example: n3=20."
        ),
    ] = {}
    election_timeouts: Annotated[
        Mapping[str, float],
        knob(
            "Give the listed stores fixed election timeouts instead of random ones. Each "
            "value is a multiple of the minimum election timeout. Example: n1=1.0,n2=1.5, or "
            "*=1.2 for all stores."
        ),
    ] = {}
    assertions_off: Annotated[
        tuple[str, ...],
        knob(
            "Comma-separated list of Raft safety assertions to disable. An enabled assertion "
            "stops the node when it fails."
        ),
    ] = ()
    max_pending: Annotated[
        int,
        knob(
            "Number of pending requests at which a store starts rejecting new ones as busy.",
            minimum=1,
        ),
    ] = 10_000
    max_entry_bytes: Annotated[
        int, knob("Maximum size of a write that a store accepts, in bytes.")
    ] = 8 << 20

    def __post_init__(self) -> None:
        """Validate the field values."""
        if self.node not in self.nodes:
            raise RequestError(
                f"node {self.node!r} is not one of the configured stores: "
                f"{', '.join(self.nodes)}"
            )
        if self.ticks_per_election < 30:
            raise RequestError(
                f"invalid value {self.ticks_per_election} for ticks_per_election: must be at "
                "least 30"
            )
        for field, minimum in _MINIMUMS.items():
            if getattr(self, field) < minimum:
                raise RequestError(
                    f"invalid value {getattr(self, field)} for {field}: must be at least "
                    f"{minimum}"
                )
        for name in self.assertions_off:
            if name not in ASSERTIONS:
                raise UnknownName("assertion", name, ASSERTIONS)
        for name in self.first_stores:
            if name not in self.nodes:
                raise RequestError(
                    f"unknown store {name!r} in option first-stores: expected one of "
                    f"{', '.join(self.nodes)}"
                )
        for name in (*self.slow_appliers, *self.slow_disks):
            if name not in self.nodes:
                raise UnknownName("node in slow-appliers or slow-disks", name, self.nodes)
        self._check_times()

    def _check_times(self) -> None:
        if self.scale <= 0:
            raise RequestError(f"invalid value {self.scale} for scale: must be positive")
        for node, factor in self.election_timeouts.items():
            if node != "*" and node not in self.nodes:
                raise UnknownName("node in election-timeouts", node, self.nodes)
            if factor < 1:
                raise RequestError(
                    f"invalid value {node}={factor} in option election-timeouts: the factor "
                    "must be at least 1"
                )
        if self.lease_reads and self.lease_drift_bound <= 0:
            raise RequestError(
                f"cannot enable lease-reads: a lease of {self.lease_s} s is unsafe with an "
                f"election timeout of {self.election_s} s, even without clock drift. Reduce "
                "lease_s."
            )

    @property
    def election_timeout_s(self) -> float:
        """The lower bound T of the randomized election timeout, after scaling."""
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
        """The maximum random delay between commit and apply on this store."""
        return max(self.slow_apply_ms, self.slow_appliers.get(self.node, 0.0))

    @property
    def founders(self) -> tuple[str, ...]:
        """The stores that hold the first region when the cluster starts."""
        return self.first_stores or self.nodes

    @property
    def store_id(self) -> int:
        return self.nodes.index(self.node) + 1

    def raft(self) -> RaftConfig:
        ticks = self.ticks_per_election
        factor = self.election_timeouts.get(self.node, self.election_timeouts.get("*"))
        return RaftConfig(
            node=self.node,
            voters=self.nodes,
            election_ticks=ticks,
            heartbeat_ticks=max(1, round(ticks * self.heartbeat_s / self.election_s)),
            election_timeout_ticks=None if factor is None else round(factor * ticks),
            max_entries_per_append=self.entries_per_append,
            max_bytes_per_append=self.bytes_per_append,
            max_entries_per_ready=self.entries_per_apply,
            max_inflight=self.inflight,
            max_uncommitted=self.max_uncommitted,
            lease_reads=self.lease_reads,
            pre_vote=self.pre_vote,
            lease_ns=int(self.lease_s * self.scale * 1e9),
            tick_ns=self.tick_ns,
            assertions_off=frozenset(self.assertions_off),
        )

    def with_options(self, options: Mapping[str, str | int | float | bool]) -> StoreConfig:
        """Return a copy with the given :data:`KNOBS` applied. Other options are ignored.

        Raises:
            RequestError: a value has the wrong type.
        """
        changes: dict[str, Any] = {}
        for name, value in options.items():
            if name in KNOBS:
                field = name.replace("-", "_")
                changes[field] = _parse_option(name, value, getattr(self, field))
        return StoreConfig(**msgspec.structs.asdict(self) | changes)

    def to_json(self) -> bytes:
        return msgspec.json.encode(self)

    @classmethod
    def from_json(cls, data: bytes) -> StoreConfig:
        try:
            return decode_record(data, cls)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            raise RequestError(
                f"invalid store configuration: {error}. See StoreConfig for the valid fields."
            ) from error


_FIELDS = knobs_of(StoreConfig)
_MINIMUMS = {field: meta.ge for field, meta in _FIELDS.items() if meta.ge is not None}

KNOBS = {field.replace("_", "-"): meta.description for field, meta in _FIELDS.items()}
"""The description of each store option, keyed by its command-line name."""


def numbers_by_node(name: str, value: object) -> dict[str, float]:
    """Parse an option that assigns a number to each of several nodes.

    >>> numbers_by_node("slow-disks", "n1=5,n2=0.5")
    {'n1': 5.0, 'n2': 0.5}

    Raises:
        RequestError: the value has another format.
    """
    try:
        pairs = [part.split("=") for part in str(value).split(",") if part]
        return {node: float(number) for node, number in pairs}
    except ValueError as error:
        raise RequestError(
            f"invalid value {value!r} for option {name}: expected NODE=NUMBER pairs, such as "
            "n1=5,n2=1"
        ) from error


def _parse_option(name: str, value: str | int | float | bool, default: Any) -> Any:
    try:
        if isinstance(default, tuple):
            return tuple(part for part in str(value).split(",") if part)
        if isinstance(default, Mapping):
            return numbers_by_node(name, value)
        return msgspec.convert(value, type(default), strict=False)
    except (ValueError, msgspec.ValidationError) as error:
        raise RequestError(
            f"invalid value {value!r} for option {name}: expected type "
            f"{type(default).__name__}. {KNOBS[name]}"
        ) from error
