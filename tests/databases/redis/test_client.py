"""Tests of the Redis client against real servers: error classification and transactions."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from splitbrain import Endpoint, split_address
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import Definite, Undecodable, Undetermined
from splitbrain.systems.redis import RedisSystem, node

pytest.importorskip("redis", reason="pip install redis")

from splitbrain.systems.redis.connection import ReconnectingConnection, connected, settings_of
from splitbrain.systems.redis.pods import PrimarySearch
from splitbrain.systems.redis.session import KvSession, TxnSession

pytestmark = pytest.mark.processes

PASSWORD = "of-the-test"


def transact(session: TxnSession, body: Any) -> Any:
    return session.transact(body, TxnOptions(), Footprint())


def free_address() -> str:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{sock.getsockname()[1]}"


class Server:
    def __init__(self, program: str, data: Any, config: Any) -> None:
        self.program = program
        self.address = free_address()
        addresses = {"n1": node.NodeAddresses(server=self.address)}
        for name, text in node.files(
            "n1", addresses, {}, password=PASSWORD, failover_s=1
        ).items():
            (config / name).write_bytes(text)
        argv = node.argv(program, str(data), str(config))
        self.process = subprocess.Popen(argv, stdout=subprocess.DEVNULL)
        self.connections: list[ReconnectingConnection] = []

    def connect(
        self, timeout_s: float = 5.0, password: str = PASSWORD, username: str = ""
    ) -> ReconnectingConnection:
        connect = partial(connected, self.address, password=password, username=username)
        self.connections.append(ReconnectingConnection(connect, timeout_s))
        return self.connections[-1]

    def run(self, scenario: Any) -> None:
        async def main() -> None:
            try:
                await scenario(self)
            finally:
                while self.connections:
                    await self.connections.pop().close()

        asyncio.run(main())


@pytest.fixture(scope="module", params=["redis-server", "valkey-server"])
def server(request: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    if shutil.which(request.param) is None:
        pytest.skip(f"{request.param} is not installed")
    redis_server = Server(
        request.param, *(tmp_path_factory.mktemp(name) for name in ("data", "config"))
    )
    try:
        redis_server.run(await_server)
        yield redis_server
    finally:
        redis_server.process.kill()
        redis_server.process.wait()


async def await_server(server: Server) -> None:
    for _ in range(100):
        try:
            await server.connect().ask("FLUSHALL")
        except Definite:
            continue  # raised after a short pause
        return
    pytest.fail("the server did not start")


async def error_code(call: Any) -> str:
    with pytest.raises((Definite, Undetermined)) as error:
        await call
    return f"{type(error.value).__name__} {error.value.code}"


async def rejected_commands(server: Server) -> None:
    control, session = server.connect(), KvSession(server.connect())
    replicate_itself = (
        "REPLICAOF",
        *server.address.split(":"),
    )  # a replica that never completes its sync
    await session.put("x", 1)

    async def check_rejection(
        expected_code: str, undo: tuple[str, ...], *settings: tuple[str, ...]
    ) -> None:
        for setting in settings:
            await control.ask(*setting)
        for call in (session.put("x", 2), session.cas("x", 1, 2)):
            assert await error_code(call) == f"Definite {expected_code}"
        await control.ask(*undo)
        assert await session.get("x") == 1

    min_replicas, no_memory = (
        ("CONFIG", "SET", "min-replicas-to-write", "1"),
        ("CONFIG", "SET", "maxmemory", "1"),
    )
    await check_rejection("no-replicas", (*min_replicas[:3], "0"), min_replicas)
    await check_rejection("no-resources", (*no_memory[:3], "0"), no_memory)
    await check_rejection("read-only", ("REPLICAOF", "NO", "ONE"), replicate_itself)
    stale = ("CONFIG", "SET", "replica-serve-stale-data", "no")
    await control.ask(*stale)
    await control.ask(*replicate_itself)
    assert await error_code(session.get("x")) == "Definite no-primary"
    await control.ask("REPLICAOF", "NO", "ONE")
    await control.ask(*stale[:3], "yes")

    await control.ask("CONFIG", "SET", "lua-time-limit", "1")
    script = asyncio.ensure_future(server.connect().ask("EVAL", "while true do end", "0"))
    with contextlib.suppress(Definite):
        while not script.done():
            await session.get("x")
    assert await error_code(session.put("x", 2)) == "Definite busy"
    await control.ask("SCRIPT", "KILL")
    await error_code(script)
    assert await session.get("x") == 1
    assert (
        await error_code(KvSession(server.connect(password="no")).get("x"))
        == "Definite no-login"
    )


def test_rejected_commands_change_nothing(server: Server) -> None:
    server.run(rejected_commands)


async def values(server: Server) -> None:
    control, session = server.connect(), KvSession(server.connect())
    await session.delete("x")
    assert await session.get("x") is None
    for old, new in ((None, {"b": 1, "a": [2]}), ({"a": [2], "b": 1}, 3), (3, None), (None, 4)):
        await session.cas("x", old, new)
        assert await session.get("x") == new
    for old, new in ((None, 5), (5, None), (5, 6)):
        with pytest.raises(Definite, match="cas-mismatch") as error:
            await session.cas("x", old, new)
        assert error.value.observed == 4
    await control.ask("SET", "x", "not JSON")
    with pytest.raises(Undecodable):
        await session.get("x")


def test_values_round_trip_and_cas_reports_mismatches(server: Server) -> None:
    server.run(values)


async def lost_replies(server: Server) -> None:
    session = KvSession(server.connect(0.3))
    await session.put("x", 1)
    server.process.send_signal(signal.SIGSTOP)
    try:
        assert await error_code(session.put("x", 2)) == "Undetermined timeout"
        assert await error_code(session.put("x", 3)) == "Definite no-connection"
    finally:
        server.process.send_signal(signal.SIGCONT)
    assert await session.get("x") == 2  # the server had received it
    await server.connect().ask("CLIENT", "KILL", "TYPE", "normal")
    assert await error_code(session.put("x", 4)) == "Undetermined connection-lost"
    assert await session.get("x") == 2


def test_command_without_a_reply_has_an_unknown_outcome(server: Server) -> None:
    server.run(lost_replies)


def endpoint_of(server: Server) -> Endpoint:
    host, port = split_address(server.address)
    return Endpoint(url=f"redis://{server.address}", scheme="redis", host=host, port=port)


async def failover(first: Server, *, second: Server) -> None:
    search = PrimarySearch([endpoint_of(first), endpoint_of(second)])

    async def chosen_address() -> str:
        connection = await search.connect()
        await connection.disconnect()
        return f"{connection.host}:{connection.port}"

    await await_server(first)
    assert await chosen_address() == first.address
    await first.connect().ask("REPLICAOF", *split_address(free_address()))
    assert await chosen_address() == second.address
    await first.connect().ask("REPLICAOF", "NO", "ONE")
    assert await chosen_address() == first.address
    first.process.send_signal(signal.SIGSTOP)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(chosen_address(), 0.2)
    assert await chosen_address() == second.address


def test_search_skips_replicas_and_silent_pods(server, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("REDISCLI_AUTH", PASSWORD)
    first = Server(server.program, tmp_path, tmp_path)
    try:
        first.run(partial(failover, second=server))
    finally:
        first.process.kill()
        first.process.wait()


async def transactions(server: Server) -> None:
    """One transaction commits while another is between its reads and its commit."""
    await server.connect().ask("FLUSHALL")
    session, other_session = (
        TxnSession(server.connect()),
        TxnSession(server.connect()),
    )

    async def interleave(reads: Any, writes: Any, later_writes: Any = None) -> Any:
        async def body(txn: Any) -> Any:
            first = await reads(txn)
            await transact(other_session, writes)
            if later_writes is not None:
                await later_writes(txn)
            return first

        return await transact(session, body)

    def put(key: str) -> Any:
        return lambda txn: txn.put(key, 1)

    conflict = "Definite write-conflict"
    assert await error_code(interleave(lambda txn: txn.get("a"), put("a"))) == conflict
    assert (
        await error_code(interleave(lambda txn: txn.get("a"), put("a"), put("b"))) == conflict
    )
    assert await error_code(interleave(lambda txn: txn.scan("a", "c"), put("b"))) == conflict
    assert (
        await error_code(
            interleave(lambda txn: txn.scan("a", "c"), lambda txn: txn.delete("b"))
        )
        == conflict
    )
    await transact(other_session, put("c"))
    assert await interleave(lambda txn: txn.scan("a", "b"), put("c"), put("b")) == [("a", 1)]

    async def read_own_writes(txn: Any) -> Any:
        await txn.put("d", 4)
        await txn.delete("a")
        assert await txn.get("d") == 4
        assert await error_code(txn.insert("b", 2)) == "Definite already-exists"
        return await txn.scan("", "", 2)

    assert await transact(session, read_own_writes) == [("b", 1), ("c", 1)]


def test_transaction_commits_only_if_its_reads_are_unchanged(server: Server) -> None:
    server.run(transactions)


async def rejected_transactions(server: Server) -> None:
    """If an ACL denies one of a transaction's commands, none of its writes is applied."""
    control, values = server.connect(), KvSession(server.connect())
    await values.put("x", 1)

    async def write(txn: Any) -> None:
        await txn.put("x", 2)
        await txn.put("y", 2)

    async def read_and_write(txn: Any) -> None:
        with contextlib.suppress(Definite):
            await txn.get("x")
        await write(txn)

    for number, (denied_command, body) in enumerate(
        (("multi", write), ("exec", write), ("zadd", write), ("watch", read_and_write))
    ):
        login = (f"user{number}", f">{PASSWORD}")
        await control.ask(
            "ACL", "SETUSER", login[0], "on", login[1], "~*", "+@all", f"-{denied_command}"
        )
        session = TxnSession(server.connect(username=login[0]))
        outcome = await error_code(transact(session, body))
        assert outcome.startswith("Definite"), f"{denied_command}: {outcome}"
        assert (await values.get("x"), await values.get("y")) == (1, None), denied_command

    await control.ask("CONFIG", "SET", "lua-time-limit", "1")
    script = asyncio.ensure_future(server.connect().ask("EVAL", "while true do end", "0"))
    with contextlib.suppress(Definite):
        while not script.done():
            await values.get("x")
    assert (await error_code(transact(TxnSession(server.connect()), write))).startswith(
        "Definite"
    )
    await control.ask("SCRIPT", "KILL")
    await error_code(script)
    assert (await values.get("x"), await values.get("y")) == (1, None)


