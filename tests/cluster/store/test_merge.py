"""Merges with kills at every step, a target that changes, and stores that are down or isolated."""

from __future__ import annotations

from functools import partial

import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.pd_types import SplitIds
from splitbrain.cluster.mvcc.safe_point import is_collected
from splitbrain.cluster.store.changes import Changes
from splitbrain.cluster.store.pdlink import PdLink
from splitbrain.cluster.store.regions import pack_metadata
from splitbrain.cluster.store.store import Store

from .cluster import (
    allocate_ts,
    begin_merge,
    count_equal_replicas,
    get,
    leading_store,
    peer_of,
    prewrite,
    put,
    read,
    regions,
    run_verb,
    serve,
    split,
    write,
)

KEYS = (b"a", b"l", b"m", b"z")
NODES = ("n1", "n2", "n3")


def split_in_two(cluster):
    """Create region 7 below m and region 1 from m on, with keys at both ends of each."""
    cluster.start()
    leading_store(cluster)
    split(cluster, "m", 7)
    for number in (1, 7):
        leading_store(cluster, number)
    for key in KEYS:
        put(cluster, key, key + b"-value")


def assert_merged(cluster, number=1):
    """Assert that within 10 s all stores have a single region that contains all keys."""

    def merged():
        return len(cluster.stores) == 3 and all(
            list(store.peers) == [number] and store.peers[number].region.end == b""
            for store in cluster.stores.values()
        )

    assert cluster.run_ms(10_000, merged), regions(cluster)
    leading_store(cluster, number)
    for key in KEYS:
        assert get(cluster, key) == key + b"-value"
    cluster.run_ms(3000)
    assert count_equal_replicas(cluster, number) == 3


@pytest.mark.parametrize(("source", "target"), [(7, 1), (1, 7)])
def test_region_is_merged_into_its_neighbor(new_cluster, source, target):
    cluster = new_cluster()
    split_in_two(cluster)
    epochs = [leading_store(cluster, number)[1].epoch for number in (source, target)]
    old = m.Context(source, epochs[0].conf_version, epochs[0].version)
    run_verb(cluster, "merge", source, target=target)
    assert_merged(cluster, target)
    _, region = leading_store(cluster, target)
    assert region.start == region.end == b""
    assert region.epoch.version == max(epochs[0].version + 1, epochs[1].version) + 1
    for name in cluster.nodes:
        error = cluster.call(name, m.RawGet(b"a", old)).error
        assert isinstance(error, m.RegionNotFound)
    cluster.kill(*cluster.nodes)
    cluster.start()
    assert_merged(cluster, target)
    split(cluster, "k", 9, target)
    assert cluster.stores["n1"].peers[9].view.absorbed_regions == {source: target}


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("step", ["merge-prepared", "merged"])
@pytest.mark.parametrize("is_disk_slow", [False, True])
def test_merge_survives_a_store_being_killed(new_cluster, step, role, is_disk_slow):
    cluster = new_cluster(snapshot_tail=0)
    split_in_two(cluster)
    for disk in cluster.disks.values():
        disk.extra_ns = 20_000_000 if is_disk_slow else 0
    leader = begin_merge(cluster, 7, 1)
    victim = leader if role == "leader" else next(n for n in cluster.nodes if n != leader)

    def has_happened():
        return any(node == victim and kind == step for node, kind, _ in cluster.events)

    assert cluster.run_ms(10_000, has_happened)
    if is_disk_slow:  # nothing is synced yet, but a kill preserves written bytes
        cluster.kill(victim)
    else:
        cluster.power(victim)
    cluster.run_ms(2500)
    cluster.start(victim)
    assert_merged(cluster)


class TombstonesSourceFirst(Store):
    """A buggy store that writes the source's tombstone before the target's new state."""

    def _tombstone_merged_sources(self, target):
        for source in self._merged_sources.pop(target.region_id, ()):
            metadata = pack_metadata(source.peer_id, source.region, target.region)
            self.file.group(source.region_id).write_tombstone(metadata)


