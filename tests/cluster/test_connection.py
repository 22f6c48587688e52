"""Tests of ``connect`` with no cluster, and with a cluster whose regions change.

The examples in docs/minitikv/client.md also run as tests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.cluster import connect
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.errors import HostError, RequestError

from .rpc.processes import Cluster


async def wait_until(condition: Callable[[], Awaitable[bool]]) -> None:
    async with asyncio.timeout(10):
        while not await condition():  # noqa: ASYNC110 - there is no event
            await asyncio.sleep(0.01)


async def wait_for_no_tasks() -> None:
    """Wait until this is the only task. gRPC takes a moment to finish a canceled call."""

    async def is_last_task() -> bool:
        return asyncio.all_tasks() == {asyncio.current_task()}

    await wait_until(is_last_task)


@pytest.mark.parametrize(
    ("endpoints", "error", "message"),
    [
        (["127.0.0.1:2"], HostError, "cannot connect to a placement driver at 127.0.0.1:2: "),
        ("127.0.0.1:2379", RequestError, r"\('127.0.0.1:2379'\): expected a list of HOST:PORT"),
        (["127.0.0.1:2379", "http://h:1"], RequestError, r"\('http://h:1'\): expected a list"),
        ([], RequestError, r"\(none\): expected a list"),
    ],
)
def test_bad_endpoints_raise_one_error_and_leak_no_tasks(
    endpoints: Any, error: type[Exception], message: str
) -> None:
    async def main() -> None:
        with pytest.raises(error, match=message):
            async with connect(endpoints, timeout_s=0.1):
                raise AssertionError("there is no cluster")
        await wait_for_no_tasks()

    asyncio.run(main())


@pytest.mark.processes
def test_follow_topology_learns_of_a_split_before_the_next_request(tmp_path: Path) -> None:
    async def region_count() -> int:
        return len((await cluster.ask("n1", "pd-regions"))["regions"])

    async def read(follows: bool, keys: list[bytes], split_keys: list[bytes]) -> int:
        """Return the number of requests needed to read keys after their region splits."""
        async with connect([cluster.addresses["n1"]], follow_topology=follows) as client:
            cluster_client = client.txn.regions

            async def is_split() -> bool:
                """Return whether PD, and a subscribed client, have seen the split."""
                return (
                    await region_count() == regions
                    and len(cluster_client.cache) >= regions * follows
                )

            async with client.begin() as txn:
                assert await txn.batch_get(keys) == {}
            attempts_before, regions = (
                cluster_client.attempts["store-1"],
                await region_count() + len(split_keys),
            )
            encoded_keys = [encode_key(key).hex() for key in split_keys]
            assert (await cluster.ask("n1", "pd-split-region", region=1, keys=encoded_keys))[
                "started"
            ]
            await wait_until(is_split)
            async with client.begin() as txn:
                assert await txn.batch_get(keys) == {}
            requests = cluster_client.attempts["store-1"] - attempts_before
        await wait_for_no_tasks()
        return requests

    async def main() -> None:
        pd_config = {"node": "n1", "nodes": ("n1",), "scale": 1 / 3}
        await cluster.start_all(store={"mode": "txn", "pd": ("n1",)}, pd=pd_config)
        requests = await read(True, [b"a", b"c", b"e"], [b"b", b"d"])
        if requests > 3:  # a new region may have no leader yet
            requests = await read(True, [b"e", b"g", b"i"], [b"f", b"h"])
        assert requests == 3
        assert await read(False, [b"i", b"k", b"m"], [b"j", b"l"]) > 3

    cluster = Cluster(tmp_path, size=1)
    try:
        asyncio.run(main())
    finally:
        cluster.close()
