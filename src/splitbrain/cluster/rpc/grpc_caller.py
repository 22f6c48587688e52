"""The client's gRPC calls, with errors that show whether a failed request may have been sent.

gRPC returns ``UNAVAILABLE`` both when there is no connection and when a connection breaks after the
request was sent. Only the first case guarantees that the request had no effect. The caller
therefore waits for the channel to become ready *before* it passes the request to gRPC:

    the channel does not become ready in time                    ConnectionError: nothing was sent
    the request was passed to gRPC on a ready channel, and then
        the deadline passed                                      TimeoutError
        the connection closed, or the server aborted the call    EOFError
        the server did not implement the method                  ConnectionError
        the placement driver returned an error as a status       a reply with that error

After a server is killed, its channel can still appear ready. The first call then raises EOFError
even though nothing was sent, which errs on the safe side.

Timestamps use the ``Tso`` stream, and most store requests use ``BatchCommands``. If a stream
closes, all its pending requests fail with EOFError.

    caller = GrpcCaller({"n1": "127.0.0.1:4001"}, ("n1", "n2", "n3"))
    reply = await caller.call("n1", RawGet(key=b"k"), timeout_s=1.0)
"""

from __future__ import annotations

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, get_args

import grpc
import grpc.aio
import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.pd import PdStoreRequest
from splitbrain.cluster.messages.region import ReplicaRead
from splitbrain.cluster.rpc import pd_methods, tikv_methods
from splitbrain.cluster.rpc import pdpb_pb2 as pdpb
from splitbrain.cluster.rpc import tikvpb_pb2 as tikvpb
from splitbrain.cluster.rpc.pd_methods import DETAIL, TSO, decode_detail
from splitbrain.cluster.rpc.protobuf_fields import Method, Names, UnsupportedMessage
from splitbrain.cluster.rpc.tikv_service import OWN_PATH
from splitbrain.env.grpc_channels import CHANNEL, FOREIGN_CHANNEL, Tls, wait_connected

# -- streams -----------------------------------------------------------------------------------


BATCH_PATH = "/tikvpb.Tikv/BatchCommands"
TSO_PATH = "/pdpb.PD/Tso"
_EOF: Any = vars(grpc.aio)["EOF"]
FRAME_ELEMENTS = 128
"""The maximum number of requests in one frame, as in TiKV's own client."""


class Stream(ABC):
    """A stream to one node. Subclasses pack requests into frames and unpack the responses.

    Requests are queued and written by one task, so concurrent requests share a frame. Responses are
    matched by ID (BatchCommands) or by order (Tso). When a stream closes, all pending requests fail
    with EOFError because they may have arrived, and the next call opens a new stream. A response
    that arrives after its request has timed out is dropped.

    Args:
        node: the node's name, for error messages.
        call: the newly created gRPC call.
    """

    def __init__(self, node: str, call: Any) -> None:
        self.is_closed = False
        self._node = node
        self._grpc_call = call
        self._wake = asyncio.Event()
        self._tasks = [asyncio.create_task(self._write()), asyncio.create_task(self._read())]

    async def close(self) -> None:
        """Close the stream. All pending requests fail with EOFError."""
        self._end(None)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _wait(self, future: asyncio.Future[Any], timeout_s: float) -> Any:
        self._wake.set()
        # A timer is cheaper than ``wait_for``, which adds a task switch to each response.
        timer = asyncio.get_running_loop().call_later(timeout_s, self._time_out, future)
        try:
            return await future
        finally:
            timer.cancel()

    def _time_out(self, future: asyncio.Future[Any]) -> None:
        if not future.done():
            future.set_exception(TimeoutError(f"{self._node}: the request timed out"))

    async def _write(self) -> None:
        # If the stream has closed, ``_read`` reports the error.
        with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
            while True:
                while (frame := self._next_frame()) is None:
                    self._wake.clear()
                    await self._wake.wait()
                await self._grpc_call.write(frame)

    async def _read(self) -> None:
        cause: BaseException | None = None
        try:
            while (frame := await self._grpc_call.read()) is not _EOF:
                self._on_frame(frame)
        except (grpc.RpcError, asyncio.CancelledError) as error:
            cause = error
        finally:
            self._end(cause)

    def _end(self, cause: BaseException | None) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self._grpc_call.cancel()
        self._tasks[0].cancel()
        for future in self._take_pending():
            if not future.done():
                future.set_exception(self._error(cause))

    def _error(self, cause: BaseException | None) -> Exception:
        if isinstance(cause, grpc.RpcError):
            status: Any = cause
            error = EOFError(f"{self._node}: {status.code().name}: {status.details()}")
            error.__cause__ = cause
            return error
        return EOFError(f"{self._node}: the stream was closed")

    # -- for subclasses --------------------------------------------------------------------------

    @abstractmethod
    def _next_frame(self) -> Any:
        """Return the next frame to write, or None if no requests are queued."""

    @abstractmethod
    def _on_frame(self, frame: Any) -> None:
        """Match the responses in a frame to the pending requests."""

    @abstractmethod
    def _take_pending(self) -> list[asyncio.Future[Any]]:
        """Remove and return all pending requests."""