def test_a_kill_between_two_writes_would_lose_the_source(new_cluster):
    with pytest.raises(AssertionError, match="destroyed before its merge"):
        test_merge_survives_a_store_being_killed(
            partial(new_cluster, make=TombstonesSourceFirst), "merged", "follower", True
        )


def test_a_merge_is_rolled_back_when_the_target_has_changed(new_cluster):
    cluster = new_cluster()
    split_in_two(cluster)
    target = peer_of(cluster, 1)
    store = cluster.stores[target.raft.node]
    # The target splits after the source's leader has checked it, and before CommitMerge is proposed.
    cluster.isolate(
        next(n for n in cluster.nodes if n not in (store.env.node, cluster.leader()))
    )
    begin_merge(cluster, 7, 1)
    assert target.changes.split((b"t",), (SplitIds(9, (91, 92, 93)),)) is None
    store.work()

    def rolled_back():
        return any(kind == "merge-rolled-back" for _, kind, _ in cluster.events)

    assert cluster.run_ms(10_000, rolled_back)
    cluster.start_and_heal()
    cluster.run_ms(3000)
    assert regions(cluster) == {name: [1, 7, 9] for name in cluster.nodes}
    for key in KEYS:
        assert get(cluster, key) == key + b"-value"
    put(cluster, b"a", b"new")


def test_a_store_that_missed_the_merge_gets_a_snapshot(new_cluster):
    cluster = new_cluster(snapshot_tail=0)
    split_in_two(cluster)
    cluster.run_ms(1000)
    leaders = {leading_store(cluster, number)[0] for number in (1, 7)}
    isolated = next(name for name in cluster.nodes if name not in leaders)
    begin_merge(cluster, 7, 1)
    cluster.isolate(isolated)
    cluster.run_ms(3000)
    put(cluster, b"q", b"1")
    cluster.start_and_heal()
    assert_merged(cluster)
    snapshots = [
        event for event in cluster.events if event[0] == isolated and event[1] == "snapshot"
    ]
    assert snapshots, "the store caught up from the log, so no snapshot was tested"


def merge_with_lagging_store(cluster):
    """Start a merge while one store cannot hear the source's leader, and return that store."""
    split_in_two(cluster)
    leaders = {number: leading_store(cluster, number)[0] for number in (1, 7)}
    if leaders[1] == leaders[7]:
        to = next(name for name in cluster.nodes if name != leaders[7])
        run_verb(cluster, "transfer-leader", 7, to=to)
        leaders[7] = leading_store(cluster, 7)[0]
    lagging = next(name for name in cluster.nodes if name not in leaders.values())
    cluster.cut_links |= {(leaders[7], lagging)}
    begin_merge(cluster, 7, 1)
    return lagging


def test_the_target_brings_a_source_replica_up_to_date(new_cluster):
    cluster = new_cluster()
    lagging = merge_with_lagging_store(cluster)
    assert cluster.run_ms(3000, lambda: 7 not in cluster.stores[lagging].peers)
    cluster.start_and_heal()
    assert_merged(cluster)


def test_source_replica_catches_up_after_compacting_the_carried_entries(
    new_cluster,
):
    """Its acknowledgments are lost, so PrepareMerge carries entries that its log no longer has."""
    cluster = new_cluster()
    split_in_two(cluster)
    leaders = {leading_store(cluster, number)[0] for number in (1, 7)}
    lagging = next(name for name in cluster.nodes if name not in leaders)
    cluster.cut_links.add((lagging, leading_store(cluster, 7)[0]))
    for number in range(3):
        put(cluster, b"b%d" % number, b"")
    cluster.run_ms(50)
    cluster.stores[lagging].control("compact", {"region": 7})
    cluster.run_ms(20)
    cluster.kill(lagging)
    begin_merge(cluster, 7, 1)
    leader, _ = leading_store(cluster, 1)
    assert cluster.run_ms(3000, lambda: 7 not in cluster.stores[leader].peers)
    cluster.start_and_heal()
    assert_merged(cluster)


