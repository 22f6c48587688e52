"""Stores with a placement driver, whose members run on the same nodes as the stores."""

from __future__ import annotations

import pytest

from splitbrain.cluster.messages import pd, txn
from splitbrain.cluster.messages.pd_types import StepSplit, StoreState

from .cluster import call_pd, count_equal_replicas, get, leading_store, put, split

PD = ("n1", "n2", "n3")


@pytest.fixture
def build(new_cluster):
    def build(nodes=PD, **options):
        cluster = new_cluster(nodes, pd=PD, **options)
        cluster.start()
        assert cluster.run_ms(20_000, lambda: all(registrations(cluster))), (
            "a store did not register with PD"
        )
        return cluster

    return build


def registrations(cluster):
    return [store.status().get("pd", {}).get("registered") for store in cluster.stores.values()]


def known_regions(cluster):
    """Assert that PD's regions cover all keys, and return those with a known leader."""
    regions = call_pd(cluster, pd.ScanRegions()).regions
    ends = [info.region.end for info in regions]
    starts = [info.region.start for info in regions]
    assert starts == [b"", *ends[:-1]]
    assert ends[-1] == b""
    return [info for info in regions if info.leader is not None]


def test_stores_register_and_regions_are_reported(build):
    cluster = build()
    name, region = leading_store(cluster)
    cluster.run_ms(2000)
    (info,) = known_regions(cluster)
    assert info.region == region
    assert info.leader == region.peer_on(cluster.nodes.index(name) + 1)
    stores = call_pd(cluster, pd.GetAllStores()).stores
    assert [(store.id, store.node) for store in stores] == [(1, "n1"), (2, "n2"), (3, "n3")]
    cluster.stores[name].control("transfer-leader", {"to": next(n for n in PD if n != name)})
    cluster.run_ms(3000)
    name, _ = leading_store(cluster)
    assert known_regions(cluster)[0].leader.store_id == cluster.nodes.index(name) + 1


def test_a_region_with_many_keys_is_split_with_ids_from_pd(build):
    cluster = build(split_keys=20)
    for number in range(100):
        put(cluster, b"%03d" % number)
    cluster.run_ms(5000)
    regions = known_regions(cluster)
    assert len(regions) >= 4
    ids = [info.region.id for info in regions]
    peers = [peer.id for info in regions for peer in info.region.peers]
    assert len(set(ids)) == len(ids)
    assert len(set(peers)) == len(peers)
    for info in regions:
        assert count_equal_replicas(cluster, info.region.id) == 3
        assert len(cluster.stores["n1"].peers[info.region.id].state) <= 40
    assert get(cluster, b"050") == b"v"


def test_large_region_is_split_and_its_parts_are_reported_to_pd(build):
    """Two keys hold most of the bytes, so the split separates them, regardless of key counts."""
    cluster = build(split_bytes=3000)
    for number in range(20):
        value = b"x" * (2000 if number in (16, 18) else 10)
        put(cluster, b"%03d" % number, value)
    cluster.run_ms(8000)
    regions = known_regions(cluster)
    assert [info.region.start for info in regions] == [b"", b"017"]
    sizes = {
        number: peer.state.size_bytes
        for number, peer in cluster.stores["n1"].peers.items()
        if count_equal_replicas(cluster, number) == 3
    }
    assert len(sizes) == 2
    assert max(sizes.values()) <= 3000
    (leader,) = [member for member in cluster.members.values() if member._cluster is not None]
    assert {info.region.id: info.size_bytes for info in leader._cluster.regions} == sizes


def test_a_split_for_one_epoch_is_done_once(build):
    cluster = build()
    for number in range(20):
        put(cluster, b"%03d" % number)
    name, region = leading_store(cluster)
    link = cluster.stores[name].pdlink

    def send_split_step(key):
        step = StepSplit((key,))
        link.on_reply(pd.RegionHeartbeatReply(region.id, region.epoch, step))

    send_split_step(b"005")
    peer = cluster.stores[name].peers[region.id]
    assert cluster.run_ms(4000, lambda: peer.view.has_pending_change), (
        "the split was not proposed"
    )
    send_split_step(b"010")  # the region's epoch is still the same
    cluster.run_ms(5000)
    assert [info.region.start for info in known_regions(cluster)] == [b"", b"005"]


@pytest.mark.parametrize("nodes", [PD, (*PD, "n4")], ids=len)
def test_pd_merges_only_small_neighbors(build, nodes):
    """PD merges regions of up to 15 keys. With a fourth store, it must move their peers first."""
    cluster = build(nodes, pd_options={"merge_keys": 15}, first_stores=PD)
    for number in range(40):
        put(cluster, b"%03d" % number)
    split(cluster, "010", 7)
    split(cluster, "005", 8, 7)
    split_ns = cluster.now
    cluster.run_ms(3000)
    assert [info.region.start for info in known_regions(cluster)] == [b"", b"005", b"010"]

    def merged():
        return any(kind == "merged" for _, kind, _ in cluster.events)

    assert cluster.run_ms(60_000, merged)
    assert cluster.now - split_ns > 5 * 10**9, "merged too soon after a split"
    cluster.run_ms(30_000)
    assert [info.region.start for info in known_regions(cluster)] == [b"", b"010"]
    assert get(cluster, b"007") == get(cluster, b"030") == b"v"
    assert all(
        count_equal_replicas(cluster, info.region.id) == 3 for info in known_regions(cluster)
    )


