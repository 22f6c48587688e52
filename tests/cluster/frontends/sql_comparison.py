"""Runs statements on the front end and on MariaDB, and compares everything that a client can see."""

from __future__ import annotations

import collections
import re
import socket
from collections.abc import Sequence
from typing import Any, NamedTuple

import pymysql
from pymysql.constants import FIELD_TYPE, SERVER_STATUS

from .sql_generator import Generator, Statement

RESET = (
    "ROLLBACK",
    "SET NAMES utf8mb4 COLLATE utf8mb4_nopad_bin",
    "SET autocommit = 1, sql_mode = 'TRADITIONAL', sql_notes = 1, time_zone = SYSTEM",
    "SET foreign_key_checks = 1, sql_auto_is_null = 0, lock_wait_timeout = 60",
    "SET SESSION TRANSACTION READ WRITE, ISOLATION LEVEL REPEATABLE READ",
    "DROP DATABASE IF EXISTS generated2",
    "DROP DATABASE IF EXISTS generated",
    "CREATE DATABASE generated",
    "USE generated",
)
SCENARIO_STATEMENTS = 100
REJECTIONS = (1064, 1193, 1231, 1235, 3750)
"""The error numbers with which the front end rejects an unsupported statement."""
NUMBER_TYPES = {
    **dict.fromkeys((FIELD_TYPE.TINY, FIELD_TYPE.SHORT, FIELD_TYPE.INT24), "integer"),
    **dict.fromkeys((FIELD_TYPE.LONG, FIELD_TYPE.LONGLONG), "integer"),
    **dict.fromkeys((FIELD_TYPE.FLOAT, FIELD_TYPE.DOUBLE), "double"),
    FIELD_TYPE.NEWDECIMAL: "decimal",
}


class Outcome(NamedTuple):
    error: tuple[int, str] | None = None
    columns: Sequence[str] = ()
    rows: Sequence[Any] = ()
    count: int = 0
    insert_id: int = 0
    status: int = 0


class TextClient:
    """PyMySQL without conversions, so that the digits and notation of numbers are compared."""

    has_parameters = False

    def __init__(self, **address: Any) -> None:
        self.connection = pymysql.connect(**address, user="root", conv={}, autocommit=None)
        self.message = ""

    def run(self, statement: Statement) -> Outcome:
        with self.connection.cursor() as cursor:
            try:
                count = cursor.execute(statement.sql)
            except pymysql.Error as error:
                self.message = error.args[1]
                state = getattr(error, "sqlstate", "")  # missing in PyMySQL 1.1.1
                return Outcome(error=(error.args[0], state))
            columns = cursor.description or ()
            rows = [
                [
                    None if value is None else (NUMBER_TYPES.get(column[1]), value)
                    for value, column in zip(row, columns, strict=True)
                ]
                for row in cursor.fetchall()
            ]
            insert_id = cursor.lastrowid or 0
        self.connection.ping(reconnect=False)
        flags = SERVER_STATUS.SERVER_STATUS_IN_TRANS | SERVER_STATUS.SERVER_STATUS_AUTOCOMMIT
        status = self.connection.server_status & flags
        return Outcome(None, [column[0] for column in columns], rows, count, insert_id, status)


class BinaryClient:
    """mysql-connector, which sends every statement as a prepared statement."""

    has_parameters = True

    def __init__(self, **address: Any) -> None:
        import mysql.connector

        self._error = mysql.connector.Error
        self.connection = mysql.connector.connect(
            **address, user="root", use_pure=True, collation="utf8mb4_general_ci"
        )
        if "port" in address:  # avoid a delayed ACK on every statement
            self.connection._socket.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.message = ""

    def run(self, statement: Statement) -> Outcome:
        with self.connection.cursor(prepared=True) as cursor:
            try:
                cursor.execute(statement.sql, statement.parameters)
                rows = cursor.fetchall() if cursor.description else []
            except self._error as error:
                self.message = error.msg
                return Outcome(error=(error.errno, error.sqlstate))
            names = [column[0] for column in cursor.description or ()]
            # This client returns bytes for MariaDB's text with a binary collation.
            rows = [
                [
                    repr(value.encode() if isinstance(value, str) else value).replace(
                        "-0.0", "0.0", value == 0
                    )
                    for value in row
                ]
                for row in rows
            ]
            return Outcome(None, names, rows, cursor.rowcount)


class Comparison:
    """Counts statements as same, rejected or different.

    A rejected statement is not sent to MariaDB, so later comparisons show whether it had an effect.
    """

    def __init__(
        self, ours: TextClient | BinaryClient, mariadb: TextClient | BinaryClient
    ) -> None:
        self.ours, self.mariadb = ours, mariadb
        self.counts: collections.Counter[str] = collections.Counter()
        self.differences: list[str] = []

    def reset(self) -> None:
        for sql in RESET:
            for client in (self.ours, self.mariadb):
                assert client.run(Statement(sql)).error is None, (sql, client.message)

    def compare(self, statement: Statement) -> str:
        ours = self.ours.run(statement)
        if ours.error and ours.error[0] in REJECTIONS:
            assert re.search("supported|Syntax error", self.ours.message), self.ours.message
            return "rejected"
        theirs = self.mariadb.run(statement)
        if ours == theirs:
            return "same"
        self.differences.append(f"{statement}\n  ours:    {ours}\n  MariaDB: {theirs}")
        return "different"

    def check(self, statement: Statement) -> bool:
        """Compare a statement's result and the tables it may have changed. Return True if equal."""
        verdict = self.compare(statement)
        tables = re.findall(r"\b[tuv]\b", statement.sql)[:1]
        if statement.sql.startswith(("SELECT", "SHOW", "DESC")):
            tables = []
        elif statement.sql.startswith(("ROLLBACK", "COMMIT")):
            tables = ["t", "u", "v"]
        for table in tables:
            if self.compare(Statement(f"SELECT * FROM {table}")) == "different":
                self.differences[-1] += f"\n  after {statement}"
                verdict = "different"
        self.counts[verdict] += 1
        return verdict != "different"

    def run_scenarios(self, seeds: range) -> None:
        """For each seed, fill new tables and compare ``SCENARIO_STATEMENTS`` statements."""
        for seed in seeds:
            self.reset()
            generator = Generator(seed, has_parameters=self.ours.has_parameters)
            agrees = all(
                self.compare(statement) != "different" for statement in generator.setup()
            )
            for _ in range(SCENARIO_STATEMENTS * agrees):
                statement = generator.statement()
                if not self.check(statement):
                    self.differences[-1] += f"\n  seed {seed}"
                    if not statement.sql.startswith("SELECT"):
                        break  # the servers' states may have diverged
