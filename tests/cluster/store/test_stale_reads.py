"""Stale reads: a replica serves them by itself, and they are correct."""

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

from .world import prewrite, write

NO_CONTEXT = m.Context()


# -- with stores -----------------------------------------------------------------------------------


@pytest.fixture
def world(new_world):
    world = new_world(mode="txn")
    world.start()
    world.leader()
    return world


def followers(world, leader):
    return [name for name in world.nodes if name != leader]


def publish_safe_ts(world, node, timestamp, milliseconds=500):
    """Let a leader advance the safe timestamp, and wait for a heartbeat with the commit index."""
    store = world.stores[node]
    store.peers[1].reads.advance_safe_ts(timestamp)
    store.work()
    world.run_ms(milliseconds)


def safe_ts_of(world, node, request=StoreSafeTs()):  # noqa: B008 - frozen
    return world.call(node, request).safe_ts


def stale_read(world, node, key, at, context=NO_CONTEXT):
    stale_context = msgspec.structs.replace(context, replica_read=ReplicaRead.STALE)
    return world.call(node, txn.Get(key, at, stale_context))


def test_every_replica_serves_versions_up_to_its_safe_timestamp(world):
    leader = world.leader()
    write(world, b"k", b"1", 10, 20)
    assert [safe_ts_of(world, node) for node in world.nodes] == [0, 0, 0]
    error = stale_read(world, leader, b"k", 20).region_error
    assert isinstance(error, m.DataIsNotReady)
    publish_safe_ts(world, leader, 50)
    for number, node in enumerate(world.nodes, 1):
        assert safe_ts_of(world, node) == 50
        assert [stale_read(world, node, b"k", at).value for at in (19, 20, 50)] == [
            None,
            b"1",
            b"1",
        ]
        assert stale_read(world, node, b"k", 51).region_error == m.DataIsNotReady(1, number, 50)


def test_the_safe_timestamp_is_below_all_locks(world):
    leader = world.leader()
    assert world.call(leader, prewrite(b"k", b"1", 30)).errors == ()
    publish_safe_ts(world, leader, 50)
    assert {safe_ts_of(world, node) for node in world.nodes} == {29}
    for disk in world.disks.values():
        disk.extra_ns = 100_000_000
    store = world.stores[leader]
    store.peers[1].transactions.max_ts_term = store.peers[1].raft.term
    token = world.ask(leader, prewrite(b"j", b"2", 20, use_async_commit=True))
    world.run_ms(5)  # decided, but durable on no store
    assert len(store.memory) == 1
    assert mvcc_safe_ts(store.peers[1].state, store.memory, 60) == 19
    world.run_ms(1000)
    min_commit_ts = world.replies[token].min_commit_ts
    assert world.call(leader, txn.Commit((b"j",), 20, min_commit_ts)).error is None
    assert world.call(leader, txn.Commit((b"k",), 30, 61)).error is None
    publish_safe_ts(world, leader, 70, 1000)
    assert [stale_read(world, leader, b"k", at).value for at in (60, 61)] == [None, b"1"]


def commits_above(world, leader):
    """The commit timestamp of a transaction that began at 30, after the safe timestamp 50."""
    publish_safe_ts(world, leader, 50)
    peer = world.stores[leader].peers[1]
    peer.transactions.max_ts_term = peer.raft.term
    reply = world.call(leader, prewrite(b"k", b"1", 30, use_async_commit=True))
    return reply.min_commit_ts


def test_later_transactions_commit_above_the_safe_timestamp(world):
    leader = world.leader()
    assert commits_above(world, leader) > 50
    for node in world.nodes:  # although there is a lock with an earlier start timestamp
        assert stale_read(world, node, b"k", 45).error is None


class NoMaxTs(Reads):
    """Later transactions may commit below the safe timestamp."""

    def advance_safe_ts(self, timestamp):
        max_ts = self._store.memory.max_ts
        super().advance_safe_ts(timestamp)
        self._store.memory.max_ts = max_ts


class NoRound(Reads):
    """No majority confirms that this peer still leads."""

    def advance_safe_ts(self, timestamp):
        safe_ts = mvcc_safe_ts(self._view.state, self._store.memory, timestamp)
        self._broadcast_safe_ts(SafeTs(1, 1, self._view.raft.applied_index, safe_ts))


class NoIndex(Reads):
    """A replica does not wait until it has applied the leader's index."""

    def learn_safe_ts(self, update):
        super().learn_safe_ts(msgspec.structs.replace(update, index=0))


def with_reads(new_world, reads):
    make = lambda config, env: Store(config, env, reads_class=reads)  # noqa: E731
    world = new_world(mode="txn", make=make)
    world.start()
    world.leader()
    return world


def test_without_max_ts_one_would_commit_below_it(new_world):
    world = with_reads(new_world, NoMaxTs)
    assert commits_above(world, world.leader()) == 31


