"""The ``pdpb.PD`` service, which converts requests for the node's placement driver.

Timestamps and region heartbeats use streams with one reply per request, in order. An error that is
sent as a status (see ``pd_methods``) closes the stream.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, NoReturn

import grpc

from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.pd_types import (
    ClusterMismatch,
    PdError,
    PdMember,
    PdRegion,
    PdRegionNotFound,
    PdStoreNotFound,
    StoreMeta,
)
from splitbrain.cluster.messages.region import REGION_ID, Peer, Region
from splitbrain.cluster.rpc.pd_methods import (
    DETAIL,
    IS_BOOTSTRAPPED,
    METHODS,
    REGION_HEARTBEAT,
    TSO,
    encode_detail,
    status_of,
    with_cluster_id,
    with_target_peer,
)
from splitbrain.cluster.rpc.protobuf_fields import Method, Names, UnsupportedMessage
from splitbrain.cluster.rpc.tikv_service import CallNode, Warn, stream, unary

# -- pdpb.PD -----------------------------------------------------------------------------------


class PdService:
    """One node's gRPC handlers for ``pdpb.PD``.

    Args:
        call_node: passes a request to the placement driver, and returns None if it is unsupported.
        cluster_id: included in every reply. Requests for another cluster are rejected.
        warn: logs a (kind, text) warning. See ``rate_limited_log``.
    """

    def __init__(self, call_node: CallNode, names: Names, cluster_id: int, warn: Warn) -> None:
        self._call_node = call_node
        self._names = names
        self._cluster_id = cluster_id
        self._warn = warn

    def methods(self) -> Mapping[str, Any]:
        """Return the gRPC handlers by method name."""
        methods = {
            method.path.rpartition("/")[2]: unary(
                self._unary(method), method.request.message_class
            )
            for method in (*METHODS, IS_BOOTSTRAPPED)
        }
        methods["Tso"] = stream(self._timestamps, TSO.request.message_class)
        methods["RegionHeartbeat"] = stream(
            self._heartbeats, REGION_HEARTBEAT.request.message_class
        )
        return methods

    def _unary(self, method: Method) -> Any:
        async def handle(wire: Any, context: Any) -> Any:
            return await self._answer(method, wire, context)

        return handle

    async def _timestamps(
        self, requests: AsyncIterator[Any], context: Any
    ) -> AsyncIterator[Any]:
        async for wire in requests:
            yield await self._answer(TSO, wire, context)

    async def _heartbeats(
        self, requests: AsyncIterator[Any], context: Any
    ) -> AsyncIterator[Any]:
        async for wire in requests:
            reply = await self._answer(REGION_HEARTBEAT, wire, context)
            yield with_target_peer(reply, wire.leader)

    async def _answer(self, method: Method, wire: Any, context: Any) -> Any:
        try:
            request = method.request.from_wire(wire, self._names)
        except UnsupportedMessage as unsupported:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(unsupported))
            raise
        wanted_id, own_id = request.cluster_id, self._cluster_id
        if wanted_id not in (0, own_id):
            name = type(request).__name__
            text = (
                f"pd: rejected a {name} request for cluster {wanted_id}; this is cluster "
                f"{own_id}"
            )
            self._warn("wrong-cluster", text)
            await _abort(context, ClusterMismatch(wanted_id, own_id))
        reply = await self._call_node(request)
        if reply is None:
            name = method.path.rpartition("/")[2]
            text = f"this placement driver does not implement {name}"
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, text)
        if status_of(reply.error):
            await _abort(context, reply.error)
        return with_cluster_id(method.reply.to_wire(reply, self._names), self._cluster_id)


async def _abort(context: Any, error: PdError) -> NoReturn:
    status = status_of(error)
    assert status is not None
    code, text = status
    detail = ((DETAIL, encode_detail(error)),)
    await context.abort(grpc.StatusCode[code], text, trailing_metadata=detail)
    raise AssertionError("internal error: gRPC did not abort the call")


# -- a static placement driver -----------------------------------------------------------------


class StaticPd:
    """A static placement driver that handles a subset of the requests in ``messages.pd``.

    It reports a single region with a replica on every store, and the leader as seen by the local
    store. Every store claims to be the PD leader, so a client can use any of them. If that store
    fails, the client finds the others through ``GetMembers``. It does not allocate timestamps or
    IDs.

    Args:
        node: the local store.
        leader: returns the name of the region's leader, or an empty string if it is unknown.
    """

    def __init__(self, node: str, names: Names, leader: Callable[[], str]) -> None:
        self._node = node
        self._names = names
        self._leader = leader

    def answer(self, request: Any) -> Any:
        """Return the reply, or None if the request is not supported."""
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
                if request.region_id != REGION_ID:
                    return pd.GetRegionReply(error=PdRegionNotFound(request.region_id))
                return pd.GetRegionReply(self._region())
            case pd.ScanRegions():
                return pd.ScanRegionsReply((self._region(),))
            case pd.BatchScanRegions():
                return pd.BatchScanRegionsReply((self._region(),))
            case pd.GetStore():
                if not self._names.name_of(request.store_id):
                    return pd.GetStoreReply(error=PdStoreNotFound(request.store_id))
                return pd.GetStoreReply(self._meta(request.store_id))
            case pd.GetAllStores():
                store_ids = range(1, len(self._names.nodes) + 1)
                return pd.GetAllStoresReply(tuple(map(self._meta, store_ids)))
            case _:
                return None

    def _region(self) -> PdRegion:
        """Return the only region, which covers all keys. Each peer's ID equals its store's ID."""
        store_ids = range(1, len(self._names.nodes) + 1)
        peers = tuple(Peer(store_id, store_id) for store_id in store_ids)
        leader_id = self._names.id_of(self._leader())
        leader = Peer(leader_id, leader_id) if leader_id else None
        return PdRegion(Region(REGION_ID, peers=peers), leader)

    def _meta(self, store_id: int) -> StoreMeta:
        return StoreMeta(store_id, self._names.name_of(store_id))
