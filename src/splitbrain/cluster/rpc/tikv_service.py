"""``tikvpb.Tikv``: each request becomes a struct for the node, and the node's reply ends the call.

Requests are checked in TiKV's order.  Those for another cluster are refused as INVALID_ARGUMENT.  Those
for features that minitikv lacks get a reply with the reason.  All other checks are the node's.

Requests that TiKV's protocol does not have use one more method, ``/minitikv.Requests/Ask``, whose
request and reply are the bytes of ``messages.encode``.  These are eventual reads, and some of
minitikv's requests to its placement driver.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from typing import Any

import grpc
import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from splitbrain.cluster.rpc import tikvpb_pb2 as tikvpb
from splitbrain.cluster.rpc.protobuf_fields import Method, Names, UnsupportedMessage
from splitbrain.cluster.rpc.tikv_methods import METHODS, NO_TTL, refusal

# -- gRPC handlers -----------------------------------------------------------------------------


def _serialize(message: Any) -> bytes:
    data: bytes = message.SerializeToString()
    return data


def unary(handle: Any, request: Any) -> Any:
    return grpc.unary_unary_rpc_method_handler(
        handle, request_deserializer=request.FromString, response_serializer=_serialize
    )


def stream(handle: Any, request: Any) -> Any:
    """A stream both ways."""
    return grpc.stream_stream_rpc_method_handler(
        handle, request_deserializer=request.FromString, response_serializer=_serialize
    )


def service(name: str, methods: Mapping[str, Any]) -> Any:
    return grpc.method_handlers_generic_handler(name, dict(methods))


# -- BatchCommands -----------------------------------------------------------------------------


FRAME_ELEMENTS = 128
FRAME_BYTES = 1 << 20
"""The limits of one frame of responses."""
IN_FLIGHT = 8192
"""The maximum of open requests on one stream.  One more cancels the oldest, which may never finish.

If as many responses wait for the client to read them, no more requests are read.
"""

_Response = tikvpb.BatchCommandsResponse.Response
Answer = Callable[[Method, Any], Awaitable[Any]]


class BatchService:
    """``BatchCommands`` of one store.

        client's frames   requests [Get, RawPut], ids [7, 8]
        store's frames    responses [RawPut], ids [8]          as soon as there is a response
                          responses [Get, ...], ids [7, ...]   then all that are ready by now

    Some requests never get a response, because their outcome is not known here, or because too many
    requests followed.  The client then runs into its own timeout.

    Args:
        answer: (method, request) -> its response; may raise UnsupportedMessage.
        cluster_error: (request) -> why it is not for this cluster, or an empty string.
        methods: command's name -> its method, for all that are served.
    """

    def __init__(
        self, answer: Answer, cluster_error: Callable[[Any], str], methods: Mapping[str, Method]
    ) -> None:
        self._answer = answer
        self._cluster_error = cluster_error
        self._methods = methods

    def handler(self) -> Any:
        return stream(self.serve, tikvpb.BatchCommandsRequest)

    async def serve(self, frames: AsyncIterator[Any], context: Any) -> AsyncIterator[Any]:
        """Serve one stream, until the client ends it or sends an invalid frame."""
        calls = _Calls()
        reader = asyncio.create_task(self._read(frames, calls))
        try:
            while True:
                await calls.wait_for_replies()
                if calls.error:
                    await context.abort(grpc.StatusCode.INVALID_ARGUMENT, calls.error)
                if not calls.replies:
                    reader.result()  # raises the reader's error
                    return
                yield calls.next_frame()
        finally:
            reader.cancel()
            calls.cancel()

    async def _read(self, frames: AsyncIterator[Any], calls: _Calls) -> None:
        try:
            async for frame in frames:
                if len(frame.requests) != len(frame.request_ids):
                    calls.error = "as many request_ids as requests are needed"
                    return
                for request_id, element in zip(frame.request_ids, frame.requests, strict=True):
                    name = element.WhichOneof("cmd") or ""
                    wire = getattr(element, name) if name else None
                    if name in self._methods and (error := self._cluster_error(wire)):
                        calls.error = error
                        return
                    await calls.wait_for_room()
                    calls.start(request_id, self._respond(name, wire))
        finally:
            calls.end_requests()

    async def _respond(self, name: str, wire: Any) -> tuple[str, Any]:
        """A command's name and its response; both are empty for an element without a command."""
        if not name:
            return "", None
        if name == "Empty":
            await asyncio.sleep(wire.delay_time / 1000)
            return name, tikvpb.BatchCommandsEmptyResponse(test_id=wire.test_id)
        method = self._methods.get(name)
        if method is None:
            kind = type(getattr(_Response(), name))
            reply = refusal(kind, f"this store does not serve {name}")
        else:
            try:
                reply = await self._answer(method, wire)
            except UnsupportedMessage as refused:
                reply = refusal(method.reply.message_class, str(refused))
        return name, reply


