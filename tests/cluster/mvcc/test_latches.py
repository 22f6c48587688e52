"""Latches are tested against a simple model, and the wait-for graph against networkx."""

from __future__ import annotations

import networkx as nx
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cluster.messages.key_errors import WaitForEntry
from splitbrain.cluster.mvcc.concurrency_manager import Latches
from splitbrain.cluster.store.deadlocks import WaitGraph, key_hash

KEY_SETS = st.sets(st.sampled_from([b"a", b"b", b"c", b"d"]))


@given(st.lists(KEY_SETS | st.integers(0, 20), max_size=40))
def test_request_runs_when_no_earlier_request_shares_a_key(
    steps: list[set[bytes] | int],
) -> None:
    latches = Latches()
    queue: list[tuple[int, frozenset[bytes]]] = []  # all running and waiting requests, in order
    running: set[int] = set()

    def may_run() -> set[int]:
        taken_keys: set[bytes] = set()
        may_start = set()
        for request_id, keys in queue:
            if not keys & taken_keys:
                may_start.add(request_id)
            taken_keys |= keys
        return may_start

    for request_id, step in enumerate(steps):
        if isinstance(step, int):
            if not queue:
                continue
            ended = queue.pop(step % len(queue))[0]
            woken = latches.release(ended)
            running.discard(ended)
            assert set(woken) == may_run() - running
            assert len(woken) == len(set(woken))
            running |= set(woken)
        else:
            queue.append((request_id, frozenset(step)))
            started = latches.acquire(request_id, tuple(sorted(step)))
            assert started == (request_id in may_run())
            running |= {request_id} if started else set()
        assert running == may_run()
        assert len(latches) == len(queue)


def test_request_id_cannot_acquire_latches_twice() -> None:
    latches = Latches()
    latches.acquire(1, (b"k",))
    with pytest.raises(AssertionError, match="request 1"):
        latches.acquire(1, (b"l",))


EDGES = st.tuples(st.integers(1, 4), st.integers(1, 4)).filter(lambda edge: edge[0] != edge[1])


@given(st.lists(st.tuples(EDGES, st.integers(0, 3), st.booleans()), max_size=40))
def test_cycle_is_detected_exactly_when_there_is_one(
    steps: list[tuple[tuple[int, int], int, bool]],
) -> None:
    graph, now_ms = WaitGraph(ttl_ms=10), 0
    expires: dict[tuple[int, int], int] = {}
    for (txn, holder), elapsed_ms, is_over in steps:
        now_ms += elapsed_ms
        wait = WaitForEntry(txn, holder, b"%d" % holder)
        if is_over:
            graph.remove_wait(wait)
            expires.pop((txn, holder), None)
            continue
        live_edges = nx.DiGraph(
            edge for edge, expires_ms in expires.items() if expires_ms > now_ms
        )
        live_edges.add_nodes_from((txn, holder))
        deadlock = graph.detect(wait, now_ms)
        assert (deadlock is not None) == nx.has_path(live_edges, holder, txn)
        if deadlock is None:
            expires[txn, holder] = now_ms + 10
            continue
        chain = deadlock.wait_chain
        assert chain[-1] == wait
        assert [edge.txn for edge in chain[1:]] == [edge.wait_for_txn for edge in chain[:-1]]
        assert chain[0].txn == holder
        assert len(chain) == nx.shortest_path_length(live_edges, holder, txn) + 1
        assert deadlock.deadlock_key_hash == key_hash(chain[-2].key)
        assert (deadlock.lock_ts, deadlock.lock_key) == (holder, wait.key)
    graph.expire(now_ms + 10)
    assert len(graph) == 0


def test_removing_a_wait_keeps_waits_on_other_keys() -> None:
    graph = WaitGraph()
    graph.detect(WaitForEntry(1, 2, b"a"), 0)
    graph.detect(WaitForEntry(1, 2, b"b"), 0)
    graph.remove_wait(WaitForEntry(1, 2, b"a"))
    assert graph.detect(WaitForEntry(2, 1, b"c"), 0) is not None
    graph.remove_wait(WaitForEntry(1, 2, b"b"))
    graph.remove_wait(WaitForEntry(1, 2, b"b"))
    assert len(graph) == 0
    assert graph.detect(WaitForEntry(2, 1, b"c"), 0) is None


def test_removing_a_transaction_removes_all_its_waits() -> None:
    graph = WaitGraph()
    graph.detect(WaitForEntry(1, 2, b"a"), 0)
    graph.detect(WaitForEntry(1, 3, b"b"), 0)
    graph.remove_txn(1)
    assert len(graph) == 0
    assert graph.detect(WaitForEntry(2, 1, b"c"), 0) is None


def test_key_hash_is_stable() -> None:
    assert key_hash(b"k") == 0x820D1636F1631D02
