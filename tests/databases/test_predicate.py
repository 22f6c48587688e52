"""The predicate workload on real servers and on plugins."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from typing import Any

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.workloads.predicate import predicate
from tests.databases.mysql import test_mariadb
from tests.databases.postgres import test_server as test_postgres

postgres_server = test_postgres.server
mariadb_server = test_mariadb.server

PREDICATE_KINDS = {"PMP", "G2", "G-single-predicate", "G-nonadjacent-predicate"}

PLUGIN = """
import sqlite3

import splitbrain as sb


class Lite(sb.SqlDatabase):
    name = "lite"
    dialect = sb.Dialect(
        system="SQLite",
        rights="",
        table="PLACE_kv",
        make=("CREATE TABLE KV (k TEXT PRIMARY KEY, v TEXT NOT NULL)",),
        drop="DROP TABLE KV",
        begin=("BEGIN IMMEDIATE",),
        put="INSERT INTO KV VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
        append="",
    )
    paramstyle = "qmark"

    def connect(self, address, timeout_s):
        connection = sqlite3.connect(address, timeout=timeout_s, isolation_level=None)
        connection.execute("PRAGMA synchronous = OFF")
        return connection


ROWS = {}


def matches(value, kind, a=0, b=0):
    if kind == "mod":
        return value % a == b
    return {"=": value == a, "between": a <= value <= b, "all": True}[kind]


class Client:
    def __init__(self, address, timeout_s):
        self.loses_writes = address == "lossy"

    async def transact_rows(self, steps):
        rows, results = dict(ROWS), []
        for f, key, value in steps:
            if f == "select":
                group = [[r, v] for (g, r), v in rows.items() if g == key[0] and v is not None]
                value = [row for row in group if matches(row[1], *key[1:])]
            else:
                old, new = {"insert": (None, value), "update": value, "delete": (value, None)}[f]
                if rows.get(tuple(key)) != old:
                    raise sb.Definite("row-changed")
                rows[tuple(key)] = new
            results.append([f, key, value])
        if not (self.loses_writes and [f for f, _, _ in steps] == ["insert"]):
            ROWS.update(rows)
        return results


class Memory(sb.SystemUnderTest):
    name = "memory"
    client = Client
    vocabularies = frozenset({"txn", "predicate"})

    class Deployment(sb.Deployment):
        def drop_namespace(self):
            pass

    def consistency(self, spec):
        return "serializable"


SYSTEMS = {"lite": Lite, "memory": Memory}
"""


def run(tool: Any, *flags: object, **environment: str) -> tuple[str, set[str]]:
    """Run the workload, and return the verdict and the kinds of anomalies."""
    (tool.directory / "plugin.py").write_text(PLUGIN)
    completed = tool.call(
        "run", "predicate", "--rate", 0, "--time-limit", 1.5, *flags, **environment
    )
    assert completed.returncode in (0, 1), completed
    result = json.loads((tool.run_directory() / "result.json").read_text())
    return result["verdict"], {anomaly["kind"] for anomaly in result.get("anomalies", ())}


@pytest.mark.deep_except("postgres-*", "mysql-serializable")
@pytest.mark.processes
@pytest.mark.parametrize("isolation", ["read-committed", "serializable"])
@pytest.mark.parametrize("system", ["postgres", "mysql"])
def test_only_the_weak_level_has_predicate_anomalies(
    tool: Any, postgres_server: str, mariadb_server: Any, system: str, isolation: str
) -> None:
    def tables() -> Any:
        query = "SELECT table_schema, table_name FROM information_schema.tables ORDER BY 1, 2"
        if system == "mysql":
            return mariadb_server.ask(query)
        with test_postgres.psycopg.connect(url, password=test_postgres.PASSWORD) as connection:
            return connection.execute(query).fetchall()

    mariadb_server.ask("CREATE DATABASE IF NOT EXISTS theirs")
    url = postgres_server if system == "postgres" else f"{mariadb_server.url}/theirs"
    old_tables = tables()
    verdict, kinds = run(
        tool, "--system", system, "--endpoints", url, "--level", "serializable",
        "--option", f"isolation={isolation}", "--option", "predicate-index=group",
        PGPASSWORD=test_postgres.PASSWORD, MYSQL_PWD=test_mariadb.PASSWORD,
    )  # fmt: skip
    if isolation == "serializable":
        assert verdict == "valid"
    else:
        assert verdict == "invalid"
        assert kinds & PREDICATE_KINDS
    assert tables() == old_tables


@pytest.mark.processes
def test_sql_plugin_is_valid_and_keeps_no_table(tool: Any) -> None:
    flags = ("--load", "plugin.py", "--system", "lite", "--endpoints", "test.db")
    conditions = (
        "--option",
        "predicate-conditions=equality,range",
    )  # MOD is optional in SQLite
    assert run(tool, *flags, *conditions, "--concurrency", 3) == ("valid", set())
    with closing(sqlite3.connect(tool.directory / "test.db")) as database:
        assert database.execute("SELECT name FROM sqlite_master").fetchall() == []


@pytest.mark.processes
@pytest.mark.parametrize("address", ["correct", pytest.param("lossy", marks=pytest.mark.deep)])
def test_custom_client_is_valid_unless_it_loses_writes(tool: Any, address: str) -> None:
    flags = ("--load", "plugin.py", "--system", "memory", "--endpoints", address)
    verdict, kinds = run(tool, *flags, "--rate", 200, "--time-limit", 1)
    assert verdict == ("valid" if address == "correct" else "invalid")
    assert ("lost-write" in kinds) == (address == "lossy")


def test_pessimistic_mode_is_rejected() -> None:
    spec = TestSpec(workload="predicate", options={"txn-mode": "both"})
    with pytest.raises(RequestError, match="txn-mode=both does not apply"):
        predicate(spec)
