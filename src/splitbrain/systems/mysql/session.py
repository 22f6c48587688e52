"""Connections with MariaDB, MySQL and databases with their protocol, and their SQL dialect."""

from __future__ import annotations

import asyncio
import functools
import re
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, TypeVar

import msgspec
import pymysql
from pymysql.constants import CLIENT

from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.mysql.endpoints import Server
from splitbrain.systems.sql.session import Answer
from splitbrain.systems.sql.table import Dialect

_DEFINITE: Final[Mapping[int, str]] = {
    1020: "write-conflict",  # innodb_snapshot_isolation: the row is newer than what was read
    1037: "no-resources",
    1038: "no-resources",
    1040: "no-resources",  # too many connections
    1041: "no-resources",
    1042: "refused",
    1044: "refused",  # no right to the database
    1045: "no-login",
    1046: "refused",
    1047: "not-prepared",  # a member of a Galera cluster that has no majority, or is not in step
    1048: "refused",
    1049: "refused",  # no such database
    1054: "refused",
    1062: "already-exists",
    1064: "refused",  # syntax
    1114: "no-resources",  # the table is full
    1129: "refused",  # this host is blocked after too many errors
    1130: "no-login",
    1142: "refused",  # no right to the table
    1146: "no-such-table",
    1205: "lock-timeout",  # of the transaction only this statement is undone
    1206: "no-resources",  # too many locks
    1213: "deadlock",  # also a conflict that Galera found
    1227: "refused",
    1235: "not-supported",
    1264: "refused",
    1290: "read-only",
    1366: "refused",
    1406: "refused",  # too long
    1698: "no-login",
    1792: "read-only",
    1836: "read-only",
    3572: "lock-timeout",
    8005: "write-conflict",  # TiDB
    8022: "write-conflict",  # TiDB: undone, and may be tried again
    8048: "not-supported",  # TiDB has no such isolation level
    9007: "write-conflict",  # TiDB
}
"""By number, with the code in the history."""

_UNDETERMINED: Final[Mapping[int, str]] = {
    1053: "interrupted",  # shut down
    1180: "commit-failed",  # also a Galera node that was partitioned while others got the commit
    1317: "interrupted",
    1927: "interrupted",  # the connection was killed
    2006: "connection-lost",
    2013: "connection-lost",
}


T = TypeVar("T")
_COLUMNS: Final = "(k VARBINARY(255) PRIMARY KEY, v LONGBLOB NOT NULL)"
"""Bytes, because comparisons of text ignore case and trailing blanks."""
_IS_GALERA: Final = "SHOW VARIABLES LIKE 'wsrep_on'"
_NO_RETRY: Final = "SET SESSION wsrep_retry_autocommit = 0"
_MEMBERSHIP: Final = "SHOW GLOBAL STATUS LIKE 'wsrep_cluster_conf_id'"
"""A number that grows with each change of the membership."""
_CATCH_UP: Final = "SET STATEMENT wsrep_sync_wait = 1 FOR SELECT 1"
"""Fails on a node that is partitioned; on others it waits for all earlier changes."""


def outcome(error: pymysql.Error) -> Definite | Undetermined:
    """The exception for a failed statement.

    Each error has a number (those of MariaDB and MySQL are the same below 1900).  After most errors the
    server has undone the statement.  Others may follow a commit that is already replicated, or the end
    of the session.  So the outcome of every error that is not in ``_DEFINITE`` is unknown.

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
    """The product and its version.  Compatible servers put their own name after a MySQL version.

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
    rights="it takes no writes, or its user lacks GRANT CREATE, DROP, SELECT, INSERT, UPDATE, DELETE",
    make=("CREATE DATABASE PLACE", f"CREATE TABLE KV {_COLUMNS}"),
    drop="DROP DATABASE IF EXISTS PLACE",
    begin=("SET TRANSACTION ISOLATION LEVEL {}", "START TRANSACTION"),
    put="INSERT INTO KV (k, v) VALUES (%s, %s) ON DUPLICATE KEY UPDATE v = VALUES(v)",
    append="INSERT INTO KV (k, v) VALUES (%s, %s) ON DUPLICATE KEY UPDATE "
    "v = CONCAT(SUBSTRING(v, 1, LENGTH(v) - 1), %s)",
    server_name=_server_name,
    settings="SHOW VARIABLES WHERE variable_name IN ('version', 'innodb_flush_log_at_trx_commit', "
    "'innodb_snapshot_isolation', 'log_bin', 'read_only', 'sync_binlog', 'wsrep_on', "
    "'wsrep_sync_wait')",
)

