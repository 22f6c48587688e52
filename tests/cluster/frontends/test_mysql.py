"""The MySQL front end: authentication, transaction outcomes and rejected statements."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pymysql
import pytest
from pymysql.constants import COMMAND

from splitbrain.cluster.frontends.serving import ServerOptions
from splitbrain.cluster.frontends.sql import syntax
from splitbrain.cluster.frontends.sql.errors import SqlError
from splitbrain.cluster.frontends.sql.matching import Part
from splitbrain.errors import Definite, RequestError, Undetermined
from tests.certificates import certificate

from .conftest import MemoryClient, served

Connect = Callable[..., Any]


def error_number(connection: pymysql.Connection[Any], *statements: str) -> int:
    """Run the statements and return the error number that the last one fails with."""
    with connection.cursor() as cursor:
        for statement in statements[:-1]:
            cursor.execute(statement)
        with pytest.raises(pymysql.Error) as error:
            cursor.execute(statements[-1])
    return int(error.value.args[0])


def test_login_requires_the_password_and_can_use_tls(
    memory: MemoryClient, tmp_path: Path
) -> None:
    cert, key = certificate(tmp_path, "server")
    with served(memory, password="right", cert=str(cert), key=str(key)) as port:
        options = {"host": "127.0.0.1", "port": port, "user": "ann"}
        for password in ("wrong", ""):
            with pytest.raises(pymysql.OperationalError, match="Access denied for user 'ann'"):
                pymysql.connect(**options, password=password)
        for trust in (None, ssl.create_default_context(cafile=str(cert))):
            with pymysql.connect(**options, password="right", ssl=trust) as connection:
                connection.ping(reconnect=False)


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "db.example"])
def test_non_local_address_requires_a_password_and_tls(host: str) -> None:
    with pytest.raises(
        RequestError, match=r"allows other machines to connect, .* Pass --tls-cert"
    ):
        ServerOptions(mysql=1, host=host, password="secret").tls()
    assert ServerOptions(mysql=1, host="::1").tls() is None


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"host": "127.0.0.2"}, "Add --mysql PORT or --mongo PORT"),
        ({"mysql": 4999, "mongo": 4999}, "cannot both use port 4999"),
    ],
)
def test_conflicting_options_are_rejected(options, message):
    with pytest.raises(RequestError, match=message):
        ServerOptions(**options).check("txn")


def test_conflicts_are_retried_only_before_the_client_has_seen_a_result(
    connect: Connect, memory: MemoryClient
) -> None:
    connection = connect()
    conflict = Definite("write-conflict", "")
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE t (a INT PRIMARY KEY)")
        memory.fail[:] = [conflict, conflict]
        assert cursor.execute("INSERT INTO t VALUES (1)") == 1
    memory.fail[:] = [conflict]
    assert error_number(connection, "BEGIN", "INSERT INTO t VALUES (2)", "COMMIT") == 1213
    memory.fail[:] = [Definite("no-leader", "")]
    assert error_number(connection, "INSERT INTO t VALUES (2)") == 1205
    with connection.cursor() as cursor:
        assert cursor.execute("SELECT * FROM t") == 1


@pytest.mark.parametrize("begin", [(), ("BEGIN", "INSERT INTO t VALUES (1)")])
def test_unknown_outcome_closes_the_connection(
    begin: tuple[str, ...], connect: Connect, memory: MemoryClient
) -> None:
    connection = connect()
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE t (a INT PRIMARY KEY)")
    memory.fail[:] = [Undetermined("timeout", "")]
    last_statement = "COMMIT" if begin else "INSERT INTO t VALUES (1)"
    assert error_number(connection, *begin, last_statement) == 2013


@pytest.mark.parametrize(
    ("statement", "subject"),
    [
        ("SELECT a FROM t GROUP BY a", "GROUP BY"),
        ("SELECT DISTINCT a FROM t", "DISTINCT"),
        ("SELECT t.a FROM t JOIN u ON t.a = u.a", "JOIN"),
        ("SELECT a FROM t UNION SELECT 1", "UNION"),
        ("SELECT a FROM t WHERE a IN (SELECT 1)", "SELECT 1)"),
        ("SELECT a FROM t WHERE SLEEP(1)", "SLEEP(1)"),
        ("SELECT a FROM t FOR UPDATE SKIP LOCKED", "SKIP LOCKED"),
        ("SELECT a FROM t ORDER BY 1", "ORDER BY with a number"),
        ("DELETE FROM t LIMIT 1", "LIMIT 1"),
        ("UPDATE t SET a = 1 ORDER BY a", "ORDER BY"),
        ("INSERT INTO t SELECT 1", "SELECT 1"),
        ("REPLACE INTO t VALUES (1)", "REPLACE"),
        ("ALTER TABLE t ADD b INT", "ALTER"),
        ("CREATE INDEX i ON t (a)", "INDEX"),
        ("CREATE TABLE u (a INT PRIMARY KEY AUTO_INCREMENT)", "AUTO_INCREMENT"),
        ("CREATE TABLE u (a DATE PRIMARY KEY)", "DATE"),
        ("CREATE TABLE u (a INT PRIMARY KEY, b INT UNIQUE)", "UNIQUE"),
        ("SAVEPOINT s", "SAVEPOINT"),
        ("EXPLAIN SELECT a FROM t", "SELECT a"),
        ("LOCK TABLES t WRITE", "LOCK TABLES"),
        ("SELECT 1; SELECT 2", "more than one statement"),
        ("SET @a = 1", "@a"),
        ("SET sql_mode = 'ANSI_QUOTES'", "sql_mode"),
        ("SET sql_safe_updates = 1", "sql_safe_updates"),
        ("SET GLOBAL TRANSACTION READ ONLY", "TRANSACTION"),
        ("SET @@global.autocommit = 0", "global"),
        ("CREATE TABLE u (a CHAR(9) PRIMARY KEY) COLLATE utf8mb4_general_ci", "collation"),
        ("CREATE TABLE u (a INT PRIMARY KEY) ENGINE = MyISAM", "MyISAM"),
        ("SELECT 9223372036854775807 + 1", "out of range"),
        pytest.param(f"SELECT {'(' * 500}1{')' * 500}", "nested", id="nested"),
    ],
)
def test_unsupported_statements_are_rejected_by_name(
    statement: str, subject: str, connect: Connect
) -> None:
    with connect().cursor() as cursor:
        cursor.execute("CREATE TABLE t (a INT PRIMARY KEY)")
        with pytest.raises(pymysql.Error) as error:
            cursor.execute(statement)
    number, message = error.value.args
    assert (number, subject in message) == (1235, True), message
    assert " is not supported; " in message


@pytest.mark.parametrize(
    ("statement", "where"),
    [
        ("SELEC a FROM t", "near 'SELEC a FROM t' at line 1, column 1"),
        ("INSERT INTO t\nVALUES (1,", "at line 2, column"),
        ("SELECT 'a", "a quoted string or comment is not closed"),
    ],
)
def test_syntax_errors_have_a_position(statement: str, where: str, connect: Connect) -> None:
    with connect().cursor() as cursor, pytest.raises(pymysql.Error) as error:
        cursor.execute(statement)
    number, message = error.value.args
    assert (number, where in message) == (1064, True), message


@pytest.mark.parametrize("sql", ["SELECT DISTINCT `a` FROM `t`", "`a` ILIKE `b`"])
def test_nodes_and_arguments_outside_the_allowlist_are_rejected(sql: str) -> None:
    with pytest.raises(SqlError, match=r"(DISTINCT|ILIKE) in .* is not supported"):
        syntax.tree_of(Part("rows", (), sql, ()))


def test_a_pool_keeps_its_database_and_resets_everything_else(memory: MemoryClient) -> None:
    pooling = pytest.importorskip(
        "mysql.connector.pooling", reason="pip install mysql-connector-python"
    )
    with served(memory) as port:
        pool = pooling.MySQLConnectionPool(
            pool_size=1, host="127.0.0.1", port=port, user="ann", database="test"
        )
        for _ in range(3):
            with pool.get_connection() as connection, connection.cursor() as cursor:
                cursor.execute("CREATE TABLE IF NOT EXISTS t (a INT PRIMARY KEY)")
                cursor.execute("SELECT COUNT(*), @@sql_notes FROM t")
                assert cursor.fetchall() == [(0, 1)]
                cursor.execute("INSERT INTO t VALUES (1)")
                cursor.execute("SET sql_notes = 0")
        pool.get_connection().disconnect()


@pytest.mark.parametrize(
    ("statement", "columns", "parameters"),
    [
        ("SELECT *, a + ? FROM t WHERE b = ? LIMIT ?", 3, 3),
        ("SELECT '?', ?", 2, 1),
        ("DESCRIBE t", 6, 0),
        ("INSERT INTO t VALUES (?, ?)", 0, 2),
    ],
)
def test_prepare_reports_the_columns_of_the_result(
    statement: str, columns: int, parameters: int, connect: Connect
) -> None:
    connection = connect()
    connection.query("CREATE TABLE t (a INT PRIMARY KEY, b TEXT)")
    connection._execute_command(COMMAND.COM_STMT_PREPARE, statement)
    assert connection._read_packet().read_struct("<BIHH")[2:] == (columns, parameters)


def test_an_idle_connection_is_closed_after_wait_timeout(connect: Connect) -> None:
    connection = connect()
    connection.query("SET wait_timeout = 1")
    connection._sock.settimeout(60)
    assert connection._sock.recv(1) == b""


def test_tables_of_the_previous_release_still_work(
    connect: Connect, memory: MemoryClient
) -> None:
    memory.pairs[b"sb1t\x20test\0\x01\x20t\0\x01"] = (
        b'{"name":["test","t"],"id":1,"key":["a"],"columns":['
        b'{"name":"a","kind":"text","sql_type":"text"},'
        b'{"name":"b","kind":"bytes","sql_type":"blob","default":"YWJj"},'
        b'{"name":"c","kind":"text","sql_type":"varchar"},'
        b'{"name":"e","kind":"double","sql_type":"float","default":0.123456789},'
        b'{"name":"d","kind":"integer","sql_type":"boolean","between":[-128,127]}]}'
    )
    with connect().cursor() as cursor:
        cursor.execute("INSERT INTO t (a, c, d) VALUES ('key', 'long', TRUE)")
        cursor.execute("SELECT * FROM t WHERE a = 'key'")
        assert cursor.fetchall() == (("key", b"abc", "long", 0.123456789, 1),)
        assert cursor.execute("DESCRIBE t") == 5
