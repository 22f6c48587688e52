"""A placement driver that never changes: every store serves it from its own configuration.

There is one region on all stores, with the leader that this store knows.  Each store claims to be the
leader of PD, so a client can use any of them; if that one dies, it finds the others by
``GetMembers``.  Timestamps and ids are not allocated.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.pd_types import (
    PdMember,
    PdRegion,
    PdRegionNotFound,
    PdStoreNotFound,
    StoreMeta,
)
from splitbrain.cluster.messages.region import REGION_ID, Peer, Region
from splitbrain.cluster.rpc.node_names import Names


class StaticPd:
    """Replies to some of ``messages.pd``'s requests.

    Args:
        node: the store that replies.
        names: all stores.
        leader: returns the name of the region's leader, or an empty string if it is unknown.
    """

    def __init__(self, node: str, names: Names, leader: Callable[[], str]) -> None:
        self._node = node
        self._names = names
        self._leader = leader

    def answer(self, request: Any) -> Any:
        """The reply; None if such requests are not served."""
        match request:
            case pd.GetMembers():
                ids = {node: self._names.id_of(node) for node in self._names.nodes}
                members = tuple(PdMember(node, store_id) for node, store_id in ids.items())
                return pd.GetMembersReply(members, self._node)
            case pd.GetClusterInfo():
                return pd.GetClusterInfoReply(bootstrapped=True)
            case pd.GetRegion():
                return pd.GetRegionReply(self._region())
            case pd.GetPrevRegion():  # the only region has no predecessor
                return pd.GetRegionReply(error=PdRegionNotFound(key=request.key))
            case pd.GetRegionById():
                return self._region_by_id(request.region_id)
            case pd.ScanRegions():
                return pd.ScanRegionsReply((self._region(),))
            case pd.BatchScanRegions():
                return pd.BatchScanRegionsReply((self._region(),))
            case pd.GetStore():
                return self._store(request.store_id)
            case pd.GetAllStores():
                store_ids = range(1, len(self._names.nodes) + 1)
                return pd.GetAllStoresReply(
                    tuple(self._meta(store_id) for store_id in store_ids)
                )
            case _:
                return None

    def _region(self) -> PdRegion:
        """The only region, which covers all keys; each store's peer has the store's id."""
        store_ids = range(1, len(self._names.nodes) + 1)
        peers = tuple(Peer(store_id, store_id) for store_id in store_ids)
        leader_id = self._names.id_of(self._leader())
        leader = Peer(leader_id, leader_id) if leader_id else None
        return PdRegion(Region(REGION_ID, peers=peers), leader)

    def _region_by_id(self, region_id: int) -> pd.GetRegionReply:
        if region_id == REGION_ID:
            return pd.GetRegionReply(self._region())
        return pd.GetRegionReply(error=PdRegionNotFound(region_id))

    def _store(self, store_id: int) -> pd.GetStoreReply:
        if self._names.name_of(store_id):
            return pd.GetStoreReply(self._meta(store_id))
        return pd.GetStoreReply(error=PdStoreNotFound(store_id))

    def _meta(self, store_id: int) -> StoreMeta:
        return StoreMeta(store_id, self._names.name_of(store_id))
