"""Tests of the ``contracts.testbed`` guarantees, run with a toy program on every substrate.

They use only the contracts, and nothing that is specific to one substrate.
"""

from __future__ import annotations

from pathlib import PurePosixPath

import pytest

from splitbrain.contracts.fault import Cut, Fault, Shape
from splitbrain.contracts.testbed import Testbed
from splitbrain.errors import SplitbrainError, Unsupported

pytestmark = pytest.mark.processes


def links_among(names) -> Cut:
    return tuple((a, b) for a in names for b in names if a != b)


async def reach(testbed: Testbed, links: Cut | None = None, *, timeout_s: float = 0.4):
    return await testbed.net.reach(links or links_among(testbed.nodes), timeout_s=timeout_s)


async def assert_cut(testbed: Testbed, cut: Cut) -> None:
    """Assert that exactly these links are cut."""
    reached = await reach(testbed)
    assert reached == {link: link not in cut for link in links_among(testbed.nodes)}


async def nodes_respond(testbed: Testbed) -> None:
    assert list(testbed.nodes) == ["n1", "n2", "n3"]
    for node in testbed.nodes.values():
        assert node.state().status == "running"
        assert node.state().incarnation == 1
        observation = await node.observe()
        assert observation.process == "running"
        assert observation.started != ""
        assert observation.monotonic_ns is not None
        assert "ticks" in await node.control("status", {})
    before, since_ns = (await testbed.net.counts())["n1", "n2"], testbed.time_ns()
    assert since_ns >= 0
    links = await reach(testbed, timeout_s=3)
    assert links == dict.fromkeys(links_among(testbed.nodes), True)
    assert await testbed.net.round_trip_ms("n1", "n2") is not None
    after = (await testbed.net.counts())["n1", "n2"]
    assert after.sent > before.sent
    assert after.received > before.received
    assert testbed.time_ns() >= since_ns
    assert set(testbed.links("n1")) == {"n2", "n3"}
    assert testbed.crashes() == ()
    with pytest.raises(SplitbrainError, match="n9"):
        testbed.node("n9")


async def pause_and_resume(testbed: Testbed) -> None:
    node = testbed.node("n1")
    await reach(testbed, timeout_s=3)
    before = await node.observe()
    await node.pause()
    assert node.state().status == "paused"
    observation = await node.observe()
    assert observation.process == "stopped"
    assert observation.started == before.started
    assert observation.monotonic_ns is None
    with pytest.raises(TimeoutError):
        await node.control("status", {}, timeout_s=0.1)
    assert (await reach(testbed))["n2", "n1"] is None
    await node.pause()
    await node.resume()
    await node.resume()
    assert node.state().status == "running"
    assert (await node.observe()).process == "running"
    assert (await reach(testbed, timeout_s=3))["n2", "n1"] is True


async def kill_and_restart(testbed: Testbed) -> None:
    node = testbed.node("n2")
    await reach(testbed, timeout_s=3)
    first, incarnation = (await node.observe()).started, node.state().incarnation
    await node.kill()
    assert node.state().status == "killed"
    assert (await node.observe()).process == "absent"
    with pytest.raises(ConnectionError):
        await node.control("status", {})
    links = await reach(testbed)
    assert {link for link, ok in links.items() if ok is None} == {
        link for link in links_among(testbed.nodes) if "n2" in link
    }
    await node.kill()
    await node.restart()
    assert node.state().status == "running"
    assert node.state().incarnation == incarnation + 1
    assert (await node.observe()).started not in ("", first)
    await node.restart()
    assert node.state().incarnation == incarnation + 1, "a running node must not be restarted"
    assert await reach(testbed, timeout_s=2) == dict.fromkeys(links_among(testbed.nodes), True)
    paused = testbed.node("n1")
    await paused.pause()
    await paused.kill()
    assert (await paused.observe()).process == "absent"
    await paused.resume()
    assert paused.state().status == "killed"
    await paused.restart()
    assert (await paused.observe()).process == "running"
    assert testbed.crashes() == ()


