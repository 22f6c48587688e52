"""Rules that the scenes do not cover: scans, garbage collection, and the interface to a store."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.cluster.messages.key_errors import Locked
from splitbrain.cluster.messages.txn import (
    BatchGet,
    BatchRollback,
    Get,
    MutationKind,
    Pair,
    Prewrite,
    ResolveLock,
    Scan,
    ScanLock,
)
from splitbrain.cluster.mvcc.codec import TS_MAX, encode_key
from splitbrain.cluster.mvcc.concurrency_manager import ConcurrencyManager
from splitbrain.cluster.mvcc.safe_point import below_safe_point
from splitbrain.cluster.mvcc.service import live_items, needs_max_ts
from splitbrain.cluster.mvcc.view import View
from splitbrain.cluster.storage.columns import Column, Columns
from tests.cluster.scenes import parse

from .bench import Bench

KEYS = [b"", b"a", b"a\0", b"ab", b"b", b"eightlet", b"eightletters", b"\xff"]
KINDS = {"delete": MutationKind.DELETE, "guard": MutationKind.LOCK}


def transactions_of(
    keys: list[bytes], *outcomes: str
) -> st.SearchStrategy[list[tuple[bytes, str]]]:
    """Generate single-key transactions as (key, kind of write or outcome) pairs."""
    kinds = st.sampled_from(["put", "long", "delete", "guard", "rolled back", *outcomes])
    return st.lists(st.tuples(st.sampled_from(keys), kinds), max_size=14)


def region(transactions: list[tuple[bytes, str]]) -> Bench:
    bench = Bench()
    for number, (key, kind) in enumerate(transactions, 1):
        start_ts, value = number * 10, b"%d" % number * (200 if kind == "long" else 1)
        if bench.prewrite(start_ts, key, value, KINDS.get(kind, MutationKind.PUT)).errors:
            continue
        if kind == "rolled back":
            bench.ask(BatchRollback((key,), start_ts))
        elif kind != "locked":
            bench.commit(start_ts, start_ts + 5, key)
    return bench


@settings(max_examples=200, deadline=None)
@given(
    transactions_of(KEYS, "locked"),
    st.integers(0, 150),
    st.sampled_from(KEYS),
    st.sampled_from(KEYS),
    st.integers(1, 9),
    st.booleans(),
)
def test_scans_and_batch_gets_agree_with_point_reads(
    transactions: list[tuple[bytes, str]],
    read_ts: int,
    low: bytes,
    high: bytes,
    limit: int,
    reverse: bool,
) -> None:
    bench = region(transactions)
    pairs = []
    for key in sorted(KEYS):
        reply = bench.ask(Get(key, read_ts))
        if reply.error is not None or reply.value is not None:
            pairs.append(
                Pair(key, reply.value or b"", error=reply.error, commit_ts=reply.commit_ts)
            )
    keys_in_range = [key for key in sorted(KEYS) if low <= key and (not high or key < high)]
    expected = [pair for pair in pairs if pair.key in keys_in_range][:: -1 if reverse else 1]
    ends = (high, low) if reverse else (low, high)
    assert (
        list(bench.ask(Scan(*ends, read_ts, limit, reverse=reverse)).pairs) == expected[:limit]
    )
    keys_only = bench.ask(Scan(b"", b"", read_ts, 99, key_only=True)).pairs
    assert [(pair.key, pair.value) for pair in keys_only] == [(pair.key, b"") for pair in pairs]
    assert list(bench.ask(BatchGet(tuple(sorted(KEYS)), read_ts)).pairs) == pairs
    locks = [(key, View(bench.state).lock(encode_key(key))) for key in keys_in_range]
    locked = [key for key, lock in locks if lock is not None and lock.start_ts <= read_ts]
    assert [
        lock.key for lock in bench.ask(ScanLock(read_ts, low, high, limit)).locks
    ] == locked[:limit]


@settings(max_examples=150, deadline=None)
@given(
    transactions_of([b"a", b"b"]), st.integers(0, 150), st.integers(0, 150), st.integers(1, 3)
)
def test_gc_does_not_change_reads_at_or_above_the_safe_point(
    transactions: list[tuple[bytes, str]], earlier: int, safe_point: int, keys_max: int
) -> None:
    bench = region(transactions)
    reads = [Get(key, read_ts) for key in (b"a", b"b") for read_ts in range(safe_point, 160, 5)]
    values = [bench.ask(read).value for read in reads]
    uncollected = Columns()
    uncollected.restore(bench.state.snapshot())
    list(bench.collect(min(earlier, safe_point), keys_max))
    live = list(live_items(uncollected, safe_point))
    assert list(live_items(bench.state, safe_point)) == live
    list(bench.collect(safe_point, keys_max))
    assert [(column, *pair) for column in Column for pair in bench.state.scan(column)] == live
    assert [bench.ask(read).value for read in reads] == values
    assert bench.state.count(Column.DEFAULT) <= bench.state.count(Column.WRITE)


def test_leader_checks_in_memory_locks_for_a_follower_read() -> None:
    bench, read = Bench(), Get(b"m", 20)
    bench.memory.hold(bench.decide(parse("Prewrite m 10 use_async_commit")).memory_locks)
    assert bench.mvcc.read(read, bench.state).error is None
    assert isinstance(bench.mvcc.observe(read, bench.memory), Locked)


def test_decide_rejects_read_requests() -> None:
    bench = Bench()
    with pytest.raises(TypeError, match="expected a transactional write, got Get"):
        bench.mvcc.decide(Get(b"k", 1), bench.state, bench.memory, ())  # type: ignore[arg-type]


def test_lock_next_to_its_own_commit_record_fails_an_assertion() -> None:
    bench = Bench()
    bench.prewrite(10, b"k")
    bench.commit(10, 12, b"k")
    bench.ask(parse("Prewrite k 10 skip_constraint_check"))
    with pytest.raises(AssertionError, match="transaction 10: it is already committed at b'k'"):
        bench.ask(BatchRollback((b"k",), 10))


def test_resolving_touches_only_latched_keys() -> None:
    bench, resolve = Bench(), ResolveLock(10, 0)
    bench.prewrite(10, b"a")
    keys = bench.mvcc.keys_of(resolve, bench.state)
    bench.prewrite(10, b"b")
    bench.ask(BatchRollback((b"a",), 10))
    bench.prewrite(20, b"a")
    assert bench.mvcc.decide(resolve, bench.state, bench.memory, keys).writes == ()


def test_only_snapshot_reads_older_than_the_safe_point_are_below_it() -> None:
    reads = [Get(b"k", 9), Get(b"k", 10), Get(b"k", TS_MAX), Scan(b"", b"", 9), ScanLock(9)]
    assert [below_safe_point(read, 10) for read in reads] == [True, False, False, True, False]


def test_only_async_and_one_phase_prewrites_need_max_ts() -> None:
    paths: list[dict[str, bool]] = [{}, {"use_async_commit": True}, {"try_one_pc": True}]
    assert [needs_max_ts(Prewrite((), b"k", 1, **path)) for path in paths] == [
        False,
        True,
        True,
    ]


def test_concurrency_manager_releases_only_the_given_locks() -> None:
    memory = ConcurrencyManager()
    first, second = (
        Bench().decide(parse(f"Prewrite k {start_ts} use_async_commit")).memory_locks
        for start_ts in (1, 2)
    )
    memory.hold(first)
    memory.release(second)
    assert len(memory) == 1
    with pytest.raises(AssertionError, match="not latched"):
        memory.hold(second)
    for _ in range(2):
        memory.release(first)
    assert len(memory) == 0
