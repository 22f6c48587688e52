"""On a simulated cluster, each fault takes effect, proves it, and is healed by its stop."""

from __future__ import annotations

import asyncio

import pytest

from .conftest import ALL_SHAPES, NODES, Stand, effects, on

LINKS = tuple((i, j) for i in NODES for j in NODES if i != j)


@pytest.mark.parametrize("shape", ALL_SHAPES)
async def test_partition_cuts_and_heals_exactly_its_links(stand: Stand, shape: str) -> None:
    leader = await stand.leader()
    value = await stand.start("partition", shape=shape)
    cut = {tuple(pair) for pair in value["parameters"]["cut"]}
    assert cut
    assert value["parameters"]["leader"] == leader
    assert effects(value) == [True] * len(cut)
    assert {proof["target"] for proof in value["proof"]} == {f"{i}->{j}" for i, j in cut}
    reached = await stand.testbed.net.reach(LINKS, timeout_s=0.5)
    assert reached == {link: link not in cut for link in LINKS}
    assert effects(await stand.stop("partition")) == [True] * len(cut)
    assert all((await stand.testbed.net.reach(LINKS, timeout_s=0.5)).values())


async def test_partition_can_be_specified_by_links_or_by_targets(stand: Stand) -> None:
    value = await stand.start("partition", cut=[["n1", "n2"]], id="a")
    assert value["parameters"]["cut"] == [["n1", "n2"]]
    value = await stand.start("partition", "n4", "n5", id="b")
    assert {tuple(pair) for pair in value["parameters"]["cut"]} == {
        link for link in LINKS if (link[0] in ("n4", "n5")) != (link[1] in ("n4", "n5"))
    }
    await stand.stop("partition", id="b")
    leader = await stand.leader()
    value = await stand.start("partition", "leader", id="c")
    assert {i for i, _ in value["parameters"]["cut"] if i == leader} == {leader}
    assert len(value["parameters"]["cut"]) == 8
    await stand.stop("partition", id="c")
    reached = await stand.testbed.net.reach(LINKS, timeout_s=0.5)
    assert [link for link in LINKS if not reached[link]] == [("n1", "n2")]


async def test_next_leader_shape_isolates_the_new_leader_and_reconnects_the_old_one(
    stand: Stand,
) -> None:
    first = await stand.leader()
    await stand.start("partition", shape="next-leader", id="a")
    await asyncio.sleep(3)
    second = await stand.leader()
    assert second != first
    await stand.start("partition", shape="next-leader", id="b")
    reached = await stand.testbed.net.reach(LINKS, timeout_s=0.5)
    assert {link for link in LINKS if not reached[link]} == {i for i in LINKS if second in i}
    await stand.stop("partition", id="a")
    await stand.stop("partition", id="b")
    assert all((await stand.testbed.net.reach(LINKS, timeout_s=0.5)).values())


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_grudge_blocks_messages_in_one_direction(stand: Stand, role: str) -> None:
    """The receiver gets nothing from the nodes in its grudge, but its own messages arrive."""
    leader, other = await stand.leader(), await stand.other()
    receiver, sender = (leader, other) if role == "leader" else (other, leader)
    value = await stand.start("partition", grudge={receiver: [sender]})
    assert value["parameters"] == {"cut": [[sender, receiver]], "leader": leader}
    assert effects(value) == [True]
    net = stand.testbed.net
    before = await net.counts()
    await asyncio.sleep(2)
    after = await net.counts()
    arrived = {key: after[key].received - before[key].received for key in after}
    assert after[sender, receiver].sent > before[sender, receiver].sent
    assert arrived[sender, receiver] == 0
    third = next(name for name in NODES if name not in (receiver, sender))
    assert all(arrived[key] > 0 for key in ((receiver, sender), (third, leader)))
    assert effects(await stand.stop("partition")) == [True]
    before = await net.counts()
    await asyncio.sleep(2)
    after = await net.counts()
    assert after[sender, receiver].received > before[sender, receiver].received


@pytest.mark.parametrize(
    ("fault", "process"), [("kill", "absent"), ("power", "absent"), ("pause", "stopped")]
)
async def test_process_faults_affect_only_their_targets_until_stopped(
    stand: Stand, fault: str, process: str
) -> None:
    leader = await stand.leader()
    value = await stand.start(fault, "leader", "n1")
    assert value["targets"] == list(dict.fromkeys([leader, "n1"]))
    assert value["parameters"]["leader"] == leader
    assert set(effects(value)) == {True}
    for name in NODES:
        state = (await stand.testbed.node(name).observe()).process
        assert state == (process if name in value["targets"] else "running")
    assert set(effects(await stand.stop(fault))) == {True}
    for node in stand.testbed.nodes.values():
        assert (await node.observe()).process == "running"
    assert stand.testbed.crashes() == ()


