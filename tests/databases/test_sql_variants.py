"""The options that vary a SQL test's tables and statements, on real servers."""

from __future__ import annotations

import asyncio
import json
import random
import sqlite3
from itertools import product
from typing import Any

import pytest

from splitbrain.campaigns.hunt.planning.configurations import ConfigurationChoice, Target
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import Definite, Unsupported
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
from splitbrain.systems.common.sql_connection import Answer
from splitbrain.systems.sql.layout import Layout
from splitbrain.systems.sql.session import TxnSession
from splitbrain.systems.sql.table import Dialect
from splitbrain.systems.sql.variants import Variant
from tests.databases.mysql import test_mariadb
from tests.databases.postgres import test_server as test_postgres

postgres_server = test_postgres.server
mariadb_server = test_mariadb.server

# Only the fields that plugins had before there were variants.
SQLITE = Dialect(
    system="SQLite",
    rights="",
    table="PLACE_kv",
    make=("CREATE TABLE KV (k TEXT PRIMARY KEY, v TEXT NOT NULL)",),
    drop="DROP TABLE KV",
    begin=("BEGIN IMMEDIATE",),
    put="INSERT INTO KV VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
    append="INSERT INTO KV VALUES (%s, %s) ON CONFLICT (k) "
    "DO UPDATE SET v = substr(v, 1, length(v) - 1) || %s",
)


class Sqlite:
    closed = False

    def __init__(self) -> None:
        self.database = sqlite3.connect(":memory:", isolation_level=None)

    async def ask(self, statement: str, *values: object) -> Answer:
        cursor = self.database.execute(statement.replace("%s", "?"), values)
        return Answer(cursor.fetchall(), cursor.rowcount)

    async def commit(self) -> None:
        await self.ask("COMMIT")

    async def confirm(self) -> None:
        pass

    async def close(self) -> None:
        self.database.close()


@pytest.mark.parametrize("key_type", ["text", "integer"])
def test_variants_of_an_older_dialect_behave_like_a_dictionary(key_type: str) -> None:
    upserts = ("on-conflict", "update-insert", "delete-insert")
    variant = Variant(
        tables=3, key_type=key_type, accesses=("primary-key", "scan"), upserts=upserts
    )
    layout, connection, stream = Layout(SQLITE, "t", variant), Sqlite(), random.Random(1)
    keys = [f"{prefix}{n}{end}" for prefix in "ab" for n in range(12) for end in ("", "-1")]

    async def body(txn: Any) -> None:
        model: dict[str, list[int]] = {}
        for step in range(400):
            key, action = stream.choice(keys), stream.randrange(4)
            if action == 0:
                await txn.put(key, [step])
                model[key] = [step]
            elif action == 1:
                await txn.append(key, step)
                model[key] = [*model.get(key, ()), step]
            elif action == 2:
                await txn.delete(key)
                model.pop(key, None)
            assert await txn.get(key) == model.get(key)
            end, limit = stream.choice([*keys, "", f"{key}\0"]), stream.choice((0, 3))
            entries = [e for e in sorted(model.items()) if key <= e[0] < (end or "z")]
            assert await txn.scan(key, end, limit) == entries[: limit or None]

    async def connect() -> Sqlite:
        return connection

    async def main() -> None:
        for statement in layout.make:
            await connection.ask(statement)
        session = TxnSession(connect, layout, "serializable")
        await session.transact(body, TxnOptions(), Footprint())
        for table in layout.tables():
            assert (await connection.ask(f"SELECT typeof(k) FROM {table.name}")).rows[0] == (
                key_type,
            )
        await session.close()

    asyncio.run(main())


@pytest.fixture
def installed_servers() -> None:
    test_postgres.require_server()
    if test_mariadb.IS_MISSING:
        pytest.skip(test_mariadb.SERVER_HINT)


@pytest.mark.usefixtures("installed_servers")
@pytest.mark.parametrize(
    ("workload", "system", "options", "problem"),
    [
        ("append", "mariadb", ["sql-upsert=merge"], "has no MERGE"),
        ("register", "postgres", ["sql-upsert=delete-insert"], "requires transactions"),
        ("wr", "mariadb", ["sql-upsert=delete-insert", "isolation=read-uncommitted"], "absent"),
        ("predicate", "postgres", ["sql-pause-ms=1", "sql-tables=2"], "sql-tables does not"),
        ("register", "minitikv", ["sql-tables=2"], "applies only to"),
    ],
)
def test_impossible_variant_is_rejected(
    workload: str, system: str, options: list[str], problem: str
) -> None:
    settings = {"workload": workload, "system": system, "on": "local", "options": options}
    with pytest.raises(Unsupported, match=problem):
        resolve(make_spec(settings, builtin()), builtin())


@pytest.mark.usefixtures("installed_servers")
def test_hunt_draws_supported_variants_and_keeps_given_options() -> None:
    settings = {"system": "mariadb", "on": "local", "nodes": 1, "nemesis": "none"}
    catalog = builtin()
    target = Target(["append", "kv"], {**settings, "options": ["sql-tables=4"]}, catalog)
    specs = [target.configuration(ConfigurationChoice(seed)) for seed in range(24)]
    for spec in specs:
        resolve(spec, catalog)
    assert {spec.options["sql-tables"] for spec in specs} == {4}
    upserts = {spec.options.get("sql-upsert", "on-conflict") for spec in specs}
    assert len(upserts) > 3
    assert "merge" not in upserts


@pytest.mark.usefixtures("installed_servers")
def test_hunt_omits_workloads_that_an_option_rules_out() -> None:
    settings = {"system": "postgres", "on": "local", "nodes": 1, "nemesis": "none"}
    target = Target([], {**settings, "options": ["sql-upsert=delete-insert"]}, builtin())
    specs = [
        resolve(target.configuration(ConfigurationChoice(seed)), builtin()).spec
        for seed in range(6)
    ]
    assert {spec.vocabulary for spec in specs} == {"txn"}
    assert len({spec.workload for spec in specs}) > 1


