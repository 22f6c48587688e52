"""Connections to MariaDB, MySQL and protocol-compatible databases, and their SQL dialect."""

from __future__ import annotations

import functools
import re
import socket
import weakref
from collections.abc import Mapping
from typing import Any, Final

import msgspec
import pymysql
from pymysql.constants import CLIENT, CR

from splitbrain import CallThread, Definite, Dialect, Undetermined
from splitbrain.systems.common.sessions import routed
from splitbrain.systems.common.sql_connection import Answer
from splitbrain.systems.mysql.endpoints import MysqlServer

_DEFINITE: Final[Mapping[int, str]] = {
    1020: "write-conflict",  # innodb_snapshot_isolation: the row changed after the snapshot
    1037: "no-resources",
    1038: "no-resources",
    1040: "no-resources",  # too many connections
    1041: "no-resources",
    1042: "refused",
    1044: "refused",  # access to the database denied
    1045: "no-login",
    1046: "refused",
    1047: "not-prepared",  # a Galera node that has no majority, or is not synced
    1048: "refused",
    1049: "refused",  # no such database
    1054: "refused",
    1062: "already-exists",
    1064: "refused",  # syntax error
    1094: "refused",  # KILL of a session that has ended
    1114: "no-resources",  # the table is full
    1129: "refused",  # this host is blocked after too many errors
    1130: "no-login",
    1142: "refused",  # access to the table denied
    1146: "no-such-table",
    1205: "lock-timeout",  # rolls back only this statement, not the transaction
    1206: "no-resources",  # too many locks
    1213: "deadlock",  # also a Galera certification conflict
    1227: "refused",
    1235: "not-supported",
    1264: "refused",
    1290: "read-only",
    1366: "refused",
    1406: "refused",  # value too long
    1698: "no-login",
    1792: "read-only",
    1836: "read-only",
    3032: "not-prepared",  # offline_mode
    3098: "refused",  # the statement is not allowed in a replication group
    3572: "lock-timeout",
    # Group Replication did not let the transaction begin.
    **dict.fromkeys((3781, 3782, 3783, 3796, 3797, 3798, 3799), "not-prepared"),
    8005: "write-conflict",  # TiDB
    8022: "write-conflict",  # TiDB: rolled back, and safe to retry
    8048: "not-supported",  # TiDB: unsupported isolation level
    9007: "write-conflict",  # TiDB
}
"""Error numbers that mean a definite failure, mapped to the codes used in histories."""

_UNDETERMINED: Final[Mapping[int, str]] = {
    1053: "interrupted",  # the server is shutting down
    1180: "commit-failed",  # also when Galera partitions a node whose commit others received
    1317: "interrupted",
    1927: "interrupted",  # the connection was killed
    2006: "connection-lost",
    2013: "connection-lost",
    3100: "commit-failed",  # a replication hook failed, possibly after it sent the transaction
    3101: "members-changed",  # Group Replication; see ``Connection``
}


_COLUMNS: Final = "(k VARBINARY(255) PRIMARY KEY, v LONGBLOB NOT NULL)"
"""The columns are binary, because text comparisons ignore case and trailing spaces."""
_INDEX: Final = "ALTER TABLE KV ADD sk KEYTYPE GENERATED ALWAYS AS (k) STORED, ADD INDEX (sk)"
_IS_GALERA: Final = "SHOW VARIABLES LIKE 'wsrep_on'"
_NO_RETRY: Final = "SET SESSION wsrep_retry_autocommit = 0"
_MEMBERSHIP: Final = "SHOW GLOBAL STATUS LIKE 'wsrep_cluster_conf_id'"
"""Returns a number that increases with every membership change."""
_CATCH_UP: Final = "SET STATEMENT wsrep_sync_wait = 1 FOR SELECT 1"
"""Fails on a partitioned node. On other nodes, it waits for all earlier changes."""
_IS_GROUP: Final = "SHOW VARIABLES LIKE 'group_replication_group_name'"
_GROUP_VIEW: Final = """SELECT view_id FROM performance_schema.replication_group_member_stats
    JOIN performance_schema.replication_group_members USING (member_id)
    WHERE member_id = @@server_uuid AND member_state = 'ONLINE' AND NOT EXISTS (SELECT 1
    FROM performance_schema.replication_group_members WHERE member_state = 'UNREACHABLE')"""
"""Returns an identifier of the group's membership, or no row if the member may be leaving."""
_LOCK_WAIT: Final = "SHOW VARIABLES LIKE 'innodb_lock_wait_timeout'"
_ROLLED_BACK_BY_GROUP: Final = 3101
_NO_TLS: Final = "the server does not offer TLS"