async def _wall_off_ms(stand: Stand, name: str) -> float:
    observation = await stand.testbed.node(name).observe()
    assert observation.wall_ns is not None
    return (observation.wall_ns - observation.base_wall_ns) / 1e6


async def _speed(stand: Stand, name: str) -> float:
    node = stand.testbed.node(name)
    first = await node.observe()
    await asyncio.sleep(1)
    last = await node.observe()
    assert first.monotonic_ns is not None
    assert last.monotonic_ns is not None
    return (last.monotonic_ns - first.monotonic_ns) / (last.base_ns - first.base_ns)


@pytest.mark.parametrize("delta_ms", [-288_000.0, 3.0])
async def test_clock_jump_shifts_the_wall_clock_until_healed(
    stand: Stand, delta_ms: float
) -> None:
    value = await stand.start("clock-jump", "n2", "n3", delta_ms=delta_ms)
    assert effects(value) == [True, True]
    for name in NODES:
        off_ms = delta_ms if name in ("n2", "n3") else 0
        assert await _wall_off_ms(stand, name) == pytest.approx(off_ms, abs=0.01)
    await stand.heal()
    assert await _wall_off_ms(stand, "n2") == 0


@pytest.mark.parametrize(
    ("period_ms", "delta_ms"), [(8.0, 4.0), (37.0, 262_144.0), (1024.0, 4.0)]
)
async def test_clock_strobe_alternates_between_two_offsets(
    stand: Stand, period_ms: float, delta_ms: float
) -> None:
    value = await stand.start("clock-strobe", "n2", delta_ms=delta_ms, period_ms=period_ms)
    assert effects(value) == [True]
    offsets = set()
    for _ in range(40):
        offsets.add(round(await _wall_off_ms(stand, "n2")))
        await asyncio.sleep(period_ms * 0.37 / 1000)
    assert offsets == {0, round(delta_ms)}
    assert effects(await stand.stop("clock-strobe")) == [True]
    assert await _wall_off_ms(stand, "n2") == 0


@pytest.mark.parametrize("rate", [-0.1, 0.05])
async def test_clock_drift_changes_the_clock_speed(stand: Stand, rate: float) -> None:
    assert effects(await stand.start("clock-drift", "n2", rate=rate)) == [True]
    assert await _speed(stand, "n2") == pytest.approx(1 + rate, abs=1e-6)
    assert effects(await stand.stop("clock-drift")) == [True]
    assert await _speed(stand, "n2") == pytest.approx(1, abs=1e-6)
    assert await _wall_off_ms(stand, "n2") == 0


async def test_delay_slows_only_the_links_of_its_target(stand: Stand) -> None:
    net = stand.testbed.net
    assert effects(await stand.start("delay", "n2", delay_ms=100, jitter_ms=20)) == [True]
    assert 200 <= await net.round_trip_ms("n2", "n4") < 250
    assert await net.round_trip_ms("n3", "n4") < 100, "other links are unaffected"
    await stand.stop("delay")
    assert await net.round_trip_ms("n2", "n4") < 100


@pytest.mark.parametrize("rate_kbps", [50.0, 300.0])
async def test_rate_limits_only_the_links_of_its_target(stand: Stand, rate_kbps: float) -> None:
    await stand.load()
    assert effects(await stand.start("rate", "n2", rate_kbps=rate_kbps)) == [True]
    slow_ms = await _burst_ms(stand, "n2", "n4")
    assert slow_ms > 100 * 480 / rate_kbps, "100 messages of at least 60 bytes each"
    assert await _burst_ms(stand, "n3", "n4") < 50, "other links are unaffected"
    await stand.stop("rate")
    await asyncio.sleep(1)
    assert await _burst_ms(stand, "n2", "n4") < 50


@pytest.mark.parametrize("direction", ["from", "to"])
async def test_one_way_delay_affects_only_one_direction(stand: Stand, direction: str) -> None:
    await stand.load()
    leader = await stand.leader()
    other = next(node for node in NODES if node != leader)
    delayed_link = (leader, other) if direction == "from" else (other, leader)
    await stand.start("delay", leader, delay_ms=300.0, direction=direction)
    await asyncio.sleep(2)
    before = await stand.testbed.net.counts()
    await asyncio.sleep(2)
    after = await stand.testbed.net.counts()

    def mean_ms(link) -> float:
        arrived = after[link].received - before[link].received
        return (after[link].lateness_ns - before[link].lateness_ns) / 1e6 / arrived

    assert mean_ms(delayed_link) >= 300 > 50 > mean_ms(delayed_link[::-1])
    assert effects(await stand.stop("delay")) == [True]


