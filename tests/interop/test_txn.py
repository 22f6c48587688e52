"""TiKV's own transactional client against minitikv's stores."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from tests.cluster.rpc.processes import Cluster

from .conftest import ForeignError
from .whole import wait_for_bootstrap

pytestmark = [pytest.mark.processes, pytest.mark.interop]

MODES = pytest.mark.parametrize("pessimistic", [False, True], ids=["optimistic", "pessimistic"])
TIMEOUT_S = 15.0

Body = Callable[[Any, Cluster], Coroutine[Any, Any, None]]


async def started(cluster: Cluster) -> Cluster:
    """Start the cluster with a PD member on each store's node."""
    nodes = cluster.nodes
    for node in nodes:
        driver = {"node": node, "nodes": nodes, "scale": 1 / 3, "replicas": len(nodes)}
        cluster.start(node, store={"mode": "txn", "pd": nodes}, pd=driver)
    for node in nodes:
        await cluster.ready(node)
    caller = GrpcCaller(cluster.addresses, nodes)
    await wait_for_bootstrap(caller, nodes)
    await caller.close()
    return cluster


@pytest.fixture(scope="module", params=[1, pytest.param(3, marks=pytest.mark.deep)])
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    instance = Cluster(tmp_path_factory.mktemp("txn"), request.param)
    try:
        yield asyncio.run(started(instance))
    finally:
        instance.close()


@pytest.fixture
def run(cluster: Cluster, foreign: Any) -> Callable[[Body], None]:
    """Return a function that runs a test body with a client of the emptied shared cluster."""

    async def main(body: Body) -> None:
        async with foreign("rust-txn", list(cluster.addresses.values())) as call:
            number = await call("begin", True)
            for key, _ in await call("scan", number, b"a", b"z", 100):
                await call("delete", number, bytes.fromhex(key))
            await call("commit", number)
            await body(call, cluster)

    return lambda body: asyncio.run(main(body))


@pytest.fixture
def dedicated(foreign: Any, tmp_path: Path) -> Iterator[Callable[[Body], None]]:
    """Yield a function that runs a test body against a dedicated three-store cluster."""
    instance = Cluster(tmp_path, 3)

    async def main(body: Body) -> None:
        await started(instance)
        async with foreign("rust-txn", list(instance.addresses.values())) as call:
            await body(call, instance)

    yield lambda body: asyncio.run(main(body))
    instance.close()


async def write(call: Any, pessimistic: bool, **pairs: str) -> None:
    number = await call("begin", pessimistic)
    for key, value in pairs.items():
        await call("put", number, key.encode(), value.encode())
    await call("commit", number)


async def read(call: Any, *keys: str) -> list[str | None]:
    """Read the keys in a new snapshot."""
    number = await call("begin", False)
    values = [await call("get", number, key.encode()) for key in keys]
    await call("rollback", number)
    return [None if value is None else bytes.fromhex(value).decode() for value in values]


@MODES
def test_only_committed_writes_are_visible(run: Any, pessimistic: bool) -> None:
    async def body(call: Any, cluster: Cluster) -> None:
        await write(call, pessimistic, a="1", b="2")
        assert await read(call, "a", "b", "c") == ["1", "2", None]
        number = await call("begin", pessimistic)
        await call("put", number, b"a", b"mine")
        await call("delete", number, b"b")
        assert await call("get", number, b"a") == b"mine".hex()
        assert await read(call, "a", "b") == ["1", "2"]
        await call("commit", number)
        assert await read(call, "a", "b") == ["mine", None]
        number = await call("begin", pessimistic)
        await call("put", number, b"a", b"dropped")
        await call("rollback", number)
        assert await read(call, "a") == ["mine"]

    run(body)


def test_snapshot_does_not_see_later_commits(run: Any) -> None:
    async def body(call: Any, _: Cluster) -> None:
        await write(call, False, **{f"k{number}": "old" for number in range(8)})
        number = await call("begin", False)
        await write(call, False, **{f"k{number}": "new" for number in range(0, 8, 2)})
        pairs = await call("scan", number, b"k", b"l", 100)
        assert [bytes.fromhex(value) for _, value in pairs] == [b"old"] * 8
        keys = [b"k%d" % one for one in range(8)]
        assert await call("batch_get", number, keys) == pairs
        await call("rollback", number)
        assert await read(call, "k0", "k1") == ["new", "old"]

    run(body)


def test_the_second_of_two_writers_conflicts(run: Any) -> None:
    async def body(call: Any, _: Cluster) -> None:
        await write(call, False, k="0")
        first, second = await call("begin", False), await call("begin", False)
        for number in (first, second):
            assert await call("get", number, b"k") == b"0".hex()
            await call("put", number, b"k", b"%d" % number)
        await call("commit", first)
        with pytest.raises(ForeignError, match="conflict"):
            await call("commit", second)
        assert await read(call, "k") == [str(first)]

    run(body)


