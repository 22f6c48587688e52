"""HTTP/1.x. A call is a request and its final response.

h11 parses the heads. Bodies are only counted, so that they are never copied or delayed.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable

import h11

from splitbrain.substrates.proxy.protocols.base import Call
from splitbrain.substrates.proxy.protocols.shapes import mask_path, shorten
from splitbrain.substrates.proxy.protocols.stream import (
    TEXT_BYTES_MAX,
    Reading,
    Stream,
    Unreadable,
)

_READS = frozenset({"GET", "HEAD", "OPTIONS"})
METHODS = _READS | {
    *("POST", "PUT", "PATCH", "DELETE", "CONNECT", "TRACE", "QUERY", "PURGE", "SEARCH"),
    *("PROPFIND", "PROPPATCH", "MKCOL", "COPY", "MOVE", "LOCK", "UNLOCK", "REPORT"),
}
_REQUEST_LINE = re.compile(rb"[A-Z-]{1,24} \S+ HTTP/1\.[01]\r?\n")
_PATH = re.compile(r"(?:[A-Za-z]+://[^/?#]*)?([^?#]*)")
# h11 accepts a response only after a request, and status 101 only after an offer to upgrade.
_ANY_REQUEST = h11.Request(method="GET", target="/", headers=[("Host", "-"), ("Upgrade", "-")])


def is_request_line(line: bytes) -> bool:
    return bool(_REQUEST_LINE.fullmatch(line))


class Http:
    def __init__(self) -> None:
        self._pending: deque[tuple[str, Call]] = deque()

    def unanswered(self) -> Iterable[Call]:
        return (call for _, call in self._pending)

    def requests(self, client: Stream) -> Reading[None]:
        while True:
            client.release()
            if (yield from client.peek(1)) in b"\r\n":
                yield from client.skip(1)
                continue
            if not is_request_line((yield from client.peek_line())):
                raise Unreadable
            request = yield from _read_head(client, h11.Connection(h11.SERVER))
            if not isinstance(request, h11.Request):
                raise Unreadable
            method = request.method.decode()
            call = Call("http", _shape(method, request.target.decode()), method not in _READS)
            self._pending.append((method, call))
            client.mark(call)
            yield from _skip_body(client, request)

    def replies(self, server: Stream) -> Reading[None]:
        while True:
            server.release()
            if (yield from server.peek(5)) != b"HTTP/":
                raise Unreadable
            server.hold(TEXT_BYTES_MAX)
            connection = h11.Connection(h11.CLIENT)
            connection.send(_ANY_REQUEST)
            response = yield from _read_head(server, connection)
            if not isinstance(response, h11.Response | h11.InformationalResponse):
                raise Unreadable
            status = response.status_code
            if status < 200 and status != 101:
                continue
            method = self._answer(server, status)
            server.release()
            if status == 101 or (method == "CONNECT" and status < 300):
                raise Unreadable
            if method == "HEAD" or status in (204, 304):
                continue
            if not (yield from _skip_body(server, response)):
                yield from server.skip(1 << 62)  # the body ends with the connection

    def _answer(self, server: Stream, status: int) -> str:
        """Mark the oldest call, and return its method."""
        if not self._pending:  # such as status 408 on an idle connection
            return ""
        method, call = self._pending.popleft()
        call.status = str(status)
        if status == 404 or (status == 204 and method == "GET"):
            call.outcome = "empty"
        else:
            call.outcome = "error" if status >= 400 else "data"
        server.mark(call)
        return method


def _shape(method: str, target: str) -> str:
    path = _PATH.match(target)
    if method == "CONNECT" or not path:
        return f"{method} ?"
    return shorten(f"{method} {mask_path(path[1] or '/')}")


def _read_head(stream: Stream, connection: h11.Connection) -> Reading[object]:
    head = bytearray()
    while line := (yield from stream.line()):
        head += line + b"\r\n"
        if len(head) > TEXT_BYTES_MAX:
            raise Unreadable
    connection.receive_data(bytes(head) + b"\r\n")
    return connection.next_event()


def _skip_body(
    stream: Stream, head: h11.Request | h11.Response | h11.InformationalResponse
) -> Reading[bool]:
    """Skip a message's body. Return False if the head does not delimit one."""
    headers = dict(head.headers)
    if b"transfer-encoding" in headers:  # h11 rejects all encodings but chunked
        while size := int((yield from stream.line()).partition(b";")[0], 16):
            if size < 0:
                raise Unreadable
            yield from stream.skip(size)
            if (yield from stream.line()):
                raise Unreadable
        while (yield from stream.line()):  # trailers
            pass
        return True
    yield from stream.skip(int(headers.get(b"content-length", 0)))
    return b"content-length" in headers
