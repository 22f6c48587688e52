"""PD under member failures and partitions. ``scenes`` covers its replies in normal operation."""

from __future__ import annotations

import pytest

from splitbrain.cluster.messages import pd, pd_types
from tests.cluster.scenes import parse


@pytest.fixture
def cluster(new_pd_cluster):
    cluster = new_pd_cluster()
    cluster.start()
    return cluster


@pytest.fixture
def bootstrapped(cluster):
    for request in ("Bootstrap 1 1", "PutStore 2"):
        assert cluster.call_leader(parse(request)).error is None
    return cluster


def test_single_member_serves_timestamps_across_a_power_loss(new_pd_cluster):
    cluster = new_pd_cluster(("n1",))
    cluster.start()
    reply = cluster.call_leader(pd.Tso(3))
    assert (reply.logical, reply.count, reply.error) == (3, 3, None)
    cluster.power("n1")
    cluster.start()
    assert cluster.call_leader(pd.Tso()).physical > reply.physical


def test_concurrent_requests_share_one_round_of_heartbeats(cluster):
    """However many requests arrive together, the members exchange only a few messages."""
    leader = cluster.leader()
    cluster.run_ms(1000)
    cluster.call(leader, pd.Tso())
    sent_before = cluster.sent
    tokens = [cluster.send(leader, pd.Tso()) for _ in range(300)]
    assert cluster.run_ms(100, lambda: all(token in cluster.replies for token in tokens))
    assert cluster.sent - sent_before <= 8
    logical = [
        (cluster.replies[token].physical, cluster.replies[token].logical) for token in tokens
    ]
    assert logical == sorted(set(logical))


def test_isolated_leader_allocates_no_timestamps(cluster):
    leader = cluster.leader()
    assert cluster.call(leader, pd.Tso()).error is None
    cluster.isolate(leader)
    token = cluster.send(leader, pd.Tso())
    cluster.run_ms(900)  # less than an election timeout
    assert cluster.serving_members() == [leader]
    assert token not in cluster.replies
    cluster.run_ms(5000)
    assert isinstance(cluster.replies[token].error, pd_types.PdNotLeader)


def test_new_leader_applies_all_entries_before_serving(new_pd_cluster):
    """The last bound is committed after other entries, and only the old leader has seen that."""
    cluster = new_pd_cluster()
    cluster.start()
    old_leader = cluster.leader()
    cluster.run_ms(1000)
    cluster.jump(old_leader, 60)
    for number in range(5):
        cluster.send(old_leader, pd.UpdateGcSafePoint(number))
    for _ in range(2):  # all timestamps that the current bound allows
        cluster.send(old_leader, pd.Tso(pd_types.MAX_LOGICAL))
    token = cluster.send(old_leader, pd.Tso())
    # After the reply, hold back all messages so that no follower learns the commit index.
    cluster.must_hold = lambda node, message: token in cluster.replies
    assert cluster.run_ms(3000, lambda: token in cluster.replies)
    last_reply = cluster.replies[token]
    assert last_reply.error is None
    cluster.kill(old_leader)
    cluster.release_messages(0)
    reply = cluster.call_leader(pd.Tso())
    assert (reply.physical, reply.logical) > (last_reply.physical, last_reply.logical)


def test_ids_are_never_allocated_twice(cluster):
    ids = []
    for round_ in range(6):
        leader = cluster.leader()
        tokens = [cluster.send(leader, pd.AllocId(count)) for count in (1, 7, 900, 1200)]
        cluster.run_ms(
            2000, lambda tokens=tokens: all(token in cluster.replies for token in tokens)
        )
        for token in tokens:
            reply = cluster.replies.get(token)
            if reply is not None and reply.error is None:
                ids += range(reply.id - reply.count + 1, reply.id + 1)
        (cluster.kill if round_ % 2 else cluster.power)(leader)
        cluster.start(leader)
        cluster.run_ms(3000)
    assert len(ids) > 4000
    assert len(ids) == len(set(ids))
    assert min(ids) >= 1000


def test_ids_are_reserved_for_all_waiting_requests(cluster):
    """Reserving one block at a time would be too slow while more requests keep arriving."""
    leader = cluster.leader()
    sent_before = cluster.sent
    tokens = [cluster.send(leader, pd.AllocId(900)) for _ in range(50)]
    assert cluster.run_ms(2000, lambda: all(token in cluster.replies for token in tokens))
    assert cluster.sent - sent_before < 2 * len(tokens)


