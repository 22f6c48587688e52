"""Replicas serve stale reads without the leader, and the results are correct."""

from __future__ import annotations

from itertools import pairwise

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import txn
from splitbrain.cluster.messages.pd_types import SplitIds
from splitbrain.cluster.messages.region import ReplicaRead
from splitbrain.cluster.messages.txn import SafeTs, SafeTsBatch, StoreSafeTs
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.mvcc.concurrency_manager import safe_ts as mvcc_safe_ts
from splitbrain.cluster.raft.types import Role
from splitbrain.cluster.store.reads import PENDING_MAX, Reads, SafeTimestamps
from splitbrain.cluster.store.store import Store

from .cluster import prewrite, write

NO_CONTEXT = m.Context()


# -- with stores -----------------------------------------------------------------------------------


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster(mode="txn")
    cluster.start()
    cluster.leader()
    return cluster


def followers(cluster, leader):
    return [name for name in cluster.nodes if name != leader]


def publish_safe_ts(cluster, node, timestamp, milliseconds=500):
    """Let a leader advance the safe timestamp, and wait for a heartbeat with the commit index."""
    store = cluster.stores[node]
    store.peers[1].reads.advance_safe_ts(timestamp)
    store.work()
    cluster.run_ms(milliseconds)


def safe_ts_of(cluster, node, request=StoreSafeTs()):  # noqa: B008 - frozen
    return cluster.call(node, request).safe_ts


def stale_read(cluster, node, key, at, context=NO_CONTEXT):
    stale_context = msgspec.structs.replace(context, replica_read=ReplicaRead.STALE)
    return cluster.call(node, txn.Get(key, at, stale_context))


def test_every_replica_serves_versions_up_to_its_safe_timestamp(cluster):
    leader = cluster.leader()
    write(cluster, b"k", b"1", 10, 20)
    assert [safe_ts_of(cluster, node) for node in cluster.nodes] == [0, 0, 0]
    error = stale_read(cluster, leader, b"k", 20).region_error
    assert isinstance(error, m.DataIsNotReady)
    publish_safe_ts(cluster, leader, 50)
    for number, node in enumerate(cluster.nodes, 1):
        assert safe_ts_of(cluster, node) == 50
        assert [stale_read(cluster, node, b"k", at).value for at in (19, 20, 50)] == [
            None,
            b"1",
            b"1",
        ]
        assert stale_read(cluster, node, b"k", 51).region_error == m.DataIsNotReady(
            1, number, 50
        )


def test_the_safe_timestamp_is_below_all_locks(cluster):
    leader = cluster.leader()
    assert cluster.call(leader, prewrite(b"k", b"1", 30)).errors == ()
    publish_safe_ts(cluster, leader, 50)
    assert {safe_ts_of(cluster, node) for node in cluster.nodes} == {29}
    for disk in cluster.disks.values():
        disk.extra_ns = 100_000_000
    store = cluster.stores[leader]
    store.peers[1].transactions.max_ts_term = store.peers[1].raft.term
    token = cluster.send(leader, prewrite(b"j", b"2", 20, use_async_commit=True))
    cluster.run_ms(5)  # decided, but not yet durable on any store
    assert len(store.memory) == 1
    assert mvcc_safe_ts(store.peers[1].state, store.memory, 60) == 19
    cluster.run_ms(1000)
    min_commit_ts = cluster.replies[token].min_commit_ts
    assert cluster.call(leader, txn.Commit((b"j",), 20, min_commit_ts)).error is None
    assert cluster.call(leader, txn.Commit((b"k",), 30, 61)).error is None
    publish_safe_ts(cluster, leader, 70, 1000)
    assert [stale_read(cluster, leader, b"k", at).value for at in (60, 61)] == [None, b"1"]


def commits_above(cluster, leader):
    """Return the commit timestamp of a transaction with start 30, prewritten at safe ts 50."""
    publish_safe_ts(cluster, leader, 50)
    peer = cluster.stores[leader].peers[1]
    peer.transactions.max_ts_term = peer.raft.term
    reply = cluster.call(leader, prewrite(b"k", b"1", 30, use_async_commit=True))
    return reply.min_commit_ts


def test_later_transactions_commit_above_the_safe_timestamp(cluster):
    leader = cluster.leader()
    assert commits_above(cluster, leader) > 50
    for node in cluster.nodes:  # although there is a lock with an earlier start timestamp
        assert stale_read(cluster, node, b"k", 45).error is None


