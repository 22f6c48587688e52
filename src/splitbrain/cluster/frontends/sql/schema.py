"""CREATE and DROP of databases and tables."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import msgspec
from pymysql.constants import ER

from splitbrain.cluster.frontends.refusals import SqlError, unsupported
from splitbrain.cluster.frontends.sql.conditions import reject_system_database
from splitbrain.cluster.frontends.sql.definitions import columns_of, pads
from splitbrain.cluster.frontends.sql.matching import Part
from splitbrain.cluster.frontends.sql.scope import Context
from splitbrain.cluster.frontends.tables import Name, Table, Tables

FIRST_DATABASE: Final = "test"
"""It exists from the start, as in a new MariaDB."""

_NAME: Final = re.compile(
    r"(?!#mysql50#|(?i:db_(row_id|trx_id|roll_ptr))$)[^\0-\x1f\u0130]{1,64}(?<! )"
)
"""Names that MariaDB and InnoDB accept, and whose case Python folds in the same way."""


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """What a CREATE or DROP did.

    Attributes:
        dropped: tables whose rows can now be removed.
        changed: the number of affected rows that MariaDB reports.
        error: to report after the commit; DROP TABLE drops the tables that it finds.
    """

    dropped: Sequence[Table] = ()
    changed: int = 0
    error: SqlError | None = None


def name_of(table: Part, context: Context, database: str = "") -> Name:
    """The name of a table; ``database`` takes priority over the one in the name."""
    names = [token.value for token in table.tokens[::2]]
    return context.table_name(database or (names[0] if len(names) > 1 else ""), names[-1])


async def has_database(tables: Tables, name: str) -> bool:
    if await tables.has_database(name):
        return True
    reject_system_database(name)
    return name == FIRST_DATABASE and await tables.database_state(name) != "dropped"


def check_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise unsupported(
            f"the name {name!r:.80}",
            "use 1 to 64 characters, without control characters or a trailing space",
        )


def check(context: Context) -> None:
    """Raise the errors that come before the implicit commit, including all rejections."""
    root = context.statement.root
    for token in root.tokens:
        if token.kind == "name":
            check_name(token.value)
    names = [name_of(table, context) for table in root.all("table")]
    if len(set(names)) < len(names):
        raise unsupported("dropping a table twice", "list each table once")
    if root.label == "create_database":
        reject_system_database(root.text("database"))
        pads(root, inherited=False)
    elif root.label == "create_table":
        try:
            columns_of(context, database_pads=False)
        except SqlError as error:
            if error.is_rejection:
                raise


async def define(context: Context, tables: Tables) -> Outcome:
    """Execute a CREATE or DROP.

    Raises:
        SqlError: it failed, and has changed nothing.
    """
    root = context.statement.root
    context.has_warnings = bool(root.get("exists"))
    if root.label == "create_table":
        return await _create_table(root, context, tables)
    if root.label == "drop_table":
        return await _drop_tables(root, context, tables)
    if root.label == "create_database":
        return await _create_database(root, root.text("database"), tables)
    return await _drop_database(root, root.text("database"), tables)


async def _create_database(root: Part, name: str, tables: Tables) -> Outcome:
    if await has_database(tables, name):
        if root.get("exists"):
            return Outcome()
        raise SqlError(ER.DB_CREATE_EXISTS, f"Can't create database '{name}'; database exists")
    await tables.set_database(name, exists=True)
    if pads(root, inherited=False):
        await tables.set_database_state(name, "pads")
    return Outcome(changed=1)


async def _drop_database(root: Part, name: str, tables: Tables) -> Outcome:
    if not await has_database(tables, name):
        if root.get("exists"):
            return Outcome()
        raise SqlError(
            ER.DB_DROP_EXISTS, f"Can't drop database '{name}'; database doesn't exist"
        )
    dropped = await tables.tables_of(name)
    for table in dropped:
        await tables.drop(table)
    await tables.set_database(name, exists=False)
    if name == FIRST_DATABASE:
        await tables.set_database_state(name, "dropped")
    return Outcome(dropped=dropped, changed=len(dropped))


async def _create_table(root: Part, context: Context, tables: Tables) -> Outcome:
    name = name_of(root.all("table")[0], context)
    if not await has_database(tables, name[0]):
        raise SqlError(ER.BAD_DB_ERROR, f"Unknown database '{name[0]}'")
    if await tables.table(name) is None:
        database_pads = await tables.database_state(name[0]) == "pads"
        await tables.create(name, *columns_of(context, database_pads=database_pads))
    elif not root.get("exists"):
        raise SqlError(ER.TABLE_EXISTS_ERROR, f"Table '{name[1]}' already exists")
    return Outcome()


async def _drop_tables(root: Part, context: Context, tables: Tables) -> Outcome:
    dropped, missing = [], []
    for part in root.all("table"):
        name = name_of(part, context)
        table = await tables.table(name)
        if table is None:
            missing.append(".".join(name))
        else:
            await tables.drop(table)
            dropped.append(table)
    if missing and not root.get("exists"):
        error = SqlError(ER.BAD_TABLE_ERROR, f"Unknown table '{','.join(missing)}'")
        return Outcome(dropped=dropped, error=error)
    return Outcome(dropped=dropped)
