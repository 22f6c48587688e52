"""The ways to insert or overwrite a row, which the option ``sql-upsert`` chooses among.

Each of them changes the latest version of the row exactly once, or raises an error, at every
isolation level. An anomaly is therefore never caused by a race between a client's own statements.
The primary key rejects the second of two concurrent inserts.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from splitbrain.errors import Definite, Undecodable
from splitbrain.systems.common.sql_connection import Answer
from splitbrain.systems.sessions import decode_value
from splitbrain.systems.sql import options
from splitbrain.systems.sql.table import Table, text_of

Ask = Callable[..., Awaitable[Answer]]
"""Executes a statement with its parameters."""
TryInsert = Callable[..., Awaitable[bool]]
"""Executes a statement, and returns False if it had no effect because of a duplicate key."""


class Write(NamedTuple):
    """A write of one row.

    Attributes:
        k: the row's primary key.
        key: the workload's key.
        appends: whether ``value`` is appended to the stored list, instead of replacing the value.
    """

    table: Table
    k: str | int
    key: str
    value: Any
    appends: bool = False

    @property
    def inserted(self) -> str:
        """The text of a new row."""
        return text_of([self.value] if self.appends else self.value)

    @property
    def change(self) -> str:
        """The parameter of a statement that changes an existing row."""
        return f",{text_of(self.value)}]" if self.appends else text_of(self.value)

    def applied_to(self, stored: Any) -> str:
        """Return the text that replaces the stored text."""
        if not self.appends:
            return self.inserted
        elements = decode_value(stored, self.key)
        if not isinstance(elements, list):
            raise Undecodable(stored, key=self.key)
        return text_of([*elements, self.value])


async def upsert(form: str, write: Write, ask: Ask, try_insert: TryInsert) -> None:
    """Perform a write with the statements of a value of ``sql-upsert``.

    Raises:
        Definite: a statement was rejected, or a concurrent write got in the way. An open
            transaction must be rolled back.
    """
    if not await _FORMS[form](write, ask, try_insert):
        raise Definite(
            "write-conflict", f"another client inserted or replaced the row of key {write.key}"
        )


async def _on_conflict(write: Write, ask: Ask, try_insert: TryInsert) -> bool:
    if write.appends:
        await ask(write.table.append, write.k, write.inserted, write.change)
    else:
        await ask(write.table.put, write.k, write.inserted)
    return True


async def _update_insert(write: Write, ask: Ask, try_insert: TryInsert) -> bool:
    """The second update can also miss the row, for example if it is newer than the snapshot."""

    async def update() -> bool:
        statement = write.table.update_list if write.appends else write.table.update
        return (await ask(statement, write.change, write.k)).met > 0

    return (
        await update()
        or await try_insert(write.table.add, write.k, write.inserted)
        or await update()
    )


async def _merge(write: Write, ask: Ask, try_insert: TryInsert) -> bool:
    """Unlike ``ON CONFLICT``, ``MERGE`` fails if the row is inserted concurrently."""
    statement = write.table.merge_list if write.appends else write.table.merge
    return await _unless_duplicate(ask(statement, write.k, write.change, write.inserted))


async def _select_for_update(write: Write, ask: Ask, try_insert: TryInsert) -> bool:
    """The lock keeps the row unchanged until the update. An absent row may not be locked."""
    rows = (await ask(write.table.lock, write.k)).rows
    if not rows:
        return await _unless_duplicate(ask(write.table.add, write.k, write.inserted))
    await ask(write.table.update, write.applied_to(rows[0][0]), write.k)
    return True


async def _delete_insert(write: Write, ask: Ask, try_insert: TryInsert) -> bool:
    """An append deletes the row only if it still has the list that was read."""
    text = write.inserted
    if not write.appends:
        await ask(write.table.delete, write.k)
    elif rows := (await ask(write.table.get, write.k)).rows:
        text = write.applied_to(rows[0][0])
        if (await ask(write.table.remove, write.k, rows[0][0])).met < 1:
            return False
    return await _unless_duplicate(ask(write.table.add, write.k, text))


async def _unless_duplicate(statement: Awaitable[Answer]) -> bool:
    try:
        await statement
    except Definite as rejection:
        if rejection.code != "already-exists":
            raise
        return False
    return True


_FORMS = {
    options.ON_CONFLICT: _on_conflict,
    options.UPDATE_INSERT: _update_insert,
    options.MERGE: _merge,
    options.SELECT_FOR_UPDATE: _select_for_update,
    options.DELETE_INSERT: _delete_insert,
}
