"""``--system mysql``, with a MariaDB server that the run starts and with an existing one."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.testbed import Links
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import Definite, Undetermined
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.common.sql_connection import Connection
from splitbrain.systems.mysql.endpoints import MysqlServer
from splitbrain.systems.mysql.launch import JOIN, USER, command
from splitbrain.systems.mysql.replication import GALERA_PORTS as PORTS
from splitbrain.systems.mysql.replication import galera_settings as settings_of
from splitbrain.systems.sql.database import SqlDatabase
from splitbrain.systems.sql.dbapi import DbApiConnection
from splitbrain.systems.sql.session import KvSession, TxnSession
from splitbrain.systems.sql.table import Table

INSTALL_HINT = "pip install 'pymysql[rsa]'"
pymysql = pytest.importorskip("pymysql", reason=INSTALL_HINT)
session = pytest.importorskip("splitbrain.systems.mysql.session", reason=INSTALL_HINT)
IS_MISSING, SERVER_HINT = find_program("mariadbd") is None, "apt install mariadb-server"
pytestmark = pytest.mark.skipif(IS_MISSING, reason=SERVER_HINT)

PASSWORD = "of-this-test-alone"


def free_port() -> int:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port: int = free.getsockname()[1]
        return port


class Running:
    """A MariaDB server that a test has started."""

    def __init__(self, directory: Path, *options: str, first: str = "") -> None:
        if IS_MISSING:  # other modules also use this class
            pytest.skip(SERVER_HINT)
        self.port = free_port()
        settings = [
            f"--port={self.port}", "--bind-address=127.0.0.1", "--innodb-lock-wait-timeout=1",
        ]  # fmt: skip
        self.log = directory / "server.log"
        argv = command(str(directory), PASSWORD, [*settings, *options], first=first)
        with self.log.open("w") as log:
            self.child = subprocess.Popen(argv, stdout=log, stderr=log)
        self.url = f"mysql://{USER}@127.0.0.1:{self.port}"

    def ask(self, statement: str) -> Any:
        with pymysql.connect(
            host="127.0.0.1", port=self.port, user=USER, password=PASSWORD, ssl_disabled=True
        ) as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.fetchall()

    def pause(self) -> None:
        self.child.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.child.pid, os.WSTOPPED)

    async def open(self, timeout_s: float = 5) -> Connection:
        server = MysqlServer(
            host="127.0.0.1", port=self.port, user=USER, password=PASSWORD, tls=False
        )
        connection: Connection = await session.Connection.open(server, timeout_s)
        return connection

    def wait(self, status: str = "uptime", value: str = "") -> None:
        """Wait until the server responds and the status variable has the given value."""
        for _ in range(900):
            with contextlib.suppress(pymysql.OperationalError):
                ((_, current),) = self.ask(f"SHOW GLOBAL STATUS LIKE '{status}'")
                if value in ("", current):
                    return
            assert self.child.poll() is None, self.log.read_text()[-4000:]
            time.sleep(0.1)
        raise AssertionError(f"{status} is not {value}")

    def end(self) -> None:
        self.child.terminate()
        assert self.child.wait(30) == 0


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    running = Running(tmp_path_factory.mktemp("mariadb"))
    try:
        running.wait()
        yield running
    finally:
        running.end()


@pytest.fixture
def members(tmp_path: Path) -> Iterator[list[Running]]:
    """Two members of a Galera cluster."""
    # Each member gets its own address, because a free port could be taken before it is bound.
    network = f"127.{os.getpid() % 250 + 1}.{time.time_ns() % 250 + 1}"
    nodes: Any = [
        SimpleNamespace(
            name=f"n{number}",
            ports={
                name: f"{network}.{number}:{4567 + index}" for index, name in enumerate(PORTS)
            },
        )
        for number in (1, 2)
    ]
    running = []
    try:
        for node, other, first in ((*nodes, "--wsrep-new-cluster"), (*reversed(nodes), JOIN)):
            links = Links({}, {"galera": {other.name: other.ports["galera"]}})
            directory = tmp_path / node.name
            directory.mkdir()
            running.append(Running(directory, *settings_of(node, links, 0), first=first))
            running[-1].wait("wsrep_local_state_comment", "Synced")
        yield running
    finally:
        for member in running:
            member.child.kill()
            member.child.wait()


def result_of(tool: Any, workload: str, *args: object, **environment: Any) -> dict[str, Any]:
    completed = tool.call(
        "run", workload, "--system", "mariadb", "--seed", 1, "--rate", 0, "--json", *args,
        **environment,
    )  # fmt: skip
    result: dict[str, Any] = json.loads(completed.stdout)
    return result


@pytest.mark.processes
def test_managed_server_is_valid_under_kill_and_pause(tool: Any) -> None:
    # Make the parent of the server's data directory accessible only to root.
    tool.directory.chmod(0o700)
    result = result_of(
        tool, "cas-register", "--nodes", 1, "--nemesis", "kill,pause", "--nemesis-interval", 0.7,
        "--option", "min-response-fraction=0",
        "--time-limit", 3, "--option", "log-bin=on",
    )  # fmt: skip
    assert result["verdict"] == "valid", result["summary"]
    assert result["checkers"]["linearizable"]["verdict"] == "valid"
    assert re.fullmatch(r"MariaDB \d+\.\d+\.\d+", result["server"])
    assert tool.labelled() == []


REPEATABLE = ("--time-limit", 2, "--option", "isolation=repeatable-read")


@pytest.mark.processes
@pytest.mark.deep
def test_repeatable_read_is_valid_with_snapshot_isolation_enabled(tool: Any) -> None:
    result = result_of(
        tool, "mini", "--nodes", 1, *REPEATABLE, "--option", "innodb-snapshot-isolation=on"
    )
    assert result["verdict"] == "valid", result["summary"]
    assert result["checkers"]["isolation"]["stats"]["level"] == "strong-snapshot-isolation"


@pytest.mark.processes
@pytest.mark.deep
def test_lagging_replicas_are_stale_but_serializable(tool: Any) -> None:
    delay = {
        "time_ns": 0,
        "f": "start-delay",
        "targets": ["n2"],
        "parameters": {"delay_ms": 200},
    }
    (tool.directory / "lag.jsonl").write_text(json.dumps(delay))
    result = result_of(
        tool, "append", "--nodes", 2, "--time-limit", 4, "--option", "read-from=eventual",
        "--faults", "lag.jsonl",
        "--option", "innodb-snapshot-isolation=on", "--level", "strong-serializable",
    )  # fmt: skip
    isolation = result["checkers"]["isolation"]
    assert isolation["verdict"] == "invalid", result["summary"]
    assert "serializable" not in isolation["stats"]["ruled_out"]


@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.timeout(600)
def test_galera_reads_are_stale_without_wsrep_sync_wait(tool: Any) -> None:
    galera = "--nodes", 3, "--option", "replication=galera", "--option", "ready-seconds=200"
    # The race is rare at the default rate, and a single stale read can look like a lost write.
    result = result_of(
        tool, "register", *galera, "--time-limit", 10, "--rate", 0, timeout_s=250
    )
    assert result["verdict"] == "invalid", result["summary"]
    assert "stale-read" in [
        each["kind"] for each in result["checkers"]["linearizable"]["anomalies"]
    ]
    result = result_of(
        tool, "register", *galera, "--nemesis", "kill", "--time-limit", 20, "--rate", 50,
        "--option", "wsrep-sync-wait=1", "--option", "innodb-snapshot-isolation=on",
        timeout_s=250,
    )  # fmt: skip
    assert result["verdict"] == "valid", result["summary"]


@pytest.mark.processes
@pytest.mark.parametrize("database", ["", pytest.param("/theirs", marks=pytest.mark.deep)])
def test_default_settings_lose_updates_and_an_existing_server_is_left_unchanged(
    server: Running, database: str, tool: Any
) -> None:
    def tables() -> Any:
        return server.ask(
            "SELECT table_schema, table_name, create_time FROM information_schema.tables "
            "WHERE table_schema <> 'information_schema'"
        )

    server.ask("CREATE DATABASE IF NOT EXISTS theirs")
    old_tables = tables()
    result = result_of(
        tool, "mini", "--endpoints", server.url + database, *REPEATABLE, MYSQL_PWD=PASSWORD
    )
    assert result["verdict"] == "invalid", result["summary"]
    assert "lost update" in result["summary"]
    report = (tool.run_directory() / "report.html").read_text()
    assert "without innodb_snapshot_isolation, a transaction can update" in report
    assert tables() == old_tables
    files = [path for path in tool.store.rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if PASSWORD.encode() in path.read_bytes()]


@pytest.mark.processes
def test_server_errors_are_classified_as_definite_or_undetermined(server: Running) -> None:
    async def main() -> None:
        first, second, third = [await server.open(2) for _ in range(3)]
        table = Table(session.DIALECT, "errors")
        for statement in table.make:
            await first.ask(statement)
        kv = KvSession(first, table)
        await kv.put("a ", 1)
        assert await kv.get("a") is None, "trailing spaces are significant"
        assert await outcome_of(kv.cas("a ", None, 2)) == "Definite cas-mismatch"
        assert await outcome_of(kv.cas("a ", 1, 1)) == "done", (
            "a row that is set to its current value still matches"
        )
        assert await outcome_of(first.ask(table.add, "a ", "2")) == "Definite already-exists"
        assert await outcome_of(first.ask("SELECT nonsense")) == "Definite refused"
        await kv.put("b", 1)

        for connection in (first, second):
            await connection.ask("START TRANSACTION")
        await first.ask(table.lock, "a ")
        await second.ask(table.lock, "b")
        assert await outcome_of(first.ask(table.lock, "b")) == "Definite lock-timeout"
        crossed = await asyncio.gather(
            outcome_of(first.ask(table.lock, "b")), outcome_of(second.ask(table.lock, "a "))
        )
        assert sorted(crossed) == ["Definite deadlock", "done"]
        await first.ask("ROLLBACK")
        await second.ask("ROLLBACK")

        await second.ask("SET SESSION innodb_snapshot_isolation = ON")
        await second.ask("START TRANSACTION")
        await second.ask(table.get, "b")
        await kv.put("b", 2)
        assert await outcome_of(second.ask(table.put, "b", "3")) == "Definite write-conflict"

        ((number,),) = (await second.ask("SELECT CONNECTION_ID()")).rows
        sleeping = asyncio.ensure_future(outcome_of(second.ask("SELECT SLEEP(5)")))
        await asyncio.sleep(0.2)
        await first.ask(f"KILL {number}")
        assert (await sleeping).startswith("Undetermined ")

        server.pause()
        try:
            assert await outcome_of(kv.put("b", 4)) == "Undetermined connection-lost"
            assert first.closed
            assert await outcome_of(kv.put("b", 5)) == "Definite no-connection"
            assert await outcome_of(server.open(0.5)) == "Definite no-connection"
        finally:
            server.child.send_signal(signal.SIGCONT)
        await third.ask(table.drop)
        for connection in (first, second, third):
            await connection.close()

    asyncio.run(main())


async def outcome_of(operation: Awaitable[Any]) -> str:
    try:
        await operation
    except (Definite, Undetermined) as error:
        return f"{type(error).__name__} {error.code}"
    return "done"


@pytest.mark.processes
@pytest.mark.deep
def test_galera_deadlock_is_definite_only_while_membership_is_stable(
    members: list[Running],
) -> None:
    async def main() -> None:
        table = Table(session.DIALECT, "certified")
        first, second = [await members[0].open(20) for _ in range(2)]
        other = await members[1].open(20)
        for statement in table.make:
            await first.ask(statement)
        await other.ask("SET SESSION wsrep_sync_wait = 1")
        for key in "ab":
            await KvSession(first, table).put(key, 0)

        await other.ask("START TRANSACTION")
        await other.ask(table.put, "a", "1")
        await KvSession(first, table).put("a", 2)
        assert await outcome_of(other.commit()) == "Definite deadlock"
        assert await KvSession(other, table).get("a") == 2
        await other.close()

        members[1].end()
        members[0].wait("wsrep_cluster_size", "1")
        for connection, key in ((first, "a"), (second, "b")):
            await connection.ask("START TRANSACTION")
            await connection.ask(table.lock, key)
        crossed = await asyncio.gather(
            outcome_of(first.ask(table.lock, "b")), outcome_of(second.ask(table.lock, "a"))
        )
        assert sorted(crossed) == ["Undetermined members-changed", "done"]
        for connection in (first, second):
            await connection.close()

    asyncio.run(main())


class Own(SqlDatabase):
    """The same server, as a user would define it with only its driver."""

    name = "own"
    dialect = session.DIALECT

    def connect(self, address: str, timeout_s: float) -> Any:
        return pymysql.connect(
            host="127.0.0.1", port=int(address), user=USER, password=PASSWORD, autocommit=True,
            ssl_disabled=True,
        )  # fmt: skip

    def classify_error(self, error: Exception) -> str:
        return "deadlock" if error.args[0] == 1213 else super().classify_error(error)


@pytest.mark.processes
@pytest.mark.parametrize("own", [False, True])
def test_deadlocked_transaction_writes_nothing_afterwards(server: Running, own: bool) -> None:
    def connect() -> Awaitable[Connection]:
        return DbApiConnection.open(Own(), str(server.port), 5) if own else server.open()

    async def main() -> None:
        table = Table(session.DIALECT, f"deadlock_{own}")
        first = await connect()
        for statement in table.make:
            await first.ask(statement)
        kv = KvSession(first, table)
        for key in "ab":
            await kv.put(key, 0)
        barrier = asyncio.Barrier(2)

        async def write(first_key: str, second_key: str) -> str:
            async def body(txn: Any) -> None:
                await txn.put(first_key, first_key)
                await barrier.wait()
                for key in (second_key, f"after {second_key}"):
                    with contextlib.suppress(Definite):
                        await txn.put(key, first_key)

            transactions = TxnSession(connect, table, "repeatable-read")
            try:
                await transactions.transact(body, TxnOptions(), Footprint())
            except Definite:
                return "fail"
            finally:
                await transactions.close()
            return first_key

        outcomes = await asyncio.gather(write("a", "b"), write("b", "a"))
        (winner,) = set(outcomes) - {"fail"}
        loser = "b" if winner == "a" else "a"
        assert "fail" in outcomes
        assert [await kv.get(key) for key in "ab"] == [winner, winner]
        assert await kv.get(f"after {loser}") == winner
        assert await kv.get(f"after {winner}") is None
        await first.ask(table.drop)
        await first.close()

    asyncio.run(main())


@pytest.mark.processes
def test_session_lowers_a_lock_timeout_that_exceeds_half_of_its_own(server: Running) -> None:
    async def lock_timeout(timeout_s: float) -> int:
        connection = await server.open(timeout_s)
        ((seconds,),) = (await connection.ask("SELECT @@innodb_lock_wait_timeout")).rows
        await connection.close()
        return int(seconds)

    assert asyncio.run(lock_timeout(10)) == 1
    server.ask("SET GLOBAL innodb_lock_wait_timeout = 50")
    try:
        assert asyncio.run(lock_timeout(10)) == 5
    finally:
        server.ask("SET GLOBAL innodb_lock_wait_timeout = 1")


def run(*args: str) -> tuple[str, ...]:
    return ("run", "register", "--system", "mysql", "--time-limit", "3", *args)


@pytest.mark.processes
def test_rejected_login_is_reported_in_one_line(
    server: Running, invoke: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MYSQL_PWD", "wrong")
    result = invoke(*run("--endpoints", server.url))
    assert result.exit_code == 4
    line = result.stderr.splitlines()[0]
    assert "Access denied for user" in line
    assert "set the password in MYSQL_PWD" in line
    assert "wrong" not in line


def test_unreachable_server_error_names_its_address(invoke: Any) -> None:
    result = invoke(*run("--endpoints", "mysql://u@127.0.0.1:1/db"))
    assert result.exit_code == 4
    line = result.stderr.splitlines()[0]
    assert "cannot log in to 127.0.0.1:1: " in line
    assert "check that the server is running" in line


@pytest.mark.processes
def test_database_initialization_failure_shows_its_log(
    invoke: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        broken = Path(directory) / "mariadb-install-db"
        broken.write_text("#!/bin/sh\necho no room for tables\nexit 1\n")
        for path in (broken, broken.parent):
            path.chmod(0o755)  # the script does not run as root
        monkeypatch.setenv("PATH", directory, prepend=os.pathsep)
        result = invoke(*run("--nodes", "1"))
    assert result.exit_code == 4
    assert "no room for tables" in result.stderr


def test_unsupported_setting_error_names_the_server_version(
    invoke: Any, one_line: Callable[[Any], str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = "#!/bin/sh\necho 'mariadbd  Ver 10.5.29-MariaDB'\n[ $# = 1 ]\n"
    (tmp_path / "mariadbd").write_text(old)
    (tmp_path / "mariadbd").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    result = invoke(*run("--nodes", "1", "--option", "innodb-snapshot-isolation=on"))
    assert result.exit_code == 4
    assert "this machine has mariadbd Ver 10.5.29-MariaDB" in one_line(result)


def test_missing_driver_error_names_its_package(
    invoke: Any, one_line: Callable[[Any], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pymysql", None)
    result = invoke(*run("--nodes", "1"))
    assert result.exit_code == 4
    assert " 'pymysql[rsa]" in one_line(result)


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (("--endpoints", "mysql://u:hush@127.0.0.1/db"), 2, "contains a password"),
        (("--endpoints", "mysql://h/db?password=hush"), 2, "contains a password"),
        (("--endpoints", "mysql://h/db?ssl-mode=REQUIRED"), 2, "expected tls=on, tls=off"),
        (("--endpoints", "mysql://h/db?cafile=/none.pem"), 2, "/none.pem: No such file"),
        (("--endpoints", "mysql://h/a,mysql://h2/b"), 2, "name different databases"),
        (("--endpoints", "postgresql://h/db"), 2, "mysql://USER@HOST:3306"),
        (("--endpoints", "mysql://u@h/db", "--nemesis", "kill"), 4, "does not control servers"),
        (("--nodes", "1", "--on", "sim"), 4, "Use --on local"),
        (
            ("--nodes", "1", "--option", "isolation=snapshot"),
            2,
            "mysql supports serializable, ",
        ),
        (
            ("--option", "replication=synchronous"),
            2,
            "mysql supports only the values asynchronous, ",
        ),
        (("--option", "read-from=follower"), 2, "mysql supports 'leader'"),
        (
            ("--option", "replication=galera", "--nemesis", "partition", "--on", "local"),
            4,
            "Use --on netns",
        ),
    ],
)
def test_invalid_settings_are_reported_in_one_line(
    args: tuple[str, ...], code: int, message: str, invoke: Any, one_line: Callable[[Any], str]
) -> None:
    result = invoke(*run(*args))
    assert result.exit_code == code
    line = one_line(result)
    assert message in line
    assert "hush" not in line
