"""Transactional stores: latches, and reads on followers.  ``golden/2*`` has the plain cases."""

from __future__ import annotations

import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import txn
from splitbrain.cluster.messages.key_errors import Locked
from splitbrain.cluster.messages.region import ReplicaRead
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.store.store import Store

from .world import prewrite, write


@pytest.fixture
def world(new_world):
    world = new_world(mode="txn")
    world.start()
    world.leader()
    return world


class NoLatches(Mvcc):
    """Decides without waiting for concurrent requests for the same keys."""

    def keys_of(self, request, reader):
        return ()


def concurrent_prewrites(world):
    """The replies to ten transactions on the same key, and to ten on different keys."""
    leader = world.leader()
    tokens = [world.ask(leader, prewrite(b"k", b"%d" % ts, ts)) for ts in range(10, 20)]
    tokens += [world.ask(leader, prewrite(b"j%d" % ts, b"v", ts)) for ts in range(10, 20)]
    world.run_ms(500)
    replies = [world.replies[token].errors for token in tokens]
    return replies[:10], replies[10:]


def test_requests_for_one_key_are_decided_one_after_another(world):
    same_key, different_keys = concurrent_prewrites(world)
    assert sum(errors == () for errors in same_key) == 1
    assert all(isinstance(errors[0], Locked) for errors in same_key if errors)
    assert different_keys == [()] * 10
    peer = world.stores[world.leader()].peers[1]
    assert peer.pending_count() == len(peer.transactions._latches) == 0


def test_without_latches_they_would_all_succeed(new_world):
    world = new_world(
        mode="txn", make=lambda config, env: Store(config, env, mvcc_class=NoLatches)
    )
    world.start()
    same_key, _ = concurrent_prewrites(world)
    assert sum(errors == () for errors in same_key) == 10


def test_a_follower_reads_with_the_leaders_permission(world):
    leader = world.leader()
    write(world, b"k", b"1", 10, 20)
    follower = next(name for name in world.nodes if name != leader)
    store, peer = world.stores[leader], world.stores[leader].peers[1]
    follower_read = m.Context(replica_read=ReplicaRead.FOLLOWER)
    assert world.call(follower, txn.Get(b"k", 77, follower_read)).value == b"1"
    assert store.memory.max_ts == 77
    # A lock that is only in the leader's memory blocks the read.
    peer.transactions.max_ts_term = peer.raft.term
    world.cut_links |= {(name, leader) for name in world.nodes if name != follower}
    world.disks[follower].extra_ns = 300_000_000
    request = prewrite(b"k", b"2", 80, use_async_commit=True)
    world.ask(leader, request)
    world.run_ms(20)
    assert len(store.memory) == 1
    assert isinstance(world.call(follower, txn.Get(b"k", 90, follower_read)).error, Locked)
    world.isolate(follower)
    reply = world.call(follower, txn.Get(b"k", 95, follower_read))
    assert isinstance(reply.region_error, m.ReadIndexNotReady)
    stale_read = m.Context(replica_read=ReplicaRead.STALE)
    error = world.call(follower, txn.Get(b"k", 5, stale_read)).region_error
    assert error == m.DataIsNotReady(1, world.nodes.index(follower) + 1)


def test_a_permission_from_before_a_restart_is_ignored(world):
    """Its index does not cover writes that were acknowledged since."""
    leader = world.leader()
    follower = next(name for name in world.nodes if name != leader)
    follower_read = m.Context(replica_read=ReplicaRead.FOLLOWER)
    world.must_hold = lambda node, message: isinstance(message, m.ReadGrant)
    world.ask(follower, txn.Get(b"k", 77, follower_read))
    world.run_ms(50)
    world.kill(follower)
    world.start(follower)
    world.run_ms(1000)
    write(world, b"k", b"1", 10, 20)
    read = world.ask(follower, txn.Get(b"k", 77, follower_read))
    world.run_ms(50)
    (_, old_message), _ = world.held_messages
    world.stores[follower].on_message(leader, old_message[4])
    world.run_ms(50)
    assert read not in world.replies
    world.release_messages()
    world.run_ms(50)
    assert world.replies[read].value == b"1"
