"""Requests that the leader of PD answers at once, from memory.

No majority confirms the leader for them, so a deposed leader may send stale replies for a while, as
TiKV's PD does.  That does no harm: stores refuse requests for the wrong region, and the safe point
never decreases.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, NamedTuple, get_args

from splitbrain.cluster.messages import REPLY, pd
from splitbrain.cluster.messages import pd as pd_gc
from splitbrain.cluster.messages.pd_types import (
    GcBarrier,
    PdError,
    PdNotBootstrapped,
    PdRangeNotCovered,
    PdRegionNotFound,
    PdStoreNotFound,
    StoreState,
)
from splitbrain.cluster.pd.cluster import Cluster
from splitbrain.cluster.pd.regions import RegionInfo
from splitbrain.env import Transport
from splitbrain.env.places import Mark

PD_MESSAGES = frozenset({*get_args(pd.PdRequest), pd.PdRaftBatch})
"""The messages for PD, in a process that also runs a store."""


QUERIES = frozenset(
    {
        pd.GetRegion,
        pd.GetPrevRegion,
        pd.GetRegionById,
        pd.ScanRegions,
        pd.BatchScanRegions,
        pd.GetStore,
        pd.GetAllStores,
        pd.GetClusterInfo,
        pd_gc.GetGcSafePoint,
        pd_gc.GetGcState,
    }
)


class Waiting(NamedTuple):
    """A request of ``sender``, which gets exactly one reply.

    Attributes:
        request_number: of a request that only the leader may answer, see ``Member.on_request``.
        latest_timestamp: for ``invariants``: the highest timestamp that was allocated when it arrived.
        arrived_ns: of a request for timestamps: when it arrived, by the monotonic clock.
    """

    transport: Transport
    sender: str
    request: Any
    request_number: int = 0
    latest_timestamp: Mark | None = None
    arrived_ns: int = 0

    def answer(self, reply: Any) -> None:
        self.transport.send(self.sender, reply)

    def refuse(self, error: PdError) -> None:
        self.answer(REPLY[type(self.request)](error=error))


def answer_query(cluster: Cluster, request: Any, now_ms: int) -> Any:
    """The answer to one of :data:`QUERIES`; ``now_ms``: the oracle's physical time."""
    match request:
        case pd.GetRegion():
            return _region_reply(cluster, cluster.regions.find(request.key), 0, request.key)
        case pd.GetPrevRegion():
            return _region_reply(cluster, cluster.regions.previous(request.key), 0, request.key)
        case pd.GetRegionById():
            region_id = request.region_id
            return _region_reply(cluster, cluster.regions.get(region_id), region_id, b"")
        case pd.ScanRegions():
            if not cluster.is_bootstrapped:
                return pd.ScanRegionsReply(error=PdNotBootstrapped())
            regions = cluster.regions.scan(request.start, request.end, limit=request.limit)
            return pd.ScanRegionsReply(tuple(info.to_pd_region() for info in regions))
        case pd.BatchScanRegions():
            return _batch_scan(cluster, request)
        case pd.GetStore():
            store = cluster.stores.get(request.store_id)
            if store is None:
                return pd.GetStoreReply(error=PdStoreNotFound(request.store_id))
            return pd.GetStoreReply(store, cluster.stores.stats(store.id))
        case pd.GetAllStores():
            hidden_state = StoreState.TOMBSTONE if request.exclude_tombstone else None
            stores = (
                store for store in cluster.stores.all() if store.state is not hidden_state
            )
            return pd.GetAllStoresReply(tuple(stores))
        case pd.GetClusterInfo():
            return pd.GetClusterInfoReply(cluster.is_bootstrapped)
        case pd_gc.GetGcSafePoint():
            return pd_gc.GetGcSafePointReply(cluster.state.gc_safe_point)
        case _:
            state = cluster.state
            barriers = tuple(
                GcBarrier(service.id, service.safe_point, (service.until_ms - now_ms) // 1000)
                for service in state.live_services(now_ms)
            )
            return pd_gc.GetGcStateReply(state.gc_safe_point, state.gc_safe_point, barriers)


def _region_reply(
    cluster: Cluster, info: RegionInfo | None, region_id: int, key: bytes
) -> pd.GetRegionReply:
    if not cluster.is_bootstrapped:
        return pd.GetRegionReply(error=PdNotBootstrapped())
    if info is None:
        return pd.GetRegionReply(error=PdRegionNotFound(region_id, key))
    return pd.GetRegionReply(info.to_pd_region())


def _batch_scan(cluster: Cluster, request: pd.BatchScanRegions) -> pd.BatchScanRegionsReply:
    """The regions of several ranges, in this order; ``limit`` applies to all ranges together."""
    if not cluster.is_bootstrapped:
        return pd.BatchScanRegionsReply(error=PdNotBootstrapped())
    regions: dict[int, RegionInfo] = {}
    for start, end in request.ranges:
        overlapping = list(cluster.regions.scan(start, end))
        if request.whole and not _covers_range(overlapping, start, end):
            return pd.BatchScanRegionsReply(error=PdRangeNotCovered())
        regions.update((info.region.id, info) for info in overlapping)
    infos = islice(regions.values(), request.limit or None)
    return pd.BatchScanRegionsReply(tuple(info.to_pd_region() for info in infos))


def _covers_range(overlapping: list[RegionInfo], start: bytes, end: bytes) -> bool:
    """Do these regions, all that overlap [start, end) and sorted, cover it without holes?"""
    covered_end = start
    for info in overlapping:
        if info.region.start > covered_end:
            return False
        covered_end = info.region.end
        if not covered_end:
            return True
    return bool(end) and covered_end >= end