async def check_plans(connection: Any, dialect: Dialect, plans: dict[str, str]) -> None:
    """Check that the plan of each access path contains the given text."""
    for key_type in ("text", "integer"):
        layout = Layout(dialect, "plans", Variant(key_type=key_type, accesses=(*plans,)))
        for statement in (*layout.make, *layout.index):
            await connection.ask(statement)
        for number in range(20):
            await connection.ask(layout.first.add, layout.locate(f"k{number}")[1], "1")
        k = layout.locate("k7")[1]
        for table, plan in zip(layout.tables(), plans.values(), strict=True):
            assert plan in str((await connection.ask(f"EXPLAIN {table.get}", k)).rows)
        await connection.ask(layout.first.drop)
    await connection.close()


@pytest.mark.processes
def test_access_paths_use_their_plans_on_postgres(
    postgres_server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.systems.postgres.session import DIALECT, Connection

    monkeypatch.setenv("PGPASSWORD", test_postgres.PASSWORD)
    plans = {"primary-key": "kv_pkey", "secondary-index": "kv_sk_idx", "scan": "Seq Scan"}

    async def main() -> None:
        await check_plans(await Connection.open(postgres_server, 20), DIALECT, plans)

    asyncio.run(main())


@pytest.mark.deep
@pytest.mark.processes
def test_access_paths_use_their_plans_on_mariadb(mariadb_server: Any) -> None:
    plans = {"primary-key": "'const'", "secondary-index": "'ref', 'sk'", "scan": "'ALL'"}

    async def main() -> None:
        await check_plans(await mariadb_server.open(20), test_mariadb.session.DIALECT, plans)

    asyncio.run(main())


@pytest.mark.processes
def test_locking_read_does_not_report_a_replaced_row_as_absent(
    postgres_server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.systems.postgres.session import DIALECT, Connection

    monkeypatch.setenv("PGPASSWORD", test_postgres.PASSWORD)
    layout = Layout(DIALECT, "replaced", Variant(upserts=("delete-insert",)))
    table = layout.first

    async def main() -> None:
        writer = await Connection.open(postgres_server, 20)
        for statement in layout.make:
            await writer.ask(statement)
        await writer.ask(table.add, "a", "1")
        await writer.ask("BEGIN")
        await writer.ask(table.delete, "a")
        await writer.ask(table.add, "a", "2")
        reader = TxnSession(
            lambda: Connection.open(postgres_server, 20), layout, "read-committed"
        )
        read = asyncio.ensure_future(
            reader.transact(lambda txn: txn.get_for_update("a"), TxnOptions(), Footprint())
        )
        while not (await writer.ask("SELECT 1 FROM pg_locks WHERE NOT granted")).rows:
            assert not read.done()
        await writer.commit()
        with pytest.raises(Definite, match="replaced the row"):
            await read
        await reader.close()
        await writer.close()

    asyncio.run(main())


MIXED = "sql-tables=3 sql-key-type=integer sql-access=mixed sql-upsert=mixed sql-pause-ms=1"


def run_mixed(tool: Any, arguments: str, options: str = "", **environment: str) -> Any:
    """Run a test with all variants, check that it is valid, and return its result."""
    flags = [f"--option={option}" for option in f"{MIXED} {options}".split()]
    completed = tool.call(
        "run", *arguments.split(), *flags, "--json", timeout_s=200, **environment
    )
    result = json.loads(completed.stdout)
    assert result["verdict"] == "valid", result["summary"]
    return result


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize(
    ("workload", "isolation"),
    [
        ("kv", "serializable"),
        *product(["append"], ["serializable", "repeatable-read", "read-committed"]),
        ("wr", "serializable"),
        ("bank", "repeatable-read"),
        ("txn-set", "read-committed"),
    ],
)
@pytest.mark.parametrize("system", ["postgres", "mariadb"])
def test_mixed_variants_cause_no_anomaly(
    tool: Any, system: str, isolation: str, workload: str
) -> None:
    options = f"isolation={isolation} txn-mode=both"
    if system == "mariadb":
        options += " innodb-snapshot-isolation=on"
    run_mixed(tool, f"{workload} --system {system} --nodes 1 --rate 0 --time-limit 4", options)


@pytest.mark.deep
@pytest.mark.processes
def test_mixed_variants_survive_failovers_and_vacuum(tool: Any) -> None:
    faults = "--nemesis kill,vacuum --nemesis-interval 1.5 --time-limit 12 --seed 1"
    result = run_mixed(tool, f"append --system postgres --nodes 3 {faults}", "txn-mode=both")
    assert result["faults"]["kill"]["effective"]
    assert result["faults"]["vacuum"]["effective"]


@pytest.mark.deep
@pytest.mark.processes
def test_mixed_variants_leave_no_table_on_existing_servers(
    tool: Any, postgres_server: str, mariadb_server: Any
) -> None:
    count = "SELECT count(*) FROM information_schema.tables"
    with test_postgres.psycopg.connect(
        postgres_server, password=test_postgres.PASSWORD, autocommit=True
    ) as connection:
        before = connection.execute(count).fetchall(), mariadb_server.ask(count)
        for system, url in (("postgres", postgres_server), ("mariadb", mariadb_server.url)):
            run_mixed(
                tool,
                f"append --system {system} --endpoints {url} --time-limit 3",
                PGPASSWORD=test_postgres.PASSWORD,
                MYSQL_PWD=test_mariadb.PASSWORD,
            )
        assert (connection.execute(count).fetchall(), mariadb_server.ask(count)) == before
