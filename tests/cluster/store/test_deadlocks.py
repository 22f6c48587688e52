"""Deadlock detection: its messages, and waits that are not reported. ``golden/3*`` covers cycles."""

from __future__ import annotations

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import txn
from splitbrain.cluster.messages.key_errors import Deadlock, WaitForEntry


def test_deadlock_messages_round_trip():
    wait = WaitForEntry(10, 11, b"k")
    for message in (m.WaitBegan(wait), m.WaitOver(wait)):
        assert m.decode(m.encode(message)) == message
    deadlock = m.DeadlockFound(Deadlock(11, b"k", 7, (WaitForEntry(11, 10, b"j"), wait)))
    assert m.decode(m.encode(deadlock)) == deadlock


def test_the_first_lock_of_a_transaction_is_not_reported(new_cluster):
    """No other transaction waits for it, so its wait cannot close a cycle."""
    cluster = new_cluster(mode="txn")
    cluster.start()
    leader = cluster.leader()
    store = cluster.stores[leader]
    for first in (True, False):
        for start in (10, 11):
            cluster.send(
                leader,
                txn.PessimisticLock(
                    ((b"k", False),), b"k", start, start, is_first_lock=first, wait_ms=1000
                ),
            )
            cluster.run_ms(20)
        assert len(store.deadlocks) == len(store.deadlocks._graph) == int(not first)


def test_store_without_the_first_region_finds_the_detector_through_pd(new_cluster):
    nodes = ("n1", "n2", "n3", "n4")
    cluster = new_cluster(nodes, mode="txn", first_stores=nodes[:3], pd=("n1",))
    cluster.start()
    store = cluster.stores["n4"]
    assert store.find_detector().node == ""
    cluster.run_ms(5000)
    assert store.find_detector().node in ("", cluster.leader())
    cluster.run_ms(1000)
    assert store.find_detector().node == cluster.leader()
