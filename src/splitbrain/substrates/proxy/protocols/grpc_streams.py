"""The calls on one gRPC stream. The bytes do not reveal the kind of a method, so it is inferred.

If the client ends its side promptly after one message, the call ``/pkg.Service/Method`` is that
request and the server's first message or status. Otherwise, the stream begins with a call whose
signature ends with ``open``, and which has no reply. Every other message is a call by itself, ending
with ``send`` or ``receive``. The status that follows them is the call ``end``.

A first message that is too large to withhold (32 KB) is named like a unary call. A unary request
that follows its headers by more than ``WAIT_S`` gets an additional ``open``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

from splitbrain.substrates.proxy.protocols.base import Outcome, ParsedCall
from splitbrain.substrates.proxy.protocols.http2_frames import DATA, Http2Frame, Slot
from splitbrain.substrates.proxy.protocols.http2_streams import BODY_BYTES_MAX, Http2Stream
from splitbrain.substrates.proxy.protocols.http_calls import (
    ERRORS,
    SERVER_ERRORS,
    Body,
    head_values,
)
from splitbrain.substrates.proxy.protocols.signatures import mask_path, shorten
from splitbrain.substrates.proxy.protocols.stream import PostponedDecision

_CONTENT_TYPE = re.compile(rb"application/grpc(?:$|[+;])")
_METHOD = re.compile(r"/[\w.-]+/[\w.-]+", re.ASCII)
_READ = re.compile(
    r"(?:Batch)?(?:Get|List|Check|Watch|Describe|Read|Range|Search|Query|Find|Count|Lookup"
    r"|Fetch|Scan|Ping|Health|Status|Poll)(?![a-z]|Or[A-Z]|And[A-Z]|Out|In$)"
)
_STATUSES = (
    *("OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND"),
    *("ALREADY_EXISTS", "PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION"),
    *("ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"),
    "UNAUTHENTICATED",
)
_STATUS_NAMES = {b"%d" % code: name for code, name in enumerate(_STATUSES)}
_NO_STATUS = "message"
"""Describes a reply that is marked before the stream's status has arrived."""
_PREFIX_BYTES = 5


def is_grpc(headers: dict[bytes, bytes]) -> bool:
    return bool(_CONTENT_TYPE.match(headers.get(b"content-type", b"")))


class _Message(Body):
    """A length-prefixed message.

    Attributes:
        slot: the frame in which it begins.
        wait: withholds that frame until the message has been marked.
    """

    def __init__(self, slot: Slot) -> None:
        super().__init__(BODY_BYTES_MAX)
        self.slot = slot
        self.wait: PostponedDecision | None = None
        self._prefix = b""
        self._missing = 0

    @property
    def is_empty(self) -> bool:
        return self.is_complete and not self.data and not self.is_too_long

    def consume(self, payload: bytes, start: int) -> int:
        """Read from an offset of a frame's payload, and return the offset of the rest."""
        if len(self._prefix) < _PREFIX_BYTES:
            part = payload[start : start + _PREFIX_BYTES - len(self._prefix)]
            self._prefix += part
            start += len(part)
            if len(self._prefix) < _PREFIX_BYTES:
                return start
            self._missing = int.from_bytes(self._prefix[1:])
            self.expect(self._missing)
        part = payload[start : start + self._missing]
        self.add(part)
        self._missing -= len(part)
        self.is_complete = not self._missing
        return start + len(part)

    def withhold(self, mark: Callable[[_Message], None]) -> None:
        self.wait = self.slot.withhold(lambda: mark(self))


class _Messages:
    """Divides the DATA frames of one direction into messages, and finishes their waits."""

    def __init__(self) -> None:
        self.count = 0
        self._last: _Message | None = None

    def feed(self, slot: Slot) -> Iterator[_Message]:
        """Yield each message that begins in a frame, after reading what the frame has of it."""
        payload = slot.frame.payload
        start = 0
        while start < len(payload):
            if self._last and not self._last.is_complete:
                start = self._last.consume(payload, start)
            else:
                self._last = _Message(slot)
                self.count += 1
                start = self._last.consume(payload, start)
                yield self._last
            if self._last.is_complete or self._last.is_too_long:
                self.finish()

    def finish(self) -> None:
        if self._last and self._last.wait:
            self._last.wait.finish()