class NoMaxTs(Reads):
    """Buggy: does not raise ``max_ts``, so later commits can fall below the safe timestamp."""

    def advance_safe_ts(self, timestamp):
        max_ts = self._store.memory.max_ts
        super().advance_safe_ts(timestamp)
        self._store.memory.max_ts = max_ts


class NoRound(Reads):
    """Buggy: does not confirm its leadership with a majority."""

    def advance_safe_ts(self, timestamp):
        safe_ts = mvcc_safe_ts(self._view.state, self._store.memory, timestamp)
        self._broadcast_safe_ts(SafeTs(1, 1, self._view.raft.applied_index, safe_ts))


class NoIndex(Reads):
    """Buggy: does not wait until it has applied the leader's index."""

    def learn_safe_ts(self, update):
        super().learn_safe_ts(msgspec.structs.replace(update, index=0))


def with_reads(new_cluster, reads):
    make = lambda config, env: Store(config, env, reads_class=reads)  # noqa: E731
    cluster = new_cluster(mode="txn", make=make)
    cluster.start()
    cluster.leader()
    return cluster


def test_transaction_commits_below_the_safe_timestamp_without_max_ts(new_cluster):
    cluster = with_reads(new_cluster, NoMaxTs)
    assert commits_above(cluster, cluster.leader()) == 31


def safe_ts_of_deposed_leader(cluster):
    """Return the safe timestamp of a deposed leader whose successor has committed at 40."""
    old_leader = cluster.leader()
    new_leader, third = followers(cluster, old_leader)
    store = cluster.stores[old_leader]
    assert store.peers[1].raft.transfer_leader(new_leader)
    store.work()
    successor = cluster.stores[new_leader].peers[1].raft
    assert cluster.run_ms(100, lambda: successor.role is not Role.FOLLOWER), (
        "the successor did not campaign"
    )
    cluster.isolate(old_leader)
    cluster.run_ms(200)
    write(cluster, b"k", b"2", 30, 40)
    assert store.peers[1].raft.role is successor.role is Role.LEADER
    publish_safe_ts(cluster, old_leader, 50)
    safe_ts = safe_ts_of(cluster, old_leader)
    cluster.start_and_heal()
    cluster.run_ms(3000)
    publish_safe_ts(cluster, cluster.leader(), 60)
    assert [safe_ts_of(cluster, node) for node in (old_leader, new_leader, third)] == [
        60,
        60,
        60,
    ]
    assert stale_read(cluster, old_leader, b"k", 45).value == b"2"
    return safe_ts


def test_deposed_leader_does_not_advance_the_safe_timestamp(cluster):
    assert safe_ts_of_deposed_leader(cluster) == 0


def test_deposed_leader_advances_the_safe_timestamp_without_a_round(new_cluster):
    assert safe_ts_of_deposed_leader(with_reads(new_cluster, NoRound)) == 50


def safe_ts_of_lagging_replica(cluster):
    """Return the safe timestamp of a replica that has received an update but not its entries."""
    leader = cluster.leader()
    lagging, _ = followers(cluster, leader)
    write(cluster, b"k", b"1", 10, 20)
    cluster.isolate(lagging)
    write(cluster, b"k", b"2", 30, 40)
    index = cluster.stores[leader].peers[1].raft.applied_index
    cluster.stores[lagging].on_message(leader, SafeTsBatch((SafeTs(1, 1, index, 50),)))
    safe_ts = safe_ts_of(cluster, lagging)
    cluster.start_and_heal()
    cluster.run_ms(3000)
    assert stale_read(cluster, lagging, b"k", 45).value == b"2"
    return safe_ts


def test_a_replica_waits_for_the_leaders_index(cluster, new_cluster):
    assert safe_ts_of_lagging_replica(cluster) == 0
    assert safe_ts_of_lagging_replica(with_reads(new_cluster, NoIndex)) == 50


def test_a_restarted_replica_waits_for_the_next_safe_timestamp(cluster):
    leader = cluster.leader()
    write(cluster, b"k", b"1", 10, 20)
    publish_safe_ts(cluster, leader, 50)
    node, _ = followers(cluster, leader)
    cluster.kill(node)
    cluster.start(node)
    cluster.run_ms(2000)
    assert safe_ts_of(cluster, node) == 0
    publish_safe_ts(cluster, cluster.leader(), 60)
    assert stale_read(cluster, node, b"k", 60).value == b"1"


