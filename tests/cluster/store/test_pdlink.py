"""Stores with a placement driver: each node runs a store or a member of PD."""

from __future__ import annotations

import pytest

from splitbrain.cluster.messages import pd, txn
from splitbrain.cluster.messages.pd_types import StepSplit, StoreState

from .world import call_pd, count_equal_replicas, get, leading_store, put, split

PD = ("n1", "n2", "n3")


@pytest.fixture
def build(new_world):
    def build(nodes=PD, **options):
        world = new_world(nodes, pd=PD, **options)
        world.start()
        assert world.run_ms(20_000, lambda: all(registrations(world))), (
            "a store is not known to PD"
        )
        return world

    return build


def registrations(world):
    return [store.status().get("pd", {}).get("registered") for store in world.stores.values()]


def known_regions(world):
    """PD's regions from left to right, which must cover all keys; only those with a known leader."""
    regions = call_pd(world, pd.ScanRegions()).regions
    ends = [info.region.end for info in regions]
    starts = [info.region.start for info in regions]
    assert starts == [b"", *ends[:-1]]
    assert ends[-1] == b""
    return [info for info in regions if info.leader is not None]


def test_stores_register_and_regions_are_reported(build):
    world = build()
    name, region = leading_store(world)
    world.run_ms(2000)
    (info,) = known_regions(world)
    assert info.region == region
    assert info.leader == region.peer_on(world.nodes.index(name) + 1)
    stores = call_pd(world, pd.GetAllStores()).stores
    assert [(store.id, store.node) for store in stores] == [(1, "n1"), (2, "n2"), (3, "n3")]
    world.stores[name].control("transfer-leader", {"to": next(n for n in PD if n != name)})
    world.run_ms(3000)
    name, _ = leading_store(world)
    assert known_regions(world)[0].leader.store_id == world.nodes.index(name) + 1


def test_a_region_with_many_keys_is_split_with_ids_from_pd(build):
    world = build(split_keys=20)
    for number in range(100):
        put(world, b"%03d" % number)
    world.run_ms(5000)
    regions = known_regions(world)
    assert len(regions) >= 4
    ids = [info.region.id for info in regions]
    peers = [peer.id for info in regions for peer in info.region.peers]
    assert len(set(ids)) == len(ids)
    assert len(set(peers)) == len(peers)
    for info in regions:
        assert count_equal_replicas(world, info.region.id) == 3
        assert len(world.stores["n1"].peers[info.region.id].state) <= 40
    assert get(world, b"050") == b"v"


def test_a_region_of_many_bytes_is_split_and_pd_knows_the_size_of_its_parts(build):
    """Two keys have most of the bytes: they are separated, although there are more other keys."""
    world = build(split_bytes=3000)
    for number in range(20):
        value = b"x" * (2000 if number in (16, 18) else 10)
        put(world, b"%03d" % number, value)
    world.run_ms(8000)
    regions = known_regions(world)
    assert [info.region.start for info in regions] == [b"", b"017"]
    sizes = {
        number: peer.state.size_bytes
        for number, peer in world.stores["n1"].peers.items()
        if count_equal_replicas(world, number) == 3
    }
    assert len(sizes) == 2
    assert max(sizes.values()) <= 3000
    (leader,) = [member for member in world.members.values() if member._cluster is not None]
    assert {info.region.id: info.size_bytes for info in leader._cluster.regions} == sizes


def test_a_split_for_one_epoch_is_done_once(build):
    world = build()
    for number in range(20):
        put(world, b"%03d" % number)
    name, region = leading_store(world)
    link = world.stores[name].pdlink

    def tell(key):
        step = StepSplit((key,))
        link.on_reply(pd.RegionHeartbeatReply(region.id, region.epoch, step))

    tell(b"005")
    peer = world.stores[name].peers[region.id]
    assert world.run_ms(4000, lambda: peer.view.has_pending_change), (
        "the split was not proposed"
    )
    tell(b"010")  # the region's epoch is still the same
    world.run_ms(5000)
    assert [info.region.start for info in known_regions(world)] == [b"", b"005"]


@pytest.mark.parametrize("nodes", [PD, (*PD, "n4")], ids=len)
def test_pd_merges_small_neighbours_only(build, nodes):
    """PD merges up to 15 keys; with a fourth store it has to move their peers first."""
    world = build(nodes, pd_options={"merge_keys": 15}, first_stores=PD)
    for number in range(40):
        put(world, b"%03d" % number)
    split(world, "010", 7)
    split(world, "005", 8, 7)
    split_ns = world.now
    world.run_ms(3000)
    assert [info.region.start for info in known_regions(world)] == [b"", b"005", b"010"]

    def merged():
        return any(kind == "merged" for _, kind, _ in world.events)

    assert world.run_ms(60_000, merged)
    assert world.now - split_ns > 5 * 10**9, "so soon after a split"
    world.run_ms(30_000)
    assert [info.region.start for info in known_regions(world)] == [b"", b"010"]
    assert get(world, b"007") == get(world, b"030") == b"v"
    assert all(
        count_equal_replicas(world, info.region.id) == 3 for info in known_regions(world)
    )


