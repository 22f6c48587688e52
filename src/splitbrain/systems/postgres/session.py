"""Connections to PostgreSQL, its SQL dialect, and the URLs of existing servers."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import psycopg
from psycopg import ProgrammingError, sql
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import TransactionStatus
from psycopg.pq.abc import PGresult

from splitbrain import (
    Definite,
    Dialect,
    Endpoint,
    HostError,
    RequestError,
    TestSpec,
    Undetermined,
    Unsupported,
)
from splitbrain.systems.common.sessions import routed
from splitbrain.systems.common.sql_connection import Answer
from splitbrain.systems.common.timeouts import ReusableTimeout
from splitbrain.systems.postgres.statements import Statements

_DEFINITE: Final[Mapping[str, str]] = {
    "0A": "not-supported",
    "21": "refused",  # a subquery returned several rows
    "22": "refused",  # invalid value for the type
    "23": "refused",  # constraint violation
    "23505": "already-exists",
    "25": "refused",  # invalid transaction state
    "25006": "read-only",  # the server is a standby
    "28": "no-login",
    "3D": "refused",  # no such database
    "3F": "refused",  # no such schema
    "40001": "write-conflict",
    "40002": "refused",  # deferred constraint violation
    "40P01": "deadlock",
    "42": "refused",  # syntax error, or access denied
    "42P01": "no-such-table",
    "44": "refused",  # WITH CHECK OPTION
    "53": "no-resources",  # out of memory, connections or disk space
    "54": "refused",  # too long or too complex
    "55": "refused",  # an object is not in the required state
    "55P03": "lock-timeout",
}
"""SQLSTATE codes and classes that mean a definite failure. A code takes precedence over its class."""

_UNDETERMINED: Final[Mapping[str, str]] = {
    "08": "connection-lost",
    "40003": "completion-unknown",  # CockroachDB: the result of a commit is ambiguous
    "57": "interrupted",  # shutdown or cancellation, possibly after the commit
    "58": "server-damaged",  # files cannot be read or written
    "XX": "server-damaged",  # an internal error, or corrupt data
}


DIALECT: Final = Dialect(
    system="PostgreSQL",
    rights="the server must be a primary, and the user needs GRANT CREATE ON DATABASE",
    make=(
        "CREATE SCHEMA PLACE",
        'CREATE TABLE KV (k text COLLATE "C" PRIMARY KEY, v text NOT NULL)',
    ),
    drop="DROP SCHEMA IF EXISTS PLACE CASCADE",
    begin=("BEGIN ISOLATION LEVEL {}",),
    put="INSERT INTO KV (k, v) VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
    append="INSERT INTO KV AS list (k, v) VALUES (%s, %s) ON CONFLICT (k) DO UPDATE "
    "SET v = substr(list.v, 1, length(list.v) - 1) || %s",
    integer="integer",
    index=(
        "ALTER TABLE KV ADD sk KEYTYPE GENERATED ALWAYS AS (k) STORED",
        "CREATE INDEX ON KV (sk)",
    ),
    merge=True,
    # Only a superuser may lower deadlock_timeout. SET LOCAL takes no snapshot, and does not affect
    # other clients of a connection pooler.
    lock_timeout="; SET LOCAL lock_timeout = {}",
    has_lock_timeout="SELECT 1 WHERE current_setting('lock_timeout') <> '0'",
    server_name=lambda version: version.partition(" on ")[0].partition(" (")[0],
    time="SELECT extract(epoch FROM clock_timestamp())",
    settings="SELECT name, setting FROM pg_settings WHERE name IN ('server_version', 'fsync', "
    "'in_hot_standby', 'synchronous_commit', 'synchronous_standby_names')",
)
_CONFIRM: Final = "SELECT pg_logical_emit_message(true, 'splitbrain', '')"
_MIN_VERSION: Final = 90500
"""ON CONFLICT was added in 9.5."""


_SCHEME: Final = re.compile(r"postgres(ql)?://")
_PASSWORD_ERROR: Final = ("a URL", "set it in PGPASSWORD, ~/.pgpass or a service file")


def outcome(error: psycopg.Error) -> Definite | Undetermined:
    """Convert the error of a failed statement to ``Definite`` or ``Undetermined``.

    The classification uses the SQLSTATE code or its class, which is its first two characters (see
    appendix A of the PostgreSQL manual). After most errors, the server has rolled back the
    statement. Some classes mean that the session is ending or the server is damaged. Those can
    occur after the commit, so the outcome is unknown.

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
    # FATAL and PANIC end the session, and its last commit may have succeeded.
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
    """Implements ``sql.session.Connection``, with a timeout for each statement.

    Args:
        confirms: confirm reads through the standbys, because another server may have been promoted.
    """

    def __init__(
        self, inner: psycopg.AsyncConnection[Any], timeout_s: float, *, confirms: bool = False
    ) -> None:
        self._inner = inner
        self._statements = Statements(inner)
        self._lock = asyncio.Lock()
        self._timeout = ReusableTimeout(timeout_s)
        self._confirms = confirms
        self._warnings: list[str] = []
        inner.add_notice_handler(self._record_warning)

    @classmethod
    async def open(cls, server: str, timeout_s: float, *, confirms: bool = False) -> Connection:
        """Connect to ``server``, which is a URL or a connection string.

        Raises:
            Definite: the server does not respond, or rejects the login.
            HostError: the server is too old.
        """
        server = await _proxied(server)
        try:
            async with asyncio.timeout(timeout_s):
                # Most connection poolers do not support named prepared statements.
                inner = await psycopg.AsyncConnection.connect(
                    server, autocommit=True, prepare_threshold=None, client_encoding="utf8"
                )
        except TimeoutError:
            raise Definite("no-connection", f"no response within {timeout_s:g} s") from None
        except psycopg.OperationalError as error:
            raise _connection_error(error) from None
        if inner.info.server_version < _MIN_VERSION:
            await inner.close()
            version = inner.info.parameter_status("server_version")
            raise HostError(
                f"a server in --endpoints runs PostgreSQL {version}, but splitbrain requires "
                "9.5 or later for ON CONFLICT"
            )
        return cls(inner, timeout_s, confirms=confirms)

    @property
    def closed(self) -> bool:
        return self._inner.closed

    @property
    def is_idle(self) -> bool:
        return self._inner.info.transaction_status == TransactionStatus.IDLE

    async def ask(self, statement: str | sql.Composed, *values: object) -> Answer:
        result = await self._execute(statement, values)
        count = result.ntuples if result.nfields else result.command_tuples
        return Answer(self._statements.rows_of(result), -1 if count is None else count)

    async def commit(self) -> None:
        status = (await self._execute("COMMIT", ())).command_status or b""
        if status != b"COMMIT":
            raise Definite(
                "aborted",
                "the transaction did not commit: the server responded to COMMIT with "
                f"{status.decode()}",
            )

    async def _execute(
        self, statement: str | sql.Composed, values: Sequence[object]
    ) -> PGresult:
        await self._lock.acquire()
        try:
            self._warnings.clear()
            with self._timeout:
                result = await self._statements.execute(statement, values)
        except TimeoutError:
            raise Undetermined(
                "timeout", f"no response within {self._timeout.seconds:g} s"
            ) from None
        except psycopg.Error as error:
            raise outcome(error) from None
        finally:
            self._lock.release()
        if self._warnings:
            await self.close()
            raise Undetermined("warning", "; ".join(self._warnings))
        return result

    def _record_warning(self, notice: psycopg.errors.Diagnostic) -> None:
        """Record a warning, which can mean that a successful commit has not reached the standbys.

        That happens when the wait for the standbys is cancelled. Compatible databases warn about
        other kinds of incomplete commits.
        """
        # PostgreSQL 9.5 reports only the localized severity.
        severity = notice.severity_nonlocalized or notice.severity
        if severity == "WARNING":
            fields = (notice.sqlstate, notice.message_primary, notice.message_detail)
            self._warnings.append(" ".join(field for field in fields if field))

    async def confirm(self) -> None:
        """Confirm that the server was still the primary when it served the preceding reads.

        A commit waits until the standbys have received it, and therefore all earlier commits. A
        commit without changes does not wait, so this one writes a message to the log.
        """
        if self._confirms:
            await self.ask(_CONFIRM)

    async def close(self) -> None:
        await self._statements.close()