IN_DATABASE: Final = msgspec.structs.replace(
    DIALECT,
    table="PLACE",
    make=(f"CREATE TABLE KV {_COLUMNS}",),
    drop="DROP TABLE IF EXISTS KV",
)
"""The same inside an existing database."""


class Connection:
    """See ``sql.session.Connection``: it has a thread of its own, and a time limit.

    A Galera node returns "deadlock" (1213) for a commit that conflicts with another one.  It also
    does so if it is partitioned during such a conflict, and then the other nodes may have the
    commit.  The membership of the cluster tells the two apart: if it has not changed since the
    login, the node was never partitioned, and the commit has certainly failed.
    """

    def __init__(self, inner: pymysql.Connection[Any], thread: ThreadPoolExecutor) -> None:
        self._inner = inner
        self._thread = thread
        self._membership: object = None

    @classmethod
    async def open(cls, server: Server, timeout_s: float) -> Connection:
        """Log in.

        Raises:
            Definite: the server does not answer, or refuses the login.
        """
        thread = ThreadPoolExecutor(1, "mysql")
        connect = functools.partial(
            pymysql.connect,
            host=server.host,
            port=server.port,
            user=server.user or None,
            password=server.password.encode(),  # as text it would be taken for Latin-1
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
        try:
            return await _run(thread, lambda: cls(connect(), thread)._prepare())
        except BaseException as error:
            thread.shutdown(wait=False)
            if isinstance(error, pymysql.Error | OSError):
                raise _connection_error(error) from None
            raise

    def _prepare(self) -> Connection:
        """Disable the retries of a Galera node, and remember the membership of its cluster."""
        with self._inner.cursor() as cursor:
            cursor.execute(_IS_GALERA)
            if cursor.fetchone() == ("wsrep_on", "ON"):
                cursor.execute(_NO_RETRY)
                cursor.execute(_MEMBERSHIP)
                self._membership = cursor.fetchone()
        return self

    @property
    def closed(self) -> bool:
        return not self._inner.open

    async def ask(self, statement: str, *values: object) -> Answer:
        return await _run(self._thread, functools.partial(self._ask, statement, values))

    def _ask(self, statement: str, values: tuple[object, ...]) -> Answer:
        if self.closed:
            raise Definite("no-connection", "it was lost before")
        try:
            with self._inner.cursor() as cursor:
                matched_rows = cursor.execute(statement, values or None)
                rows = cursor.fetchall()
        except pymysql.Error as error:
            failure = outcome(error)
            if failure.code == "deadlock" and not self._never_partitioned():
                self._inner.close()
                raise Undetermined(
                    "members-changed", f"{failure.detail}; others may have the commit"
                ) from None
            raise failure from None
        return Answer([tuple(map(_text, row)) for row in rows], matched_rows)

    def _never_partitioned(self) -> bool:
        """Whether the server has certainly never been partitioned since the login."""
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
        """Do nothing: no other server takes over."""

    async def close(self) -> None:
        try:
            if not self.closed:
                await _run(self._thread, self._inner.close)
        finally:
            self._thread.shutdown(wait=False)


async def _run(thread: ThreadPoolExecutor, function: Callable[[], T]) -> T:
    return await asyncio.get_running_loop().run_in_executor(thread, function)


def _text(cell: object) -> object:
    """Bytes that are not UTF-8 stay invalid as JSON, and are reported as an anomaly."""
    return cell.decode("utf-8", "backslashreplace") if isinstance(cell, bytes) else cell


def _connection_error(error: pymysql.Error | OSError) -> Definite:
    failure = (
        outcome(error) if isinstance(error, pymysql.Error) else Undetermined("", str(error))
    )
    if failure.code == "no-login":
        return Definite("no-login", f"{failure.detail}; give the password by MYSQL_PWD")
    remedy = "is the server running, and are address, user and database right?"
    if "CERTIFICATE_VERIFY_FAILED" in failure.detail:
        remedy = "name the file of its authority by ?cafile=ca.pem"
    return Definite("no-connection", f"{failure.detail}; {remedy}")
