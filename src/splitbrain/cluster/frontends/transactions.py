"""The transactions of one session: a single statement, or several between a begin and a commit.

A transaction begins with its first statement.  If that one meets a conflict, it is retried with a newer
snapshot, because the client has not seen any result yet.  A later conflict ends the transaction, and
the client has to retry it.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from msgspec.structs import replace

from splitbrain.cluster import Client, TxnOptions
from splitbrain.cluster.client.txn import Transaction
from splitbrain.cluster.client.txn_state import RETRYABLE
from splitbrain.cluster.frontends.tables import Table, Tables
from splitbrain.errors import Definite

T = TypeVar("T")
Statement = Callable[[Tables], Awaitable[T]]

_RETRY_S: Final = 10.0
"""How long a statement is retried after conflicts."""
_LIMIT_S: Final = 300.0
_PURGE_BATCH: Final = 1000

SNAPSHOT: Final = TxnOptions(
    pessimistic=True, lock_newest=False, commit_path="one-phase", limit_s=_LIMIT_S
)
"""Reads see the snapshot of the first statement; writes conflict with changes since then."""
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


class Transactions:
    """The transactions of one session; one statement at a time.

    Attributes:
        is_open: statements belong to one transaction, until ``commit`` or ``roll_back``.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._options = SNAPSHOT
        self._tables: Tables | None = None
        self.is_open = False

    def begin(self, options: TxnOptions) -> None:
        """Open a transaction, after the end of the last one."""
        assert self._tables is None
        self._options, self.is_open = options, True

    async def run(self, statement: Statement[T], options: TxnOptions = SNAPSHOT) -> T:
        """Run a statement in the open transaction, or in one of its own with these options.

        Raises:
            Definite: nothing was done, and an open transaction has been rolled back.
            Undetermined: the statement had its own transaction, whose outcome is unknown.
        """
        if self._tables is not None:
            return await self._run_next(self._tables, statement)
        deadline_s = time.monotonic() + _RETRY_S
        # A single statement needs no locks, unless it meets a conflict.
        options = self._options if self.is_open else replace(options, pessimistic=False)
        while True:
            tables = Tables(await self._client.txn.begin(options), locks=options.pessimistic)
            try:
                return await self._run_first(tables, statement)
            except Definite as refusal:
                if refusal.code not in RETRYABLE or time.monotonic() > deadline_s:
                    self.is_open = False
                    raise
            options = replace(options, pessimistic=True)

    async def _run_first(self, tables: Tables, statement: Statement[T]) -> T:
        txn = tables.txn
        try:
            result = await statement(tables)
            await tables.flush()
        except Definite:
            # Those that wait for its locks get them before the next attempt.
            await txn.rollback(wait=True)
            raise
        except Exception:
            # A refusal also depends on this snapshot, which later statements have to see, too.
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
            Definite: it was rolled back.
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
    """Remove the rows of a table that was dropped.  Rows that remain are never seen again."""

    async def statement(tables: Tables) -> bool:
        return await tables.purge(table, _PURGE_BATCH)

    while await transactions.run(statement):
        pass
