"""The public transaction API, tested against simulated stores without faults."""

from __future__ import annotations

import asyncio
import itertools
import random
from functools import partial
from typing import Any, get_args

import pytest

from splitbrain.cluster.client.options import CommitPath, TxnIsolation, TxnOptions
from splitbrain.cluster.client.snapshot import ScannedRange
from splitbrain.cluster.client.txn import Transaction, TxnClient
from splitbrain.cluster.client.txn_state import Dropped
from splitbrain.errors import Definite, RequestError
from splitbrain.systems.minitikv.gauges import conflict_gauges

from .simulated import Cluster, on_cluster

PATHS = ("plain", "parallel", "async", "one-phase")
KEYS = [b"k%d" % n for n in range(8)]
SHORT_TTL = TxnOptions(lock_ttl_ms=500)


async def commit_values(client: TxnClient, **values: bytes | None) -> None:
    txn = await client.begin()
    for key, value in values.items():
        await (txn.delete(key.encode()) if value is None else txn.put(key.encode(), value))
    await txn.commit()


@pytest.mark.parametrize("seed", range(4))
def test_transaction_reads_its_own_writes_on_top_of_its_snapshot(seed: int) -> None:
    """The model is a dict of the snapshot, changed only by the transaction's own writes."""
    draw = random.Random(seed)

    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        model = dict.fromkeys(draw.sample(KEYS, 5), b"0")
        await commit_values(client, **{key.decode(): value for key, value in model.items()})
        await cluster.split(*draw.sample(KEYS, 3))
        pessimistic = draw.random() < 0.5
        txn = await client.begin(
            TxnOptions(pessimistic=pessimistic, commit_path=draw.choice(PATHS))
        )
        for turn in range(25):
            await write_randomly(txn, draw, model, b"%d" % turn)
            await check_read(txn, draw, model)
        facts = await txn.commit()
        assert facts.commit_ts > facts.start_ts
        after = await client.begin()
        assert dict(await after.scan()) == model

    on_cluster(main, seed=seed)


async def write_randomly(
    txn: Transaction, draw: random.Random, model: Any, value: bytes
) -> None:
    key = draw.choice(KEYS)
    kind = draw.randrange(4)
    if kind == 0:
        await txn.put(key, value)
        model[key] = value
    elif kind == 1:
        await txn.delete(key)
        model.pop(key, None)
    elif kind == 2 and key not in model:
        await txn.insert(key, value)
        model[key] = value


async def check_read(txn: Transaction, draw: random.Random, model: Any) -> None:
    kind, limit = draw.randrange(4), draw.choice((0, 2, 100))
    low, high = sorted(draw.choices([b"", *KEYS], k=2))
    expected = [(k, v) for k, v in sorted(model.items()) if k >= low and (not high or k < high)]
    max_pairs = limit or len(expected)
    if kind == 0:
        key = draw.choice(KEYS)
        assert await txn.get(key) == model.get(key)
    elif kind == 1:
        assert await txn.batch_get(KEYS) == {k: model[k] for k in KEYS if k in model}
    elif kind == 2:
        assert await txn.scan(low, high, limit=limit) == expected[:max_pairs]
    else:
        pairs = await txn.scan(high, low, limit=limit, reverse=True)
        assert pairs == expected[::-1][:max_pairs]


@pytest.mark.parametrize("pessimistic", [False, True])
def test_circular_wait_resolves_in_bounded_time(pessimistic: bool) -> None:
    """One transaction holds a and needs b, the other holds b and needs a. One must commit."""

    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        begun_s = asyncio.get_running_loop().time()
        optimistic = TxnOptions(commit_path="plain", lock_ttl_ms=500)
        locking = TxnOptions(pessimistic=pessimistic, commit_path="plain", lock_ttl_ms=500)

        async def both(txn: Transaction, *keys: bytes) -> bool:
            try:
                for key in keys:
                    await txn.put(key, b"v")
                    await asyncio.sleep(0.01)
                await txn.commit()
            except Definite:
                await txn.rollback()
                return False
            return True

        older, newer = await client.begin(locking), await client.begin(optimistic)
        results = await asyncio.gather(both(older, b"a", b"b"), both(newer, b"b", b"a"))
        assert any(results)
        took_s = asyncio.get_running_loop().time() - begun_s
        assert took_s < 3.0

    for seed in range(3):
        on_cluster(main, seed=seed)


