"""``tikvpb.Tikv``: each request becomes a struct for the node, and the node's reply ends the call.

Requests are checked in TiKV's order.  Those for another cluster are refused as INVALID_ARGUMENT.  Those
for features that minitikv lacks get a reply with the reason.  All other checks are the node's.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

import grpc

from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from splitbrain.cluster.rpc.batch_service import BatchService
from splitbrain.cluster.rpc.handlers import unary
from splitbrain.cluster.rpc.node_names import Names
from splitbrain.cluster.rpc.protobuf_fields import Method, UnsupportedMessage
from splitbrain.cluster.rpc.tikv_methods import METHODS, NO_TTL, refusal

CallNode = Callable[[Any], Awaitable[Any]]
"""Passes a request to the node, and returns its reply."""
Warn = Callable[[str, str], None]
"""Logs bad input: (kind, text)."""


class TikvService:
    """The gRPC handlers of one store.

    Args:
        call_node: see :data:`CallNode`.
        names: the stores and their ids.
        cluster_id: requests for another cluster are refused.
        serves: types of the requests that the node accepts; all other methods are UNIMPLEMENTED.
        warn: (kind, text) for the node's log; see ``rate_limited_log``.
    """

    def __init__(
        self,
        call_node: CallNode,
        names: Names,
        cluster_id: int,
        serves: Collection[type[Any]],
        warn: Warn,
    ) -> None:
        self._call_node = call_node
        self._names = names
        self._cluster_id = cluster_id
        self._warn = warn
        self._methods = [method for kind, method in METHODS.items() if kind in serves]

    def methods(self) -> Mapping[str, Any]:
        """Method name -> gRPC handler."""
        methods = {
            method.path.rpartition("/")[2]: unary(
                self._unary(method), method.request.message_class
            )
            for method in self._methods
        }
        batched = {method.batch_name: method for method in self._methods if method.batch_name}
        batches = BatchService(self.answer, self.cluster_error, batched)
        methods["BatchCommands"] = batches.handler()
        methods["RawGetKeyTTL"] = unary(_no_ttl, kvrpcpb.RawGetKeyTTLRequest)
        return methods

    def cluster_error(self, wire: Any) -> str:
        """Why a request is not for this cluster, which is also logged; empty if it is for this one."""
        if "context" not in wire.DESCRIPTOR.fields_by_name:
            return ""
        cluster_id = wire.context.cluster_id
        if cluster_id in (0, self._cluster_id):
            return ""
        error = f"the request is for cluster {cluster_id}; this is {self._cluster_id}"
        self._warn("wrong-cluster", f"refused a {wire.DESCRIPTOR.name}: {error}")
        return error

    async def answer(self, method: Method, wire: Any) -> Any:
        """The response to one request.

        Raises:
            UnsupportedMessage: minitikv lacks a feature that it uses.
        """
        request = method.request.from_wire(wire, self._names)
        return method.reply.to_wire(await self._call_node(request), self._names)

    def _unary(self, method: Method) -> Any:
        has_error_field = {"error", "errors"} & set(
            method.reply.message_class.DESCRIPTOR.fields_by_name
        )

        async def handle(wire: Any, context: Any) -> Any:
            if error := self.cluster_error(wire):
                await context.abort(grpc.StatusCode.INVALID_ARGUMENT, error)
            try:
                return await self.answer(method, wire)
            except UnsupportedMessage as refused:
                if has_error_field:
                    return refusal(method.reply.message_class, str(refused))
                await context.abort(grpc.StatusCode.UNIMPLEMENTED, str(refused))
                raise

        return handle


async def _no_ttl(_: Any, __: Any) -> Any:
    return kvrpcpb.RawGetKeyTTLResponse(error=NO_TTL)
