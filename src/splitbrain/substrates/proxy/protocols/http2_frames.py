"""Reads and writes HTTP/2 frames (RFC 9113), and withholds them while a call is incomplete."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

import hpack

from splitbrain.substrates.proxy.protocols.base import Cancellation, ParsedCall
from splitbrain.substrates.proxy.protocols.http_calls import WAIT_S, Headers
from splitbrain.substrates.proxy.protocols.stream import (
    HELD_BYTES_MAX,
    ByteStream,
    PostponedDecision,
    Reading,
    Unreadable,
)

DATA: Final = 0
HEADERS: Final = 1
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

HEAD_BYTES: Final = 9
_END_STREAM, _END_HEADERS, _PADDED, _PRIORITY = 0x1, 0x4, 0x8, 0x20
_PRIORITY_BYTES = 5
_SETTING_BYTES = 6
_PAYLOAD_BYTES_MAX = 1 << 14
"""The longest payload that every peer accepts."""


class Http2Frame(bytes):
    """The bytes of a whole frame. A HEADERS frame includes its CONTINUATION frames.

    Attributes:
        headers: the decoded fields of a HEADERS frame.
    """

    headers: Sequence[tuple[bytes, bytes]] = ()

    @property
    def length(self) -> int:
        return int.from_bytes(self[:3])

    @property
    def kind(self) -> int:
        return self[3]

    @property
    def flags(self) -> int:
        return self[4]

    @property
    def stream_id(self) -> int:
        return int.from_bytes(self[5:HEAD_BYTES]) & 0x7FFF_FFFF

    @property
    def ends_stream(self) -> bool:
        return self.kind in (DATA, HEADERS) and bool(self.flags & _END_STREAM)

    @property
    def payload(self) -> bytes:
        """The first frame's payload, without padding and priority."""
        start = HEAD_BYTES
        end = HEAD_BYTES + self.length
        if self.kind in (DATA, HEADERS) and self.flags & _PADDED:
            padding_bytes = self[start]
            start += 1
            end = max(0, end - padding_bytes)
        if self.kind == HEADERS and self.flags & _PRIORITY:
            start += _PRIORITY_BYTES
        return self[start:end]


def is_settings(head: bytes) -> bool:
    """Return whether nine bytes begin the SETTINGS frame with which a server starts."""
    frame = Http2Frame(head)
    is_initial = head[3:] == bytes([SETTINGS, 0, 0, 0, 0, 0])  # no flags, and stream 0
    return is_initial and frame.length % _SETTING_BYTES == 0


def encode_frame(kind: int, stream_id: int, payload: bytes, flags: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream_id.to_bytes(4) + payload


def encode_headers(stream_id: int, headers: Headers, *, ends_stream: bool) -> bytes:
    """Encode headers so that they are valid in any state of the receiver's HPACK table.

    The block empties that table, so all later blocks must also be encoded in this way.
    """
    encoder = hpack.Encoder()
    encoder.header_table_size = 0
    block = encoder.encode([(name, value, True) for name, value in headers], huffman=False)
    frames = []
    kind = HEADERS
    flags = _END_STREAM if ends_stream else 0
    for start in range(0, len(block), _PAYLOAD_BYTES_MAX):
        end = start + _PAYLOAD_BYTES_MAX
        if end >= len(block):
            flags |= _END_HEADERS
        frames.append(encode_frame(kind, stream_id, block[start:end], flags))
        kind = CONTINUATION
        flags = 0
    return b"".join(frames)


class FrameReader:
    """Reads the frames of one direction, and follows the state of its HPACK table."""

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream
        self._decoder = hpack.Decoder(max_header_list_size=HELD_BYTES_MAX)
        self._decoder.max_allowed_table_size = 1 << 32  # the receiver enforces its own limit

    def peek(self) -> Reading[Http2Frame]:
        """Withhold the next frame until it is complete, and return it without consuming it."""
        self._stream.release()
        self._stream.hold(1 << 25)  # more than the longest frame
        frame = yield from self._peek_at(0)
        if frame.kind in (PUSH_PROMISE, CONTINUATION):
            raise Unreadable
        if frame.kind != HEADERS:
            return frame
        last = frame
        size = len(frame)
        block = bytearray(frame.payload)
        while not last.flags & _END_HEADERS:
            last = yield from self._peek_at(size)
            size += len(last)
            block += last.payload
            if last.kind != CONTINUATION or size > HELD_BYTES_MAX:
                raise Unreadable
        frame = Http2Frame(self._stream.available(size))
        frame.headers = list(self._decoder.decode(bytes(block), raw=True))
        return frame

    def _peek_at(self, offset: int) -> Reading[Http2Frame]:
        length = int.from_bytes((yield from self._stream.peek(3, offset)))
        return Http2Frame((yield from self._stream.peek(HEAD_BYTES + length, offset)))


class Slot:
    """A frame that has been read, and the marks that precede it.

    Attributes:
        waits: the frame is withheld until all of these are over.
    """

    def __init__(self, frame: Http2Frame, outbox: Outbox) -> None:
        self.frame = frame
        self.marks: list[ParsedCall | Cancellation] = []
        self.waits: list[PostponedDecision] = []
        self.is_forwarded = False
        self._outbox = outbox

    def withhold(self, on_finish: Callable[[], None] = lambda: None) -> PostponedDecision:
        """Withhold this frame and all later ones. ``on_finish`` can still add marks to them."""
        wait = self._outbox.wait(on_finish)
        self.waits.append(wait)
        return wait


class Outbox:
    """Forwards the frames of one direction in order, up to the first one that is withheld."""

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream
        self._slots: deque[Slot] = deque()
        self._bytes = 0
        self._is_busy = False

    def add(self, frame: Http2Frame, handle: Callable[[Slot], None]) -> None:
        """Consume a frame, and let ``handle`` mark or withhold it."""
        self._stream.take(len(frame))
        slot = Slot(frame, self)
        self._slots.append(slot)
        self._bytes += len(frame)
        self._run(lambda: handle(slot))
        while self._bytes > HELD_BYTES_MAX:
            self._slots[0].waits[-1].finish()

    def wait(self, on_finish: Callable[[], None]) -> PostponedDecision:
        return self._stream.wait(WAIT_S, lambda: self._run(on_finish))

    def _run(self, action: Callable[[], None]) -> None:
        """Forward what an action releases, but only after it has added all of its marks."""
        was_busy, self._is_busy = self._is_busy, True
        try:
            action()
        finally:
            self._is_busy = was_busy
            if not was_busy:
                self._forward()

    def _forward(self) -> None:
        while self._slots:
            slot = self._slots[0]
            while slot.waits and slot.waits[-1].is_over:
                slot.waits.pop()
            if slot.waits:
                return
            self._slots.popleft()
            self._bytes -= len(slot.frame)
            slot.is_forwarded = True
            self._stream.emit([*slot.marks, slot.frame])