def _tcp_servers(parts: Mapping[str, object]) -> list[tuple[str, int]]:
    """Return the hosts and ports of a parsed connection string, or nothing if any is not TCP.

    >>> _tcp_servers({"host": "a,b", "port": "5433"}), _tcp_servers({"host": "/run/postgresql"})
    ([('a', 5433), ('b', 5433)], [])
    """
    hosts = str(parts.get("hostaddr") or parts.get("host") or "").split(",")
    ports = str(parts.get("port") or os.environ.get("PGPORT", "")).split(",")
    ports *= len(hosts) if len(ports) == 1 else 1
    is_tcp = all(host and host[0] not in "/@" for host in hosts)
    has_ports = len(ports) == len(hosts) and all((port or "0").isdecimal() for port in ports)
    if not is_tcp or not has_ports or ("service" in parts and "port" not in parts):
        return []
    return [(host, int(port or 5432)) for host, port in zip(hosts, ports, strict=True)]


async def _proxied(server: str) -> str:
    """Point a connection string at the client's proxies. TLS still verifies the name in ``host``."""
    direct = list(_tcp_servers(conninfo_to_dict(server)))
    routes = [await routed(*each) for each in direct]
    if routes == direct:
        return server
    ports = [port for _, port in routes]
    return make_conninfo(
        server, hostaddr=",".join("127.0.0.1" for _ in ports), port=",".join(map(str, ports))
    )


