"""The values in the placement driver's messages: timestamps, stores, regions, steps and errors.

A timestamp is physical milliseconds << 18 | logical.

    >>> compose_ts(5, 7), split_ts(compose_ts(5, 7))
    (1310727, (5, 7))

After any error but :class:`PdUndetermined`, nothing was changed.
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
    """The timestamp as one number."""
    return physical_ms << LOGICAL_BITS | logical


def split_ts(ts: int) -> tuple[int, int]:
    """(physical milliseconds, logical) of a timestamp."""
    return ts >> LOGICAL_BITS, ts & MAX_LOGICAL


class StoreState(enum.IntEnum):
    """What PD wants of a store; the numbers are metapb.StoreState's."""

    UP = 0
    OFFLINE = 1
    """Being emptied; may go back up until then."""
    TOMBSTONE = 2
    """Empty and removed."""


class StoreMeta(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A store as PD knows it.

    Attributes:
        id: never used again.
        node: its logical name in our clusters; empty for one of another system.
        address: host:port for clients of another kind; the wire fills it in where it is empty.
        labels: where it stands, as (key, value), such as ("dc", "dc1").
        version: of its program.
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
    """The load of a store, sent with each heartbeat; sizes in bytes, 0: unknown."""

    capacity: int = 0
    available: int = 0
    region_count: int = 0
    receiving_snapshots: int = 0
    is_busy: bool = False


class DownPeer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A peer that has not answered its region's leader for ``down_s``."""

    peer: Peer
    down_s: float = 0.0


class PdRegion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A region and its leader; None if PD does not know one."""

    region: Region
    leader: Peer | None = None
    pending: tuple[Peer, ...] = ()
    """Peers whose log is too far behind to be served from the leader's log."""
    down: tuple[DownPeer, ...] = ()


class PdMember(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One member of PD; ``address``, host:port, where an answer over the wire told it."""

    name: str
    id: int
    address: str = ""


class GcBarrier(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A service that forbids garbage collection beyond ``safe_point``; ``ttl_s`` is left of it."""

    service_id: str
    safe_point: int
    ttl_s: int


class SplitIds(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Ids for one new region: its own, and one per peer in the order of the parent's peers."""

    region_id: int
    peer_ids: tuple[int, ...]


class PeerChangeKind(enum.IntEnum):
    """One change of the peers; the numbers are eraftpb.ConfChangeType's."""

    ADD_VOTER = 0
    """A new voter, or a learner's promotion."""
    REMOVE = 1
    ADD_LEARNER = 2
    """A new learner, or a voter's demotion (in a joint change only)."""


class PeerChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What to do with one peer."""

    kind: PeerChangeKind
    peer: Peer


class StepTransferLeader(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Hand the region's leadership to ``peer``."""

    peer: Peer


class StepChangePeers(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Propose this membership change (TiKV's ChangePeerV2).

    One change is a simple one; several enter a joint configuration; none leaves it.
    """

    changes: tuple[PeerChange, ...] = ()


class StepSplit(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Split the region at these keys; without any, where the store finds best (in the middle)."""

    keys: tuple[bytes, ...] = ()


class StepMerge(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Let the region end in its neighbour ``target``, which has peers on the same stores.

    The neighbour is told as it was when this was planned.
    """

    target: Region


Step: TypeAlias = StepTransferLeader | StepChangePeers | StepSplit | StepMerge
"""The next step for a region's leader, valid for one epoch: see RegionHeartbeatReply."""

NO_EPOCH = Epoch(0, 0)
"""Of no region: epochs count from 1."""


# -- errors ------------------------------------------------------------------------------------


class PdNotLeader(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Only the leader answers; on TiKV's wire this is gRPC's UNAVAILABLE."""

    leader: str = ""
    """Name of the member that leads as far as known, or empty."""


class PdBusy(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A queue is full, or a new leader is not ready yet; ask again."""

    reason: str = ""


class PdUndetermined(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The change was put into the log, and this member cannot know any more what became of it."""


class ClusterMismatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request names another cluster."""

    wanted: int = 0
    actual: int = 0


class PdNotBootstrapped(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The cluster has no region yet: some store must send Bootstrap first."""


class PdAlreadyBootstrapped(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """There is a first region: another store came first."""


class PdRegionNotFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """No region of that id, or none known that holds the key."""

    region_id: int = 0
    key: bytes = b""


class PdRangeNotCovered(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The regions known leave holes in a range that was wanted whole."""


class PdStoreNotFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """No store has ever been put under that id."""

    store_id: int = 0


class PdStoreTombstone(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The store was removed; its id is never used again."""

    store_id: int = 0


class PdInvalid(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """An argument that cannot be; asking again will not help."""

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
