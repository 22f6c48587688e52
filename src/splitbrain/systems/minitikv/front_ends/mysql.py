"""A session with the MySQL front end, which sends the same statements as ``--system mysql``."""

from __future__ import annotations

import functools
import struct
from collections.abc import Sequence
from typing import Any, Final, TypeVar

import pymysql
from pymysql.constants import CLIENT, COMMAND, ER, FIELD_TYPE
from pymysql.converters import escape_item

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.cluster.frontends import mysql_packets as packets
from splitbrain.cluster.frontends.mysql import MySqlConnection
from splitbrain.contracts.workload import Body, TxnOptions
from splitbrain.errors import Definite, HarnessError, Undetermined
from splitbrain.systems.common.sql_connection import Answer
from splitbrain.systems.minitikv.front_ends.base import FrontEndSession, Pipe
from splitbrain.systems.mysql.session import IN_DATABASE, outcome
from splitbrain.systems.sql.layout import Layout
from splitbrain.systems.sql.options import DELETE_INSERT, ON_CONFLICT
from splitbrain.systems.sql.session import TxnSession, _Txn
from splitbrain.systems.sql.variants import Variant

T = TypeVar("T")

_LOGIN: Final = packets.Login(flags=CLIENT.PROTOCOL_41 | CLIENT.FOUND_ROWS, user="test")
_OK, _END, _ERROR = b"\x00", b"\xfe", b"\xff"
_EXPECTED_ERRORS: Final = (
    ER.LOCK_DEADLOCK,
    ER.LOCK_WAIT_TIMEOUT,
    ER.DUP_ENTRY,
    ER.NO_SUCH_TABLE,
)
_TABLE: Final = "test.kv"
_ROWS_TABLE: Final = (
    f"CREATE TABLE {_TABLE}_rows "
    "(id INTEGER PRIMARY KEY, g INTEGER NOT NULL, v INTEGER NOT NULL)"
)
"""The table of the ``predicate`` workload, without the indexes that the front end rejects."""


class Connection:
    """Implements ``sql.driver.Connection``.

    Args:
        prepares: whether statements with parameters are sent as prepared statements.
    """

    def __init__(self, pipe: Pipe, *, prepares: bool) -> None:
        self._pipe, self._prepares = pipe, prepares
        self._prepared: dict[str, bytes] = {}

    @property
    def closed(self) -> bool:
        return self._pipe.is_closing()

    async def wait_for_login(self) -> None:
        await self._packet()

    async def ask(self, statement: str, *values: object) -> Answer:
        if not (values and self._prepares):
            text = statement % tuple(escape_item(value, "utf8") for value in values)
            request = _request(COMMAND.COM_QUERY, text.encode())
            return await self._pipe.exchange(request, self._answer)
        if statement not in self._prepared:
            request = _request(COMMAND.COM_STMT_PREPARE, statement.replace("%s", "?").encode())
            self._prepared[statement] = await self._pipe.exchange(request, self._statement_id)
        request = _request(
            COMMAND.COM_STMT_EXECUTE, self._prepared[statement] + _parameters(values)
        )
        return await self._pipe.exchange(request, functools.partial(self._answer, binary=True))

    async def commit(self) -> None:
        await self.ask("COMMIT")

    async def confirm(self) -> None:
        """Do nothing, because the front end has no primary."""

    async def close(self) -> None:
        self._pipe.close()

    async def _packet(self) -> bytes:
        """Read a packet, and raise the outcome of the statement if the packet is an error."""
        header = await self._pipe.responses.readexactly(4)
        data = await self._pipe.responses.readexactly(int.from_bytes(header[:3], "little"))
        if data[:1] == _ERROR:
            error = pymysql.Error(int.from_bytes(data[1:3], "little"), data[9:].decode())
            if error.args[0] not in _EXPECTED_ERRORS:
                raise HarnessError(f"the MySQL front end rejected a valid statement: {error}")
            raise outcome(error)
        return data

    async def _packets(self) -> list[bytes]:
        """Read the packets up to the next EOF packet."""
        received = []
        while (data := await self._packet())[:1] != _END:
            received.append(data)
        return received

    async def _statement_id(self) -> bytes:
        data = await self._packet()
        for count in struct.unpack_from("<HH", data, 5):  # of columns and of parameters
            if count:
                await self._packets()
        return data[1:5]

    async def _answer(self, *, binary: bool = False) -> Answer:
        data = await self._packet()
        if data[:1] == _OK:
            return Answer((), packets.Reader(data[1:]).length())
        types = [column[-6] for column in await self._packets()]
        rows = [_row(row, types, binary=binary) for row in await self._packets()]
        return Answer(rows, len(rows))


def _request(command: int, data: bytes) -> bytes:
    return struct.pack("<IB", len(data) + 1, command) + data


def _parameters(values: Sequence[object]) -> bytes:
    """Encode integers and strings for COM_STMT_EXECUTE."""
    types, data = b"", b""
    for value in values:
        is_integer = isinstance(value, int)
        types += struct.pack("<H", FIELD_TYPE.LONGLONG if is_integer else FIELD_TYPE.VAR_STRING)
        data += struct.pack("<q", value) if is_integer else packets.sized(str(value).encode())
    no_cursor, iterations, nulls, has_types = 0, 1, bytes((len(values) + 7) // 8), b"\1"
    return struct.pack("<BI", no_cursor, iterations) + nulls + has_types + types + data


def _row(data: bytes, types: Sequence[int], *, binary: bool) -> list[str]:
    """Decode a row of a table whose columns are all NOT NULL."""
    packet = packets.Reader(data)
    if binary:
        packet.take(1 + (len(types) + 9) // 8)
    return [
        str(packet.struct("q"))
        if binary and field_type == FIELD_TYPE.LONGLONG
        else packet.sized().decode(errors="backslashreplace")
        for field_type in types
    ]


class MySqlSession(FrontEndSession):
    """The ``txn`` session of SQL systems, connected to the MySQL front end."""

    system = "the MySQL front end"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        is_serializable = self._options.isolation == "serializable"
        variant = Variant(upserts=(ON_CONFLICT, ON_CONFLICT, DELETE_INSERT))
        self._layout = Layout(IN_DATABASE, _TABLE, variant, self._stream.randrange(2**32))
        self._single_statements = Layout(IN_DATABASE, _TABLE, Variant())
        self._session = TxnSession(
            self._connection,
            self._layout,
            "serializable" if is_serializable else "repeatable-read",
        )
        self._current: Connection | None = None

    async def create_tables(self) -> None:
        """Create the tables unless they exist, and raise ``Definite`` if that may have failed."""
        connection = await self._connection()
        try:
            for statement in (*self._layout.make, _ROWS_TABLE):
                await connection.ask(statement.replace("TABLE", "TABLE IF NOT EXISTS", 1))
        except Undetermined as error:
            raise Definite(error.code, "the tables were not created") from error

    async def _connection(self) -> Connection:
        if self._current is None or self._current.closed:
            serve = functools.partial(MySqlConnection(self).serve_streams, login=_LOGIN)
            self._current = Connection(
                self._connect(serve), prepares=self._stream.random() < 0.5
            )
            await self._current.wait_for_login()
        return self._current

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        return await self._session.transact(body, options, footprint)

    async def _autocommit(self, body: Body[T]) -> T:
        return await body(_Txn(await self._connection(), self._single_statements))
