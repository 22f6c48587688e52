"""Answers a call on an HTTP/2 stream with an error status, and keeps the other streams intact."""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.substrates.proxy.protocols import http2_frames as frames
from splitbrain.substrates.proxy.protocols.base import Delivery, ParsedCall, Side
from splitbrain.substrates.proxy.protocols.http2_frames import (
    Http2Frame,
    encode_frame,
    encode_headers,
)
from splitbrain.substrates.proxy.protocols.http_calls import (
    RETRY_AFTER_S,
    Headers,
    body_may_be_late,
)

_GRPC_HEAD = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_GRPC_STATUSES = {"429": b"8", "500": b"13", "503": b"14", "504": b"4"}
"""RESOURCE_EXHAUSTED, INTERNAL, UNAVAILABLE and DEADLINE_EXCEEDED."""
_NO_ERROR, _CANCEL = (0).to_bytes(4), (8).to_bytes(4)
_ANY_STREAM = (2**31 - 1).to_bytes(4)


class Http2Responder:
    """A ``Responder`` that ends one stream on both sides, and discards its remaining frames.

    Discarded headers would leave the HPACK tables of the two peers out of step. After the first
    error, all headers are therefore encoded again, without a table. The flow-control credit of
    discarded data is returned to its sender.

    Args:
        forget: stops the parser from finding more calls on a stream.
    """

    def __init__(self, forget: Callable[[int], None]) -> None:
        self._forget = forget
        self._last_stream_id = 0
        self._has_response: dict[int, bool] = {}  # for each open stream
        self._failed: set[int] = set()
        self._uploading: dict[int, str] = {}  # the errors that failed streams have not got yet
        # A peer's preface must be the first thing that it receives.
        self._before_preface: dict[Side, list[Delivery]] = {"request": [], "reply": []}

    def on_opened(self, stream_id: int) -> None:
        self._last_stream_id = stream_id
        self._has_response[stream_id] = False

    def fail(self, call: ParsedCall, side: Side, error: str) -> list[Delivery] | None:
        stream_id = call.stream_id
        server_has_stream = stream_id <= self._last_stream_id
        if server_has_stream and stream_id not in self._has_response:
            return None
        self._failed.add(stream_id)
        self._forget(stream_id)
        if call.protocol != "grpc" and not server_has_stream:
            self._uploading[stream_id] = error
            return []
        headers = _http_error(error)
        has_response = self._has_response.pop(stream_id, False)
        if call.protocol == "grpc":
            headers = _grpc_error(error) if has_response else [*_GRPC_HEAD, *_grpc_error(error)]
        output = self._respond(stream_id, headers)
        if server_has_stream:
            cancellation = encode_frame(frames.RST_STREAM, stream_id, _CANCEL)
            output += self._insert(cancellation, "request")
        return output

    def _respond(self, stream_id: int, headers: Headers) -> list[Delivery]:
        response = encode_headers(stream_id, headers, ends_stream=True)
        # This stops the client from sending more, without invalidating the response.
        reset = encode_frame(frames.RST_STREAM, stream_id, _NO_ERROR)
        return self._insert(response + reset, "reply")

    def closing_notice(self) -> list[Delivery]:
        """Announce a shutdown, without claiming that any stream was not processed.

        Otherwise gRPC often retries on the connection that has just been reset. That retry fails,
        which hides the duplicate that it would cause at other times.
        """
        goaway = encode_frame(frames.GOAWAY, 0, _ANY_STREAM + _NO_ERROR)
        return [] if "reply" in self._before_preface else [("reply", goaway)]

    def discards(self, call: ParsedCall, side: Side) -> bool:
        return call.stream_id in self._failed

    def edit(self, data: bytes, side: Side) -> list[Delivery]:
        if not isinstance(data, Http2Frame):
            return [(side, data)]
        if side in self._before_preface:
            # The first frame is part of the client's preface, or follows the server's.
            delayed = self._before_preface.pop(side)
            return self.edit(data, side) + delayed
        if data.stream_id in self._failed:
            return self._discard(data, side)
        self._track(data, side)
        if self._failed and data.kind == frames.HEADERS:
            ends_stream = data.ends_stream
            return [
                (side, encode_headers(data.stream_id, data.headers, ends_stream=ends_stream))
            ]
        return [(side, data)]

    def _track(self, frame: Http2Frame, side: Side) -> None:
        stream_id = frame.stream_id
        if frame.kind == frames.RST_STREAM or (side == "reply" and frame.ends_stream):
            self._has_response.pop(stream_id, None)
        elif frame.kind == frames.HEADERS:
            if side == "request" and stream_id > self._last_stream_id:
                self.on_opened(stream_id)
            elif side == "reply" and stream_id in self._has_response:
                self._has_response[stream_id] = True

    def _discard(self, frame: Http2Frame, side: Side) -> list[Delivery]:
        output = []
        stream_id = frame.stream_id
        if frame.kind == frames.DATA and frame.length:
            sender: Side = "reply" if side == "request" else "request"
            size = frame.length.to_bytes(4)
            output += self._insert(encode_frame(frames.WINDOW_UPDATE, 0, size), sender)
            if stream_id in self._uploading and not frame.ends_stream:
                output += self._insert(
                    encode_frame(frames.WINDOW_UPDATE, stream_id, size), sender
                )
        if stream_id in self._uploading and not _upload_continues(frame):
            output += self._respond(stream_id, _http_error(self._uploading.pop(stream_id)))
        return output

    def _insert(self, data: bytes, side: Side) -> list[Delivery]:
        if side in self._before_preface:
            self._before_preface[side].append((side, data))
            return []
        return [(side, data)]


def _http_error(status: str) -> Headers:
    headers = [(b":status", status.encode()), (b"content-length", b"0")]
    if status == "429":
        headers.append((b"retry-after", b"%d" % RETRY_AFTER_S))
    return headers


def _grpc_error(status: str) -> Headers:
    headers = [
        (b"grpc-status", _GRPC_STATUSES[status]),
        (b"grpc-message", b"error injected by splitbrain"),
    ]
    if status == "429":
        headers.append((b"grpc-retry-pushback-ms", b"%d" % (1000 * RETRY_AFTER_S)))
    return headers


def _upload_continues(frame: Http2Frame) -> bool:
    """Return whether the client will finish its request without a response.

    Some clients, such as curl 7, lose a response that arrives during an upload.
    """
    if frame.kind == frames.HEADERS and not frame.ends_stream:
        headers = dict(frame.headers)
        return b"content-length" in headers and not body_may_be_late(headers)
    return not frame.ends_stream