def test_rejected_transaction_writes_nothing(server: Server) -> None:
    server.run(rejected_transactions)


async def interrupted(server: Server) -> None:
    control, connection = server.connect(), server.connect()
    session = TxnSession(connection)

    async def lose_connection(txn: Any) -> None:
        await txn.put("x", await txn.get("x"))
        await control.ask("SET", "x", "2")
        await connection.close()

    await control.ask("SET", "x", "1")
    transaction = transact(session, lose_connection)
    assert (
        await error_code(transaction) == "Definite connection-lost"
    )  # a new connection would not have the watch
    assert await KvSession(connection).get("x") == 2


def test_transaction_fails_if_its_connection_is_lost(server: Server) -> None:
    server.run(interrupted)


async def explained(server: Server) -> None:
    control = server.connect()
    spec = TestSpec(workload="set", options={"endpoints": "redis://h", "appendfsync": "no"})

    async def explanation(connection: ReconnectingConnection, *changes: tuple[str, str]) -> str:
        for change in changes:
            await control.ask("CONFIG", "SET", *change)
        return RedisSystem().explain(spec, "lost-write", await settings_of(connection))

    assert "appendfsync=everysec" in await explanation(control, ("appendfsync", "everysec"))
    assert await explanation(control, ("appendfsync", "always")) == ""
    assert "loses everything" in await explanation(control, ("appendonly", "no"))
    assert "since its last snapshot" in await explanation(control, ("save", "60 1"))
    eviction = ("maxmemory", "1gb"), ("maxmemory-policy", "allkeys-lru")
    assert "(maxmemory-policy=allkeys-lru)" in await explanation(control, *eviction)
    login = ("silent", f">{PASSWORD}")
    await control.ask("ACL", "SETUSER", login[0], "on", login[1], "~*", "+@all", "-config")
    assert await explanation(server.connect(username=login[0])) == ""
    assert RedisSystem().explain(spec, "lost-write") == ""
    without_faults = TestSpec(workload="set", nodes=("n1",))
    assert RedisSystem().explain(without_faults, "lost-write", {"appendonly": "no"}) == ""


def test_lost_write_is_explained_only_by_the_servers_actual_settings(server: Server) -> None:
    server.run(explained)


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="apt install redis-server")
def test_server_stops_when_its_sentinel_exits(tmp_path: Any) -> None:
    data, config = tmp_path / "data", tmp_path / "config"
    data.mkdir()
    config.mkdir()
    host, port = free_address().split(":")
    (config / "redis.conf").write_text(f"bind {host}\nport {port}\n")
    (config / "sentinel.conf").write_text("sentinel nonsense\n")
    argv = node.argv("redis-server", str(data), str(config))
    process = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        process.wait(10)
    finally:
        process.kill()


def test_server_that_is_too_old_is_rejected(tmp_path: Any) -> None:
    (tmp_path / "redis.conf").touch()
    program = tmp_path / "old-server"
    program.write_text("#!/bin/sh\necho Redis server v=4.0.14 sha=00000000:0 bits=64\n")
    program.chmod(0o755)
    argv = node.argv(str(program), str(tmp_path), str(tmp_path))
    result = subprocess.run(argv, capture_output=True, text=True)
    message = "Redis server v=4.0.14 is too old: splitbrain requires 5.0 or later\n"
    assert (result.returncode, result.stdout) == (1, message)