class GrpcStream(Http2Stream):
    def __init__(self, request: Http2Frame) -> None:
        super().__init__()
        target = dict(request.headers).get(b":path", b"")
        path = target.decode("latin-1")
        if _METHOD.fullmatch(path):
            self._method = path
        else:
            self._method = mask_path(path) or "?"
        _, _, method = path.rpartition("/")
        self._writes = not _READ.match(method)
        self._head = head_values(target, request.headers)
        self._stream_id = request.stream_id
        self._requests = _Messages()
        self._replies = _Messages()
        self._first_request: _Message | None = None
        self._first_request_wait: PostponedDecision | None = None
        self._first_reply: _Message | None = None
        self._client_ended = False
        self._reply_head: Slot | None = None
        self._stream_head_wait: PostponedDecision | None = None
        self._reply_waits: list[PostponedDecision] = []
        self._status = _NO_STATUS
        self._is_unary = False

    def _new_call(self, suffix: str = "") -> ParsedCall:
        signature = self._method + suffix
        return ParsedCall(
            "grpc",
            shorten(signature, "/" + signature.rpartition(".")[2]),
            writes=self._writes,
            # A rate limit must not follow messages that the server has executed.
            errors=ERRORS if suffix in ("", " open") else SERVER_ERRORS,
            stream_id=self._stream_id,
        )

    def from_client(self, slot: Slot) -> None:
        if self.opening is None:
            self.opening = slot.withhold(lambda: self._mark_first_request(slot))
        if slot.frame.kind == DATA:
            for message in self._requests.feed(slot):
                self._on_request(message)
        self._client_ended = slot.frame.ends_stream
        if self._client_ended or (self._first_request and self._first_request.is_too_long):
            self.finish_opening()

    def finish_opening(self) -> None:
        super().finish_opening()
        if self._first_request_wait:
            self._first_request_wait.finish()

    def _on_request(self, message: _Message) -> None:
        slot = message.slot
        if self._requests.count == 1:
            self._first_request = message
            # Flow control can delay even a unary request.
            if self.opening and self.opening.is_over:
                self._first_request_wait = slot.withhold(lambda: self._mark_first_request(slot))
            return
        self.finish_opening()
        self._is_unary = False
        self.cancel(slot)  # a long first message was taken for a unary request
        message.withhold(self._mark_sent)

    def _mark_first_request(self, slot: Slot) -> None:
        """Infer the kind of the method. ``slot`` is the first frame that is still withheld."""
        first, self._first_request = self._first_request, None
        is_long = first is not None and (first.is_too_long or not first.is_complete)
        has_replied = self._replies.count > 0 or self._status != _NO_STATUS
        self._is_unary = (self._client_ended or is_long) and not has_replied
        if self._is_unary:
            self.pending = self._new_call()
            self.pending.content = first.content(self._head) if first else self._head
            slot.marks.append(self.pending)
            return
        if slot.frame.kind != DATA:
            call = self._new_call(" open")
            call.content = self._head
            call.has_reply = False
            slot.marks.append(call)
        if first:
            self._mark_sent(first)

    def _mark_sent(self, message: _Message) -> None:
        call = self._new_call(" send")
        call.content = message.content(self._head)
        call.has_reply = False
        message.slot.marks.append(call)

    def from_server(self, slot: Slot) -> None:
        frame = slot.frame
        if frame.kind == DATA and self._status == _NO_STATUS:
            for message in self._replies.feed(slot):
                self._on_reply(message)
            if self._first_reply and self._first_reply.is_too_long:
                self._answer(slot)
        elif frame.kind != DATA and self._reply_head is None:
            self._on_reply_head(slot)
        if frame.ends_stream and self._status == _NO_STATUS:
            code = dict(frame.headers).get(b"grpc-status", b"")
            self._on_status(slot, _STATUS_NAMES.get(code, "UNKNOWN"))

    def _on_reply_head(self, slot: Slot) -> None:
        self._reply_head = slot
        headers = dict(slot.frame.headers)
        # Once a client has received the headers, its retry policy no longer applies.
        if self.pending:
            self._reply_waits.append(slot.withhold())
        elif self._client_ended:
            self._stream_head_wait = slot.withhold()
        if not is_grpc(headers) and b"grpc-status" not in headers:  # such as a gateway's error
            self._on_status(slot, f"HTTP {int(headers[b':status'])}")

    def _on_reply(self, message: _Message) -> None:
        if self.pending and self._first_reply is None:
            self._first_reply = message
            self._reply_waits.append(message.slot.withhold(lambda: self._answer(message.slot)))
            return
        self._answer(message.slot)
        self._is_unary = False
        message.withhold(self._mark_received)

    def _on_status(self, slot: Slot, status: str) -> None:
        self._status = status
        self._replies.finish()
        if self.pending or (self._is_unary and status == "OK"):
            self._answer(slot)
        else:
            self._mark_on_stream(self._new_server_call(" end", b""), None, slot)

    def on_server_reset(self, slot: Slot) -> None:
        if self._status == _NO_STATUS:
            self._on_status(slot, "RST_STREAM")

    def _answer(self, slot: Slot) -> None:
        """Mark the pending call before the first frame of the reply that is still withheld."""
        call, self.pending = self.pending, None
        message, self._first_reply = self._first_reply, None
        if call:
            if self._reply_head and not self._reply_head.is_forwarded:
                slot = self._reply_head
            elif message:
                slot = message.slot
            self._mark_reply(call, message, slot)
        while self._reply_waits:
            self._reply_waits.pop().finish()

    def _mark_received(self, message: _Message) -> None:
        call = self._new_server_call(" receive", message.content(b""))
        self._mark_on_stream(call, message, message.slot)

    def _mark_on_stream(self, call: ParsedCall, message: _Message | None, slot: Slot) -> None:
        """The first reply to a stream of requests is marked before its headers, if possible."""
        wait, self._stream_head_wait = self._stream_head_wait, None
        if wait and self._reply_head and not self._reply_head.is_forwarded:
            slot = self._reply_head
        self._mark_reply(call, message, slot)
        if wait:
            wait.finish()

    def _new_server_call(self, suffix: str, values: bytes | None) -> ParsedCall:
        call = self._new_call(suffix)
        call.writes = False
        call.content = None if values is None else self._head + values
        return call

    def _mark_reply(self, call: ParsedCall, message: _Message | None, slot: Slot) -> None:
        call.status = self._status
        call.outcome = _outcome(self._status, message)
        call.result = self._status.encode() + b"\n" + (message.data if message else b"")
        slot.marks.append(call)


def _outcome(status: str, message: _Message | None) -> Outcome:
    if status == "NOT_FOUND":
        return "empty"
    if status not in ("OK", _NO_STATUS):
        return "error"
    return "empty" if message is None or message.is_empty else "data"
