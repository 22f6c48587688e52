"""Simulated nodes: starts, kills, pauses, crashes, clocks, disks and control requests."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from sim_toys import (
    MS,
    Bench,
    CounterShell,
    EchoShell,
    Message,
    TickShell,
    Toy,
    on_bench,
    run_info_of,
)

from splitbrain.contracts.testbed import Program
from splitbrain.errors import HarnessError, NodeFailed, Unsupported
from splitbrain.substrates.sim import SimSubstrate


def test_an_external_program_is_rejected() -> None:
    async def test(bench: Bench) -> None:
        node = bench.testbed.node("n1")
        await node.kill()
        with pytest.raises(Unsupported, match=r"'postgres'.*--on local"):
            await node.start(Program(name="postgres", argv=("postgres",)))

    on_bench(Toy, test)


def test_a_kill_keeps_written_data_and_a_power_loss_keeps_synced_data() -> None:
    async def count(bench: Bench, fault: str) -> tuple[int, int]:
        node = bench.testbed.node("n1")
        for _ in range(3):
            await bench.request("n1", "add")
        for _ in range(40):
            with pytest.raises(TimeoutError):
                await bench.request("n1", "add without sync", timeout_s=0.01)
        assert await bench.request("n1", "get") == "43"
        await getattr(node, fault)()
        assert node.state().status == "killed"
        await node.restart()
        assert node.state().incarnation == 2
        after = int(await bench.request("n1", "get"))
        status = await node.control("status", {})
        assert status == {"count": after}
        return after, bench.events[-1]["count"]

    assert on_bench(CounterShell, lambda bench: count(bench, "kill")) == (43, 43)
    counts = {on_bench(CounterShell, lambda b: count(b, "power"), seed=s)[0] for s in range(12)}
    assert min(counts) == 3
    assert len(counts) > 2


def test_messages_in_flight_to_a_killed_node_are_lost() -> None:
    async def test(bench: Bench) -> None:
        node = bench.testbed.node("n2")
        await bench.send("n1", ["n2"], ["in flight"])
        await node.kill()
        await bench.send("n1", ["n2"], ["while down"])
        await asyncio.sleep(0.1)
        assert bench.testbed.crashes() == ()
        await bench.send("n1", ["n2"], ["just before the restart"])
        await node.restart()
        await asyncio.sleep(0.1)
        await bench.send("n1", ["n2"], ["after the restart"])
        await asyncio.sleep(0.1)
        assert bench.received("n2") == ["after the restart"]
        counts = await bench.testbed.net.counts()
        assert (counts["n1", "n2"].sent, counts["n1", "n2"].received) == (4, 1)

    on_bench(EchoShell, test)


def test_messages_from_a_killed_node_still_arrive() -> None:
    async def test(bench: Bench) -> None:
        await bench.send("n1", ["n2"], ["last words"])
        await bench.testbed.node("n1").kill()
        await asyncio.sleep(0.1)
        assert bench.received("n2") == ["last words"]

    on_bench(EchoShell, test)


def test_a_paused_node_holds_events_and_delivers_them_in_order() -> None:
    async def test(bench: Bench) -> None:
        node = bench.testbed.node("n2")
        await node.pause()
        for number in range(20):
            await bench.send("n1", ["n2"], [f"{number}"])
            await asyncio.sleep(0.003)
        call = asyncio.create_task(bench.request("n2", "request", timeout_s=60))
        await asyncio.sleep(5)
        assert bench.received("n2") == []
        assert not call.done()
        await bench.send("n1", ["n2"], ["fresh"])
        await asyncio.sleep(0.001)
        # "fresh" arrives just as the node resumes, and must follow the held messages.
        await node.resume()
        assert node.state().status == "running"
        assert await call == "n2: request"
        assert bench.received("n2") == [*map(str, range(20)), "request", "fresh"]

    on_bench(EchoShell, test)


def test_timers_and_disk_completions_wait_until_the_node_resumes() -> None:
    async def test(bench: Bench) -> None:
        node = bench.testbed.node("n1")
        await asyncio.sleep(1)
        ticks = (await node.control("status", {}))["ticks"]
        await node.pause()
        await asyncio.sleep(1)
        assert sum(e["node"] == "n1" for e in bench.events) == ticks
        await node.resume()
        await asyncio.sleep(0.0005)
        own_events = [e for e in bench.events if e["node"] == "n1"]
        assert len(own_events) == ticks + 1
        assert 980 * MS < own_events[-1]["late_ns"] <= 1000 * MS

    on_bench(TickShell, test)

    async def disk_test(bench: Bench) -> None:
        node = bench.testbed.node("n1")
        call = asyncio.create_task(bench.request("n1", "add", timeout_s=60))
        # The request has arrived, and its sync takes another 0.5 ms
        await asyncio.sleep(0.0015)
        await node.pause()
        await asyncio.sleep(1)
        assert not call.done()
        await node.resume()
        assert await call == "1"

    on_bench(CounterShell, disk_test)


def test_a_kill_discards_held_events() -> None:
    async def test(bench: Bench) -> None:
        node = bench.testbed.node("n2")
        await node.pause()
        await bench.send("n1", ["n2"], ["held"])
        call = asyncio.create_task(bench.request("n2", "held request", timeout_s=60))
        await asyncio.sleep(1)
        await node.kill()
        with pytest.raises(EOFError):
            await call
        await node.restart()
        await asyncio.sleep(1)
        assert bench.received("n2") == []

    on_bench(EchoShell, test)


class TimerCrash(Toy):
    def start(self) -> None:
        self.env.clock.call_at(self.env.clock.monotonic_ns() + MS, self.fall)

    def fall(self) -> None:
        raise SystemExit(3)


class DiskCrash(Toy):
    def start(self) -> None:
        self.env.disk.fsync("log", self.fall)

    def fall(self, error: Exception | None) -> None:
        raise RuntimeError("in a completion")


class StartCrash(Toy):
    def start(self) -> None:
        if self.env.disk.read("mark"):
            raise RuntimeError("cannot recover")
        self.env.disk.append("mark", b"x")


@pytest.mark.parametrize(
    ("build", "reason"), [(TimerCrash, "SystemExit: 3"), (DiskCrash, "in a completion")]
)
def test_exceptions_in_timers_and_disk_completions_are_crashes(build: Any, reason: str) -> None:
    async def test(bench: Bench) -> None:
        await asyncio.sleep(0.1)
        crashes = bench.testbed.crashes()
        assert sorted(crash.node for crash in crashes) == ["n1", "n2", "n3"]
        for crash in crashes:
            assert reason in crash.reason
            assert "(test_node.py:" in crash.reason
            assert any("Traceback" in line for line in crash.log)

    on_bench(build, test)


def test_a_failed_start_raises_and_a_failed_restart_is_a_crash() -> None:
    def broken(env: Any) -> Any:
        raise ValueError("bad configuration")

    async def test(bench: Bench) -> None:
        node = bench.testbed.node("n1")
        await node.kill()
        await node.restart()
        assert node.state().status == "exited"
        (crash,) = bench.testbed.crashes()
        assert "RuntimeError: cannot recover" in crash.reason
        with pytest.raises(NodeFailed, match="bad configuration") as caught:
            await node.start(Program(name="broken", build=broken))
        assert any("Traceback" in line for line in caught.value.log_tail)
        assert bench.testbed.crashes() == ()

    on_bench(StartCrash, test)


def test_callbacks_of_a_killed_node_never_run() -> None:
    async def test(bench: Bench) -> None:
        for _ in range(50):
            await asyncio.sleep(0.0123)
            for node in bench.testbed.nodes.values():
                await node.kill()
                count = len(bench.events)
                await asyncio.sleep(0.05)
                assert all(event["node"] != node.name for event in bench.events[count:])
                await node.restart()

    on_bench(TickShell, test)


def test_control_requests_reach_the_shell_or_fail_with_a_reason() -> None:
    async def test(bench: Bench) -> None:
        node = bench.testbed.node("n1")
        assert await node.control("send", {"to": ["n2"], "words": ["a"]}) == {"sent": 1}
        with pytest.raises(ValueError, match="unknown verb 'dance'"):
            await node.control("dance", {})
        await node.pause()
        with pytest.raises(TimeoutError):
            await node.control("status", {}, timeout_s=0.5)
        await node.resume()
        await node.pause()
        held_call = asyncio.create_task(node.control("status", {}, timeout_s=5))
        await asyncio.sleep(1)
        await node.resume()
        assert await held_call == {}
        with pytest.raises(ConnectionError):
            await node.control("fall", {})
        assert "RuntimeError: fell" in bench.testbed.crashes()[0].reason
        with pytest.raises(ConnectionError):
            await node.control("status", {})

    on_bench(EchoShell, test)


def test_drift_affects_timers_and_both_clocks() -> None:
    async def test(bench: Bench) -> None:
        clock, node = bench.testbed.clock, bench.testbed.node("n1")

        async def ticks() -> int:
            count = len([e for e in bench.events if e["node"] == "n1"])
            await asyncio.sleep(10)
            return len([e for e in bench.events if e["node"] == "n1"]) - count

        assert await ticks() in (999, 1000)
        for rate, expected in ((0.5, 1500), (-0.5, 500)):
            await clock.drift("n1", rate)
            first = await node.observe()
            assert await ticks() == pytest.approx(expected, abs=1)
            last = await node.observe()
            true_ns = last.base_ns - first.base_ns
            assert last.monotonic_ns is not None
            assert first.monotonic_ns is not None
            speed = (last.monotonic_ns - first.monotonic_ns) / true_ns
            assert speed == pytest.approx(1 + rate, abs=1e-6)
        await clock.reset("n1")
        observation = await node.observe()
        assert observation.wall_ns == observation.base_wall_ns
        assert await ticks() in (999, 1000, 1001)
        # A change of the rate also changes when a pending timer fires.
        lateness_ns = [e["late_ns"] for e in bench.events if e["node"] == "n1"]
        assert max(lateness_ns) <= 2
        assert bench.testbed.crashes() == ()

    on_bench(TickShell, test)


def test_jump_and_strobe_affect_only_the_wall_clock() -> None:
    async def test(bench: Bench) -> None:
        clock, node = bench.testbed.clock, bench.testbed.node("n1")

        async def offset_ms() -> float:
            observation = await node.observe()
            assert observation.wall_ns is not None
            return (observation.wall_ns - observation.base_wall_ns) / MS

        before = await node.observe()
        await clock.jump("n1", -2500)
        assert await offset_ms() == -2500
        await clock.strobe("n1", 70, 10)
        offsets = set()
        for _ in range(20):
            await asyncio.sleep(0.007)
            offsets.add(await offset_ms())
        assert offsets == {-2500.0, -2430.0}
        after = await node.observe()
        assert before.monotonic_ns is not None
        assert after.monotonic_ns is not None
        assert after.monotonic_ns - before.monotonic_ns == after.base_ns - before.base_ns
        await clock.reset("n1")
        assert await offset_ms() == 0
        await clock.jump("n1", 5)
        await node.kill()
        with pytest.raises(ConnectionError):
            await clock.reset("n1")
        await node.restart()
        assert await offset_ms() == 0  # a restarted node has correct clocks

    on_bench(Toy, test)


def test_disk_faults_delay_and_fail_syncs() -> None:
    async def test(bench: Bench) -> None:
        loop = asyncio.get_running_loop()
        await bench.request("n1", "add")
        await bench.testbed.slow_disk("n1", 300)
        before = loop.time()
        await bench.request("n1", "add")
        assert 0.3 < loop.time() - before < 0.31
        await bench.testbed.slow_disk("n1", 0)
        await bench.testbed.fail_disk("n1", "EIO")
        assert "Input/output error" in await bench.request("n1", "add")
        await bench.testbed.fail_disk("n1", None)
        assert await bench.request("n1", "add") == "4"

    on_bench(CounterShell, test)


def test_logs_and_events_are_stamped_with_test_time(tmp_path: Path) -> None:
    class Talker(Toy):
        def on_message(self, sender: str, message: Message) -> None:
            self.env.log(f"{sender} sent {message.word}")
            self.env.event("sent", word=message.word)
            self.env.transport.send(sender, message)

    async def test(bench: Bench) -> None:
        await asyncio.sleep(2)
        await bench.request("n1", "hi")
        assert bench.events == [
            {"time_ns": 2_001 * MS, "node": "n1", "kind": "sent", "word": "hi"}
        ]
        assert list(await bench.testbed.node("n1").log_tail(1)) == [
            "    2.001000 client:c/1 sent hi"
        ]

    on_bench(Talker, test, directory=str(tmp_path))
    assert (tmp_path / "logs" / "n1.log").read_text().splitlines()[-1].endswith("sent hi")


def test_opening_a_testbed_requires_the_simulation_loop() -> None:
    with pytest.raises(HarnessError, match=r"SimSubstrate\.run"):
        asyncio.run(SimSubstrate().open(run_info_of()))
