"""The garbage collection driver resolves locks and respects live transactions and services."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from splitbrain.cluster.bugs.gc_before_resolve import GcBeforeResolve
from splitbrain.cluster.client.gc import GarbageDriver, Holder
from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.client.txn_state import Dropped, TxnState
from splitbrain.errors import Definite, RequestError, Undetermined

from .scripted import Scripted, client
from .simulated import Cluster, on_cluster

SHORT_TTL = TxnOptions(lock_ttl_ms=100, commit_path="parallel")
COLLECTING = {"gc-life-s": 10_000}
"""The stores collect garbage, but the system does not advance the safe point on its own."""
COLLECTED_S = 20.0
KEYS = [b"k%d" % n for n in range(8)]


def driver(client: TxnClient, make: type[GarbageDriver] = GarbageDriver) -> GarbageDriver:
    return make(client, life_s=0.01, limit_s=0.001)


async def write(client: TxnClient, *keys: bytes, value: bytes, dies_at: str = "") -> None:
    async def hook(step: str, txn: TxnState) -> None:
        if step == dies_at:
            raise Dropped

    txn = await client.begin(SHORT_TTL, hook=hook)
    for key in keys:
        await txn.put(key, value)
    try:
        await txn.commit()
    except Undetermined:
        assert dies_at


def read_after_collection(make: type[GarbageDriver]) -> tuple[bytes | None, TxnClient]:
    """Read a key that an acknowledged transaction left locked, after garbage collection."""

    async def main(cluster: Cluster) -> Any:
        client = cluster.client()
        await cluster.split(b"b")
        await write(
            client, b"a", b"b", value=b"acknowledged", dies_at="before-commit-secondaries"
        )
        await write(client, b"a", value=b"newer")
        await asyncio.sleep(1)
        await driver(client, make).round()
        await asyncio.sleep(COLLECTED_S)
        value = await (await client.begin()).get(b"b")
        return value, client

    result: tuple[bytes | None, TxnClient] = on_cluster(main, **COLLECTING)
    return result


def test_leftover_lock_is_resolved_before_its_primary_is_collected() -> None:
    value, _ = read_after_collection(GarbageDriver)
    assert value == b"acknowledged"


def test_collecting_before_resolving_locks_loses_half_a_transaction() -> None:
    value, client = read_after_collection(GcBeforeResolve)
    assert value is None
    assert client.probes == {"gc-before-resolve": 1}


@pytest.mark.parametrize("seed", range(2))
def test_no_lock_is_left_below_the_safe_point(seed: int) -> None:
    """Inspect the stores after clients crash at random steps while regions split."""
    rng = random.Random(seed)

    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        steps = ("", "after-prewrite", "before-commit-secondaries", "before-commit-primary")
        for number in range(12):
            keys = rng.sample(KEYS, 3)
            await write(client, *keys, value=b"%d" % number, dies_at=rng.choice(steps))
            if rng.random() < 0.2:
                await cluster.split(rng.choice(KEYS))
        await asyncio.sleep(rng.choice((0.0, 0.05, 0.5)))
        latest = {
            key: await (await client.begin()).get(key) for key in KEYS if rng.random() < 0.3
        }
        result = await driver(client).round()
        assert 0 < result.safe_point <= result.wanted
        assert all(lock.start_ts > result.safe_point for lock in await cluster.locks())
        await asyncio.sleep(COLLECTED_S)
        for key, value in latest.items():
            assert await (await client.begin()).get(key) == value

    on_cluster(main, seed=seed, **COLLECTING)


def test_live_transaction_holds_the_safe_point_below_its_start() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        txn = await client.begin(TxnOptions(pessimistic=True, lock_ttl_ms=3000))
        await txn.put(b"k", b"v")
        await asyncio.sleep(1)
        result = await driver(client).round()
        assert result.safe_point == txn.facts.start_ts - 1 < result.wanted
        await txn.commit()
        assert (await driver(client).round()).safe_point > txn.facts.start_ts

    on_cluster(main, **COLLECTING)


def test_service_holds_the_safe_point_until_its_ttl_expires() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        safe_point = await client.timestamp()
        assert await driver(client).hold("backup", safe_point, 5) == safe_point
        await asyncio.sleep(1)
        assert (await driver(client).round()).safe_point == safe_point
        assert await driver(client).hold("late", safe_point - 1, 5) == safe_point  # rejected
        await asyncio.sleep(5)
        assert (await driver(client).round()).safe_point > safe_point

    on_cluster(main, **COLLECTING)


def test_holder_keeps_its_version_until_it_moves_to_a_newer_one() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        holder = Holder(client, "report", ttl_s=2)
        first = await client.timestamp()
        for _ in range(5):
            await holder.keep(first)
            await asyncio.sleep(0.9)
            assert (await driver(client).round()).safe_point == first
        second = await client.timestamp()
        await holder.keep(second)
        await asyncio.sleep(0.5)
        await holder.keep(second)
        assert (await driver(client).round()).safe_point == second
        await asyncio.sleep(2)
        assert (await driver(client).round()).safe_point > second  # its TTL has expired

    on_cluster(main, **COLLECTING)


def test_collected_version_is_rejected_without_a_store_request() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        await write(client, b"k", value=b"v")
        old_version = await client.timestamp()
        await asyncio.sleep(1)
        safe_point = (await driver(client).round()).safe_point
        assert await (await client.begin(version=safe_point)).get(b"k") == b"v"
        await client.regions.background.wait_idle()
        attempts = client.regions.attempts.copy()
        with pytest.raises(Definite) as rejected:
            await client.begin(version=old_version)
        assert rejected.value.code == "collected"
        assert client.regions.attempts == attempts

    on_cluster(main, **COLLECTING)


def test_gc_life_time_must_exceed_the_transaction_time_limit() -> None:
    txn_client = client(Scripted(lambda node, request: None))
    with pytest.raises(
        RequestError,
        match=r"life time \(30 s\) must be longer than the transaction time limit \(30 s\)",
    ):
        GarbageDriver(txn_client, life_s=30.0)
