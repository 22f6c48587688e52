"""Neither a comparison of states nor a reset uses a table whose rows are on another server."""

import asyncio
import contextlib
import functools
import socket
from urllib.parse import unquote, urlsplit

import pytest

from splitbrain.sweeps.states import servers
from tests.databases.saved_services import with_service_fixture  # noqa: F401

pytestmark = pytest.mark.deep


def execute_in_mariadb(url, port, database="shop"):
    pymysql = pytest.importorskip("pymysql")
    parts = urlsplit(url)
    login = {"user": parts.username, "password": unquote(parts.password or "")}
    with pymysql.connect(host=parts.hostname, port=parts.port, autocommit=True, **login) as db:
        for statement in (
            "INSTALL SONAME 'ha_federatedx'",
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders SELECT 1 AS id",
            # The remote server must respond while the table is created.
            (
                f"CREATE SERVER far FOREIGN DATA WRAPPER mysql OPTIONS (HOST '{parts.hostname}', "
                f"PORT {parts.port}, USER '{parts.username}', PASSWORD '{login['password']}', "
                "DATABASE 'shop')"
            ),
            f"CREATE TABLE {database}.remote (id int) ENGINE=FEDERATED CONNECTION='far/orders'",
            f"ALTER SERVER far OPTIONS (HOST '127.0.0.1', PORT {port})",
            "FLUSH TABLES",
        ):
            db.cursor().execute(statement)


def execute_in_postgres(url, port):
    psycopg = pytest.importorskip("psycopg")
    with psycopg.connect(url, autocommit=True) as db:
        db.execute(f"""CREATE EXTENSION postgres_fdw;
            CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw
                OPTIONS (host '127.0.0.1', port '{port}', connect_timeout '2');
            CREATE USER MAPPING FOR CURRENT_USER SERVER far;
            CREATE TABLE orders AS SELECT 1 AS id;
            CREATE FOREIGN TABLE remote () INHERITS (orders) SERVER far""")


@pytest.mark.parametrize(
    ("system", "create", "limits"),
    [
        ("mariadb", execute_in_mariadb, {"the FEDERATED table shop.remote in db"}),
        ("mariadb", functools.partial(execute_in_mariadb, database="mysql"), set()),
        ("postgres", execute_in_postgres, {"the foreign table public.remote in db"}),
    ],
    ids=["mariadb", "mariadb-system", "postgres"],
)
def test_a_remote_table_is_named_but_never_used(with_service, system, create, limits):
    async def body(service):
        await asyncio.to_thread(create, service.url, outside.getsockname()[1])
        restore = await service.save()
        await restore()
        access = servers.ServerAccess("db", service.url, (), set())
        reader = servers.READERS[urlsplit(service.url).scheme]
        tables = await asyncio.to_thread(reader.read, access)
        assert any(table.name.endswith("orders") for table in tables)
        assert access.limits == limits

    with contextlib.closing(socket.create_server(("127.0.0.1", 0))) as outside:
        with_service(system, body)
        outside.setblocking(False)
        with pytest.raises(BlockingIOError):
            outside.accept()
