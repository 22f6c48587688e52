"""A relay that passes real connections through the parser, and checks the parser's contract."""

from __future__ import annotations

import contextlib
import random
import select
import socket
import socketserver
import struct
import threading
import time
from collections.abc import Iterable, Iterator

from splitbrain.substrates.proxy.protocols.base import Cancellation, ParsedCall, Timeout
from splitbrain.substrates.proxy.protocols.detection import ConnectionParser

CLIENT, SERVER = 0, 1
Transcript = list[tuple[int, bytes | None]]
"""The bytes that each side sent. None is a pause, in which that side's timeouts expire."""
SECRET = "hunter"
"""Tests use this word in values and credentials, so it must not appear in any call."""


class TimedParser:
    """A parser whose timeouts expire when it is given None instead of bytes."""

    def __init__(self) -> None:
        self._parser = ConnectionParser(clock=lambda: 0.0)  # exchanges see no pauses
        self._timeouts: tuple[list[Timeout], list[Timeout]] = ([], [])
        self._deadlines = [0.0, 0.0]

    def is_due(self, side: int) -> bool:
        return bool(self._timeouts[side]) and time.monotonic() > self._deadlines[side]

    def feed(self, side: int, data: bytes | None) -> list[bytes | ParsedCall | Cancellation]:
        timeouts = self._timeouts[side]
        if data is None:
            parts = [part for timeout in timeouts for part in timeout.expire()]
            timeouts.clear()
        else:
            parts = (self._parser.from_client, self._parser.from_server)[side](data)
        for part in parts:
            if isinstance(part, Timeout):
                timeouts.append(part)
                self._deadlines[side] = time.monotonic() + part.seconds
        return [part for part in parts if not isinstance(part, Timeout)]


def parse(transcript: Iterable[tuple[int, bytes | None]]) -> list[ParsedCall]:
    """Return a transcript's calls, after checking all that must hold for any input."""
    parser = TimedParser()
    sent, forwarded = (bytearray(), bytearray()), (bytearray(), bytearray())
    signatures: dict[ParsedCall, str] = {}
    answered: set[ParsedCall] = set()
    for side, data in [*transcript, (CLIENT, b""), (SERVER, b"")]:
        sent[side].extend(data or b"")
        output = parser.feed(side, data)
        assert not output or isinstance(output[-1], bytes), "a mark must precede some bytes"
        for item in output:
            if isinstance(item, bytes):
                forwarded[side].extend(item)
            elif isinstance(item, Cancellation):
                assert item.call not in answered
                answered.add(item.call)
            elif side == CLIENT:
                assert item not in signatures
                signatures[item] = item.signature
            else:
                assert item not in answered
                assert item.outcome
                assert item.has_reply
                assert item.signature == signatures.setdefault(item, item.signature)
                answered.add(item)
        assert len(sent[side]) - len(forwarded[side]) <= 1 << 22
    assert forwarded == sent
    for call in signatures:
        assert 0 < len(call.signature) <= 100
        assert (call.signature + call.status).isprintable()
    return list(signatures)


def split(transcript: Transcript, rng: random.Random) -> Iterator[tuple[int, bytes | None]]:
    """Divide the bytes at random. MongoDB is recognized only if its first header is whole."""
    for index, (side, data) in enumerate(transcript):
        if data is None:
            yield side, None
            continue
        start = 0
        if index == 0 and data[12:16] in (b"\xd4\7\0\0", b"\xdd\7\0\0"):
            start = 16
            yield side, data[:start]
        while start < len(data):
            size = rng.choice((1, 1, 2, 5, 30)) * (1 + len(data) // 500)
            yield side, data[start : start + size]
            start += size


def summary(calls: Iterable[ParsedCall]) -> list[str]:
    return [f"{call.signature} -> {call.outcome}{', writes' * call.writes}" for call in calls]


class Wiretap(socketserver.ThreadingTCPServer):
    """Forwards connections to a local port.

    Attributes:
        reset_at: a side and the start of a signature. The first such mark resets its connection.
    """

    def __init__(self, target: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = self.server_address[1]
        self.calls: list[ParsedCall] = []
        self.cancelled: list[ParsedCall] = []
        self.reset_at: tuple[int, str] | None = None
        self._target = target
        self._connections: list[tuple[Transcript, list[ParsedCall]]] = []
        self._errors: list[Exception] = []
        self._closing = False

    def take(self) -> list[str]:
        """Summarize and forget the calls so far."""
        calls, self.calls = self.calls, []
        return summary(calls)

    def finish_request(self, request, client_address) -> None:
        with socket.create_connection(("127.0.0.1", self._target)) as server:
            try:
                self._relay((request, server))
            except ConnectionError:
                pass
            except Exception as error:  # noqa: BLE001 - check() reports it
                self._errors.append(error)

    def _relay(self, sockets: tuple[socket.socket, socket.socket]) -> None:
        parser, transcript, calls = TimedParser(), [], []
        for end in sockets:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while not self._closing:
            readable = select.select(sockets, [], [], 0.05)[0]
            for side, source in enumerate(sockets):
                if source not in readable and not parser.is_due(side):
                    continue
                data = source.recv(1 << 18) if source in readable else None
                transcript.append((side, data))
                for item in parser.feed(side, data):
                    if isinstance(item, bytes):
                        sockets[1 - side].sendall(item)
                    elif isinstance(item, Cancellation):
                        self.cancelled.append(item.call)
                    elif self._resets(side, item):
                        linger = struct.pack("ii", 1, 0)
                        sockets[CLIENT].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
                        sockets[CLIENT].close()
                        return
                    elif side == CLIENT or item not in calls:
                        calls.append(item)
                        self.calls.append(item)
                if data == b"":
                    self._connections.append((transcript, calls))
                    return

    def _resets(self, side: int, call: ParsedCall) -> bool:
        if (
            self.reset_at
            and side == self.reset_at[0]
            and call.signature.startswith(self.reset_at[1])
        ):
            self.reset_at = None
            return True
        return False

    def check(self) -> None:
        """Stop, and check that each connection has the same calls when it is split differently."""
        self._closing = True
        self.shutdown()
        self.server_close()
        assert not self._errors
        for transcript, calls in self._connections:
            assert repr(parse(split(transcript, random.Random(1)))) == repr(calls)
            assert SECRET not in repr(calls)


@contextlib.contextmanager
def wiretap(target: int) -> Iterator[Wiretap]:
    tap = Wiretap(target)
    threading.Thread(target=tap.serve_forever, args=(0.01,)).start()
    try:
        yield tap
    finally:
        tap.check()
