"""Turns a program's files into tables: those of SQLite, lines of text, and the files themselves."""

from __future__ import annotations

import contextlib
import sqlite3
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from splitbrain.env.removal import temporary_directory
from splitbrain.substrates.proxy.files.calls import is_log
from splitbrain.substrates.proxy.files.names import FileNames
from splitbrain.sweeps.states.changes import StateChange
from splitbrain.sweeps.states.tables import (
    Argument,
    Record,
    TableAccess,
    TableName,
    TableRows,
    Tables,
    Value,
    glob_of,
    quoted,
    records_of,
    value_of,
)
from splitbrain.sweeps.states.values import Opaque, json_document

_SQLITE_MAGIC: Final = b"SQLite format 3\0"
_SQLITE_JOURNALS: Final = ("-wal", "-journal")
_SQLITE_TABLES: Final = """SELECT name FROM sqlite_master
    WHERE type = 'table' AND rootpage > 0 AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'"""
_SQLITE_VIRTUAL: Final = "SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage = 0"
_SQLITE_KINDS: Final = "PRAGMA main.table_list"
"""A virtual table, such as a text index, keeps its own structures in tables of the kind ``shadow``."""
_SQLITE_KEY: Final = "SELECT name, upper(type) FROM pragma_table_info(?) WHERE pk"
_LOG_START_BYTES: Final = 200

Files = Mapping[str, bytes]
"""The contents of each path."""


def add_changed_files(
    change: StateChange, service: str, before: Files, after: Files, directory: str
) -> None:
    """Compare the tables of the files that differ.

    The changes within a binary file are left out, because the same data can have many layouts.

    Args:
        directory: the placeholder for the directory of the files, or "" if the test has none.

    Raises:
        sqlite3.Error: a database is damaged.
    """
    old: Tables = {}
    new: Tables = {}
    for path in _changed_paths(before, after):
        name = FileNames().mask(path)
        access = (
            TableAccess("files", (Argument(directory),), glob_of(name)) if directory else None
        )
        for files, tables in ((before, old), (after, new)):
            contents = files.get(path)
            if contents is None:
                continue
            if contents.startswith(_SQLITE_MAGIC):
                client = _sqlite_client(directory, path, name) if directory else None
                for table_name, table in _sqlite_tables(files, path, client):
                    full_name = TableName(service, f"{name}/{table_name}", "row")
                    if table is None:
                        change.limits.add(f"the virtual table {full_name}")
                    else:
                        _add(tables, full_name, table)
                continue
            value: Value = value_of(contents)
            if isinstance(value, str) and "\0" not in value:
                is_one_line = (
                    value.find("\n") == len(value) - 1
                )  # JSON Lines may get further ones
                if is_one_line or json_document(value) is None:
                    lines = Counter[Record](
                        (("path", path), ("", line)) for line in value.splitlines()
                    )
                    _add(
                        tables,
                        TableName(service, name, "line"),
                        TableRows(lines, access=access),
                    )
                    value = Opaque("text")
            elif path in before and path in after:
                value = Opaque("binary")
                text = f"the contents of the binary file {service}:{name}"
                change.omit(TableName(service, name, "file"), text)
            else:
                value = contents
            file = TableRows(Counter([(("path", path), ("", value))]), ("path",), access=access)
            _add(tables, TableName(service, name, "file"), file)
    change.add_tables(old, new)


def _changed_paths(before: Files, after: Files) -> list[str]:
    """A journal of SQLite stands for its database. Logs are left out."""
    paths = set()
    for path in before.keys() | after.keys():
        if before.get(path) == after.get(path):
            continue
        database, dash, suffix = path.rpartition("-")
        is_beside_database = database in before or database in after
        if is_beside_database and dash + suffix in (*_SQLITE_JOURNALS, "-shm"):
            paths.add(database)
        elif not is_log(path, (after.get(path) or before.get(path, b""))[:_LOG_START_BYTES]):
            paths.add(path)
    return sorted(paths)


def _add(tables: Tables, name: TableName, table: TableRows) -> None:
    if name in tables:
        tables[name].rows.update(table.rows)
        if table.key != ("path",):  # the keys of different databases can be equal
            tables[name].key = ()
    else:
        tables[name] = table


def _sqlite_client(directory: str, path: str, name: str) -> TableAccess:
    """A masked name may be private, so the command searches for that file."""
    if name == path:
        return TableAccess("sqlite", ("sqlite3", Argument(directory, suffix=f"/{path}")), "")
    pattern = Argument(directory, suffix=f"/{glob_of(name)}")
    search = ("find", Argument(directory), "-path", pattern, "-exec", "sqlite3", "{}")
    return TableAccess("sqlite", search, "", ending=(";",))


def _sqlite_tables(
    files: Files, path: str, client: TableAccess | None
) -> Iterator[tuple[str, TableRows | None]]:
    """Open a copy, because opening a database may recover or checkpoint it.

    A virtual table is not read, because its module can do anything.
    """
    with temporary_directory("splitbrain-state-") as scratch:
        for suffix in ("", *_SQLITE_JOURNALS):
            if path + suffix in files:
                Path(scratch, f"copy{suffix}").write_bytes(files[path + suffix])
        with contextlib.closing(sqlite3.connect(Path(scratch, "copy"))) as connection:
            connection.text_factory = bytes
            cursor = connection.cursor()
            for (name,) in cursor.execute(_SQLITE_VIRTUAL).fetchall():
                yield name.decode(), None
            shadows = {row[1] for row in cursor.execute(_SQLITE_KINDS) if row[2] == b"shadow"}
            names = [name for (name,) in cursor.execute(_SQLITE_TABLES) if name not in shadows]
            for name in map(bytes.decode, names):
                key = cursor.execute(_SQLITE_KEY, [name]).fetchall()
                table = TableRows(key=tuple(column.decode() for column, _ in key))
                if [kind for _, kind in key] == [b"INTEGER"]:
                    table.generated = frozenset(table.key)
                if client:
                    table.access = client._replace(target=quoted(name))
                cursor.execute(f"SELECT * FROM {quoted(name)}")  # noqa: S608
                table.rows.update(records_of(cursor))
                yield name, table