def test_a_split_resets_the_safe_timestamp(cluster):
    leader = cluster.leader()
    write(cluster, b"a", b"1", 10, 20)
    publish_safe_ts(cluster, leader, 50)
    store = cluster.stores[leader]
    peer = store.peers[1]
    assert peer.changes.split([encode_key(b"m")], [SplitIds(7, (8, 9, 10))]) is None
    assert peer.reads.advance_safe_ts(55) is None
    store.work()
    cluster.run_ms(1000)
    assert {safe_ts_of(cluster, node) for node in cluster.nodes} == {0}
    assert isinstance(stale_read(cluster, leader, b"a", 20).region_error, m.EpochNotMatch)
    publish_safe_ts(cluster, cluster.leader(), 60)
    right = StoreSafeTs(encode_key(b"m"), b"")
    assert [safe_ts_of(cluster, leader, right), safe_ts_of(cluster, leader)] == [60, 0]
    for other in cluster.stores.values():
        other.peers[7].reads.advance_safe_ts(65)
        other.work()
    cluster.run_ms(200)
    assert {safe_ts_of(cluster, node) for node in cluster.nodes} == {60}
    assert (
        stale_read(cluster, leader, b"a", 60, m.Context(region_id=7, version=2)).value == b"1"
    )


# -- the buffer of safe timestamps -----------------------------------------------------------------

updates = st.tuples(st.integers(1, 30), st.integers(1, 3), st.integers(1, 99))


@given(st.lists(st.one_of(updates, st.tuples(st.integers(0, 5), st.booleans())), max_size=60))
def test_highest_applied_safe_timestamp_of_the_current_range_is_used(events):
    times, pending, applied, version = SafeTimestamps(), [], 0, 1
    for event in events:
        if len(event) == 3:
            index, its_version, safe_ts = event
            update = SafeTs(1, its_version, index, safe_ts)
            pending.append(update)
            times.add(update)
        else:
            applied, version = applied + event[0], version + event[1]
        applied_ts = [
            update.safe_ts
            for update in pending
            if update.index <= applied and update.version == version
        ]
        # Safe timestamps of another version of the region are not kept once their index is applied.
        pending = [
            update for update in pending if update.index > applied or update.version == version
        ]
        assert times.safe_ts(applied, version) == max(applied_ts, default=0)


@given(st.lists(updates | st.integers(1, 5), max_size=40), st.integers(2, 4))
def test_a_small_buffer_only_delays_safe_timestamps(events, pending_max):
    times, unlimited, applied, version = (
        SafeTimestamps(pending_max=pending_max),
        SafeTimestamps(),
        0,
        1,
    )
    for event in events:
        if isinstance(event, int):
            applied += event
        else:
            index, its_version, safe_ts = event
            # Each log index belongs to exactly one version of the region.
            update = SafeTs(1, its_version, 30 * its_version + index, safe_ts)
            times.add(update)
            unlimited.add(update)
        version = max(1, (applied - 1) // 30)
        assert times.safe_ts(applied, version) <= unlimited.safe_ts(applied, version)
        assert len(times._pending) <= pending_max
    last = max((update.version for update in unlimited._pending), default=version)
    assert times.safe_ts(1000, last) == unlimited.safe_ts(1000, last)


def test_replica_that_stays_behind_still_advances():
    times = SafeTimestamps()
    safe_timestamps = []
    for index in range(1000):
        times.add(SafeTs(1, 1, index, index))
        safe_timestamps.append(times.safe_ts(index - 2 * PENDING_MAX, 1))
    assert max(now - before for before, now in pairwise(safe_timestamps)) <= 2 * PENDING_MAX
    assert safe_timestamps[-1] > 1000 - 4 * PENDING_MAX


def test_replica_without_reads_still_advances(cluster):
    leader = cluster.leader()
    write(cluster, b"k", b"1", 10, 20)
    for timestamp in range(100, 100 + 2 * PENDING_MAX):
        publish_safe_ts(cluster, leader, timestamp, 5)
    cluster.run_ms(200)
    for node in cluster.nodes:
        assert stale_read(cluster, node, b"k", timestamp).value == b"1"
