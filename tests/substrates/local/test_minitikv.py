"""minitikv nodes as processes: gRPC links during partitions, and disks after power loss."""

from __future__ import annotations

import asyncio
import time

import pytest

from splitbrain.contracts.fault import Shape
from splitbrain.env.random import Random
from splitbrain.systems.minitikv.system import MinitikvSystem

pytestmark = pytest.mark.processes

NODES = ("n1", "n2", "n3")
LINKS = tuple((a, b) for a in NODES for b in NODES if a != b)
AROUND_N1 = (("n1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1"))


class RealTime:
    """A Pacer that uses real time."""

    def monotonic_ns(self) -> int:
        return time.monotonic_ns()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


@pytest.fixture
def cluster(local_case):
    """Starts minitikv, and calls a test body with the testbed and the running system."""

    def run(body, **options) -> None:
        local_case.options |= {"scale": 1 / 3, **options}
        local_case.power = True

        async def with_system(testbed) -> None:
            spec = local_case.run_info().spec
            running = await MinitikvSystem().start(spec, testbed, Random(7), RealTime())
            await running.ready()
            await body(testbed, running)

        local_case.run(with_system, start=False)

    return run


def expected_reach(cut):
    return {link: link not in cut for link in LINKS}


@pytest.mark.deep_except("hold")
@pytest.mark.parametrize("mode", ["hold", "reset"])
def test_a_link_stays_cut_and_recovers_after_healing(cluster, mode) -> None:
    async def body(testbed, running) -> None:
        assert await testbed.net.reach(LINKS, timeout_s=3) == expected_reach(())
        for cut in (AROUND_N1, (("n1", "n2"),)):
            await testbed.net.cut("a", cut)
            for _ in range(2):
                assert await testbed.net.reach(LINKS, timeout_s=0.4) == expected_reach(cut)
                await asyncio.sleep(0.2)
            await testbed.net.heal("a")
            assert await testbed.net.reach(LINKS, timeout_s=10) == expected_reach(())
        assert testbed.crashes() == ()

    cluster(body, **{"cut-mode": mode})


@pytest.mark.deep
@pytest.mark.parametrize("mode", ["hold", "reset"])
def test_a_link_recovers_after_a_long_partition(cluster, mode) -> None:
    async def body(testbed, running) -> None:
        await testbed.net.cut("a", AROUND_N1)
        await asyncio.sleep(25)
        assert await testbed.net.reach(LINKS, timeout_s=0.5) == expected_reach(AROUND_N1)
        await testbed.net.heal("a")
        assert await testbed.net.reach(LINKS, timeout_s=10) == expected_reach(())

    cluster(body, **{"cut-mode": mode})


def test_delay_clock_and_power_faults_take_effect(cluster) -> None:
    async def body(testbed, running) -> None:
        net = testbed.net
        await net.reach(LINKS, timeout_s=3)
        await net.shape("d", (("n1", "n2"), ("n2", "n1")), Shape(delay_ms=50))
        delayed_ms = await net.round_trip_ms("n1", "n2")
        assert delayed_ms >= 100
        await net.heal("d")
        assert min([await net.round_trip_ms("n1", "n2") for _ in range(5)]) < delayed_ms / 2
        session = await running.kv("n1")
        await session.put("k", 1)
        leader = (await running.primaries())[0]
        other = next(name for name in NODES if name != leader)
        await testbed.clock.jump(other, -60_000)
        observation = await testbed.node(other).observe()
        assert (observation.wall_ns - observation.base_wall_ns) / 1e6 == pytest.approx(
            -60_000, abs=50
        )
        await testbed.slow_disk(other, 20)
        await testbed.node(leader).power()
        assert (await testbed.node(leader).observe()).process == "absent"
        await testbed.node(leader).restart()
        await running.ready()
        assert await session.get("k") == 1, "an acknowledged write must survive a power loss"
        await session.close()
        await running.stop()
        assert testbed.crashes() == (), "a stop or a power loss is not a crash"

    cluster(body)
