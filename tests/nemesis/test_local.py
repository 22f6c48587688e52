"""On real processes, each fault takes effect, proves it, and is healed by its stop."""

from __future__ import annotations

import asyncio

import pytest

from .conftest import NODES, Stand, effects

pytestmark = pytest.mark.processes

LINKS = tuple((i, j) for i in NODES[:3] for j in NODES[:3] if i != j)


async def _await_links(stand: Stand) -> None:
    """Wait until all links work. Newly started nodes connect to each other with backoff."""
    for _ in range(5):
        if all((await stand.testbed.net.reach(LINKS, timeout_s=2)).values()):
            return
    raise AssertionError("the links did not come up")


def test_link_and_process_faults_take_effect(local) -> None:
    async def body(stand: Stand) -> None:
        await _await_links(stand)
        value = await stand.start("partition", shape="isolate-leader")
        cut = {tuple(pair) for pair in value["parameters"]["cut"]}
        assert effects(value) == [True] * 4
        reached = await stand.testbed.net.reach(LINKS, timeout_s=0.3)
        assert [link for link in LINKS if not reached[link]] == [x for x in LINKS if x in cut]
        assert effects(await stand.stop("partition")) == [True] * 4

        leader = await stand.leader()
        for fault, state in (("kill", "absent"), ("power", "absent"), ("pause", "stopped")):
            value = await stand.start(fault, leader)
            assert effects(value) == [True]
            assert (await stand.testbed.node(leader).observe()).process == state
            if fault == "kill":
                assert effects(await stand.start("pause", leader, id="p")) == ["kill"]
                assert set(effects(await stand.start("partition", leader, id="c"))) == {"kill"}
                sizes = {"delta_ms": 5000}
                assert effects(await stand.start("clock-jump", leader, **sizes)) == ["kill"]
                await stand.stop("partition", id="c")
                await stand.stop("pause", id="p")
            assert effects(await stand.stop(fault)) == [True]
            assert (await stand.testbed.node(leader).observe()).process == "running"

        await _await_links(stand)
        assert effects(await stand.start("delay", "n1", delay_ms=40, jitter_ms=10)) == [True]
        assert (await stand.testbed.net.round_trip_ms("n1", "n2") or 0) >= 80
        await stand.stop("delay")
        trips = [await stand.testbed.net.round_trip_ms("n1", "n2") or 1e9 for _ in range(5)]
        assert min(trips) < 80
        value = await stand.start("rate", "n1", rate_kbps=50.0)
        assert effects(value) == [True], value["proof"]
        await stand.stop("rate")
        assert stand.testbed.crashes() == ()

    local(body)


def test_clock_faults_take_effect(local) -> None:
    async def body(stand: Stand) -> None:
        async def off_ms(name: str) -> float:
            observation = await stand.testbed.node(name).observe()
            assert observation.wall_ns is not None
            return (observation.wall_ns - observation.base_wall_ns) / 1e6

        value = await stand.start("clock-jump", "n1", "n2", delta_ms=60_000)
        assert effects(value) == [True, True]
        assert await off_ms("n1") == pytest.approx(60_000, abs=500)
        value = await stand.start("clock-strobe", "n3", delta_ms=30_000, period_ms=60)
        assert effects(value) == [True]
        assert effects(await stand.stop("clock-strobe")) == [True]
        assert abs(await off_ms("n3")) < 500
        value = await stand.start("clock-drift", "all", rate=0.1)
        assert effects(value) == [True] * 3
        await asyncio.sleep(1)
        assert effects(await stand.stop("clock-drift")) == [True] * 3
        assert max([abs(await off_ms(name)) for name in NODES[:3]]) < 500
        await stand.heal()

    local(body)


def test_injectors_without_effect_are_disproven(local) -> None:
    async def body(stand: Stand) -> None:
        await _await_links(stand)
        sizes = {"delta_ms": 50, "period_ms": 40, "rate": 0.1}
        for fault in ("kill", "power", "pause"):
            assert effects(await stand.start(fault, "n1")) == [False]
            await stand.stop(fault)
        assert effects(await stand.start("partition", shape="isolate-leader")) == [False] * 4
        await stand.stop("partition")
        for fault in ("clock-jump", "clock-strobe", "clock-drift"):
            assert effects(await stand.start(fault, "n1", **sizes)) == [False]
            if fault != "clock-jump":
                await stand.stop(fault)
        # On a busy machine an echo can be slow without a fault, which makes the proof inconclusive.
        results = [
            effects(await stand.start("delay", "n1", delay_ms=300, id=str(number)))[0]
            for number in range(2)
        ]
        assert results[0] is False
        assert results[1] == "delay", "the ledger records the first delay as active"

    local(body, inert=True)


def test_disk_faults_take_effect(local) -> None:
    async def body(stand: Stand) -> None:
        await _await_links(stand)
        await stand.load(3)
        await stand.start("disk-slow", "all", extra_ms=150.0)
        await asyncio.sleep(2)
        assert effects(await stand.stop("disk-slow")) == [True] * 3
        for fault, words in (
            ("disk-full", "No space left on device"),
            ("bit-flip", "raft.log is corrupt at byte"),
            ("truncate", "the node kept running"),
        ):
            value = await stand.start(fault, "leader")
            assert effects(value) == [True], value["proof"]
            assert words in value["proof"][0]["observed"]
            await stand.stop(fault)
            assert stand.testbed.node(value["targets"][0]).state().status == "running"
            await stand.leader()
        await stand.heal()

    local(body)
