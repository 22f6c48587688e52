"""The values in placement driver (PD) messages: timestamps, stores, regions, steps and errors.

A timestamp is physical milliseconds << 18 | logical.

    >>> compose_ts(5, 7), split_ts(compose_ts(5, 7))
    (1310727, (5, 7))

Every error except :class:`PdUndetermined` guarantees that nothing was changed.
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec

from splitbrain.cluster.messages.region import Epoch, Peer, Region

# -- timestamps, stores, regions and steps -----------------------------------------------------


LOGICAL_BITS = 18
MAX_LOGICAL = (1 << LOGICAL_BITS) - 1


def compose_ts(physical_ms: int, logical: int) -> int:
    """Combine a physical and a logical part into a timestamp."""
    return physical_ms << LOGICAL_BITS | logical


def split_ts(ts: int) -> tuple[int, int]:
    """Split a timestamp into (physical milliseconds, logical)."""
    return ts >> LOGICAL_BITS, ts & MAX_LOGICAL


class StoreState(enum.IntEnum):
    """The lifecycle state that PD assigns to a store. The values match metapb.StoreState."""

    UP = 0
    OFFLINE = 1
    """Being drained. The store can return to UP until it is empty."""
    TOMBSTONE = 2
    """Empty and removed."""


class StoreMeta(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """PD's record of a store.

    Attributes:
        id: a unique id, which is never reused.
        node: the store's node name in a minitikv cluster. Empty for a store of another system.
        address: host:port, for third-party clients. The rpc layer fills it in if it is empty.
        labels: the store's location, as (key, value) pairs such as ("dc", "dc1").
        version: the store's software version.
    """

    id: int
    node: str = ""
    address: str = ""
    state: StoreState = StoreState.UP
    labels: tuple[tuple[str, str], ...] = ()
    version: str = ""

    def label(self, key: str) -> str:
        return dict(self.labels).get(key, "")


class StoreStats(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A store's load, sent with each heartbeat. Sizes are in bytes, and 0 means unknown."""

    capacity: int = 0
    available: int = 0
    region_count: int = 0
    receiving_snapshots: int = 0
    is_busy: bool = False


class DownPeer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A peer that has not responded to its region's leader for ``down_s`` seconds."""

    peer: Peer
    down_s: float = 0.0


class PdRegion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A region and its leader. ``leader`` is None if PD has no record of one."""

    region: Region
    leader: Peer | None = None
    pending: tuple[Peer, ...] = ()
    """Peers that are too far behind to catch up from the leader's log."""
    down: tuple[DownPeer, ...] = ()


class PdMember(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A PD member. ``address`` (host:port) is set only in responses received over the network."""

    name: str
    id: int
    address: str = ""


class GcBarrier(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A service that blocks garbage collection beyond ``safe_point`` for another ``ttl_s`` seconds."""

    service_id: str
    safe_point: int
    ttl_s: int


class SplitIds(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The ids of a new region and its peers. The peers are in the same order as the parent's."""

    region_id: int
    peer_ids: tuple[int, ...]


class PeerChangeKind(enum.IntEnum):
    """The kind of a membership change. The values match eraftpb.ConfChangeType."""

    ADD_VOTER = 0
    """Add a voter, or promote a learner."""
    REMOVE = 1
    ADD_LEARNER = 2
    """Add a learner or, in a joint change only, demote a voter."""


class PeerChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A membership change for one peer."""

    kind: PeerChangeKind
    peer: Peer


class StepTransferLeader(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Transfer the region's leadership to ``peer``."""

    peer: Peer


class StepChangePeers(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Propose a membership change (TiKV's ChangePeerV2).

    A single change is applied directly. Several changes enter a joint configuration, and an empty
    list leaves it.
    """

    changes: tuple[PeerChange, ...] = ()


class StepSplit(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Split the region at these keys. If there are none, the store splits it in the middle."""

    keys: tuple[bytes, ...] = ()


class StepMerge(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Merge the region into its neighbor ``target``, which has peers on the same stores.

    ``target`` describes the neighbor at the time when the merge was planned.
    """

    target: Region


Step: TypeAlias = StepTransferLeader | StepChangePeers | StepSplit | StepMerge
"""The next step for a region's leader. It is valid for one epoch; see RegionHeartbeatReply."""

NO_EPOCH = Epoch(0, 0)
"""An epoch that matches no region, because real epochs start at 1."""


# -- errors ------------------------------------------------------------------------------------


class PdNotLeader(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Only the leader serves this request. In TiKV's protocol, this is gRPC status UNAVAILABLE."""

    leader: str = ""
    """The name of the last known leader, or empty."""


class PdBusy(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A queue is full, or a new leader is not ready yet. The request can be retried."""

    reason: str = ""


class PdUndetermined(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The change was appended to the log, but this member can no longer determine its outcome."""


class ClusterMismatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request names another cluster."""

    wanted: int = 0
    actual: int = 0


class PdNotBootstrapped(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The cluster has no region yet. A store must send Bootstrap first."""


class PdAlreadyBootstrapped(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Another store has already created the first region."""


class PdRegionNotFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """PD has no record of a region with this id, or of one that contains this key."""

    region_id: int = 0
    key: bytes = b""


class PdRangeNotCovered(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request required a fully covered range, but the known regions leave gaps in it."""


class PdStoreNotFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """No store has ever registered with this id."""

    store_id: int = 0


class PdStoreTombstone(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The store has been removed, and its id cannot be reused."""

    store_id: int = 0


class PdInvalid(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request has an invalid argument, and must not be retried."""

    message: str = ""


PdError: TypeAlias = (
    PdNotLeader
    | PdBusy
    | PdUndetermined
    | ClusterMismatch
    | PdNotBootstrapped
    | PdAlreadyBootstrapped
    | PdRegionNotFound
    | PdRangeNotCovered
    | PdStoreNotFound
    | PdStoreTombstone
    | PdInvalid
)
