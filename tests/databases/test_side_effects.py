"""A test does not harm an existing server, and does not pretend to configure it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from splitbrain import HostError
from splitbrain.systems.common.side_effects import HEADROOM_BYTES
from splitbrain.systems.mysql.oracle.launch import server_program
from tests.certificates import certificate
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
        try:
            assert_stopped(run("postgres", postgres), "publication everything")
            assert run("postgres", postgres, *ALLOW).exit_code == 0
        finally:
            connection.execute("DROP PUBLICATION everything")


def test_event_trigger_requires_consent(postgres, run):
    connect = test_postgres.psycopg.connect
    with connect(postgres, password=test_postgres.PASSWORD, autocommit=True) as connection:
        connection.execute(
            "CREATE FUNCTION f() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';"
            "CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION f()"
        )
        try:
            assert_stopped(run("postgres", postgres), "event trigger audit")
        finally:
            connection.execute("DROP EVENT TRIGGER audit")


@pytest.mark.deep
def test_mysql_is_used_only_after_its_certificate_and_its_role_are_checked(run, tmp_path):
    with contextlib.ExitStack() as stack:
        public = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        public.chmod(0o755)  # the server runs as another user
        cert, key = certificate(public, "server")
        servers = []
        for flags in ((f"--ssl-cert={cert}", f"--ssl-key={key}"), ("--skip-ssl",)):
            (directory := tmp_path / str(len(servers))).mkdir()
            servers.append(test_mariadb.Running(directory, *flags))
            stack.callback(servers[-1].end)
            servers[-1].wait()
        for server, mode in zip(servers, ("unverified", "off"), strict=True):
            url = server.url.replace("127.0.0.1", "127.1")  # not recognized as loopback
            result = run("mysql", url)
            assert result.exit_code == 4, result.output
            assert f"?tls={mode}" in result.stderr
            assert run("mysql", f"{url}?tls={mode}").exit_code == 0
        assert run("mysql", f"{servers[0].url}?cafile={cert}").exit_code == 0

        server.ask("CREATE DATABASE shop")
        server.ask(f"GRANT ALL ON shop.* TO clerk IDENTIFIED BY '{test_mariadb.PASSWORD}'")
        url = f"mysql://clerk@127.0.0.1:{server.port}/shop"
        assert_stopped(run("mysql", url), "could not be examined")
        server.ask("GRANT SLAVE MONITOR ON *.* TO clerk")
        assert run("mysql", url).exit_code == 0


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
        subprocess.run((*limit[:3], "ACL", "SETUSER", "default", "-info"), check=True)
        assert_stopped(run("redis", url), "Allow the user to run INFO")
    finally:
        server.process.kill()
        server.process.wait()


@pytest.mark.skipif(ETCD is None, reason=MISSING)
def test_almost_full_etcd_requires_consent(run, tmp_path):
    with etcd(tmp_path / "data", "--quota-backend-bytes=4000000") as address:
        assert_stopped(run("etcd", f"http://{address}"), "quota")
        assert run("etcd", f"http://{address}", *ALLOW).exit_code == 0


@pytest.mark.skipif(ETCD is None, reason=MISSING)
def test_etcd_that_is_compacted_or_has_no_metrics_requires_consent(run, tmp_path, monkeypatch):
    with etcd(tmp_path / "data") as address:
        url = f"http://{address}"
        compaction = Request(f"{url}/v3/kv/compaction", b'{"revision": 1, "physical": true}')
        build_opener(ProxyHandler({})).open(compaction).close()
        assert_stopped(run("etcd", url), "has been compacted")
        monkeypatch.setattr("splitbrain.systems.etcd.existing.metrics_of", lambda *_: {})
        assert_stopped(run("etcd", url), "/metrics")


@pytest.mark.deep
@pytest.mark.skipif(ETCD is None, reason=MISSING)
def test_a_long_test_stops_before_it_fills_etcd(run, tmp_path):
    with etcd(tmp_path / "data", f"--quota-backend-bytes={HEADROOM_BYTES + 60_000}") as address:
        result = run("etcd", f"http://{address}", "--time-limit", 100, "--rate", 200)
    assert_stopped(result, "the test was stopped")


@pytest.mark.deep
def test_a_long_test_stops_before_it_fills_redis(run, tmp_path, wait_for):
    server = test_redis.Server("redis-server", tmp_path, tmp_path)
    url = f"redis://{server.address}"

    def ask(*command):
        return subprocess.run(("redis-cli", "-u", url, *command), capture_output=True).stdout

    def fill():
        wait_for(lambda: int(ask("DBSIZE")), "the test's keys")
        ask("CONFIG", "SET", "maxmemory", "8mb")

    try:
        wait_for(lambda: b"PONG" in ask("PING"), "Redis")
        with ThreadPoolExecutor() as threads:
            threads.submit(fill)
            assert_stopped(run("redis", url, "--time-limit", 100), "the test was stopped")
        assert int(ask("DBSIZE")) == 0
    finally:
        server.process.kill()
        server.process.wait()


@pytest.mark.parametrize(("wire_version", "is_allowed"), [(13, False), (13, True), (17, False)])
def test_sharding_is_enabled_only_if_needed_and_allowed(wire_version, is_allowed):
    cluster = pytest.importorskip("splitbrain.systems.mongodb.cluster")
    hello = {"msg": "isdbgrid", "maxWireVersion": wire_version}
    admin = MagicMock(run=AsyncMock(return_value=hello))
    create = admin.client().get_default_database().command = AsyncMock()
    is_refused = wire_version < 17 and not is_allowed
    refusal = pytest.raises(HostError, match="allow-side-effects")
    with refusal if is_refused else contextlib.nullcontext():
        asyncio.run(cluster.create_collection(admin, "", "t", may_enable_sharding=is_allowed))
    assert create.called != is_refused
    assert ("enableSharding" in str(admin.run.mock_calls)) == is_allowed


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
