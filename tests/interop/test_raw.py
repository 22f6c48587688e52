"""Third-party raw clients against a ``splitbrain up --mode raw`` cluster, with leader failures.

The clients are given only the addresses of the three PD members, and discover the three stores from
them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from .conftest import ForeignError
from .whole import WholeCluster

pytestmark = [pytest.mark.processes, pytest.mark.interop]

ELECTION_TIMEOUT_S = 3.0  # the election timeout at scale 1
TIMEOUT_S = 5 * ELECTION_TIMEOUT_S
BOTH = pytest.mark.parametrize("name", ["rust", "python"])


Body = Callable[[Any, str], Coroutine[Any, Any, None]]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WholeCluster]:
    """A shared cluster for the tests that do not inject faults."""
    instance = WholeCluster(tmp_path_factory.mktemp("raw"), "raw")
    try:
        asyncio.run(instance.start_serving())
        yield instance
    finally:
        instance.close()


@pytest.fixture
def dedicated(tmp_path: Path) -> Iterator[WholeCluster]:
    """A dedicated cluster, not yet started, with an election timeout of ``ELECTION_TIMEOUT_S``."""
    instance = WholeCluster(tmp_path, "raw", scale=1.0)
    yield instance
    instance.close()


def run(cluster: WholeCluster, foreign: Any, name: str, body: Body) -> None:
    """Run ``body`` with a client of an empty cluster and the name of the leader store."""

    async def main() -> None:
        leader = await (cluster.leader() if cluster.processes else cluster.start_serving())
        async with foreign(name, cluster.pd) as call:
            await call("delete_range", b"a", b"z")
            await body(call, leader)

    asyncio.run(main())


@BOTH
def test_single_key_operations_scans_and_batches_work(
    served: WholeCluster, foreign: Any, name: str
) -> None:
    async def body(call: Any, _: str) -> None:
        assert await call("get", b"k") is None
        await call("put", b"k", b"v")
        assert await call("get", b"k") == b"v".hex()
        await call("put", b"k", b"")
        assert await call("get", b"k") == ""
        await call("delete", b"k")
        await call("delete", b"k")
        assert await call("get", b"k") is None
        odd = bytes(range(256)) * 8
        await call("put", odd, odd * 16)
        assert await call("get", odd) == (odd * 16).hex()

        pairs = [[(b"k%02d" % one).hex(), (b"%d" % one).hex()] for one in range(30)]
        keys = [key for key, _ in pairs]
        await asyncio.gather(*(call("put", *map(bytes.fromhex, pair)) for pair in pairs[:10]))
        await call("batch_put", pairs[10:])
        assert await call("scan", b"k", b"l", 100) == pairs
        assert await call("scan", b"k05", b"k10", 100) == pairs[5:10]
        assert await call("scan", b"k05", b"l", 3) == pairs[5:8]
        assert await call("scan_keys", b"k05", b"l", 3) == keys[5:8]
        if name == "python":
            assert await call("scan_down", b"k05", b"k10", 3) == pairs[9:6:-1]
        assert await call("batch_get", [*keys, b"none".hex()]) == pairs
        await call("batch_delete", keys[:5])
        await call("delete_range", b"k10", b"k15")
        assert await call("scan", b"k", b"l", 100) == pairs[5:10] + pairs[15:]

    run(served, foreign, name, body)


def test_compare_and_swap_works_and_ttls_are_rejected(
    served: WholeCluster, foreign: Any
) -> None:
    async def body(call: Any, _: str) -> None:
        for verb in (("put_with_ttl", b"k", b"v", 9), ("ttl", b"k")):
            with pytest.raises(ForeignError, match="does not support keys with a time to live"):
                await call(*verb)
        assert await call("swap", b"k", None, b"1") == [True, None]
        assert await call("swap", b"k", None, b"2") == [False, b"1".hex()]
        assert await call("swap", b"k", b"1", b"2") == [True, b"1".hex()]
        assert await call("get", b"k") == b"2".hex()

    run(served, foreign, "python", body)


# -- leader failure ------------------------------------------------------------------------------


async def retry(call: Any, *command: Any) -> Any:
    """Retry an idempotent command for as long as a failover can take."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return await call(*command)
        except ForeignError:
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.1)


@pytest.mark.deep
@BOTH
def test_acknowledged_writes_survive_a_leader_kill(
    dedicated: WholeCluster, foreign: Any, name: str
) -> None:
    """Four writers each count up on a separate key before, during and after the kill."""

    async def body(call: Any, leader: str) -> None:
        acknowledged: dict[bytes, int] = {}
        begun, killed = asyncio.Event(), asyncio.Event()

        async def count(key: bytes) -> None:
            number = after = 0
            while after < 5:
                number += 1
                after += killed.is_set()
                await retry(call, "put", key, b"%d" % number)
                acknowledged[key] = number
                if number == 20:
                    begun.set()

        async def kill() -> None:
            await begun.wait()
            dedicated.kill(leader)
            killed.set()

        keys = [b"key%d" % number for number in range(4)]
        async with asyncio.TaskGroup() as group:
            group.create_task(kill())
            for key in keys:
                group.create_task(count(key))
        for key in keys:
            assert await retry(call, "get", key) == (b"%d" % acknowledged[key]).hex()
        dedicated.start(leader)  # restores the full cluster
        await dedicated.ready(leader)
        await retry(call, "put", b"last", b"1")

    run(dedicated, foreign, name, body)
