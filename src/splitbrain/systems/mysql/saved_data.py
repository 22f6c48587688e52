"""Saves the definitions and rows of a server's databases, and restores them.

The rows are copied to tables on the same server, so that no value is converted. Creating tables is
slow, so a database is recreated only if its definitions have changed. Otherwise it is refilled.
The server's own databases cannot be recreated. New objects in them are dropped, and the tables of
``mysql``, which define users and grants, are refilled if their checksums have changed.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

import pymysql
from pymysql.constants import ER

from splitbrain import HostError, Unsupported
from splitbrain.systems.mysql.endpoints import MysqlServer

_COPIES: Final = "splitbrain_saved"
"""The database with the copied rows."""
_NOT_SAVED: Final = ("information_schema", "mysql", "performance_schema", "sys")
_SYSTEM_DATABASES: Final = ("mysql", "sys")
_SERVER_TABLES: Final = re.compile(
    r"(gtid|help|innodb|ndb|replication|slave|wsrep)_\w+|time_zone\w*|(column|index|table)_stats"
    r"|component|event|func|general_log|plugin|proc|slow_log|transaction_registry"
)
"""The tables of ``mysql`` that the server maintains, or that are too large to compare."""
_SYSTEM_PROGRAMS: Final = (
    """SELECT routine_type, routine_schema, routine_name FROM information_schema.routines
    WHERE routine_schema = %s""",
    "SELECT 'EVENT', event_schema, event_name FROM information_schema.events WHERE event_schema = %s",
)
_ENGINES: Final = ("InnoDB", "MyISAM", "Aria", "MEMORY")
_XA_ROLLED_BACK: Final = 1402
_POLL_S: Final = 0.002
_TIMEOUT_S: Final = 60
_SQL_MODE: Final = "NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES"
_SESSION: Final = (
    f"SET sql_mode = '{_SQL_MODE}', time_zone = '+00:00', foreign_key_checks = 0, sql_log_bin = 0, "
    f"sql_safe_updates = 0, sql_select_limit = {2**64 - 1}, innodb_lock_wait_timeout = {_TIMEOUT_S}"
)
_COUNTER: Final = re.compile(r"^(\) ENGINE=\w+) AUTO_INCREMENT=(\d+)", re.MULTILINE)
_SESSIONS: Final = """SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID()
    AND user NOT IN ('system user', 'event_scheduler') AND command <> 'Daemon'"""
_OBJECTS: Final = (
    """SELECT IF(table_type = 'BASE TABLE', 'TABLE', table_type), table_name, IFNULL(engine, '')
    FROM information_schema.tables WHERE table_schema = %s ORDER BY 1, 2""",
    """SELECT routine_type, routine_name, '' FROM information_schema.routines
    WHERE routine_schema = %s ORDER BY 1, 2""",
    """SELECT 'TRIGGER', trigger_name, event_object_table FROM information_schema.triggers
    WHERE trigger_schema = %s ORDER BY action_order, 2""",
    """SELECT 'EVENT', event_name, '' FROM information_schema.events WHERE event_schema = %s""",
)
_SYSTEM_ENGINES: Final = """SELECT table_name, engine FROM information_schema.tables
    WHERE table_schema = 'mysql' AND table_type = 'BASE TABLE'"""
_STORED_COLUMNS: Final = """SELECT column_name FROM information_schema.columns
    WHERE table_schema = %s AND table_name = %s AND IFNULL(generation_expression, '') = ''
    ORDER BY ordinal_position"""
_PROGRAMS: Final = ("FUNCTION", "PROCEDURE", "PACKAGE", "PACKAGE BODY", "TRIGGER")
_KINDS: Final = ("DATABASE", "SEQUENCE", "TABLE", "VIEW", *_PROGRAMS)


class _Definition(NamedTuple):
    """A database, or an object in it.

    Attributes:
        detail: the engine of a table, or the table of a trigger.
        statement: creates the object, without a table's auto-increment counter.
    """

    kind: str
    name: str
    detail: str = ""
    statement: str = ""
    sql_mode: str = _SQL_MODE
    collation: str = "utf8mb4_general_ci"


class _Schema(NamedTuple):
    definitions: Sequence[_Definition]
    counters: Mapping[str, int]

    def names(self, kind: str) -> list[str]:
        return [definition.name for definition in self.definitions if definition.kind == kind]


class _Session:
    def __init__(self, connection: pymysql.Connection[Any]) -> None:
        self._connection = connection

    def ask(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        with self._connection.cursor() as cursor:
            cursor.execute(statement, values or None)
            return list(cursor.fetchall())

    def databases(self) -> list[str]:
        names = [name for (name,) in self.ask("SHOW DATABASES")]
        return [name for name in names if name not in _NOT_SAVED and name != _COPIES]

    def variables(self) -> dict[str, str]:
        """Return the global variables, except for the positions of replication."""
        rows = self.ask("SHOW GLOBAL VARIABLES")
        return {name: value for name, value in rows if not name.startswith(("gtid_", "wsrep_"))}

    def set_variable(self, name: str, value: str) -> None:
        """Set a global variable to a value that SHOW has reported. That shows NULL as empty."""
        is_number = re.fullmatch(r"-?\d+(\.\d+)?", value)
        with _ignoring(ER.INCORRECT_GLOBAL_LOCAL_VAR):  # it is read-only, and changes by itself
            try:
                self.ask(f"SET GLOBAL {name} = %s", Decimal(value) if is_number else value)
            except pymysql.Error:
                if value:
                    raise
                self.ask(f"SET GLOBAL {name} = DEFAULT")

    def system_objects(self) -> set[tuple[str, str, str]]:
        """Return the kind, the database and the name of each object in the server's databases."""
        objects = set()
        for database in _SYSTEM_DATABASES:
            with _ignoring(ER.BAD_DB_ERROR):
                for name, kind in self.ask(f"SHOW FULL TABLES FROM {database}"):
                    objects.add(("VIEW" if kind == "VIEW" else "TABLE", database, name))
            for query in _SYSTEM_PROGRAMS:
                objects.update(self.ask(query, database))
        return objects

    def checksums(self, tables: Sequence[str]) -> dict[str, int]:
        rows = self.ask(f"CHECKSUM TABLE {', '.join(tables)}")
        return {table: checksum for table, (_, checksum) in zip(tables, rows, strict=True)}

    def has_rows(self, table: str) -> bool:
        return bool(self.ask(f"SELECT 1 FROM {table} LIMIT 1"))  # noqa: S608

    def schema(self, database: str) -> _Schema:
        """Make a database the default one, and read its definitions."""
        self.ask(f"USE {_quoted(database)}")
        objects = [row for query in _OBJECTS for row in self.ask(query, database)]
        definitions, counters = [], {}
        for kind, name, detail in [("DATABASE", database, ""), *objects]:
            definition = _Definition(kind, name, detail)
            if kind in _KINDS:
                (row,) = self.ask(f"SHOW CREATE {kind} {_quoted(name)}")
                if kind in _PROGRAMS:
                    _, sql_mode, statement, _, collation, *_ = row
                    definition = _Definition(kind, name, detail, statement, sql_mode, collation)
                elif kind == "VIEW":
                    _, statement, _, collation, *_ = row
                    definition = _Definition(kind, name, detail, statement, collation=collation)
                else:
                    _, statement, *_ = row
                    definition = _Definition(kind, name, detail, _COUNTER.sub(r"\1", statement))
                    counter = _COUNTER.search(statement)
                    counters[name] = int(counter[2]) if counter else 1
            definitions.append(definition)
        return _Schema(definitions, counters)

    def create(self, database: str, definition: _Definition) -> None:
        if definition.kind != "DATABASE":
            self.ask(f"USE {_quoted(database)}")
        collation = definition.collation if definition.collation.startswith("utf8") else None
        self.ask(
            "SET sql_mode = %s, collation_connection = IFNULL(%s, @@collation_connection)",
            definition.sql_mode,
            collation,
        )
        try:
            self.ask(definition.statement)
        finally:
            self.ask(f"SET sql_mode = '{_SQL_MODE}'")

    def end_sessions(self) -> None:
        """End all other sessions. Their prepared XA transactions outlive them."""
        deadline_s = time.monotonic() + _TIMEOUT_S
        while sessions := self.ask(_SESSIONS):
            if time.monotonic() > deadline_s:
                raise HostError(f"the server still has sessions after {_TIMEOUT_S} s")
            for (session,) in sessions:
                with _ignoring(ER.NO_SUCH_THREAD):
                    self.ask(f"KILL {session}")
            time.sleep(_POLL_S)

    def roll_back_prepared(self) -> None:
        for format_id, length, _, data in self.prepared():
            with _ignoring(_XA_ROLLED_BACK):  # the transaction had no changes
                self.ask(
                    f"XA ROLLBACK X'{data[:length].hex()}', X'{data[length:].hex()}', {format_id}"
                )

    def prepared(self) -> list[tuple[Any, ...]]:
        """Return the prepared XA transactions, whose identifiers may be any bytes."""
        self.ask("SET character_set_results = binary")
        rows = self.ask("XA RECOVER")
        self.ask("SET character_set_results = utf8mb4")
        return rows


