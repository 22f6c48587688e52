"""The calls on one stream of an HTTP/2 connection, unless it carries gRPC."""

from __future__ import annotations

from splitbrain.substrates.proxy.protocols import http_calls
from splitbrain.substrates.proxy.protocols.base import Cancellation, ParsedCall
from splitbrain.substrates.proxy.protocols.http2_frames import DATA, HEADERS, Slot
from splitbrain.substrates.proxy.protocols.http_calls import Body
from splitbrain.substrates.proxy.protocols.stream import PostponedDecision

BODY_BYTES_MAX = 32_000
"""The longest body that is withheld. A longer one might exhaust the flow-control window."""


class Http2Stream:
    """What all streams have in common.

    Attributes:
        pending: the call that awaits its reply.
        opening: withholds the request's HEADERS until its call is marked.
        request_slot: the frame before which the first call is marked.
    """

    def __init__(self) -> None:
        self.pending: ParsedCall | None = None
        self.opening: PostponedDecision | None = None
        self.request_slot: Slot | None = None

    @property
    def is_withheld(self) -> bool:
        return self.request_slot is not None and not self.request_slot.is_forwarded

    def from_client(self, slot: Slot) -> None:
        """Handle a HEADERS or DATA frame."""
        raise NotImplementedError

    def from_server(self, slot: Slot) -> None:
        """Handle a HEADERS or DATA frame."""
        raise NotImplementedError

    def finish_opening(self) -> None:
        if self.opening:
            self.opening.finish()

    def cancel(self, slot: Slot) -> None:
        """Stop expecting a reply."""
        if self.pending:
            slot.marks.append(Cancellation(self.pending))
            self.pending = None

    def on_server_reset(self, slot: Slot) -> None:
        if call := self.pending:
            call.outcome = "error"
            call.status = "RST_STREAM"
            call.result = slot.frame.payload
            slot.marks.append(call)
            self.pending = None


class PlainStream(Http2Stream):
    """One request and its final response, as in HTTP/1."""

    def __init__(self, method: str) -> None:
        super().__init__()
        self._method = method
        self._request = Body(BODY_BYTES_MAX)
        self._response = Body(BODY_BYTES_MAX)
        self._responding: PostponedDecision | None = None
        self._headers: dict[bytes, bytes] = {}

    def from_client(self, slot: Slot) -> None:
        if self.opening is None:
            self._headers = dict(slot.frame.headers)
            self.opening = slot.withhold(lambda: self._mark_request(slot))
        elif http_calls.is_stream(self._headers, self._request, self.opening):
            self._mark_streamed(slot)
        _collect(slot, self._request, self.opening)

    def _mark_streamed(self, slot: Slot) -> None:
        if slot.frame.kind == DATA and slot.frame.payload:
            part = Body(BODY_BYTES_MAX)
            part.add(slot.frame.payload)
            part.is_complete = True
            call = http_calls.new_message(self._method, self._headers.get(b":path", b""), part)
            call.stream_id = slot.frame.stream_id
            slot.marks.append(call)

    def _mark_request(self, slot: Slot) -> None:
        target = self._headers.get(b":path", b"")
        call = http_calls.new_call(self._method, target)
        call.content = self._request.content(http_calls.head_values(target, slot.frame.headers))
        call.stream_id = slot.frame.stream_id
        slot.marks.append(call)
        self.pending = call

    def from_server(self, slot: Slot) -> None:
        if self._responding is None:
            status = int(dict(slot.frame.headers)[b":status"])
            if status < 200:
                return
            self._responding = slot.withhold(lambda: self._mark_response(slot, status))
        _collect(slot, self._response, self._responding)

    def _mark_response(self, slot: Slot, status: int) -> None:
        if self.pending:
            http_calls.set_reply(self.pending, self._method, status, self._response)
            slot.marks.append(self.pending)
            self.pending = None

    def on_server_reset(self, slot: Slot) -> None:
        if self._responding:
            self._responding.finish()
        super().on_server_reset(slot)


def _collect(slot: Slot, body: Body, wait: PostponedDecision) -> None:
    """Add a frame to a body, and finish the wait if the body is complete, long or may be late."""
    if wait.is_over:
        return
    frame = slot.frame
    if frame.kind == DATA:
        body.add(frame.payload)
    body.is_complete = frame.ends_stream
    may_be_late = frame.kind == HEADERS and http_calls.body_may_be_late(dict(frame.headers))
    if body.is_complete or body.is_too_long or may_be_late:
        wait.finish()
