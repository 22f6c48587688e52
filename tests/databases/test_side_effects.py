"""A test does not harm an existing server, and does not pretend to configure it."""

from __future__ import annotations

import contextlib
import os
import subprocess

import pytest

from splitbrain.systems.mysql.oracle.launch import server_program
from tests.databases.etcd.server import ETCD, MISSING, etcd
from tests.databases.mysql import test_mariadb, test_oracle
from tests.databases.postgres import test_server as test_postgres
from tests.databases.redis import test_client as test_redis

pytestmark = pytest.mark.processes

postgres = test_postgres.server
ALLOW = ("--option", "allow-side-effects=true")


@pytest.fixture
def run(invoke, monkeypatch):
    monkeypatch.setenv("PGPASSWORD", test_postgres.PASSWORD)
    monkeypatch.setenv("MYSQL_PWD", test_mariadb.PASSWORD)
    monkeypatch.setenv("REDISCLI_AUTH", test_redis.PASSWORD)
    return lambda system, url, *flags: invoke(
        "run", "register", "--system", system, "--endpoints", url, "--time-limit", 1, *flags
    )


def assert_stopped(result, reason):
    assert result.exit_code == 4, result.output
    assert reason in " ".join(result.stderr.split())
    assert "allow-side-effects" in result.stderr


def test_publication_of_all_tables_requires_consent(postgres, run):
    connect = test_postgres.psycopg.connect
    with connect(postgres, password=test_postgres.PASSWORD, autocommit=True) as connection:
        connection.execute("CREATE PUBLICATION harmless")
        assert run("postgres", postgres).exit_code == 0
        connection.execute("CREATE PUBLICATION everything FOR ALL TABLES")
    assert_stopped(run("postgres", postgres), "publication everything")
    assert run("postgres", postgres, *ALLOW).exit_code == 0


@pytest.mark.deep
def test_filtered_replica_keeps_replicating(run, tmp_path, wait_for):
    with contextlib.ExitStack() as stack:
        servers = []
        for number in "12":
            (tmp_path / number).mkdir()
            flags = (f"--server-id={number}", "--log-bin=binlog", "--replicate-do-db=shop")
            servers.append(test_mariadb.Running(tmp_path / number, *flags))
            stack.callback(servers[-1].end)
            servers[-1].wait()
        source, replica = servers
        replica.ask(
            f"CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={source.port}, "
            f"MASTER_USER='{test_mariadb.USER}', MASTER_PASSWORD='{test_mariadb.PASSWORD}'"
        )
        replica.ask("START SLAVE")
        assert run("mysql", source.url, "-o", "sql-access=mixed").exit_code == 0
        source.ask("CREATE DATABASE shop")
        wait_for(lambda: replica.ask("SHOW DATABASES LIKE 'shop'"), "replication", 15)
        for read_only in ("OFF", "ON"):  # the user is privileged
            replica.ask(f"SET GLOBAL read_only = {read_only}")
            assert_stopped(run("mysql", f"{source.url},{replica.url}"), "is a replica")


@test_oracle.needs_server
@pytest.mark.deep
def test_filtered_binary_log_gets_no_table_without_its_database(run, tmp_path, wait_for):
    port, pymysql = test_mariadb.free_port(), test_mariadb.pymysql
    login = {"user": test_mariadb.USER, "password": test_mariadb.PASSWORD}
    flags = (f"--port={port}", "--bind-address=127.0.0.1", "--binlog-do-db=shop")
    program = server_program(str(tmp_path), login["password"], flags)

    def events():
        with (
            contextlib.suppress(pymysql.Error),
            pymysql.connect(host="127.0.0.1", port=port, **login) as connection,
        ):
            cursor = connection.cursor()
            cursor.execute("SHOW BINLOG EVENTS")
            return cursor.fetchall()

    with subprocess.Popen(program.argv, env={**os.environ, **program.environment}) as server:
        try:
            wait_for(events, "MySQL to start", 100)
            before, url = events(), f"mysql://{login['user']}@127.0.0.1:{port}"
            assert run("mysql", url, "-o", "sql-access=mixed").exit_code == 0
            assert events() == before
        finally:
            server.kill()


def test_almost_full_redis_requires_consent(run, tmp_path, wait_for):
    server = test_redis.Server("redis-server", tmp_path, tmp_path)
    url = f"redis://{server.address}"
    limit = ("redis-cli", "-u", url, "CONFIG", "SET", "maxmemory", "8mb")
    try:
        wait_for(lambda: b"OK" in subprocess.run(limit, capture_output=True).stdout, "Redis")
        assert_stopped(run("redis", url), "maxmemory")
        assert run("redis", url, *ALLOW).exit_code == 0
    finally:
        server.process.kill()
        server.process.wait()


@pytest.mark.skipif(ETCD is None, reason=MISSING)
def test_almost_full_etcd_requires_consent(run, tmp_path):
    with etcd(tmp_path / "data", "--quota-backend-bytes=4000000") as address:
        assert_stopped(run("etcd", f"http://{address}"), "quota")
        assert run("etcd", f"http://{address}", *ALLOW).exit_code == 0


@pytest.mark.parametrize(
    ("system", "scheme", "option"),
    [
        ("redis-cluster", "redis", "read-from=eventual"),
        ("redis", "redis", "appendfsync=always"),
        ("postgres", "postgresql", "synchronous-commit=off"),
        ("mysql", "mysql", "wsrep-sync-wait=1"),
        ("etcd", "http", "unsafe-no-fsync=true"),
    ],
)
def test_option_without_an_effect_is_rejected(system, scheme, option, run):
    result = run(system, f"{scheme}://127.0.0.1:1", "--option", option, "--dry-run")
    assert result.exit_code == 2
    assert option.partition("=")[0] in result.stderr