async def _burst_ms(stand: Stand, source: str, target: str) -> float:
    """Return the longest round trip among 100 concurrent echoes."""
    net = stand.testbed.net
    calls = [net.round_trip_ms(source, target, timeout_s=20) for _ in range(100)]
    return max(
        duration_ms for duration_ms in await asyncio.gather(*calls) if duration_ms is not None
    )


@pytest.mark.deep_except("loss-leader-*", "duplication-*", "corruption-*")
@pytest.mark.parametrize(
    ("fault", "target", "size"),
    [
        ("loss", "all", {"loss": 0.05}),
        ("loss", "leader", {"loss": 0.3}),
        ("duplication", "all", {"duplicate": 0.1}),
        ("reordering", "leader", {"reorder": 0.1}),
        ("corruption", "all", {"corrupt": 0.05}),
    ],
)
async def test_probabilistic_faults_are_proven_at_their_stop(
    stand: Stand, fault, target, size
) -> None:
    await stand.load()
    value = await stand.start(fault, target, **size)
    assert value["proof"] == [], "there is no proof before the stop"
    await asyncio.sleep(3)
    assert effects(await stand.stop(fault)) == [True]
    await asyncio.sleep(0.5)  # let duplicated and delayed messages arrive
    before = await stand.testbed.net.counts()
    await asyncio.sleep(2)
    after = await stand.testbed.net.counts()
    for link in LINKS:
        assert after[link].duplicates == before[link].duplicates
        assert after[link].reordered == before[link].reordered
    sent = sum(after[link].sent - before[link].sent for link in LINKS)
    received = sum(after[link].received - before[link].received for link in LINKS)
    assert sent > 500
    assert abs(sent - received) < 30, "only messages in flight are missing"


async def _put_ms(stand: Stand) -> float:
    """Return the duration of the fastest of five writes."""
    session = await stand.running.kv(await stand.leader())
    quickest = 1e9
    for number in range(5):
        began = stand.testbed.time_ns()
        await session.put("k", number)
        quickest = min(quickest, (stand.testbed.time_ns() - began) / 1e6)
    await session.close()
    return quickest


async def test_slow_disk_is_proven_by_sync_times(stand: Stand) -> None:
    usual_ms = await _put_ms(stand)
    value = await stand.start("disk-slow", "all", extra_ms=200.0)
    assert effects(value) == [], "there is no proof before the stop"
    assert await _put_ms(stand) >= 200 > usual_ms
    assert effects(await stand.stop("disk-slow")) == [True] * 5
    assert await _put_ms(stand) < 200
    await stand.start("disk-slow", "n1", extra_ms=200.0)
    assert effects(await stand.stop("disk-slow")) == ["idleness"]


@pytest.mark.parametrize("fault", ["disk-error", "disk-full"])
async def test_store_exits_on_a_disk_failure_and_restarts_after_the_repair(
    stand: Stand, fault: str
) -> None:
    await stand.load()
    await asyncio.sleep(1)
    value = await stand.start(fault, "all")
    assert effects(value) == [True] * 5
    words = {"disk-error": "Input/output error", "disk-full": "No space left on device"}
    assert all(words[fault] in proof["observed"] for proof in value["proof"])
    await stand.start("kill", "n1")
    await stand.stop("kill")
    statuses = [stand.testbed.node(name).state().status for name in NODES]
    assert statuses == ["exited"] * 5, "no node is restarted on a failing disk"
    await stand.stop(fault)
    await asyncio.sleep(3)
    assert [stand.testbed.node(name).state().status for name in NODES] == ["running"] * 5
    assert await _put_ms(stand) < 50
    await stand.start(fault, "n1", "n2")
    await stand.heal()
    assert (await stand.testbed.node("n2").observe()).process == "running"


async def test_admin_action_transfers_the_leadership(stand: Stand) -> None:
    leader, other = await stand.leader(), await stand.other()
    value = await stand.start("admin", "leader", action="transfer-leader", to=other)
    assert value["targets"] == [leader]
    assert effects(value) == [True]
    assert await stand.leader() == other
    value = await stand.start("admin", "n1", action="status")
    assert effects(value) == [None]