def outcome(error: pymysql.Error) -> Definite | Undetermined:
    """Convert the error of a failed statement to ``Definite`` or ``Undetermined``.

    The classification uses the error number. Below 1900, MariaDB and MySQL use the same numbers.
    After most errors, the server has rolled back the statement. Others may occur after the commit
    was replicated, or when the session ends. The outcome of any error that is not in ``_DEFINITE``
    is therefore unknown.

    >>> outcome(pymysql.OperationalError(1213, "Deadlock found when trying to get lock"))
    Definite('deadlock: 1213 Deadlock found when trying to get lock')
    >>> outcome(pymysql.OperationalError(2013, "Lost connection to MySQL server during query"))
    Undetermined('connection-lost: 2013 Lost connection to MySQL server during query')
    """
    number: Any = next(iter(error.args), 0)
    detail = " ".join(" ".join(map(str, error.args)).split())
    if number in _DEFINITE:
        return Definite(_DEFINITE[number], detail)
    return Undetermined(_UNDETERMINED.get(number, "unknown-error"), detail)


def _server_name(version: str) -> str:
    """Return the product and its version. Compatible servers append their name to a MySQL version.

    >>> [_server_name(text) for text in ("10.11.6-MariaDB-0+deb12u1", "8.0.11-TiDB-v7.5.0", "8.4.2")]
    ['MariaDB 10.11.6', 'TiDB 7.5.0', 'MySQL 8.4.2']
    """
    if match := re.search(r"([\d.]+)-MariaDB", version):
        return f"MariaDB {match[1]}"
    if match := re.search(r"-(TiDB|OceanBase\w*)-v([\d.]+)", version):
        return f"{match[1]} {match[2]}"
    if version.endswith("-splitbrain"):
        return f"minitikv (as MySQL {version.partition('-')[0]})"
    return f"MySQL {version}"


DIALECT: Final = Dialect(
    system="MySQL",
    rights="the server must accept writes, and the user needs GRANT CREATE, DROP, SELECT, INSERT, "
    "UPDATE, DELETE",
    # Replication filters apply to the default database of a table's DDL. Without USE, a replica
    # could receive the table but not its database, and would stop.
    make=("CREATE DATABASE PLACE", "USE PLACE", f"CREATE TABLE KV {_COLUMNS}"),
    drop="DROP DATABASE IF EXISTS PLACE",
    begin=("SET TRANSACTION ISOLATION LEVEL {}", "START TRANSACTION"),
    put="INSERT INTO KV (k, v) VALUES (%s, %s) ON DUPLICATE KEY UPDATE v = VALUES(v)",
    append="INSERT INTO KV (k, v) VALUES (%s, %s) ON DUPLICATE KEY UPDATE "
    "v = CONCAT(SUBSTRING(v, 1, LENGTH(v) - 1), %s)",
    integer="INT",
    index=("USE PLACE", _INDEX),
    server_name=_server_name,
    time="SELECT UNIX_TIMESTAMP(NOW(6))",
    settings="SHOW VARIABLES WHERE variable_name IN ('version', 'innodb_flush_log_at_trx_commit', "
    "'innodb_snapshot_isolation', 'log_bin', 'read_only', 'sync_binlog', 'wsrep_on', "
    "'wsrep_sync_wait')",
)

IN_DATABASE: Final = msgspec.structs.replace(
    DIALECT,
    table="PLACE",
    make=(f"CREATE TABLE KV {_COLUMNS}",),
    index=(_INDEX,),
    drop="DROP TABLE IF EXISTS KV",
)
"""The dialect for creating the table in an existing database."""


class _DriverConnection(pymysql.Connection):
    """Older versions of PyMySQL log in without TLS if the server does not offer it."""

    def __init__(self, **settings: Any) -> None:
        self._requires_tls = bool(settings["ssl"])
        super().__init__(**settings)

    def _request_authentication(self) -> None:
        driver: Any = super()
        if self._requires_tls and not self.server_capabilities & CLIENT.SSL:  # type: ignore[attr-defined]
            raise pymysql.OperationalError(CR.CR_SSL_CONNECTION_ERROR, _NO_TLS)
        driver._request_authentication()


