"""The driver of garbage collection: it resolves locks, and respects live transactions and services."""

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
"""The stores collect garbage, but the system itself does not move the safe point."""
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
    """The value of a key whose transaction was acknowledged, and whose lock was left behind."""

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


def test_a_lock_left_behind_is_resolved_before_its_primary_is_forgotten() -> None:
    value, _ = read_after_collection(GarbageDriver)
    assert value == b"acknowledged"


def test_without_that_half_of_a_transaction_is_lost() -> None:
    value, client = read_after_collection(GcBeforeResolve)
    assert value is None
    assert client.probes == {"gc-before-resolve": 1}


@pytest.mark.parametrize("seed", range(2))
def test_no_lock_is_left_below_the_safe_point(seed: int) -> None:
    """White box: clients die at any step, and regions are split meanwhile."""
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


def test_a_transaction_that_lives_holds_the_safe_point_below_its_start() -> None:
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


def test_a_service_holds_the_safe_point_while_its_word_lasts() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        safe_point = await client.timestamp()
        assert await driver(client).hold("backup", safe_point, 5) == safe_point
        await asyncio.sleep(1)
        assert (await driver(client).round()).safe_point == safe_point
        assert await driver(client).hold("late", safe_point - 1, 5) == safe_point  # refused
        await asyncio.sleep(5)
        assert (await driver(client).round()).safe_point > safe_point

    on_cluster(main, **COLLECTING)


def test_who_reads_for_a_while_has_its_version_kept_until_it_moves_on() -> None:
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


def test_a_version_known_to_be_collected_is_not_asked_for() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        await write(client, b"k", value=b"v")
        old_version = await client.timestamp()
        await asyncio.sleep(1)
        safe_point = (await driver(client).round()).safe_point
        assert await (await client.begin(version=safe_point)).get(b"k") == b"v"
        await client.regions.background.wait_idle()
        attempts = client.regions.attempts.copy()
        with pytest.raises(Definite) as refused:
            await client.begin(version=old_version)
        assert refused.value.code == "collected"
        assert client.regions.attempts == attempts

    on_cluster(main, **COLLECTING)


def test_a_life_must_be_longer_than_a_transactions() -> None:
    txn_client = client(Scripted(lambda node, request: None))
    with pytest.raises(RequestError, match="after 30 s, and a transaction may last 30 s"):
        GarbageDriver(txn_client, life_s=30.0)
