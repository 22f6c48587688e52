"""Garbage collection on each store. ``golden/4*`` covers its effects on clients."""

from __future__ import annotations

import pytest

from splitbrain.cluster.messages import txn
from splitbrain.cluster.storage.columns import Column
from splitbrain.cluster.store.store import Store

from .cluster import compare, prewrite, serve, split, write

KEYS = tuple(b"k%d" % n for n in range(4))
KINDS = txn.MutationKind


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster(mode="txn", gc_keys=2)
    cluster.start()
    cluster.leader()
    return cluster


def lock(cluster, key, start, value=b""):
    return serve(cluster, key, lambda at: prewrite(key, value, start, context=at))


def set_safe_point(cluster, safe_point, *names):
    for name in names or cluster.nodes:
        cluster.stores[name].collector.update_safe_point(safe_point)
    cluster.run_ms(1000)


def test_a_consistency_check_below_a_stores_safe_point_skips_the_store(cluster):
    write(cluster, b"k", b"old", 20, 30)
    write(cluster, b"k", b"new", 40, 50)
    set_safe_point(cluster, 55, "n1")
    (check,) = compare(cluster, 50)
    assert check["skipped"] == {"n1": "skipped"}
    assert len(set(check["roots"].values())) == 1
    (check,) = compare(cluster, 55)
    assert (len(check["roots"]), len(set(check["roots"].values()))) == (3, 1)


def test_status_counts_versions_and_bytes(cluster):
    """The counts match the stored keys, including long values and locks, and after a split."""

    def stored_counts(store):
        states = [peer.state for peer in store.peers.values()]
        pairs = [pair for state in states for column in Column for pair in state.scan(column)]
        versions = sum(len(list(state.scan(Column.WRITE))) for state in states)
        return {
            "versions": versions,
            "bytes": sum(len(key) + len(value) for key, value in pairs),
        }

    write(cluster, b"a", b"long" * 100, 20, 30)
    write(cluster, b"a", b"short", 40, 50)
    write(cluster, b"z", b"old", 20, 30)
    write(cluster, b"z", None, 40, 50)
    split(cluster, "m", 8)
    assert lock(cluster, b"z", 70, b"open").errors == ()
    cluster.run_ms(1000)
    reported = {name: cluster.stores[name].status()["stored"] for name in cluster.nodes}
    assert reported == {name: stored_counts(cluster.stores[name]) for name in cluster.nodes}
    assert [stored["versions"] for stored in reported.values()] == [4] * 3
    set_safe_point(cluster, 60)
    for name in cluster.nodes:
        store = cluster.stores[name]
        status = store.status()["stored"]
        assert status == stored_counts(store)
        assert status["versions"] == 1
        assert status["bytes"] < reported[name]["bytes"] - len(b"long" * 100)


def test_a_tick_collects_a_bounded_number_of_keys(new_cluster):
    cluster = new_cluster(mode="txn", gc_keys=1)
    cluster.start()
    for number, key in enumerate(KEYS):
        write(cluster, key, b"old", 20 + number, 100 + number)
        write(cluster, key, b"new", 200 + number, 300 + number)
    cluster.run_ms(500)  # a heartbeat brings n1 the commit index of the last write
    store = cluster.stores["n1"]
    store.collector.update_safe_point(400)
    counts = []
    for _ in range(3):
        cluster.run_ms(store.config.tick_ns / 1e6)
        counts.append(store.collector.collected)
    assert counts == [1, 2, 3]
    cluster.run_ms(1000)
    assert store.collector.collected == len(KEYS)
    assert isinstance(store, Store)