def safe_ts_of_deposed_leader(world):
    """The safe timestamp of a leader that does not know that its successor has committed at 40."""
    old_leader = world.leader()
    new_leader, third = followers(world, old_leader)
    store = world.stores[old_leader]
    assert store.peers[1].raft.transfer_leader(new_leader)
    store.work()
    successor = world.stores[new_leader].peers[1].raft
    assert world.run_ms(100, lambda: successor.role is not Role.FOLLOWER), (
        "not told to campaign"
    )
    world.isolate(old_leader)
    world.run_ms(200)
    write(world, b"k", b"2", 30, 40)
    assert store.peers[1].raft.role is successor.role is Role.LEADER
    publish_safe_ts(world, old_leader, 50)
    safe_ts = safe_ts_of(world, old_leader)
    world.start_and_heal()
    world.run_ms(3000)
    publish_safe_ts(world, world.leader(), 60)
    assert [safe_ts_of(world, node) for node in (old_leader, new_leader, third)] == [60, 60, 60]
    assert stale_read(world, old_leader, b"k", 45).value == b"2"
    return safe_ts


def test_a_deposed_leader_advances_nothing(world):
    assert safe_ts_of_deposed_leader(world) == 0


def test_without_the_read_index_round_it_would(new_world):
    assert safe_ts_of_deposed_leader(with_reads(new_world, NoRound)) == 50


def safe_ts_of_lagging_replica(world):
    """The safe timestamp of a replica that has received one, but lacks entries below it."""
    leader = world.leader()
    lagging, _ = followers(world, leader)
    write(world, b"k", b"1", 10, 20)
    world.isolate(lagging)
    write(world, b"k", b"2", 30, 40)
    index = world.stores[leader].peers[1].raft.applied_index
    world.stores[lagging].on_message(leader, SafeTsBatch((SafeTs(1, 1, index, 50),)))
    safe_ts = safe_ts_of(world, lagging)
    world.start_and_heal()
    world.run_ms(3000)
    assert stale_read(world, lagging, b"k", 45).value == b"2"
    return safe_ts


def test_a_replica_waits_for_the_leaders_index(world, new_world):
    assert safe_ts_of_lagging_replica(world) == 0
    assert safe_ts_of_lagging_replica(with_reads(new_world, NoIndex)) == 50


def test_a_restarted_replica_waits_for_the_next_safe_timestamp(world):
    leader = world.leader()
    write(world, b"k", b"1", 10, 20)
    publish_safe_ts(world, leader, 50)
    node, _ = followers(world, leader)
    world.kill(node)
    world.start(node)
    world.run_ms(2000)
    assert safe_ts_of(world, node) == 0
    publish_safe_ts(world, world.leader(), 60)
    assert stale_read(world, node, b"k", 60).value == b"1"


def test_a_split_resets_the_safe_timestamp(world):
    leader = world.leader()
    write(world, b"a", b"1", 10, 20)
    publish_safe_ts(world, leader, 50)
    store = world.stores[leader]
    peer = store.peers[1]
    assert peer.changes.split([encode_key(b"m")], [SplitIds(7, (8, 9, 10))]) is None
    assert peer.reads.advance_safe_ts(55) is None
    store.work()
    world.run_ms(1000)
    assert {safe_ts_of(world, node) for node in world.nodes} == {0}
    assert isinstance(stale_read(world, leader, b"a", 20).region_error, m.EpochNotMatch)
    publish_safe_ts(world, world.leader(), 60)
    right = StoreSafeTs(encode_key(b"m"), b"")
    assert [safe_ts_of(world, leader, right), safe_ts_of(world, leader)] == [60, 0]
    for other in world.stores.values():
        other.peers[7].reads.advance_safe_ts(65)
        other.work()
    world.run_ms(200)
    assert {safe_ts_of(world, node) for node in world.nodes} == {60}
    assert stale_read(world, leader, b"a", 60, m.Context(region_id=7, version=2)).value == b"1"


# -- the buffer of safe timestamps -----------------------------------------------------------------

updates = st.tuples(st.integers(1, 30), st.integers(1, 3), st.integers(1, 99))


@given(st.lists(st.one_of(updates, st.tuples(st.integers(0, 5), st.booleans())), max_size=60))
def test_the_largest_applied_safe_timestamp_of_the_range_counts(events):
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
            # An index of a log belongs to one range.
            update = SafeTs(1, its_version, 30 * its_version + index, safe_ts)
            times.add(update)
            unlimited.add(update)
        version = max(1, (applied - 1) // 30)
        assert times.safe_ts(applied, version) <= unlimited.safe_ts(applied, version)
        assert len(times._pending) <= pending_max
    last = max((update.version for update in unlimited._pending), default=version)
    assert times.safe_ts(1000, last) == unlimited.safe_ts(1000, last)


def test_a_replica_that_stays_behind_advances_all_the_same():
    times = SafeTimestamps()
    safe_timestamps = []
    for index in range(1000):
        times.add(SafeTs(1, 1, index, index))
        safe_timestamps.append(times.safe_ts(index - 2 * PENDING_MAX, 1))
    assert max(now - before for before, now in pairwise(safe_timestamps)) <= 2 * PENDING_MAX
    assert safe_timestamps[-1] > 1000 - 4 * PENDING_MAX


def test_a_replica_without_reads_advances_too(world):
    leader = world.leader()
    write(world, b"k", b"1", 10, 20)
    for timestamp in range(100, 100 + 2 * PENDING_MAX):
        publish_safe_ts(world, leader, timestamp, 5)
    world.run_ms(200)
    for node in world.nodes:
        assert stale_read(world, node, b"k", timestamp).value == b"1"
