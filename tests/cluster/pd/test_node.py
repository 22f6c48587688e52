"""PD when its members fail or are cut off.  Their ordinary replies are tested by ``scenes``."""

from __future__ import annotations

import pytest

from splitbrain.cluster.messages import pd, pd_types
from tests.cluster.scenes import parse


@pytest.fixture
def world(pd_world):
    world = pd_world()
    world.start()
    return world


@pytest.fixture
def bootstrapped(world):
    for request in ("Bootstrap 1 1", "PutStore 2"):
        assert world.call_leader(parse(request)).error is None
    return world


def test_a_single_member_serves(pd_world):
    world = pd_world(("n1",))
    world.start()
    reply = world.call_leader(pd.Tso(3))
    assert (reply.logical, reply.count, reply.error) == (3, 3, None)
    world.power("n1")
    world.start()
    assert world.call_leader(pd.Tso()).physical > reply.physical


def test_concurrent_requests_share_one_round_of_heartbeats(world):
    """However many requests arrive together, the members exchange only a few messages."""
    leader = world.leader()
    world.run_ms(1000)
    world.call(leader, pd.Tso())
    sent_before = world.sent
    tokens = [world.ask(leader, pd.Tso()) for _ in range(300)]
    assert world.run_ms(100, lambda: all(token in world.replies for token in tokens))
    assert world.sent - sent_before <= 8
    logical = [
        (world.replies[token].physical, world.replies[token].logical) for token in tokens
    ]
    assert logical == sorted(set(logical))


def test_a_leader_that_is_cut_off_allocates_no_timestamps(world):
    leader = world.leader()
    assert world.call(leader, pd.Tso()).error is None
    world.isolate(leader)
    token = world.ask(leader, pd.Tso())
    world.run_ms(900)  # less than an election timeout
    assert world.serving_members() == [leader]
    assert token not in world.replies
    world.run_ms(5000)
    assert isinstance(world.replies[token].error, pd_types.PdNotLeader)


def test_a_successor_applies_all_before_it_serves(pd_world):
    """The last bound is committed, behind other entries, and only the old leader knows that."""
    world = pd_world()
    world.start()
    old_leader = world.leader()
    world.run_ms(1000)
    world.jump(old_leader, 60)
    for number in range(5):
        world.ask(old_leader, pd.UpdateGcSafePoint(number))
    for _ in range(2):  # all timestamps that the current bound allows
        world.ask(old_leader, pd.Tso(pd_types.MAX_LOGICAL))
    token = world.ask(old_leader, pd.Tso())
    # Once it has replied, all messages are held back, so no follower learns what is committed.
    world.must_hold = lambda node, message: token in world.replies
    assert world.run_ms(3000, lambda: token in world.replies)
    last_reply = world.replies[token]
    assert last_reply.error is None
    world.kill(old_leader)
    world.release_messages(0)
    reply = world.call_leader(pd.Tso())
    assert (reply.physical, reply.logical) > (last_reply.physical, last_reply.logical)


def test_ids_are_never_allocated_twice(world):
    ids = []
    for round_ in range(6):
        leader = world.leader()
        tokens = [world.ask(leader, pd.AllocId(count)) for count in (1, 7, 900, 1200)]
        world.run_ms(
            2000, lambda tokens=tokens: all(token in world.replies for token in tokens)
        )
        for token in tokens:
            reply = world.replies.get(token)
            if reply is not None and reply.error is None:
                ids += range(reply.id - reply.count + 1, reply.id + 1)
        (world.kill if round_ % 2 else world.power)(leader)
        world.start(leader)
        world.run_ms(3000)
    assert len(ids) > 4000
    assert len(ids) == len(set(ids))
    assert min(ids) >= 1000


def test_ids_are_reserved_for_all_waiting_requests(world):
    """To reserve one block after the other would be too slow while more requests arrive."""
    leader = world.leader()
    sent_before = world.sent
    tokens = [world.ask(leader, pd.AllocId(900)) for _ in range(50)]
    assert world.run_ms(2000, lambda: all(token in world.replies for token in tokens))
    assert world.sent - sent_before < 2 * len(tokens)


