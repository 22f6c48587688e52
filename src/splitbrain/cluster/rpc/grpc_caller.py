"""The client's gRPC calls, which distinguish whether a failed request may have been sent.

gRPC returns ``UNAVAILABLE`` if there is no connection, but also if one breaks after the request was
sent.  Only in the first case the request certainly had no effect.  So the caller waits for a ready
channel *before* it passes the request to gRPC:

    the channel does not become ready in time                    ConnectionError: nothing was sent
    it was ready, the request was passed to gRPC, and then
        the deadline passed                                      TimeoutError
        the connection ended, or the server aborted the call     EOFError
        the server does not know the method                      ConnectionError
        the placement driver returned its error as a status      a reply with that error

After a kill a channel may still look ready.  Then the first call is an EOFError although nothing
was sent, which is the safe choice.

Timestamps use the ``Tso`` stream, and most store requests ``BatchCommands``.  If a stream ends, all
its open requests fail with EOFError.

    caller = GrpcCaller({"n1": "127.0.0.1:4001"}, ("n1", "n2", "n3"))
    reply = await caller.call("n1", RawGet(key=b"k"), timeout_s=1.0)
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Mapping, Sequence
from typing import Any, get_args

import grpc
import grpc.aio
import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.pd import PdStoreRequest
from splitbrain.cluster.messages.region import ReplicaRead
from splitbrain.cluster.rpc import pd_methods, tikv_methods
from splitbrain.cluster.rpc.pd_methods import DETAIL, TSO, decode_detail
from splitbrain.cluster.rpc.protobuf_fields import Method, Names, UnsupportedMessage
from splitbrain.cluster.rpc.streams import BatchStream, Stream, TsoStream
from splitbrain.cluster.rpc.tikv_service import OWN_PATH
from splitbrain.env.grpc_channels import CHANNEL, FOREIGN_CHANNEL, Tls, wait_connected

_EXTENDED_REQUESTS = {pd.GetClusterInfo, *get_args(PdStoreRequest)}
"""Requests with more fields than TiKV's protocol has; they use ``minitikv_service``."""
_PD_METHODS = {
    method.request.kind: method
    for method in (*pd_methods.METHODS, TSO)
    if method.request.kind not in _EXTENDED_REQUESTS
}
_METHODS = {**tikv_methods.METHODS, **_PD_METHODS}


def _method_for(request: Any) -> Method | None:
    """TiKV's method for a request; None if it uses ``minitikv_service``."""
    context = getattr(request, "context", None)
    if context is not None and context.replica_read is ReplicaRead.EVENTUAL:
        return None
    return _METHODS.get(type(request))


class GrpcCaller:
    """Implements :class:`splitbrain.env.Caller`, with one channel per node, opened at its first call.

    Args:
        addresses: node -> host:port to dial.
        nodes: all stores in the configuration's order, to convert store ids to names.
        foreign: for a cluster that is not a minitikv: its id, which PD requires, and its stores' names.
        tls: certificates, if the cluster uses TLS.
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
        """Send ``request`` and wait for the reply; see :class:`splitbrain.env.Caller`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        problem = f"{node}: no connection to {self._address(node)}"
        await wait_connected(self._channel(node), problem, timeout_s)
        remaining_s = deadline - loop.time()
        if remaining_s <= 0:
            raise ConnectionError(f"{node}: no connection within {timeout_s} s")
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
            raise EOFError(f"{node}: an answer that cannot be read: {error}") from error
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            # gRPC raises this, too, when ``close`` ended the connection and nobody cancelled the task.
            raise EOFError(f"{node}: the client was closed") from None

    def learn(self, addresses: Mapping[str, str]) -> None:
        """Add nodes that have joined; known ones keep their address."""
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
            return await _unwrap_rpc_error(
                self._stream(node, TsoStream).call(wire, timeout_s=remaining_s)
            )
        if method.batch_name:
            stream = self._stream(node, BatchStream)
            return await _unwrap_rpc_error(
                stream.call(method.batch_name, wire, timeout_s=remaining_s)
            )
        stub = self._stub(node, method)
        return await stub(wire, timeout=remaining_s)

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
            raise ConnectionError(f"no address of node {node!r} is known")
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


async def _unwrap_rpc_error(response: Awaitable[Any]) -> Any:
    """Await a stream's response; if an RpcError has ended the stream, raise that one."""
    try:
        return await response
    except EOFError as error:
        if isinstance(error.__cause__, grpc.RpcError):
            raise error.__cause__ from None
        raise


def _error_reply(error: Any, method: Method | None) -> Any:
    for key, value in error.trailing_metadata() or ():
        if key == DETAIL and method is not None and (detail := decode_detail(value)):
            return method.reply.kind(error=detail)
    return None


def _exception_for(node: str, error: Any) -> Exception:
    """The exception for a call that failed after the request may have been sent."""
    code, details = error.code(), error.details()
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return TimeoutError(f"{node}: no answer in time")
    if code is grpc.StatusCode.UNIMPLEMENTED:
        return ConnectionError(f"{node}: refused: {details}")
    return EOFError(f"{node}: {code.name}: {details}")