class _Calls:
    """The open requests of one stream, and the responses that are ready."""

    def __init__(self) -> None:
        self.replies: deque[tuple[int, tuple[str, Any]]] = deque()
        self.error = ""
        """Once it is set, the stream ends with this error."""
        self._expects_requests = True
        self._tasks: dict[asyncio.Task[Any], int] = {}
        self._wake = asyncio.Event()
        self._has_room = asyncio.Event()

    async def wait_for_room(self) -> None:
        """Wait until the client has read enough of the responses."""
        while len(self.replies) >= IN_FLIGHT:
            self._has_room.clear()
            await self._has_room.wait()

    def start(self, request_id: int, respond: Any) -> None:
        if len(self._tasks) >= IN_FLIGHT:
            oldest = next(iter(self._tasks))
            del self._tasks[oldest]
            oldest.cancel()
        task = asyncio.create_task(respond)
        self._tasks[task] = request_id
        task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        request_id = self._tasks.pop(task, None)
        if request_id is not None and not task.cancelled():
            self.replies.append((request_id, task.result()))
        self._wake.set()

    def end_requests(self) -> None:
        """The client will send no more requests."""
        self._expects_requests = False
        self._wake.set()

    async def wait_for_replies(self) -> None:
        """Wait for a response, for an error, or until all requests are done and no more will come."""
        while not (self.replies or self.error) and (self._expects_requests or self._tasks):
            self._wake.clear()
            await self._wake.wait()

    def next_frame(self) -> Any:
        """As many of the responses as fit into one frame."""
        frame = tikvpb.BatchCommandsResponse()
        size = 0
        while self.replies and len(frame.request_ids) < FRAME_ELEMENTS and size < FRAME_BYTES:
            request_id, (name, reply) = self.replies.popleft()
            frame.request_ids.append(request_id)
            if name:
                size += reply.ByteSize()
                frame.responses.add(**{name: reply})
            else:
                frame.responses.add()
        self._has_room.set()
        return frame

    def cancel(self) -> None:
        tasks, self._tasks = self._tasks, {}
        for task in tasks:
            task.cancel()


# -- tikvpb.Tikv -------------------------------------------------------------------------------


CallNode = Callable[[Any], Awaitable[Any]]
"""Passes a request to the node, and returns its reply."""
Warn = Callable[[str, str], None]
"""Logs bad input: (kind, text)."""


class TikvService:
    """The gRPC handlers of one store.

    Args:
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
        reply_fields = method.reply.message_class.DESCRIPTOR.fields_by_name
        has_error_field = "error" in reply_fields or "errors" in reply_fields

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


# -- requests that TiKV's protocol does not have -----------------------------------------------


OWN_PATH = "/minitikv.Requests/Ask"


class OwnService:
    """The service of one node.

    Args:
        call_node: passes a request to the node, and returns its reply.
        serves: types of the requests that the node accepts.
    """

    def __init__(self, call_node: CallNode, serves: Collection[type[Any]]) -> None:
        self._call_node = call_node
        self._serves = frozenset(serves)

    def methods(self) -> Mapping[str, Any]:
        name = OWN_PATH.rpartition("/")[2]
        return {name: grpc.unary_unary_rpc_method_handler(self._handle)}

    async def _handle(self, data: bytes, context: Any) -> bytes:
        try:
            request = m.decode(data)
        except msgspec.DecodeError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"no message: {error}")
            raise
        kind = type(request)
        if kind not in self._serves:
            text = f"this node takes no {kind.__name__}"
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, text)
        return m.encode(await self._call_node(request))
