"""HTTP/1.x. A call is a request and its final response.

h11 parses the heads. A message is withheld until it is complete, so that its call has a content. If
its body is long or late, the call is marked without it, and the rest of the body is only counted.
An upload that pauses is taken for a stream, and each of its later chunks is a call without a reply.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial

import h11

from splitbrain.substrates.proxy.protocols import http2, http_calls
from splitbrain.substrates.proxy.protocols.base import CUT, ParsedCall, Responder
from splitbrain.substrates.proxy.protocols.http_calls import READS, WAIT_S, Body
from splitbrain.substrates.proxy.protocols.http_errors import HttpResponder
from splitbrain.substrates.proxy.protocols.stream import (
    HELD_BYTES_MAX,
    TEXT_BYTES_MAX,
    ByteStream,
    PostponedDecision,
    Reading,
    Unreadable,
)

METHODS = READS | {
    *("POST", "PUT", "PATCH", "DELETE", "CONNECT", "TRACE", "QUERY", "PURGE", "SEARCH"),
    *("PROPFIND", "PROPPATCH", "MKCOL", "COPY", "MOVE", "LOCK", "UNLOCK", "REPORT"),
}
_BODY_BYTES_MAX = 1 << 16
_ANNOUNCED_WAIT_S = 0.5
"""How long a request waits for a short body of known length, which is unlikely to be a stream."""
_FRAMING_HEADERS = (b"connection", b"content-length", b"transfer-encoding", b"upgrade")
_REQUEST_LINE = re.compile(rb"[A-Z-]{1,24} \S+ HTTP/1\.[01]\r?\n")
# h11 accepts a response only after a request, and status 101 only after an offer to upgrade.
_ANY_REQUEST = h11.Request(method="GET", target="/", headers=[("Host", "-"), ("Upgrade", "-")])


def is_request_line(line: bytes) -> bool:
    return bool(_REQUEST_LINE.fullmatch(line))


class Http:
    def __init__(self) -> None:
        self._pending: deque[tuple[str, ParsedCall]] = deque()
        self._last_reply_end: int | None = 0  # None while a response is being read
        self._responder = HttpResponder(self._reply_position)
        self._upgraded: http2.Http2 | None = None

    @property
    def responder(self) -> Responder:
        if self._upgraded and not self._responder.has_failed:
            return self._upgraded.responder
        return self._responder

    def unanswered(self) -> Iterable[ParsedCall]:
        if self._upgraded:
            return self._upgraded.unanswered()
        return (call for _, call in self._pending)

    def requests(self, client: ByteStream) -> Reading[None]:
        while True:
            client.release()
            first = yield from client.peek(1)
            if self._upgraded:
                yield from self._upgraded.requests(client)
            elif first in b"\r\n":
                yield from client.skip(1)
            else:
                yield from self._read_request(client)

    def _read_request(self, client: ByteStream) -> Reading[None]:
        client.hold(HELD_BYTES_MAX)
        if not is_request_line((yield from client.peek_line())):
            raise Unreadable
        request = yield from _read_head(client, h11.Connection(h11.SERVER))
        if not isinstance(request, h11.Request):
            raise Unreadable
        headers = dict(request.headers)
        body = Body(_BODY_BYTES_MAX)
        seconds = WAIT_S if b"transfer-encoding" in headers else _ANNOUNCED_WAIT_S
        wait = client.wait(seconds, partial(self._mark_request, client, request, body))
        is_stream = False

        def read_chunk(size: int) -> Reading[None]:
            nonlocal is_stream
            is_stream = is_stream or http_calls.is_stream(headers, body, wait)
            if is_stream:
                return _read_streamed_chunk(client, request, size)
            return _read_part(client, size, body, wait)

        yield from _read_body(client, headers, body, wait, read_chunk)
        wait.finish()

    def _mark_request(self, client: ByteStream, request: h11.Request, body: Body) -> None:
        method = request.method.decode()
        call = http_calls.new_call(method, request.target)
        call.content = body.content(http_calls.head_values(request.target, request.headers))
        if call.writes and call.content is not None:
            call.copy = _copy_of(request, body)
        self._pending.append((method, call))
        client.mark(call)
        client.release()

    def replies(self, server: ByteStream) -> Reading[None]:
        while True:
            server.release()
            self._last_reply_end = server.position
            yield from server.peek(1)
            self._last_reply_end = None
            server.hold(HELD_BYTES_MAX)
            if (yield from server.peek(5)) != b"HTTP/":
                raise Unreadable
            connection = h11.Connection(h11.CLIENT)
            connection.send(_ANY_REQUEST)
            response = yield from _read_head(server, connection)
            if not isinstance(response, h11.Response | h11.InformationalResponse):
                raise Unreadable
            status = response.status_code
            headers = dict(response.headers)
            if status == 101 and headers.get(b"upgrade") == b"h2c" and len(self._pending) == 1:
                self._upgraded = http2.Http2.upgrade(*self._pending.pop())
                server.release()
                yield from self._upgraded.replies(server)
            elif status >= 200 or status == 101:
                yield from self._read_response(server, status, headers)

    def _read_response(
        self, server: ByteStream, status: int, headers: dict[bytes, bytes]
    ) -> Reading[None]:
        # No call is pending if, for example, an idle connection gets status 408.
        method, call = self._pending.popleft() if self._pending else ("", None)
        body = Body(_BODY_BYTES_MAX)
        has_body = method != "HEAD" and status not in (204, 304)
        body_start = server.position

        def mark() -> None:
            if call:
                # A client can notice the cut only if the head delimits the body.
                size = int(headers.get(b"content-length", 0))
                if b"transfer-encoding" in headers and (body.data or not body.is_complete):
                    size = max(1, server.position - body_start)
                if has_body and size:
                    call.errors = (*call.errors, CUT)
                    call.middle = body_start + size // 2
                http_calls.set_reply(call, method, status, body)
                server.mark(call)
            server.release()

        wait = server.wait(WAIT_S, mark)
        if status == 101 or (method == "CONNECT" and status < 300):
            raise Unreadable
        if has_body:
            read_chunk = partial(_read_part, server, body=body, wait=wait)
            yield from _read_body(server, headers, body, wait, read_chunk)
            if not headers.keys() & {b"content-length", b"transfer-encoding"}:
                yield from _read_until_closed(server, body, wait)
        wait.finish()

    def _reply_position(self, call: ParsedCall) -> int | None:
        """Return where the response to a call would begin, once all earlier ones are complete."""
        if self._pending and self._pending[0][1] is call:
            return self._last_reply_end
        return None


def _copy_of(request: h11.Request, body: Body) -> bytes:
    """Return a complete request as the only one of a connection."""
    lines = [b"%b %b HTTP/%b" % (request.method, request.target, request.http_version)]
    for name, value in request.headers.raw_items():
        if name.lower() not in _FRAMING_HEADERS:
            lines.append(b"%b: %b" % (name, value))
    lines += [
        b"Content-Length: %d" % len(body.data),
        b"Connection: close",
        b"",
        bytes(body.data),
    ]
    return b"\r\n".join(lines)


def _read_head(stream: ByteStream, connection: h11.Connection) -> Reading[object]:
    head = bytearray()
    while line := (yield from stream.line()):
        head += line + b"\r\n"
        if len(head) > TEXT_BYTES_MAX:
            raise Unreadable
    connection.receive_data(bytes(head) + b"\r\n")
    return connection.next_event()


def _read_body(
    stream: ByteStream,
    headers: dict[bytes, bytes],
    body: Body,
    wait: PostponedDecision,
    read_chunk: Callable[[int], Reading[None]],
) -> Reading[None]:
    """Read as much as the head delimits. Finish the wait early if the body is long or may be late."""
    if http_calls.body_may_be_late(headers):
        wait.finish()
    if b"transfer-encoding" in headers:  # h11 rejects all encodings but chunked
        while size := (yield from _read_chunk_size(stream)):
            yield from read_chunk(size)
            if (yield from stream.line()):
                raise Unreadable
        while (yield from stream.line()):  # trailers
            pass
    else:
        yield from _read_part(stream, int(headers.get(b"content-length", 0)), body, wait)
    body.is_complete = True


def _read_chunk_size(stream: ByteStream) -> Reading[int]:
    line = yield from stream.line()
    digits, _, _extensions = line.partition(b";")
    size = int(digits, 16)
    if size < 0:
        raise Unreadable
    return size


def _read_streamed_chunk(client: ByteStream, request: h11.Request, size: int) -> Reading[None]:
    chunk = Body(_BODY_BYTES_MAX)

    def mark() -> None:
        client.mark(http_calls.new_message(request.method.decode(), request.target, chunk))
        client.release()

    yield from client.peek(1)
    client.release()
    client.hold(HELD_BYTES_MAX)
    wait = client.wait(WAIT_S, mark)
    yield from _read_part(client, size, chunk, wait)
    chunk.is_complete = True
    wait.finish()


def _read_until_closed(
    stream: ByteStream, body: Body, wait: PostponedDecision
) -> Reading[None]:
    while not wait.is_over:
        yield from stream.peek(1)
        yield from _read_part(stream, len(stream.available(_BODY_BYTES_MAX)), body, wait)
    yield from stream.skip(1 << 62)  # everything that follows


def _read_part(
    stream: ByteStream, size: int, body: Body, wait: PostponedDecision
) -> Reading[None]:
    body.expect(size)
    if body.is_too_long:
        wait.finish()
    if wait.is_over:
        yield from stream.skip(size)
    else:
        body.add((yield from stream.read(size, keep=size)))
