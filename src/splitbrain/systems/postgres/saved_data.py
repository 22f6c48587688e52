"""Saves the databases of a server as templates, and recreates them from those.

A template has everything inside its database. Roles, grants on databases and the settings of both
are in catalogs that all databases share. Those are copied to tables, and restored row by row.
The file that ALTER SYSTEM writes is restored as a whole.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Identifier, Literal

from splitbrain import HostError, Unsupported

_ADMIN: Final = "splitbrain_saved"
"""The database with the copied catalogs. The names of the templates also begin with this."""
_MIN_VERSION: Final = 150000
"""Older versions update their statistics asynchronously, so ``_USAGE`` would be unreliable."""
_POLL_S: Final = 0.002
_TIMEOUT_S: Final = 60
_OPTIONS: Final = (
    f"-c statement_timeout={_TIMEOUT_S}s -c lock_timeout=0 -c synchronous_commit=off "
    "-c default_transaction_read_only=off -c default_transaction_isolation=read\\ committed "
    "-c search_path=public -c role=none"
)
"""Overrides the settings that the application may have given to its role."""

_OBSTACLES: Final = """SELECT EXISTS (SELECT FROM pg_prepared_xacts)
    OR EXISTS (SELECT FROM pg_replication_slots) OR EXISTS (SELECT FROM pg_subscription)
    OR EXISTS (SELECT FROM pg_replication_origin)"""
_END_SESSIONS: Final = """SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE pid <> pg_backend_pid() AND backend_type IN ('client backend', 'walsender')"""
_USAGE: Final = f"""SELECT datname, datistemplate, oid, pg_stat_get_db_sessions(oid),
    pg_stat_get_db_stat_reset_time(oid)
    FROM pg_database WHERE datname <> 'template0' AND NOT starts_with(datname, '{_ADMIN}')"""  # noqa: S608
"""A database that has had no new session is unchanged, and does not need to be recreated."""
_LAST_RECOVERY: Final = "SELECT pg_postmaster_start_time(), stats_reset FROM pg_stat_archiver"
"""Changes when the server has lost its statistics."""
_SUBSCRIPTIONS: Final = """SELECT datname, subname
    FROM pg_subscription JOIN pg_database d ON d.oid = subdbid"""
_DROP_SUBSCRIPTION: Final = (
    "ALTER SUBSCRIPTION {} DISABLE",
    "ALTER SUBSCRIPTION {} SET (slot_name = NONE)",  # so that the publisher is not contacted
    "DROP SUBSCRIPTION {}",
)
_NEW_TABLESPACES: Final = """SELECT spcname FROM pg_tablespace
    WHERE oid NOT IN (SELECT oid FROM saved_pg_tablespace)"""
_MOVED: Final = """SELECT l.datname FROM pg_database l JOIN saved_pg_database s USING (oid)
    WHERE l.dattablespace <> s.dattablespace"""
_SETTINGS_FILE: Final = "postgresql.auto.conf"
_SETTINGS: Final = f"SELECT pg_read_binary_file('{_SETTINGS_FILE}'), pg_conf_load_time()"

_CATALOGS: Final = {
    "pg_authid": "true",
    "pg_auth_members": "true",
    "pg_db_role_setting": "true",
    "pg_parameter_acl": "true",
    "pg_shdescription": "true",
    "pg_shdepend": "dbid = 0",  # the other rows are copied with their database
}
"""The shared catalogs, each with the condition for the rows to restore."""
_RENUMBER: Final = """UPDATE saved_pg_database SET oid = {new} WHERE oid = {old};
    UPDATE saved_pg_db_role_setting SET setdatabase = {new} WHERE setdatabase = {old};
    UPDATE saved_pg_shdescription SET objoid = {new}
        WHERE objoid = {old} AND classoid = 'pg_database'::regclass;
    UPDATE saved_pg_shdepend SET objid = {new}
        WHERE objid = {old} AND classid = 'pg_database'::regclass"""
_RESTORE_ROWS: Final = """DELETE FROM {live} l
        WHERE {rows} AND l::text NOT IN (SELECT s::text FROM {saved} s);
    INSERT INTO {live} SELECT * FROM {saved} s
        WHERE {rows} AND s::text NOT IN (SELECT l::text FROM {live} l WHERE {rows})"""
_RESTORE_PROPERTIES: Final = """UPDATE pg_database l
    SET (datdba, datistemplate, datallowconn, datconnlimit, datacl)
        = (s.datdba, s.datistemplate, s.datallowconn, s.datconnlimit, s.datacl)
    FROM saved_pg_database s WHERE s.oid = l.oid
    AND (l.datdba, l.datistemplate, l.datallowconn, l.datconnlimit, l.datacl)::text
        <> (s.datdba, s.datistemplate, s.datallowconn, s.datconnlimit, s.datacl)::text"""

_Connection = psycopg.Connection[tuple[Any, ...]]


@dataclass
class _Database:
    """A saved database. ``usage`` has the statistics from ``_USAGE`` that mean it is unchanged."""

    template: Identifier
    oid: int
    usage: tuple[object, ...]


class SavedDatabases:
    """The saved state of the server with this connection string. All methods block."""

    def __init__(self, server: str) -> None:
        self._server = server
        self._databases: dict[str, _Database] = {}
        self._last_recovery: object = None
        self._settings = b""
        self._settings_loaded_at: object = None

    def save(self) -> None:
        """Copy every database. This ends all sessions, because a template cannot have any."""
        with self._connect("postgres") as connection:
            if connection.info.server_version < _MIN_VERSION:
                raise Unsupported("saving a running server requires PostgreSQL 15 or later")
            if connection.execute(_OBSTACLES).fetchone() == (True,):
                raise Unsupported(
                    "a template cannot have prepared transactions, replication slots, "
                    "replication origins or subscriptions"
                )
            connection.execute(f"CREATE DATABASE {_ADMIN} TEMPLATE template0")
        with self._connect(_ADMIN) as admin:
            self._load_settings(admin)  # or else a later reset would change their values
            for catalog in ("pg_database", "pg_tablespace", *_CATALOGS):
                admin.execute(f"CREATE TABLE saved_{catalog} AS TABLE {catalog}")
            for name, *_ in admin.execute(_USAGE).fetchall():
                admin.execute(
                    SQL("ALTER DATABASE {} ALLOW_CONNECTIONS false").format(Identifier(name))
                )
            _end_sessions(admin)
            self._last_recovery = admin.execute(_LAST_RECOVERY).fetchone()
            for name, _, oid, *usage in admin.execute(_USAGE).fetchall():
                template = Identifier(f"{_ADMIN}_{oid}")
                admin.execute(
                    SQL("CREATE DATABASE {} TEMPLATE {} ALLOW_CONNECTIONS false").format(
                        template, Identifier(name)
                    )
                )
                self._databases[name] = _Database(template, oid, tuple(usage))
            admin.execute(_RESTORE_PROPERTIES)
            admin.execute("CHECKPOINT")  # otherwise the first restore would be slow

    def restore(self) -> None:
        with self._connect(_ADMIN) as admin:
            _end_sessions(admin)
            self._restore_settings(admin)
            self._release_databases(admin)
            unchanged = self._drop_changed(admin)
            for (name,) in admin.execute(_NEW_TABLESPACES).fetchall():
                admin.execute(SQL("DROP TABLESPACE {}").format(Identifier(name)))
            for name, database in self._databases.items():
                if name not in unchanged:
                    _recreate(admin, name, database)
            with admin.transaction():
                admin.execute("SET LOCAL synchronous_commit = on")
                for catalog, rows in _CATALOGS.items():
                    admin.execute(
                        _RESTORE_ROWS.format(live=catalog, saved=f"saved_{catalog}", rows=rows)
                    )
                admin.execute(_RESTORE_PROPERTIES)

    def _restore_settings(self, admin: _Connection) -> None:
        """Undo ALTER SYSTEM. Exporting a large object restores the file byte for byte."""
        if admin.execute(_SETTINGS).fetchone() == (self._settings, self._settings_loaded_at):
            return
        with admin.transaction(force_rollback=True):
            ((copy,),) = admin.execute("SELECT lo_from_bytea(0, %s)", [self._settings])
            admin.execute("SELECT lo_export(%s::oid, %s)", [copy, _SETTINGS_FILE])
        self._load_settings(admin)

    def _load_settings(self, admin: _Connection) -> None:
        ((self._settings, earlier),) = admin.execute(_SETTINGS)
        admin.execute("SELECT pg_reload_conf()")
        deadline_s = time.monotonic() + _TIMEOUT_S
        while admin.execute("SELECT pg_conf_load_time()").fetchone() == (earlier,):
            if time.monotonic() > deadline_s:
                raise HostError(
                    f"PostgreSQL has not reloaded its settings after {_TIMEOUT_S} s"
                )
            time.sleep(_POLL_S)
        with self._connect(_ADMIN) as later:  # a new session reports the postmaster's time
            ((_, self._settings_loaded_at),) = later.execute(_SETTINGS)

    def _release_databases(self, admin: _Connection) -> None:
        """Remove the prepared transactions and the objects of replication, which outlive sessions."""
        prepared = admin.execute("SELECT database, gid FROM pg_prepared_xacts").fetchall()
        for name, gid in prepared:
            with self._connect(name) as connection:
                connection.execute(SQL("ROLLBACK PREPARED {}").format(Literal(gid)))
        for name, subscription in admin.execute(_SUBSCRIPTIONS).fetchall():
            with self._connect(name) as connection:
                for statement in _DROP_SUBSCRIPTION:
                    connection.execute(SQL(statement).format(Identifier(subscription)))
            _end_sessions(admin)
        admin.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        admin.execute("SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin")

    def _drop_changed(self, admin: _Connection) -> set[str]:
        """Drop the databases that are new or may have changed, and return the others."""
        last_recovery = admin.execute(_LAST_RECOVERY).fetchone()
        expected = {(name, saved.oid, *saved.usage) for name, saved in self._databases.items()}
        moved = {name for (name,) in admin.execute(_MOVED)}
        unchanged = set()
        for name, is_template, *usage in admin.execute(_USAGE).fetchall():
            is_unused = last_recovery == self._last_recovery and (name, *usage) in expected
            if is_unused and name not in moved:
                unchanged.add(name)
                continue
            if is_template:
                admin.execute(
                    SQL("ALTER DATABASE {} IS_TEMPLATE false").format(Identifier(name))
                )
            admin.execute(SQL("DROP DATABASE {} (FORCE)").format(Identifier(name)))
        self._last_recovery = last_recovery
        return unchanged

    @contextlib.contextmanager
    def _connect(self, database: str) -> Iterator[_Connection]:
        try:
            with psycopg.connect(
                self._server,
                dbname=database,
                options=_OPTIONS,
                client_encoding="utf8",
                connect_timeout=_TIMEOUT_S,
                autocommit=True,
                prepare_threshold=None,
            ) as connection:
                yield connection
        except psycopg.Error as error:
            raise HostError(f"PostgreSQL reported: {' '.join(str(error).split())}") from error


def _end_sessions(admin: _Connection) -> None:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while admin.execute(_END_SESSIONS).fetchall():
        if time.monotonic() > deadline_s:
            raise HostError(f"PostgreSQL still has sessions after {_TIMEOUT_S} s")
        time.sleep(_POLL_S)


def _recreate(admin: _Connection, name: str, database: _Database) -> None:
    admin.execute(
        SQL("CREATE DATABASE {} TEMPLATE {}").format(Identifier(name), database.template)
    )
    ((oid,),) = admin.execute("SELECT oid FROM pg_database WHERE datname = %s", [name])
    ((old,),) = admin.execute("SELECT oid FROM saved_pg_database WHERE datname = %s", [name])
    admin.execute(_RENUMBER.format(old=old, new=oid))
    database.oid = oid
    database.usage = (0, None)  # no sessions, and no reset of the statistics
