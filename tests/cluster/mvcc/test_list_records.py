"""ListRecords returns every lock and record of a region, even if a value is missing."""

from __future__ import annotations

from splitbrain.cluster.mvcc.codec import encode_key, versioned
from splitbrain.cluster.mvcc.view import listing
from splitbrain.cluster.storage.columns import Column, Columns

from .bench import Bench, run


def state() -> Columns:
    """One committed long value, one deletion, one rollback, and one lock."""
    bench = Bench()
    for line in (
        "write a=x*300 10 12",
        "write delete:a 20 22",
        "BatchRollback b 30",
        "Prewrite c 40",
    ):
        run(bench, line)
    return bench.state


def test_all_locks_and_records_are_listed() -> None:
    reply = listing(state(), b"", b"", 7)
    assert reply.applied == 7
    assert [(r.key, r.commit_ts, r.start_ts, r.kind, r.value) for r in reply.records] == [
        (b"a", 22, 20, "delete", None),
        (b"a", 12, 10, "put", b"x" * 300),
        (b"b", 30, 30, "rollback", None),
    ]
    assert [(held.lock.key, held.lock.start_ts, held.value) for held in reply.locks] == [
        (b"c", 40, b"v")
    ]


def test_bounds_are_returned_as_user_keys() -> None:
    reply = listing(state(), encode_key(b"b"), encode_key(b"c"), 1)
    assert (reply.start, reply.end, reply.locks) == (b"b", b"c", ())
    assert [record.key for record in reply.records] == [b"b"]


def test_a_missing_value_is_none() -> None:
    columns = state()
    columns.apply(((Column.DEFAULT, versioned(encode_key(b"a"), 10), None),))
    assert listing(columns, b"", b"", 1).records[1].value is None
