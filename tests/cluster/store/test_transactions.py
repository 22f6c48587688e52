"""Transactional stores: latches and follower reads. ``golden/2*`` covers the basic cases."""

from __future__ import annotations

import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import txn
from splitbrain.cluster.messages.key_errors import Locked
from splitbrain.cluster.messages.region import ReplicaRead
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.store.store import Store

from .cluster import prewrite, write


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster(mode="txn")
    cluster.start()
    cluster.leader()
    return cluster


class NoLatches(Mvcc):
    """Buggy: decides without waiting for concurrent requests for the same keys."""

    def keys_of(self, request, reader):
        return ()


def concurrent_prewrites(cluster):
    """Return the errors of ten prewrites of the same key, and of ten of different keys."""
    leader = cluster.leader()
    tokens = [cluster.send(leader, prewrite(b"k", b"%d" % ts, ts)) for ts in range(10, 20)]
    tokens += [cluster.send(leader, prewrite(b"j%d" % ts, b"v", ts)) for ts in range(10, 20)]
    cluster.run_ms(500)
    replies = [cluster.replies[token].errors for token in tokens]
    return replies[:10], replies[10:]


def test_requests_for_one_key_are_decided_one_after_another(cluster):
    same_key, different_keys = concurrent_prewrites(cluster)
    assert sum(errors == () for errors in same_key) == 1
    assert all(isinstance(errors[0], Locked) for errors in same_key if errors)
    assert different_keys == [()] * 10
    peer = cluster.stores[cluster.leader()].peers[1]
    assert peer.pending_count() == len(peer.transactions._latches) == 0


def test_conflicting_prewrites_all_succeed_without_latches(new_cluster):
    cluster = new_cluster(
        mode="txn", make=lambda config, env: Store(config, env, mvcc_class=NoLatches)
    )
    cluster.start()
    same_key, _ = concurrent_prewrites(cluster)
    assert sum(errors == () for errors in same_key) == 10


def test_follower_read_goes_through_the_leader(cluster):
    leader = cluster.leader()
    write(cluster, b"k", b"1", 10, 20)
    follower = next(name for name in cluster.nodes if name != leader)
    store, peer = cluster.stores[leader], cluster.stores[leader].peers[1]
    follower_read = m.Context(replica_read=ReplicaRead.FOLLOWER)
    assert cluster.call(follower, txn.Get(b"k", 77, follower_read)).value == b"1"
    assert store.memory.max_ts == 77
    # A lock that is only in the leader's memory blocks the read.
    peer.transactions.max_ts_term = peer.raft.term
    cluster.cut_links |= {(name, leader) for name in cluster.nodes if name != follower}
    cluster.disks[follower].extra_ns = 300_000_000
    request = prewrite(b"k", b"2", 80, use_async_commit=True)
    cluster.send(leader, request)
    cluster.run_ms(20)
    assert len(store.memory) == 1
    assert isinstance(cluster.call(follower, txn.Get(b"k", 90, follower_read)).error, Locked)
    cluster.isolate(follower)
    reply = cluster.call(follower, txn.Get(b"k", 95, follower_read))
    assert isinstance(reply.region_error, m.ReadIndexNotReady)
    stale_read = m.Context(replica_read=ReplicaRead.STALE)
    error = cluster.call(follower, txn.Get(b"k", 5, stale_read)).region_error
    assert error == m.DataIsNotReady(1, cluster.nodes.index(follower) + 1)


def test_read_grant_from_before_a_restart_is_ignored(cluster):
    """Its index does not cover writes that were acknowledged since."""
    leader = cluster.leader()
    follower = next(name for name in cluster.nodes if name != leader)
    follower_read = m.Context(replica_read=ReplicaRead.FOLLOWER)
    cluster.must_hold = lambda node, message: isinstance(message, m.ReadGrant)
    cluster.send(follower, txn.Get(b"k", 77, follower_read))
    cluster.run_ms(50)
    cluster.kill(follower)
    cluster.start(follower)
    cluster.run_ms(1000)
    write(cluster, b"k", b"1", 10, 20)
    read = cluster.send(follower, txn.Get(b"k", 77, follower_read))
    cluster.run_ms(50)
    (_, old_message), _ = cluster.held_messages
    cluster.stores[follower].on_message(leader, old_message[4])
    cluster.run_ms(50)
    assert read not in cluster.replies
    cluster.release_messages()
    cluster.run_ms(50)
    assert cluster.replies[read].value == b"1"
