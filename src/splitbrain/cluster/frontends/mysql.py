"""The MySQL front end: authentication, sessions and responses.

The mysql-mimic package also implements this protocol, but is not suitable. It keeps a connection
open after rejecting its login, substitutes the parameters of prepared statements without escaping
them, and cannot send conflict error numbers or affected-row counts. Instead, ``mysql_packets``
implements the few packets that are needed, and sqlglot parses the SQL.

**Transaction outcomes.** After error 1213 (a conflict) or 1205 (no store responded in time), the
transaction was definitely rolled back. If the outcome is unknown, the server closes the connection
without a response, as MySQL clients expect.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import secrets
import socket
import ssl
import string
from typing import Final

from pymysql.constants import CLIENT, COMMAND, ER, SERVER_STATUS

from splitbrain.cluster.frontends import mysql_packets as packets
from splitbrain.cluster.frontends.sockets import exactly, streams
from splitbrain.cluster.frontends.sql.errors import (
    MALFORMED,
    SUPPORTED,
    SqlError,
    rollback_error,
    unsupported,
)
from splitbrain.cluster.frontends.sql.scope import Result
from splitbrain.cluster.frontends.sql.sessions import Session
from splitbrain.cluster.frontends.sql.syntax import parsed
from splitbrain.cluster.frontends.sql.values import ANY
from splitbrain.cluster.frontends.sql.variables import VERSION
from splitbrain.cluster.frontends.tables import Backend
from splitbrain.errors import Definite, Undetermined

_LOGIN_TIMEOUT_S: Final = 10.0
_LOGIN_BYTES_MAX: Final = 2**16
_PACKET_BYTES_MAX: Final = 2**24 - 1
_STATEMENTS_MAX: Final = 10_000
_RESET_CONNECTION: Final = 31

# sqlglot logs warnings for statements that this front end rejects anyway.
logging.getLogger("sqlglot").setLevel(logging.ERROR)


class _ConnectionLost(Exception):
    """Closes the connection without a response."""


_CONNECTION_ERRORS: Final = (_ConnectionLost, OSError, EOFError, TimeoutError, SqlError)
"""The exceptions that end a connection without COM_QUIT. SqlError does so only before login."""


class MySqlConnection:
    """One client's connection.

    Args:
        client: the cluster client, shared by all connections.
        password: the password for all users (empty: no authentication).
        tls: the TLS context to offer to clients.
        needs_tls: reject logins that do not use TLS.
    """

    def __init__(
        self,
        client: Backend,
        *,
        password: str = "",
        tls: ssl.SSLContext | None = None,
        needs_tls: bool = False,
    ) -> None:
        self._client = client
        self._password, self._tls, self._needs_tls = password, tls, needs_tls
        self._sequence = 0
        self._flags = 0
        self._connection_id = secrets.randbits(31)
        self._session = Session(client, "", self._connection_id)
        self._prepared: dict[int, packets.Prepared] = {}
        self._statement_numbers = itertools.count(1)
        self._reader: asyncio.StreamReader
        self._writer: asyncio.StreamWriter

    async def serve(self, connection: socket.socket) -> None:
        """Serve the client until it disconnects, then roll back any open transaction."""
        with contextlib.suppress(*_CONNECTION_ERRORS):
            try:
                async with asyncio.timeout(_LOGIN_TIMEOUT_S):
                    nonce, login = await self._greet(connection)
                    tls = self._tls if login.starts_tls else None
                    reader, writer = await streams(connection, tls)
            except BaseException:
                connection.close()
                raise
            await self.serve_streams(reader, writer, login, nonce)

    async def serve_streams(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        login: packets.Login,
        nonce: bytes = b"",
    ) -> None:
        """Serve a client that has responded to the greeting with ``login``."""
        self._reader, self._writer = reader, writer
        with contextlib.suppress(*_CONNECTION_ERRORS):
            try:
                async with asyncio.timeout(_LOGIN_TIMEOUT_S):
                    is_open = await self._log_in(login, nonce)
                while is_open:
                    is_open = await self._command(await self._receive(_PACKET_BYTES_MAX))
            finally:
                self._writer.close()
                await self._session.transactions.roll_back()

    # -- packets ----------------------------------------------------------------------------

    async def _receive(self, bytes_max: int) -> bytes:
        async with self._timeout("wait_timeout"):
            header = await self._reader.readexactly(4)
        size, self._sequence = int.from_bytes(header[:3], "little"), header[3] + 1
        if size >= bytes_max:
            self._send(
                packets.error(
                    SqlError(
                        ER.NET_PACKET_TOO_LARGE,
                        "the client sent a packet that is too large for this server",
                    )
                )
            )
            await self._writer.drain()
            raise _ConnectionLost
        async with self._timeout("net_read_timeout"):
            return await self._reader.readexactly(size)

    def _timeout(self, variable: str) -> asyncio.Timeout:
        return asyncio.timeout(self._session.variables[variable])

    async def _drain(self) -> None:
        """Send the buffered packets. Raise TimeoutError if the client stops reading for too long."""
        while True:
            buffered = self._writer.transport.get_write_buffer_size()
            try:
                async with self._timeout("net_write_timeout"):
                    return await self._writer.drain()
            except TimeoutError:
                if self._writer.transport.get_write_buffer_size() >= buffered:
                    self._writer.transport.abort()
                    raise

    def _send(self, data: bytes) -> None:
        """Buffer a packet, splitting it if it is too large."""
        while True:
            chunk, data = data[:_PACKET_BYTES_MAX], data[_PACKET_BYTES_MAX:]
            self._writer.write(
                len(chunk).to_bytes(3, "little") + bytes([self._sequence % 256]) + chunk
            )
            self._sequence += 1
            if len(chunk) < _PACKET_BYTES_MAX:
                return

    @property
    def _status(self) -> int:
        in_txn = (
            SERVER_STATUS.SERVER_STATUS_IN_TRANS if self._session.transactions.is_open else 0
        )
        autocommit = self._session.variables["autocommit"]
        return in_txn | (SERVER_STATUS.SERVER_STATUS_AUTOCOMMIT if autocommit else 0)

    # -- login ------------------------------------------------------------------------------

    async def _greet(self, connection: socket.socket) -> tuple[bytes, packets.Login]:
        """Send the greeting, and return its nonce and the client's handshake response."""
        letters = string.ascii_letters + string.digits
        nonce = "".join(secrets.choice(letters) for _ in range(20)).encode()
        greeting = packets.greeting(
            VERSION, self._connection_id, nonce, self._status, tls=self._tls is not None
        )
        loop = asyncio.get_running_loop()
        await loop.sock_sendall(connection, len(greeting).to_bytes(4, "little") + greeting)
        header = await exactly(connection, 4)
        size, self._sequence = int.from_bytes(header[:3], "little"), header[3] + 1
        return nonce, packets.Login.read(await exactly(connection, min(size, _LOGIN_BYTES_MAX)))

    async def _log_in(self, login: packets.Login, nonce: bytes) -> bool:
        """Handle the login, and return whether it was accepted."""
        encrypted = login.starts_tls
        if encrypted:
            login = packets.Login.read(await self._receive(_LOGIN_BYTES_MAX))
        try:
            if self._needs_tls and not encrypted:
                raise SqlError(
                    ER.ACCESS_DENIED_ERROR,
                    "the connection was rejected because it does not use TLS; reconnect with "
                    "TLS enabled",
                )
            if self._password:
                await self._check_password(login, nonce)
            self._flags = login.flags
            self._session = Session(self._client, login.user, self._connection_id)
            if login.database:
                await self._session.use(login.database)
        except SqlError as failure:
            self._send(packets.error(failure))
            await self._writer.drain()
            return False
        self._send(packets.ok(self._status))
        await self._writer.drain()
        return True

    async def _check_password(self, login: packets.Login, nonce: bytes) -> None:
        proof = login.proof
        if login.plugin != packets.PLUGIN:
            self._send(packets.switch(nonce))
            proof = await self._receive(_LOGIN_BYTES_MAX)
        if len(proof) != 32 or not packets.proves(self._password, nonce, proof):
            using = "YES" if proof.strip(b"\0") else "NO"
            raise SqlError(
                ER.ACCESS_DENIED_ERROR,
                f"Access denied for user '{login.user}' (using password: {using})",
            )
        self._send(packets.FAST_LOGIN)

    # -- commands ---------------------------------------------------------------------------

    async def _command(self, data: bytes) -> bool:
        """Execute one command, and return whether the connection stays open."""
        command, packet = data[0] if data else -1, packets.Reader(data[1:])
        if command == COMMAND.COM_QUIT:
            return False
        try:
            await self._dispatch(command, packet)
        except (SqlError, Definite, *MALFORMED) as error:
            self._session.has_warnings = True
            self._send(packets.error(_sql_error(error)))
        except Undetermined:
            raise _ConnectionLost from None
        await self._drain()
        return True

    async def _dispatch(self, command: int, packet: packets.Reader) -> None:
        if command == COMMAND.COM_QUERY:
            statement = parsed(_sql(packet))
            result = Result() if statement is None else await self._session.run(statement)
            self._reply(result, binary=False)
        elif command == COMMAND.COM_STMT_PREPARE:
            await self._prepare(_sql(packet))
        elif command == COMMAND.COM_STMT_EXECUTE:
            prepared = self._statement(packet.number(4))
            if packet.number(1):
                raise unsupported("a server-side cursor", "fetch all rows at once instead")
            packet.take(4)
            values = prepared.values(packet, self._session.variables.literal_type)
            result = await self._session.run(prepared.statement, values, prepared.database)
            self._reply(result, binary=True)
        elif command == COMMAND.COM_STMT_SEND_LONG_DATA:
            if target := self._prepared.get(packet.number(4)):
                target.add_long_data(packet.number(2), packet.take(packet.remaining))
        elif command == COMMAND.COM_STMT_CLOSE:
            self._prepared.pop(packet.number(4), None)
        else:
            await self._handle_simple_command(command, packet)

    async def _handle_simple_command(self, command: int, packet: packets.Reader) -> None:
        """Handle the commands whose response is an OK packet."""
        if command == COMMAND.COM_INIT_DB:
            await self._session.use(packet.take(packet.remaining).decode("utf-8", "replace"))
        elif command == COMMAND.COM_STMT_RESET:
            self._statement(packet.number(4)).long_data.clear()
        elif command == _RESET_CONNECTION:
            await self._session.transactions.roll_back()
            self._prepared.clear()
            self._session = Session(
                self._client, self._session.user, self._connection_id, self._session.database
            )
        elif command != COMMAND.COM_PING:
            raise SqlError(
                ER.UNKNOWN_COM_ERROR, f"command {command} is not supported; {SUPPORTED}"
            )
        self._send(packets.ok(self._status))

    def _reply(self, result: Result, *, binary: bool) -> None:
        if result.columns is None:
            count = result.changed
            if self._flags & CLIENT.FOUND_ROWS and result.matched is not None:
                count = result.matched
            self._send(packets.ok(self._status, count))
            return
        names = [name for name, _ in result.columns]
        types = [
            packets.resolved(type_, (row[index] for row in result.rows))
            for index, (_, type_) in enumerate(result.columns)
        ]
        end = packets.end(self._status)
        response = [packets.length(len(names)), *map(packets.column, names, types)]
        response += (end, *(packets.row(row, types, binary=binary) for row in result.rows), end)
        # Build all packets first, so that an error never follows a partial result
        for packet in response:
            self._send(packet)

    async def _prepare(self, sql: str) -> None:
        statement = parsed(sql)
        if statement is None:
            raise unsupported(
                "preparing a statement that contains only comments",
                "send the text of an SQL statement to prepare",
            )
        if len(self._prepared) >= _STATEMENTS_MAX:
            raise SqlError(
                ER.MAX_PREPARED_STMT_COUNT_REACHED,
                f"Cannot create more than {_STATEMENTS_MAX} prepared statements; close some "
                "first",
            )
        columns = await self._session.describe(statement)
        parameters = [("?", ANY)] * len(statement.parameters)
        if max(len(columns), len(parameters)) >= 2**16:
            raise unsupported(
                "a statement with more than 65,535 parameters or columns",
                "split the statement into smaller ones",
            )
        number = next(self._statement_numbers)
        self._prepared[number] = packets.Prepared(
            statement=statement, database=self._session.database
        )
        self._send(packets.prepared(number, len(columns), len(parameters)))
        for definitions in (parameters, columns):
            for name, type_ in definitions:
                self._send(packets.column(name, type_))
            if definitions:
                self._send(packets.end(self._status))

    def _statement(self, number: int) -> packets.Prepared:
        if number not in self._prepared:
            raise SqlError(
                ER.UNKNOWN_STMT_HANDLER, f"Unknown prepared statement handler ({number})"
            )
        return self._prepared[number]


def _sql(packet: packets.Reader) -> str:
    """Decode a statement, preserving invalid UTF-8 because it may be part of a binary literal."""
    return packet.take(packet.remaining).decode("utf-8", "surrogateescape")


def _sql_error(error: BaseException) -> SqlError:
    if isinstance(error, SqlError):
        return error
    if isinstance(error, Definite):
        return rollback_error(error)
    if isinstance(error, RecursionError):
        return unsupported(
            "a statement that is nested this deeply",
            "reduce the nesting of the statement's expressions",
        )
    return SqlError(ER.UNKNOWN_ERROR, f"The statement could not be executed: {error!r:.200}")
