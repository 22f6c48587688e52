"""What the placement driver is asked, and what it answers (pdpb).

The meaning is TiKV's; what is ours alone says so.  Every request has ``cluster_id`` (0: not said, not
checked), every answer ``error``: None, or one of :data:`PdError`, and then nothing else in it counts.

    request                 answered by   sent by
    GetMembers              any member    client, store
    Tso                     leader, after a majority has confirmed that it still leads
    GetRegion, GetPrevRegion, GetRegionById, ScanRegions, BatchScanRegions, GetStore, GetAllStores,
    GetGcSafePoint, GetGcState, GetClusterInfo, WatchTopology
                            leader        client
    AllocId, AskSplit, Bootstrap, PutStore, SetStoreState, UpdateGcSafePoint,
    UpdateServiceGcSafePoint
                            leader, once replicated
    StoreHeartbeat, RegionHeartbeat, ReportSplit
                            leader        store
    PdRaftBatch             nobody        member to member

``pd_types`` has the regions, stores, timestamps and errors that these messages contain.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from splitbrain.cluster.messages.pd_types import (
    NO_EPOCH,
    DownPeer,
    GcBarrier,
    PdError,
    PdMember,
    PdRegion,
    SplitIds,
    Step,
    StoreMeta,
    StoreState,
    StoreStats,
)
from splitbrain.cluster.messages.region import Epoch, Peer, Region
from splitbrain.cluster.raft.types import Message as RaftMessage

# -- heartbeats and requests of stores ---------------------------------------------------------


class Bootstrap(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The first region and the store that makes it; of several such only one is accepted.

    ``others`` are the stores of its other peers, which may not have spoken yet.  (Ours: TiKV's first
    region has one peer.)  A client that is told of a peer must be able to learn of its store.
    """

    store: StoreMeta
    region: Region
    cluster_id: int = 0
    others: tuple[StoreMeta, ...] = ()


class BootstrapReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Done, unless ``error``."""

    error: PdError | None = None


class PutStore(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A store has started: its address and labels.  Its state is PD's to say and is kept."""

    store: StoreMeta
    cluster_id: int = 0


class PutStoreReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Done, unless ``error``."""

    error: PdError | None = None


class StoreHeartbeat(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A store lives."""

    store_id: int
    stats: StoreStats = StoreStats()
    cluster_id: int = 0


class StoreHeartbeatReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Heard, unless ``error``."""

    term: int = 0
    """Another than last time: PD has a new leader, who has heard of no region yet.  Send the
    heartbeats of all regions that this store leads, at once.
    """
    error: PdError | None = None


class RegionHeartbeat(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A region's leader tells of it: periodically, and at once when something has changed.

    Attributes:
        region: as applied.
        leader: the peer that speaks.
        term: its Raft term.
        down: peers not heard for long.
        pending: peers that are behind what the leader's log still holds.
        size_bytes: approximately.
        keys: approximately.
    """

    region: Region
    leader: Peer
    term: int = 0
    down: tuple[DownPeer, ...] = ()
    pending: tuple[Peer, ...] = ()
    size_bytes: int = 0
    keys: int = 0
    cluster_id: int = 0


class RegionHeartbeatReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """What to do next, or nothing (None); only while the region's epoch is still ``epoch``."""

    region_id: int = 0
    epoch: Epoch = NO_EPOCH
    step: Step | None = None
    error: PdError | None = None


