"""The protocol of MySQL and MariaDB. A call is a COM_QUERY, an execution or a fetch."""

from __future__ import annotations

import contextlib
import struct
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from splitbrain.substrates.proxy.knowledge import NO_CATALOG, SqlCatalog
from splitbrain.substrates.proxy.protocols import values
from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.mysql_errors import MySQLErrors, packet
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

_PACKET_BYTES_MAX = 0xFFFFFF
_OK, _LOCAL_FILE, _EOF, _ERROR = b"\0", b"\xfb", b"\xfe", b"\xff"
_NULL = b"\xfb"
_PROGRESS = b"\xff\xff\xff"  # MariaDB reports progress as error 65535

# Capabilities. MariaDB's own are the upper 32 bits.
_LONG_PASSWORD = 1  # MariaDB clears this to announce its own capabilities
_COMPRESSION = 1 << 5 | 1 << 26
_PROTOCOL_41 = 1 << 9
_SSL = 1 << 11
_DEPRECATE_EOF = 1 << 24
_OPTIONAL_METADATA = 1 << 25
_QUERY_ATTRIBUTES = 1 << 27
_CACHE_METADATA = 1 << 36

# Status flags
_IN_TRANSACTION, _AUTOCOMMIT, _MORE_RESULTS = 0x1, 0x2, 0x8
_CURSOR_EXISTS, _NO_BACKSLASH_ESCAPES = 0x40, 0x200

# Commands
_QUIT, _QUERY, _FIELD_LIST, _STATISTICS, _CHANGE_USER = 0x01, 0x03, 0x04, 0x09, 0x11
_PREPARE, _EXECUTE, _SEND_LONG_DATA, _CLOSE, _FETCH = 0x16, 0x17, 0x18, 0x19, 0x1C
_RESET_CONNECTION, _BULK_EXECUTE = 0x1F, 0xFA
_INIT_DB, _REFRESH, _PROCESS_KILL, _DEBUG, _PING = 0x02, 0x07, 0x0C, 0x0D, 0x0E
_RESET_STATEMENT, _SET_OPTION = 0x1A, 0x1B
_WITH_RESULTS = (_QUERY, _EXECUTE, _BULK_EXECUTE)
_WITHOUT_REPLY = (_QUIT, _SEND_LONG_DATA, _CLOSE)
_WITH_ONE_PACKET = (
    _INIT_DB,
    _REFRESH,
    _STATISTICS,
    _PROCESS_KILL,
    _DEBUG,
    _PING,
    _RESET_STATEMENT,
    _SET_OPTION,
    _RESET_CONNECTION,
)
_WITH_REPLY = (*_WITH_RESULTS, *_WITH_ONE_PACKET, _FIELD_LIST, _CHANGE_USER, _PREPARE, _FETCH)

_LAST_PREPARED = b"\xff\xff\xff\xff"
"""MariaDB's ID for a statement whose own ID is not yet known."""
_COMMAND_STATEMENTS = {
    _FETCH: SqlStatement("call", "FETCH ?", effect=SqlEffect.READS, content=b"FETCH"),
    _REFRESH: SqlStatement("housekeeping", "COM_REFRESH", may_commit=True),
    _PROCESS_KILL: SqlStatement("housekeeping", "COM_PROCESS_KILL"),
    _DEBUG: SqlStatement("housekeeping", "COM_DEBUG"),
}
_FLOAT_FORMATS = {4: "<f", 5: "<d"}
_TIME_TYPES = (7, 10, 11, 12)
_VALUE_SIZES = {1: 1, 2: 2, 3: 4, 4: 4, 5: 8, 6: 0, 8: 8, 9: 4, 13: 2}
"""The sizes of binary values by type. Values of the other types start with their length."""


def is_greeting(start: bytes) -> bool:
    """Return whether the first 5 bytes of a connection are those of a MySQL server."""
    # A length of 3 bytes, the sequence number 0, and the protocol version 10.
    return start[2:] == b"\0\0\x0a" and int.from_bytes(start[:2], "little") >= 32