def test_source_replica_is_destroyed_on_a_store_that_never_had_the_target(new_cluster):
    """Otherwise, it would wait for the target's replica forever, and block the range."""
    cluster = new_cluster((*NODES, "n4"), first_stores=NODES, snapshot_tail=0)
    split_in_two(cluster)
    for number in (1, 7):
        if leading_store(cluster, number)[0] == "n3":
            run_verb(cluster, "transfer-leader", number, to="n1")
    cluster.isolate("n3")
    cluster.run_ms(1000)
    split(cluster, "t", 9)  # splits [m, t) from region 1
    begin_merge(cluster, 7, 9)
    assert cluster.run_ms(
        5000, lambda: 9 in cluster.stores["n1"].peers[9].view.absorbed_regions.values()
    )
    cluster.run_ms(500)
    run_verb(cluster, "peers", 9, changes=[["add", "n4", 94]])
    run_verb(cluster, "peers", 9, changes=[["remove", "n3", 93]])
    split(cluster, "c", 12, 9)
    for name in ("n1", "n2"):
        cluster.stores[name].control("compact", {"region": 1})
    cluster.cut_links.clear()
    assert cluster.run_ms(10_000, lambda: list(cluster.stores["n3"].peers) == [1])
    run_verb(cluster, "peers", 12, changes=[["add", "n3", 125]])
    cluster.power("n3")
    cluster.start("n3")
    cluster.run_ms(3000)
    assert regions(cluster)["n3"] == [1, 12]
    assert count_equal_replicas(cluster, 12) == 4


def test_the_target_must_wait_for_prepare_merge(new_cluster, monkeypatch):
    monkeypatch.setattr(Changes, "must_wait_for_source", lambda self, entry: False)
    cluster = new_cluster()
    lagging = merge_with_lagging_store(cluster)
    with pytest.raises(AssertionError, match="not prepared"):
        cluster.run_ms(3000, lambda: 7 not in cluster.stores[lagging].peers)


def test_a_prepared_source_serves_nothing(new_cluster):
    cluster = new_cluster()
    split_in_two(cluster)
    begin_merge(cluster, 7, 1)
    errors = set()
    for _ in range(200):
        cluster.run_ms(1)
        for name, store in cluster.stores.items():
            peer = store.peers.get(7)
            if peer is not None and peer.view.merging is not None:
                epoch = peer.region.epoch
                context = m.Context(7, epoch.conf_version, epoch.version)
                reply = cluster.call(name, m.RawGet(b"a", context), 1)
                errors.add(type(reply and reply.error))
                assert reply is None or reply.error is not None
    assert m.ProposalInMergingMode in errors
    assert_merged(cluster)


def test_a_merge_needs_a_target(new_cluster):
    cluster = new_cluster()
    cluster.start()
    with pytest.raises(ValueError, match="requires the argument target"):
        cluster.stores[cluster.leader()].control("merge", {})


# -- state that the target inherits from the source ------------------------------------------------


def regions_on_two_leaders(new_cluster):
    """Regions 7 and 1 with leaders on two stores, which both have a recent timestamp."""
    cluster = new_cluster(
        (*NODES, "n4"), first_stores=NODES, pd=("n4",), mode="txn", safe_ts_s=0.0
    )
    cluster.start()
    split(cluster, "m", 7)
    if leading_store(cluster, 7)[0] == leading_store(cluster, 1)[0]:
        to = next(name for name in NODES if name != leading_store(cluster, 7)[0])
        run_verb(cluster, "transfer-leader", 7, to=to)
    assert leading_store(cluster, 7)[0] != leading_store(cluster, 1)[0]

    def synced():
        peers = [peer_of(cluster, number) for number in (1, 7)]
        return all(peer.transactions.max_ts_term == peer.raft.term for peer in peers)

    cluster.run_ms(3000)
    assert synced()
    return cluster