async def insert_and_commit(call: Any, number: int, key: bytes) -> None:
    await call("insert", number, key, b"1")
    await call("commit", number)


@MODES
def test_insert_requires_the_key_to_be_absent(run: Any, pessimistic: bool) -> None:
    async def body(call: Any, _: Cluster) -> None:
        await write(call, False, k="0")
        number = await call("begin", pessimistic)
        with pytest.raises(ForeignError, match=r"already_exist|AlreadyExist"):
            await insert_and_commit(call, number, b"k")
        await call("rollback", number)
        number = await call("begin", pessimistic)
        await insert_and_commit(call, number, b"new")
        assert await read(call, "k", "new") == ["0", "1"]

    run(body)


def test_increments_under_pessimistic_locks_are_not_lost(run: Any) -> None:
    """Five concurrent clients wait for each other's locks, and the final count is exact."""

    async def body(call: Any, cluster: Cluster) -> None:
        await write(call, False, n="0")

        async def add() -> None:
            for _ in range(4):
                while True:
                    number = await call("begin", True)
                    try:
                        now = int(bytes.fromhex(await call("get_for_update", number, b"n")))
                        await call("put", number, b"n", b"%d" % (now + 1))
                    except ForeignError:
                        await call("rollback", number)
                        continue
                    await call("commit", number)
                    break

        await asyncio.gather(*(add() for _ in range(5)))
        assert await read(call, "n") == ["20"]

    run(body)


class Bank:
    """Five accounts with a balance of 10. Transfers may fail, but every snapshot totals 50."""

    accounts = tuple(f"a{number}" for number in range(5))

    def __init__(self, call: Any) -> None:
        self.call = call
        self.done = 0

    async def transfer(self, source: str, sink: str) -> None:
        number = 0
        try:
            number = await self.call("begin", False)
            for key, change in ((source, -1), (sink, 1)):
                have = int(bytes.fromhex(await self.call("get", number, key.encode())))
                await self.call("put", number, key.encode(), b"%d" % (have + change))
            await self.call("commit", number)
            self.done += 1
        except ForeignError:
            with contextlib.suppress(ForeignError):
                await self.call("rollback", number)

    async def transfers(self, start: int, rounds: int) -> None:
        for turn in range(rounds):
            source, sink = (start + turn) % 5, (start + 2 * turn + 1) % 5
            if source != sink:
                await self.transfer(self.accounts[source], self.accounts[sink])

    async def audits(self, rounds: int) -> None:
        for _ in range(rounds):
            await self.audit()

    async def audit(self) -> None:
        """Check the total in one snapshot, retrying until the read succeeds."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                values = await read(self.call, *self.accounts)
                break
            except ForeignError:
                assert time.monotonic() < deadline
                await asyncio.sleep(0.1)
        assert sum(int(value or 0) for value in values) == 50


def test_a_bank_keeps_its_total(dedicated: Any) -> None:
    async def body(call: Any, _: Cluster) -> None:
        bank = Bank(call)
        await write(call, False, **dict.fromkeys(bank.accounts, "10"))
        await asyncio.gather(bank.audits(10), *(bank.transfers(one, 10) for one in range(4)))
        assert bank.done > 5

    dedicated(body)


@pytest.mark.deep
def test_a_bank_keeps_its_total_while_the_leader_dies(dedicated: Any) -> None:
    async def body(call: Any, cluster: Cluster) -> None:
        bank = Bank(call)
        await write(call, False, **dict.fromkeys(bank.accounts, "10"))
        running = asyncio.gather(
            bank.audits(10), *(bank.transfers(one, 15) for one in range(4))
        )
        await asyncio.sleep(0.3)
        cluster.kill(await cluster.leader())
        await running
        before = bank.done
        deadline = time.monotonic() + TIMEOUT_S
        while bank.done == before:  # this client gives up quickly, so it may need retries
            assert time.monotonic() < deadline, "the cluster did not recover"
            await asyncio.gather(bank.audits(1), *(bank.transfers(one, 10) for one in range(4)))
        await bank.audit()

    dedicated(body)


def test_deadlock_is_detected(run: Any) -> None:
    async def body(call: Any, _: Cluster) -> None:
        errors: list[str] = []

        async def lock_also(number: int, key: bytes) -> None:
            try:
                await call("lock", number, [key])
            except ForeignError as error:
                errors.append(str(error))
            await call("rollback", number)

        one, two = await call("begin", True), await call("begin", True)
        await call("lock", one, [b"a"])
        await call("lock", two, [b"b"])
        await asyncio.gather(lock_also(one, b"b"), lock_also(two, b"a"))
        assert any("eadlock" in text for text in errors), errors

    run(body)
