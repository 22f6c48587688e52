"""Three stores: restarts, snapshots, limits, logs.  ``golden`` has the plain cases."""

from __future__ import annotations

import errno

import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages.region import (
    SplitRegion,
    UnsafeDestroyRange,
    UnsafeDestroyRangeReply,
)
from splitbrain.cluster.raft.types import RaftPanic
from splitbrain.cluster.storage.logfile import DiskFailed


@pytest.fixture
def world(new_world):
    world = new_world()
    world.start()
    return world


def test_the_context_is_checked_before_anything_is_appended(world):
    leader = world.leader()
    own_id = world.nodes.index(leader) + 1
    last = world.stores[leader].status()["last"]

    def error(**fields):
        return world.call(leader, m.RawPut(b"k", b"1", m.Context(**fields))).error

    assert error(store_id=own_id + 1) == m.StoreNotMatch(own_id + 1, own_id)
    assert error(peer_id=own_id + 1) == m.PeerNotMatch(own_id + 1, own_id)
    assert world.stores[leader].status()["last"] == last
    assert error(store_id=own_id, peer_id=own_id, version=1) is None


def test_power_loss_of_all_stores_keeps_what_was_acknowledged(world):
    leader = world.leader()
    for number in range(20):
        assert world.call(leader, m.RawPut(b"k%d" % number, b"v")) == m.RawPutReply()
    token = world.ask(leader, m.RawPut(b"late", b"v" * 100))
    world.run_ms(0.1)
    world.power(*world.nodes)
    world.start()
    leader = world.leader()
    assert len(world.call(leader, m.RawScan(b"k", b"l")).pairs) == 20
    assert token not in world.replies


def test_reads_and_writes_of_one_turn_share_a_round_and_a_sync(world):
    leader = world.leader()
    world.run_ms(400)
    sent, syncs = world.sent, world.stores[leader].status()["syncs"]
    tokens = [world.ask(leader, m.RawPut(b"k%d" % n, b"v")) for n in range(50)]
    tokens += [world.ask(leader, m.RawGet(b"k%d" % n)) for n in range(50)]
    world.run_ms(20)
    assert all(token in world.replies for token in tokens)
    assert world.stores[leader].status()["syncs"] - syncs <= 3
    assert world.sent - sent <= 30


@pytest.mark.parametrize("tail", [0, 5])
def test_a_store_that_was_down_catches_up_by_a_snapshot(new_world, tail):
    world = new_world(snapshot_every=10, snapshot_tail=tail)
    world.start()
    leader = world.leader()
    stopped = next(name for name in world.nodes if name != leader)
    world.kill(stopped)
    for number in range(35):
        assert world.call(leader, m.RawPut(b"k%d" % number, b"v")) == m.RawPutReply()
    world.start(stopped)
    world.run_ms(3000)
    assert "snapshot" in [kind for node, kind, _ in world.events if node == stopped]
    assert len(world.digests()) == 1
    world.power(stopped)
    world.start(stopped)
    world.run_ms(3000)
    assert len(world.digests()) == 1
    assert world.stores[stopped].status()["snapshot"] >= 30


def test_a_range_is_destroyed_while_a_snapshot_is_being_stored(new_world):
    world = new_world(snapshot_every=10, snapshot_tail=0)
    world.start()
    leader = world.leader()
    stopped = next(name for name in world.nodes if name != leader)
    world.kill(stopped)
    for number in range(35):
        assert world.call(leader, m.RawPut(b"k%02d" % number, b"v")) == m.RawPutReply()
    world.disks[stopped].extra_ns = 50_000_000
    world.start(stopped)
    assert world.run_ms(
        5000, lambda: (stopped, "snapshot") in [event[:2] for event in world.events]
    )
    raft = world.stores[stopped].peers[1].raft
    assert raft.log.stable < raft.applied_index, "else the test is about nothing"
    token = world.ask(stopped, UnsafeDestroyRange(b"k1", b"k2"))
    world.run_ms(40)
    assert token not in world.replies, "not before it is durable"
    world.run_ms(1000)
    assert world.replies[token] == UnsafeDestroyRangeReply()
    for name in world.nodes:
        world.call(name, UnsafeDestroyRange(b"k1", b"k2"))
    assert world.call(leader, m.RawPut(b"l", b"v")) == m.RawPutReply()
    world.power(stopped)
    world.start(stopped)
    world.run_ms(3000)
    assert len(world.digests()) == 1
    assert world.stores[stopped].status()["keys"] == 26


