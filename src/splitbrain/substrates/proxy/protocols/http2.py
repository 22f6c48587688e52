"""HTTP/2 without TLS. This module assigns the frames of a connection to its streams.

Frames are forwarded whole and in order, so a withheld one also delays those of other streams. The
delay is at most ``http_calls.WAIT_S``. Server push and CONNECT tunnels cannot be parsed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable

from splitbrain.substrates.proxy.protocols import http2_frames as frames
from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.grpc_streams import GrpcStream, is_grpc
from splitbrain.substrates.proxy.protocols.http2_errors import Http2Responder
from splitbrain.substrates.proxy.protocols.http2_frames import (
    FrameReader,
    Http2Frame,
    Outbox,
    Slot,
)
from splitbrain.substrates.proxy.protocols.http2_streams import Http2Stream, PlainStream
from splitbrain.substrates.proxy.protocols.stream import ByteStream, Reading, Unreadable

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_METHOD = re.compile(rb"(?!CONNECT$)[A-Z-]{1,24}")


class Http2:
    def __init__(self) -> None:
        self._streams: dict[int, Http2Stream] = {}
        self._last_stream_id = 0
        self.responder = Http2Responder(self._forget)

    @classmethod
    def upgrade(cls, method: str, call: ParsedCall) -> Http2:
        """Continue an HTTP/1 connection, whose last request becomes stream 1."""
        connection = cls()
        stream = PlainStream(method)
        stream.pending = call
        call.stream_id = connection._last_stream_id = 1
        connection._streams[1] = stream
        connection.responder.on_opened(1)
        return connection

    def unanswered(self) -> Iterable[ParsedCall]:
        """Hand over the pending calls, so that a wait that is finished later does not mark them."""
        calls = []
        for stream in self._streams.values():
            if stream.pending and not stream.is_withheld:
                calls.append(stream.pending)
                stream.pending = None
        return calls

    def requests(self, client: ByteStream) -> Reading[None]:
        if (yield from client.read(len(PREFACE))) != PREFACE:
            raise Unreadable
        yield from _read_frames(client, self._on_client_frame)

    def replies(self, server: ByteStream) -> Reading[None]:
        head = yield from server.read(frames.HEAD_BYTES)
        if not frames.is_settings(head):
            raise Unreadable
        yield from server.skip(Http2Frame(head).length)
        yield from _read_frames(server, self._on_server_frame)

    def _on_client_frame(self, slot: Slot) -> None:
        frame = slot.frame
        if frame.kind == frames.HEADERS and frame.stream_id > self._last_stream_id:
            self._last_stream_id = frame.stream_id
            self._streams[frame.stream_id] = _new_stream(frame)
            self._streams[frame.stream_id].request_slot = slot
        stream = self._streams.get(frame.stream_id)
        if stream is None:
            return
        if frame.kind in (frames.HEADERS, frames.DATA):
            stream.from_client(slot)
        elif frame.kind == frames.RST_STREAM:
            stream.finish_opening()
            stream.cancel(slot)
            self._forget(frame.stream_id)

    def _on_server_frame(self, slot: Slot) -> None:
        frame = slot.frame
        if frame.kind == frames.GOAWAY:
            last_accepted = int.from_bytes(frame.payload[:4])
            for stream_id, refused in self._streams.items():
                if stream_id > last_accepted:
                    refused.cancel(slot)
        stream = self._streams.get(frame.stream_id)
        if stream is None or stream.is_withheld:
            return
        if frame.kind in (frames.HEADERS, frames.DATA):
            stream.from_server(slot)
        elif frame.kind == frames.RST_STREAM:
            stream.on_server_reset(slot)
        if frame.kind == frames.RST_STREAM or frame.ends_stream:
            self._forget(frame.stream_id)

    def _forget(self, stream_id: int) -> None:
        self._streams.pop(stream_id, None)


def _read_frames(stream: ByteStream, handle: Callable[[Slot], None]) -> Reading[None]:
    reader = FrameReader(stream)
    outbox = Outbox(stream)
    while True:
        frame = yield from reader.peek()
        if frame.headers and not _METHOD.fullmatch(dict(frame.headers).get(b":method", b"GET")):
            raise Unreadable
        outbox.add(frame, handle)


def _new_stream(request: Http2Frame) -> Http2Stream:
    headers = dict(request.headers)
    if is_grpc(headers):
        return GrpcStream(request)
    return PlainStream(headers[b":method"].decode())