@pytest.mark.parametrize("pessimistic", [False, True])
def test_insert_of_an_existing_key_fails(pessimistic: bool) -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        await commit_values(client, a=b"1")
        for keys in ([b"a"], [b"b", b"b"]):
            txn = await client.begin(TxnOptions(pessimistic=pessimistic))
            with pytest.raises(Definite, match="already-exists"):
                [await txn.insert(key, b"2") for key in keys]
            await txn.rollback()
        if pessimistic:
            txn = await client.begin(TxnOptions(pessimistic=True))
            assert await txn.get_for_update(b"a") == b"1"
            with pytest.raises(Definite, match="already-exists"):
                await txn.insert(b"a", b"2")
            await txn.rollback()
        optimistic = await client.begin()
        await optimistic.insert(b"c", b"2")
        await commit_values(client, c=b"1")
        with pytest.raises(Definite, match="write-conflict"):
            await optimistic.commit()

    on_cluster(main)


@pytest.mark.parametrize("isolation", get_args(TxnIsolation))
def test_insert_detects_a_committed_key_that_is_still_locked(isolation: Any) -> None:
    """The insert must detect it, because the prewrite of a later overwrite would not."""

    async def main(cluster: Cluster) -> None:
        client = cluster.client()

        async def drop_client(step: str, _: Any) -> None:
            if step == "before-commit-secondaries":
                raise Dropped

        await cluster.split(b"b")
        half_committed = await client.begin(hook=drop_client)
        await half_committed.put(b"a", b"1")
        await half_committed.put(b"c", b"1")
        await half_committed.commit()
        txn = await client.begin(TxnOptions(isolation=isolation))
        with pytest.raises(Definite, match="already-exists"):
            await txn.insert(b"c", b"2")

    on_cluster(main)


@pytest.mark.parametrize(
    ("isolation", "both_commit"), [("snapshot", True), ("serializable", False)]
)
def test_write_skew_is_allowed_by_snapshot_but_not_by_serializable(
    isolation: Any, both_commit: bool
) -> None:
    async def main(cluster: Cluster) -> list[str]:
        client = cluster.client()
        await commit_values(client, x=b"1", y=b"1")
        await cluster.split(b"y")
        txns = [await client.begin(TxnOptions(isolation=isolation)) for _ in range(2)]
        for txn, own_key in zip(txns, (b"x", b"y"), strict=True):
            assert len(await txn.batch_get([b"x", b"y"])) == 2
            await txn.put(own_key, b"0")
        return [await commit_outcome(txn) for txn in txns]

    assert on_cluster(main) == (["ok", "ok"] if both_commit else ["ok", "write-conflict"])


@pytest.mark.parametrize("path", PATHS)
def test_serializable_transaction_does_not_overwrite_an_unseen_write(path: Any) -> None:
    """Locking the key later does not help, because a lock only excludes later writers."""
    reads: tuple[tuple[str, Any], ...] = (("get", b"x"), ("batch_get", [b"x"]), ("scan", b""))
    outcomes = (("snapshot", "ok"), ("serializable", "write-conflict"))

    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        for (method, argument), (isolation, outcome) in itertools.product(reads, outcomes):
            await commit_values(client, x=b"1")
            txn = await client.begin(
                TxnOptions(pessimistic=True, isolation=isolation, commit_path=path)  # type: ignore[arg-type]
            )
            await getattr(txn, method)(argument)
            await commit_values(client, x=b"2")
            await txn.put(b"x", b"3")
            assert await commit_outcome(txn) == outcome

    on_cluster(main)


@pytest.mark.parametrize("path", get_args(CommitPath))
@pytest.mark.parametrize(("deleted", "outcome"), [(False, "write-conflict"), (True, "ok")])
def test_new_key_in_a_scanned_range_is_a_conflict(
    path: Any, deleted: bool, outcome: str
) -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        await cluster.split(b"m")
        txn = await client.begin(TxnOptions(isolation="serializable", commit_path=path))
        assert await txn.scan(b"k", b"z") == []
        await txn.put(b"a", b"1")
        await txn.put(b"z", b"1")
        await commit_values(client, q=b"new")
        if deleted:
            await client.regions.background.wait_idle()
            await commit_values(client, q=None)
        assert await commit_outcome(txn) == outcome

    on_cluster(main)


