"""The ``kv`` and ``txn`` sessions of SQL systems."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import Body, TxnOptions
from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.common.sessions import WithoutTimestamps
from splitbrain.systems.common.sql_connection import Answer, Connection
from splitbrain.systems.sessions import decode_value
from splitbrain.systems.sql.layout import Layout, layout_of
from splitbrain.systems.sql.lock_waits import LockWaits
from splitbrain.systems.sql.options import DELETE_INSERT
from splitbrain.systems.sql.table import Table, text_of
from splitbrain.systems.sql.upserts import Write, upsert

T = TypeVar("T")
_READ_ONLY: Final = "read-only"


class KvSession:
    """Implements ``contracts.workload.Kv``. At most one statement of an operation has an effect.

    Args:
        reconnect: opens a new connection after the server has become read-only.
    """

    def __init__(
        self,
        connection: Connection,
        table: Table | Layout,
        reconnect: Callable[[], Awaitable[Connection]] | None = None,
    ) -> None:
        self._reconnect = reconnect
        self._connection = connection
        self._layout = layout_of(table)

    async def _ask(self, statement: str, *values: object) -> Answer:
        await self._layout.pause()
        if self._reconnect and self._connection.closed:
            self._connection = await self._reconnect()
        try:
            return await self._connection.ask(statement, *values)
        except Definite as rejection:
            if self._reconnect and rejection.code == _READ_ONLY:
                await self._connection.close()
            raise

    async def _try_insert(self, statement: str, *values: object) -> bool:
        """Execute a statement that inserts a row. Return False if the key already exists."""
        try:
            await self._ask(statement, *values)
        except Definite as rejection:
            if rejection.code != "already-exists":
                raise
            return False
        return True

    async def get(self, key: str) -> Any:
        table, k = self._layout.locate(key)
        rows = (await self._ask(table.get, k)).rows
        await self._connection.confirm()
        return decode_value(rows[0][0], key) if rows else None

    async def put(self, key: str, value: Any) -> None:
        write = Write(*self._layout.locate(key), key, value)
        await upsert(self._layout.draw_upsert(), write, self._ask, self._try_insert)

    async def delete(self, key: str) -> None:
        table, k = self._layout.locate(key)
        if not (await self._ask(table.delete, k)).met:
            await self._connection.confirm()

    async def cas(self, key: str, old: Any, new: Any) -> None:
        """Compare and swap in one statement. A mismatch does not report the current value."""
        if not await self._compare_and_swap(key, old, new):
            await self._connection.confirm()
            raise Definite("cas-mismatch")

    async def _compare_and_swap(self, key: str, old: Any, new: Any) -> bool:
        table, k = self._layout.locate(key)
        if old is None:
            return await self._try_insert(table.add, k, text_of(new))
        if new is None:
            answer = await self._ask(table.remove, k, text_of(old))
        else:
            answer = await self._ask(table.swap, text_of(new), k, text_of(old))
        return answer.met == 1

    async def close(self) -> None:
        await self._connection.close()


class TxnSession(WithoutTimestamps):
    """Implements ``contracts.workload.Transactions``.

    After any error, a transaction has certainly failed if its ``COMMIT`` was not sent. Once
    ``COMMIT`` is sent, the outcome is known only if the server responds.

    Args:
        connect: opens a connection. A lost connection is replaced before the next transaction.
        isolation: the isolation level, such as ``read-committed``.
        lock_waits: chooses each transaction's lock timeout. With None, the server's settings apply.
    """

    def __init__(
        self,
        connect: Callable[[], Awaitable[Connection]],
        table: Table | Layout,
        isolation: str,
        lock_waits: LockWaits | None = None,
    ) -> None:
        self._lock_waits = lock_waits
        self._connect = connect
        self._layout = layout_of(table)
        self._table = self._layout.first
        self.system = self._table.dialect.system
        self._begin = self._table.begin(isolation)
        self._connection: Connection | None = None

    async def open(self) -> TxnSession:
        self._connection = await self._connect()
        return self

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run one transaction. ``options.read_from`` and ``options.mode`` are ignored."""
        if options.version:
            raise Definite(
                "not-supported", f"{self.system} does not support reads at an older version"
            )
        if self._connection is None or self._connection.closed:
            self._connection = await self._connect()
        connection, waits = self._connection, self._lock_waits
        txn = _Txn(connection, self._layout)
        try:
            for statement in waits.limited(self._begin) if waits else self._begin:
                await connection.ask(statement)
            result = await body(txn)
            if txn.first_error:
                raise Definite(
                    "aborted",
                    "the transaction was aborted, because a statement was rejected: "
                    f"{txn.first_error}",
                )
            await connection.confirm()
        except Undetermined as error:  # the server rolls back an uncommitted transaction
            await self._disconnect()
            raise Definite(error.code, error.detail) from error
        except BaseException as failure:
            await self._roll_back(connection)
            if isinstance(failure, Definite) and failure.code == _READ_ONLY:
                await self._disconnect()  # the address may lead to a new primary by now
            elif isinstance(failure, Definite) and txn.depends_on_data:
                await self._confirm(connection)
            raise
        start_s = time.monotonic()
        try:
            await connection.commit()
        except BaseException as failure:
            # Conflicts are frequent, and a login costs as much as many transactions.
            is_conflict = isinstance(failure, Definite) and failure.code == "write-conflict"
            if not (is_conflict and getattr(connection, "is_idle", False)):
                await self._disconnect()
            raise
        if waits:
            waits.record_commit(time.monotonic() - start_s)
        return result

    async def _roll_back(self, connection: Connection) -> None:
        try:
            await connection.ask("ROLLBACK")
        except (Definite, Undetermined):
            await self._disconnect()

    async def _confirm(self, connection: Connection) -> None:
        """Confirm a failure that depends on the data read, such as a lock held by another client.

        Raises:
            Definite: another primary may have taken over, so the reads prove nothing.
        """
        try:
            await connection.confirm()
        except Undetermined as error:
            await self._disconnect()
            raise Definite(error.code, error.detail) from error

    async def _disconnect(self) -> None:
        if self._connection is not None:
            await self._connection.close()
            self._connection = None

    async def close(self) -> None:
        await self._disconnect()