def test_waiting_requests_are_refused_when_the_leader_is_cut_off(bootstrapped):
    leader = bootstrapped.leader()
    first = bootstrapped.call(leader, pd.WatchTopology())
    bootstrapped.isolate(leader)
    tokens = [
        bootstrapped.ask(leader, request)
        for request in (
            pd.Tso(),
            pd.WatchTopology(first.term, first.revision, 600),
            pd.AllocId(5000),
        )
    ]
    write_token = bootstrapped.ask(leader, pd.UpdateGcSafePoint(5))
    bootstrapped.run_ms(4000)
    for token in tokens:
        assert isinstance(bootstrapped.replies[token].error, pd_types.PdNotLeader)
    assert write_token not in bootstrapped.replies  # it is in a log, and may still be committed
    bootstrapped.cut_links.clear()
    other = bootstrapped.leader()
    assert other != leader
    bootstrapped.run_ms(5000)
    assert bootstrapped.replies[write_token].error is not None  # another entry has its index
    assert bootstrapped.call_leader(pd.GetGcSafePoint()).safe_point == 0


def test_a_write_that_a_snapshot_covers_is_undetermined(pd_world):
    world = pd_world(pd_snapshot_tail=0)
    world.start()
    assert world.call_leader(parse("Bootstrap 1 1")).error is None
    leader = world.leader()
    world.isolate(leader)
    token = world.ask(leader, pd.UpdateGcSafePoint(5))
    world.run_ms(4000)
    assert world.call_leader(pd.UpdateGcSafePoint(3)).error is None
    world.stores[world.leader()].control("compact", {})
    world.run_ms(1000)
    world.cut_links.clear()
    assert world.run_ms(10_000, lambda: token in world.replies)
    assert isinstance(world.replies[token].error, pd_types.PdUndetermined)
    assert world.call_leader(pd.GetGcSafePoint()).safe_point == 3


def test_an_eviction_survives_a_change_of_leader(bootstrapped):
    assert bootstrapped.run_verb("evict-leader", store=2)
    first = bootstrapped.leader()
    to = next(name for name in bootstrapped.nodes if name != first)
    assert bootstrapped.stores[first].control("transfer-leader", {"to": to}) == {
        "started": True
    }
    assert bootstrapped.run_ms(3000, lambda: bootstrapped.serving_members() == [to])
    assert bootstrapped.cluster()["evicting"] == [2]
    for name in bootstrapped.nodes:  # snapshots contain it, too
        bootstrapped.stores[name].control("compact", {})
        bootstrapped.kill(name)
    bootstrapped.start()
    assert bootstrapped.cluster()["evicting"] == [2]
    assert bootstrapped.run_verb("evict-leader", store=2, stop=True)
    assert bootstrapped.cluster()["evicting"] == []
    assert len(bootstrapped.digests()) == 1


def test_only_the_leader_runs_control_verbs(bootstrapped):
    leader = bootstrapped.leader()
    other = next(name for name in bootstrapped.nodes if name != leader)
    with pytest.raises(ValueError, match=f"but {leader}; ask there"):
        bootstrapped.stores[other].control("regions", {})


# -- log messages ------------------------------------------------------------------------------------


def lines_with(world, node, text):
    return [line for line in world.lines(node) if text in line]


def test_a_clock_that_is_set_back_is_logged_once_and_timestamps_increase(world):
    leader = world.leader()
    first_reply = world.call(leader, pd.Tso())
    world.jump(leader, 10)  # forward: harmless
    world.run_ms(1000)
    assert not lines_with(world, leader, "set back")
    for _ in range(20):  # a clock that flaps causes one line in ten seconds
        world.jump(leader, -3600)
        world.run_ms(300)
        world.jump(leader, 3600)
        world.run_ms(300)
    (first, second) = lines_with(world, leader, "set back")
    assert "set back by 3600.0 s" in first
    assert "more like it" in second
    assert world.call(leader, pd.Tso()).physical > first_reply.physical


def test_requests_for_another_cluster_are_logged_once(world):
    leader = world.leader()
    for _ in range(5):
        reply = world.call(leader, pd.Tso(cluster_id=7))
        assert reply.error == pd_types.ClusterMismatch(7, 1)
    assert len(lines_with(world, leader, "pd: refused a Tso for cluster 7; this is 1")) == 1
