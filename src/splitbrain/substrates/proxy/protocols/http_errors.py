"""Answers an HTTP/1 call with an error status, as a gateway would, or cuts its reply short."""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus

from splitbrain.substrates.proxy.protocols.base import CUT, Delivery, ParsedCall, Side
from splitbrain.substrates.proxy.protocols.http_calls import RETRY_AFTER_S


def _response(status: str) -> bytes:
    head = f"HTTP/1.1 {status} {HTTPStatus(int(status)).phrase}\r\n"
    if status == "429":
        head += f"Retry-After: {RETRY_AFTER_S}\r\n"
    return f"{head}Content-Length: 0\r\nConnection: close\r\n\r\n".encode()


class HttpResponder:
    """A ``Responder`` that sends the error after all earlier responses, and ends the connection.

    The client's remaining bytes are read and discarded, so that it can finish a long upload.

    Args:
        reply_position: returns the offset in the server's bytes at which the response to a call
            would begin, or None while earlier responses are incomplete.
    """

    def __init__(self, reply_position: Callable[[ParsedCall], int | None]) -> None:
        self._reply_position = reply_position
        self._reply_bytes = 0
        self._status = ""
        self._failed: ParsedCall | None = None
        self._has_responded = False
        self._end: int | None = None

    @property
    def has_failed(self) -> bool:
        return self._failed is not None

    def fail(self, call: ParsedCall, side: Side, error: str) -> list[Delivery] | None:
        self._failed = call
        self._status = error
        if error == CUT:
            self._end = call.middle
            return []
        if side == "reply":
            return self._respond()
        if call.outcome:  # the server has responded without having received the request
            return None
        return self._respond_if_due()

    def closing_notice(self) -> list[Delivery]:
        return []

    def discards(self, call: ParsedCall, side: Side) -> bool:
        return self._is_closed(side)

    def edit(self, data: bytes, side: Side) -> list[Delivery]:
        if self._is_closed(side):
            return []
        if side == "request":
            return [(side, data)]
        start, self._reply_bytes = self._reply_bytes, self._reply_bytes + len(data)
        if self._end is not None and self._reply_bytes >= self._end:
            self._has_responded = True
            return [(side, data[: self._end - start]), ("reply", b""), ("request", b"")]
        return [(side, data), *self._respond_if_due()]

    def _is_closed(self, side: Side) -> bool:
        return self.has_failed if side == "request" else self._has_responded

    def _respond_if_due(self) -> list[Delivery]:
        if self._failed and self._reply_position(self._failed) == self._reply_bytes:
            return self._respond()
        return []

    def _respond(self) -> list[Delivery]:
        if self._has_responded:
            return []
        self._has_responded = True
        return [("reply", _response(self._status)), ("reply", b""), ("request", b"")]