class _Txn:
    """Implements ``contracts.workload.Txn``.

    Attributes:
        first_error: the error of the first failed statement. After an error, some databases roll
            back the whole transaction and others do not. After a deadlock, MySQL would even
            autocommit each later statement. Therefore no further statement is sent, and nothing is
            committed.
    """

    def __init__(self, connection: Connection, layout: Layout) -> None:
        self.first_error: Definite | Undetermined | None = None
        self._connection = connection
        self._layout = layout

    @property
    def depends_on_data(self) -> bool:
        """Whether a failure depends on stored data: the body raised it, or a key already exists."""
        return self.first_error is None or self.first_error.code == "already-exists"

    async def _ask(self, statement: str, *values: object) -> Answer:
        if self.first_error is not None:
            raise Definite(
                "aborted",
                "the transaction cannot continue, because an earlier statement was rejected: "
                f"{self.first_error}",
            )
        try:
            answer = await self._connection.ask(statement, *values)
        except (Definite, Undetermined) as error:
            self.first_error = error
            raise
        await self._layout.pause()
        return answer

    async def _try_insert(self, statement: str, *values: object) -> bool:
        """Insert a row behind a savepoint. Return False if the key already exists.

        If the database has rolled back the whole transaction, the savepoint no longer exists. The
        rollback to it then fails, which ends the transaction here as well.
        """
        await self._ask("SAVEPOINT before_insert")
        try:
            await self._ask(statement, *values)
        except Definite as rejection:
            if rejection.code != "already-exists":
                raise
            self.first_error = None
            await self._ask("ROLLBACK TO SAVEPOINT before_insert")
            return False
        await self._ask("RELEASE SAVEPOINT before_insert")
        return True

    async def get(self, key: str) -> Any:
        table, k = self._layout.locate(key)
        rows = (await self._ask(table.get, k)).rows
        return decode_value(rows[0][0], key) if rows else None

    async def get_for_update(self, key: str) -> Any:
        table, k = self._layout.locate(key)
        if rows := (await self._ask(table.lock, k)).rows:
            return decode_value(rows[0][0], key)
        await self._confirm_absent(key)
        return None

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        rows = (await self._ask(*self._layout.scan(start, end, limit))).rows
        entries = self._layout.scanned(rows, start, end, limit)
        return [(key, decode_value(value, key)) for key, value in entries]

    async def put(self, key: str, value: Any) -> None:
        await self._upsert(Write(*self._layout.locate(key), key, value))

    async def insert(self, key: str, value: Any) -> None:
        table, k = self._layout.locate(key)
        await self._ask(table.add, k, text_of(value))

    async def delete(self, key: str) -> None:
        table, k = self._layout.locate(key)
        if not (await self._ask(table.delete, k)).met:
            await self._confirm_absent(key)

    async def row_step(self, step: Sequence[Any]) -> Any:
        """Run one step of the ``predicate`` workload."""
        return await self._layout.first.rows.run(self._ask, step)

    async def append(self, key: str, element: Any) -> None:
        """Append to the latest list, at every isolation level."""
        await self._upsert(Write(*self._layout.locate(key), key, element, appends=True))

    async def _upsert(self, write: Write) -> None:
        try:
            await upsert(self._layout.draw_upsert(), write, self._ask, self._try_insert)
        except Definite as error:  # the write may be half done, so it must not be committed
            self.first_error = self.first_error or error
            raise

    async def _confirm_absent(self, key: str) -> None:
        """Abort if a statement that locks rows has missed the key only because it was replaced.

        At READ COMMITTED, such a statement waits for the transaction that deletes the row, and then
        does not see the row that the same transaction inserted.
        """
        if DELETE_INSERT in self._layout.variant.upserts and await self.get(key) is not None:
            self.first_error = Definite(
                "write-conflict", f"another transaction replaced the row of key {key}"
            )
            raise self.first_error
