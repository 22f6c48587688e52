"""Detects a connection's protocol from its first bytes."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence

from splitbrain.substrates.proxy.knowledge import NO_CATALOG, SqlCatalog
from splitbrain.substrates.proxy.protocols import (
    amqp,
    http,
    http2,
    http2_frames,
    mongodb,
    mongodb_messages,
    mysql,
    postgres,
    redis,
)
from splitbrain.substrates.proxy.protocols.base import Part, Responder
from splitbrain.substrates.proxy.protocols.exchanges import Exchanges
from splitbrain.substrates.proxy.protocols.stream import (
    TEXT_BYTES_MAX,
    ByteStream,
    Conversation,
    Reading,
    Unreadable,
)

_WORD = re.compile(rb"[A-Za-z-]{0,24}")
_STARTS_TLS: dict[type, str] = {postgres.Postgres: "postgres", mysql.MySQL: "mysql"}
"""The protocols that begin in plain text, and then switch to TLS."""


class ConnectionParser:
    """A ``Parser`` for any connection. It falls back to exchanges at bytes that it cannot parse.

    Args:
        catalog: which SQL views and functions may write.
    """

    def __init__(
        self,
        clock: Callable[[], float] = time.monotonic,
        *,
        catalog: SqlCatalog = NO_CATALOG,
    ) -> None:
        self._clock = clock
        self._catalog = catalog
        self._client = ByteStream()
        self._server = ByteStream()
        self._conversation: Conversation | None = None
        self._exchanges: Exchanges | None = None
        self._client_started = False
        self._requests = self._read_requests()
        self._replies = self._read_replies()

    @property
    def responder(self) -> Responder | None:
        if isinstance(self._conversation, http.Http | http2.Http2):
            return self._conversation.responder
        return None

    def from_client(self, data: bytes) -> Sequence[Part]:
        self._client_started = True
        output, rest = self._parse(self._client, self._requests, data)
        return [*output, *self._exchanges.from_client(rest)] if self._exchanges else output

    def from_server(self, data: bytes) -> Sequence[Part]:
        output, rest = self._parse(self._server, self._replies, data)
        return [*output, *self._exchanges.from_server(rest)] if self._exchanges else output

    def _parse(
        self, stream: ByteStream, reader: Reading[None], data: bytes
    ) -> tuple[list[Part], bytes]:
        """Return the parser's output, and the bytes that are left for the exchanges."""
        if self._exchanges:
            output, rest = stream.abandon()
            return output, rest + data
        if not data:
            stream.finish_waits()
            stream.release()
            return stream.drain(), b""
        stream.feed(data)
        try:
            next(reader)
        except Exception as error:  # noqa: BLE001 - malformed traffic must still be forwarded
            protocol = error.protocol if isinstance(error, Unreadable) else "bytes"
            stream.finish_waits()
            unanswered = self._conversation.unanswered() if self._conversation else ()
            inner_protocol = _STARTS_TLS.get(type(self._conversation), "")
            self._exchanges = Exchanges(protocol, unanswered, self._clock, inner_protocol)
            return stream.abandon()
        return stream.drain(), b""

    def _adopt(self, conversation: Conversation) -> None:
        if self._conversation is None:
            self._conversation = conversation

    def _read_requests(self) -> Reading[None]:
        if not self._conversation:
            detected = yield from _detect(self._client, self._catalog)
            self._adopt(detected)
        assert self._conversation is not None
        yield from self._conversation.requests(self._client)

    def _read_replies(self) -> Reading[None]:
        if not self._conversation and (yield from _begins_with_settings(self._server)):
            self._adopt(http2.Http2())
        if not self._conversation:
            start = yield from self._server.peek(1 if self._client_started else 5)
            if self._client_started or not mysql.is_greeting(start):
                raise Unreadable
            self._conversation = mysql.MySQL(self._catalog)
        yield from self._conversation.replies(self._server)


def _begins_with_settings(server: ByteStream) -> Reading[bool]:
    """An HTTP/2 server need not wait for the client's preface."""
    if (yield from server.peek(1)) != b"\0":
        return False
    return http2_frames.is_settings((yield from server.peek(http2_frames.HEAD_BYTES)))


def _detect(client: ByteStream, catalog: SqlCatalog) -> Reading[Conversation]:
    """Choose among the protocols in which the client sends first."""
    first = yield from client.peek(1)
    if mongodb_messages.begins_with_request(client):
        return mongodb.MongoDB()
    if first == b"\x16" and (yield from client.peek(2)) == b"\x16\x03":
        raise Unreadable("tls")
    if first == b"\0" and postgres.is_startup((yield from client.peek(8))):
        return postgres.Postgres(catalog)
    if first == b"*" and (yield from client.peek(2))[1:].isdigit():
        return redis.Redis()
    start = first
    while _WORD.fullmatch(start):  # up to the first byte after a word
        start = yield from client.peek(len(start) + 1)
    word = start[:-1].decode()
    if word == "AMQP" and (yield from client.peek(8)) in amqp.PROTOCOL_HEADERS:
        return amqp.Amqp()
    if start == b"PRI ":
        return http2.Http2()
    if start[-1:].isspace() and (word in http.METHODS or redis.is_command(word)):
        client.hold(TEXT_BYTES_MAX)  # some servers execute a truncated request line
        if http.is_request_line((yield from client.peek_line())):
            return http.Http()
        if redis.is_command(word):
            return redis.Redis()
    raise Unreadable
