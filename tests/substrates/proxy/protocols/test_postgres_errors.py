"""Compares injected errors with those that PostgreSQL returns in the real condition."""

from __future__ import annotations

import asyncio
import contextlib
import socket

import pytest

from tests.substrates.proxy.protocols import test_postgres
from tests.substrates.proxy.protocols.live_link import live_link
from tests.substrates.proxy.protocols.test_errors import wait_until
from tests.substrates.proxy.protocols.test_postgres import asyncpg, psycopg, url

pytestmark = pytest.mark.processes
port = test_postgres.port

UPDATE = "UPDATE t SET n = n + n"
INSERT = "INSERT INTO log VALUES (1)"
READ = "SELECT count(*) FROM log"
SERIALIZABLE = f"BEGIN ISOLATION LEVEL SERIALIZABLE | SELECT FROM t | {INSERT}"
# Each case has the requests before the failing one, that one, and the later ones.
CASES = [
    ("deadlock", "", UPDATE, UPDATE),
    ("deadlock", f"BEGIN | {INSERT}", UPDATE, f"{READ} | COMMIT"),
    ("deadlock", f"BEGIN | {INSERT} | SAVEPOINT s", UPDATE, "ROLLBACK TO s | COMMIT"),
    ("deadlock", "", f"BEGIN; {UPDATE}; {INSERT}; COMMIT", f"{READ} | ROLLBACK"),
    ("deadlock", "", f"{UPDATE}; {INSERT}", ""),
    ("serialization-failure", f"BEGIN ISOLATION LEVEL REPEATABLE READ | {READ}", UPDATE, "END"),
    ("serialization-failure", SERIALIZABLE, "COMMIT", INSERT),
    ("serialization-failure", SERIALIZABLE, "COMMIT AND CHAIN", ""),
    ("serialization-failure", SERIALIZABLE, f"COMMIT; {INSERT}", ""),
    ("read-only", "", INSERT, ""),
    ("read-only", "BEGIN", "SELECT FROM t FOR UPDATE", "COMMIT"),
    ("read-only", "BEGIN | SAVEPOINT s", UPDATE, f"ROLLBACK TO s | {READ} | {INSERT} | END"),
]


@pytest.fixture
def rival(port):
    with psycopg.connect(url(port), autocommit=True) as connection:
        connection.execute("SET deadlock_timeout = '1h'")
        connection.execute("CREATE TABLE t AS SELECT 1 AS n; CREATE TABLE log (n int)")
        yield connection
        connection.execute("ROLLBACK; DROP TABLE t, log")


def message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + (len(body) + 4).to_bytes(4) + body


@contextlib.contextmanager
def session(port, protocol, options=""):
    """Yield a function that sends requests, and returns all messages of their replies."""

    def encode(text):
        if protocol == "simple":
            return message(b"Q", text + b"\0")
        execution = message(b"B", bytes(8)) + message(b"D", b"P\0") + message(b"E", bytes(5))
        parsings = [message(b"P", b"\0" + part + bytes(3)) for part in text.split(b";")]
        return b"".join(parsing + execution for parsing in parsings) + message(b"S")

    def send(requests):
        replies = []
        for text in requests.encode().split(b"|"):
            raw.sendall(encode(text))
            kind = b""
            while kind != b"Z":
                kind = file.read(1)
                body = file.read(int.from_bytes(file.read(4)) - 4)
                replies.append((kind, body.split(b"\0")[:4] if kind == b"E" else body))
        return replies

    connection = psycopg.connect(url(port), options=f"-c deadlock_timeout=10 {options}")
    raw = socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM)
    raw.settimeout(30)
    with contextlib.closing(connection), raw, raw.makefile("rb") as file:
        yield send


@contextlib.contextmanager
def provoking(error, rival, send):
    if error == "serialization-failure":
        rival.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {READ}; UPDATE t SET n = n; COMMIT")
    if error != "deadlock":
        yield
        return
    send("SELECT pg_advisory_lock(1)")
    rival.pgconn.send_query(f"{UPDATE}; SELECT pg_advisory_xact_lock(1)".encode())
    wait_until(lambda: b"D" in dict(send("SELECT FROM pg_locks WHERE NOT granted")))
    yield
    rival.cancel()
    while rival.pgconn.get_result():
        pass


@pytest.mark.parametrize("protocol", ["simple", "extended"])
@pytest.mark.parametrize(("error", "before", "failing", "after"), CASES)
def test_replies_equal_those_in_the_real_condition(
    port, rival, protocol, error, before, failing, after
):
    after += f"| {READ} | TABLE t"
    options = "-c default_transaction_read_only=on" if error == "read-only" else ""
    with session(port, protocol, options) as send:
        send(before)
        with provoking(error, rival, send):
            real = send(failing)
        real += send(after)
    assert b"E" in dict(real)
    rival.execute("UPDATE t SET n = 1; DELETE FROM log")
    with live_link(port) as link, session(link.port, protocol) as send:
        send(before)
        link.strike("request", "", error=error)
        injected = send(failing) + send(after)
    if protocol == "extended" and failing.startswith("SELECT"):
        del injected[1:3]  # the server rejects a query at Bind, and the proxy at Execute
    assert injected == real


@pytest.mark.parametrize("protocol", ["simple", "extended"])
def test_a_demoted_primary_stays_read_only_on_its_old_connection(port, rival, protocol):
    requests = f"{INSERT} | {READ} | BEGIN | {READ} | {UPDATE} | ROLLBACK | {INSERT}"
    with session(port, protocol, "-c default_transaction_read_only=on") as send:
        real = send(requests)
    with live_link(port) as link, session(link.port, protocol) as send:
        link.strike("request", "", error="read-only", is_lasting=True)
        assert send(requests) == real


def test_only_possible_errors_are_offered(port, rival):
    expected = {
        READ: "",
        f"BEGIN | {INSERT}": "deadlock read-only",
        UPDATE: "deadlock",
        "SELECT FROM t FOR UPDATE SKIP LOCKED": "",
        "COMMIT": "",
        f"BEGIN | SET TRANSACTION ISOLATION LEVEL REPEATABLE READ | {INSERT}": "deadlock read-only",
        "DELETE FROM log": "deadlock serialization-failure",
        "END": "",
        f"SET default_transaction_isolation TO 'serializable' | BEGIN | {INSERT} | END": (
            "serialization-failure"
        ),
        f"BEGIN | {INSERT} | SELECT 1 / 0 | END": "",
        f"BEGIN ISOLATION LEVEL READ COMMITTED | {INSERT} | END": "",
        f"RESET ALL | BEGIN | {INSERT} | END": "",
        "create temp table own (n int) | DELETE FROM own": "",
    }
    with live_link(port) as link, session(link.port, "simple") as send:
        for requests, errors in expected.items():
            send(requests)
            assert " ".join(link.reports[-1].errors) == errors, requests


def test_drivers_can_retry_prepared_and_long_statements(port, rival):
    async def retry():
        connection = await asyncpg.connect(url(link.port))
        statement = await connection.prepare("INSERT INTO log VALUES ($1)")
        link.strike("request", "", error="deadlock")
        with pytest.raises(asyncpg.DeadlockDetectedError):
            await statement.executemany([(1,), (2,)])
        await statement.executemany([(1,), (2,)])
        await connection.close()

    with live_link(port) as link, psycopg.connect(url(link.port), autocommit=True) as client:
        asyncio.run(retry())
        link.strike("request", "", error="read-only")
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            client.execute(INSERT + " " * 900_000)
        client.execute(INSERT)
    assert rival.execute(READ).fetchone() == (3,)