class BatchStream(Stream):
    """A ``BatchCommands`` stream to one store."""

    def __init__(self, node: str, channel: Any) -> None:
        self._queue: deque[tuple[int, str, Any]] = deque()
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._last_request_id = 0
        call = channel.stream_stream(
            BATCH_PATH,
            request_serializer=tikvpb.BatchCommandsRequest.SerializeToString,
            response_deserializer=tikvpb.BatchCommandsResponse.FromString,
        )
        super().__init__(node, call())

    async def call(self, command: str, request: Any, *, timeout_s: float) -> Any:
        """Send a command's request and return its response.

        Raises:
            TimeoutError: no response arrived in time.
            EOFError: the stream was closed, or the store does not support the command.
        """
        self._last_request_id += 1
        request_id = self._last_request_id
        future = asyncio.get_running_loop().create_future()
        self._pending[request_id] = future
        self._queue.append((request_id, command, request))
        try:
            response = await self._wait(future, timeout_s)
        finally:
            self._pending.pop(request_id, None)
        if response.WhichOneof("cmd") != command:
            raise EOFError(
                f"{self._node}: expected a response to {command}, but received "
                f"{response.WhichOneof('cmd')}"
            )
        return getattr(response, command)

    def _next_frame(self) -> Any:
        if not self._queue:
            return None
        frame = tikvpb.BatchCommandsRequest()
        while self._queue and len(frame.request_ids) < FRAME_ELEMENTS:
            request_id, command, request = self._queue.popleft()
            if request_id in self._pending:  # skip requests that timed out in the queue
                frame.request_ids.append(request_id)
                frame.requests.add(**{command: request})
        return frame if frame.request_ids else None

    def _on_frame(self, frame: Any) -> None:
        for request_id, response in zip(frame.request_ids, frame.responses, strict=False):
            future = self._pending.get(request_id)
            if future is not None and not future.done():
                future.set_result(response)

    def _take_pending(self) -> list[asyncio.Future[Any]]:
        pending, self._pending = self._pending, {}
        return list(pending.values())


class TsoStream(Stream):
    """A ``Tso`` stream to one placement driver member."""

    def __init__(self, node: str, channel: Any) -> None:
        self._queue: deque[Any] = deque()
        self._pending: deque[asyncio.Future[Any]] = deque()
        call = channel.stream_stream(
            TSO_PATH,
            request_serializer=pdpb.TsoRequest.SerializeToString,
            response_deserializer=pdpb.TsoResponse.FromString,
        )
        super().__init__(node, call())

    async def call(self, request: Any, *, timeout_s: float) -> Any:
        """Send a request and return its response.

        Raises:
            TimeoutError: no response arrived in time.
            EOFError: the stream was closed.
        """
        future = asyncio.get_running_loop().create_future()
        self._pending.append(future)
        self._queue.append(request)
        return await self._wait(future, timeout_s)

    def _next_frame(self) -> Any:
        return self._queue.popleft() if self._queue else None

    def _on_frame(self, frame: Any) -> None:
        if self._pending:
            future = self._pending.popleft()
            if not future.done():  # requests that have timed out are still in this queue
                future.set_result(frame)

    def _take_pending(self) -> list[asyncio.Future[Any]]:
        pending, self._pending = self._pending, deque()
        return list(pending)


# -- the caller --------------------------------------------------------------------------------


_EXTENDED_REQUESTS = {pd.GetClusterInfo, *get_args(PdStoreRequest)}
"""Requests with fields that TiKV's protocol cannot carry. They use ``minitikv.Requests``."""
_PD_METHODS = {
    method.request.kind: method
    for method in (*pd_methods.METHODS, TSO)
    if method.request.kind not in _EXTENDED_REQUESTS
}
_METHODS = {**tikv_methods.METHODS, **_PD_METHODS}


def _method_for(request: Any) -> Method | None:
    """Return the TiKV method for a request, or None if it uses ``minitikv.Requests``."""
    context = getattr(request, "context", None)
    if context is not None and context.replica_read is ReplicaRead.EVENTUAL:
        return None
    return _METHODS.get(type(request))


