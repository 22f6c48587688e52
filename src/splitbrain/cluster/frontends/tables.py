r"""The storage format that SQL tables and MongoDB collections share in minitikv.

A row is a BSON document with all its fields, including those of the primary key. Format 1:

    key                                                   value
    "sb1" "d" text(database)                              the database name
    "sb1" "o" text(database)                              a ``DatabaseState`` (optional)
    "sb1" "t" text(database) text(table)                  the ``Table`` as JSON
    "sb1" "r" id text(database) text(table) part ...      the row as BSON (one part per key column)
    "sb1" "s" bytes(session)                              a session's last-write record as BSON

``id`` is the 8-byte start timestamp of the transaction that created the table, so the rows of a
dropped table never appear in a new table with the same name. ``text`` and the key parts use
order-preserving encodings, so a range of rows is a range of keys:

    integer      10, then the value plus 2**63 as 8 big-endian bytes
    text         20, then UTF-8 with 00 escaped as 00 ff, then 00 01
    bytes        30, then the bytes, escaped and terminated like text
    ObjectId     40, then 12 bytes
    datetime     50, then milliseconds since 1970, encoded like an integer

A new format must use a new prefix, so that no version reads rows in another format.

>>> low, high = part_of(-1), part_of(3)
>>> low < high < part_of("") < part_of("a") < part_of("a\0b") < part_of("ab") < part_of(b"")
True
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, Literal, Protocol, TypeAlias, TypeVar

import bson
import msgspec
from msgspec.structs import replace

from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.txn import Transaction
from splitbrain.cluster.client.txn_state import RETRYABLE
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.errors import Definite, Undetermined

Row: TypeAlias = Mapping[str, Any]
Name: TypeAlias = tuple[str, str]
"""A qualified table name: (database, table)."""
Kind: TypeAlias = Literal["integer", "double", "text", "bytes"]
DatabaseState: TypeAlias = Literal["", "pads", "dropped"]
"""For ``pads``, see ``Column``. ``dropped`` records that the built-in database was dropped."""

_PREFIX: Final = b"sb1"
_SIGN: Final = 2**63
_AFTER: Final = b"\xff"
"""Greater than the first byte of any part."""


class Column(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A column of a table.

    Attributes:
        length: the n in CHAR(n), VARCHAR(n), BINARY(n) or VARBINARY(n).
        between: the minimum and maximum values of an integer column.
        default: the default number, text or bytes, or None if it is absent or NULL.
        default_sql: how DESCRIBE displays the default, if that differs from its value.
        is_float: whether values have single precision. Older tables store FLOAT and REAL as DOUBLE.
        pads: whether comparisons ignore trailing spaces, as in the collation utf8mb4_bin.
    """

    name: str
    kind: Kind
    sql_type: str
    length: int = 0
    between: tuple[int, int] = (-_SIGN, _SIGN - 1)
    nullable: bool = True
    default: Any = None
    default_sql: str = ""
    is_float: bool = False
    pads: bool = False


