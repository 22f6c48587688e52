"""A project that uses SQL. A comment marks each line at which a sweep must find a bug."""

import contextlib
import os


def connect():
    if os.environ["DATABASE_URL"].startswith("mysql"):
        import pymysql

        return pymysql.connect(host="localhost", user="root", database="test", autocommit=True)
    import psycopg2

    connection = psycopg2.connect("postgres://shop:secret@localhost:5544/shop")
    connection.autocommit = True
    return connection


def deposit():
    for _ in range(2):
        with contextlib.suppress(Exception), contextlib.closing(connect()) as connection:
            connection.cursor().execute("INSERT INTO deposits VALUES (5)")  # failed
            return


def note(connection):
    with contextlib.suppress(Exception):
        connection.cursor().execute("INSERT INTO deposits VALUES (0)")  # failed


def tag(connection):
    with contextlib.suppress(Exception):
        connection.cursor().execute("INSERT INTO deposits VALUES (0)")  # failed


def _add_fee(connection):
    with contextlib.suppress(Exception):
        connection.cursor().execute("INSERT INTO deposits VALUES (-1)")  # failed


def charge(connection):
    _add_fee(connection)
    return has_deposit(connection)


def _try_interest(connection, errors):
    try:
        connection.cursor().execute("INSERT INTO deposits VALUES (1)")
    except Exception as error:  # noqa: BLE001
        errors.append(error)


def pay_interest(connection):
    errors = []
    _try_interest(connection, errors)
    if errors:
        with contextlib.suppress(Exception):
            has_deposit(connection)
        raise errors[0]


def has_deposit(connection):
    cursor = connection.cursor()
    cursor.execute("SELECT * FROM deposits")
    return cursor.rowcount > 0


def clear(connection):
    connection.cursor().execute("DELETE FROM deposits")