async def test_heal_all_heals_every_fault(stand: Stand) -> None:
    await stand.start("partition", shape="random-halves")
    await stand.start("kill", "n1")
    await stand.start("pause", "n2")
    await stand.start("clock-drift", "n3", rate=0.05)
    await stand.start("clock-jump", "n3", delta_ms=5000)
    await stand.start("delay", "all", delay_ms=50)
    await stand.start("disk-slow", "n4", extra_ms=300)
    await stand.heal()
    for node in stand.testbed.nodes.values():
        assert (await node.observe()).process == "running"
    await asyncio.sleep(2)
    assert all((await stand.testbed.net.reach(LINKS, timeout_s=0.5)).values())
    assert await stand.testbed.net.round_trip_ms("n1", "n2") < 50
    assert await _speed(stand, "n3") == pytest.approx(1, abs=1e-6)
    assert await _wall_off_ms(stand, "n3") == 0
    assert stand.testbed.node("n4").disk.extra_ns == 0  # type: ignore[attr-defined]
    await stand.heal()
    assert stand.testbed.crashes() == ()


@on(election_timeouts="*=1.5")
async def test_nodes_that_were_paused_together_still_elect_a_leader(stand: Stand) -> None:
    """Their election timeouts are equal, so only the phases of their ticks differ."""
    for _ in range(3):
        await stand.start("pause", "all")
        await asyncio.sleep(4)
        await stand.stop("pause")
        await stand.start("kill", "leader")
        await asyncio.sleep(8)
        assert await stand.running.primaries()
        await stand.stop("kill")
        await asyncio.sleep(2)


async def test_worst_of_several_disk_faults_applies(stand: Stand) -> None:
    await stand.load()
    disk = stand.testbed.node("n2").disk  # type: ignore[attr-defined]
    await stand.start("disk-slow", "n2", id="a", extra_ms=100.0)
    await stand.start("disk-slow", "n2", id="b", extra_ms=50.0)
    await stand.stop("disk-slow", id="a")
    assert disk.extra_ns == 50_000_000
    await stand.start("disk-full", "n2", id="c")
    assert effects(await stand.start("disk-error", "n2", id="d")) == ["disk-full"]
    await stand.stop("disk-full", id="c")
    assert stand.testbed.node("n2").state().status == "exited"
    await stand.stop("disk-error", id="d")
    assert stand.testbed.node("n2").state().status == "running"
    await stand.start("disk-slow", "n3", id="e", extra_ms=100.0)
    await stand.start("truncate", "n3", id="f")
    assert effects(await stand.stop("disk-slow", id="e")) == ["truncate"], (
        "the node was restarted"
    )


@pytest.mark.parametrize("fault", ["bit-flip", "truncate"])
async def test_store_with_corrupted_data_is_partitioned_until_it_is_restored(
    stand: Stand, fault: str
) -> None:
    await stand.load()
    await asyncio.sleep(2)
    node = stand.testbed.node("n2")
    value = await stand.start(fault, "n2", "n3", where=0.4)
    assert effects(value) == [True, True]
    refuses_to_start = fault == "bit-flip"
    assert ("raft.log is corrupt at byte" in value["proof"][0]["observed"]) is refuses_to_start
    assert node.state().status == ("exited" if refuses_to_start else "running")
    reached = await stand.testbed.net.reach(LINKS, timeout_s=0.5)
    assert not any(ok for link, ok in reached.items() if {"n2", "n3"} & set(link))
    await stand.start("kill", "n1", "n2")
    await stand.stop("kill")
    assert node.state().status == ("exited" if refuses_to_start else "killed"), (
        "the node must not be restarted on corrupted data"
    )
    damaged = await node.get("raft.log")
    await stand.stop(fault)
    await asyncio.sleep(3)
    assert all((await stand.testbed.net.reach(LINKS, timeout_s=0.5)).values())
    assert len(await node.get("raft.log")) > len(damaged)
    await stand.start(fault, "n4")
    await stand.heal()
    assert [stand.testbed.node(name).state().status for name in NODES] == ["running"] * 5
    assert await _put_ms(stand) < 50


async def test_stale_block_reverts_one_block_until_it_is_stopped(stand: Stand) -> None:
    await stand.load()
    await asyncio.sleep(2)
    node = stand.testbed.node("n2")
    earlier = await node.get("raft.log")
    value = await stand.start("stale-block", "n2", where=0.0, alone=True)
    assert effects(value) == [True]
    assert f"differs at byte {len(earlier)}" in value["proof"][0]["observed"]
    await stand.stop("stale-block")
    await asyncio.sleep(3)
    assert node.state().status == "running"
    assert (await node.get("raft.log"))[len(earlier) :][:64].strip(b"\0")


async def test_change_members_sets_the_requested_voters(stand: Stand) -> None:
    await stand.load()
    for voters in (["n1", "n2", "n3"], ["n3", "n4", "n5"], ["n1", "n2", "n3", "n4", "n5"]):
        value = await stand.start("change-members", voters=voters)
        assert effects(value) == [True]
        assert value["proof"][0]["observed"] == f"voters of region 1: {', '.join(voters)}"
    assert await _put_ms(stand) < 50
