"""Comparing replicas at one log entry: they are equal after faults, and damage is reported."""

from __future__ import annotations

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.cluster import messages as m
from splitbrain.cluster.mvcc.codec import (
    WriteKind,
    WriteRecord,
    encode_key,
    encode_record,
    versioned,
)
from splitbrain.cluster.storage.columns import Column
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.systems.minitikv.checkers.replicas import ReplicaChecker, is_complete

from .cluster import compare, split


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster(snapshot_every=20)
    cluster.start()
    leader = cluster.leader()
    for number in range(60):
        cluster.call(leader, m.RawPut(b"%03d" % number, b"value"))
    cluster.run_ms(500)
    return cluster


def check_result(*values, waits_for_recovery=None):
    ops = []
    for value in values:
        ops += (
            Op(process=0, type="invoke", f="replicas", value=waits_for_recovery),
            Op(process=0, type="ok", f="replicas", value=value),
        )
    history = History(ops)
    result = ReplicaChecker().check(history, {}, Budget())
    assert not result_problems(result, history)
    return result


def test_cluster_with_moving_regions_has_recovered_unless_one_is_stuck():
    def regions(*moving):
        roots = {"n1": "a", "n2": "a"}
        return [
            {"region": number, "index": 1, "roots": roots, "skipped": {}}
            | ({"unfinished": ["has a learner"]} if number in moving else {})
            for number in (1, 2, 3)
        ]

    assert (
        check_result(
            regions(1), regions(2), regions(3), regions(1), waits_for_recovery=True
        ).reason
        is None
    )
    skipped = [{"region": 4, "index": 0, "roots": {}, "skipped": {"n1": "no-check"}}]
    assert (
        check_result(regions(1), regions(2), skipped, waits_for_recovery=True).reason
        == "not-compared"
    )
    stuck = check_result(
        regions(1), regions(1, 2), regions(2, 3), regions(2), waits_for_recovery=True
    )
    assert (stuck.reason, "region 2" in stuck.summary) == ("not-recovered", True)


def change(cluster, node, *writes):
    cluster.stores[node].peers[1].state.apply(writes)


def test_replicas_are_equal_after_power_losses(cluster):
    for victim in cluster.nodes:
        cluster.power(victim)
        leader = cluster.leader()
        for number in range(25):
            cluster.call(leader, m.RawPut(b"%03d" % number, victim.encode()))
        cluster.start_and_heal()
        cluster.run_ms(1000)
    (check,) = compare(cluster)
    assert set(check["roots"]) == set(cluster.nodes)
    assert len(set(check["roots"].values())) == 1
    assert (check["skipped"], check["keys"]) == ({}, 60)
    assert is_complete([check])
    assert check_result([check]).verdict == "valid"


@pytest.mark.parametrize(("key", "value"), [(b"017", b"valuE"), (b"017", None), (b"new", b"1")])
def test_changed_missing_and_extra_keys_are_reported(cluster, key, value):
    old = cluster.stores["n2"].peers[1].state.get(Column.RAW, key)
    change(cluster, "n2", (Column.RAW, key, value))
    (check,) = compare(cluster)

    def text(values):
        return None if values is None else values.decode()

    values = {"n1": text(old), "n2": text(value), "n3": text(old)}
    assert check["diff"] == [
        {"column": "raw", "key": key.decode(), "version": 0, "held": values}
    ]
    result = check_result([check])
    (anomaly,) = result.anomalies
    assert (result.verdict, anomaly.kind, anomaly.key) == (
        "invalid",
        "replica-divergence",
        key.decode(),
    )
    assert f"key {key.decode()} in column raw" in anomaly.explanation
    assert f"{text(value) or 'absent'} on n2" in anomaly.explanation


def test_long_list_of_differences_is_truncated(cluster):
    change(cluster, "n3", *((Column.RAW, b"x%d" % number, b"1") for number in range(200)))
    (check,) = compare(cluster)
    assert (len(check["diff"]), check["more"] > 0) == (50, True)


def test_extra_version_is_reported_and_garbage_is_ignored(cluster):
    def record(commit_ts, text):
        stored = versioned(encode_key(b"account 1"), commit_ts)
        return (
            Column.WRITE,
            stored,
            encode_record(WriteRecord(WriteKind.PUT, commit_ts - 1, text)),
        )

    for node in cluster.nodes:
        change(cluster, node, record(5, b"old"), record(9, b"new"))
    change(cluster, "n1", record(7, b"between"))
    (check,) = compare(cluster)
    (diff,) = check["diff"]
    assert (diff["column"], diff["key"], diff["version"]) == ("write", "account 1", 7)
    assert diff["held"] == {"n1": "put of 6: between", "n2": None, "n3": None}
    # Older versions are garbage at safe point 9, so some replicas may have collected them.
    leader = cluster.leader()
    check_started = cluster.stores[leader].control("hash", {"safe_point": 9})
    cluster.run_ms(500)
    entry = {"index": check_started["index"], "term": check_started["term"]}
    roots = [store.control("hash-node", entry) for store in cluster.stores.values()]
    assert len({root["hash"] for root in roots}) == 1
    assert roots[0]["below"] == 61


def test_stopped_store_is_skipped_and_not_counted_as_equal(cluster):
    leader = cluster.leader()
    stopped = next(name for name in cluster.nodes if name != leader)
    cluster.kill(stopped)
    (check,) = compare(cluster)
    assert (len(check["roots"]), check["skipped"]) == (2, {stopped: "no-answer"})
    assert not is_complete([check])
    assert check_result([check]).stats["skipped"] == 1
    # The store catches up from a snapshot that is newer than the check.
    for number in range(60):
        cluster.call(leader, m.RawPut(b"%03d" % number, b"later"))
    cluster.stores[leader].control("compact", {})
    cluster.start_and_heal()
    cluster.run_ms(2000)
    entry = {"index": check["index"], "term": 99}
    assert cluster.stores[stopped].control("hash-node", entry) == {"state": "skipped"}
    entry = {"index": check["index"] + 1000, "term": 1}
    assert cluster.stores[stopped].control("hash-node", entry) == {"state": "pending"}


def test_single_replica_yields_an_unknown_verdict(cluster):
    others = [name for name in cluster.nodes if name != cluster.leader()]
    cluster.kill(*others)
    checks = compare(cluster)
    result = check_result(checks)
    assert (result.verdict, result.reason) == ("unknown", "not-compared")
    assert not is_complete(checks)
    assert check_result().verdict == check_result([]).verdict == "unknown"


def test_each_region_is_compared_separately(cluster):
    split(cluster, "030", 7)
    cluster.stores["n3"].peers[7].state.apply([(Column.RAW, b"011", None)])
    left, right = sorted(compare(cluster), key=lambda check: -check["region"])
    assert (left["region"], left["diff"][0]["key"], left["more"]) == (7, "011", 0)
    assert (right["region"], len(set(right["roots"].values())), right["keys"]) == (1, 1, 30)
    (anomaly,) = check_result([right, left]).anomalies
    assert anomaly.explanation.startswith("the replicas of region 7 differ")
