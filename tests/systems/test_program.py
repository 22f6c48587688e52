"""Tests of a system with a program: client threads, readiness and validation."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import MappingProxyType
from typing import Any

import msgspec
import pytest

import splitbrain
from splitbrain import (
    OTHER_VERSION,
    Definite,
    KvClient,
    Op,
    Program,
    SystemUnderTest,
    TestSpec,
    Undetermined,
    kv_ops,
)
from splitbrain.contracts.fault import Fault
from splitbrain.env.random import Random
from splitbrain.errors import NodeFailed, RequestError, Unsupported
from splitbrain.harness.workers import ClientWorker
from splitbrain.runner import catalog
from splitbrain.runner.resolve import inside_model, resolve
from splitbrain.substrates.local import LocalSubstrate
from splitbrain.substrates.real import testbed as real_testbed
from splitbrain.systems.lifecycle import start_system
from splitbrain.systems.sessions import Versioned
from tests.runs import run_info


class Blocking:
    """A client whose ``get`` blocks until all three clients have called it."""

    together = threading.Barrier(3, timeout=10)

    def __init__(self, address: str, timeout_s: float) -> None:
        self.creator_thread = threading.get_ident()
        self.address, self.timeout_s = address, timeout_s

    def get(self, key: str) -> Any:
        self.together.wait()
        return self.creator_thread, threading.get_ident(), self.address, self.timeout_s

    def put(self, key: str, value: Any) -> None:
        raise Definite("refused", key)


class Asynchronous:
    def __init__(self, address: str, timeout_s: float) -> None:
        self.thread = threading.get_ident()

    async def get(self, key: str) -> Any:
        return threading.get_ident()


class Store(SystemUnderTest):
    name, client, election_s = "store", Blocking, 0.7
    command = "import http.server as h; h.test(h.SimpleHTTPRequestHandler, port={}, bind='{}')"

    def program(self, spec: Any, node: Any, links: Any) -> Program:
        host, _, port = node.address.partition(":")
        return Program(name="x", argv=(sys.executable, "-c", self.command.format(port, host)))


def run(system: SystemUnderTest, directory: Path, body: Any) -> None:
    """Start the system on three nodes, and pass the running system to ``body``."""
    spec = TestSpec(workload="none", nodes=("n1", "n2", "n3"))
    info = run_info(spec, directory, label=f"test-{directory.parent.name}")
    substrate = LocalSubstrate()

    async def main() -> None:
        testbed = await substrate.open(info)
        try:
            running = await start_system(system, spec, testbed, Random(1), None)  # type: ignore[arg-type]
            await body(running, testbed)
            await running.stop()
        finally:
            await testbed.close()

    substrate.run(main)


@pytest.fixture(autouse=True)
def state_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


@pytest.mark.processes
def test_each_blocking_session_has_its_own_thread(tmp_path: Path) -> None:
    async def body(running: Any, testbed: Any) -> None:
        await running.ready()
        sessions = [await running.kv(node) for node in testbed.nodes]
        results = await asyncio.gather(*(session.get("k") for session in sessions))
        assert (
            len(
                {creator_thread for creator_thread, _, _, _ in results}
                | {threading.get_ident()}
            )
            == 4
        )
        for (creator_thread, caller_thread, address, timeout_s), node in zip(
            results, testbed.nodes, strict=True
        ):
            assert (creator_thread, address, timeout_s) == (
                caller_thread,
                testbed.client_address(node),
                1.4,
            )
        with pytest.raises(Definite, match="refused: k"):
            await sessions[0].put("k", 1)
        for session in sessions:
            await session.close()

    threads_before = threading.active_count()
    run(Store(), tmp_path / "run", body)
    assert threading.active_count() <= threads_before


@pytest.mark.processes
def test_asynchronous_sessions_run_on_the_event_loop(tmp_path: Path) -> None:
    class Other(Store):
        client = Asynchronous

    async def body(running: Any, testbed: Any) -> None:
        assert await (await running.kv("n1")).get("k") == threading.get_ident()

    run(Other(), tmp_path / "run", body)


class Everything:
    """A blocking in-memory client that supports every vocabulary."""

    def __init__(self, address: str, timeout_s: float) -> None:
        self.creator_thread = threading.get_ident()
        self.values: dict[str, Any] = {}

    def get(self, key: str) -> Any:
        assert threading.get_ident() == self.creator_thread
        return self.values.get(key)

    def put(self, key: str, value: Any) -> None:
        self.values[key] = value

    def transact(self, body: Any, options: Any, footprint: Any) -> Any:
        return body(self)

    def enqueue(self, queue: str, element: Any) -> None:
        self.values.setdefault(queue, []).append(element)

    def dequeue(self, queue: str) -> Any:
        if not self.values.get(queue):
            raise Definite("empty")
        return self.values[queue].pop(0)

    def drain(self, queue: str) -> Any:
        return self.values.pop(queue, [])


class MultiVocabularyStore(Store):
    vocabularies = frozenset({"kv", "txn", "queue", "chat"})
    client = Everything


@pytest.mark.processes
def test_system_opens_sessions_for_its_declared_vocabularies(tmp_path: Path) -> None:
    class SeparateClients(MultiVocabularyStore):
        client = MappingProxyType({"kv": Asynchronous, "queue": Everything})

    async def body(running: Any, testbed: Any) -> None:
        queue, txn = await running.queue("n1"), await running.txn("n1")
        await queue.enqueue("q", 7)
        assert await queue.dequeue("q") == 7
        with pytest.raises(Definite, match="empty"):
            await queue.dequeue("q")

        async def increment(transaction: Any) -> Any:
            await transaction.put("x", (await transaction.get("x") or 0) + 1)
            return await transaction.get("x")

        assert [await txn.transact(increment, None, None) for _ in range(2)] == [1, 2]
        assert not hasattr(running, "lock")

    async def separate_body(running: Any, testbed: Any) -> None:
        assert await (await running.kv("n1")).get("k") == threading.get_ident()
        assert await (await running.queue("n1")).drain("q") == []

    run(MultiVocabularyStore(), tmp_path / "run", body)
    run(SeparateClients(), tmp_path / "apart", separate_body)


def test_client_with_a_missing_method_is_rejected_before_the_run() -> None:
    builtin = catalog.builtin()

    def rejection(workload: str, **parts: Any) -> str:
        system = type("Half", (MultiVocabularyStore,), parts)
        names = msgspec.structs.replace(builtin, systems={"half": system})
        with pytest.raises(RequestError) as error:
            resolve(TestSpec(workload=workload, system="half"), names)
        return str(error.value)

    assert "'cas-register' calls the client method cas, which Everything (" in rejection(
        "cas-register"
    )
    assert "'queue' calls the client method enqueue" in rejection("queue", client=Blocking)
    assert "'append' calls the client method whole or transact" in rejection(
        "append", client=Blocking
    )
    assert "has no client for it" in rejection(
        "queue", client={"kv": Everything}, vocabularies={"kv", "queue"}
    )


def test_client_is_replaced_after_an_unknown_outcome(tmp_path: Path) -> None:
    calls: list[str] = []

    class RecordingClient:
        fails = 1

        def __init__(self, address: str, timeout_s: float) -> None:
            calls.append("made")
            if RecordingClient.fails:
                RecordingClient.fails -= 1
                raise OSError("connection refused")

        def get(self, key: str) -> str:
            calls.append(key)
            if key == "slow":
                time.sleep(0.5)
            errors = {
                "refused": Definite("no"),
                "lost": Undetermined("?"),
                "odd": KeyError("x"),
            }
            if key in errors:
                raise errors[key]
            return key

        def close(self) -> None:
            calls.append("closed")
            raise ValueError("must be ignored")

    class RecordedStore(Store):
        client = RecordingClient

    async def body(running: Any, testbed: Any) -> None:
        completions: asyncio.Queue[Any] = asyncio.Queue()
        worker = ClientWorker(
            0,
            lambda _, op: completions.put_nowait(op),
            completions.put_nowait,
            KvClient(running.kv),
            "n1",
        )
        worker.start()
        for key in ("unopened", "fine", "refused", "fine", "lost", "odd", "slow", "fine"):
            worker.give(Op(index=0, process=0, type="invoke", f="read", key=key), 1 << 62)
            if key == "slow":
                await asyncio.sleep(0.2)
                worker.expire("timeout")
            types.append((await completions.get()).type)
        await worker.stop()
        await worker.close()

    types: list[str] = []
    run(RecordedStore(), tmp_path / "run", body)
    assert types == ["fail", "ok", "fail", "ok", "info", "info", "info", "ok"]
    assert calls == [
        "made", "made", "fine", "refused", "fine", "lost", "closed", "made", "odd", "closed",
        "made", "slow", "closed", "made", "fine", "closed",
    ]  # fmt: skip


def test_cas_retries_if_only_the_version_changed() -> None:
    class Busy(Versioned):
        """A store in which another client rewrites the same value after each of the first reads."""

        value, version, other_writes = "a", 1, 3

        def read(self, key: str) -> tuple[Any, int]:
            answer = self.value, self.version
            if self.other_writes:
                self.version, self.other_writes = self.version + 1, self.other_writes - 1
            return answer

        def write(self, key: str, value: Any, version: Any = None) -> None:
            if version not in (None, self.version):
                raise Definite(OTHER_VERSION)
            self.value, self.version = value, self.version + 1

    busy = Busy()
    busy.cas("k", "a", "b")
    assert busy.get("k") == "b"
    with pytest.raises(Definite, match="cas-mismatch") as rejection:
        busy.cas("k", "a", "c")
    assert rejection.value.observed == "b"
    busy.other_writes = 100
    with pytest.raises(Definite, match="contended"):
        busy.cas("k", "b", "c")


def test_hung_client_does_not_keep_the_process_alive() -> None:
    text = """
