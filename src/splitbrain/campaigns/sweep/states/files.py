"""Turns a program's files into tables: those of SQLite, lines of text, and the files themselves."""

from __future__ import annotations

import contextlib
import sqlite3
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from splitbrain.campaigns.sweep.states.servers import read_sql_table
from splitbrain.campaigns.sweep.states.tables import (
    Argument,
    TableName,
    TableRows,
    Tables,
    Value,
    quoted,
    value_of,
)
from splitbrain.env.removal import temporary_directory
from splitbrain.substrates.proxy.files.calls import is_log
from splitbrain.substrates.proxy.files.names import FileNames

_SQLITE_MAGIC: Final = b"SQLite format 3\0"
_SQLITE_JOURNALS: Final = ("-wal", "-journal")
_SQLITE_TABLES: Final = """SELECT name FROM sqlite_master
    WHERE type = 'table' AND rootpage > 0 AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'"""
_SQLITE_VIRTUAL: Final = "SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage = 0"
_SQLITE_KEY: Final = "SELECT name, upper(type) FROM pragma_table_info(?) WHERE pk"
_LOG_START_BYTES: Final = 200

Files = Mapping[str, bytes]
"""The contents of each path."""


def changed_files(
    service: str, before: Files, after: Files, directory: str
) -> tuple[Tables, Tables, set[str]]:
    """Return the tables of the files that differ, before and after, and the opaque ones among them.

    A file is opaque if it is binary and has been modified. The same data can have many layouts.

    Args:
        directory: the placeholder for the directory of the files, or "" if the test has none.

    Raises:
        sqlite3.Error: a database is damaged.
    """
    old: Tables = {}
    new: Tables = {}
    opaque = set()
    for path in _changed_paths(before, after):
        name = FileNames().mask(path)
        location = Argument(directory, suffix=f"/{path}") if directory else None
        for files, tables in ((before, old), (after, new)):
            contents = files.get(path)
            if contents is None:
                continue
            if contents.startswith(_SQLITE_MAGIC):
                for table_name, table in _sqlite_tables(files, path, location):
                    _add(tables, TableName(service, f"{name}/{table_name}", "row"), table)
                continue
            text = value_of(contents)
            file: dict[str, Value] = {} if name == path else {"path": path}
            if isinstance(text, str) and "\0" not in text:
                if path not in before:
                    file[""] = "text"
                lines = TableRows()
                lines.rows.update((("", line),) for line in text.splitlines())
                if location and name == path:
                    lines.count_command = ("awk", "END { print NR }", location)
                _add(tables, TableName(service, name, "line"), lines)
            elif path in before and path in after:
                file[""] = "binary"
                opaque.add(name)
            else:
                file[""] = contents
            _add(
                tables,
                TableName(service, name, "file"),
                TableRows(Counter([tuple(file.items())])),
            )
    return old, new, opaque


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
        tables[name].count_command = ()
    else:
        tables[name] = table


def _sqlite_tables(
    files: Files, path: str, location: Argument | None
) -> Iterator[tuple[str, TableRows]]:
    """Open a copy, because opening a database may recover or checkpoint it."""
    with temporary_directory("splitbrain-state-") as scratch:
        for suffix in ("", *_SQLITE_JOURNALS):
            if path + suffix in files:
                Path(scratch, f"copy{suffix}").write_bytes(files[path + suffix])
        with contextlib.closing(sqlite3.connect(Path(scratch, "copy"))) as connection:
            connection.text_factory = bytes
            cursor = connection.cursor()
            # A virtual table, such as a text index, keeps its own structures in further tables.
            virtual = tuple(f"{name.decode()}_" for (name,) in cursor.execute(_SQLITE_VIRTUAL))
            names = [name.decode() for (name,) in cursor.execute(_SQLITE_TABLES)]
            for name in names:
                if name.startswith(virtual):
                    continue
                table = TableRows()
                key = cursor.execute(_SQLITE_KEY, [name]).fetchall()
                if [kind for _, kind in key] == [b"INTEGER"]:
                    table.generated = frozenset(column.decode() for column, _ in key)
                if location:
                    counting = f"SELECT count(*) FROM {quoted(name)}"  # noqa: S608
                    table.count_command = ("sqlite3", location, counting)
                read_sql_table(cursor, quoted(name), table)
                yield name, table
