"""The parser between real PostgreSQL drivers and a real server."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import io
import sys
import uuid

import pytest

from splitbrain.substrates.proxy.protocols.sql_functions import HARMLESS_FUNCTIONS
from splitbrain.systems.postgres import launch
from tests.substrates.proxy.protocols.oracle import PADDING, check_changes_are_writes
from tests.substrates.proxy.protocols.servers import free_port, running
from tests.substrates.proxy.protocols.wiretap import CLIENT, SECRET, SERVER, wiretap

psycopg = pytest.importorskip("psycopg", reason="pip install -e .[dev]")
psycopg2 = pytest.importorskip("psycopg2", reason="pip install -e .[dev]")
asyncpg = pytest.importorskip("asyncpg", reason="pip install -e .[dev]")
pytestmark = pytest.mark.processes

INSERT = "INSERT INTO orders (id, note) VALUES (%s, %s)"
INSERTED = "INSERT INTO orders (id, note) VALUES (?) -> data"
ROWS = [(number, f"it's {SECRET}\\" if number % 2 else None) for number in range(-4, 4)]
SHOP_CALLS = [
    *[f"{INSERTED}, writes"] * 8,
    "SELECT note FROM orders WHERE id = ANY (?) AND day < ? -> data",
    "UPDATE orders SET note = ? -> data",
    "DELETE FROM orders WHERE id = ? -> empty",
    "COMMIT[UPDATE orders, DELETE orders] -> data, writes",
    "SELECT id FROM orders WHERE id > ? -> empty",
    "COMMIT[] -> empty",
    "INSERT INTO orders (id, note) VALUES (?) -> error",
]
SHOP = [
    *((INSERT, row) for row in ROWS),
    ("SELECT 1", ()),
    ("BEGIN", ()),
    (
        "select note from orders where id = any(%s) and day < %s",
        ([1, 2], datetime.date(2020, 1, 1)),
    ),
    ("SAVEPOINT s1", ()),
    ("UPDATE orders SET note = %s", (SECRET,)),
    ("DELETE FROM orders WHERE id = %s", (99,)),
    ("COMMIT", ()),
    ("BEGIN", ()),
    ("SELECT id FROM orders WHERE id > %s", (99,)),
    ("COMMIT", ()),
    (INSERT, ROWS[0]),
]


def url(port: int) -> str:
    return f"postgresql://{launch.USER}:{SECRET}@127.0.0.1:{port}/postgres"


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    try:
        launch.find_binaries()
    except launch.NotFound as error:
        pytest.skip(str(error))
    port, directory = free_port(), tmp_path_factory.mktemp("postgres")
    argv = [sys.executable, launch.__file__, str(directory), f"127.0.0.1:{port}", "fsync=off"]
    argv.append("max_prepared_transactions=2")
    environment = {launch.PASSWORD: SECRET, launch.FAST_SHUTDOWN: "1"}
    with running(argv, lambda: psycopg.connect(url(port)), environment):
        yield port


@pytest.fixture
def direct(port):
    with psycopg.connect(url(port), autocommit=True) as connection:
        connection.execute(
            "DROP TABLE IF EXISTS orders; CREATE TABLE orders (id int PRIMARY KEY, "
            "note text UNIQUE DEFERRABLE INITIALLY DEFERRED, day date DEFAULT '2000-01-01')"
        )
        yield connection


@pytest.fixture
def tap(port, direct):
    with wiretap(port) as tap:
        yield tap


@pytest.fixture
def connection(tap):
    with contextlib.closing(psycopg.connect(url(tap.port), autocommit=True)) as connection:
        yield connection


def run_with_asyncpg(port: int) -> None:
    async def run() -> None:
        async with (
            asyncpg.create_pool(url(port), min_size=1) as pool,
            pool.acquire() as connection,
        ):
            for text, values in SHOP:
                numbered = text % tuple(f"${index + 1}" for index in range(len(values)))
                with contextlib.suppress(asyncpg.UniqueViolationError):
                    await connection.fetch(numbered, *values)

    asyncio.run(run())


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_all_drivers_have_the_same_calls(tap, direct, driver):
    direct.execute("ALTER TABLE orders DROP CONSTRAINT orders_note_key")
    if driver == "asyncpg":
        run_with_asyncpg(tap.port)
    else:
        module = sys.modules[driver]
        with contextlib.closing(module.connect(url(tap.port))) as connection:
            connection.autocommit = True
            for text, values in SHOP:
                with contextlib.suppress(module.IntegrityError):
                    connection.cursor().execute(text, values)
    assert [call.status for call in tap.calls[-2:]] == ["COMMIT", "23505"]
    assert tap.take() == SHOP_CALLS


def test_pipeline_commits_at_sync(tap, connection):
    connection.cursor().executemany(INSERT, [(1, "a"), (2, "b")])
    with connection.pipeline():
        assert connection.execute(f"{INSERT} RETURNING id", (3, "c")).fetchone() == (3,)
    assert tap.take()[-2:] == [
        "INSERT INTO orders (id, note) VALUES (?) RETURNING id -> data",
        "COMMIT[INSERT orders] -> data, writes",
    ]
    with pytest.raises(psycopg.IntegrityError):
        connection.cursor().executemany(INSERT, [(4, "d"), (1, "e"), (5, "f")])
    assert [call.status for call in tap.calls[:2]] == ["INSERT 1", "23505"]
    assert not any(call.writes for call in tap.calls)


def test_failed_commits_are_errors_but_savepoints_keep_earlier_writes(tap, connection):
    with connection.transaction():
        connection.execute(INSERT, (1, "a"))
        with contextlib.suppress(psycopg.IntegrityError), connection.transaction():
            connection.execute(INSERT, (1, "b"))
    assert tap.take()[-1] == "COMMIT[INSERT orders] -> data, writes"
    with pytest.raises(psycopg.IntegrityError):
        connection.execute(INSERT, (2, "a"))  # the constraint fails after CommandComplete
    with connection.transaction(), contextlib.suppress(psycopg.IntegrityError):
        connection.execute(INSERT, (1, "c"))
    assert [(call.status, call.writes) for call in tap.calls] == [
        ("23505", False),
        ("23505", False),
        ("ROLLBACK", False),
    ]


def test_copy_notify_cursors_and_large_values_are_not_blocked(tap, connection, direct):
    for parameters in (None, ()):
        with connection.cursor().copy("COPY orders (id) FROM STDIN", parameters) as copy:
            copy.write_row((int(parameters is None),))
    with connection.cursor().copy("COPY orders TO STDOUT") as copy:
        assert len(list(copy.rows())) == 2
    connection.execute("LISTEN news")
    direct.execute("NOTIFY news")
    assert len(list(connection.notifies(timeout=60, stop_after=1))) == 1
    with connection.transaction(), connection.cursor(f"c{uuid.UUID(int=7).hex}") as cursor:
        assert cursor.execute("SELECT id FROM orders").fetchone()
    large = SECRET * 500_000
    assert connection.execute("SELECT lower(%s)", (large,)).fetchone() == (large,)
    assert tap.take() == [
        *["COPY orders (id) FROM STDIN -> data, writes"] * 2,
        "COPY orders TO STDOUT -> data",
        "notification news -> data",
        "DECLARE ? CURSOR FOR SELECT id FROM orders -> data",
        "FETCH FORWARD ? FROM ? -> data",
        "COMMIT[] -> empty",
        "SELECT lower(?) -> data",
    ]


def test_copy_in_the_extended_protocol_has_one_sync(tap, connection):
    low_level = connection.pgconn
    low_level.exec_params(b"COPY orders (id) FROM STDIN", [])
    low_level.put_copy_data(b"1\n")
    low_level.put_copy_end()
    connection.wait(psycopg.generators.execute(low_level))  # get_result would hold the GIL
    connection.execute(INSERT, (2, "a"))
    assert tap.take() == ["COPY orders (id) FROM STDIN -> data, writes", f"{INSERTED}, writes"]


def test_asyncpg_introspection_is_not_a_call(tap, direct):
    direct.execute("CREATE TYPE mood AS ENUM ('good'); ALTER TABLE orders ADD moods mood[]")

    async def run() -> None:
        connection = await asyncpg.connect(url(tap.port))
        await connection.set_type_codec("json", encoder=str, decoder=str, schema="pg_catalog")
        await connection.copy_to_table("orders", source=io.BytesIO(b"1\n"), columns=["id"])
        await connection.executemany("UPDATE orders SET moods = $1", [(["good"],)] * 2)
        assert await connection.fetchval("SELECT moods FROM orders") == ["good"]
        await connection.close()

    asyncio.run(run())
    assert tap.take() == [
        "COPY orders (id) FROM STDIN -> data, writes",
        *["UPDATE orders SET moods = ? -> data, writes"] * 2,
        "SELECT moods FROM orders -> data",
    ]


@pytest.mark.parametrize("side", [CLIENT, SERVER])
@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize("driver", [psycopg, psycopg2])
def test_write_is_lasting_only_at_the_reply_mark(tap, direct, driver, autocommit, side):
    def order() -> None:
        connection.cursor().execute(f"{INSERT} RETURNING id", (1, "a"))
        connection.commit()

    tap.reset_at = (side, "INSERT" if autocommit else "COMMIT")
    with contextlib.closing(driver.connect(url(tap.port))) as connection:
        connection.autocommit = autocommit
        with pytest.raises(driver.OperationalError):
            order()
    assert direct.execute("SELECT count(*) FROM orders").fetchone() == (side,)


FUNCTIONS = ("pay", "to_ledger", "f1234", '"a b"', "merge", "filter", "public.lower", "💰")
WRITES = [
    *(f"SELECT {name}(1)" for name in FUNCTIONS),
    "SELECT pay(1) FROM pg_class LIMIT 1",
    "SELECT DISTINCT ON (1) pay(1) FROM pg_catalog.pg_type WHERE oid = 16",
    "SELECT FROM pg_type, pay(1) LIMIT 1",
    "WITH RECURSIVE typeinfo_tree(a) AS (SELECT pay(1)) TABLE typeinfo_tree",
    "WITH a AS (INSERT INTO orders VALUES (nextval('ids')) RETURNING 1) SELECT WHERE false",
    "WITH a AS (UPDATE counter SET n = n + 1) DELETE FROM counter WHERE false",
    "UPDATE counter SET n = n + 1",
    "UPDATE counter SET n = 0 WHERE pay(1) < 0",
    "INSERT INTO redirected VALUES (1)",
    "MERGE INTO counter USING (SELECT 1) s ON true WHEN MATCHED THEN UPDATE SET n = n + 1",
    "VALUES (pay(1))",
    "SELECT nextval('ids')",
    "SELECT pg_advisory_lock(7)",
    "SELECT 1 INTO created",
    "CREATE TABLE created (begin int); COMMIT",
    "EXPLAIN ANALYZE UPDATE counter SET n = n + 1",
    "EXPLAIN (ANALYZE) CREATE TABLE created AS SELECT 1",
    "DO $$ BEGIN PERFORM pay(1); END $$",
    "CALL settle()",
    "PREPARE p AS SELECT pay(1); EXECUTE p",
    "DECLARE c CURSOR WITH HOLD FOR SELECT pay(1) FROM pg_type LIMIT 1",
    "COPY counter FROM PROGRAM 'echo 1'",
    "SET application_name = 'a'; UPDATE counter SET n = n + 1",
    "UPDATE counter SET n = n + 1; COMMIT; SELECT 1 / 0",
    f"SELECT 1 {PADDING}; UPDATE counter SET n = n + 1",
    f"{PADDING} UPDATE counter SET n = n + 1",
]
STATE = """SELECT (SELECT sum(n) FROM counter), (SELECT count(*) FROM orders), to_regclass('created'),
    (SELECT (last_value, is_called) FROM ids), (SELECT count(*) FROM pg_prepared_xacts),
    (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = %s)"""


@pytest.fixture
def functions(direct):
    body = "UPDATE counter SET n = n + 1"
    direct.execute(
        f"""CREATE TABLE counter AS SELECT 0 AS n; CREATE SEQUENCE ids;
        CREATE PROCEDURE settle() LANGUAGE sql AS '{body}'; CREATE TABLE redirected (a int);
        CREATE RULE redirect AS ON INSERT TO redirected DO INSTEAD {body}"""
    )
    for name in FUNCTIONS:
        direct.execute(
            f"CREATE FUNCTION {name}(int) RETURNS int LANGUAGE sql AS '{body} RETURNING n'"
        )
    yield
    direct.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")


@pytest.mark.usefixtures("functions")
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([], []),
        (["BEGIN"], ["END"]),
        (["BEGIN", "COMMIT AND CHAIN"], ["PREPARE TRANSACTION 'a'", "COMMIT PREPARED 'a'"]),
    ],
    ids=["autocommit", "transaction", "two phases"],
)
def test_every_change_passes_through_a_possible_write(tap, direct, connection, before, after):
    def send(request: str) -> None:
        with contextlib.suppress(psycopg.DatabaseError):
            connection.execute(request, prepare=False)

    def read_state() -> object:
        return direct.execute(STATE, [connection.info.backend_pid]).fetchone()

    for write in WRITES:
        has_changed = check_changes_are_writes(tap, [*before, write, *after], send, read_state)
        assert has_changed or before, write
        send("DISCARD ALL")
        direct.execute("DROP TABLE IF EXISTS created")


@pytest.mark.usefixtures("functions")
def test_sync_commits_what_a_catalog_query_wrote(tap, connection):
    with connection.pipeline():
        connection.execute("SELECT pay(1) FROM pg_type LIMIT 1").fetchone()
    assert (tap.calls[-1].signature, tap.calls[-1].may_write) == ("Sync", True)


def test_polls_cannot_write(tap, connection):
    claim = (
        "WITH a AS (SELECT id FROM orders FOR UPDATE SKIP LOCKED) UPDATE orders SET note = ''"
    )
    for poll in ("SELECT count(*), now() FROM orders WHERE id IN (1)", claim):
        connection.execute(poll)
        with connection.transaction():
            connection.execute(poll)
    with connection.transaction():
        connection.execute(INSERT, (1, "a"))
    connection.execute(f"{INSERT} ON CONFLICT (id) DO NOTHING", (1, "a"))
    assert [call.signature for call in tap.calls if call.may_write] == ["COMMIT[INSERT orders]"]


def test_contents_have_values_but_not_the_names_of_statements(tap, connection):
    for key in [1] * 8 + [70_000]:  # psycopg prepares the statement after five executions
        with connection.transaction():
            connection.execute("UPDATE orders SET note = %s WHERE id = %s", ("a", key))
    *same, other = (call.content for call in tap.calls[1::2])
    assert len(set(same)) == 1
    assert b"70000" in other
    connection.execute("SELECT lower('Paid'); NOTIFY news")
    assert b"paid" in tap.calls[-1].result


def test_own_notification_follows_its_commit(tap, connection):
    connection.execute("LISTEN news")
    connection.execute("NOTIFY news")
    assert tap.take() == ["NOTIFY news -> data, writes", "notification news -> data"]


def test_server_agrees_that_harmless_functions_are_not_volatile(direct):
    names = [name.lower() for name in HARMLESS_FUNCTIONS["postgres"]]
    volatile = "SELECT proname FROM pg_proc WHERE provolatile = 'v' AND proname = ANY (%s)"
    assert {name for (name,) in direct.execute(volatile, [names])} <= {
        *("clock_timestamp", "timeofday", "random", "gen_random_uuid", "currval", "lastval"),
        *("pg_sleep", "set_config", "pg_advisory_unlock_all", "pg_is_in_recovery"),
        *("pg_current_wal_lsn", "pg_last_wal_replay_lsn", "pg_database_size"),
        *("pg_relation_size", "pg_total_relation_size"),
    }
