"""What the readers of real servers find, whatever the size of a table or the type of a value."""

import asyncio
import functools
from urllib.parse import unquote, urlsplit

import pytest

from splitbrain.sweeps.states import buckets, servers
from splitbrain.sweeps.states.changes import StateChange
from tests.databases.saved_services import with_service_fixture  # noqa: F401

pytestmark = pytest.mark.processes
ACCOUNTS = 20_000


class Reads:
    """Each change is that since the previous read."""

    def __init__(self, url):
        self._url = url
        self.results = []
        self._read()

    def _read(self):
        access = servers.ServerAccess("db", self._url, (), set(), self.results[-2:])
        self.results.append(servers.READERS[urlsplit(self._url).scheme].read(access))

    def change(self):
        self._read()
        change = StateChange()
        change.add_tables(*self.results[-2:])
        return change


def changed_rows(change, *columns):
    rows = (row for table in change.tables.values() for row in table.rows)
    return sorted((row.sign, *(row.fields[column] for column in columns)) for row in rows)


def execute(url, *statements):
    parts = urlsplit(url)
    if parts.scheme == "postgresql":
        connection = pytest.importorskip("psycopg").connect(url, autocommit=True)
    else:
        login = {"user": parts.username, "password": unquote(parts.password or "")}
        pymysql = pytest.importorskip("pymysql")
        connection = pymysql.connect(
            host=parts.hostname, port=parts.port, autocommit=True, **login
        )
    with connection, connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)


def in_thread(function):
    return lambda service: asyncio.to_thread(function, service.url)


@pytest.mark.parametrize(
    "system", ["postgres", "mariadb", pytest.param("oracle-mysql", marks=pytest.mark.deep)]
)
def test_the_server_finds_the_changed_rows_of_a_large_table(with_service, monkeypatch, system):
    def body(url):
        run = functools.partial(execute, url)
        values = ", ".join(f"({number}, 0, NULL)" for number in range(ACCOUNTS))
        run(
            "CREATE SCHEMA bank",
            "CREATE TABLE bank.accounts (id int PRIMARY KEY, cents int, note text)",
            f"INSERT INTO bank.accounts VALUES {values}",
        )
        reads = Reads(url)
        assert not reads.change().tables
        run(
            "UPDATE bank.accounts SET cents = 10 WHERE id = 7",
            "UPDATE bank.accounts SET note = 'NULL' WHERE id = 8",
            "DELETE FROM bank.accounts WHERE id = 9",
        )
        change = reads.change()
        assert not change.limits
        assert changed_rows(change, "id", "cents", "note") == [
            *((-1, number, 0, None) for number in (7, 8, 9)),
            (1, 7, 10, None),
            (1, 8, 0, "NULL"),
        ]
        (name,) = change.tables
        first, unchanged, last = (tables[name].rows for tables in reads.results)
        assert unchanged is first
        assert (
            len(set(map(id, last)) - set(map(id, first))) < ACCOUNTS / 10
        )  # these were fetched

        monkeypatch.setattr(buckets, "ROWS_MAX", ACCOUNTS // 2)
        reads = Reads(url)
        assert not reads.change().uncompared
        run("UPDATE bank.accounts SET cents = 20 WHERE id = 7")
        assert list(reads.change().uncompared) == [name]

    with_service(system, in_thread(body))


@pytest.mark.deep
def test_the_changed_document_of_a_large_collection_is_found(with_service):
    pymongo = pytest.importorskip("pymongo")

    def body(url):
        with pymongo.MongoClient(url, directConnection=True) as client:
            accounts = client.bank.accounts
            accounts.insert_many({"_id": number, "cents": 0.5} for number in range(ACCOUNTS))
            reads = Reads(url)
            accounts.update_one({"_id": 7}, {"$inc": {"cents": 0.25}})
        assert changed_rows(reads.change(), "_id", "cents") == [(-1, 7, 0.5), (1, 7, 0.75)]

    with_service("mongodb", in_thread(body))


@pytest.mark.deep
@pytest.mark.parametrize(
    ("system", "kind", "old", "new"),
    [
        ("postgres", "numeric", "1.000000000000000001", "1.000000000000000002"),
        ("mariadb", "point", "POINT(1, 2)", "POINT(1, 3)"),
        (  # before MySQL 9, the type is only a blob
            "oracle-mysql",
            "/*!90000 vector(2), other */ blob",
            "x'0000803f00000040'",
            "x'0000803f00004040'",
        ),
    ],
)
def test_a_column_of_any_type_is_compared(with_service, system, kind, old, new):
    def body(url):
        execute(url, "CREATE SCHEMA shop", f"CREATE TABLE shop.items (row_hash {kind})")
        execute(url, f"INSERT INTO shop.items (row_hash) VALUES ({old})")
        reads = Reads(url)
        execute(url, f"UPDATE shop.items SET row_hash = {new}")
        assert changed_rows(reads.change()) == [(-1,), (1,)]

    with_service(system, in_thread(body))


def test_a_key_of_a_type_without_a_command_is_compared_as_bytes(with_service, monkeypatch):
    redis = pytest.importorskip("redis")
    monkeypatch.delitem(servers._REDIS_COMMANDS, b"list")  # older servers have no other type

    def body(url):
        with redis.from_url(url) as client:
            client.rpush("log", "x")
            reads = Reads(url)
            assert not reads.change().tables
            client.rpush("log", "x")
        assert changed_rows(reads.change(), "key") == [(-1, "log"), (1, "log")]

    with_service("redis", in_thread(body))


def test_materialized_views_and_large_objects_are_read(with_service):
    def body(url):
        execute(url, "CREATE MATERIALIZED VIEW totals AS SELECT 1 AS cents WITH NO DATA")
        reads = Reads(url)
        execute(url, "REFRESH MATERIALIZED VIEW totals", "SELECT lo_from_bytea(4242, 'text')")
        names = {table.name for table in reads.change().tables}
        assert names == {"totals", "pg_catalog.pg_largeobject"}

    with_service("postgres", in_thread(body))
