"""The simulator's reference database detects replies and decisions that contradict it."""

import pytest

from splitbrain.cluster.messages.key_errors import LockInfo, LockKind
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.messages.txn import (
    CheckSecondaryLocks,
    CheckSecondaryLocksReply,
    ResolveLock,
)
from splitbrain.cluster.mvcc.codec import (
    Lock,
    WriteKind,
    WriteRecord,
    encode_key,
    encode_lock,
    encode_record,
    versioned,
)
from splitbrain.cluster.mvcc.invariants import Database
from splitbrain.cluster.storage.columns import Column
from splitbrain.env.coverage import Visits, watch

A, B = encode_key(b"a"), encode_key(b"b")


@pytest.fixture
def violations():
    """The violations so far, by invariant name."""
    visits = Visits()
    watch(visits)
    yield visits.violations
    watch(None)


def lock(key, start_ts, kind=LockKind.PUT, **fields):
    return Column.LOCK, key, encode_lock(Lock(kind, b"a", start_ts, **fields))


def unlock(key):
    return Column.LOCK, key, None


def record(key, start_ts, commit_ts, kind=WriteKind.PUT, value=b"short"):
    return (
        Column.WRITE,
        versioned(key, commit_ts),
        encode_record(WriteRecord(kind, start_ts, value)),
    )


def test_snapshot_read_must_return_the_newest_version_and_stay_valid(violations):
    database = Database()
    database.apply([record(A, 1, 10)])
    database.apply([record(A, 11, 20, WriteKind.DELETE), record(B, 11, 20)])
    database.read(A, 15, 10)
    database.read(A, 25, 0)
    database.read(B, 15, 0)
    database.apply([record(A, 11, 20, WriteKind.DELETE)])  # another replica applies it
    database.read(B, 30, 20, may_commit=True)
    database.apply([record(B, 21, 30)])  # the reader's own commit
    assert not violations
    database.read(A, 25, 10)
    assert list(violations) == ["missed-commit"]
    database.apply([record(A, 22, 25)])
    assert list(violations) == ["missed-commit", "late-commit"]


def test_dropped_range_is_removed_from_the_database(violations):
    database = Database()
    database.apply([record(A, 1, 10), record(B, 1, 10)])
    database.drop_range(A, B)
    database.read(A, 15, 0)
    assert not violations
    database.read(B, 15, 0)
    assert list(violations) == ["missed-commit"]


def test_a_transaction_has_one_outcome(violations):
    database = Database()
    database.apply([lock(A, 1), lock(B, 1, LockKind.PESSIMISTIC)])
    database.apply([unlock(B)])  # the transaction did not write this key
    database.apply([unlock(A), record(A, 1, 10)])
    assert not violations
    database.apply([lock(B, 1)])
    database.apply([unlock(B), record(B, 1, 1, WriteKind.ROLLBACK)])
    assert list(violations) == ["two-outcomes"]


@pytest.mark.parametrize(
    ("earlier_writes", "commit_ts", "decided"),
    [
        ([], 0, False),
        ([record(A, 1, 1, WriteKind.ROLLBACK)], 0, True),
        ([], 10, False),
        ([record(A, 1, 10)], 10, True),
    ],
)
def test_secondary_may_only_be_resolved_after_the_primary_is_decided(
    violations, earlier_writes, commit_ts, decided
):
    database = Database()
    database.apply([lock(B, 1), *earlier_writes])
    database.resolve_locks(ResolveLock(1, commit_ts), [B])
    assert list(violations) == ([] if decided else ["undecided-resolution"])


def test_an_async_commit_is_decided_by_all_its_locks(violations):
    database = Database()
    database.apply([lock(A, 1, use_async_commit=True, secondaries=(b"b",))])
    database.apply([lock(B, 1, use_async_commit=True)])
    database.resolve_locks(ResolveLock(1, 10), [A, B])
    database.apply([unlock(A), unlock(B), record(A, 1, 10), record(B, 1, 10)])
    assert not violations
    database.apply([lock(A, 2, use_async_commit=True, secondaries=(b"b",))])
    database.resolve_locks(ResolveLock(2, 10), [A])
    assert list(violations) == ["undecided-resolution"]


def test_any_missing_lock_rolls_an_async_commit_back(violations):
    """Its locks, including any two-phase lock, can then be resolved in any order."""
    database = Database()
    primary = lock(A, 1, use_async_commit=True, secondaries=(b"b", b"c"))
    database.apply([primary, lock(B, 1)])
    database.apply([record(encode_key(b"c"), 1, 1, WriteKind.ROLLBACK)])
    database.resolve_locks(ResolveLock(1, 0), [B])
    assert not violations


def test_lock_from_another_commit_path_decides_nothing(violations):
    """One key was prewritten for two-phase commit, so the client rechecks the primary."""
    database = Database()
    database.apply([lock(A, 1, use_async_commit=True, secondaries=(b"b",)), lock(B, 1)])
    request, lock_info = CheckSecondaryLocks((b"b",), 1), LockInfo(b"b", b"a", 1)
    database.check_secondaries_reply(request, CheckSecondaryLocksReply((lock_info,)))
    assert not violations
    lock_info = LockInfo(b"b", b"a", 1, use_async_commit=True)
    database.check_secondaries_reply(request, CheckSecondaryLocksReply((lock_info,)))
    assert list(violations) == ["undecided-resolution"]


