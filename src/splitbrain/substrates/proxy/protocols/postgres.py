"""PostgreSQL's protocol, version 3. A call is a Query, an Execute or a notification.

Outside of a transaction block, the server commits at Sync, which may be after CommandComplete. A
reply is therefore withheld until ReadyForQuery, but only if the client has already sent Sync and did
not request the reply with Flush. Otherwise the reply is forwarded at once, and the later Sync is a
call of its own: the commit.

The code uses the protocol's letters for the types of messages. The relevant ones are:

client   B Bind, C Close, E Execute, F FunctionCall, H Flush, P Parse, Q Query, S Sync, c CopyDone,
         f CopyFail
server   A NotificationResponse, C CommandComplete, D DataRow, E ErrorResponse, G CopyInResponse,
         I EmptyQueryResponse, S ParameterStatus, T RowDescription, V FunctionCallResponse,
         Z ReadyForQuery, d CopyData, s PortalSuspended
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from splitbrain.substrates.proxy.knowledge import NO_CATALOG, SqlCatalog
from splitbrain.substrates.proxy.protocols import values
from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.postgres_errors import PostgresErrors
from splitbrain.substrates.proxy.protocols.signatures import NAME_BYTES_MAX, mask_key, shorten
from splitbrain.substrates.proxy.protocols.sql import UNKNOWN, SqlStatement, analyze, bind
from splitbrain.substrates.proxy.protocols.sql_effects import SqlEffect
from splitbrain.substrates.proxy.protocols.sql_tokens import LexicalRules
from splitbrain.substrates.proxy.protocols.stream import (
    HELD_BYTES_MAX,
    ROWS_BYTES_MAX,
    TEXT_BYTES_MAX,
    ByteStream,
    Reading,
    Unreadable,
)
from splitbrain.substrates.proxy.protocols.transactions import (
    Execution,
    PreparedStatements,
    TransactionTracker,
)

_CANCEL_REQUEST, _SSL_REQUEST, _GSS_REQUEST = 80877102, 80877103, 80877104
_IDENTIFIER_BYTES = 63
"""The server ignores the rest of the name of a statement or a portal."""
_CLIENT_MESSAGES = b"BCDEFHPQSXcdfp"
_SERVER_MESSAGES = b"123ACDEGHIKNRSTVZcdnstv"  # without W, which starts replication
_TAG = re.compile(rb"([A-Z]+(?: [A-Z]+){0,4})(?: \d+)??(?: (\d{1,20}))?\0")
_SQLSTATE = re.compile(rb"(?:^|\0)C([0-9A-Z]{5})\0")
_FUNCTION_CALL = (SqlStatement("call", "function call", ("function call",)),)
_COMMIT = SqlStatement("commit", effect=SqlEffect.NONE, may_commit=True, content=b"COMMIT")
_SYNC = SqlStatement(
    "housekeeping", "Sync", effect=SqlEffect.NONE, may_commit=True, content=b"COMMIT"
)
"""Commits a transaction that has no apparent write to be named after."""
_UNCERTAIN_ERRORS = ("08", "40003", "53", "57", "58", "XX", "error")
"""The server may report these after it has committed."""
_KEPT_BYTES = {
    **dict.fromkeys((b"C", b"E", b"S", b"Z"), 1024),
    b"A": TEXT_BYTES_MAX,
    b"D": values.RESULT_BYTES_MAX,
}


def is_startup(start: bytes) -> bool:
    """Return whether the first 8 bytes of a connection are those of a PostgreSQL client."""
    size = int.from_bytes(start[:4])
    code = int.from_bytes(start[4:])
    major_version = code >> 16
    is_known = major_version == 3 or _CANCEL_REQUEST <= code <= _GSS_REQUEST
    return is_known and 8 <= size <= 10_000


@dataclass(slots=True)
class _Request:
    """A message that awaits a reply.

    Attributes:
        kind: the message's type. ReadyForQuery answers all of them but Execute.
        may_hold: whether ReadyForQuery will follow, and the client expects nothing before it.
        ends_copy: whether this is the Sync after CopyDone or CopyFail.
    """

    kind: bytes
    execution: Execution | None
    may_hold: bool
    ends_copy: bool = False


class Postgres:
    def __init__(self, catalog: SqlCatalog = NO_CATALOG) -> None:
        self._catalog = catalog
        self._dialect = LexicalRules("postgres", backslashes=False)
        self._session = TransactionTracker("postgres")
        self._statements: PreparedStatements[Sequence[SqlStatement]] = PreparedStatements()
        self._portals: PreparedStatements[Sequence[SqlStatement]] = PreparedStatements()
        self._errors = PostgresErrors()
        self._encryption_requests: deque[int] = deque()
        self._pending: deque[_Request] = deque()
        self._unsynced: deque[_Request] = deque()  # Executes since the last Sync or Flush
        self._completed: list[Execution] = []  # calls whose replies wait for ReadyForQuery
        self._notifications: list[ParsedCall] = []  # those that are withheld with a reply
        self._reply_precedes_commit = False
        self._copy_ended = False

    def unanswered(self) -> Iterable[ParsedCall]:
        executions = [*self._completed, *(request.execution for request in self._pending)]
        return (execution.call for execution in executions if execution)

    def requests(self, client: ByteStream) -> Reading[None]:
        while True:
            client.release()
            start = yield from client.peek(8)
            if not is_startup(start):
                raise Unreadable
            self._errors.configure((yield from client.read(int.from_bytes(start[:4]))))
            code = int.from_bytes(start[4:])
            if code not in (_SSL_REQUEST, _GSS_REQUEST):
                break
            self._encryption_requests.append(code)
        while True:
            client.release()
            if (yield from client.peek(1)) in b"QE":
                client.hold(HELD_BYTES_MAX)  # an injected error replaces the whole message
            kind, size = yield from _peek_header(client, _CLIENT_MESSAGES)
            yield from client.skip(5)
            body = yield from client.read(size, TEXT_BYTES_MAX if kind in b"QPBEC" else 0)
            if kind in b"PBC":
                self._define(kind, body)
            elif (request := self._request(kind, body, 5 + size)) is not None:
                self._pending.append(request)
                if request.execution:
                    client.mark(request.execution.call)

    def _define(self, kind: bytes, body: bytes) -> None:
        name, _, rest = body.partition(b"\0")
        text, terminator, rest = rest.partition(b"\0")
        if kind == b"P":
            statements = analyze(
                text, self._dialect, catalog=self._catalog, is_cut=not terminator
            )
            self._statements.put(name[:_IDENTIFIER_BYTES], statements)
        elif kind == b"B":
            parameters = _parameters(rest) if len(body) < TEXT_BYTES_MAX else None
            prepared = self._statements.get(text[:_IDENTIFIER_BYTES], UNKNOWN)
            self._portals.put(name[:_IDENTIFIER_BYTES], bind(prepared, parameters))
        else:  # in Close, S or P precedes the name
            definitions = self._statements if name.startswith(b"S") else self._portals
            definitions.forget(name[1 : 1 + _IDENTIFIER_BYTES])

    def _execute(self, statements: Sequence[SqlStatement], size: int) -> Execution | None:
        transaction = self._session.transaction
        execution = self._session.execute(statements)
        self._errors.observe(
            statements, transaction, execution.call if execution else None, size
        )
        return execution

    def _request(self, kind: bytes, body: bytes, size: int) -> _Request | None:
        session = self._session
        text = body.partition(b"\0")[0]
        if kind == b"E":
            execution = self._execute(
                self._portals.get(text[:_IDENTIFIER_BYTES], UNKNOWN), size
            )
            self._unsynced.append(_Request(kind, execution, may_hold=False))
            return self._unsynced[-1]
        if kind == b"H":
            if session.transaction.writes or session.transaction.possible_writes:
                self._reply_precedes_commit = True
            self._unsynced.clear()
        if kind in b"cf":
            self._copy_ended = True
        if kind not in b"QFS":
            return None
        execution = None
        if kind == b"Q":
            execution = self._execute(analyze(text, self._dialect, catalog=self._catalog), size)
        elif kind == b"F":
            execution = session.execute(_FUNCTION_CALL)
        elif self._reply_precedes_commit and not session.is_open:
            execution = session.execute([_COMMIT if session.transaction.writes else _SYNC])
        while self._unsynced:
            self._unsynced.pop().may_hold = True
        if not session.is_open:
            session.end_transaction()
        request = _Request(kind, execution, may_hold=True, ends_copy=self._copy_ended)
        self._reply_precedes_commit = False
        self._copy_ended = False
        return request

    def replies(self, server: ByteStream) -> Reading[None]:
        while True:
            first = yield from server.peek(1)
            if self._encryption_requests and first != b"E":
                self._encryption_requests.popleft()
                yield from server.skip(1)
                server.release()
                if first != b"N":
                    raise Unreadable("tls" if first == b"S" else "bytes")
                continue
            if self._pending and (execution := self._pending[0].execution):
                yield from self._errors.edit_reply(server, execution.call)
            kind, size = yield from _peek_header(server, _SERVER_MESSAGES)
            is_held = self._hold_or_release(server, kind)
            yield from server.skip(5)
            body = yield from server.read(size, _KEPT_BYTES.get(kind, 0))
            if kind == b"S" and body.startswith(b"standard_conforming_strings\0"):
                self._dialect = LexicalRules("postgres", backslashes=body.endswith(b"\0off\0"))
            elif kind == b"A" and is_held:
                self._notifications.append(_notification(body))
            elif kind == b"A":
                server.mark(_notification(body))
            elif self._pending:
                self._reply(server, kind, body)

    def _hold_or_release(self, server: ByteStream, kind: bytes) -> bool:
        """Decide whether to withhold the message that is about to be read, and return that."""
        oldest = self._pending[0] if self._pending else None
        if not oldest or not oldest.may_hold or kind in b"Gd":
            server.release()
            return False
        if self._completed or (oldest.execution and kind in b"CEsVZ"):
            server.hold(HELD_BYTES_MAX)
        elif oldest.execution and kind in b"TD":
            server.hold(ROWS_BYTES_MAX)
        elif not (oldest.execution and oldest.execution.call.status):
            server.release()
            return False
        return True

    def _reply(self, server: ByteStream, kind: bytes, body: bytes) -> None:
        oldest = self._pending[0]
        if kind == b"Z":
            self._ready(server, body)
        elif kind == b"G" and oldest.kind == b"E":
            self._start_copy(oldest)
        elif kind in b"DV" and oldest.execution:
            oldest.execution.has_rows = True
            if kind == b"D" and oldest.execution.first_row is None:
                oldest.execution.first_row = values.join(_values(body))
        elif kind in b"CEIs":
            if oldest.execution:
                _record(oldest.execution, kind, body)
            if kind == b"E":
                self._fail_completed(body, is_at_commit=oldest.kind == b"S")
            if oldest.kind == b"E":
                self._complete(server, self._pending.popleft())

    def _complete(self, server: ByteStream, request: _Request) -> None:
        if self._unsynced and self._unsynced[0] is request:
            self._unsynced.popleft()
            self._reply_precedes_commit = True
        if not request.execution:
            return
        request.execution.complete()
        if request.may_hold:
            self._completed.append(request.execution)
        else:
            server.mark(request.execution.finish(is_committed=False, is_idle=False))
            server.release()

    def _fail_completed(self, error: bytes, *, is_at_commit: bool) -> None:
        """Record that an error has rolled back the statements since the last commit."""
        for execution in reversed(self._completed):
            if execution.commits or not execution.exposure.is_atomic:
                break
            execution.writes = False
            execution.is_undone = not _error_code(error).startswith(_UNCERTAIN_ERRORS)
            if is_at_commit:
                _record(execution, b"E", error)

    def _start_copy(self, request: _Request) -> None:
        """Forget the Sync after an Execute of COPY FROM STDIN, because the server ignores it."""
        pending = self._pending
        if len(pending) > 1 and pending[1].kind == b"S" and not pending[1].ends_copy:
            del pending[1]
            if len(pending) == 1:
                request.may_hold = False
                self._unsynced.append(request)

    def _ready(self, server: ByteStream, status: bytes) -> None:
        is_idle = status == b"I"
        self._errors.is_aborted = status == b"E"
        while self._pending:
            request = self._pending.popleft()
            if execution := request.execution:
                if request.kind == b"E":
                    execution.error = "skipped"  # after an error, up to Sync
                    execution.is_undone = True
                elif request.kind == b"S":
                    execution.call.status = "COMMIT"
                execution.complete()
                self._completed.append(execution)
            if request.kind != b"E":
                break
        for execution in self._completed:
            is_committed = is_idle and not execution.transaction.is_explicit
            server.mark(execution.finish(is_committed=is_committed, is_idle=is_idle))
        for notification in self._notifications:
            server.mark(notification)
        self._completed.clear()
        self._notifications.clear()
        server.release()
        if not self._pending:
            was_certain, self._session.is_certain = self._session.is_certain, True
            if not is_idle:
                self._session.is_open = True
            elif self._session.is_open or not was_certain:
                self._session.end_transaction()


def _peek_header(stream: ByteStream, kinds: bytes) -> Reading[tuple[bytes, int]]:
    """Return the next message's type and the size of its body."""
    header = yield from stream.peek(5)
    size = int.from_bytes(header[1:], signed=True) - 4
    if header[0] not in kinds or size < 0:
        raise Unreadable
    return header[:1], size


