"""``--system postgres``, with a server that the run starts and with an existing one."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import Definite, Undetermined, Unsupported
from splitbrain.results.runs import read_run
from splitbrain.runner.catalog import builtin, parts_of
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.systems.common.timeouts import ReusableTimeout
from splitbrain.systems.postgres import launch
from splitbrain.systems.postgres.system import find_binaries
from splitbrain.systems.sql.session import KvSession, TxnSession
from splitbrain.systems.sql.table import Table

psycopg = pytest.importorskip("psycopg", reason="pip install 'psycopg[binary]'")

PASSWORD = "of-this-test-alone"


@pytest.fixture(autouse=True, scope="module")
def skip_without_server() -> None:
    require_server()


def require_server() -> None:
    try:
        find_binaries()
    except Unsupported as error:
        pytest.skip(str(error))


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a password-protected server that runs for the duration of the module."""
    require_server()
    with socket.socket() as free_socket:
        free_socket.bind(("127.0.0.1", 0))
        port = free_socket.getsockname()[1]
    directory = tmp_path_factory.mktemp("postgres")
    child = subprocess.Popen(
        [sys.executable, launch.__file__, str(directory), f"127.0.0.1:{port}"],
        env={**os.environ, launch.PASSWORD: PASSWORD},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    url = f"postgresql://{launch.USER}@127.0.0.1:{port}/postgres"
    try:
        for _ in range(300):
            with contextlib.suppress(psycopg.OperationalError):
                psycopg.connect(url, password=PASSWORD).close()
                break
            assert child.poll() is None
            time.sleep(0.1)
        yield url
    finally:
        child.terminate()
        assert child.wait(20) == 0


@contextlib.contextmanager
def without_standbys(server: str) -> Iterator[None]:
    """Make every commit wait for a missing standby, as on a deposed primary."""
    names = "ALTER SYSTEM SET synchronous_standby_names = "
    with psycopg.connect(server, password=PASSWORD, autocommit=True) as connection:
        try:
            for value in ("nobody", ""):
                connection.execute(f"{names}'{value}'")
                connection.execute("SELECT pg_reload_conf()")
                while connection.execute("SHOW synchronous_standby_names").fetchone() != (
                    value,
                ):
                    time.sleep(0.01)
                if value:
                    yield
        finally:
            connection.execute(f"{names}''")
            connection.execute("SELECT pg_reload_conf()")


async def outcome_of(operation: Awaitable[Any]) -> str:
    try:
        await operation
    except (Definite, Undetermined) as error:
        return f"{type(error).__name__} {error.code}"
    return "ok"


@pytest.mark.processes
def test_deposed_primary_returns_no_result_based_on_its_own_data(
    server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.systems.postgres.session import DIALECT, Connection

    monkeypatch.setenv("PGPASSWORD", PASSWORD)

    async def main() -> None:
        timeout_s = 20.0

        async def connect() -> Connection:
            connection = await Connection.open(server, 20, confirms=True)
            monkeypatch.setattr(connection, "_timeout", ReusableTimeout(timeout_s))
            return connection

        table = Table(DIALECT, "deposed")
        first = await connect()
        for statement in table.make:
            await first.ask(statement)
        await KvSession(first, table).put("held", "by me")

        async def outcome(method: str, *values: Any) -> str:
            session = KvSession(await connect(), table)
            try:
                return await outcome_of(getattr(session, method)(*values))
            finally:
                await session.close()

        async def refused(txn: Any) -> None:
            raise Definite("lock-held", f"by {await txn.get('held')}")

        async def inserted(txn: Any) -> None:
            await txn.insert("held", "by another")

        async def outcome_in_txn(body: Any) -> str:
            session = await TxnSession(connect, table, "serializable").open()
            try:
                return await outcome_of(session.transact(body, TxnOptions(), Footprint()))
            finally:
                await session.close()

        assert await outcome("delete", "absent") == "ok"
        assert await outcome_in_txn(refused) == "Definite lock-held"
        assert await outcome_in_txn(inserted) == "Definite already-exists"
        timeout_s = 0.5  # only for the statements that must time out
        with without_standbys(server):
            for operation in (
                ("delete", "absent"), ("get", "held"), ("cas", "held", None, 1),
                ("cas", "absent", 1, None), ("cas", "absent", 1, 2), ("put", "held", 1),
            ):  # fmt: skip
                assert await outcome(*operation) == "Undetermined timeout", operation
            assert await outcome_in_txn(refused) == "Definite timeout"
            assert await outcome_in_txn(inserted) == "Definite timeout"
        await first.ask(table.drop)
        await first.close()

    asyncio.run(main())


@pytest.mark.processes
def test_sql_ascii_database_returns_text(server: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from splitbrain.systems.postgres.session import DIALECT, Connection

    monkeypatch.setenv("PGPASSWORD", PASSWORD)

    async def scan(txn: Any) -> Any:
        await txn.put("ключ", "é")
        return await txn.scan("", "")

    async def main() -> None:
        first = await Connection.open(server, 20)
        await first.ask(
            "CREATE DATABASE plain ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0"
        )
        url = server.replace("/postgres", "/plain")
        session = TxnSession(
            lambda: Connection.open(url, 20), Table(DIALECT, "plain"), "serializable"
        )
        plain_connection = await Connection.open(url, 20)
        for statement in Table(DIALECT, "plain").make:
            await plain_connection.ask(statement)
        assert await session.transact(scan, TxnOptions(), Footprint()) == [("ключ", "é")]
        for connection in (session, plain_connection):
            await connection.close()
        await first.ask("DROP DATABASE plain")
        await first.close()

    asyncio.run(main())


@pytest.mark.processes
def test_commit_is_undetermined_if_its_wait_for_standbys_is_canceled(
    server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.systems.postgres.session import DIALECT, Connection

    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    cancel = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"

    async def main() -> None:
        table = Table(DIALECT, "cancelled")
        first = await Connection.open(server, 20)
        for statement in table.make:
            await first.ask(statement)

        async def put(txn: Any) -> None:
            await txn.put("b", 1)

        writer = KvSession(await Connection.open(server, 20), table)
        session = TxnSession(lambda: Connection.open(server, 20), table, "read-committed")
        with without_standbys(server):
            for operation in (
                lambda: writer.put("a", 1),
                lambda: session.transact(put, TxnOptions(), Footprint()),
            ):
                outcome = "ok"
                deadline_s = time.monotonic() + 20
                # Backends get the new setting from the checkpointer some time after a reload.
                while outcome == "ok" and time.monotonic() < deadline_s:
                    waiting = asyncio.ensure_future(outcome_of(operation()))
                    while not waiting.done():
                        await first.ask(cancel)
                        await asyncio.sleep(0.01)
                    outcome = await waiting
                assert outcome == "Undetermined warning"
        await writer.close()
        await session.close()
        await first.ask(table.drop)
        await first.close()

    asyncio.run(main())


@pytest.mark.processes
def test_connection_handles_large_and_concurrent_statements(
    server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.systems.postgres.session import Connection

    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    large = "é" * 8_000_000  # more than the socket's buffers hold

    async def main() -> None:
        connection = await Connection.open(server, 60)
        answers = await asyncio.gather(
            connection.ask("SELECT %s::text", large),
            connection.ask("SELECT %s %% 4, %s::text, NULL, true", 2**40 + 3, "%s"),
            connection.ask("SELECT 1 WHERE false"),
        )
        assert answers == [([(large,)], 1), ([(3, "%s", None, True)], 1), ([], 0)]
        await connection.ask("BEGIN")
        assert await outcome_of(connection.ask("SELECT 1 / 0")) == "Definite refused"
        assert await outcome_of(connection.commit()) == "Definite aborted"
        await connection.close()

    asyncio.run(main())


@pytest.mark.processes
def test_interrupted_statement_is_undetermined_and_closes_its_connection(
    server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.systems.postgres.session import Connection

    monkeypatch.setenv("PGPASSWORD", PASSWORD)

    async def main() -> None:
        # Each connection reuses the file descriptor of the one before it.
        for timeout_s, statement, code in (
            (20, "SELECT pg_terminate_backend(pg_backend_pid())", "interrupted"),
            (1, "SELECT pg_sleep(4)", "timeout"),
            (20, "COPY (SELECT 1) TO STDOUT", "connection-lost"),
        ):
            connection = await Connection.open(server, timeout_s)
            assert await outcome_of(connection.ask(statement)) == f"Undetermined {code}"
            assert connection.closed
            assert await outcome_of(connection.commit()) == "Undetermined connection-lost"

        connection = await Connection.open(server, 20)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(connection.ask("SELECT pg_sleep(4)"), 0.05)
        assert connection.closed

        idle, other = await Connection.open(server, 20), await Connection.open(server, 20)
        ((pid,),) = (await idle.ask("SELECT pg_backend_pid()")).rows
        await other.ask("SELECT pg_terminate_backend(%s)", pid)
        while (await other.ask("SELECT 1 FROM pg_stat_activity WHERE pid = %s", pid)).rows:
            pass
        assert (await outcome_of(idle.ask("SELECT 1"))).startswith("Undetermined")
        assert idle.closed
        await other.close()

    asyncio.run(main())


@pytest.mark.processes
def test_conflict_at_commit_has_no_effect_and_keeps_the_connection(
    server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.systems.postgres.session import DIALECT, Connection

    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    table, logins = Table(DIALECT, "skew"), []

    async def connect() -> Connection:
        logins.append(await Connection.open(server, 20))
        return logins[-1]

    async def main() -> None:
        other = await Connection.open(server, 20)
        for statement in table.make:
            await other.ask(statement)
        session = TxnSession(connect, table, "serializable")

        async def write_skew(txn: Any) -> None:
            await other.ask("BEGIN ISOLATION LEVEL SERIALIZABLE")
            await other.ask(table.get, "a")
            await txn.get("b")
            await other.ask(table.add, "b", "1")
            await txn.insert("a", 2)
            await other.commit()

        outcome = await outcome_of(session.transact(write_skew, TxnOptions(), Footprint()))
        assert outcome == "Definite write-conflict"
        rows = await session.transact(lambda txn: txn.scan("", ""), TxnOptions(), Footprint())
        assert (rows, len(logins)) == ([("b", 1)], 1)
        await session.close()
        await other.ask(table.drop)
        await other.close()

    asyncio.run(main())


@pytest.mark.processes
def test_lock_timeout_ends_deadlocks_on_an_existing_server_unless_the_user_has_set_one(
    server: str, tool: Any
) -> None:
    with psycopg.connect(server, password=PASSWORD, autocommit=True) as connection:
        connection.execute(f"CREATE USER ordinary PASSWORD '{PASSWORD}'")
        connection.execute("GRANT CREATE ON DATABASE postgres TO ordinary")
    url = server.replace(f"//{launch.USER}@", "//ordinary@")

    def errors(endpoint: str) -> set[str]:
        completed = tool.call(
            "run", "append", "--system", "postgres", "--endpoints", endpoint, "--rate", 0,
            "--time-limit", 1, "--option", "isolation=read-committed", "--option", "keys=3",
            "--option", "op-timeout=30", "--option", "read-share=0.1", "--concurrency", 4, "--json",
            PGPASSWORD=PASSWORD,
        )  # fmt: skip
        result = json.loads(completed.stdout)
        assert result["verdict"] == "valid", result["summary"]
        lines = max(tool.store.glob("append/2*/history.jsonl")).read_text().splitlines()
        ops = [op for op in map(json.loads, lines) if op["f"] == "txn" and op.get("error")]
        assert {op["type"] for op in ops} == {"fail"}
        return {op["error"].partition(":")[0] for op in ops}

    assert "lock-timeout" in errors(url)
    assert errors(f"{url}?options=-clock_timeout%3D1min") == {"deadlock"}


def run(*args: str) -> tuple[str, ...]:
    return ("run", "register", "--system", "postgres", "--time-limit", "3", *args)


@pytest.mark.processes
def test_managed_server_is_valid_under_kill_and_pause(tool: Any) -> None:
    # Make the parent of the server's data directory accessible only to root.
    tool.directory.chmod(0o700)
    completed = tool.call(
        "run", "cas-register", "--system", "postgres", "--nodes", 1, "--nemesis", "kill,pause",
        "--nemesis-interval", 0.7, "--time-limit", 4, "--seed", 1, "--json",
        "--option", "min-response-fraction=0",
        PGHOSTADDR="192.0.2.1", PGSSLMODE="require",  # settings for the user's other servers
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert (completed.returncode, result["verdict"]) == (0, "valid"), result["summary"]
    assert result["checkers"]["linearizable"]["verdict"] == "valid"
    assert tool.labelled() == []


@pytest.mark.processes
def test_lost_commits_are_invalid_although_serializable_allows_them(tool: Any) -> None:
    for seed in (2, 3, 4):  # on a busy machine, all data may be on disk before a kill
        completed = tool.call(
            "run", "append", "--system", "postgres", "--nodes", 1, "--nemesis", "kill",
            "--seed", seed, "--nemesis-interval", 1, "--time-limit", 4, "--rate", 300, "--json",
            "--level", "serializable", "--option", "synchronous-commit=off",
            "--option", "catch-up-seconds=1",
        )  # fmt: skip
        result = json.loads(completed.stdout)
        if result["verdict"] == "invalid":
            break
    assert result["checkers"]["durability"]["verdict"] == "invalid", result["summary"]
    assert result["server"].startswith("PostgreSQL ")


@pytest.mark.processes
@pytest.mark.deep
def test_asynchronous_commits_are_lost_after_a_kill(tool: Any) -> None:
    for seed in (2, 3, 4):  # on a busy machine, all data may be on disk before a kill
        completed = tool.call(
            "run", "register", "--system", "postgres", "--nodes", 1, "--nemesis", "kill",
            "--seed", seed, "--nemesis-interval", 1, "--time-limit", 5, "--rate", 0, "--json",
            "--option", "synchronous-commit=off",
        )  # fmt: skip
        result = json.loads(completed.stdout)
        if result["verdict"] == "invalid":
            break
    assert (completed.returncode, result["verdict"]) == (1, "invalid"), result["summary"]
    assert result["summary"].startswith(("INVALID: lost write", "INVALID: stale read"))
    report = (tool.run_directory() / "report.html").read_text()
    assert (
        "with synchronous_commit=off, a commit is acknowledged before it is on disk" in report
    )


@pytest.mark.processes
def test_transactions_are_checked_against_the_guaranteed_level(tool: Any) -> None:
    snapshot = isolation_of_run(tool, "--option", "isolation=repeatable-read")
    assert (snapshot["verdict"], snapshot["stats"]["level"]) == (
        "valid",
        "strong-snapshot-isolation",
    )
    assert {kind[:7] for kind in snapshot["stats"]["kinds"]} == {"G2-item"}
    run = read_run(tool.run_directory())
    spec = msgspec.structs.replace(run.spec, level="serializable")
    strict_result = evaluate_run(parts_of(spec, builtin()), run.history)
    assert strict_result.verdict == "invalid"
    assert strict_result.evidence[0].kind == "G2-item"


@pytest.mark.processes
@pytest.mark.deep
def test_transactions_are_serializable_under_kills(tool: Any) -> None:
    strict = isolation_of_run(tool, "--nemesis", "kill", "--nemesis-interval", 1.5)
    assert (strict["verdict"], strict["stats"]["level"]) == ("valid", "strong-serializable")
    assert "kinds" not in strict["stats"]


def isolation_of_run(tool: Any, *args: Any) -> Any:
    """Run a test with these arguments, and return the result of its isolation checker."""
    completed = tool.call(
        "run", "append", "--system", "postgres", "--nodes", 1, "--seed", 1, "--rate", 0,
        "--concurrency", 20, "--json", "--time-limit", 3, *args,
    )  # fmt: skip
    return json.loads(completed.stdout)["checkers"]["isolation"]


@pytest.mark.processes
def test_existing_server_is_left_unchanged(server: str, tool: Any) -> None:
    def schemas() -> list[Any]:
        with psycopg.connect(server, password=PASSWORD) as connection:
            return connection.execute("SELECT nspname, oid FROM pg_namespace").fetchall()

    old_schemas = schemas()
    # The driver tries several hosts, as for a cluster with failover.
    endpoints = server.replace("@", "@127.0.0.1:1,") + f",{server}"
    completed = tool.call(*run("--endpoints", endpoints, "--json"), PGPASSWORD=PASSWORD)
    result = json.loads(completed.stdout)
    assert (completed.returncode, result["verdict"]) == (0, "valid"), result["summary"]
    assert len(read_run(tool.run_directory()).spec.nodes) == 2
    assert result["ops"] > 100
    assert schemas() == old_schemas
    files = [path for path in tool.store.rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if PASSWORD.encode() in path.read_bytes()]


@pytest.mark.processes
def test_rejected_login_is_reported_in_one_line(
    server: str, invoke: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PGPASSWORD", "wrong")
    result = invoke(*run("--endpoints", server))
    assert result.exit_code == 4
    line = result.stderr.splitlines()[0]
    assert "password authentication failed" in line
    assert "set the password in PGPASSWORD" in line
    assert "wrong" not in line


@pytest.mark.processes
def test_unreachable_server_error_names_its_address(invoke: Any) -> None:
    result = invoke(*run("--endpoints", "postgresql://u@127.0.0.1:1/db"))
    assert result.exit_code == 4
    line = result.stderr.splitlines()[0]
    assert "cannot log in to 127.0.0.1:1/db: " in line
    assert "check that the server is running" in line


def test_missing_driver_error_names_its_extra(
    invoke: Any, one_line: Callable[[Any], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "psycopg", None)
    result = invoke(*run("--nodes", "1"))
    assert result.exit_code == 4
    assert " 'psycopg[binary]" in one_line(result)


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (("--endpoints", "postgresql://u:hush@127.0.0.1/db"), 2, "contains a password"),
        (("--endpoints", "postgresql://u:hu/sh@127.0.0.1/db"), 2, "contains a password"),
        (("--endpoints", "postgresql://u:hush@a:1,b:2/db"), 2, "contains a password"),
        (("--endpoints", "postgresql://h/db?pass%77ord=hush"), 2, "contains a password"),
        (("--endpoints", "host=h password=hush"), 2, "contains a password"),
        (("--endpoints", "host=h"), 2, "postgresql://USER@HOST:PORT/DATABASE"),
        (
            ("--endpoints", "postgresql://u@h/db", "--nemesis", "kill"),
            4,
            "does not control servers",
        ),
        (
            ("--option", "read-from=follower"),
            2,
            "PostgreSQL supports only the values leader and eventual",
        ),
        (("--nodes", "1", "--on", "sim"), 4, "Use --on local"),
        (
            ("--nodes", "1", "--option", "isolation=snapshot"),
            2,
            "postgres supports serializable, ",
        ),
        (("--nodes", "1", "--level", "serializable"), 2, "the register workload has none"),
    ],
)
def test_invalid_settings_are_reported_in_one_line(
    args: tuple[str, ...],
    code: int,
    message: str,
    invoke: Any,
    one_line: Callable[[Any], str],
    tmp_path: Path,
) -> None:
    result = invoke(*run(*args))
    assert result.exit_code == code
    line = one_line(result)
    assert message in line
    assert "hush" not in line
    assert not [path for path in tmp_path.rglob("*.json") if b"hush" in path.read_bytes()]
