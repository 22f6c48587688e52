"""Compares injected errors with those that MariaDB and MySQL return in the real condition."""

from __future__ import annotations

import contextlib
import struct
import threading

import pytest

from tests.substrates.proxy.protocols import test_mysql
from tests.substrates.proxy.protocols.live_link import live_link
from tests.substrates.proxy.protocols.test_mysql import LOGIN, connect, connector, pymysql

pytestmark = pytest.mark.processes
port = test_mysql.port

FIRST = "UPDATE orders SET note = 'a' WHERE id = 1"
SECOND = "UPDATE orders SET note = 'b' WHERE id = 2"
LATER = ["SHOW ERRORS LIMIT 1", "ROLLBACK TO s", "INSERT INTO orders VALUES (3, '')"]
LATER += ["SELECT * FROM orders", "ROLLBACK", "SELECT * FROM orders"]
CASES = [
    ("deadlock", ["BEGIN", FIRST, "SAVEPOINT s"], SECOND),
    ("deadlock", ["SET autocommit = 0", FIRST], "SELECT id FROM orders FOR UPDATE"),
    ("read-only", [], SECOND),
    ("read-only", ["SET autocommit = 0"], SECOND),
    ("read-only", ["BEGIN"], "SELECT id FROM orders FOR UPDATE"),
    ("read-only", ["BEGIN", FIRST, "SAVEPOINT s"], SECOND),
    ("read-only", ["BEGIN", FIRST, "SAVEPOINT s"], "COMMIT"),
    ("read-only", ["SET autocommit = 0", FIRST], "COMMIT"),
]


@pytest.fixture
def admin(port):
    with connect(port, autocommit=True) as connection:
        connection.query("CREATE USER IF NOT EXISTS app@'127.0.0.1'")
        connection.query(  # the login of the test server has no GRANT OPTION
            "REPLACE INTO mysql.db (Host, Db, User, Select_priv, Insert_priv, Update_priv) "
            "VALUES ('127.0.0.1', 'shop', 'app', 'Y', 'Y', 'Y')"
        )
        connection.query("FLUSH PRIVILEGES")
        connection.query("DELETE FROM orders")
        yield connection.cursor()


@contextlib.contextmanager
def provoking(error, port, admin):
    if error == "read-only":
        admin.execute("SET GLOBAL read_only = 1")
        yield
        admin.execute("SET GLOBAL read_only = 0")
        return
    with connect(port) as rival:
        for key in range(10, 30):  # the smaller transaction is the victim
            rival.query(f"INSERT INTO orders VALUES ({key}, '')")
        rival.query(SECOND)
        thread = threading.Thread(target=rival.query, args=(FIRST,))
        thread.start()
        yield
        thread.join()
        rival.rollback()


def observe(connection, text):
    """Return a statement's result, and whether a transaction is open afterward."""
    with connection.cursor() as cursor:
        try:
            cursor.execute(text)
            result = cursor.fetchall()
        except connector.Error as error:
            result = error.errno, error.sqlstate, error.msg
    connection.cmd_ping()
    return result, connection.in_transaction


@pytest.mark.parametrize(("error", "before", "failing"), CASES)
def test_results_equal_those_in_the_real_condition(port, admin, error, before, failing):
    def run(target, condition):
        admin.execute("DELETE FROM orders")
        admin.execute("INSERT INTO orders VALUES (1, ''), (2, '')")
        options = {"use_pure": True, "ssl_disabled": True, "autocommit": True}
        with connector.connect(
            host=LOGIN["host"], port=target, user="app", database="shop", **options
        ) as client:
            for text in before:
                observe(client, text)
            with condition:
                failure = observe(client, failing)
            return [failure, *(observe(client, text) for text in LATER)]

    @contextlib.contextmanager
    def injecting():
        link.strike("request", "", error=error)
        yield

    with live_link(port) as link:
        assert run(link.port, injecting()) == run(port, provoking(error, port, admin))


def test_a_retry_need_not_repeat_the_types_of_its_parameters(port, admin):
    def execute(types):
        head = statement_id + struct.pack("<BIB", 0, 1, 0)
        client._execute_command(0x17, head + types + struct.pack("<i", 7))
        client._read_ok_packet()

    with live_link(port) as link, connect(link.port, autocommit=True) as client:
        client._execute_command(0x16, "INSERT INTO orders VALUES (?, '')")
        prepared, _, _ = (client._read_packet() for _ in range(3))
        statement_id = prepared.get_all_data()[1:5]
        for types in (b"\1\3\0", b"\0"):
            link.strike("request", "", error="deadlock")
            with pytest.raises(pymysql.OperationalError, match="1213"):
                execute(types)
        execute(b"\0")
    admin.execute("SELECT id FROM orders")
    assert admin.fetchall() == ((7,),)
