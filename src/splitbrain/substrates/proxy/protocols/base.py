"""What the parsers of all protocols have in common."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Literal, Protocol

from splitbrain.substrates.proxy.details import NO_DETAILS, CallDetails

Outcome = Literal["", "data", "empty", "error"]
Side = Literal["request", "reply"]

DEADLOCK = "deadlock"
SERIALIZATION_FAILURE = "serialization-failure"
READ_ONLY = "read-only"
LOST_ACK = "lost-ack"
"""The broker does not receive an acknowledgment, although its sender sees no error."""
CUT = "cut"
"""The connection ends in the middle of a reply's body."""


@dataclass(eq=False, slots=True)
class ParsedCall:
    """One request and its reply.

    Only ``content``, ``result`` and ``copy`` contain values. The proxy reports only their digests.

    Attributes:
        protocol: such as ``postgres`` or ``http``. Traffic that cannot be parsed is divided into
            exchanges of bytes, and has ``tls`` or ``bytes``.
        signature: the request without its values, such as ``POST /orders/?``.
        writes: whether the call seems to have a lasting effect. The reply may correct this guess.
        outcome: the class of the reply, or "" until it arrives.
        status: a short description of the reply, such as ``200`` or ``UPDATE 1``.
        may_write: false only if the protocol rules out that the call has a lasting effect by itself,
            as for a plain read, or a statement that awaits its commit. The reply may rule it out.
        has_reply: false for a message that the server does not answer.
        content: the request's values, which distinguish it from others of its signature. It omits
            what the protocol changes by itself, such as sequence numbers. None means that the
            values are unknown, or too long to keep.
        result: the reply's values, or a part of them.
        request_digests: stand for ``content`` once the call has been reported.
        errors: the errors that a real server could return instead, and that the proxy can inject.
            Each is an HTTP status, or one of the constants above.
        substitute: injects them by changing the request, so that no ``Responder`` is needed. It is
            called once, with bytes that begin with the whole request, and with an error or "". It
            returns the bytes to forward.
        copy: the whole request, if it can be sent again on a new connection.
        middle: the offset in the server's bytes at which ``CUT`` ends the reply.
        stream_id: the HTTP/2 stream that carries the call, or 0.
    """

    protocol: str
    signature: str
    writes: bool = True
    outcome: Outcome = ""
    status: str = ""
    may_write: bool = True
    has_reply: bool = True
    content: bytes | None = field(default=None, repr=False)
    result: bytes | None = field(default=None, repr=False)
    request_digests: tuple[str, ...] = field(default=(), repr=False)
    errors: tuple[str, ...] = field(default=(), repr=False)
    substitute: Callable[[bytes, str], bytes] | None = field(default=None, repr=False)
    copy: bytes = field(default=b"", repr=False)
    middle: int = field(default=0, repr=False)
    stream_id: int = field(default=0, repr=False)
    details: CallDetails = field(default=NO_DETAILS, repr=False)


@dataclass(frozen=True, slots=True)
class Cancellation:
    """Marks the bytes after which a call will get no reply, although its connection continues."""

    call: ParsedCall


@dataclass(frozen=True, slots=True)
class Timeout:
    """Limits how long a parser withholds bytes whose sender might be waiting for a response.

    Attributes:
        expire: must be called after ``seconds``. It returns more output for the same direction.
    """

    seconds: float
    expire: Callable[[], Sequence[Part]]


Part = bytes | ParsedCall | Cancellation | Timeout
Delivery = tuple[Side, bytes]
"""Bytes to send in the direction of requests or of replies. Empty bytes end that stream."""


class Responder(Protocol):
    """Answers held calls with errors. All bytes that have passed the marks go through ``edit``."""

    def fail(self, call: ParsedCall, side: Side, error: str) -> list[Delivery] | None:
        """Replace the request or reply at a mark with an error. Return None if it is too late."""

    def closing_notice(self) -> list[Delivery]:
        """Return what keeps the client from sending more calls before the connection is reset."""

    def discards(self, call: ParsedCall, side: Side) -> bool:
        """Return whether an earlier error keeps the bytes after this mark from being delivered."""

    def edit(self, data: bytes, side: Side) -> list[Delivery]:
        """Return what to send instead of ``data``, which is unchanged until the first error."""


class Parser(Protocol):
    """Finds the calls in the bytes of one connection. It does no I/O, and never raises.

    The methods return the bytes to forward, unchanged and in order, with a ``ParsedCall`` at each point
    where the proxy may hold or drop the rest of the stream. Each call is returned twice:

    - by ``from_client``, before the bytes without which the server does not execute it;
    - by ``from_server``, before the bytes from which the client learns its result.

    A message without a reply is returned only by ``from_client``. One that the server sends by
    itself, such as a delivery to a consumer, is returned only by ``from_server``. A call
    that is cancelled is returned in a ``Cancellation`` instead of a second time.
    """

    @property
    def responder(self) -> Responder | None:
        """What answers this connection's calls with errors, if its protocol has one."""

    def from_client(self, data: bytes) -> Sequence[Part]:
        """Take bytes from the client. Empty ``data`` ends the stream, and returns what is left."""

    def from_server(self, data: bytes) -> Sequence[Part]:
        """Take bytes from the server. Empty ``data`` ends the stream, and returns what is left."""
