"""Requests to the placement driver (PD) and their responses (pdpb).

The semantics follow TiKV, and extensions are marked as such. Every request has a ``cluster_id``,
which is not checked if it is 0. Every response has an ``error``, which is None or a
:data:`PdError`. If it is set, the other fields are meaningless.

    request                 handled by    sent by
    GetMembers              any member    client, store
    Tso                     leader, after a majority has confirmed its leadership
    GetRegion, GetPrevRegion, GetRegionById, ScanRegions, BatchScanRegions, GetStore, GetAllStores,
    GetGcSafePoint, GetGcState, GetClusterInfo, WatchTopology
                            leader        client
    AllocId, AskSplit, Bootstrap, PutStore, SetStoreState, UpdateGcSafePoint,
    UpdateServiceGcSafePoint
                            leader, after the change has been replicated
    StoreHeartbeat, RegionHeartbeat, ReportSplit
                            leader        store
    PdRaftBatch             any member    another member (there is no response)

``pd_types`` defines the regions, stores, timestamps and errors that these messages contain.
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

# -- heartbeats and requests from stores -------------------------------------------------------


class Bootstrap(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Register the first region and the store that creates it. Only the first such request succeeds.

    ``others`` lists the stores of the region's other peers, which may not have registered yet. A
    client that learns of a peer must be able to look up its store. This field is an extension: in
    TiKV, the first region has a single peer.
    """

    store: StoreMeta
    region: Region
    cluster_id: int = 0
    others: tuple[StoreMeta, ...] = ()


class BootstrapReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to Bootstrap."""

    error: PdError | None = None


class PutStore(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Register a store's address and labels when it starts. PD keeps the state that it has recorded."""

    store: StoreMeta
    cluster_id: int = 0


class PutStoreReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to PutStore."""

    error: PdError | None = None


class StoreHeartbeat(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A store's periodic report of its liveness and load."""

    store_id: int
    stats: StoreStats = StoreStats()
    cluster_id: int = 0


class StoreHeartbeatReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to StoreHeartbeat."""

    term: int = 0
    """The PD leader's term. A change means that the new leader has no region reports yet, so the
    store must immediately send heartbeats for all regions that it leads.
    """
    error: PdError | None = None


class RegionHeartbeat(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A region leader's report, sent periodically and immediately after any change.

    Attributes:
        region: the region, as of the last applied entry.
        leader: the sending peer.
        term: the leader's Raft term.
        down: peers that have not responded for a long time.
        pending: peers that need entries which the leader has already compacted.
        size_bytes: the approximate size of the region.
        keys: the approximate number of keys in the region.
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
    """The next operator step, if any. It is valid only while the region's epoch equals ``epoch``."""

    region_id: int = 0
    epoch: Epoch = NO_EPOCH
    step: Step | None = None
    error: PdError | None = None