def test_isolated_leader_rejects_pending_requests(bootstrapped):
    leader = bootstrapped.leader()
    first = bootstrapped.call(leader, pd.WatchTopology())
    bootstrapped.isolate(leader)
    tokens = [
        bootstrapped.send(leader, request)
        for request in (
            pd.Tso(),
            pd.WatchTopology(first.term, first.revision, 600),
            pd.AllocId(5000),
        )
    ]
    write_token = bootstrapped.send(leader, pd.UpdateGcSafePoint(5))
    bootstrapped.run_ms(4000)
    for token in tokens:
        assert isinstance(bootstrapped.replies[token].error, pd_types.PdNotLeader)
    assert write_token not in bootstrapped.replies  # it is in the log, and may still commit
    bootstrapped.cut_links.clear()
    other = bootstrapped.leader()
    assert other != leader
    bootstrapped.run_ms(5000)
    assert bootstrapped.replies[write_token].error is not None  # another entry took its index
    assert bootstrapped.call_leader(pd.GetGcSafePoint()).safe_point == 0


def test_write_covered_by_a_snapshot_is_undetermined(new_pd_cluster):
    cluster = new_pd_cluster(pd_snapshot_tail=0)
    cluster.start()
    assert cluster.call_leader(parse("Bootstrap 1 1")).error is None
    leader = cluster.leader()
    cluster.isolate(leader)
    token = cluster.send(leader, pd.UpdateGcSafePoint(5))
    cluster.run_ms(4000)
    assert cluster.call_leader(pd.UpdateGcSafePoint(3)).error is None
    cluster.stores[cluster.leader()].control("compact", {})
    cluster.run_ms(1000)
    cluster.cut_links.clear()
    assert cluster.run_ms(10_000, lambda: token in cluster.replies)
    assert isinstance(cluster.replies[token].error, pd_types.PdUndetermined)
    assert cluster.call_leader(pd.GetGcSafePoint()).safe_point == 3


def test_an_eviction_survives_a_change_of_leader(bootstrapped):
    assert bootstrapped.run_verb("evict-leader", store=2)
    first = bootstrapped.leader()
    to = next(name for name in bootstrapped.nodes if name != first)
    assert bootstrapped.stores[first].control("transfer-leader", {"to": to}) == {
        "started": True
    }
    assert bootstrapped.run_ms(3000, lambda: bootstrapped.serving_members() == [to])
    assert bootstrapped.cluster_status()["evicting"] == [2]
    for name in bootstrapped.nodes:  # the eviction must also survive in snapshots
        bootstrapped.stores[name].control("compact", {})
        bootstrapped.kill(name)
    bootstrapped.start()
    assert bootstrapped.cluster_status()["evicting"] == [2]
    assert bootstrapped.run_verb("evict-leader", store=2, stop=True)
    assert bootstrapped.cluster_status()["evicting"] == []
    assert len(bootstrapped.digests()) == 1


def test_only_the_leader_runs_control_verbs(bootstrapped):
    leader = bootstrapped.leader()
    other = next(name for name in bootstrapped.nodes if name != leader)
    with pytest.raises(ValueError, match=rf"to the leader \(currently {leader}\)"):
        bootstrapped.stores[other].control("regions", {})


# -- log messages ------------------------------------------------------------------------------------


def lines_with(cluster, node, text):
    return [line for line in cluster.lines(node) if text in line]


def test_a_clock_that_is_set_back_is_logged_once_and_timestamps_increase(cluster):
    leader = cluster.leader()
    first_reply = cluster.call(leader, pd.Tso())
    cluster.jump(leader, 10)  # a forward jump is harmless
    cluster.run_ms(1000)
    assert not lines_with(cluster, leader, "set back")
    for _ in range(20):  # a flapping clock logs one line per ten seconds
        cluster.jump(leader, -3600)
        cluster.run_ms(300)
        cluster.jump(leader, 3600)
        cluster.run_ms(300)
    (first, second) = lines_with(cluster, leader, "set back")
    assert "set back by 3600.0 s" in first
    assert "similar warnings suppressed" in second
    assert cluster.call(leader, pd.Tso()).physical > first_reply.physical


def test_requests_for_another_cluster_are_logged_once(cluster):
    leader = cluster.leader()
    for _ in range(5):
        reply = cluster.call(leader, pd.Tso(cluster_id=7))
        assert reply.error == pd_types.ClusterMismatch(7, 1)
    assert (
        len(lines_with(cluster, leader, "pd: rejected a Tso for cluster 7 (this is cluster 1)"))
        == 1
    )
