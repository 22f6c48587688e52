"""Redis: RESP2, RESP3 and inline commands. A call is one command, or MULTI to EXEC."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass

from splitbrain.substrates.proxy.protocols import redis_commands as commands
from splitbrain.substrates.proxy.protocols.base import Call, Outcome
from splitbrain.substrates.proxy.protocols.shapes import (
    NAME_BYTES_MAX,
    group,
    shorten,
    vocabulary,
)
from splitbrain.substrates.proxy.protocols.stream import Reading, Stream, Unreadable

_ARGUMENTS_MAX = 1000
_NAME = re.compile(rb"[A-Za-z._-]{1,32}")
_MESSAGES = (b"message", b"pmessage", b"smessage")
_ERROR_CODES = vocabulary("""
    ASK BUSY BUSYGROUP BUSYKEY CLUSTERDOWN CROSSSLOT EXECABORT LOADING MASTERDOWN MISCONF MOVED
    NOAUTH NOGROUP NOPERM NOREPLICAS NOSCRIPT OOM READONLY TRYAGAIN UNBLOCKED WRONGTYPE
""")
"""Scripts can put any word in the place of a code, so others are reported as ERR."""


def is_command(word: str) -> bool:
    return word.upper() in commands.KNOWN


@dataclass(slots=True)
class _Request:
    """A command that awaits a reply.

    Attributes:
        is_conditional: whether an empty reply means that nothing was written.
        confirmations: how many more replies a change of subscriptions will get.
    """

    name: str
    call: Call | None = None
    is_conditional: bool = False
    confirmations: int = 0


@dataclass(slots=True)
class _Reply:
    """A reply's type, and the first and last of its scalars."""

    kind: bytes = b""
    first: bytes | None = None
    last: bytes = b""
    is_empty: bool = True


class Redis:
    def __init__(self) -> None:
        self._pending: deque[_Request] = deque()
        self._queued: dict[str, bool] | None = None  # after MULTI: whether each command writes
        self._reply_mode = b"ON"
        self._is_monitor = False
        self._subscribed: dict[
            bool, bool
        ] = {}  # in RESP2; shard channels are counted separately

    def unanswered(self) -> Iterable[Call]:
        return (request.call for request in self._pending if request.call)

    def requests(self, client: Stream) -> Reading[None]:
        while True:
            client.release()
            words, count = yield from _read_command(client)
            if not words:
                continue
            name = words[0].decode().upper() if _NAME.fullmatch(words[0]) else "?"
            if name in ("SYNC", "PSYNC", "REPLCONF"):
                raise Unreadable
            request = self._request(name, words[1:], count - 1)
            if self._gets_reply(name, words[1:]):
                self._pending.append(request)
                if request.call:
                    client.mark(request.call)

    def _gets_reply(self, name: str, arguments: list[bytes]) -> bool:
        mode = self._reply_mode
        if mode == b"SKIP" or name == "RESET":
            self._reply_mode = b"ON"
        if name == "CLIENT" and self._queued is None:
            match [argument.upper() for argument in arguments]:
                case [b"REPLY", b"ON" | b"OFF" | b"SKIP" as new]:
                    self._reply_mode = mode if (mode, new) == (b"OFF", b"SKIP") else new
                    return new == b"ON"
        return mode == b"ON" or (name == "RESET" and mode == b"OFF")

    def _request(self, name: str, arguments: list[bytes], count: int) -> _Request:
        if name in ("MULTI", "EXEC", "DISCARD", "RESET"):
            return self._delimit_transaction(name)
        if name in commands.SUBSCRIPTIONS:
            if self._queued is not None:
                raise Unreadable
            return _Request(name, confirmations=max(1, count))
        if name in commands.PLUMBING:
            return _Request(name)
        shape, writes = shorten(commands.describe(name, arguments)), name not in commands.READS
        if self._queued is not None:
            if len(self._queued) < _ARGUMENTS_MAX:
                self._queued[shape] = writes
            return _Request("")
        is_conditional = name in commands.CONDITIONAL_WRITES or (
            name == "SET" and b"GET" not in map(bytes.upper, arguments[2:])
        )
        return _Request(name, Call("redis", shape, writes), is_conditional)

    def _delimit_transaction(self, name: str) -> _Request:
        queued = self._queued
        self._queued = (queued or {}) if name == "MULTI" else None
        if name != "EXEC" or queued is None:
            return _Request(name)
        return _Request(name, Call("redis", group("MULTI", queued), any(queued.values())))

    def replies(self, server: Stream) -> Reading[None]:
        while True:
            server.release()
            reply = yield from _read_reply(server)
            if self._is_push(reply) or not self._pending:
                continue
            request = self._pending.popleft()
            if request.call:
                _set_result(request.call, request, reply)
                server.mark(request.call)
            elif request.name == "MONITOR":
                self._is_monitor = reply.kind == b"+"
            elif request.name == "RESET":
                self._is_monitor = False
                self._subscribed.clear()

    def _is_push(self, reply: _Reply) -> bool:
        """Return whether a reply is a message or a confirmation, and count the confirmations."""
        first = reply.first or b""
        if reply.kind == b"+":
            return self._is_monitor and first[:1].isdigit()
        oldest = self._pending[0] if self._pending else _Request("")
        in_subscription = oldest.confirmations or any(self._subscribed.values())
        if reply.kind != b">" and not (reply.kind == b"*" and in_subscription):
            return False
        name = first.decode("latin-1").upper()
        if name not in commands.SUBSCRIPTIONS:
            return reply.kind == b">" or first in _MESSAGES
        if reply.kind == b"*":
            self._subscribed[name in ("SSUBSCRIBE", "SUNSUBSCRIBE")] = reply.last != b"0"
        if oldest.name == name:
            oldest.confirmations -= 1
            if not oldest.confirmations:
                self._pending.popleft()
        return True


