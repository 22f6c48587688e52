"""Several regions on three to five stores. ``golden/0*`` and ``golden/1*`` cover the basic cases."""

from __future__ import annotations

import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages.region import Epoch, Peer, Region

from .cluster import (
    count_equal_replicas,
    get,
    leader_of,
    leading_store,
    put,
    regions,
    run_verb,
    split,
)

VOTERS = (Peer(1, 1), Peer(2, 2), Peer(3, 3))


def leads_elsewhere(cluster, old):
    leader = leader_of(cluster)
    return leader is not None and leader.raft.node != old


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster()
    cluster.start()
    return cluster


@pytest.fixture
def five_stores(new_cluster):
    """Three stores with a replica of the first region, and two empty ones."""
    cluster = new_cluster(("n1", "n2", "n3", "n4", "n5"), first_stores=("n1", "n2", "n3"))
    cluster.start()
    return cluster


def test_write_after_a_pending_split_waits_and_gets_an_epoch_error(cluster):
    name, _ = leading_store(cluster)
    cluster.stores[name].control("split", {"key": "m", "id": 7, "peers": (71, 72, 73)})
    write = cluster.send(name, m.RawPut(b"a", b"1"))
    cluster.run_ms(1000)
    assert isinstance(cluster.replies[write].error, m.EpochNotMatch)
    assert get(cluster, b"a") is None


def test_split_is_replayed_after_a_power_loss_before_its_sync(cluster):
    name, _ = leading_store(cluster)
    put(cluster, b"a", b"1")
    for disk in cluster.disks.values():
        disk.sync_ns = 1_000_000
    cluster.stores[name].control("split", {"key": "m", "id": 7, "peers": (71, 72, 73)})
    assert cluster.run_ms(
        1000, lambda: any(7 in store.peers for store in cluster.stores.values())
    )
    cluster.power(*cluster.nodes)
    cluster.start()
    leading_store(cluster, 7)
    assert get(cluster, b"a") == b"1"
    assert regions(cluster) == {name: [1, 7] for name in cluster.nodes}


def test_a_leader_whose_split_was_overwritten_serves_when_it_leads_again(cluster):
    """Its log is then shorter, so nothing may wait for the index of the overwritten split."""
    old, region = leading_store(cluster)
    cluster.isolate(old)
    store, epoch = cluster.stores[old], region.epoch
    for number in range(5):
        request = m.RawPut(
            b"k%d" % number, b"", m.Context(1, epoch.conf_version, epoch.version)
        )
        cluster.send(old, request)
        cluster.run_ms(20)
    split_arguments = {"region": 1, "key": "m", "id": 7, "peers": (71, 72, 73)}
    assert store.control("split", split_arguments)["started"]
    assert cluster.run_ms(5000, lambda: leads_elsewhere(cluster, old))
    cluster.start_and_heal()
    cluster.run_ms(1000)
    run_verb(cluster, "transfer-leader", to=old)
    assert leading_store(cluster)[0] == old
    put(cluster, b"a", b"1")
    split(cluster, "m", 8)
    assert regions(cluster)[old] == [1, 8]


def test_regions_of_one_store_share_their_syncs(cluster):
    leading_store(cluster)
    split(cluster, b"m", 7)
    first, _ = leading_store(cluster, 1)
    second, _ = leading_store(cluster, 7)
    assert first == second  # the store that leads the old region also leads the new one
    sync_count = cluster.stores[first].status()["syncs"]
    context = m.Context(version=2)
    tokens = [cluster.send(first, m.RawPut(b"n%d" % n, b"v", context)) for n in range(20)]
    context = m.Context(7, version=2)
    tokens += [cluster.send(first, m.RawPut(b"b%d" % n, b"v", context)) for n in range(20)]
    cluster.run_ms(20)
    assert all(cluster.replies[token].error is None for token in tokens)
    assert cluster.stores[first].status()["syncs"] - sync_count <= 3


def test_a_store_that_missed_a_split_gets_both_parts(cluster):
    name, _ = leading_store(cluster)
    stopped = next(node for node in cluster.nodes if node != name)
    cluster.kill(stopped)
    split(cluster, b"m", 7)
    leading_store(cluster, 7)
    for number in range(10):
        put(cluster, b"a%d" % number, b"v")
        put(cluster, b"z%d" % number, b"v")
    for number in (1, 7):
        leader, _ = leading_store(cluster, number)
        peer = cluster.stores[leader].peers[number]
        peer._compact(tail=0)  # the log no longer contains the split
    cluster.start(stopped)
    cluster.run_ms(15_000)
    assert count_equal_replicas(cluster, 1) == count_equal_replicas(cluster, 7) == 3


def test_invalid_changes_are_rejected_before_anything_is_appended(five_stores):
    name, _ = leading_store(five_stores)
    peer = five_stores.stores[name].peers[1]
    other = five_stores.stores[next(n for n in ("n1", "n2", "n3") if n != name)].peers[1]
    last = peer.raft.last_index
    assert isinstance(other.changes.split((b"m",), ()), m.NotLeader)
    assert isinstance(peer.changes.split((b"",), ()), m.OtherError)
    assert isinstance(peer.changes.split((), (), epoch=Epoch(9, 9)), m.EpochNotMatch)
    store = five_stores.stores[name]
    for changes in ([("remove", "n4", 14)], [("add", "n2", 99)]):
        assert not store.control("peers", {"changes": changes})["started"]
    own_removal = [("remove", name, store.config.store_id)]
    assert not store.control("peers", {"changes": own_removal})["started"]
    outdated = {"changes": [("learn", "n4", 14)], "epoch": (9, 1)}
    assert "EpochNotMatch" in store.control("peers", outdated)["error"]
    assert peer.raft.last_index == last
    store.control("peers", {"changes": [("learn", "n4", 14)]})
    assert isinstance(peer.changes.split((b"m",), ()), m.ServerIsBusy)  # one at a time
    with pytest.raises(ValueError, match="no peer of region 9"):
        store.control("split", {"region": 9})
    with pytest.raises(ValueError, match="requires the arguments key"):
        store.control("split", {})
    with pytest.raises(ValueError, match="expected 'add'"):
        store.control("peers", {"changes": [("ad", "n4", 14)]})


def test_regions_verb_lists_all_regions(cluster):
    leading_store(cluster)
    split(cluster, b"m", 7)
    reported = cluster.stores["n1"].control("regions", {})["regions"]
    assert [(region["id"], region["start"], region["end"]) for region in reported] == [
        (1, "6d", ""),
        (7, "", "6d"),
    ]
    assert set(cluster.stores["n1"].status()["regions"]) == {"1", "7"}
    assert Region(1).covers(b"")
