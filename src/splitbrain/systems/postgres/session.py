"""Connections to PostgreSQL, its SQL dialect, and the URLs of existing servers."""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import Mapping
from typing import Any, Final

import psycopg
from psycopg import ProgrammingError, sql
from psycopg.conninfo import conninfo_to_dict

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.systems.endpoints import addresses_of, password_error
from splitbrain.systems.sql.session import Answer
from splitbrain.systems.sql.table import Dialect

_DEFINITE: Final[Mapping[str, str]] = {
    "0A": "not-supported",
    "21": "refused",  # a subquery gave several rows
    "22": "refused",  # a value that the type does not take
    "23": "refused",  # a constraint
    "23505": "already-exists",
    "25": "refused",  # not in this state of the transaction
    "25006": "read-only",  # a standby
    "28": "no-login",
    "3D": "refused",  # no such database
    "3F": "refused",  # no such schema
    "40001": "write-conflict",
    "40002": "refused",  # a constraint, checked at the commit
    "40P01": "deadlock",
    "42": "refused",  # syntax, rights
    "42P01": "no-such-table",
    "44": "refused",  # WITH CHECK OPTION
    "53": "no-resources",  # memory, connections, room on the disk
    "54": "refused",  # too long, too complex
    "55": "refused",  # an object is not in the state for it
    "55P03": "lock-timeout",
}
"""Codes and classes, with those in the history; a full code has precedence over its class."""

_UNDETERMINED: Final[Mapping[str, str]] = {
    "08": "connection-lost",
    "40003": "completion-unknown",  # CockroachDB: a commit without an answer
    "57": "interrupted",  # shut down, or cancelled: perhaps after the commit
    "58": "server-damaged",  # files cannot be read or written
    "XX": "server-damaged",  # a defect, or damaged data
}


DIALECT: Final = Dialect(
    system="PostgreSQL",
    rights="it needs a primary, and GRANT CREATE ON DATABASE ... TO its user",
    make=(
        "CREATE SCHEMA PLACE",
        'CREATE TABLE KV (k text COLLATE "C" PRIMARY KEY, v text NOT NULL)',
    ),
    drop="DROP SCHEMA IF EXISTS PLACE CASCADE",
    begin=("BEGIN ISOLATION LEVEL {}",),
    put="INSERT INTO KV (k, v) VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
    append="INSERT INTO KV AS list (k, v) VALUES (%s, %s) ON CONFLICT (k) DO UPDATE "
    "SET v = substr(list.v, 1, length(list.v) - 1) || %s",
    server_name=lambda version: version.partition(" on ")[0].partition(" (")[0],
    settings="SELECT name, setting FROM pg_settings WHERE name IN ('server_version', 'fsync', "
    "'in_hot_standby', 'synchronous_commit', 'synchronous_standby_names')",
)
_CONFIRM: Final = "SELECT pg_logical_emit_message(true, 'splitbrain', '')"
_MIN_VERSION: Final = 90500
"""9.5 brought ON CONFLICT."""


_SCHEME: Final = re.compile(r"postgres(ql)?://")
_PASSWORD_ERROR: Final = ("a URL", "give it by PGPASSWORD, ~/.pgpass or a service file")


def outcome(error: psycopg.Error) -> Definite | Undetermined:
    """The exception for a failed statement.

    The SQLSTATE of an error decides, or its first two characters, the class (appendix A of PostgreSQL's
    manual).  After most errors the server has undone the statement.  Some classes mean that the session
    ends, or that the server is damaged, which may also happen after the commit: then the outcome is
    unknown.

    >>> outcome(psycopg.errors.DeadlockDetected("deadlock detected"))
    Definite('deadlock: 40P01 deadlock detected')
    >>> outcome(psycopg.OperationalError("server closed the connection unexpectedly"))
    Undetermined('connection-lost: server closed the connection unexpectedly')
    """
    state = error.sqlstate or ""
    message = " ".join((error.diag.message_primary or str(error)).split())
    detail = f"{state} {message}".strip()
    if not state:
        return Undetermined("connection-lost", detail)
    # After FATAL and PANIC the session is gone, and its last commit may have been done.
    if error.diag.severity_nonlocalized not in ("FATAL", "PANIC"):
        for code in (state, state[:2]):
            if code in _UNDETERMINED:
                break
            if code in _DEFINITE:
                return Definite(_DEFINITE[code], detail)
    return Undetermined(
        _UNDETERMINED.get(state) or _UNDETERMINED.get(state[:2], "unknown-error"), detail
    )