def read_then_merge(cluster, *, is_requested_before):
    """Read from the source, merge it, and write.

    Returns:
        The version of the read, and the commit timestamp of the write.
    """
    target, start_ts = peer_of(cluster, 1), allocate_ts(cluster)
    if is_requested_before:  # as after an election, a timestamp request precedes the merge
        cluster.must_hold = lambda node, message: (
            node == target.raft.node and isinstance(message, pd.TsoReply)
        )
        target.transactions.max_ts_term = 0
        assert cluster.run_ms(1000, lambda: bool(cluster.held_messages))
    version = allocate_ts(cluster)
    assert read(cluster, b"a", version).value is None
    begin_merge(cluster, 7, 1)
    assert cluster.run_ms(1000, lambda: 7 in target.view.absorbed_regions)
    cluster.release_messages(limit=1)
    reply = serve(
        cluster,
        b"a",
        lambda at: prewrite(b"a", b"1", start_ts, context=at, use_async_commit=True),
    )
    assert reply.errors == ()
    return version, reply.min_commit_ts


@pytest.mark.parametrize("is_requested_before", [False, True])
def test_no_transaction_commits_below_a_read_of_the_source(new_cluster, is_requested_before):
    version, commit_ts = read_then_merge(
        regions_on_two_leaders(new_cluster), is_requested_before=is_requested_before
    )
    assert commit_ts > version


def test_commit_falls_below_a_source_read_without_a_post_merge_timestamp(
    new_cluster, monkeypatch
):
    """Neither the target's old timestamp nor one that it requested before the merge is enough."""
    with monkeypatch.context() as patch:
        patch.setattr(PdLink, "invalidate_timestamp", lambda self, region_id: None)
        version, commit_ts = read_then_merge(
            regions_on_two_leaders(new_cluster), is_requested_before=True
        )
        assert commit_ts <= version
    commit = Changes._apply_commit_merge

    def trusting(self, command, index):
        term = self._transactions.max_ts_term
        is_applied = commit(self, command, index)
        self._transactions.max_ts_term = term
        return is_applied

    monkeypatch.setattr(Changes, "_apply_commit_merge", trusting)
    version, commit_ts = read_then_merge(
        regions_on_two_leaders(new_cluster), is_requested_before=False
    )
    assert commit_ts <= version


def merge_collected_source(new_cluster):
    """Merge a source with collected garbage into a target whose leader has collected none."""
    cluster = new_cluster(mode="txn", snapshot_tail=0)
    cluster.start()
    first_leader, _ = leading_store(cluster)
    write(cluster, b"a", b"old", 20, 30)
    write(cluster, b"a", b"new", 40, 50)
    split(cluster, "m", 8)
    lagging = next(name for name in cluster.nodes if name != first_leader)
    cluster.isolate(lagging)
    for name in cluster.nodes:
        if name != lagging:
            cluster.stores[name].collector.update_safe_point(60)
    cluster.run_ms(1000)
    write(cluster, b"a", b"newest", 70, 80)
    for store in cluster.stores.values():
        store.control("compact", {"region": 8})
    cluster.cut_links.clear()
    cluster.run_ms(3000)
    run_verb(cluster, "transfer-leader", 1, to=lagging)
    target = cluster.stores[lagging].peers[1]
    assert target.raft.is_caught_up_leader
    assert target.view.safe_point == 0
    begin_merge(cluster, 8, 1)
    assert cluster.run_ms(3000, lambda: 8 in target.view.absorbed_regions)
    return cluster


def test_the_target_takes_over_the_sources_safe_point(new_cluster):
    cluster = merge_collected_source(new_cluster)
    assert is_collected(read(cluster, b"a", 35).error)
    assert read(cluster, b"a", 60).value == b"new"


def test_read_misses_a_collected_version_if_the_safe_point_is_not_inherited(
    new_cluster, monkeypatch
):
    commit = Changes._apply_commit_merge

    def forgetful(self, command, index):
        safe_point = self._view.safe_point
        is_applied = commit(self, command, index)
        self._view.safe_point = safe_point
        return is_applied

    monkeypatch.setattr(Changes, "_apply_commit_merge", forgetful)
    reply = read(merge_collected_source(new_cluster), b"a", 35)
    assert (reply.error, reply.value) == (None, None)
