"""The ``tikvpb.Tikv`` service, which converts each request for the node and returns its reply.

Requests are checked in the same order as in TiKV. A request for another cluster is rejected as
INVALID_ARGUMENT. A request for an unsupported feature gets a reply that states the reason. The node
performs all other checks.

Eventual reads and some of minitikv's placement driver requests are not part of TiKV's protocol.
They use an additional method, ``/minitikv.Requests/Ask``, whose request and reply are encoded with
``messages.encode``.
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
from splitbrain.cluster.rpc.tikv_methods import METHODS, NO_TTL, rejection_response

# -- gRPC handlers -----------------------------------------------------------------------------


def _serialize(message: Any) -> bytes:
    data: bytes = message.SerializeToString()
    return data


def unary(handle: Any, request: Any) -> Any:
    return grpc.unary_unary_rpc_method_handler(
        handle, request_deserializer=request.FromString, response_serializer=_serialize
    )


def stream(handle: Any, request: Any) -> Any:
    """Create the handler for a bidirectional stream."""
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
"""The maximum number of pending requests on one stream.

A further request cancels the oldest one, which may never have finished. If this many responses are
waiting for the client to read them, the server stops reading requests.
"""

_Response = tikvpb.BatchCommandsResponse.Response
Handler = Callable[[Method, Any], Awaitable[Any]]


class BatchService:
    """One store's ``BatchCommands`` service.

        client's frames   requests [Get, RawPut], ids [7, 8]
        store's frames    responses [RawPut], ids [8]          sent as soon as one response is ready
                          responses [Get, ...], ids [7, ...]   then all that are ready by that time

    A request never gets a response if the store does not learn its outcome, or if it is evicted by
    too many later requests. The client's own timeout then applies.

    Args:
        answer: maps (method, request) to a response. May raise UnsupportedMessage.
        cluster_error: returns an error message if a request is for another cluster, and otherwise
            an empty string.
        methods: the supported methods, by command name.
    """

    def __init__(
        self,
        answer: Handler,
        cluster_error: Callable[[Any], str],
        methods: Mapping[str, Method],
    ) -> None:
        self._answer = answer
        self._cluster_error = cluster_error
        self._methods = methods

    def handler(self) -> Any:
        return stream(self.serve, tikvpb.BatchCommandsRequest)

    async def serve(self, frames: AsyncIterator[Any], context: Any) -> AsyncIterator[Any]:
        """Serve one stream until the client closes it or sends an invalid frame."""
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
                    calls.error = (
                        "malformed batch: the number of request_ids differs from the number "
                        "of requests"
                    )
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
        """Return a command's name and response, both empty for an element with no command."""
        if not name:
            return "", None
        if name == "Empty":
            await asyncio.sleep(wire.delay_time / 1000)
            return name, tikvpb.BatchCommandsEmptyResponse(test_id=wire.test_id)
        method = self._methods.get(name)
        if method is None:
            kind = type(getattr(_Response(), name))
            reply = rejection_response(kind, f"this store does not support {name}")
        else:
            try:
                reply = await self._answer(method, wire)
            except UnsupportedMessage as unsupported:
                reply = rejection_response(method.reply.message_class, str(unsupported))
        return name, reply


class _Calls:
    """One stream's pending requests and completed responses."""

    def __init__(self) -> None:
        self.replies: deque[tuple[int, tuple[str, Any]]] = deque()
        self.error = ""
        """If set, the stream is aborted with this error."""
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
        """Record that the client will send no more requests."""
        self._expects_requests = False
        self._wake.set()

    async def wait_for_replies(self) -> None:
        """Wait for a response, an error, or the completion of the stream's last request."""
        while not (self.replies or self.error) and (self._expects_requests or self._tasks):
            self._wake.clear()
            await self._wake.wait()

    def next_frame(self) -> Any:
        """Build a frame from as many completed responses as fit."""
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
    """One store's gRPC handlers for ``tikvpb.Tikv``.

    Args:
        cluster_id: the cluster's ID. Requests for another cluster are rejected.
        serves: the request types that the node accepts. All other methods are UNIMPLEMENTED.
        warn: logs a (kind, text) warning. See ``rate_limited_log``.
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
        """Return the gRPC handlers by method name."""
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
        """Log and return an error message if a request is for another cluster, or return ""."""
        if "context" not in wire.DESCRIPTOR.fields_by_name:
            return ""
        cluster_id = wire.context.cluster_id
        if cluster_id in (0, self._cluster_id):
            return ""
        error = (
            f"the request is for cluster {cluster_id}, but this is cluster {self._cluster_id}"
        )
        self._warn("wrong-cluster", f"rejected a {wire.DESCRIPTOR.name}: {error}")
        return error

    async def answer(self, method: Method, wire: Any) -> Any:
        """Return the response to one request.

        Raises:
            UnsupportedMessage: the request uses a feature that minitikv does not support.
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
            except UnsupportedMessage as unsupported:
                if has_error_field:
                    return rejection_response(method.reply.message_class, str(unsupported))
                await context.abort(grpc.StatusCode.UNIMPLEMENTED, str(unsupported))
                raise

        return handle


async def _no_ttl(_: Any, __: Any) -> Any:
    return kvrpcpb.RawGetKeyTTLResponse(error=NO_TTL)


# -- requests outside TiKV's protocol ----------------------------------------------------------


OWN_PATH = "/minitikv.Requests/Ask"


class OwnService:
    """One node's ``minitikv.Requests`` service.

    Args:
        call_node: passes a request to the node and returns its reply.
        serves: the request types that the node accepts.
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
            await context.abort(
                grpc.StatusCode.INVALID_ARGUMENT, f"cannot decode the request: {error}"
            )
            raise
        kind = type(request)
        if kind not in self._serves:
            text = f"this node does not accept {kind.__name__} requests"
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, text)
        return m.encode(await self._call_node(request))