def test_neighbors_above_the_size_limit_are_not_merged(build):
    pd_options = {"merge_keys": 1000, "merge_bytes": 100}
    cluster = build(pd_options=pd_options)
    for number in range(10):
        value = b"x" * (100 if number == 7 else 1)
        put(cluster, b"%03d" % number, value)
    split(cluster, "005", 7)
    split(cluster, "002", 8, 7)
    cluster.run_ms(90_000)
    assert [info.region.start for info in known_regions(cluster)] == [b"", b"005"]


def test_pd_does_not_merge_what_it_would_split_again(build):
    cluster = build(pd_options={"regions": 2, "merge_keys": 1000})
    for number in range(40):
        put(cluster, b"%03d" % number)
    cluster.run_ms(30_000)
    halves = [info.region.id for info in known_regions(cluster)]
    assert len(halves) == 2
    cluster.run_ms(90_000)
    assert [info.region.id for info in known_regions(cluster)] == halves
    assert not any(kind == "merged" for _, kind, _ in cluster.events)


def test_pd_empties_a_store_step_by_step(build):
    cluster = build(("n1", "n2", "n3", "n4"), first_stores=PD)
    leading_store(cluster)
    for number in range(10):
        put(cluster, b"%03d" % number)
    assert call_pd(cluster, pd.SetStoreState(2, StoreState.OFFLINE)) is not None

    def empty():
        return not cluster.stores["n2"].peers and bool(cluster.stores["n4"].peers)

    assert cluster.run_ms(120_000, empty), [store.status() for store in cluster.stores.values()]
    cluster.run_ms(3000)
    _, region = leading_store(cluster)
    assert sorted(peer.store_id for peer in region.peers) == [1, 3, 4]
    assert count_equal_replicas(cluster, 1) == 3
    assert known_regions(cluster)[0].region == region


def test_a_new_leader_learns_a_timestamp_before_async_commit(build):
    cluster = build(mode="txn")
    name, _ = leading_store(cluster)
    put = (txn.Mutation(txn.MutationKind.PUT, b"k", b"1"),)
    request = txn.Prewrite(put, b"k", 10, use_async_commit=True)
    cluster.run_ms(2000)
    max_ts = cluster.stores[name].memory.max_ts
    reply = cluster.call(name, request)
    assert reply.region_error is None
    assert reply.min_commit_ts > 1 << 18  # above the timestamp that PD allocated
    assert max_ts < reply.min_commit_ts


def test_unexpected_replies_are_ignored(build):
    cluster = build(mode="txn")
    name, _ = leading_store(cluster)
    cluster.run_ms(1000)
    link, peer = cluster.stores[name].pdlink, cluster.stores[name].peers[1]
    peer.transactions.max_ts_term = 0
    link.tick(cluster.now)
    max_ts = cluster.stores[name].memory.max_ts
    link.on_reply(pd.TsoReply(1 << 40, 1, 1, number=link._tso_number + 1))
    assert (peer.transactions.max_ts_term, cluster.stores[name].memory.max_ts) == (0, max_ts)
    reply = pd.AskSplitReply()
    link.on_reply(reply)  # there was no request
    cluster.run_ms(1000)
    assert peer.transactions.max_ts_term == peer.raft.term


def test_timestamp_requested_before_a_restart_is_ignored(build):
    """Otherwise a leader would trust a timestamp below those of later reads on other stores."""
    cluster = build(mode="txn")
    name, _ = leading_store(cluster)
    earlier_numbers = range(cluster.stores[name].pdlink._tso_number + 1)[-100:]
    cluster.kill(name)
    cluster.start(name)
    link = cluster.stores[name].pdlink
    link._request_timestamp(cluster.now)
    max_ts = cluster.stores[name].memory.max_ts
    for number in earlier_numbers:
        link.on_reply(pd.TsoReply(1 << 40, 1, 1, number=number))
    assert cluster.stores[name].memory.max_ts == max_ts


def test_a_timestamp_may_take_longer_than_the_retry_interval(build):
    """The store retries before the reply to its first request arrives."""
    cluster = build(mode="txn")
    name, _ = leading_store(cluster)
    cluster.delay_ms(120)
    to = next(node for node in PD if node != name)
    cluster.stores[name].control("transfer-leader", {"to": to})
    cluster.run_ms(4000)
    name, _ = leading_store(cluster)
    peer = cluster.stores[name].peers[1]
    assert name == to
    assert peer.transactions.max_ts_term == peer.raft.term