def _connection_error(error: psycopg.OperationalError) -> Definite:
    message = " ".join(str(error).split())
    wants_password = error.pgconn is not None and error.pgconn.needs_password
    if wants_password or "password" in message:
        remedy = "set the password in PGPASSWORD, ~/.pgpass or a service file"
        return Definite("no-login", f"{message}; {remedy}")
    remedy = (
        "check that the server is running, and that the address, user and database are correct"
    )
    return Definite("no-connection", f"{message}; {remedy}")


def endpoints_of(spec: TestSpec) -> tuple[str, ...]:
    """Return the URLs of ``--endpoints`` in ``psql`` syntax, or nothing if the test starts servers.

    Raises:
        RequestError: an address is not a PostgreSQL URL, or contains a password.
        Unsupported: the test has client faults or a relay, but a URL does not name a TCP server.
    """
    urls = Endpoint.addresses(spec, *_PASSWORD_ERROR)
    if any({"password", "sslpassword"} & _parse_url(url).keys() for url in urls):
        raise Endpoint.password_error(*_PASSWORD_ERROR)
    faults = spec.client_faults
    if (faults or spec.traits.relays_clients) and not all(
        _tcp_servers(_parse_url(u)) for u in urls
    ):
        user = f"the fault {faults[0]!r}" if faults else f"--on {spec.substrate}"
        raise Unsupported(
            f"{user} needs the TCP address of each server. Put the host and "
            "port in every URL of --endpoints, instead of a socket directory or a service"
        )
    return urls


def describe_url(url: str) -> str:
    """Return the host, port and database of a URL, for use in messages.

    >>> describe_url("postgresql://me@db.example/test?sslmode=require")
    'db.example:5432/test'
    >>> describe_url("postgresql://me@a:5433,b/test")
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
            "invalid address in --endpoints: expected comma-separated URLs of the form "
            "postgresql://USER@HOST:PORT/DATABASE"
        )
    return parts