class Connection:
    """Implements ``sql.session.Connection``, with its own thread and a timeout for each statement.

    A Galera node returns "deadlock" (1213) for a commit that conflicts with another one. It returns
    the same error if it is partitioned during such a conflict, in which case the other nodes may
    have committed the transaction. The cluster's membership distinguishes the two cases. If it has
    not changed since the login, the node was never partitioned, and the commit has certainly
    failed.

    Group Replication has the same ambiguity. It returns error 3101 both for a commit that failed
    certification, and for one that was still undecided when the member left the group.
    """

    def __init__(self, inner: pymysql.Connection[Any], thread: CallThread) -> None:
        self._inner = inner
        self._thread = thread
        self._end_thread = weakref.finalize(self, thread.end)
        self._membership: object = None
        self._view: object = None

    @classmethod
    async def open(cls, server: MysqlServer, timeout_s: float) -> Connection:
        """Connect and log in.

        Raises:
            Definite: the server does not respond, or rejects the login.
        """
        address = await routed(server.host, server.port)
        thread = CallThread()
        create = functools.partial(
            _DriverConnection,
            host=server.host,
            port=server.port,
            user=server.user or None,
            password=server.password.encode(),  # a str would be encoded as Latin-1
            database=server.database or None,
            ssl=server.tls or None,
            ssl_disabled=server.tls is False,
            autocommit=True,
            charset="utf8mb4",
            client_flag=CLIENT.FOUND_ROWS,
            connect_timeout=timeout_s,
            read_timeout=timeout_s,
            write_timeout=timeout_s,
        )

        def connect() -> pymysql.Connection[Any]:
            if address == (server.host, server.port):
                return create()
            inner = create(defer_connect=True)  # TLS still verifies the name of the server
            proxy_socket = socket.create_connection(address, timeout_s)
            proxy_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            inner.connect(proxy_socket)
            return inner

        try:
            return await thread.call(lambda: cls(connect(), thread)._prepare(timeout_s))
        except BaseException as error:
            thread.end()
            if isinstance(error, pymysql.Error | OSError):
                raise _connection_error(error) from None
            raise

    def _prepare(self, timeout_s: float) -> Connection:
        """Record the membership of a Galera cluster or a group, and disable Galera's retries."""
        with self._inner.cursor() as cursor:
            cursor.execute(_IS_GALERA)
            if cursor.fetchone() == ("wsrep_on", "ON"):
                cursor.execute(_NO_RETRY)
                cursor.execute(_MEMBERSHIP)
                self._membership = cursor.fetchone()
            elif cursor.execute(_IS_GROUP):
                self._view = self._group_view()
        self._limit_lock_waits(max(1, int(timeout_s / 2)))
        return self

    def _limit_lock_waits(self, seconds: int) -> None:
        """Lower the session's lock timeout, which needs no privilege. The default is 50 s.

        Otherwise a statement would keep waiting after the client's timeout, and its transaction
        would keep its locks.
        """
        try:
            with self._inner.cursor() as cursor:
                cursor.execute(_LOCK_WAIT)
                if any(float(value) > seconds for _, value in cursor.fetchall()):
                    cursor.execute(f"SET SESSION innodb_lock_wait_timeout = {seconds}")
        except pymysql.Error:
            if self.closed:  # a compatible database may merely reject the setting
                raise

    def _group_view(self) -> object:
        """Return the group's membership, or None if it is changing or cannot be read."""
        try:
            with self._inner.cursor() as cursor:
                cursor.execute(_GROUP_VIEW)
                return cursor.fetchone()
        except pymysql.Error:
            return None

    @property
    def closed(self) -> bool:
        return not (self._inner.open and self._end_thread.alive)

    async def ask(self, statement: str, *values: object) -> Answer:
        if not self._end_thread.alive:
            raise _not_sent()
        return await self._thread.call(functools.partial(self._ask, statement, values))

    def _ask(self, statement: str, values: tuple[object, ...]) -> Answer:
        if self.closed:
            raise _not_sent()
        try:
            with self._inner.cursor() as cursor:
                matched_rows = cursor.execute(statement, values or None)
                rows = cursor.fetchall()
        except pymysql.Error as error:
            failure = outcome(error)
            is_rolled_back = error.args[:1] == (_ROLLED_BACK_BY_GROUP,)
            if is_rolled_back and self._view is not None and self._group_view() == self._view:
                raise Definite("write-conflict", failure.detail) from None
            if failure.code == "deadlock" and not self._never_partitioned():
                self._inner.close()
                raise Undetermined(
                    "members-changed",
                    f"{failure.detail}; other nodes may have committed the transaction",
                ) from None
            raise failure from None
        return Answer([tuple(map(_text, row)) for row in rows], matched_rows)

    def _never_partitioned(self) -> bool:
        """Whether it is certain that the server has not been partitioned since the login."""
        if self._membership is None:
            return True
        try:
            with self._inner.cursor() as cursor:
                cursor.execute(_CATCH_UP)
                cursor.execute(_MEMBERSHIP)
                return bool(cursor.fetchone() == self._membership)
        except pymysql.Error:
            return False

    async def commit(self) -> None:
        await self.ask("COMMIT")

    async def confirm(self) -> None:
        """Do nothing, because there is no failover."""

    async def close(self) -> None:
        try:
            if not self.closed:
                await self._thread.call(self._inner.close)
        finally:
            self._end_thread()


def _not_sent() -> Definite:
    return Definite(
        "no-connection", "the statement was not sent, because the connection was already lost"
    )


def _text(cell: object) -> object:
    """Decode a cell. Non-UTF-8 bytes remain invalid as JSON, so they are reported as an anomaly."""
    return cell.decode("utf-8", "backslashreplace") if isinstance(cell, bytes) else cell


def _connection_error(error: pymysql.Error | OSError) -> Definite:
    failure = (
        outcome(error) if isinstance(error, pymysql.Error) else Undetermined("", str(error))
    )
    if failure.code == "no-login":
        return Definite("no-login", f"{failure.detail}; set the password in MYSQL_PWD")
    remedy = (
        "check that the server is running, and that the address, user and database are correct"
    )
    if "CERTIFICATE_VERIFY_FAILED" in failure.detail:
        remedy = (
            "add the CA certificate to the URL with ?cafile=ca.pem, or accept any certificate "
            "with ?tls=unverified"
        )
    elif _NO_TLS in failure.detail:
        remedy = "to log in without encryption, add ?tls=off to the URL"
    return Definite("no-connection", f"{failure.detail}; {remedy}")