class Table(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A table or collection.

    Attributes:
        id: the start timestamp of the transaction that created the table.
        key: the columns of the primary key.
        columns: the columns, or empty for a collection, whose documents can have any fields.
    """

    name: Name
    id: int
    key: tuple[str, ...]
    columns: tuple[Column, ...] = ()

    def key_of(self, row: Row) -> bytes:
        """Return the row's storage key.

        Raises:
            ValueError: a primary key field is missing or has an unsupported value.
        """
        return self.start(row.get(name) for name in self.key)

    def start(self, values: Iterable[object] = ()) -> bytes:
        """Return the key prefix of the rows whose primary key begins with these values."""
        return _key(b"r", *self.name, id=self.id) + b"".join(map(part_of, values))


class Span(msgspec.Struct, frozen=True):
    """The key range [start, end)."""

    start: bytes
    end: bytes

    @classmethod
    def below(cls, start: bytes) -> Span:
        """Return the range of all keys that extend this prefix."""
        return cls(start, start + _AFTER)


def _decode_table(data: bytes) -> Table:
    """Decode a stored table. Its JSON encodes binary default values as base64."""
    table = msgspec.json.decode(data, type=Table)
    columns = tuple(
        msgspec.structs.replace(column, default=base64.b64decode(column.default))
        if column.kind == "bytes" and column.default is not None
        else column
        for column in table.columns
    )
    return msgspec.structs.replace(table, columns=columns)


def _key(kind: bytes, *names: str, id: int | None = None) -> bytes:  # noqa: A002 - the name used in the format
    number = b"" if id is None else id.to_bytes(8, "big")
    return _PREFIX + kind + number + b"".join(map(part_of, names))


def part_of(value: object) -> bytes:
    """Encode one value for a key. As in MongoDB, an integral float equals the integer.

    Raises:
        ValueError: this type is not allowed in a key.
    """
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, int) and not isinstance(value, bool) and -_SIGN <= value < _SIGN:
        return b"\x10" + (value + _SIGN).to_bytes(8, "big")
    if isinstance(value, str):
        return b"\x20" + _escape(value.encode())
    if isinstance(value, bytes):
        return b"\x30" + _escape(value)
    if isinstance(value, bson.ObjectId):
        return b"\x40" + value.binary
    if isinstance(value, datetime):
        timestamp_ms = round((value.replace(tzinfo=UTC)).timestamp() * 1000)
        return b"\x50" + (timestamp_ms + _SIGN).to_bytes(8, "big")
    raise ValueError(
        f"{value!r} cannot be part of a primary key; expected a 64-bit integer, text, bytes, "
        "an ObjectId or a datetime"
    )


def _escape(data: bytes) -> bytes:
    return data.replace(b"\0", b"\0\xff") + b"\0\x01"


class Tables:
    """One transaction's view of all tables.

    ``put`` and ``delete`` buffer their writes until ``flush`` passes them to the transaction, so a
    statement that fails partway changes nothing.

    Args:
        locks: whether the transaction is pessimistic. If not, conflicts are detected at commit.
    """

    def __init__(self, txn: Transaction, *, locks: bool = True) -> None:
        self.txn = txn
        self._locks = locks
        self._tables: dict[Name, Table | None] = {}
        self._writes: dict[bytes, bytes | None] = {}

    # -- tables -----------------------------------------------------------------------------

    async def table(self, name: Name) -> Table | None:
        """Return the table with this name, or None."""
        if name not in self._tables:
            data = await self.txn.get(_key(b"t", *name))
            self._tables[name] = None if data is None else _decode_table(data)
        return self._tables[name]

    async def create(
        self, name: Name, key: Sequence[str], columns: Sequence[Column] = ()
    ) -> Table:
        """Create a table that does not exist."""
        table = Table(
            name=name, id=self.txn.facts.start_ts, key=tuple(key), columns=tuple(columns)
        )
        await self._lock_and_write(_key(b"t", *name), msgspec.json.encode(table))
        self._tables[name] = table
        return table

    async def drop(self, table: Table) -> None:
        """Remove a table's definition. Use ``purge`` to remove its rows."""
        await self._lock_and_write(_key(b"t", *table.name), None)
        self._tables[table.name] = None

    async def purge(self, table: Table, limit: int) -> bool:
        """Remove up to ``limit`` rows of a dropped table, and return whether more may remain."""
        span = Span.below(table.start())
        pairs = await self.txn.scan(span.start, span.end, limit=limit)
        for key, _ in pairs:
            await self.txn.delete(key)
        return len(pairs) == limit

    async def all(self) -> list[Table]:
        """Return the tables in all databases."""
        return await self._tables_below(_key(b"t"))

    async def tables_of(self, database: str) -> list[Table]:
        return await self._tables_below(_key(b"t", database))

    async def names(self, database: str) -> list[str]:
        """Return the unqualified names of a database's tables."""
        return [table.name[1] for table in await self.tables_of(database)]

    async def _tables_below(self, prefix: bytes) -> list[Table]:
        span = Span.below(prefix)
        pairs = await self.txn.scan(span.start, span.end)
        return [_decode_table(data) for _, data in pairs]

    # -- databases --------------------------------------------------------------------------

    async def databases(self) -> list[str]:
        """Return all databases that were created explicitly or contain a table."""
        span = Span.below(_key(b"d"))
        created = await self.txn.scan(span.start, span.end)
        names = {data.decode() for _, data in created}
        return sorted(names | {table.name[0] for table in await self.all()})

    async def has_database(self, name: str) -> bool:
        data = await self.txn.get(_key(b"d", name))
        return data is not None or bool(await self.names(name))

    async def set_database(self, name: str, *, exists: bool) -> None:
        """Create or remove a database. Its tables must be removed separately with ``drop``."""
        await self._lock_and_write(_key(b"d", name), name.encode() if exists else None)
        await self.set_database_state(name, "")

    async def database_state(self, name: str) -> str:
        return (await self.txn.get(_key(b"o", name)) or b"").decode()

    async def set_database_state(self, name: str, state: DatabaseState) -> None:
        await self._lock_and_write(_key(b"o", name), state.encode() or None)

    # -- sessions ---------------------------------------------------------------------------

    async def last_write(self, session: bytes) -> Row:
        """Lock and return a session's last-write record, which is empty if there is none."""
        key = _PREFIX + b"s" + part_of(session)
        return (await self.lock([key])).get(key, {})

    def note_write(self, session: bytes, note: Row | None) -> None:
        """Store a session's last-write record in this transaction, or delete it if it is None."""
        key = _PREFIX + b"s" + part_of(session)
        self._writes[key] = None if note is None else bson.encode(note)

    # -- rows -------------------------------------------------------------------------------

    async def scan(self, span: Span, limit: int) -> tuple[list[tuple[bytes, Row]], Span | None]:
        """Return up to ``limit`` rows with their keys, and the remaining span (None at the end)."""
        if span.start >= span.end:
            return [], None
        pairs = await self.txn.scan(span.start, span.end, limit=limit)
        rows: list[tuple[bytes, Row]] = [(key, bson.decode(data)) for key, data in pairs]
        return rows, Span(rows[-1][0] + b"\0", span.end) if len(rows) == limit else None

    async def get(self, keys: Sequence[bytes]) -> dict[bytes, Row]:
        """Return the rows that exist, by key."""
        pairs = await self.txn.batch_get(keys)
        return {key: bson.decode(pairs[key]) for key in keys if key in pairs}

    async def lock(self, keys: Sequence[bytes]) -> dict[bytes, Row]:
        """Lock the keys until the transaction ends, and return the rows that exist, by key."""
        pairs = await self._lock(keys)
        return {key: bson.decode(data) for key in keys if (data := pairs.get(key)) is not None}

    async def _lock(self, keys: Sequence[bytes]) -> Mapping[bytes, bytes | None]:
        if not keys:
            return {}
        return await (self.txn.lock(keys) if self._locks else self.txn.batch_get(keys))

    async def _lock_and_write(self, key: bytes, data: bytes | None) -> None:
        await self._lock([key])
        self._writes[key] = data

    def put(self, table: Table, row: Row) -> None:
        """Write a row whose key is locked."""
        self._writes[table.key_of(row)] = bson.encode(row)

    def delete(self, key: bytes) -> None:
        """Remove a row whose key is locked."""
        self._writes[key] = None

    async def flush(self) -> None:
        """Pass the buffered writes to the transaction."""
        for key, data in self._writes.items():
            await (self.txn.delete(key) if data is None else self.txn.put(key, data))
        self._writes.clear()

    def discard(self) -> None:
        """Drop the buffered writes of a failed statement."""
        self._writes.clear()
        self._tables.clear()


# -- the transactions of one session -----------------------------------------------------------


T = TypeVar("T")
Statement = Callable[[Tables], Awaitable[T]]

_RETRY_S: Final = 10.0
"""How long a statement is retried after conflicts."""
_LIMIT_S: Final = 300.0
_PURGE_BATCH: Final = 1000

SNAPSHOT: Final = TxnOptions(
    pessimistic=True, lock_newest=False, commit_path="one-phase", limit_s=_LIMIT_S
)
"""Reads use the first statement's snapshot, and writes conflict with any later changes."""
SERIALIZABLE: Final = TxnOptions(
    pessimistic=True,
    lock_newest=False,
    isolation="serializable",
    commit_path="one-phase",
    limit_s=_LIMIT_S,
)
READ_COMMITTED: Final = TxnOptions(
    pessimistic=True, isolation="read-committed", commit_path="one-phase", limit_s=_LIMIT_S
)


class TxnSource(Protocol):
    async def begin(self, options: TxnOptions) -> Transaction: ...


class Backend(Protocol):
    """The part of ``connection.Client`` that the front ends use."""

    @property
    def txn(self) -> TxnSource: ...


def now_s() -> float:
    """Return the event loop's monotonic time, which is virtual in a simulation."""
    return asyncio.get_running_loop().time()


class Transactions:
    """Manages one session's transactions, running one statement at a time.

    A transaction begins with its first statement. If that statement encounters a conflict, it is
    retried with a newer snapshot, which is safe because the client has not seen any results yet. A
    conflict in a later statement aborts the transaction, and the client must retry it.

    Attributes:
        is_open: whether statements join one transaction until ``commit`` or ``roll_back``.
    """

    def __init__(self, client: Backend) -> None:
        self._client = client
        self._options = SNAPSHOT
        self._tables: Tables | None = None
        self.is_open = False

    def begin(self, options: TxnOptions) -> None:
        """Open a transaction. The previous one must have ended."""
        assert self._tables is None
        self._options, self.is_open = options, True

    async def run(self, statement: Statement[T], options: TxnOptions = SNAPSHOT) -> T:
        """Run a statement in the open transaction, or else autocommit it with these options.

        Raises:
            Definite: the statement had no effect, and any open transaction was rolled back.
            Undetermined: the outcome of an autocommitted statement is unknown.
        """
        if self._tables is not None:
            return await self._run_next(self._tables, statement)
        deadline_s = now_s() + _RETRY_S
        # An autocommitted statement runs optimistically, and takes locks only after a conflict.
        options = self._options if self.is_open else replace(options, pessimistic=False)
        while True:
            tables = Tables(await self._client.txn.begin(options), locks=options.pessimistic)
            try:
                return await self._run_first(tables, statement)
            except Definite as failure:
                if failure.code not in RETRYABLE or now_s() > deadline_s:
                    self.is_open = False
                    raise
            options = replace(options, pessimistic=True)

    async def _run_first(self, tables: Tables, statement: Statement[T]) -> T:
        txn = tables.txn
        try:
            result = await statement(tables)
            await tables.flush()
        except Definite:
            # Let waiting transactions acquire the released locks before the next attempt.
            await txn.rollback(wait=True)
            raise
        except Exception:
            # The error may depend on this snapshot, so later statements must use the same one.
            if self.is_open:
                tables.discard()
                self._tables = tables
            else:
                await txn.rollback()
            raise
        except BaseException:
            await txn.rollback()
            raise
        if self.is_open:
            self._tables = tables
        else:
            await txn.commit()
        return result

    async def _run_next(self, tables: Tables, statement: Statement[T]) -> T:
        try:
            result = await statement(tables)
            await tables.flush()
        except Definite:
            await self.roll_back()
            raise
        except BaseException:
            tables.discard()
            raise
        return result

    async def commit(self) -> None:
        """Commit the open transaction, if there is one.

        Raises:
            Definite: the transaction was rolled back.
            Undetermined: the outcome is unknown.
        """
        txn = self._take_transaction()
        if txn is not None:
            await txn.commit()

    async def roll_back(self) -> None:
        """Roll back the open transaction, if there is one."""
        txn = self._take_transaction()
        if txn is not None:
            await txn.rollback()

    def _take_transaction(self) -> Transaction | None:
        tables, self._tables, self.is_open = self._tables, None, False
        return None if tables is None else tables.txn


async def purge(transactions: Transactions, table: Table) -> None:
    """Remove a dropped table's rows. Any rows left behind by a failure remain invisible."""

    async def statement(tables: Tables) -> bool:
        return await tables.purge(table, _PURGE_BATCH)

    while await transactions.run(statement):
        pass


# -- placement of rows -------------------------------------------------------------------------


Labels: TypeAlias = Collection[tuple[str, str]]
"""Store labels as (name, value) pairs."""
Rules: TypeAlias = list[tuple[str, str, str, str]]
"""Placement rules as (start key in hex, end key in hex, label name, label value)."""

_COLUMN: Final = "region"
_POLL_S: Final = 2.0
"""The polling interval, which bounds how long a new PD leader is without the rules."""


def rules_of(tables: Iterable[Table], labels: Labels) -> Rules:
    """Return the placement rules for these tables.

    If a table's primary key begins with a column named ``region``, the rows for each value of that
    column form one key range. A rule places this range on the stores whose label has that value.
    """
    return [
        (encode_key(span.start).hex(), encode_key(span.end).hex(), label, value)
        for table in tables
        if table.key[0].lower() == _COLUMN and table.columns
        for label, value in sorted(labels)
        for span in (Span.below(table.start([value])),)
    ]


async def keep_placed(
    client: Backend, labels: Labels, send_rules: Callable[[Rules], Awaitable[None]]
) -> None:
    """Send the rules to the placement driver periodically, until canceled."""

    async def read(tables: Tables) -> Rules:
        return rules_of(await tables.all(), labels)

    last_rules: Rules = []
    while True:
        with contextlib.suppress(Definite, Undetermined):
            rules = await Transactions(client).run(read)
            if rules or last_rules:
                await send_rules(rules)
                last_rules = rules
        await asyncio.sleep(_POLL_S)