class GrpcCaller:
    """Implements :class:`splitbrain.env.Caller` with one lazily opened channel per node.

    Args:
        addresses: maps each node to its host:port.
        nodes: all stores in configuration order, for converting store IDs to names.
        foreign: the cluster ID, which PD requires, and the store names of a cluster that may not be
            minitikv.
        tls: the certificate files, if the cluster uses TLS.
    """

    def __init__(
        self,
        addresses: Mapping[str, str],
        nodes: Sequence[str] = (),
        *,
        foreign: tuple[int, Names] | None = None,
        tls: Tls | None = None,
    ) -> None:
        self._addresses = dict(addresses)
        self._cluster_id, self._names = foreign or (0, Names(tuple(nodes), addresses))
        self._options = FOREIGN_CHANNEL if foreign else CHANNEL
        self._credentials = None if tls is None else tls.credentials()
        self._channels: dict[str, Any] = {}
        self._stubs: dict[tuple[str, str], Any] = {}
        self._streams: dict[tuple[str, type[Stream]], Any] = {}

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        """Send ``request`` and wait for the reply. See :class:`splitbrain.env.Caller`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        problem = f"{node}: cannot connect to {self._address(node)}"
        await wait_connected(self._channel(node), problem, timeout_s)
        remaining_s = deadline - loop.time()
        if remaining_s <= 0:
            raise ConnectionError(f"{node}: could not connect within {timeout_s} s")
        method = _method_for(request)
        try:
            if method is None:
                return await self._call_own_service(node, request, remaining_s)
            wire = await self._send(node, method, request, remaining_s)
            return method.reply.from_wire(wire, self._names)
        except grpc.RpcError as error:
            reply = _error_reply(error, method)
            if reply is not None:
                return reply
            raise _exception_for(node, error) from error
        except (UnsupportedMessage, msgspec.DecodeError) as error:
            raise EOFError(f"{node}: cannot decode the response: {error}") from error
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            # gRPC also raises this when ``close`` closed the connection, even though the task was
            # not canceled.
            raise EOFError(f"{node}: the client was closed") from None

    def learn(self, addresses: Mapping[str, str]) -> None:
        """Add the addresses of new nodes. Known nodes keep their existing address."""
        self._addresses = {**addresses, **self._addresses}

    async def close(self) -> None:
        """Close all connections."""
        streams, self._streams = self._streams, {}
        channels, self._channels = self._channels, {}
        self._stubs.clear()
        for stream in streams.values():
            await stream.close()
        for channel in channels.values():
            await channel.close()

    async def _send(self, node: str, method: Method, request: Any, remaining_s: float) -> Any:
        wire = method.request.to_wire(request, self._names)
        if self._cluster_id and type(request) in _PD_METHODS:
            wire.header.cluster_id = self._cluster_id
        if method is TSO:
            response = self._stream(node, TsoStream).call(wire, timeout_s=remaining_s)
        elif method.batch_name:
            stream = self._stream(node, BatchStream)
            response = stream.call(method.batch_name, wire, timeout_s=remaining_s)
        else:
            return await self._stub(node, method)(wire, timeout=remaining_s)
        try:
            return await response
        except EOFError as error:
            if isinstance(error.__cause__, grpc.RpcError):  # this error closed the stream
                raise error.__cause__ from None
            raise

    async def _call_own_service(self, node: str, request: Any, remaining_s: float) -> Any:
        key = (node, OWN_PATH)
        stub = self._stubs.get(key)
        if stub is None:
            stub = self._stubs[key] = self._channel(node).unary_unary(OWN_PATH)
        return m.decode(await stub(m.encode(request), timeout=remaining_s))

    def _stream(self, node: str, kind: Any) -> Any:
        stream = self._streams.get((node, kind))
        if stream is None or stream.is_closed:
            stream = self._streams[node, kind] = kind(node, self._channel(node))
        return stream

    def _address(self, node: str) -> str:
        if node not in self._addresses:
            raise ConnectionError(f"the address of node {node!r} is unknown")
        return self._addresses[node]

    def _channel(self, node: str) -> Any:
        channel = self._channels.get(node)
        if channel is None:
            address, options = self._address(node), self._options
            if self._credentials is None:
                channel = grpc.aio.insecure_channel(address, options=options)
            else:
                channel = grpc.aio.secure_channel(address, self._credentials, options=options)
            self._channels[node] = channel
        return channel

    def _stub(self, node: str, method: Method) -> Any:
        stub = self._stubs.get((node, method.path))
        if stub is None:
            stub = self._channel(node).unary_unary(
                method.path,
                request_serializer=method.request.message_class.SerializeToString,
                response_deserializer=method.reply.message_class.FromString,
            )
            self._stubs[node, method.path] = stub
        return stub


def _error_reply(error: Any, method: Method | None) -> Any:
    for key, value in error.trailing_metadata() or ():
        if key == DETAIL and method is not None and (detail := decode_detail(value)):
            return method.reply.kind(error=detail)
    return None


def _exception_for(node: str, error: Any) -> Exception:
    """Return the exception for a call that failed after the request may have been sent."""
    code, details = error.code(), error.details()
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return TimeoutError(f"{node}: the request timed out")
    if code is grpc.StatusCode.UNIMPLEMENTED:
        return ConnectionError(f"{node}: unimplemented method: {details}")
    return EOFError(f"{node}: {code.name}: {details}")