class SavedDatabases:
    """The saved state of a server. All methods block."""

    def __init__(self, server: MysqlServer) -> None:
        self._server = server
        self._variables: dict[str, str] = {}
        self._system_objects: set[tuple[str, str, str]] = set()
        self._checksums: dict[str, int] = {}
        """The checksum of each saved table of ``mysql``."""
        self._schemas: dict[str, _Schema] = {}
        self._expected: dict[str, Sequence[_Definition]] = {}
        """What the server reports for an unchanged database. Recreating it can alter the text."""
        self._inserts: dict[str, str] = {}
        """The statement that fills each table that had rows."""
        self._restarts: list[str] = []

    def save(self) -> None:
        with self._connect() as session:
            session.end_sessions()  # a statement of a killed program may still be running
            if session.prepared():
                raise Unsupported("a prepared XA transaction cannot be copied")
            self._schemas = {name: session.schema(name) for name in session.databases()}
            for schema in self._schemas.values():
                for kind, name, detail, *_ in schema.definitions:
                    if kind not in _KINDS or (kind == "TABLE" and detail not in _ENGINES):
                        raise Unsupported(f"{name} ({kind} {detail}) cannot be copied")
            for name, engine in session.ask(_SYSTEM_ENGINES):  # it could be on another server
                if engine not in _ENGINES and not _SERVER_TABLES.fullmatch(name):
                    raise Unsupported(f"mysql.{name} (TABLE {engine}) cannot be copied")
            self._system_objects = session.system_objects()
            session.ask(f"CREATE DATABASE {_COPIES}")
            for database, schema in self._schemas.items():
                self._expected[database] = schema.definitions
                for name in schema.names("TABLE"):
                    self._save_rows(session, database, name)
                for name in schema.names("SEQUENCE"):
                    self._save_sequence(session, _quoted(database, name))
            self._save_system(session)

    def _save_system(self, session: _Session) -> None:
        self._variables = session.variables()
        names = [
            name
            for kind, database, name in sorted(self._system_objects)
            if (kind, database) == ("TABLE", "mysql") and not _SERVER_TABLES.fullmatch(name)
        ]
        for name in names:
            self._save_rows(session, "mysql", name)
        self._checksums = session.checksums([_quoted("mysql", name) for name in names])

    def _save_rows(self, session: _Session, database: str, name: str) -> None:
        table = _quoted(database, name)
        copy = f"{_COPIES}.t{len(self._inserts)}"
        if session.has_rows(table):
            names = session.ask(_STORED_COLUMNS, database, name)
            columns = ", ".join(_quoted(column) for (column,) in names)
            values = ", ".join(
                f"{_quoted(column)} AS c{i}" for i, (column,) in enumerate(names)
            )
            copied = ", ".join(f"c{i}" for i in range(len(names)))
            session.ask(f"CREATE TABLE {copy} (position SERIAL) SELECT {values} FROM {table}")  # noqa: S608
            self._inserts[table] = (
                f"INSERT INTO {table} ({columns}) SELECT {copied} FROM {copy} ORDER BY position"  # noqa: S608
            )

    def _save_sequence(self, session: _Session, sequence: str) -> None:
        """Take the next value and put it back, because MariaDB does not show a cached one."""
        ((value,),) = session.ask(f"SELECT NEXTVAL({sequence})")
        self._restarts.append(f"ALTER SEQUENCE {sequence} RESTART WITH {value}")
        session.ask(self._restarts[-1])

    def restore(self) -> None:
        with self._connect() as session:
            session.end_sessions()
            session.roll_back_prepared()
            if not self._restore_variables(session):
                self._restore_data(session)
                return
        with self._connect() as session:  # the first one has inherited the changed variables
            self._restore_data(session)

    def _restore_variables(self, session: _Session) -> bool:
        """Restore the global variables. Return whether any had changed."""
        current = session.variables()
        changed = [
            name for name, value in self._variables.items() if current.get(name) != value
        ]
        for name in changed:
            if name in current:
                session.set_variable(name, self._variables[name])
        return bool(changed)

    def _restore_data(self, session: _Session) -> None:
        for kind, database, name in session.system_objects() - self._system_objects:
            session.ask(f"DROP {kind} IF EXISTS {_quoted(database, name)}")
        current = {name: session.schema(name) for name in session.databases()}
        for name, schema in list(current.items()):
            if schema.definitions != self._expected.get(name):
                session.ask(f"DROP DATABASE {_quoted(name)}")
                del current[name]
        missing = [name for name in self._schemas if name not in current]
        self._create(session, missing)
        current |= {name: session.schema(name) for name in missing}
        for name, schema in current.items():
            has_triggers = self._refill(session, name, schema)
            refilled = session.schema(name) if has_triggers else schema
            self._expected[name] = refilled.definitions
        for statement in self._restarts:
            session.ask(statement)
        self._restore_system_tables(session)

    def _restore_system_tables(self, session: _Session) -> None:
        tables = list(self._checksums)
        current = session.checksums(tables)
        if changed := [table for table in tables if current[table] != self._checksums[table]]:
            self._fill(session, changed)
            session.ask("FLUSH PRIVILEGES")
            self._checksums = session.checksums(tables)

    def _fill(self, session: _Session, tables: Iterable[str]) -> None:
        session.ask("BEGIN")
        for table in tables:
            session.ask(f"DELETE FROM {table}")  # noqa: S608
            if table in self._inserts:
                session.ask(self._inserts[table])
        session.ask("COMMIT")

    def _create(self, session: _Session, databases: Sequence[str]) -> None:
        """Create all objects. One that fails is retried, as it may depend on a later one."""
        pending = [
            (name, definition)
            for name in databases
            for definition in self._schemas[name].definitions
        ]
        pending.sort(key=lambda pair: _KINDS.index(pair[1].kind))
        while pending:
            failed, errors = [], []
            for database, definition in pending:
                try:
                    session.create(database, definition)
                except pymysql.Error as error:
                    failed.append((database, definition))
                    errors.append(error)
            if len(failed) == len(pending):
                raise errors[0]
            pending = failed

    def _refill(self, session: _Session, database: str, current: _Schema) -> bool:
        """Restore a database's rows and counters. Return whether that recreated any trigger."""
        saved = self._schemas[database]
        tables = {name: _quoted(database, name) for name in saved.names("TABLE")}
        filled = {
            name: table
            for name, table in tables.items()
            if table in self._inserts or session.has_rows(table)
        }
        triggers = [
            definition
            for definition in saved.definitions
            if definition.kind == "TRIGGER" and definition.detail in filled
        ]
        for trigger in triggers:
            session.ask(f"DROP TRIGGER {_quoted(database, trigger.name)}")
        self._fill(session, filled.values())
        for name, table in tables.items():
            if current.counters[name] != saved.counters[name]:
                session.ask(f"ALTER TABLE {table} AUTO_INCREMENT = {saved.counters[name]}")
        for trigger in triggers:
            session.create(database, trigger)
        return bool(triggers)

    @contextlib.contextmanager
    def _connect(self) -> Iterator[_Session]:
        server = self._server
        try:
            with pymysql.connect(
                host=server.host,
                port=server.port,
                user=server.user,
                password=server.password,
                ssl_disabled=True,
                autocommit=True,
                charset="utf8mb4",
                read_timeout=_TIMEOUT_S,
                init_command=_SESSION,
            ) as connection:
                yield _Session(connection)
        except pymysql.Error as error:
            raise HostError(f"the server reported: {' '.join(map(str, error.args))}") from error


@contextlib.contextmanager
def _ignoring(code: int) -> Iterator[None]:
    try:
        yield
    except pymysql.Error as error:
        if error.args[:1] != (code,):
            raise


def _quoted(*names: str) -> str:
    """Quote the parts of an identifier.

    >>> _quoted("shop", "a`b")
    '`shop`.`a``b`'
    """
    return ".".join(f"`{name.replace('`', '``')}`" for name in names)