@pytest.mark.parametrize(
    ("start", "end", "limit", "reverse", "covered"),
    [
        (b"a", b"z", 3, False, (b"a", b"z")),
        (b"a", b"", 2, False, (b"a", b"d\0")),
        (b"z", b"a", 3, True, (b"a", b"z")),
        (b"", b"", 2, True, (b"b", b"")),
    ],
)
def test_scanned_range_ends_at_the_last_key_if_the_limit_was_reached(
    start: bytes, end: bytes, limit: int, reverse: bool, covered: tuple[bytes, bytes]
) -> None:
    keys = [b"d", b"b"] if reverse else [b"b", b"d"]
    scanned = ScannedRange.from_scan(start, end, keys, limit, reverse)
    assert scanned == ScannedRange(*covered, frozenset(keys))


async def commit_outcome(txn: Transaction) -> str:
    """Commit, and return the error code or "ok"."""
    try:
        await txn.commit()
    except Definite as error:
        return error.code
    return "ok"


def test_transaction_releases_its_locks_at_its_time_limit() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        options = TxnOptions(pessimistic=True, lock_ttl_ms=60_000, limit_s=3.0)
        txn = await client.begin(options)
        await txn.put(b"x", b"1")
        await asyncio.sleep(3.5)
        await client.run(lambda other: other.put(b"x", b"2"), SHORT_TTL)
        assert await client.timestamp() - txn.facts.start_ts < 5_000 << 18, (
            "the second transaction must not wait for the TTL"
        )
        assert not txn.over, "the caller has not seen the error yet"
        with pytest.raises(Definite, match="txn-timeout"):
            await txn.put(b"x", b"3")
        assert await commit_outcome(txn) == "txn-timeout"

    on_cluster(main)


def test_read_committed_sees_later_commits() -> None:
    async def main(cluster: Cluster) -> list[Any]:
        client = cluster.client()
        await commit_values(client, x=b"1")
        reads = []
        for isolation in ("snapshot", "read-committed"):
            txn = await client.begin(TxnOptions(isolation=isolation))  # type: ignore[arg-type]
            first_value = await txn.get(b"x")
            await commit_values(client, x=(first_value or b"") + b"+")
            reads.append((first_value, await txn.get(b"x")))
        return reads

    assert on_cluster(main) == [(b"1", b"1"), (b"1+", b"1++")]


def test_transaction_at_a_past_timestamp_is_read_only() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        await commit_values(client, x=b"1")
        old_version = await client.timestamp()
        await commit_values(client, x=b"2")
        txn = await client.begin(version=old_version)
        assert await txn.get(b"x") == b"1"
        with pytest.raises(Definite, match="read-only"):
            await txn.put(b"x", b"3")
        await txn.commit()

    on_cluster(main)


def test_safe_timestamp_requires_at_least_one_key() -> None:
    async def main(cluster: Cluster) -> None:
        with pytest.raises(RequestError, match="at least one key"):
            await cluster.client().safe_timestamp([])

    on_cluster(main)


async def holder(client: TxnClient, heartbeat_s: float) -> str:
    """Lock x, do nothing for three times the TTL, then write and commit."""
    options = TxnOptions(pessimistic=True, lock_ttl_ms=500, heartbeat_s=heartbeat_s)
    txn = await client.begin(options)
    await txn.get_for_update(b"x")
    await asyncio.sleep(1.6)
    try:
        await txn.put(b"x", b"holder")
        await txn.commit()
    except Definite as error:
        return error.code
    return "ok"


@pytest.mark.parametrize(("heartbeat_s", "outcome"), [(0.03, "ok"), (1e3, "aborted")])
def test_heartbeats_keep_locks_alive(heartbeat_s: float, outcome: str) -> None:
    async def main(cluster: Cluster) -> tuple[str, bytes | None]:
        client = cluster.client()
        holding = asyncio.create_task(holder(client, heartbeat_s))
        await asyncio.sleep(0.4)
        await client.run(lambda txn: txn.put(b"x", b"other"), SHORT_TTL)
        holder_outcome = await holding
        await client.run(lambda txn: txn.put(b"y", b""), SHORT_TTL)
        return holder_outcome, await (await client.begin()).get(b"x")

    assert on_cluster(main) == (outcome, b"other")


