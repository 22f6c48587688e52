"""The fallback for traffic that cannot be parsed."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from splitbrain.substrates.proxy.details import CallDetails
from splitbrain.substrates.proxy.protocols.base import Cancellation, ParsedCall, Part, Timeout
from splitbrain.substrates.proxy.protocols.excerpts import ByteExcerpt

PAUSE_S = 0.1
"""A longer pause separates two messages. It exceeds the 40 ms of a delayed TCP acknowledgement."""
MESSAGE_S_MAX = 1.0
"""Bytes that keep arriving for longer than this are divided, because they may be many messages."""
_CHANGE_CIPHER_SPEC = b"\x14\x03\x03\0\x01\x01"
_FINISHED_HEADS = [
    start + b"\x17\x03\x03\0" + bytes([size])
    for start in (b"", _CHANGE_CIPHER_SPEC)
    for size in (53, 69)  # with SHA-256 and with SHA-384
]
"""How a client ends a TLS 1.3 handshake: with an encrypted record of the size of Finished."""
_TICKETS_S = 0.1
"""How long the first request waits after a TLS 1.3 handshake. The server's session tickets would
otherwise be taken for its reply, or would divide it, depending on when they arrive."""
_EARLY_BYTES_MAX = 1 << 20
_OFFERS = {
    b"\x08http/1.1": "http",
    b"\x08grpc-exp": "http",
    b"\0\x05\0\x03\x02h2": "http",
    b"\x0apostgresql": "postgres",
}
"""How a ClientHello offers a protocol with ALPN."""


@dataclass(slots=True)
class _Burst:
    """The times of the first and the last bytes that are taken for one message."""

    start: float = -math.inf
    end: float = -math.inf

    def includes(self, now: float) -> bool:
        return now - self.end <= PAUSE_S and now - self.start <= MESSAGE_S_MAX


class Exchanges:
    """Divides a connection into exchanges and pushes.

    An exchange begins when the client sends after the server has, or after a pause. The server's
    next bytes answer the latest exchange, so an earlier one without a reply is cancelled. A push
    is what the server sends first, or after a pause, when no exchange is unanswered.

    Args:
        protocol: ``tls`` or ``bytes``.
        unanswered: earlier calls, which the server's next bytes are assumed to answer.
        clock: returns the time in seconds.
        inner_protocol: the protocol in which the connection began, if any.
    """

    def __init__(
        self,
        protocol: str,
        unanswered: Iterable[ParsedCall],
        clock: Callable[[], float],
        inner_protocol: str = "",
    ) -> None:
        self._protocol = protocol
        self._inner_protocol = inner_protocol
        self._clock = clock
        self._signature = "TLS" if protocol == "tls" else "bytes"
        self._earlier = list(unanswered)
        self._exchange: ParsedCall | None = None
        self._sent = ByteExcerpt()
        self._sent_bytes = 0
        self._request = _Burst()
        self._reply = _Burst()
        self._flights = 0
        self._incomplete = b""
        self._early_bytes: bytearray | None = None
        """What the client has sent while the server may still be sending session tickets."""
        if self._earlier:
            now = clock()
            self._request = _Burst(now, now)

    def from_client(self, data: bytes) -> list[Part]:
        if self._early_bytes is not None:
            self._early_bytes += data
            is_due = not data or len(self._early_bytes) > _EARLY_BYTES_MAX
            return self._end_handshake() if is_due else []
        if self._protocol == "tls" and self._flights == 1 and not self._exchange:
            return self._read_second_flight(data)
        return self._mark_request(data)

    def _read_second_flight(self, data: bytes) -> list[Part]:
        flight = self._incomplete + data
        self._incomplete = b""
        for head in _FINISHED_HEADS:
            if not (data and head.startswith(flight[: len(head)])):
                continue
            record_bytes = head[-1]
            end = len(head) + record_bytes
            if len(flight) < end:
                self._incomplete = flight
                return []
            self._flights += 1
            self._early_bytes = bytearray(flight[end:])
            return [flight[:end], Timeout(_TICKETS_S, self._end_handshake)]
        return self._mark_request(flight)

    def _end_handshake(self) -> list[Part]:
        early, self._early_bytes = self._early_bytes, None
        return self._mark_request(bytes(early or b""))

    def _mark_request(self, data: bytes) -> list[Part]:
        if not data:
            return []
        now = self._clock()
        marks = list[Part]()
        if not self._request.includes(now):
            if self._exchange:
                marks.append(Cancellation(self._exchange))
            if not self._flights and not self._inner_protocol:
                offered = (name for offer, name in _OFFERS.items() if offer in data)
                self._inner_protocol = next(offered, "")
            details = CallDetails(inner_protocol=self._inner_protocol)
            self._exchange = ParsedCall(self._protocol, self._signature, details=details)
            self._flights += 1
            marks.append(self._exchange)
            self._sent = ByteExcerpt()
            self._sent_bytes = 0
            self._request.start = now
        self._request.end = now
        if self._exchange:
            self._sent.add(data)
            self._sent_bytes += len(data)
            self._exchange.content = self._values(self._sent, self._sent_bytes)
        return [*marks, data]

    def from_server(self, data: bytes) -> list[Part]:
        if not data:
            return []
        if self._early_bytes is not None:
            return [data]
        now = self._clock()
        calls = self._earlier
        if self._exchange:
            calls.append(self._exchange)
        self._earlier = []
        self._exchange = None
        self._request = _Burst()
        if not calls and self._reply.includes(now):
            self._reply.end = now
            return [data]
        self._reply = _Burst(now, now)
        result = self._values(ByteExcerpt(data), len(data))
        if not calls:
            signature = f"{self._signature} pushed"
            calls = [
                ParsedCall(
                    self._protocol, signature, writes=False, may_write=False, content=result
                )
            ]
        for call in calls:
            if not call.outcome:
                call.outcome = "data"
            call.result = result
        return [*calls, data]

    def _values(self, excerpt: ByteExcerpt, size: int) -> bytes:
        """Equal messages differ when they are encrypted, but keep their size."""
        return b"%d" % size if self._protocol == "tls" else excerpt.value()
