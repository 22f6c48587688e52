"""The tests of ``ledger``. Faults break the connection that they share."""

import time

import ledger
import pytest


@pytest.fixture(scope="session")
def connection():
    connection = ledger.connect()
    connection.cursor().execute("CREATE TABLE deposits (amount int)")
    return connection


@pytest.fixture
def cursor(connection):
    cursor = connection.cursor()
    yield cursor
    cursor.execute("DELETE FROM deposits")


def test_clear(connection, cursor):
    cursor.execute("INSERT INTO deposits VALUES (1)")
    ledger.clear(connection)
    cursor.execute("SELECT count(*) FROM deposits")
    assert cursor.fetchone() == (0,)


def test_own_query_on_the_broken_connection(connection, cursor):
    ledger.note(connection)
    cursor.execute("SELECT * FROM deposits")
    assert cursor.rowcount == 1


def test_query_of_the_project_on_the_broken_connection(connection, cursor):
    ledger.tag(connection)
    assert ledger.has_deposit(connection)


def test_deposit(cursor):
    time.sleep(0.1)  # the quicker test gets its faults first
    ledger.deposit()
    cursor.execute("SELECT sum(amount) FROM deposits")
    assert cursor.fetchone() == (5,)


def test_later_query_of_the_same_function(connection, cursor):
    assert ledger.charge(connection)


def test_error_that_is_raised_later(connection, cursor):
    ledger.pay_interest(connection)
    assert ledger.has_deposit(connection)
