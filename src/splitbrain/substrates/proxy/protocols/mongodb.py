"""MongoDB. A call is one command, and a commit is named after its transaction's writes."""

from __future__ import annotations

import itertools
from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from splitbrain.substrates.proxy.details import NO_DETAILS, CallDetails
from splitbrain.substrates.proxy.protocols import bson
from splitbrain.substrates.proxy.protocols import mongodb_commands as commands
from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.excerpts import ByteExcerpt
from splitbrain.substrates.proxy.protocols.mongodb_messages import MongoMessage, read_message
from splitbrain.substrates.proxy.protocols.signatures import group
from splitbrain.substrates.proxy.protocols.stream import ByteStream, Reading

_COMMIT = "commitTransaction"
_WRITES_MAX = 100
_SESSIONS_MAX = 2000
_IDENTIFIERS = itertools.count(1)


@dataclass(slots=True)
class _Transaction:
    """The effects of one transaction.

    Attributes:
        writes: the signatures of its writes, in order and without repetitions.
        changes: how many of the writes may have changed a document.
    """

    number: int | None
    writes: dict[str, None] = field(default_factory=dict)
    changes: int = 0
    values: ByteExcerpt = field(default_factory=ByteExcerpt)
    identifier: int = field(default_factory=lambda: next(_IDENTIFIERS))

    def add(self, call: ParsedCall) -> None:
        if len(self.writes) < _WRITES_MAX:
            self.writes[call.signature] = None
        self.changes += 1
        call.details = CallDetails(transaction=self.identifier, role="change")
        self.values.add(call.content or b"")

    def commit(self) -> ParsedCall:
        signature = group(_COMMIT, self.writes)
        writes = self.changes > 0
        return ParsedCall(
            "mongodb",
            signature,
            writes,
            may_write=writes,
            content=self.values.value(),
            details=CallDetails(transaction=self.identifier, role="possible commit"),
        )


class _Sessions:
    """The latest transaction of each session. The least recently used are forgotten."""

    def __init__(self) -> None:
        self._transactions: OrderedDict[bytes, _Transaction] = OrderedDict()

    def transaction_of(self, command: bson.Document) -> _Transaction | None:
        if command["autocommit"].number() != 0:
            return None
        session = command["lsid"].data[:100]
        number = command["txnNumber"].number()
        transaction = self._transactions.pop(session, None)
        if command["startTransaction"].number():
            transaction = _Transaction(number)
        elif transaction is None or transaction.number != number:
            transaction = _Transaction(number, {"?": None}, changes=1)  # its start was not seen
        self._transactions[session] = transaction
        if len(self._transactions) > _SESSIONS_MAX:
            self._transactions.popitem(last=False)
        return transaction


_SESSIONS: Final = _Sessions()
"""Shared by all connections, because a driver may use another one for each command of a
transaction, and for the retry of its commit. The ID of a session is globally unique."""


@dataclass(slots=True)
class _Request:
    """A command that awaits a reply.

    Attributes:
        writes_in: the transaction among whose changes the command is counted.
        is_acknowledged: false for the write concern ``w: 0``, whose replies count no documents.
    """

    name: str
    call: ParsedCall | None = None
    writes_in: _Transaction | None = None
    is_acknowledged: bool = True

    def finish(self, call: ParsedCall, reply: MongoMessage) -> None:
        has_nothing_to_commit = self.name == _COMMIT and not call.writes
        commands.set_result(call, self.name if self.is_acknowledged else "", reply.body)
        if has_nothing_to_commit and call.outcome == "data":
            call.outcome = "empty"
        if self.writes_in and self.name in commands.WRITES and call.outcome == "empty":
            self.writes_in.changes -= 1
            call.details = NO_DETAILS
        if self.name == _COMMIT and call.outcome == "data":
            call.details = CallDetails(transaction=call.details.transaction, role="commit")


class MongoDB:
    def __init__(self) -> None:
        self._pending: dict[int, _Request] = {}

    def unanswered(self) -> Iterable[ParsedCall]:
        return (request.call for request in self._pending.values() if request.call)

    def requests(self, client: ByteStream) -> Reading[None]:
        while True:
            client.release()
            message = yield from read_message(client)
            request = _request(message)
            if not message.more_to_come:
                self._pending[message.identifier] = request
            if request.call:
                request.call.has_reply = not message.more_to_come
                client.mark(request.call)

    def replies(self, server: ByteStream) -> Reading[None]:
        streaming: _Request | None = None  # of an exhaust cursor, or of a driver's monitor
        while True:
            server.release()
            reply = yield from read_message(server)
            if streaming:
                request = _Request(streaming.name, _next_batch(streaming.call))
            elif reply.response_to in self._pending:
                request = self._pending[reply.response_to]
            else:
                request = _Request("", ParsedCall("mongodb", "reply", writes=False))
            streaming = request if reply.more_to_come else None
            if request.call:
                request.finish(request.call, reply)
                server.mark(request.call)
            self._pending.pop(reply.response_to, None)


def _request(message: MongoMessage) -> _Request:
    name = commands.name_of(message)
    if name in commands.PLUMBING:
        return _Request(name)
    transaction = _SESSIONS.transaction_of(message.body)
    if transaction and name == _COMMIT:
        return _Request(name, transaction.commit())
    call = commands.describe(message)
    if not (transaction and call.writes):
        return _Request(name, call, is_acknowledged=commands.is_acknowledged(message))
    transaction.add(call)
    if name in commands.WRITES:
        call.writes = call.may_write = False
    return _Request(name, call, transaction)


def _next_batch(call: ParsedCall | None) -> ParsedCall | None:
    """Return the call for a further reply, which the server sends without a request."""
    if call is None:
        return None
    return ParsedCall(
        "mongodb", call.signature, call.writes, may_write=call.may_write, content=call.content
    )