def test_lost_lock_is_not_reacquired() -> None:
    """A new lock would hide the fact that another transaction has changed the key."""

    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        await commit_values(client, x=b"1")
        paused = TxnOptions(pessimistic=True, lock_ttl_ms=100, heartbeat_s=1e3)
        txn = await client.begin(paused)
        assert await txn.get_for_update(b"x") == b"1"
        lock_timestamps = txn.facts.for_update_ts
        await asyncio.sleep(0.3)
        await commit_values(client, x=None)
        assert await txn.get_for_update(b"x") == b"1"
        assert txn.facts.for_update_ts == lock_timestamps
        with pytest.raises(Definite, match="already-exists"):
            await txn.insert(b"x", b"2")
        await txn.put(b"x", b"2")
        assert await txn.get_for_update(b"x") == b"2"
        assert await commit_outcome(txn) == "aborted"

    on_cluster(main)


@pytest.mark.parametrize(
    ("silent_s", "outcomes"), [(0.0, ["write-conflict", "ok"]), (0.5, ["ok", "aborted"])]
)
def test_serializable_commit_removes_only_expired_locks(
    silent_s: float, outcomes: list[str]
) -> None:
    """The commit encounters locks on keys that it only read, and the store reports no TTL."""

    async def main(cluster: Cluster) -> list[str]:
        client = cluster.client()
        await commit_values(client, x=b"1")
        holding = await client.begin(
            TxnOptions(pessimistic=True, lock_ttl_ms=300, heartbeat_s=1e3)
        )
        await holding.lock([b"x"])
        txn = await client.begin(TxnOptions(pessimistic=True, isolation="serializable"))
        await txn.get(b"x")
        await txn.put(b"y", b"1")
        await asyncio.sleep(silent_s)
        outcome = await commit_outcome(txn)
        await holding.put(b"x", b"2")
        return [outcome, await commit_outcome(holding)]

    assert on_cluster(main) == outcomes


def test_deadlock_aborts_exactly_one_transaction() -> None:
    async def main(cluster: Cluster) -> list[str]:
        client = cluster.client()

        async def lock_both(first: bytes, second: bytes) -> str:
            txn = await client.begin(TxnOptions(pessimistic=True))
            try:
                await txn.get_for_update(first)
                await asyncio.sleep(0.1)
                await txn.get_for_update(second)
                await txn.commit()
            except Definite as error:
                await txn.rollback()
                return error.code
            return "ok"

        return sorted(await asyncio.gather(lock_both(b"a", b"b"), lock_both(b"b", b"a")))

    assert on_cluster(main) == ["deadlock", "ok"]


def test_on_conflict_controls_whether_run_retries() -> None:
    async def main(cluster: Cluster) -> list[Any]:
        client = cluster.client()
        lengths: list[int] = []

        async def body(txn: Transaction) -> None:
            lengths.append(len(await txn.get(b"x") or b""))
            if len(lengths) % 3:
                await commit_values(client, x=b"z" * len(lengths))
            await txn.put(b"x", b"done")

        await client.run(body, TxnOptions())
        with pytest.raises(Definite, match="write-conflict"):
            await client.run(body, TxnOptions(on_conflict="fail"))
        return lengths

    assert on_cluster(main) == [0, 1, 2, 4]


def test_conflict_statistics_count_a_deadlock_and_its_wasted_time() -> None:
    async def main(cluster: Cluster) -> list[Any]:
        clients = [cluster.client(), cluster.client()]
        locked_first: list[bytes] = []
        both_locked = asyncio.Event()

        async def body(txn: Transaction, first: bytes, second: bytes) -> None:
            await txn.put(first, b"v")
            locked_first.append(first)
            if len(locked_first) == 2:
                both_locked.set()
            await both_locked.wait()
            await txn.put(second, b"v")

        options = TxnOptions(pessimistic=True)
        bodies = partial(body, first=b"a", second=b"b"), partial(body, first=b"b", second=b"a")
        await asyncio.gather(
            *(
                client.run(transaction_body, options)
                for client, transaction_body in zip(clients, bodies, strict=True)
            )
        )
        return [gauge["value"] for gauge in conflict_gauges(clients)]

    aborts, deadlocks, wasted_percent = on_cluster(main)
    assert (aborts, deadlocks) == (1, 1)
    assert (
        0 < wasted_percent < 50
    )  # the victim's second attempt and the other transaction both committed


def test_finished_transaction_rejects_further_operations() -> None:
    async def main(cluster: Cluster) -> None:
        client = cluster.client()
        txn = await client.begin()
        await txn.commit()
        for operation in (txn.get(b"x"), txn.put(b"x", b""), txn.commit()):
            with pytest.raises(Definite, match="txn-over"):
                await operation
        optimistic = await client.begin()
        with pytest.raises(Definite, match="not-pessimistic"):
            await optimistic.lock([b"x"])

    on_cluster(main)