class AskSplit(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Ids for ``count`` new regions to be split off ``region``."""

    region: Region
    count: int = 1
    cluster_id: int = 0


class AskSplitReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """One entry per new region, each with as many peer ids as ``region`` has peers."""

    ids: tuple[SplitIds, ...] = ()
    error: PdError | None = None


class ReportSplit(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A split was applied: all its parts, from left to right.  A hint: heartbeats follow."""

    regions: tuple[Region, ...]
    cluster_id: int = 0


class ReportSplitReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Heard, unless ``error``."""

    error: PdError | None = None


PdStoreRequest: TypeAlias = (
    Bootstrap | PutStore | StoreHeartbeat | RegionHeartbeat | AskSplit | ReportSplit
)
PdStoreAnswer: TypeAlias = (
    BootstrapReply
    | PutStoreReply
    | StoreHeartbeatReply
    | RegionHeartbeatReply
    | AskSplitReply
    | ReportSplitReply
)


# -- garbage collection ------------------------------------------------------------------------


class GetGcSafePoint(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Below which timestamp may old versions be collected?"""

    cluster_id: int = 0


class GetGcSafePointReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """0: none yet."""

    safe_point: int = 0
    error: PdError | None = None


class UpdateGcSafePoint(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Move the safe point forward; it stops at the lowest of the services' own."""

    safe_point: int
    cluster_id: int = 0


class UpdateGcSafePointReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Where it is now: it never goes back, and may be below what was wanted."""

    safe_point: int = 0
    error: PdError | None = None


class UpdateServiceGcSafePoint(
    msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False
):
    """Keep everything from ``safe_point`` on for ``ttl_s`` seconds; not positive: no longer."""

    service_id: str
    ttl_s: int
    safe_point: int
    cluster_id: int = 0


class UpdateServiceGcSafePointReply(
    msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False
):
    """The lowest of all; above the wanted one: refused, as what was to be kept may be gone."""

    service_id: str = ""
    ttl_s: int = 0
    min_safe_point: int = 0
    error: PdError | None = None


class GetGcState(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The safe points, and the services that hold them back."""

    cluster_id: int = 0


class GetGcStateReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``txn_safe_point``: no snapshot below it may be begun; here equal to ``gc_safe_point``."""

    txn_safe_point: int = 0
    gc_safe_point: int = 0
    barriers: tuple[GcBarrier, ...] = ()
    error: PdError | None = None


PdGcRequest: TypeAlias = (
    GetGcSafePoint | UpdateGcSafePoint | UpdateServiceGcSafePoint | GetGcState
)
PdGcAnswer: TypeAlias = (
    GetGcSafePointReply
    | UpdateGcSafePointReply
    | UpdateServiceGcSafePointReply
    | GetGcStateReply
)


# -- the placement driver's own Raft group -----------------------------------------------------


class PdRaftBatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Messages of one member's Raft core to another's, in the order of their making."""

    messages: tuple[RaftMessage, ...]


# -- members and timestamps ----------------------------------------------------------------------


class GetMembers(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The members of PD.  Every member answers."""

    cluster_id: int = 0


class GetMembersReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """All members; ``leader`` is empty while the asked one knows of none that is ready."""

    members: tuple[PdMember, ...] = ()
    leader: str = ""
    cluster_id: int = 0
    error: PdError | None = None


class GetClusterInfo(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Which service gives timestamps?  In minitikv always PD itself."""

    cluster_id: int = 0


class GetClusterInfoReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``bootstrapped`` is ours: is there a first region?"""

    bootstrapped: bool = False
    error: PdError | None = None


class Tso(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``count`` timestamps: larger than any that anybody had been given when this was sent.

    The answer repeats ``number``, for clients with several open requests.  Between stores and PD alone:
    TiKV's protocol has it not, its answers come in order.
    """

    count: int = 1
    cluster_id: int = 0
    number: int = 0


class TsoReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The LAST of the batch; the others have a ``logical`` smaller by 1, 2 .. ``count - 1``."""

    physical: int = 0
    logical: int = 0
    count: int = 0
    error: PdError | None = None
    number: int = 0


class AllocId(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Allocate ``count`` unique ids."""

    count: int = 1
    cluster_id: int = 0


class AllocIdReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The LAST of ``count`` consecutive ids."""

    id: int = 0
    count: int = 0
    error: PdError | None = None


# -- regions -------------------------------------------------------------------------------------


class GetRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The region that holds a key, as it is stored (encoded in transactional mode)."""

    key: bytes
    cluster_id: int = 0


class GetPrevRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The region just before the one that holds the key."""

    key: bytes
    cluster_id: int = 0


class GetRegionById(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The region of an id."""

    region_id: int
    cluster_id: int = 0


class GetRegionReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The answer to all three; ``region`` is None only with an error."""

    region: PdRegion | None = None
    error: PdError | None = None


class ScanRegions(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Up to ``limit`` (0: all) regions that touch [start, end), in the order of their keys."""

    start: bytes = b""
    end: bytes = b""
    limit: int = 0
    cluster_id: int = 0


class ScanRegionsReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Those that are known; there may be holes between them."""

    regions: tuple[PdRegion, ...] = ()
    error: PdError | None = None


class BatchScanRegions(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """ScanRegions of several ranges in ascending order; ``whole``: rather none than a hole."""

    ranges: tuple[tuple[bytes, bytes], ...] = ()
    limit: int = 0
    whole: bool = False
    cluster_id: int = 0


class BatchScanRegionsReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Each region once, whichever ranges it touches."""

    regions: tuple[PdRegion, ...] = ()
    error: PdError | None = None


class ScatterRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Spread the peers and leaders of these regions evenly over the stores."""

    region_ids: tuple[int, ...] = ()
    cluster_id: int = 0


class ScatterRegionReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """How many regions there is anything to do for; it happens with their heartbeats."""

    started: int = 0
    error: PdError | None = None


class WatchTopology(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Wait for changes after (term, revision); not in TiKV's protocol.

    Begin with zeros, go on with the answer's.  Answered after ``wait_s`` at the latest.
    """

    term: int = 0
    revision: int = 0
    wait_s: float = 0.0
    cluster_id: int = 0


class WatchTopologyReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The changes up to (term, revision), each thing once and as it is now.

    ``whole``: this is everything that there is, and what is not in it is no more; else ``removed``
    names the regions that are gone.
    """

    term: int = 0
    revision: int = 0
    whole: bool = False
    regions: tuple[PdRegion, ...] = ()
    removed: tuple[int, ...] = ()
    stores: tuple[StoreMeta, ...] = ()
    error: PdError | None = None


# -- stores --------------------------------------------------------------------------------------


class GetStore(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """One store."""

    store_id: int
    cluster_id: int = 0


class GetStoreReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The store, and its last statistics; ``store`` is None only with an error."""

    store: StoreMeta | None = None
    stats: StoreStats = StoreStats()
    error: PdError | None = None


class GetAllStores(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Every store."""

    exclude_tombstone: bool = False
    cluster_id: int = 0


class GetAllStoresReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """In the order of their ids."""

    stores: tuple[StoreMeta, ...] = ()
    error: PdError | None = None


class SetStoreState(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Begin to empty a store (OFFLINE), or take it back (UP); TOMBSTONE is PD's own to say."""

    store_id: int
    state: StoreState
    cluster_id: int = 0


class SetStoreStateReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Done, unless ``error``."""

    error: PdError | None = None


PdRequest: TypeAlias = (
    GetMembers
    | GetClusterInfo
    | Tso
    | AllocId
    | GetRegion
    | GetPrevRegion
    | GetRegionById
    | ScanRegions
    | BatchScanRegions
    | ScatterRegion
    | WatchTopology
    | GetStore
    | GetAllStores
    | SetStoreState
    | PdGcRequest
    | PdStoreRequest
)
PdAnswer: TypeAlias = (
    GetMembersReply
    | GetClusterInfoReply
    | TsoReply
    | AllocIdReply
    | GetRegionReply
    | ScanRegionsReply
    | BatchScanRegionsReply
    | ScatterRegionReply
    | WatchTopologyReply
    | GetStoreReply
    | GetAllStoresReply
    | SetStoreStateReply
    | PdGcAnswer
    | PdStoreAnswer
)