@dataclass(slots=True)
class _PreparedStatement:
    """A prepared statement.

    Attributes:
        types: the types of its parameters, which a client need not send again.
        has_long_data: whether a parameter of the next execution was sent in advance.
        lost_types: the encoded types, if they were in a request that an error has replaced.
    """

    statements: Sequence[SqlStatement] = UNKNOWN
    types: list[int] = field(default_factory=list)
    has_long_data: bool = False
    lost_types: bytes = b""


class _Request(NamedTuple):
    command: int
    execution: Execution | None = None
    prepares: _PreparedStatement | None = None


class _Fields:
    """Reads the fields of a packet."""

    def __init__(self, payload: bytes, position: int = 0) -> None:
        self._payload = payload
        self.position = position

    def take(self, size: int) -> bytes:
        self.position += size
        if self.position > len(self._payload):
            raise Unreadable
        return self._payload[self.position - size : self.position]

    def integer(self, size: int) -> int:
        return int.from_bytes(self.take(size), "little")

    def length(self) -> int:
        """Read a length-encoded integer."""
        first = self.integer(1)
        if first < 0xFC:
            return first
        size = {0xFC: 2, 0xFD: 3}.get(first, 8)
        return self.integer(size)

    def value(self, kind: int) -> bytes:
        """Read a binary value of a type, and return it as text."""
        data = self.take(_VALUE_SIZES[kind] if kind in _VALUE_SIZES else self.length())
        if kind in _FLOAT_FORMATS:
            return repr(struct.unpack(_FLOAT_FORMATS[kind], data)[0]).encode()
        if kind in _VALUE_SIZES or kind in _TIME_TYPES:
            return b"%d" % int.from_bytes(data[:12], "little", signed=True)
        return data

    def rest(self) -> bytes:
        return self._payload[self.position :]