class AskSplit(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Allocate ids for ``count`` new regions that will be split from ``region``."""

    region: Region
    count: int = 1
    cluster_id: int = 0


class AskSplitReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """One entry per new region, each with as many peer ids as ``region`` has peers."""

    ids: tuple[SplitIds, ...] = ()
    error: PdError | None = None


class ReportSplit(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Report the regions that a split produced, in key order. This is a hint; heartbeats follow."""

    regions: tuple[Region, ...]
    cluster_id: int = 0


class ReportSplitReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to ReportSplit."""

    error: PdError | None = None


PdStoreRequest: TypeAlias = (
    Bootstrap | PutStore | StoreHeartbeat | RegionHeartbeat | AskSplit | ReportSplit
)
PdStoreResponse: TypeAlias = (
    BootstrapReply
    | PutStoreReply
    | StoreHeartbeatReply
    | RegionHeartbeatReply
    | AskSplitReply
    | ReportSplitReply
)


# -- garbage collection ------------------------------------------------------------------------


class GetGcSafePoint(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Get the timestamp below which old versions may be garbage collected."""

    cluster_id: int = 0


class GetGcSafePointReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The GC safe point, or 0 if none has been set."""

    safe_point: int = 0
    error: PdError | None = None


class UpdateGcSafePoint(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Advance the GC safe point, but not past the lowest service safe point."""

    safe_point: int
    cluster_id: int = 0


class UpdateGcSafePointReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The resulting safe point. It never decreases, and may be lower than requested."""

    safe_point: int = 0
    error: PdError | None = None


class UpdateServiceGcSafePoint(
    msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False
):
    """Retain all versions from ``safe_point`` on for ``ttl_s`` seconds.

    If ``ttl_s`` is not positive, the service's safe point is removed.
    """

    service_id: str
    ttl_s: int
    safe_point: int
    cluster_id: int = 0


class UpdateServiceGcSafePointReply(
    msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False
):
    """The lowest safe point of all services.

    If it is above the requested safe point, the request was rejected, because the versions to be
    retained may already have been collected.
    """

    service_id: str = ""
    ttl_s: int = 0
    min_safe_point: int = 0
    error: PdError | None = None


class GetGcState(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Get the safe points, and the services that hold them back."""

    cluster_id: int = 0


class GetGcStateReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The GC state. No snapshot may start below ``txn_safe_point``.

    In minitikv, ``txn_safe_point`` always equals ``gc_safe_point``.
    """

    txn_safe_point: int = 0
    gc_safe_point: int = 0
    barriers: tuple[GcBarrier, ...] = ()
    error: PdError | None = None


PdGcRequest: TypeAlias = (
    GetGcSafePoint | UpdateGcSafePoint | UpdateServiceGcSafePoint | GetGcState
)
PdGcResponse: TypeAlias = (
    GetGcSafePointReply
    | UpdateGcSafePointReply
    | UpdateServiceGcSafePointReply
    | GetGcStateReply
)


# -- the placement driver's own Raft group -----------------------------------------------------


class PdRaftBatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Raft messages from one PD member to another, in the order in which they were created."""

    messages: tuple[RaftMessage, ...]


# -- members and timestamps ----------------------------------------------------------------------


class GetMembers(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """List the PD members. Any member can serve this request."""

    cluster_id: int = 0


class GetMembersReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """All PD members. ``leader`` is empty if the responding member has no known leader."""

    members: tuple[PdMember, ...] = ()
    leader: str = ""
    cluster_id: int = 0
    error: PdError | None = None


class GetClusterInfo(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Find out which service allocates timestamps. In minitikv, it is always PD itself."""

    cluster_id: int = 0


class GetClusterInfoReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to GetClusterInfo. The extension ``bootstrapped`` is true once a region exists."""

    bootstrapped: bool = False
    error: PdError | None = None


class Tso(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Allocate ``count`` timestamps, all greater than any allocated before this request was sent.

    The response echoes ``number``, so that a client can have several requests in flight. Only
    stores use it. TiKV's protocol has no such field, because its responses arrive in order.
    """

    count: int = 1
    cluster_id: int = 0
    number: int = 0


class TsoReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The last timestamp of the batch. The other ``count - 1`` have the preceding logical values."""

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
    """The last of ``count`` consecutive ids."""

    id: int = 0
    count: int = 0
    error: PdError | None = None


# -- regions -------------------------------------------------------------------------------------


class GetRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Get the region that contains a key. In transactional mode, the key must be encoded."""

    key: bytes
    cluster_id: int = 0


class GetPrevRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Get the region that precedes the one containing the key."""

    key: bytes
    cluster_id: int = 0


class GetRegionById(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Get a region by its id."""

    region_id: int
    cluster_id: int = 0


class GetRegionReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to GetRegion, GetPrevRegion and GetRegionById. ``region`` is None on error."""

    region: PdRegion | None = None
    error: PdError | None = None


class ScanRegions(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """List up to ``limit`` regions (0: no limit) that overlap [start, end), in key order."""

    start: bytes = b""
    end: bytes = b""
    limit: int = 0
    cluster_id: int = 0


class ScanRegionsReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The matching regions that PD has a record of. There may be gaps between them."""

    regions: tuple[PdRegion, ...] = ()
    error: PdError | None = None


class BatchScanRegions(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Scan the regions of several ascending ranges. With ``whole``, a gap is an error."""

    ranges: tuple[tuple[bytes, bytes], ...] = ()
    limit: int = 0
    whole: bool = False
    cluster_id: int = 0


class BatchScanRegionsReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The matching regions. Each appears once, even if it overlaps several ranges."""

    regions: tuple[PdRegion, ...] = ()
    error: PdError | None = None


class ScatterRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Spread the peers and leaders of these regions evenly over the stores."""

    region_ids: tuple[int, ...] = ()
    cluster_id: int = 0


class ScatterRegionReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The number of regions that will be moved. The moves are driven by region heartbeats."""

    started: int = 0
    error: PdError | None = None


class WatchTopology(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Wait for topology changes after (term, revision). This is an extension to TiKV's protocol.

    Pass zeros in the first request, and the values from the last response afterwards. PD responds
    within ``wait_s``.
    """

    term: int = 0
    revision: int = 0
    wait_s: float = 0.0
    cluster_id: int = 0


class WatchTopologyReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The current state of every region and store that has changed, up to (term, revision).

    If ``whole`` is set, the response is the complete topology, and anything that it omits no longer
    exists. Otherwise, ``removed`` lists the regions that no longer exist.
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
    """Get a store by its id."""

    store_id: int
    cluster_id: int = 0


class GetStoreReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The store and its latest statistics. ``store`` is None on error."""

    store: StoreMeta | None = None
    stats: StoreStats = StoreStats()
    error: PdError | None = None


class GetAllStores(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """List all stores."""

    exclude_tombstone: bool = False
    cluster_id: int = 0


class GetAllStoresReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The stores, ordered by id."""

    stores: tuple[StoreMeta, ...] = ()
    error: PdError | None = None


class SetStoreState(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Start draining a store (OFFLINE), or cancel that (UP). Only PD itself sets TOMBSTONE."""

    store_id: int
    state: StoreState
    cluster_id: int = 0


class SetStoreStateReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to SetStoreState."""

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
PdResponse: TypeAlias = (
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
    | PdGcResponse
    | PdStoreResponse
)
