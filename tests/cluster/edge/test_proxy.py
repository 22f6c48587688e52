"""A proxy with an in-memory cluster: offline operation and queue corruption."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import shutil
import sqlite3
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from splitbrain.cluster.edge import core as core_module
from splitbrain.cluster.edge import queue as queue_module
from splitbrain.cluster.edge.core import Answer, Batch, deliver
from splitbrain.cluster.edge.proxy import EdgeOptions, EdgeProxy
from splitbrain.cluster.edge.queue import Queue
from splitbrain.env.random import Random
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import Definite, HostError, Undetermined

NAMES = (f"queue-{number}" for number in count())


class Cluster:
    """An in-memory cluster with a link that can go down or lose responses."""

    def __init__(self) -> None:
        self.keys: dict[str, bytes] = {}
        self.linked = True
        self.answers_lost = 0

    async def get(self, key: str) -> bytes | None:
        return self.keys.get(key)

    async def put(self, key: str, value: bytes) -> None:
        self.keys[key] = value

    async def delete(self, key: str) -> None:
        self.keys.pop(key, None)

    async def exchange(self, batch: Batch) -> Answer:
        if not self.linked:
            raise Definite("unreachable")
        answer = await deliver(self, batch)
        if self.answers_lost:
            self.answers_lost -= 1
            raise Undetermined("timeout")
        return answer


class Clock:
    """A clock that advances only during sleeps."""

    now_ns = 0

    def monotonic_ns(self) -> int:
        return self.now_ns

    async def sleep(self, seconds: float) -> None:
        self.now_ns += round(seconds * 1e9)
        await asyncio.sleep(0)


class Device:
    """Runs proxies with the same queue file, one after another."""

    def __init__(self, path: Path, cluster: Cluster) -> None:
        self.path = path
        self.cluster = cluster
        self.clock = Clock()
        self.log: list[str] = []

    def run(self, use: Callable[[EdgeProxy], Awaitable[None]], **options: int) -> None:
        async def main() -> None:
            queue = Queue(self.path)
            proxy = EdgeProxy(
                queue,
                self.cluster.exchange,
                self.clock,
                lambda: next(NAMES),
                options=EdgeOptions(max_age_s=10, **options),
                log=self.log.append,
            )
            task = asyncio.create_task(proxy.run())
            try:
                async with asyncio.timeout(10):
                    await use(proxy)
            finally:
                await end_tasks([task])
                queue.close()

        asyncio.run(main())


@pytest.fixture
def device(tmp_path: Path) -> Device:
    return Device(tmp_path / "queue.db", Cluster())


def appends(*numbers: int) -> Callable[[EdgeProxy], Awaitable[None]]:
    async def use(proxy: EdgeProxy) -> None:
        for number in numbers:
            proxy.write("append", "log", b"%d " % number)

    return use


async def wait_delivered(proxy: EdgeProxy) -> None:
    await proxy.wait_delivered(proxy.status().last)


def test_proxy_works_offline_until_the_cache_is_too_old(device: Device) -> None:
    device.cluster.keys["log"] = b"0 "

    async def use(proxy: EdgeProxy) -> None:
        assert (await proxy.read("log")).value == b"0 "
        device.cluster.linked = False
        device.clock.now_ns += 9 * 10**9
        proxy.write("append", "log", b"1 ")
        reading = await proxy.read("log")
        assert reading.value == b"0 1 "
        assert 9 <= reading.age_ns / 1e9 < 10
        device.clock.now_ns += 2 * 10**9
        with pytest.raises(Definite, match="no-link"):
            await proxy.read("log")
        proxy.write("put", "log", b"new ")
        assert (await proxy.read("log")).value == b"new "
        device.cluster.linked = True
        await wait_delivered(proxy)

    device.run(use)
    assert device.cluster.keys["log"] == b"new "


def test_lost_responses_and_repeated_numbers_take_effect_once(device: Device) -> None:
    device.cluster.answers_lost = 2

    async def use(proxy: EdgeProxy) -> None:
        assert [proxy.write("append", "log", b"%d " % n, number=n) for n in (5, 5, 8, 5)] == [
            5,
            5,
            8,
            5,
        ]
        await wait_delivered(proxy)

    device.run(use)
    device.run(wait_delivered)
    assert device.cluster.keys["log"] == b"5 8 "


def assert_stale(proxy: EdgeProxy, number: int, value: bytes, key: str = "log") -> None:
    with pytest.raises(
        Definite,
        match=f"stale-number: write number {number} was rejected because it is not greater",
    ):
        proxy.write("append", key, value, number=number)


def test_only_an_identical_retry_may_reuse_a_number(device: Device) -> None:
    async def write(proxy: EdgeProxy) -> None:
        assert proxy.write("append", "log", b"a ") == 1
        proxy.write("append", "log", b"b ", number=3)
        proxy.write("append", "log", b"c ", number=4)
        await retry(proxy)

    async def retry(proxy: EdgeProxy) -> None:
        assert proxy.write("append", "log", b"b ", number=3) == 3
        assert_stale(proxy, 1, b"a ")  # identical to the unnumbered write, but not a retry
        assert_stale(proxy, 2, b"b ")
        assert_stale(proxy, 3, b"c ")
        assert_stale(proxy, 3, b"b ", key="other")
        with pytest.raises(Definite, match="stale-number"):
            proxy.write("put", "log", b"b ", number=3)
        await wait_delivered(proxy)

    device.run(write)
    device.run(retry)
    assert device.cluster.keys["log"] == b"a b c "


def test_receipts_are_limited(device: Device, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_module, "RECEIPTS_MAX", 2)

    async def write(proxy: EdgeProxy) -> None:
        for number in (1, 2, 3):
            proxy.write("append", "log", b"x", number=number)
        await retry(proxy)

    async def retry(proxy: EdgeProxy) -> None:
        assert_stale(proxy, 1, b"x")
        assert proxy.write("append", "log", b"x", number=2) == 2

    device.run(write)
    device.run(retry)


def test_retry_of_a_write_lost_to_corruption_is_not_acknowledged(device: Device) -> None:
    async def write(proxy: EdgeProxy) -> None:
        for number in (1, 2, 3):
            proxy.write("append", "log", b"%d " % number, number=number)

    async def retry(proxy: EdgeProxy) -> None:
        assert_stale(proxy, 2, b"2 ")
        assert proxy.write("append", "log", b"3 ", number=3) == 3
        await wait_delivered(proxy)

    device.run(write)
    device.path.write_bytes(device.path.read_bytes().replace(b"log2 ", b"log7 "))
    device.run(retry)
    device.run(retry)  # with the queue that has replaced the damaged one
    assert device.cluster.keys["log"] == b"1 3 "


def test_queue_from_the_previous_release_is_fully_delivered(device: Device) -> None:
    """Version 0.1.0 wrote the file: write 1 was delivered, and 2, 5, 6 and 7 are pending."""
    fixture = Path(__file__).with_name("queue_without_receipts.db.gz")
    device.path.write_bytes(gzip.decompress(fixture.read_bytes()))
    device.cluster.keys = {"log": b"1 ", "gone": b"x", "splitbrain-edge/old": b"1 writer"}

    async def use(proxy: EdgeProxy) -> None:
        assert (proxy.status().identity, proxy.status().damage) == ("old", "")
        assert proxy.write("append", "log", b"2 ", number=2) == 2
        assert_stale(proxy, 7, b"new ")
        proxy.write("append", "log", b"8 ", number=8)
        await wait_delivered(proxy)

    device.run(use)
    device.run(use)
    data = {
        k: v for k, v in device.cluster.keys.items() if not k.startswith("splitbrain-edge/")
    }
    assert data == {"log": b"1 2 7 8 ", "größe": b"\xff"}


def test_full_queue_rejects_writes_and_keeps_existing_ones(device: Device) -> None:
    device.cluster.linked = False

    async def fill(proxy: EdgeProxy) -> None:
        await appends(1, 2)(proxy)
        with pytest.raises(Definite, match=r"queue-full: .* 2 writes are already waiting"):
            proxy.write("append", "log", b"3 ")

    device.run(fill, waiting_max=2)
    device.cluster.linked = True
    device.run(wait_delivered)
    assert device.cluster.keys["log"] == b"1 2 "


def test_full_disk_rejects_writes_and_keeps_existing_ones(device: Device) -> None:
    device.cluster.linked = False

    async def fill(proxy: EdgeProxy) -> None:
        await appends(1)(proxy)
        pages = proxy._queue._database.execute("PRAGMA page_count").fetchone()[0]
        proxy._queue._database.execute(f"PRAGMA max_page_count = {pages}")
        with pytest.raises(Definite, match="queue-full: database or disk is full"):
            proxy.write("append", "log", b"x" * 100_000)
        assert proxy.status().waiting == 1

    device.run(fill)
    device.cluster.linked = True
    device.run(wait_delivered)
    assert device.cluster.keys["log"] == b"1 "


def test_damaged_queue_delivers_its_intact_writes_before_it_is_replaced(device: Device) -> None:
    device.cluster.linked = False
    device.run(appends(1, 2, 3))
    content = device.path.read_bytes()
    assert content.count(b"log2 ") == 1
    device.path.write_bytes(content.replace(b"log2 ", b"log7 "))

    async def use(proxy: EdgeProxy) -> None:
        with pytest.raises(
            Definite, match="queue-damaged: 1 of 4 rows have an invalid checksum"
        ):
            proxy.write("append", "log", b"4 ")
        device.cluster.linked = True
        await wait_delivered(proxy)
        proxy.write("append", "log", b"4 ")
        await wait_delivered(proxy)

    device.run(use)
    assert device.cluster.keys["log"] == b"1 3 4 "
    assert "until the 2 undamaged writes have been delivered" in device.log[1]
    assert device.path.with_name("queue.db.damaged-1").exists()
    assert len([key for key in device.cluster.keys if key.startswith("splitbrain-edge/")]) == 2


@pytest.mark.parametrize("kept_bytes", [0, 50, 4096, 5000])
def test_truncated_queue_restarts_with_a_new_identity(kept_bytes: int, device: Device) -> None:
    device.run(appends(1, 2))
    device.run(wait_delivered)
    device.path.write_bytes(device.path.read_bytes()[:kept_bytes])

    async def use(proxy: EdgeProxy) -> None:
        await wait_delivered(proxy)
        await appends(3)(proxy)
        await wait_delivered(proxy)

    device.run(use)
    assert device.cluster.keys["log"] == b"1 2 3 "


def test_proxies_with_copies_of_one_queue_each_deliver_their_own_writes(
    device: Device, tmp_path: Path
) -> None:
    device.run(appends(1))
    other = Device(tmp_path / "copy.db", device.cluster)
    shutil.copy(device.path, other.path)

    async def use(proxy: EdgeProxy) -> None:
        await appends(int(device.cluster.keys["log"].split()[-1]) + 1)(proxy)
        await wait_delivered(proxy)

    device.run(wait_delivered)
    device.run(use)
    device.cluster.answers_lost = 2
    other.run(use)
    device.run(use)
    assert device.cluster.keys["log"] == b"1 2 3 4 "


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fixture", ["", "queue_without_receipts", "queue_without_origins"])
def test_restored_and_cloned_queues_deliver_each_write_once(
    fixture: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In the files of earlier releases, append 1 was delivered, and 2 and 7 are pending."""
    monkeypatch.setattr(core_module, "BATCH_WRITES_MAX", 2)
    stream, cluster, values = Random(seed).stream("copies"), Cluster(), count(10)
    first = Device(tmp_path / "first.db", cluster)
    acknowledged: dict[Device, list[int]] = {first: []}
    if fixture:
        packed = Path(__file__).with_name(f"{fixture}.db.gz").read_bytes()
        first.path.write_bytes(gzip.decompress(packed))
        cluster.keys = {"log": b"1 ", "splitbrain-edge/old": b"1 writer"}
        acknowledged[first] = [1, 2, 7]

    def assert_once_in_order(log: bytes | None, device: Device) -> None:
        own = acknowledged[device]
        assert [value for value in map(int, (log or b"").split()) if value in own] == own

    async def use(device: Device, proxy: EdgeProxy) -> None:
        for _ in range(stream.randint(0, 5)):
            acknowledged[device].append(next(values))
            await appends(acknowledged[device][-1])(proxy)
            if stream.random() < 0.3:  # a copy of a queue that is in use
                copy = Device(tmp_path / f"{len(acknowledged)}.db", cluster)
                shutil.copy(device.path, copy.path)
                acknowledged[copy] = [*acknowledged[device]]
            with contextlib.suppress(Definite):
                assert_once_in_order((await proxy.read("log")).value, device)

    for _ in range(15):
        cluster.linked, cluster.answers_lost = stream.random() < 0.4, stream.randint(0, 1)
        device = stream.choice([*acknowledged])
        device.run(partial(use, device), pause_s=1)
    cluster.linked = True
    for device in acknowledged:
        device.run(wait_delivered)
    for device in acknowledged:
        assert_once_in_order(cluster.keys["log"], device)


def test_queue_cannot_be_opened_twice(device: Device) -> None:
    queue = Queue(device.path)
    with pytest.raises(HostError, match="another proxy is using it"):
        Queue(device.path)
    queue.close()
    sqlite3.connect(device.path).close()


def test_bit_flips_never_lose_a_write_silently(device: Device) -> None:
    device.cluster.linked = False
    device.run(appends(*range(1, 200)))
    original, queue = device.path.read_bytes(), Queue(device.path)
    content = queue.read()
    queue.close()
    assert (len(content.writes), content.damage) == (199, "")
    stream = Random(1).stream("flips")
    positions = [*range(100), *(int(stream.random() * len(original)) for _ in range(200))]
    for position in positions:
        flipped = bytearray(original)
        flipped[position] ^= 1 << int(stream.random() * 8)
        device.path.write_bytes(flipped)
        queue = Queue(device.path)
        damaged_content = queue.read()
        queue.close()
        assert damaged_content == content or damaged_content.damage, f"byte {position}"
        assert set(damaged_content.writes) <= set(content.writes), f"byte {position}"