async def files_and_commands(testbed: Testbed) -> None:
    node = testbed.node("n2")
    path = str(PurePosixPath(node.data_dir) / "planted") if node.data_dir else "planted"
    content = bytes(range(256)) * 9
    with pytest.raises(FileNotFoundError):
        await node.get(path)
    await node.put(path, content)
    assert await node.get(path) == content
    await node.kill()
    assert await node.get(path) == content, "files must be readable while the node is down"
    await node.put(path, b"less")
    await node.restart()
    assert await node.get(path) == b"less"
    if not node.data_dir:
        with pytest.raises(Unsupported, match="simulation"):
            await node.exec(["true"])
        return
    result = await node.exec(["sh", "-c", "echo out; echo err >&2; exit 3"])
    assert (result.code, result.out, result.err) == (3, b"out\n", b"err\n")
    with pytest.raises(TimeoutError):
        await node.exec(["sleep", "5"], timeout_s=0.2)
    assert any("toy started" in line for line in await node.log_tail())


async def crash(testbed: Testbed) -> None:
    node = testbed.node("n3")
    with pytest.raises((ConnectionError, TimeoutError, ValueError, AssertionError)):
        await node.control("crash", {})
    crashes = []
    for _ in range(500):  # Docker may report the exit late
        crashes += testbed.crashes()
        if crashes:
            break
        await reach(testbed, (("n1", "n2"),))
    (crash,) = crashes
    assert crash.node == "n3"
    assert crash.incarnation == node.state().incarnation
    assert crash.reason
    assert 0 < crash.time_ns <= testbed.time_ns()
    assert any("crashed on request" in line for line in (crash.reason, *crash.log))
    assert node.state().status == "exited"
    assert (await node.observe()).process == "absent"
    assert testbed.crashes() == ()
    await node.kill()
    assert testbed.crashes() == ()
    await node.restart()
    assert node.state().incarnation == crash.incarnation + 1
    assert (await node.observe()).process == "running"


async def faults_add_up_and_outlast_a_restart(testbed: Testbed) -> None:
    net = testbed.net
    assert all((await reach(testbed, timeout_s=3)).values())
    await net.cut("a", (("n1", "n2"),))
    await net.cut("b", (("n1", "n2"), ("n3", "n1")))
    await assert_cut(testbed, (("n1", "n2"), ("n3", "n1")))
    await net.heal("a")
    await assert_cut(testbed, (("n1", "n2"), ("n3", "n1")))
    assert await net.round_trip_ms("n2", "n1", timeout_s=0.3) is None, (
        "an echo crossed a cut link"
    )
    await net.heal("a")
    await net.heal("no-such-fault")
    await net.heal("b")
    assert all((await reach(testbed, timeout_s=2)).values())
    await net.cut("a", both_ways(["n1"], ["n2"]))
    await net.cut("c", both_ways(["n2"], ["n3"]))
    await net.heal()
    assert all((await reach(testbed, timeout_s=2)).values())
    await net.cut("a", both_ways(["n1"], ["n2", "n3"]))
    await testbed.node("n1").kill()
    await testbed.node("n1").restart()
    await assert_cut(testbed, both_ways(["n1"], ["n2", "n3"]))
    await net.heal()


async def delay(testbed: Testbed) -> None:
    net = testbed.net
    assert all((await reach(testbed, timeout_s=3)).values())
    before = await net.round_trip_ms("n1", "n2")
    assert before is not None
    await net.shape("d", both_ways(["n1"], ["n2"]), Shape(delay_ms=60, jitter_ms=10))
    during = await net.round_trip_ms("n1", "n2")
    untouched = await net.round_trip_ms("n1", "n3")
    await net.heal("d")
    after = await net.round_trip_ms("n1", "n2")
    assert during is not None
    assert untouched is not None
    assert after is not None
    assert during >= before + 60
    assert during >= 120
    assert max(untouched, after) < 100


async def clocks(testbed: Testbed) -> None:
    node = testbed.node("n1")

    async def ahead_ms() -> float:
        observation = await node.observe()
        assert observation.wall_ns is not None
        return (observation.wall_ns - observation.base_wall_ns) / 1e6

    start = await ahead_ms()
    await testbed.clock.jump("n1", 500)
    assert await ahead_ms() - start == pytest.approx(500, abs=200)
    await testbed.clock.jump("n1", -2000)
    assert await ahead_ms() - start == pytest.approx(-1500, abs=200)
    await testbed.clock.reset("n1")
    assert await ahead_ms() == pytest.approx(start, abs=200)
    await testbed.clock.drift("n1", 0.5)
    first = await node.observe()
    await reach(testbed, (("n1", "n2"),))
    await testbed.net.cut("wait", (("n2", "n3"),))
    await reach(testbed, (("n2", "n3"),), timeout_s=0.3)
    last = await node.observe()
    assert first.monotonic_ns is not None
    assert last.monotonic_ns is not None
    rate = (last.monotonic_ns - first.monotonic_ns) / (last.base_ns - first.base_ns)
    assert rate == pytest.approx(1.5, abs=0.1)
    await testbed.clock.reset("n1")
    await testbed.net.heal()


