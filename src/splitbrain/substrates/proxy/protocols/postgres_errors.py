"""Makes a PostgreSQL statement fail as it does in a deadlock, in a conflict or on a standby.

The server gets a request for a portal that does not exist instead of the statement. It then aborts
the transaction or savepoint, releases its locks and skips the rest of the pipeline, as after any
error. Only the error's fields are rewritten. A failed commit also ends the transaction, so it is
preceded by a ROLLBACK, whose reply is removed.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from splitbrain.substrates.proxy.protocols.base import (
    DEADLOCK,
    READ_ONLY,
    SERIALIZATION_FAILURE,
    ParsedCall,
)
from splitbrain.substrates.proxy.protocols.sql import SqlStatement
from splitbrain.substrates.proxy.protocols.sql_effects import SqlEffect
from splitbrain.substrates.proxy.protocols.stream import HELD_BYTES_MAX, ByteStream, Reading
from splitbrain.substrates.proxy.protocols.transactions import TransactionEffects

_PORTAL = b"error_injected_by_splitbrain"
_ISOLATION = re.compile(
    rb"(characteristics |default_)?(?:as )?(?:transaction.)?isolation"
    rb"\W+(?:level |to )?\W*(serializable|repeatable|)"
)
"""Matches a statement or startup option. The first group means that it applies to the session."""


@dataclass(slots=True)
class _Transaction:
    """What determines the errors that a transaction can get.

    Attributes:
        isolation: ``serializable``, ``repeatable``, or empty for a weaker or unknown level.
        is_writable: whether it may have written, after which it cannot become read-only.
        is_read_only: whether it has got that error, which all of its writes then get.
    """

    effects: TransactionEffects | None = None
    isolation: bytes = b""
    is_writable: bool = False
    is_read_only: bool = False


@dataclass(slots=True)
class _Failure:
    """An ErrorResponse for the client, and the types of the messages to remove before it."""

    response: bytes
    surplus: bytes


class PostgresErrors:
    """The injected errors of one connection.

    Attributes:
        is_aborted: whether the server has reported a failed transaction.
    """

    def __init__(self) -> None:
        self.is_aborted = False
        self._has_temporary_table = False
        self._session_isolation = b""
        self._transaction = _Transaction()
        self._failures: dict[ParsedCall, _Failure] = {}

    def configure(self, text: bytes) -> None:
        """Take the transaction modes from a statement, or from the startup message."""
        text = text.lower()
        if match := _ISOLATION.search(text):
            if not match[1]:
                self._transaction.isolation = match[2]
            elif not text.startswith(b"set local"):
                self._session_isolation = match[2]
        if text in (b"reset all", b"discard all", b"reset default_transaction_isolation"):
            self._session_isolation = b""
        if b"read write" in text:
            self._transaction.is_writable = True

    def observe(
        self,
        statements: Sequence[SqlStatement],
        effects: TransactionEffects,
        call: ParsedCall | None,
        size: int,
    ) -> None:
        """Take a request of ``size`` bytes, and offer errors at its first statement after BEGIN."""
        if effects is not self._transaction.effects:
            self._transaction = _Transaction(effects, self._session_isolation)
        beginning = b""
        for statement in statements:
            if statement.effect is SqlEffect.NONE and statement.content:
                self.configure(statement.content)
            if statement.kind == "begin" and statement.content:
                beginning += statement.content + b";"
                continue
            if statement.creates_temporary_table:
                self._has_temporary_table = True
            if (
                call
                and size <= HELD_BYTES_MAX
                and not (self.is_aborted or self._has_temporary_table)
            ):
                self._offer(call, statement, beginning, size)
            call = None
            if statement.row_locks or statement.effect > SqlEffect.READS:
                self._transaction.is_writable = True

    def _offer(
        self, call: ParsedCall, statement: SqlStatement, beginning: bytes, size: int
    ) -> None:
        transaction = self._transaction

        def substitute(data: bytes, error: str) -> bytes:
            if error == READ_ONLY or (transaction.is_read_only and statement.row_locks):
                error = READ_ONLY
                transaction.is_read_only = True
            if not error:
                return data
            failure = _Failure(_response(error, statement), surplus=b"")
            self._failures[call] = failure
            if data.startswith(b"Q"):
                request = _message(b"Q", b"%bCLOSE %b\0" % (beginning, _PORTAL))
            else:
                request = _message(b"E", _PORTAL + bytes(5))
            if statement.kind == "commit":
                request = _message(b"Q", b"ROLLBACK\0") + request
                failure.surplus = b"CZ"
            return request + data[size:]

        call.errors = _possible_errors(statement, transaction)
        call.substitute = substitute

    def edit_reply(self, server: ByteStream, call: ParsedCall) -> Reading[None]:
        """Edit the server's next messages if ``call``, which they answer, has been replaced."""
        while failure := self._failures.get(call):
            header = yield from server.peek_withheld(5)
            message = yield from server.peek_withheld(1 + int.from_bytes(header[1:]))
            if failure.surplus.startswith(header[:1]):
                failure.surplus = failure.surplus[1:]
                server.replace(len(message), b"")
                continue
            if header.startswith(b"E") and _PORTAL in message:
                server.replace(len(message), self._failures.pop(call).response)
            return


def _possible_errors(statement: SqlStatement, transaction: _Transaction) -> tuple[str, ...]:
    is_serializable = transaction.isolation == b"serializable"
    if statement.kind == "commit":
        return (SERIALIZATION_FAILURE,) if is_serializable and transaction.is_writable else ()
    locks = statement.row_locks
    if locks is None:
        return ()
    errors = []
    if locks.may_wait:
        errors.append(DEADLOCK)
    if is_serializable or (transaction.isolation and locks.command != "INSERT"):
        errors.append(SERIALIZATION_FAILURE)
    if not transaction.is_writable:
        errors.append(READ_ONLY)
    return tuple(errors)


def _response(error: str, statement: SqlStatement) -> bytes:
    locks = statement.row_locks
    if error == DEADLOCK:
        code, text = "40P01", "deadlock detected"
    elif error == READ_ONLY and locks:
        code, text = "25006", f"cannot execute {locks.command} in a read-only transaction"
    elif locks and locks.command != "INSERT":
        code, text = "40001", "could not serialize access due to concurrent update"
    else:
        code = "40001"
        text = "could not serialize access due to read/write dependencies among transactions"
    return _message(b"E", f"SERROR\0VERROR\0C{code}\0M{text}\0\0".encode())


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + (len(body) + 4).to_bytes(4) + body