def _values(data: bytes) -> Iterator[bytes]:
    """Read a count and that many values, as far as the data goes."""
    position = 2
    for _ in range(int.from_bytes(data[:2])):
        if position + 4 > len(data):
            return
        size = int.from_bytes(data[position : position + 4], signed=True)
        start = position + 4
        position = start + max(size, 0)
        yield values.NULL if size < 0 else values.as_text(data[start:position])


def _parameters(data: bytes) -> bytes | None:
    """Return the values in a Bind message, given its fields after the names."""
    formats = int.from_bytes(data[:2])
    parameters = list(_values(data[2 + 2 * formats :]))
    return values.join([b"", *parameters])


def _notification(body: bytes) -> ParsedCall:
    content = body[4:]  # without the sender's process ID
    channel = mask_key(content.partition(b"\0")[0][:NAME_BYTES_MAX])
    signature = shorten(f"notification {channel}")
    return ParsedCall(
        "postgres", signature, writes=False, outcome="data", may_write=False, content=content
    )


def _error_code(body: bytes) -> str:
    code = _SQLSTATE.search(body)
    return code[1].decode() if code else "error"


def _record(execution: Execution, kind: bytes, body: bytes) -> None:
    """Record a message that ends a statement."""
    if kind == b"E":
        execution.error = _error_code(body)
        is_certain = not execution.error.startswith(_UNCERTAIN_ERRORS)
        execution.is_undone = is_certain and execution.exposure.is_atomic
        if not execution.transaction.is_explicit:  # an explicit one may have savepoints
            execution.transaction.changed = False
    elif kind == b"s":
        execution.call.status = "suspended"
    elif tag := _TAG.fullmatch(body):
        verb = tag[1].decode()
        count = tag[2]
        if verb == "ROLLBACK" and execution.only_commits:
            execution.error = verb  # the transaction had failed
            execution.is_undone = execution.exposure.is_atomic
        is_control = verb in ("BEGIN", "COMMIT", "SET", "SAVEPOINT", "RELEASE")
        if count != b"0" and not is_control:
            execution.has_rows = True
        execution.call.status = f"{verb} {count.decode()}" if count else verb
