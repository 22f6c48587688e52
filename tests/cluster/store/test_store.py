"""Three stores: restarts, snapshots, limits and logs. ``golden`` covers the basic cases."""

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
def cluster(new_cluster):
    cluster = new_cluster()
    cluster.start()
    return cluster


def test_the_context_is_checked_before_anything_is_appended(cluster):
    leader = cluster.leader()
    own_id = cluster.nodes.index(leader) + 1
    last = cluster.stores[leader].status()["last"]

    def error(**fields):
        return cluster.call(leader, m.RawPut(b"k", b"1", m.Context(**fields))).error

    assert error(store_id=own_id + 1) == m.StoreNotMatch(own_id + 1, own_id)
    assert error(peer_id=own_id + 1) == m.PeerNotMatch(own_id + 1, own_id)
    assert cluster.stores[leader].status()["last"] == last
    assert error(store_id=own_id, peer_id=own_id, version=1) is None


def test_acknowledged_writes_survive_a_power_loss_on_all_stores(cluster):
    leader = cluster.leader()
    for number in range(20):
        assert cluster.call(leader, m.RawPut(b"k%d" % number, b"v")) == m.RawPutReply()
    token = cluster.send(leader, m.RawPut(b"late", b"v" * 100))
    cluster.run_ms(0.1)
    cluster.power(*cluster.nodes)
    cluster.start()
    leader = cluster.leader()
    assert len(cluster.call(leader, m.RawScan(b"k", b"l")).pairs) == 20
    assert token not in cluster.replies


def test_reads_and_writes_of_one_turn_share_a_round_and_a_sync(cluster):
    leader = cluster.leader()
    cluster.run_ms(400)
    sent, syncs = cluster.sent, cluster.stores[leader].status()["syncs"]
    tokens = [cluster.send(leader, m.RawPut(b"k%d" % n, b"v")) for n in range(50)]
    tokens += [cluster.send(leader, m.RawGet(b"k%d" % n)) for n in range(50)]
    cluster.run_ms(20)
    assert all(token in cluster.replies for token in tokens)
    assert cluster.stores[leader].status()["syncs"] - syncs <= 3
    assert cluster.sent - sent <= 30


@pytest.mark.parametrize("tail", [0, 5])
def test_store_that_was_down_catches_up_from_a_snapshot(new_cluster, tail):
    cluster = new_cluster(snapshot_every=10, snapshot_tail=tail)
    cluster.start()
    leader = cluster.leader()
    stopped = next(name for name in cluster.nodes if name != leader)
    cluster.kill(stopped)
    for number in range(35):
        assert cluster.call(leader, m.RawPut(b"k%d" % number, b"v")) == m.RawPutReply()
    cluster.start(stopped)
    cluster.run_ms(3000)
    assert "snapshot" in [kind for node, kind, _ in cluster.events if node == stopped]
    assert len(cluster.digests()) == 1
    cluster.power(stopped)
    cluster.start(stopped)
    cluster.run_ms(3000)
    assert len(cluster.digests()) == 1
    assert cluster.stores[stopped].status()["snapshot"] >= 30


def test_a_range_is_destroyed_while_a_snapshot_is_being_stored(new_cluster):
    cluster = new_cluster(snapshot_every=10, snapshot_tail=0)
    cluster.start()
    leader = cluster.leader()
    stopped = next(name for name in cluster.nodes if name != leader)
    cluster.kill(stopped)
    for number in range(35):
        assert cluster.call(leader, m.RawPut(b"k%02d" % number, b"v")) == m.RawPutReply()
    cluster.disks[stopped].extra_ns = 50_000_000
    cluster.start(stopped)
    assert cluster.run_ms(
        5000, lambda: (stopped, "snapshot") in [event[:2] for event in cluster.events]
    )
    raft = cluster.stores[stopped].peers[1].raft
    assert raft.log.stable < raft.applied_index, (
        "the snapshot must still be unsynced for this test"
    )
    token = cluster.send(stopped, UnsafeDestroyRange(b"k1", b"k2"))
    cluster.run_ms(40)
    assert token not in cluster.replies, "replied before the deletion was durable"
    cluster.run_ms(1000)
    assert cluster.replies[token] == UnsafeDestroyRangeReply()
    for name in cluster.nodes:
        cluster.call(name, UnsafeDestroyRange(b"k1", b"k2"))
    assert cluster.call(leader, m.RawPut(b"l", b"v")) == m.RawPutReply()
    cluster.power(stopped)
    cluster.start(stopped)
    cluster.run_ms(3000)
    assert len(cluster.digests()) == 1
    assert cluster.stores[stopped].status()["keys"] == 26


