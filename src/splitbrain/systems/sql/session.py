"""The interface to a SQL database's driver, and the vocabularies ``kv`` and ``txn`` on top of it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, Protocol, TypeVar

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import Body, TxnOptions
from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.sessions import WithoutTimestamps, decoded
from splitbrain.systems.sql.table import Table, text_of

T = TypeVar("T")


class Answer(NamedTuple):
    """The result of a statement.

    Attributes:
        rows: that it selected; all stored values are text.
        met: how many rows it matched, also if they had the new value already.
    """

    rows: Sequence[Sequence[Any]]
    met: int


class Connection(Protocol):
    """A connection that never retries a statement.

    Opening one raises ``Definite("no-login")`` if the server refuses the login, and
    ``Definite("no-connection")`` if it does not answer.
    """

    @property
    def closed(self) -> bool:
        """It can no longer be used."""

    async def ask(self, statement: str, *values: object) -> Answer:
        """Execute one statement, which is committed at once unless a transaction was begun.

        Raises:
            Definite: it was not done.
            Undetermined: the outcome is unknown; the connection can no longer be used.
        """

    async def commit(self) -> None:
        """End a transaction; raises the same."""

    async def confirm(self) -> None:
        """Confirm that the server that answered the reads so far was still the primary.

        Call it also after a statement that changed nothing, such as the deletion of an absent key.

        Raises:
            Undetermined: another server may have taken over.
        """

    async def close(self) -> None:
        """Close it; a transaction that was not committed is rolled back."""


class KvSession:
    """See ``contracts.workload.Kv``.  Each operation is one statement, which is never repeated."""

    def __init__(self, connection: Connection, table: Table) -> None:
        self._connection = connection
        self._table = table

    async def get(self, key: str) -> Any:
        rows = (await self._connection.ask(self._table.get, key)).rows
        await self._connection.confirm()
        return decoded(rows[0][0], key) if rows else None

    async def put(self, key: str, value: Any) -> None:
        await self._connection.ask(self._table.put, key, text_of(value))

    async def delete(self, key: str) -> None:
        if not (await self._connection.ask(self._table.delete, key)).met:
            await self._connection.confirm()

    async def cas(self, key: str, old: Any, new: Any) -> None:
        """One statement, which does not return the current value."""
        if not await self._compare_and_swap(key, old, new):
            await self._connection.confirm()
            raise Definite("cas-mismatch")

    async def _compare_and_swap(self, key: str, old: Any, new: Any) -> bool:
        if old is None:
            try:
                await self._connection.ask(self._table.add, key, text_of(new))
            except Definite as refusal:
                if refusal.code != "already-exists":
                    raise
                return False
            return True
        if new is None:
            answer = await self._connection.ask(self._table.remove, key, text_of(old))
        else:
            answer = await self._connection.ask(
                self._table.swap, text_of(new), key, text_of(old)
            )
        return answer.met == 1

    async def close(self) -> None:
        await self._connection.close()


class TxnSession(WithoutTimestamps):
    """See ``contracts.workload.Transactions``.

    A transaction whose ``COMMIT`` was not sent has certainly failed, whatever the error.  After that,
    the outcome is known only if the server responds.

    Args:
        connect: opens a connection; a lost one is replaced before the next transaction.
        isolation: the level, such as ``read-committed``.
    """

    def __init__(
        self, connect: Callable[[], Awaitable[Connection]], table: Table, isolation: str
    ) -> None:
        self._connect = connect
        self._table = table
        self.system = table.dialect.system
        self._begin = table.begin(isolation)
        self._connection: Connection | None = None

    async def open(self) -> TxnSession:
        self._connection = await self._connect()
        return self

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run one transaction; ``options.read_from`` and its mode are ignored."""
        if options.version:
            raise Definite(
                "not-supported", f"{self.system} has no reads as of an older version"
            )
        if self._connection is None or self._connection.closed:
            self._connection = await self._connect()
        connection = self._connection
        txn = _Txn(connection, self._table)
        try:
            for statement in self._begin:
                await connection.ask(statement)
            result = await body(txn)
            if txn.first_error:
                raise Definite("aborted", f"a statement was refused: {txn.first_error}")
            await connection.confirm()
        except Undetermined as error:  # the server rolls back what is not committed
            await self._disconnect()
            raise Definite(error.code, error.detail) from error
        except BaseException as failure:
            await self._roll_back(connection)
            if isinstance(failure, Definite) and txn.depends_on_data:
                await self._confirm(connection)
            raise
        try:
            await connection.commit()
        except BaseException:
            await self._disconnect()
            raise
        return result

    async def _roll_back(self, connection: Connection) -> None:
        try:
            await connection.ask("ROLLBACK")
        except (Definite, Undetermined):
            await self._disconnect()

    async def _confirm(self, connection: Connection) -> None:
        """Confirm a refusal that depends on what was read, such as a lock that another client holds.

        Raises:
            Definite: another primary may have taken over, so that the reads prove nothing.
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
    """See ``contracts.workload.Txn``.

    Attributes:
        first_error: the error of the first failed statement.  Some databases then roll back the whole
            transaction, others nothing.  After a deadlock MySQL would even commit each later statement
            by itself.  So no further statement is sent, and nothing is committed.
    """

    def __init__(self, connection: Connection, table: Table) -> None:
        self.first_error: Definite | Undetermined | None = None
        self._connection = connection
        self._table = table

    @property
    def depends_on_data(self) -> bool:
        """Whether a refusal depends on stored data: it is the body's own, or a key exists."""
        return self.first_error is None or self.first_error.code == "already-exists"

    async def _ask(self, statement: str, *values: object) -> Answer:
        if self.first_error is not None:
            raise Definite("aborted", f"a statement before was refused: {self.first_error}")
        try:
            return await self._connection.ask(statement, *values)
        except (Definite, Undetermined) as error:
            self.first_error = error
            raise

    async def get(self, key: str) -> Any:
        return await self._read(self._table.get, key)

    async def get_for_update(self, key: str) -> Any:
        return await self._read(self._table.lock, key)

    async def _read(self, statement: str, key: str) -> Any:
        rows = (await self._ask(statement, key)).rows
        return decoded(rows[0][0], key) if rows else None

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        answer = await self._ask(*self._table.scan(start, end, limit))
        return [(key, decoded(value, key)) for key, value in answer.rows]

    async def put(self, key: str, value: Any) -> None:
        await self._ask(self._table.put, key, text_of(value))

    async def insert(self, key: str, value: Any) -> None:
        await self._ask(self._table.add, key, text_of(value))

    async def delete(self, key: str) -> None:
        await self._ask(self._table.delete, key)

    async def append(self, key: str, element: Any) -> None:
        """Append in one statement, which uses the latest list at every isolation level."""
        text = text_of(element)
        await self._ask(self._table.append, key, f"[{text}]", f",{text}]")