def _set_result(call: Call, request: _Request, reply: _Reply) -> None:
    outcome: Outcome = "empty" if reply.is_empty else "data"
    is_nil = reply.kind == b"_"
    if reply.kind in b"-!":
        code = (reply.first or b"").partition(b" ")[0].decode("latin-1")
        outcome, call.status = "error", code if code in _ERROR_CODES else "ERR"
        # A script that fails keeps its earlier writes.
        call.writes &= request.name in commands.SCRIPTS and call.status != "NOSCRIPT"
    elif (reply.is_empty and request.is_conditional) or (is_nil and request.name == "EXEC"):
        call.writes = False
    is_ok = reply.kind == b"+" and reply.first == b"OK"
    call.outcome = outcome
    call.status = call.status or ("OK" if is_ok else "nil" if is_nil else outcome)


def _read_command(client: Stream) -> Reading[tuple[list[bytes], int]]:
    """Return the beginnings of a command's first words, and the number of all its words."""
    line = yield from client.line()
    if not line.startswith(b"*"):
        words = line.split()
        if words and not is_command(words[0].decode("latin-1")):
            raise Unreadable
        if (
            b'"' in line or b"'" in line
        ):  # a quoted value may have been split into several words
            return words[:1], len(words)
        return [word[:NAME_BYTES_MAX] for word in words[:_ARGUMENTS_MAX]], len(words)
    words, count = [], int(line[1:])
    for _ in range(count):
        line = yield from client.line()
        if not line.startswith(b"$") or (size := int(line[1:])) < 0:
            raise Unreadable
        word = yield from client.read(size + 2, min(size, NAME_BYTES_MAX))
        if len(words) < _ARGUMENTS_MAX:
            words.append(word)
    return words, count


def _read_reply(server: Stream) -> Reading[_Reply]:
    """Read a reply. It is empty if it contains only nil, zero and empty collections."""
    reply = _Reply()
    remaining = 1
    while remaining:
        line = yield from server.line()
        kind, value = line[:1], line[1:]
        if not kind or kind not in b"+-:,(#_$=!*~>%":
            raise Unreadable
        if kind in b"$*" and value == b"-1":
            kind, value = b"_", b""
        remaining -= 1
        if kind in b"$=!*~>%" and not value.isdigit():
            raise Unreadable
        if kind in b"*~>%":
            remaining += int(value) * (2 if kind == b"%" else 1)
        else:
            if kind in b"$=!":
                value = yield from server.read(int(value) + 2, min(int(value), 32))
            reply.first = value if reply.first is None else reply.first
            reply.last = value
            reply.is_empty &= kind == b"_" or line in (b":0", b"#f")
        reply.kind = reply.kind or kind
    return reply