def test_lease_reads_are_immediate_and_end_with_the_lease(new_cluster):
    cluster = new_cluster(lease_reads=True)
    cluster.start()
    leader = cluster.leader()
    cluster.call(leader, m.RawPut(b"k", b"1"))
    cluster.run_ms(500)
    sent, now = cluster.sent, cluster.now
    assert cluster.call(leader, m.RawGet(b"k")) == m.RawGetReply(b"1")
    assert (cluster.sent, cluster.now) == (sent, now)
    cluster.isolate(leader)
    cluster.run_ms(700)  # lease: 2/3 s
    assert cluster.call(leader, m.RawGet(b"k"), 100) is None


def test_control_verbs_work_and_invalid_ones_are_rejected(cluster):
    leader = cluster.leader()
    cluster.call(leader, m.RawPut(b"k", b"1"))
    to = next(name for name in cluster.nodes if name != leader)
    assert cluster.stores[leader].control("transfer-leader", {"to": to}) == {"started": True}
    cluster.run_ms(500)
    assert cluster.leader() == to
    assert cluster.call(to, m.RawGet(b"k")) == m.RawGetReply(b"1")
    assert cluster.stores[to].control("compact", {})["snapshot"] > 0
    cluster.run_ms(100)
    with pytest.raises(ValueError, match="expected one of status, transfer-leader"):
        cluster.stores[to].control("explode", {})
    with pytest.raises(ValueError, match="no store with that name"):
        cluster.stores[to].control("transfer-leader", {"to": "n9"})


def test_failed_sync_stops_the_store(cluster):
    leader = cluster.leader()
    cluster.disks[leader].error = errno.ENOSPC
    with pytest.raises(DiskFailed, match="No space left"):
        cluster.call(leader, m.RawPut(b"k", b"1"))


def test_requests_during_recovery_are_rejected(new_cluster):
    cluster = new_cluster()
    cluster.start()
    assert cluster.stores["n1"].status()["role"] == "recovering"
    token = cluster.send("n1", m.RawPut(b"k", b"1"))
    cluster.run_ms(0.5)
    assert isinstance(cluster.replies[token].error, m.ServerIsBusy)


def test_echo_gets_a_reply_and_probe_does_not(cluster):
    cluster.leader()
    cluster.stores["n1"].on_message("tester-1", m.Echo(5))
    cluster.stores["n1"].on_message("tester-2", m.Probe(6))
    assert cluster.replies["tester-1"] == m.EchoReply(5)
    assert "tester-2" not in cluster.replies
    with pytest.raises(TypeError, match="cannot handle"):
        cluster.stores["n1"].on_message("tester-3", object())


def test_failed_raft_assertion_stops_the_store(cluster):
    leader = cluster.leader()
    cluster.call(leader, m.RawPut(b"k", b"1"))
    cluster.run_ms(500)
    follower = next(name for name in cluster.nodes if name != leader)
    cluster.kill(follower)
    for name in cluster.disks[follower].files():  # it restarts without its log
        cluster.disks[follower].remove(name)
    cluster.start(follower)
    with pytest.raises(RaftPanic, match="commit-beyond-last"):
        cluster.run_ms(3000)


# -- bad input in the log --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("request_", "words"),
    [
        (m.RawPut(b"k" * 99, b"v"), "rejected a RawPut of 100 bytes (the limit is 50)"),
        (
            m.RawGet(b"k", m.Context(version=7)),
            "rejected a RawGet for epoch 1.7 (the current epoch is 1.1)",
        ),
        (
            SplitRegion((b"k",), True, m.Context(version=7)),
            "rejected a SplitRegion for epoch 1.7",
        ),
    ],
)
def test_bad_requests_are_logged_once_every_ten_seconds(new_cluster, request_, words):
    cluster = new_cluster(max_entry_bytes=50)
    cluster.start()
    leader = cluster.leader()
    begun_ns = cluster.now
    while cluster.now - begun_ns < 25 * 10**9:
        assert cluster.call(leader, request_).error is not None
        cluster.run_ms(200)
    lines = [line for line in cluster.lines(leader) if "rejected" in line]
    assert len(lines) == 3
    assert all(words in line for line in lines)
    assert "similar warnings suppressed" not in lines[0]
    assert "similar warnings suppressed" in lines[1]


def test_a_request_to_the_wrong_store_is_not_logged(new_cluster):
    cluster = new_cluster()
    cluster.start()
    leader = cluster.leader()
    for node in cluster.nodes:
        cluster.call(node, m.RawPut(b"k", b"v"))
    cluster.call(leader, m.RawPut(b"k", b"v", m.Context(region_id=9)))
    assert not [
        line for node in cluster.nodes for line in cluster.lines(node) if "rejected" in line
    ]