STEPS = (
    *(nodes_respond, kill_and_restart, pause_and_resume, files_and_commands),
    *(faults_add_up_and_outlast_a_restart, delay, clocks, crash),
)


@pytest.mark.timeout(900)
def test_nodes_links_and_clocks_satisfy_the_contract(case) -> None:
    """All steps share one testbed, because opening one is slow. Each step restores the state."""

    async def body(testbed: Testbed) -> None:
        for step in STEPS:
            await step(testbed)
        assert all(0 <= event["time_ns"] <= testbed.time_ns() for event in case.events)

    case.run(body)
    started = [event["node"] for event in case.events if event["kind"] == "started"]
    # n1 was restarted after a pause and during a cut, n2 twice, and n3 after its crash.
    assert sorted(started) == ["n1", "n1", "n1", "n2", "n2", "n2", "n3", "n3"]


def test_stop_is_not_a_crash_and_close_is_idempotent(case) -> None:
    async def body(testbed: Testbed) -> None:
        for _ in range(2):
            await testbed.node("n3").stop()
        assert (await testbed.node("n3").observe()).process == "absent"
        assert testbed.crashes() == ()
        await testbed.node("n1").pause()
        await testbed.net.cut("a", both_ways(["n2"], ["n3"]))
        await testbed.close()
        for node in testbed.nodes.values():
            assert (await node.observe()).process == "absent"

    case.run(body)


def test_power_loss_kills_the_node_and_discards_unsynced_data(case) -> None:
    case.power = True

    async def body(testbed: Testbed) -> None:
        node = testbed.node("n1")
        await node.control("write", {"text": "kept.", "sync": True})
        while not (await node.control("status", {}))["synced"]:
            await reach(testbed, (("n2", "n3"),))
        await node.control("write", {"text": "lost"})
        await node.power()
        assert node.state().status == "killed"
        assert (await node.observe()).process == "absent"
        await node.restart()
        text = (await node.control("read", {}))["text"]
        assert text.startswith("kept.")
        assert text != "kept.lost"

    case.run(body)


def both_ways(group, rest) -> Cut:
    pairs = [(a, b) for a in group for b in rest]
    return tuple(pairs + [(b, a) for a, b in pairs])


SHAPES = {
    "halves": both_ways(["n1", "n2"], ["n3", "n4", "n5"]),
    "isolated": both_ways(["n1"], ["n2", "n3", "n4", "n5"]),
    "bridge": both_ways(["n1", "n2"], ["n4", "n5"]),
    "ring": tuple(
        (f"n{i + 1}", f"n{j + 1}") for i in range(5) for j in range(5) if (j - i) % 5 in (2, 3)
    ),
    "one-way in": tuple((f"n{i}", "n1") for i in range(2, 6)),
    "one-way out": tuple(("n1", f"n{i}") for i in range(2, 6)),
    "one link": (("n4", "n2"),),
    "all": links_among([f"n{i + 1}" for i in range(5)]),
}


@pytest.mark.deep_except("local-*", "netns-hold", "sim-*")
@pytest.mark.parametrize("mode", ["hold", "reset"])
def test_each_partition_shape_cuts_exactly_its_links(case, mode: str) -> None:
    case.nodes = ("n1", "n2", "n3", "n4", "n5")
    case.options["cut-mode"] = mode

    async def body(testbed: Testbed) -> None:
        assert all((await reach(testbed, timeout_s=3)).values())
        for name, cut in SHAPES.items():
            if mode == "reset" and name not in ("bridge", "one-way in", "one link"):
                continue
            await testbed.net.cut(name, cut)
            await assert_cut(testbed, cut)
            await testbed.net.heal(name)
            links = await reach(testbed, timeout_s=2)
            assert all(links.values()), f"{name} was not healed"

    case.run(body)


def test_every_fault_is_supported_or_explained(case) -> None:
    supports, missing = case.substrate.supports, case.substrate.missing
    assert supports | set(missing) == set(Fault)
    assert not supports & set(missing)
    assert all(len(reason) > 10 for reason in missing.values())