class MySQL:
    def __init__(self, catalog: SqlCatalog = NO_CATALOG) -> None:
        self._catalog = catalog
        self._capabilities = 0
        self._dialect = LexicalRules("mysql", backslashes=True)
        self._session = TransactionTracker("mysql")
        self._statements: PreparedStatements[_PreparedStatement] = PreparedStatements()
        self._pending: deque[_Request] = deque()
        self._file_requested = False
        self._errors = MySQLErrors()

    def unanswered(self) -> Iterable[ParsedCall]:
        return (request.execution.call for request in self._pending if request.execution)

    def requests(self, client: ByteStream) -> Reading[None]:
        response = yield from _read_packet(client, 32)
        capabilities = _Fields(response).integer(4)
        client.release()
        if capabilities & _SSL:
            raise Unreadable("tls")
        if not capabilities & _LONG_PASSWORD:
            capabilities |= _Fields(response, 28).integer(4) << 32
        self._capabilities &= capabilities
        if self._capabilities & _COMPRESSION or not capabilities & _PROTOCOL_41:
            raise Unreadable
        if self._capabilities & _QUERY_ATTRIBUTES:
            self._errors.query_head += b"\0\1"  # no attributes, in one set
        while True:
            client.release()
            client.hold(HELD_BYTES_MAX)  # an injected error replaces the whole packet
            header = yield from client.peek(4)
            sequence_number = header[3]
            is_command = sequence_number == 0 and not self._file_requested
            payload = yield from _read_packet(client, TEXT_BYTES_MAX if is_command else 1)
            if not is_command:  # a part of a login or of a file
                if not payload:  # an empty packet ends a file
                    self._file_requested = False
            elif request := self._request(payload, 4 + int.from_bytes(header[:3], "little")):
                self._pending.append(request)
                if request.execution:
                    client.mark(request.execution.call)

    def _request(self, payload: bytes, size: int) -> _Request | None:
        fields = _Fields(payload)
        is_cut = len(payload) >= TEXT_BYTES_MAX
        command = fields.integer(1)
        if command == _CLOSE:
            self._statements.forget(fields.take(4))
        elif command == _SEND_LONG_DATA:
            self._statements.get(fields.take(4), _PreparedStatement()).has_long_data = True
        if command in _WITHOUT_REPLY:
            return None
        if command not in _WITH_REPLY:
            raise Unreadable
        statements: Sequence[SqlStatement] = ()
        prepared = _PreparedStatement()
        if command == _PREPARE:
            prepared = _PreparedStatement(
                analyze(fields.rest(), self._dialect, catalog=self._catalog, is_cut=is_cut)
            )
            self._statements.put(_LAST_PREPARED, prepared)
            return _Request(command, prepares=prepared)
        if command == _QUERY:
            if self._capabilities & _QUERY_ATTRIBUTES:
                _skip_attributes(fields)
            statements = analyze(
                fields.rest(), self._dialect, catalog=self._catalog, is_cut=is_cut
            )
        elif command in (_EXECUTE, _BULK_EXECUTE):
            prepared = self._statements.get(fields.take(4), _PreparedStatement())
            parameters = self._parameters(fields, prepared) if command == _EXECUTE else None
            statements = bind(prepared.statements, parameters)
        elif command in _COMMAND_STATEMENTS:
            statements = [_COMMAND_STATEMENTS[command]]
        execution = self._session.execute(statements)
        is_replaceable = command in (_QUERY, _EXECUTE) and not prepared.has_long_data
        if execution and size <= HELD_BYTES_MAX:
            errors = self._errors.possible(statements, execution)
            execution.call.errors = errors if is_replaceable else ()
            self._allow_substitution(execution.call, statements[0], prepared, size)
        prepared.has_long_data = False
        return _Request(command, execution)

    def _allow_substitution(
        self, call: ParsedCall, statement: SqlStatement, prepared: _PreparedStatement, size: int
    ) -> None:
        def substitute(data: bytes, error: str) -> bytes:
            if not (error or prepared.lost_types):
                return data
            request = data[:size]
            if request[4] == _EXECUTE and statement.placeholders:
                with contextlib.suppress(Unreadable):
                    request, types = self._with_types(request[4:], prepared)
                    prepared.lost_types = types if error else b""
            if error:
                request = self._errors.requests(call, error, statement)
            return request + data[size:]

        call.substitute = substitute

    def _with_types(self, payload: bytes, prepared: _PreparedStatement) -> tuple[bytes, bytes]:
        """Return the packet of an execution with any lost types, and the types that it has."""
        has_names = bool(self._capabilities & _QUERY_ATTRIBUTES)
        fields = _Fields(payload, 10)  # after the ID, the flags and the iteration count
        count = fields.length() if has_names else len(prepared.types)
        fields.take((count + 7) // 8)
        start = fields.position
        if fields.integer(1):
            _read_types(fields, count, has_names=has_names)
            return packet(payload), payload[start : fields.position]
        types = prepared.lost_types
        return packet(payload[:start] + (types or b"\0") + fields.rest()), types

    def _parameters(self, fields: _Fields, prepared: _PreparedStatement) -> bytes | None:
        """Return the values of an execution, or None if they cannot be read."""
        count = sum(statement.placeholders for statement in prepared.statements)
        if not count:
            return b""
        has_names = bool(self._capabilities & _QUERY_ATTRIBUTES)
        try:
            fields.take(5)  # the flags and the iteration count
            total = fields.length() if has_names else count  # attributes follow the parameters
            nulls = fields.integer((total + 7) // 8)
            has_new_types = fields.integer(1)
            if has_new_types:
                prepared.types = _read_types(fields, total, has_names=has_names)
            if prepared.has_long_data or len(prepared.types) < count:
                return None
            return values.join([b"", *_read_values(fields, prepared.types[:count], nulls)])
        except Unreadable:
            return None

    def replies(self, server: ByteStream) -> Reading[None]:
        self._capabilities = _offered_capabilities((yield from _read_packet(server, 1024)))
        if not self._capabilities & _LONG_PASSWORD:
            self._errors.product = "MariaDB"
        yield from self._read_login(server)
        while True:
            server.release()
            yield from server.peek(1)
            if not self._pending:  # an error before the server closes an idle connection
                yield from _read_packet(server, 0)
                continue
            request = self._pending[0]
            if request.execution:
                yield from self._errors.edit_reply(server, request.execution.call)
            status = yield from self._read_reply(server, request)
            self._pending.popleft()
            if execution := request.execution:
                execution.complete()
                is_idle = status is not None and not status & _IN_TRANSACTION
                if is_idle and execution.writes and execution.transaction.changed:
                    execution.commits = True  # DDL commits the open transaction
                server.mark(execution.finish(is_committed=is_idle, is_idle=is_idle))
            self._synchronize(status, execution)

    def _synchronize(self, status: int | None, execution: Execution | None) -> None:
        """Correct the session's state after a reply. An error has no status flags."""
        session = self._session
        if status is not None:
            self._dialect = LexicalRules(
                "mysql", backslashes=not status & _NO_BACKSLASH_ESCAPES
            )
            session.autocommit = bool(status & _AUTOCOMMIT)
        if self._pending:
            return
        if status is not None:
            session.is_open = bool(status & _IN_TRANSACTION)
            session.is_certain = True
        if not session.is_open or (execution and execution.error == "1213"):  # a deadlock
            session.end_transaction()

    def _read_login(self, server: ByteStream) -> Reading[None]:
        while True:
            server.release()
            payload = yield from _read_packet(server, 32)
            if payload[:1] == _OK:
                _, status = _parse_ok(payload)
                self._synchronize(status, None)
            if payload[:1] in (_OK, _ERROR):
                return

    def _read_reply(self, server: ByteStream, request: _Request) -> Reading[int | None]:
        """Read a whole reply, and return its last status flags."""
        command, execution = request.command, request.execution
        if command in _WITH_RESULTS:
            while True:
                status = yield from self._read_result(server, request)
                if status is None or not status & _MORE_RESULTS:
                    return status
                server.release()  # the client may use this result while a procedure continues
        if command in (_FETCH, _FIELD_LIST):
            return (yield from self._read_rows(server, request))
        if command == _CHANGE_USER:
            self._session.end_transaction()
            yield from self._read_login(server)
            return None
        payload = yield from _read_packet(server, 32)
        if payload[:1] == _ERROR:
            return _fail(execution, payload)
        if payload[:1] != _OK or command == _STATISTICS:
            return None
        if not request.prepares:
            _, status = _parse_ok(payload)
            return status
        yield from self._read_preparation(server, payload, request.prepares)
        return None

    def _read_preparation(
        self, server: ByteStream, payload: bytes, prepared: _PreparedStatement
    ) -> Reading[None]:
        """Record a statement's ID, and skip the definitions of its columns and parameters."""
        fields = _Fields(payload, 1)
        self._statements.put(fields.take(4), prepared)
        metadata_follows = payload[12:13]
        if self._capabilities & _OPTIONAL_METADATA and metadata_follows == b"\0":
            return
        columns = fields.integer(2)
        parameters = fields.integer(2)
        for count in (columns, parameters):
            ends_with_eof = count > 0 and not self._capabilities & _DEPRECATE_EOF
            for _ in range(count):
                yield from _read_packet(server, 0)
            if ends_with_eof:
                yield from _read_packet(server, 0)

    def _read_result(self, server: ByteStream, request: _Request) -> Reading[int | None]:
        execution = request.execution
        while True:
            first = (yield from server.peek(5))[4:]  # the byte after the header
            if execution:
                server.hold(HELD_BYTES_MAX if first in (_OK, _ERROR) else ROWS_BYTES_MAX)
            payload = yield from _read_packet(server, 32)
            if first != _LOCAL_FILE and not payload.startswith(_PROGRESS):
                break
            if first == _LOCAL_FILE:
                self._file_requested = True
            server.release()
        if first == _ERROR:
            return _fail(execution, payload)
        if first == _OK:
            affected, status = _parse_ok(payload)
            if execution:
                is_uncounted_write = execution.writes and not execution.counts_rows
                if affected > 0 or is_uncounted_write:
                    execution.has_rows = True
                execution.call.status = f"OK {affected}" if execution.counts_rows else "OK"
            return status
        return (yield from self._read_result_set(server, request, _Fields(payload)))

    def _read_result_set(
        self, server: ByteStream, request: _Request, header: _Fields
    ) -> Reading[int | None]:
        columns = header.length()
        may_omit_metadata = self._capabilities & (_OPTIONAL_METADATA | _CACHE_METADATA)
        if may_omit_metadata and header.rest() == b"\0":
            columns = 0
        for _ in range(columns):
            yield from _read_packet(server, 0)
        if not self._capabilities & _DEPRECATE_EOF:
            status = _status_of_eof((yield from _read_packet(server, 5)))
            if status & _CURSOR_EXISTS:
                return _open_cursor(request.execution, status)
        return (yield from self._read_rows(server, request))

    def _read_rows(self, server: ByteStream, request: _Request) -> Reading[int | None]:
        execution = request.execution
        rows = 0
        while True:
            start = yield from server.peek(5)
            # A row of the maximum length can begin with the same byte as the end of the rows.
            if start[4:] in (_EOF, _ERROR) and start[:3] != b"\xff\xff\xff":
                if execution:
                    server.hold(HELD_BYTES_MAX)
                payload = yield from _read_packet(server, 32)
                if not payload.startswith(_PROGRESS):
                    break
            else:
                row = yield from _read_packet(server, 0 if rows else values.RESULT_BYTES_MAX)
                if execution and execution.first_row is None:
                    execution.first_row = _text_row(row) if request.command == _QUERY else row
                rows += 1
        if payload[:1] == _ERROR:
            return _fail(execution, payload)
        if self._capabilities & _DEPRECATE_EOF:
            _, status = _parse_ok(payload)
        else:
            status = _status_of_eof(payload)
        if status & _CURSOR_EXISTS and not rows:
            return _open_cursor(execution, status)
        if execution:
            if rows:
                execution.has_rows = True
            execution.call.status = "1 row" if rows == 1 else f"{rows} rows"
        return status


def _read_packet(stream: ByteStream, keep: int) -> Reading[bytes]:
    """Consume a packet and its continuations, and return the start of its payload."""
    size = int.from_bytes((yield from stream.read(4))[:3], "little")
    payload = yield from stream.read(size, keep)
    while size == _PACKET_BYTES_MAX:
        size = int.from_bytes((yield from stream.read(4))[:3], "little")
        yield from stream.skip(size)
    return payload


def _offered_capabilities(greeting: bytes) -> int:
    # The server's version is followed by the connection's ID, 8 bytes of the nonce and a filler.
    fields = _Fields(greeting, greeting.index(b"\0") + 14)
    capabilities = fields.integer(2)
    fields.take(3)  # the collation and the status
    capabilities |= fields.integer(2) << 16
    fields.take(7)  # the length of the nonce, and a filler
    if not capabilities & _LONG_PASSWORD:
        capabilities |= fields.integer(4) << 32
    return capabilities


def _skip_attributes(fields: _Fields) -> None:
    count = fields.length()
    fields.length()  # the number of parameter sets
    if not count:
        return
    nulls = fields.integer((count + 7) // 8)
    fields.take(1)  # a flag that announces the types
    _read_values(fields, _read_types(fields, count, has_names=True), nulls)


def _read_types(fields: _Fields, count: int, *, has_names: bool) -> list[int]:
    types = []
    for _ in range(count):
        types.append(fields.integer(2) & 0xFF)
        if has_names:
            fields.take(fields.length())
    return types


def _read_values(fields: _Fields, types: Sequence[int], nulls: int) -> list[bytes]:
    return [
        values.NULL if nulls >> index & 1 else fields.value(kind)
        for index, kind in enumerate(types)
    ]


def _text_row(start: bytes) -> bytes | None:
    """Return the values that are complete in the start of a row."""
    fields = _Fields(start)
    row = []
    with contextlib.suppress(Unreadable):
        while rest := fields.rest():
            row.append(fields.take(1 if rest[:1] == _NULL else fields.length()))
    return values.join(row)


def _parse_ok(payload: bytes) -> tuple[int, int]:
    """Return the number of affected rows and the status flags."""
    fields = _Fields(payload, 1)
    affected = fields.length()
    fields.length()  # the last inserted ID
    return affected, fields.integer(2)


def _status_of_eof(payload: bytes) -> int:
    """Return the status flags, which follow the marker and the number of warnings."""
    return _Fields(payload, 3).integer(2)


def _fail(execution: Execution | None, payload: bytes) -> int | None:
    if execution:
        execution.error = str(_Fields(payload, 1).integer(2))
    return None


def _open_cursor(execution: Execution | None, status: int) -> int:
    if execution:
        execution.has_rows = True
        execution.call.status = "cursor"
    return status