def test_lease_reads_are_immediate_and_end_with_the_lease(new_world):
    world = new_world(lease_reads=True)
    world.start()
    leader = world.leader()
    world.call(leader, m.RawPut(b"k", b"1"))
    world.run_ms(500)
    sent, now = world.sent, world.now
    assert world.call(leader, m.RawGet(b"k")) == m.RawGetReply(b"1")
    assert (world.sent, world.now) == (sent, now)
    world.isolate(leader)
    world.run_ms(700)  # lease: 2/3 s
    assert world.call(leader, m.RawGet(b"k"), 100) is None


def test_verbs_and_an_unknown_one(world):
    leader = world.leader()
    world.call(leader, m.RawPut(b"k", b"1"))
    to = next(name for name in world.nodes if name != leader)
    assert world.stores[leader].control("transfer-leader", {"to": to}) == {"started": True}
    world.run_ms(500)
    assert world.leader() == to
    assert world.call(to, m.RawGet(b"k")) == m.RawGetReply(b"1")
    assert world.stores[to].control("compact", {})["snapshot"] > 0
    world.run_ms(100)
    with pytest.raises(ValueError, match="known: status, transfer-leader"):
        world.stores[to].control("explode", {})
    with pytest.raises(ValueError, match="not a store"):
        world.stores[to].control("transfer-leader", {"to": "n9"})


def test_a_failed_sync_ends_the_store(world):
    leader = world.leader()
    world.disks[leader].error = errno.ENOSPC
    with pytest.raises(DiskFailed, match="No space left"):
        world.call(leader, m.RawPut(b"k", b"1"))


def test_requests_during_recovery_are_refused(new_world):
    world = new_world()
    world.start()
    assert world.stores["n1"].status()["role"] == "recovering"
    token = world.ask("n1", m.RawPut(b"k", b"1"))
    world.run_ms(0.5)
    assert isinstance(world.replies[token].error, m.ServerIsBusy)


def test_echo_is_answered_and_a_probe_is_not(world):
    world.leader()
    world.stores["n1"].on_message("tester-1", m.Echo(5))
    world.stores["n1"].on_message("tester-2", m.Probe(6))
    assert world.replies["tester-1"] == m.EchoReply(5)
    assert "tester-2" not in world.replies
    with pytest.raises(TypeError, match="cannot take"):
        world.stores["n1"].on_message("tester-3", object())


def test_a_failed_assertion_of_the_core_ends_the_store(world):
    leader = world.leader()
    world.call(leader, m.RawPut(b"k", b"1"))
    world.run_ms(500)
    follower = next(name for name in world.nodes if name != leader)
    world.kill(follower)
    for name in world.disks[follower].files():  # it restarts without its log
        world.disks[follower].remove(name)
    world.start(follower)
    with pytest.raises(RaftPanic, match="commit-beyond-last"):
        world.run_ms(3000)


# -- bad input in the log --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("request_", "words"),
    [
        (m.RawPut(b"k" * 99, b"v"), "refused a RawPut of 100 bytes, and at most 50 are taken"),
        (
            m.RawGet(b"k", m.Context(version=7)),
            "refused a RawGet for epoch 1.7, and it is at 1.1",
        ),
        (
            SplitRegion((b"k",), True, m.Context(version=7)),
            "refused a SplitRegion for epoch 1.7",
        ),
    ],
)
def test_bad_requests_give_one_log_line_in_ten_seconds(new_world, request_, words):
    world = new_world(max_entry_bytes=50)
    world.start()
    leader = world.leader()
    begun_ns = world.now
    while world.now - begun_ns < 25 * 10**9:
        assert world.call(leader, request_).error is not None
        world.run_ms(200)
    lines = [line for line in world.lines(leader) if "refused" in line]
    assert len(lines) == 3
    assert all(words in line for line in lines)
    assert "more like it" not in lines[0]
    assert "more like it" in lines[1]


def test_a_request_to_the_wrong_store_is_not_logged(new_world):
    world = new_world()
    world.start()
    leader = world.leader()
    for node in world.nodes:
        world.call(node, m.RawPut(b"k", b"v"))
    world.call(leader, m.RawPut(b"k", b"v", m.Context(region_id=9)))
    assert not [line for node in world.nodes for line in world.lines(node) if "refused" in line]