def test_chosen_commit_timestamp_must_exceed_all_region_reads_and_not_change(violations):
    database, region = Database(), Region(1, end=B)
    database.read(A, 20, 0)
    database.read(B, 30, 0)  # in another region
    chosen = Lock(LockKind.PUT, b"a", 5, min_commit_ts=21, use_async_commit=True)
    database.choose_commit_ts(region, [chosen])
    database.apply([lock(A, 5, min_commit_ts=21, use_async_commit=True)])
    database.apply([lock(A, 5, min_commit_ts=21, use_async_commit=True, ttl_ms=9)])
    assert not violations
    database.choose_commit_ts(Region(1), [chosen])
    assert list(violations) == ["unsafe-commit-timestamp"]
    database.apply([lock(A, 5, min_commit_ts=22, use_async_commit=True)])
    assert list(violations) == ["unsafe-commit-timestamp", "changed-commit-timestamp"]


@pytest.mark.parametrize("kind", [LockKind.PUT, LockKind.PESSIMISTIC])
def test_readers_may_push_an_async_commit_only_after_it_has_fallen_back(violations, kind):
    database = Database()
    database.apply([lock(A, 5, min_commit_ts=21, use_async_commit=True), lock(B, 5, kind)])
    database.apply([lock(A, 5, min_commit_ts=30, use_async_commit=True)])
    assert list(violations) == ([] if kind is LockKind.PUT else ["changed-commit-timestamp"])


def test_the_safe_point_waits_for_locks_of_committed_transactions(violations):
    database = Database()
    database.apply([lock(B, 1), lock(A, 5), record(A, 1, 10)])
    database.advance_safe_point(9)
    assert not violations
    database.advance_safe_point(10)
    assert list(violations) == ["early-collection"]


def test_lock_excludes_other_transactions(violations):
    database = Database()
    database.apply([record(A, 1, 10)])
    database.apply([lock(A, 5, LockKind.PESSIMISTIC, for_update_ts=11)])
    database.apply([lock(A, 5, for_update_ts=11)])
    database.apply([unlock(A), record(A, 5, 20)])
    database.apply([lock(A, 21)])
    assert not violations
    database.apply([lock(A, 15)])
    assert list(violations) == ["stolen-lock"]
    database.apply([unlock(A), record(A, 15, 30)])
    assert list(violations) == ["stolen-lock", "missed-conflict"]


def test_conflict_after_a_lost_pessimistic_lock_is_detected(violations):
    """The client relies on the value that it read when it locked the key."""
    database = Database()
    database.apply([lock(A, 5, LockKind.PESSIMISTIC, for_update_ts=11), unlock(B)])
    database.apply([unlock(A)])
    database.apply([record(A, 12, 13)])
    database.apply([lock(A, 5, for_update_ts=20)])  # because another key was locked at 20
    assert not violations
    database.apply([unlock(A), record(A, 5, 30)])
    assert list(violations) == ["missed-conflict"]


def test_read_must_not_skip_the_lock_of_a_committed_transaction(violations):
    database = Database()
    database.apply([lock(A, 5), lock(B, 5)])
    database.read(B, 20, 0)  # the transaction will commit at a later timestamp
    database.apply([unlock(A), record(A, 5, 25)])
    database.read(B, 24, 0)
    database.read(B, 25, 0, may_commit=True)  # its own validation, which was delayed
    assert not violations
    database.read(B, 25, 0)
    assert list(violations) == ["passed-commit"]
    violations.clear()
    database.read(B, 26, 0, may_commit=True)
    assert list(violations) == ["passed-commit"]


def test_committed_long_value_must_exist(violations):
    database = Database()
    database.apply([(Column.DEFAULT, versioned(A, 1), b"long")])
    database.apply([record(A, 1, 10, value=None)])
    assert not violations
    database.apply([record(A, 11, 20, value=None)])
    assert list(violations) == ["missing-value"]


def test_later_commits_must_be_above_the_safe_timestamp(violations):
    database = Database()
    database.apply([record(A, 1, 10)], (1, 1), 5)
    database.declare_safe_ts((1, 1), 5, 20)
    database.apply([record(A, 11, 15)], (1, 2), 6)  # the region's range has changed
    database.apply([record(B, 12, 21)], (1, 1), 6)
    assert not violations
    database.declare_safe_ts((1, 1), 5, 21)
    assert list(violations) == ["unsafe-timestamp"]


def test_serializable_reads_must_be_unchanged_at_commit(violations):
    database = Database()
    database.apply([record(A, 1, 10)])
    database.read(A, 15, 10)
    database.read(B, 15, 0)
    database.apply([record(B, 11, 18, WriteKind.DELETE)])  # the key did not exist before
    database.apply([record(A, 15, 20)])  # its own write
    database.commit_serializable(15, 20)
    database.read(A, 25, 20)
    database.apply([record(A, 26, 30)])
    assert not violations
    database.read_only_versions.add(25)  # another transaction may have read at this timestamp
    database.commit_serializable(25, 40)
    assert not violations
    database.read(A, 35, 30)
    database.apply([record(A, 36, 38)])
    database.commit_serializable(35, 40)
    assert list(violations) == ["outdated-read"]
