"""``pdpb.PD``: each request becomes a struct for the node's placement driver.

Timestamps and region heartbeats use streams, with one reply per request, in their order.  An error
that is sent as a status (see ``pd_errors``) ends the stream.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import Any, NoReturn

import grpc

from splitbrain.cluster.messages.pd_types import ClusterMismatch, PdError
from splitbrain.cluster.rpc.node_names import Names
from splitbrain.cluster.rpc.pd_errors import DETAIL, encode_detail, status_of
from splitbrain.cluster.rpc.pd_methods import (
    IS_BOOTSTRAPPED,
    METHODS,
    REGION_HEARTBEAT,
    TSO,
    with_cluster_id,
    with_target_peer,
)
from splitbrain.cluster.rpc.protobuf_fields import Method, UnsupportedMessage
from splitbrain.cluster.rpc.tikv_service import CallNode, Warn, stream, unary


class PdService:
    """The gRPC handlers of one node.

    Args:
        call_node: passes a request to the placement driver; returns None if that does not serve it.
        names: the nodes, their store ids and addresses.
        cluster_id: contained in every reply; requests for another cluster are refused.
        warn: (kind, text) for the node's log; see ``rate_limited_log``.
    """

    def __init__(self, call_node: CallNode, names: Names, cluster_id: int, warn: Warn) -> None:
        self._call_node = call_node
        self._names = names
        self._cluster_id = cluster_id
        self._warn = warn

    def methods(self) -> Mapping[str, Any]:
        """Method name -> gRPC handler."""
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
        except UnsupportedMessage as refused:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(refused))
            raise
        wanted_id, own_id = request.cluster_id, self._cluster_id
        if wanted_id not in (0, own_id):
            name = type(request).__name__
            text = f"pd: refused a {name} for cluster {wanted_id}; this is {own_id}"
            self._warn("wrong-cluster", text)
            await _abort(context, ClusterMismatch(wanted_id, own_id))
        reply = await self._call_node(request)
        if reply is None:
            name = method.path.rpartition("/")[2]
            text = f"this placement driver has no {name}"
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
    raise AssertionError("gRPC's abort has come back")
