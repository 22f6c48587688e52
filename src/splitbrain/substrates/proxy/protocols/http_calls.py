"""The signatures, contents and outcomes of calls, for all versions of HTTP."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.signatures import mask_path, shorten
from splitbrain.substrates.proxy.protocols.stream import PostponedDecision

Headers = Iterable[tuple[bytes, bytes]]

READS = frozenset({"GET", "HEAD", "OPTIONS"})
SERVER_ERRORS = ("500", "503", "504")
ERRORS = ("429", *SERVER_ERRORS)
RETRY_AFTER_S = 1
WAIT_S = 0.1
"""How long the start of a message is withheld, in case the rest follows immediately."""

_HEADER_BYTES_MAX = 200
_PATH = re.compile(r"(?:[A-Za-z]+://[^/?#]*)?([^?#]*)")
_INCIDENTAL_HEADER = re.compile(
    rb"""
      :.* | host | connection | keep-alive | content-length | transfer-encoding
    | (.*-)?(date|timestamp|nonce|signature|authorization|security-token)
    | (.*-)?(timeout|timeout-ms|deadline|attempts?|attempt-count|retry-count)
    | (.*-)?(request-id|correlation-id|invocation-id|trace|trace-id|trace-bin|trace-context)
    | traceparent | tracestate | baggage | b3 | x-b3-.* | x-datadog-.* | newrelic | sw8
    | amz-sdk-request | grpc-tags-bin
    """,
    re.VERBOSE,
)
"""Headers that may differ between two requests with the same meaning."""


class Body:
    """Keeps the bytes of a body or a message, unless they exceed a limit."""

    def __init__(self, limit: int) -> None:
        self.is_complete = False
        self.is_too_long = False
        self.data = bytearray()
        self._limit = limit

    def expect(self, size: int) -> None:
        """Give up if ``size`` more bytes would exceed the limit."""
        if len(self.data) + size > self._limit:
            self.is_too_long = True
            self.data.clear()

    def add(self, data: bytes) -> None:
        self.expect(len(data))
        if not self.is_too_long:
            self.data += data

    def content(self, head: bytes) -> bytes | None:
        """Return the values of the whole message, if they are known."""
        if self.is_too_long or not self.is_complete:
            return None
        return head + self.data


def new_call(method: str, target: bytes) -> ParsedCall:
    path = _PATH.match(target.decode("latin-1"))
    signature = f"{method} ?"
    if path and method != "CONNECT":
        signature = shorten(f"{method} {mask_path(path[1] or '/')}")
    return ParsedCall("http", signature, writes=method not in READS, errors=ERRORS)


def declares_idempotence(call: ParsedCall) -> bool:
    """Whether a call of HTTP or gRPC has an idempotent method, or names an idempotency key."""
    if call.protocol not in ("http", "grpc"):
        return False
    has_key = b"idempoten" in (call.content or b"").lower()
    return has_key or call.signature.startswith(("PUT ", "DELETE "))


def new_message(method: str, target: bytes, part: Body) -> ParsedCall:
    """Return the call for a part of a streamed request."""
    signature = shorten(f"{new_call(method, target).signature} send")
    return ParsedCall(
        "http", signature, has_reply=False, content=part.content(head_values(target, ()))
    )


def is_stream(headers: dict[bytes, bytes], body: Body, wait: PostponedDecision) -> bool:
    """Return whether an upload of unknown length has paused until its wait expired."""
    if b"content-length" in headers or body_may_be_late(headers):
        return False
    return wait.is_over and not body.is_too_long


def head_values(target: bytes, headers: Headers) -> bytes:
    """Return the part of a call's content that precedes the body. Header names are lowercase."""
    lines = sorted(
        name + b": " + _abbreviate(value)
        for name, value in headers
        if not _INCIDENTAL_HEADER.fullmatch(name)
    )
    return b"\n".join([target, *lines, b"", b""])


def _abbreviate(value: bytes) -> bytes:
    """Keep a long cookie from displacing the body, since some digests cover only the start."""
    if len(value) <= _HEADER_BYTES_MAX:
        return value
    return value[:_HEADER_BYTES_MAX] + b" " + hashlib.sha256(value).hexdigest().encode()


def set_reply(call: ParsedCall, method: str, status: int, body: Body) -> None:
    call.status = str(status)
    call.result = b"%d\n" % status + body.data
    if status == 404 or (status == 204 and method == "GET"):
        call.outcome = "empty"
    else:
        call.outcome = "error" if status >= 400 else "data"


def body_may_be_late(headers: dict[bytes, bytes]) -> bool:
    """Return whether the sender may wait for a response or an event before it sends the body."""
    is_event_stream = headers.get(b"content-type", b"").startswith(b"text/event-stream")
    return is_event_stream or b"expect" in headers