def test_neighbours_of_many_bytes_are_not_merged(build):
    pd_options = {"merge_keys": 1000, "merge_bytes": 100}
    world = build(pd_options=pd_options)
    for number in range(10):
        value = b"x" * (100 if number == 7 else 1)
        put(world, b"%03d" % number, value)
    split(world, "005", 7)
    split(world, "002", 8, 7)
    world.run_ms(90_000)
    assert [info.region.start for info in known_regions(world)] == [b"", b"005"]


def test_pd_does_not_merge_what_it_would_split_again(build):
    world = build(pd_options={"regions": 2, "merge_keys": 1000})
    for number in range(40):
        put(world, b"%03d" % number)
    world.run_ms(30_000)
    halves = [info.region.id for info in known_regions(world)]
    assert len(halves) == 2
    world.run_ms(90_000)
    assert [info.region.id for info in known_regions(world)] == halves
    assert not any(kind == "merged" for _, kind, _ in world.events)


def test_pd_empties_a_store_step_by_step(build):
    world = build(("n1", "n2", "n3", "n4"), first_stores=PD)
    leading_store(world)
    for number in range(10):
        put(world, b"%03d" % number)
    assert call_pd(world, pd.SetStoreState(2, StoreState.OFFLINE)) is not None

    def empty():
        return not world.stores["n2"].peers and bool(world.stores["n4"].peers)

    assert world.run_ms(120_000, empty), [store.status() for store in world.stores.values()]
    world.run_ms(3000)
    _, region = leading_store(world)
    assert sorted(peer.store_id for peer in region.peers) == [1, 3, 4]
    assert count_equal_replicas(world, 1) == 3
    assert known_regions(world)[0].region == region


def test_a_new_leader_learns_a_timestamp_before_async_commit(build):
    world = build(mode="txn")
    name, _ = leading_store(world)
    put = (txn.Mutation(txn.MutationKind.PUT, b"k", b"1"),)
    request = txn.Prewrite(put, b"k", 10, use_async_commit=True)
    world.run_ms(2000)
    max_ts = world.stores[name].memory.max_ts
    reply = world.call(name, request)
    assert reply.region_error is None
    assert reply.min_commit_ts > 1 << 18  # above the timestamp that PD has given
    assert max_ts < reply.min_commit_ts


def test_unexpected_replies_are_ignored(build):
    world = build(mode="txn")
    name, _ = leading_store(world)
    world.run_ms(1000)
    link, peer = world.stores[name].pdlink, world.stores[name].peers[1]
    peer.transactions.max_ts_term = 0
    link.tick(world.now)
    max_ts = world.stores[name].memory.max_ts
    link.on_reply(pd.TsoReply(1 << 40, 1, 1, number=link._tso_number + 1))
    assert (peer.transactions.max_ts_term, world.stores[name].memory.max_ts) == (0, max_ts)
    reply = pd.AskSplitReply()
    link.on_reply(reply)  # there was no request
    world.run_ms(1000)
    assert peer.transactions.max_ts_term == peer.raft.term


def test_a_timestamp_asked_for_before_a_restart_is_ignored(build):
    """Otherwise a leader would trust a timestamp below those of later reads on other stores."""
    world = build(mode="txn")
    name, _ = leading_store(world)
    earlier_numbers = range(world.stores[name].pdlink._tso_number + 1)[-100:]
    world.kill(name)
    world.start(name)
    link = world.stores[name].pdlink
    link._request_timestamp(world.now)
    max_ts = world.stores[name].memory.max_ts
    for number in earlier_numbers:
        link.on_reply(pd.TsoReply(1 << 40, 1, 1, number=number))
    assert world.stores[name].memory.max_ts == max_ts


def test_a_timestamp_may_take_longer_than_the_retry_interval(build):
    """The store asks again before the reply to the first request arrives."""
    world = build(mode="txn")
    name, _ = leading_store(world)
    world.delay_ms(120)
    to = next(node for node in PD if node != name)
    world.stores[name].control("transfer-leader", {"to": to})
    world.run_ms(4000)
    name, _ = leading_store(world)
    peer = world.stores[name].peers[1]
    assert name == to
    assert peer.transactions.max_ts_term == peer.raft.term