class Connection:
    """See ``sql.session.Connection``: each statement has a time limit.

    Args:
        confirms: another server may have been promoted, which the standbys know.
    """

    def __init__(
        self, inner: psycopg.AsyncConnection[Any], timeout_s: float, *, confirms: bool = False
    ) -> None:
        self._inner = inner
        self._timeout_s = timeout_s
        self._confirms = confirms
        self._warnings: list[str] = []
        inner.add_notice_handler(self._record_warning)

    @classmethod
    async def open(cls, server: str, timeout_s: float, *, confirms: bool = False) -> Connection:
        """Connect to ``server``, a URL or connection string.

        Raises:
            Definite: the server does not answer, or refuses the login.
            HostError: it is too old.
        """
        try:
            async with asyncio.timeout(timeout_s):
                # Most connection poolers do not support named prepared statements.
                inner = await psycopg.AsyncConnection.connect(
                    server, autocommit=True, prepare_threshold=None, client_encoding="utf8"
                )
        except TimeoutError:
            raise Definite("no-connection", f"no answer within {timeout_s:g} s") from None
        except psycopg.OperationalError as error:
            raise _connection_error(error) from None
        if inner.info.server_version < _MIN_VERSION:
            await inner.close()
            version = inner.info.parameter_status("server_version")
            raise HostError(
                f"--endpoints: PostgreSQL {version} has no ON CONFLICT; 9.5 or newer is needed"
            )
        return cls(inner, timeout_s, confirms=confirms)

    @property
    def closed(self) -> bool:
        return self._inner.closed

    async def ask(self, statement: str | sql.Composed, *values: object) -> Answer:
        cursor = await self._execute(statement, *values)
        return Answer(await cursor.fetchall() if cursor.description else (), cursor.rowcount)

    async def commit(self) -> None:
        cursor = await self._execute("COMMIT")
        if cursor.statusmessage != "COMMIT":
            raise Definite("aborted", f"the server answered {cursor.statusmessage}")

    async def _execute(
        self, statement: str | sql.Composed, *values: object
    ) -> psycopg.AsyncCursor[Any]:
        self._warnings.clear()
        execution = asyncio.ensure_future(self._inner.execute(statement, values))
        try:
            async with asyncio.timeout(self._timeout_s):
                cursor = await asyncio.shield(execution)
        except TimeoutError:
            raise Undetermined("timeout", f"no answer within {self._timeout_s:g} s") from None
        except psycopg.Error as error:
            raise outcome(error) from None
        finally:
            if not execution.done():
                self._shut_down_socket()
                await asyncio.wait([execution])
                execution.exception()  # the lost connection: retrieved, so that asyncio does not log it
        if self._warnings:
            await self._inner.close()
            raise Undetermined("warning", "; ".join(self._warnings))
        return cursor

    def _record_warning(self, notice: psycopg.errors.Diagnostic) -> None:
        """Record a warning: the server reports a commit as done that its standbys may lack.

        That happens when the wait for them is cancelled.  Other databases with this protocol warn of
        other incomplete commits.
        """
        # PostgreSQL 9.5 has only the latter.
        severity = notice.severity_nonlocalized or notice.severity
        if severity == "WARNING":
            fields = (notice.sqlstate, notice.message_primary, notice.message_detail)
            self._warnings.append(" ".join(field for field in fields if field))

    async def confirm(self) -> None:
        """Confirm that the server that answered the reads so far was still the primary.

        A commit waits until standbys have it, and with it all earlier commits.  A commit without
        changes does not wait, so this one writes a message to the log.
        """
        if self._confirms:
            await self.ask(_CONFIRM)

    def _shut_down_socket(self) -> None:
        """Close the connection during a statement.

        Cancelling the statement would wait for an answer of the server, which may be paused.
        """
        with socket.socket(fileno=os.dup(self._inner.fileno())) as sock:
            sock.shutdown(socket.SHUT_RDWR)

    async def close(self) -> None:
        await self._inner.close()


def _connection_error(error: psycopg.OperationalError) -> Definite:
    message = " ".join(str(error).split())
    wants_password = error.pgconn is not None and error.pgconn.needs_password
    if wants_password or "password" in message:
        remedy = "give the password by PGPASSWORD, ~/.pgpass or a service file"
        return Definite("no-login", f"{message}; {remedy}")
    remedy = "is the server running, and are address, user and database right?"
    return Definite("no-connection", f"{message}; {remedy}")


def endpoints_of(spec: TestSpec) -> tuple[str, ...]:
    """The URLs of ``--endpoints``, as ``psql`` accepts them; none if the test starts its own server.

    Raises:
        RequestError: one is not a URL of PostgreSQL, or contains a password.
    """
    urls = addresses_of(spec, *_PASSWORD_ERROR)
    if any({"password", "sslpassword"} & _parse_url(url).keys() for url in urls):
        raise password_error(*_PASSWORD_ERROR)
    return urls


def place_of(url: str) -> str:
    """The host, port and database of a URL, for messages.

    >>> place_of("postgresql://me@db.example/test?sslmode=require")
    'db.example:5432/test'
    >>> place_of("postgresql://me@a:5433,b/test")
    'a:5433,b:5432/test'
    """
    parts = _parse_url(url)
    hosts = str(parts.get("host") or parts.get("hostaddr") or "").split(",")
    if hosts == [""]:
        return f"service {parts['service']}" if "service" in parts else "the default server"
    ports = str(parts.get("port", "")).split(",")
    ports *= len(hosts) if len(ports) == 1 else 1
    addresses = (f"{host}:{port or 5432}" for host, port in zip(hosts, ports, strict=False))
    database = f"/{parts['dbname']}" if "dbname" in parts else ""
    return f"{','.join(addresses)}{database}"


def _parse_url(url: str) -> Mapping[str, object]:
    try:
        parts = conninfo_to_dict(url) if _SCHEME.match(url) else {}
    except ProgrammingError:
        parts = {}
    if not parts and url.rstrip("/") not in ("postgresql:", "postgres:"):
        raise RequestError(
            "--endpoints: write each server as postgresql://USER@HOST:PORT/DATABASE, "
            "joined by commas"
        )
    return parts