import asyncio, threading
from splitbrain.systems.clients import session_of

async def main():
    async with asyncio.timeout(0.5):
        await session_of(threading.Event().wait)

asyncio.run(main())
"""
    result = subprocess.run(
        [sys.executable, "-c", text], capture_output=True, timeout=60, check=False
    )
    assert b"TimeoutError" in result.stderr


@pytest.mark.processes
def test_program_that_exits_during_startup_is_reported(tmp_path: Path) -> None:
    class Broken(Store):
        command = "import time; time.sleep(0.5); print({0!r}, {1!r}); raise SystemExit(7)"

    async def body(running: Any, testbed: Any) -> None:
        with pytest.raises(NodeFailed, match="exit code 7"):
            await running.ready()

    run(Broken(), tmp_path / "run", body)


@pytest.mark.processes
def test_links_that_no_program_has_used_are_reported(tmp_path: Path) -> None:
    """Probes also use these links, but do not count as connections of the program."""
    links = (("n1", "n2"), ("n2", "n1"), ("n2", "n3"))

    async def body(running: Any, testbed: Any) -> None:
        await running.ready()
        for mode in ("reset", "hold"):
            assert set((await testbed.net.reach(links, timeout_s=5)).values()) == {True}
            await testbed.net.cut("x", links, mode=mode)
            assert set((await testbed.net.reach(links)).values()) == {False}
            await testbed.net.heal("x")
        assert await testbed.net.undialled(links) == set(links)
        host, _, port = testbed.links("n2")["n1"].partition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(b"GET / HTTP/1.0\r\nX: " + b"x" * 100 + b"\r\n\r\n")
        assert await reader.read(1)
        writer.close()
        assert await testbed.net.undialled(links) == {("n2", "n3")}

    run(Store(), tmp_path / "run", body)


def test_all_faults_exclude_clocks_unless_the_system_withstands_them() -> None:
    names = catalog.builtin()
    tables = {**names.systems, "store": Store}
    names = splitbrain.runner.catalog.msgspec.structs.replace(names, systems=tables)
    faults = inside_model(TestSpec(workload="register", system="store"), names)
    assert faults == ("partition", "kill", "pause", "network")
    one_node = TestSpec(workload="register", system="store", nodes=("n1",))
    assert inside_model(one_node, names) == ("kill", "pause")


@pytest.mark.parametrize("fault", ["power", "disk-slow", "disk-error", "disk-full"])
def test_disk_faults_are_rejected_without_fuse_mounts(fault: str, monkeypatch) -> None:
    names = catalog.builtin()
    names = msgspec.structs.replace(names, systems={**names.systems, "store": Store})
    spec = TestSpec(workload="register", system="store", nemesis=(fault,))
    monkeypatch.setattr(real_testbed, "_why_no_mounts", lambda: None)
    assert Fault(fault) in resolve(spec, names).faults
    monkeypatch.setattr(real_testbed, "_why_no_mounts", lambda: "no /dev/fuse")
    with pytest.raises(Unsupported, match=f"{fault!r} is not supported on local: no /dev/fuse"):
        resolve(spec, names)


@pytest.mark.parametrize("shares", [{}, {"read": 0}, {"read": 1, "append": 2}])
def test_kv_ops_rejects_invalid_weights(shares: dict[str, int]) -> None:
    with pytest.raises(
        RequestError, match="relative frequencies of read, write, cas and delete"
    ):
        kv_ops(**shares)
