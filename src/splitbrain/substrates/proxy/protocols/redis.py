"""Redis: RESP2, RESP3 and inline commands. A call is a command, MULTI to EXEC, or a message."""

from __future__ import annotations

import hashlib
import re
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field

from splitbrain.substrates.proxy.protocols import redis_commands as commands
from splitbrain.substrates.proxy.protocols import redis_errors, values
from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.signatures import (
    NAME_BYTES_MAX,
    group,
    mask_key,
    shorten,
    vocabulary,
)
from splitbrain.substrates.proxy.protocols.stream import (
    HELD_BYTES_MAX,
    ByteStream,
    Reading,
    Unreadable,
)

# The first bytes of RESP's types
_ERRORS = b"-!"
_BULK_STRINGS = b"$=!"
_AGGREGATES = b"*~>%"
_WITH_LENGTH = _BULK_STRINGS + _AGGREGATES
_ALL_TYPES = b"+-:,(#_" + _WITH_LENGTH

_ARGUMENTS_MAX = 1000
_NAME = re.compile(rb"[A-Za-z._-]{1,32}")
_QUEUED = "queued"
"""Replaces the name of a command after MULTI."""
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
        needs_primary: whether a replica may reject it.
    """

    name: str
    call: ParsedCall | None = None
    is_conditional: bool = False
    confirmations: int = 0
    needs_primary: bool = False


@dataclass(slots=True)
class _Command:
    """A command.

    Attributes:
        arguments: the beginnings of its first arguments.
        count: the number of all its arguments.
        pure_script: the Lua script that it runs or loads, if that cannot reach any data.
    """

    name: str
    arguments: list[bytes]
    count: int
    content: bytes | None
    pure_script: bytes = b""

    def is_conditional(self) -> bool:
        """Return whether an empty reply means that nothing was written."""
        if self.name != "SET":
            return self.name in commands.CONDITIONAL_WRITES
        options = [argument.upper() for argument in self.arguments[2:]]
        return len(self.arguments) == self.count and b"GET" not in options


@dataclass(slots=True)
class _Transaction:
    """The commands after MULTI.

    Attributes:
        signatures: those of its commands, except for administrative ones.
        is_conditional: whether all of its writes are conditional.
    """

    signatures: dict[str, None] = field(default_factory=dict)
    may_write: bool = False
    is_conditional: bool = True
    content: bytes | None = b"MULTI"
    needs_primary: bool = False

    def add(self, command: _Command, signature: str) -> None:
        if (
            len(self.signatures) < _ARGUMENTS_MAX
            and command.name not in commands.ADMINISTRATION
        ):
            self.signatures[signature] = None
        if commands.may_write(command.name, command.arguments):
            self.may_write = True
            if not command.is_conditional():
                self.is_conditional = False
        if command.name in redis_errors.WRITES:
            self.needs_primary = True
        self.content = values.join([self.content, command.content])


@dataclass(slots=True)
class _Reply:
    """A reply.

    Attributes:
        scalars: its first scalars, as far as they fit in ``CONTENT_BYTES_MAX``.
        size: the size of all its scalars, with a separator for each.
        last: the beginning of its last scalar.
    """

    kind: bytes = b""
    scalars: list[bytes] = field(default_factory=list)
    size: int = 0
    last: bytes = b""
    is_empty: bool = True

    @property
    def first(self) -> bytes:
        return self.scalars[0][:32] if self.scalars else b""


class Redis:
    def __init__(self) -> None:
        self._pending: deque[_Request] = deque()
        self._queued: _Transaction | None = None
        self._reply_mode = b"ON"
        self._is_monitor = False
        self._errors = redis_errors.RedisErrors()
        self._pure_hashes: set[bytes] = set()
        self._subscribed: dict[bool, bool] = {}
        """Whether a RESP2 client has subscriptions to shard channels (True) and to others (False)."""

    def unanswered(self) -> Iterable[ParsedCall]:
        return (request.call for request in self._pending if request.call)

    def requests(self, client: ByteStream) -> Reading[None]:
        while True:
            client.release()
            start = client.position
            is_array = (yield from client.peek(1)) == b"*"
            if is_array:
                client.hold(HELD_BYTES_MAX)  # an injected error replaces the whole command
            if not self._pending:
                self._errors.begin_pipeline()
            command = yield from _read_command(client)
            if not command:
                continue
            if command.name in ("SYNC", "PSYNC", "REPLCONF"):
                raise Unreadable
            request = self._request(command)
            has_reply = self._gets_reply(command.name, command.arguments)
            if has_reply:
                self._pending.append(request)
            if request.call:
                request.call.has_reply = has_reply
                size = client.position - start
                if request.needs_primary and has_reply and is_array and size <= HELD_BYTES_MAX:
                    self._errors.offer(request.call, command.name, size, command.count)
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

    def _request(self, command: _Command) -> _Request:
        name, arguments = command.name, command.arguments
        if name in ("MULTI", "EXEC", "DISCARD", "RESET"):
            return self._delimit_transaction(name)
        if name in commands.SUBSCRIPTIONS:
            if self._queued is not None:
                raise Unreadable
            return _Request(name, confirmations=max(1, command.count))
        if commands.is_harmless(name, arguments):
            return _Request(name)
        signature = shorten(commands.describe(name, arguments))
        if self._queued is not None:
            self._queued.add(command, signature)
            return _Request(_QUEUED)
        if name == "SCRIPT" and command.pure_script:
            digest = hashlib.sha1(command.pure_script, usedforsecurity=False)
            self._pure_hashes.add(digest.hexdigest().encode())
        writes = commands.may_write(name, arguments) and not self._runs_pure_script(command)
        call = ParsedCall("redis", signature, writes, may_write=writes, content=command.content)
        needs_primary = writes and (name in redis_errors.WRITES or name in redis_errors.SCRIPTS)
        return _Request(name, call, command.is_conditional(), needs_primary=needs_primary)

    def _runs_pure_script(self, command: _Command) -> bool:
        if command.name == "EVALSHA":
            return not self._pure_hashes.isdisjoint(command.arguments[:1])
        return bool(command.pure_script)

    def _delimit_transaction(self, name: str) -> _Request:
        queued = self._queued
        if name != "MULTI":
            self._queued = None
        elif queued is None:
            self._queued = _Transaction()
        if name != "EXEC" or queued is None:
            return _Request(name)
        signature = group("MULTI", queued.signatures)
        writes = queued.may_write
        call = ParsedCall("redis", signature, writes, may_write=writes, content=queued.content)
        return _Request(name, call, queued.is_conditional, needs_primary=queued.needs_primary)

    def replies(self, server: ByteStream) -> Reading[None]:
        while True:
            server.release()
            yield from server.peek(1)
            if self._pending and (call := self._pending[0].call):
                yield from self._errors.edit_reply(server, call)
            reply = yield from _read_reply(server)
            if self._is_push(reply):
                if message := _message(reply):
                    server.mark(message)
                continue
            if not self._pending:
                continue
            request = self._pending.popleft()
            if request.call:
                _set_result(request.call, request, reply)
                server.mark(request.call)
            elif (
                request.name == _QUEUED
                and reply.kind not in _ERRORS
                and reply.first != b"QUEUED"
            ):
                raise Unreadable  # the server has rejected MULTI, and executes each command
            elif request.name == "MONITOR":
                self._is_monitor = reply.kind == b"+"
            elif request.name == "RESET":
                self._is_monitor = False
                self._subscribed.clear()

    def _is_push(self, reply: _Reply) -> bool:
        """Return whether a reply is a message or a confirmation, and count the confirmations."""
        first = reply.first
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
            is_sharded = name in ("SSUBSCRIBE", "SUNSUBSCRIBE")
            self._subscribed[is_sharded] = reply.last != b"0"  # the number of subscriptions
        if oldest.name == name:
            oldest.confirmations -= 1
            if not oldest.confirmations:
                self._pending.popleft()
        return True


def _message(push: _Reply) -> ParsedCall | None:
    """Return the call for a push, unless it is a confirmation or the output of MONITOR."""
    if push.kind == b"+" or push.first.decode("latin-1").upper() in commands.SUBSCRIPTIONS:
        return None
    signature = "invalidate" if push.first == b"invalidate" else "push"
    if push.first in _MESSAGES and len(push.scalars) > 2:
        # A pmessage has its pattern before the channel.
        channel = push.scalars[2 if push.first == b"pmessage" else 1]
        signature = shorten(f"message {mask_key(channel[:NAME_BYTES_MAX])}")
    content = values.join(push.scalars) if push.size <= values.CONTENT_BYTES_MAX else None
    return ParsedCall(
        "redis", signature, writes=False, outcome="data", may_write=False, content=content
    )


def _set_result(call: ParsedCall, request: _Request, reply: _Reply) -> None:
    if reply.kind in _ERRORS:
        code = reply.first.partition(b" ")[0].decode("latin-1")
        call.outcome = "error"
        call.status = code if code in _ERROR_CODES else "ERR"
        # A script or a module's command that fails keeps its earlier writes.
        if request.name in commands.ATOMIC_WRITES or code == "NOSCRIPT":
            call.may_write = False
        if request.name not in commands.SCRIPTS:
            call.writes = False
    else:
        is_nil = reply.kind == b"_"
        call.outcome = "empty" if reply.is_empty else "data"
        if reply.kind == b"+" and reply.first == b"OK":
            call.status = "OK"
        else:
            call.status = "nil" if is_nil else call.outcome
        is_aborted = is_nil and request.name == "EXEC"
        if is_aborted or (reply.is_empty and request.is_conditional):
            call.may_write = False
    if not call.may_write:
        call.writes = False
    start = b" ".join([call.status.encode(), *reply.scalars])
    call.result = start[: values.RESULT_BYTES_MAX]


def _read_command(client: ByteStream) -> Reading[_Command | None]:
    line = yield from client.line()
    if not line.startswith(b"*"):
        return _inline_command(line)
    words: list[bytes] = []
    count = int(line[1:])
    room = values.CONTENT_BYTES_MAX
    for _ in range(count):
        line = yield from client.line()
        if not line.startswith(b"$"):
            raise Unreadable
        size = int(line[1:])
        if size < 0:
            raise Unreadable
        room -= size + 1  # with a separator
        kept_bytes = size if room >= 0 else min(size, NAME_BYTES_MAX)
        word = yield from client.read(size + 2, kept_bytes)  # with CRLF
        if room >= 0 or len(words) < _ARGUMENTS_MAX:
            words.append(word)
    return _command(words, count, values.join(words) if room >= 0 else None)


def _inline_command(line: bytes) -> _Command | None:
    words = line.split()
    if words and not is_command(words[0].decode("latin-1")):
        raise Unreadable
    if b'"' in line or b"'" in line:  # a quoted value may have been split into several words
        return _command(words[:1], len(words), line)
    return _command(words, len(words), values.join(words))


def _command(words: list[bytes], count: int, content: bytes | None) -> _Command | None:
    if not words:
        return None
    name = words[0].decode().upper() if _NAME.fullmatch(words[0]) else "?"
    arguments = [word[:NAME_BYTES_MAX] for word in words[1:_ARGUMENTS_MAX]]
    script = b"" if content is None else commands.pure_script(name, words[1:])
    return _Command(name, arguments, count - 1, content, script)


def _read_reply(server: ByteStream) -> Reading[_Reply]:
    """Read a reply. It is empty if it contains only nil, zero and empty collections."""
    reply = _Reply()
    remaining = 1
    while remaining:
        line = yield from server.line()
        kind, value = line[:1], line[1:]
        if not kind or kind not in _ALL_TYPES:
            raise Unreadable
        if kind in b"$*" and value == b"-1":
            kind = b"_"
            value = b""
        remaining -= 1
        if kind in _WITH_LENGTH and not value.isdigit():
            raise Unreadable
        if kind == b"%":  # a map counts its pairs
            remaining += 2 * int(value)
        elif kind in _AGGREGATES:
            remaining += int(value)
        else:
            room = values.CONTENT_BYTES_MAX - reply.size
            size = len(value)
            if kind in _BULK_STRINGS:
                size = int(value)
                kept_bytes = size if size <= room else min(size, 32)
                value = yield from server.read(size + 2, kept_bytes)  # with CRLF
            if room > 0:
                reply.scalars.append(value)
            reply.size += size + 1
            reply.last = value[:32]
            if kind != b"_" and line not in (b":0", b"#f"):
                reply.is_empty = False
        if not reply.kind:
            reply.kind = kind
    return reply
