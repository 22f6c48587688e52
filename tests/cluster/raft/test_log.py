"""The log's indexes, especially which entries are durable when writes complete after a truncation."""

from __future__ import annotations

import random

import pytest

from splitbrain.cluster.raft.log import RaftLog
from splitbrain.cluster.raft.types import Entry, EntryKind, RaftPanic, SnapshotMeta


def entry(index: int, term: int) -> Entry:
    return Entry(index, term, EntryKind.NORMAL, b"%d/%d" % (index, term))


def log_of(*terms: int, assertions_off: frozenset[str] = frozenset()) -> RaftLog:
    return RaftLog(
        SnapshotMeta(), [entry(i, t) for i, t in enumerate(terms, 1)], assertions_off
    )


def test_restored_entries_are_durable() -> None:
    log = log_of(1, 1, 2)
    assert (log.last, log.stable, log.writing, log.last_term()) == (3, 3, 3, 2)
    assert log.take_unwritten(1) == ()


def test_gap_in_the_stored_log_is_rejected() -> None:
    with pytest.raises(ValueError, match="index 2, but found index 3"):
        RaftLog(SnapshotMeta(), [entry(1, 1), entry(3, 1)], frozenset())


def test_write_of_a_truncated_entry_does_not_make_its_replacement_durable() -> None:
    log = log_of(1)
    log.extend([entry(2, 2), entry(3, 2)])
    assert log.take_unwritten(1) == (entry(2, 2), entry(3, 2))
    log.truncate(3)
    log.append(entry(3, 3))
    assert log.take_unwritten(2) == (entry(3, 3),)
    assert log.persisted(1)
    assert log.stable == 2
    assert log.persisted(2)
    assert log.stable == 3


def test_truncated_entry_is_not_durable_until_it_is_written_again() -> None:
    """A, B, A: while the writes of B and of the second A are in flight, a crash may leave B."""
    log = log_of(1)
    log.append(entry(2, 2))
    log.take_unwritten(1)
    log.truncate(2)
    log.append(entry(2, 3))
    log.take_unwritten(2)
    log.truncate(2)
    log.append(entry(2, 2))
    log.take_unwritten(3)
    log.persisted(1)
    assert log.stable == 1
    log.persisted(2)
    assert log.stable == 1
    log.persisted(3)
    assert log.stable == 2


def test_only_the_committed_prefix_outlives_a_snapshot() -> None:
    log = log_of(1, 1, 1, 1, 1, 1)
    log.append(entry(7, 1))
    log.take_unwritten(1)
    log.commit_to(2)
    log.restore(SnapshotMeta(5, 3), 2)
    log.append(entry(6, 3))
    log.take_unwritten(2)
    log.persisted(1)
    assert log.stable == 2  # not 7: those entries are gone
    log.commit_to(6)
    assert log.take_committed(10) == ()
    log.persisted(2)
    assert (log.stable, log.take_committed(10)) == (6, (entry(6, 3),))


def test_committed_entries_are_applied_only_once_durable() -> None:
    log = log_of()
    log.extend([entry(1, 1), entry(2, 1)])
    log.commit_to(2)
    assert log.take_committed(10) == ()
    log.take_unwritten(1)
    log.persisted(1)
    assert log.take_committed(1) == (entry(1, 1),)
    assert log.take_committed(10) == (entry(2, 1),)


@pytest.mark.parametrize(
    ("reason", "break_it"),
    [
        ("commit-beyond-last", lambda log: log.commit_to(4)),
        ("conflict-below-commit", lambda log: log.truncate(2)),
        ("conflict-below-commit", lambda log: log.check_committed(1, 1, [entry(2, 9)])),
        ("conflict-below-commit", lambda log: log.check_committed(2, 9, [])),
        ("applied-not-consecutive", lambda log: log.note_applied(3)),
    ],
)
def test_assertions_fire_and_can_be_turned_off(reason: str, break_it: object) -> None:
    assert callable(break_it)
    for off in (frozenset[str](), frozenset({reason})):
        log = log_of(1, 1, 1, assertions_off=off)
        log.commit_to(2)
        log.take_committed(9)
        if off:
            break_it(log)
        else:
            with pytest.raises(RaftPanic, match=reason) as caught:
                break_it(log)
            assert caught.value.reason == reason


def test_commit_beyond_the_end_is_clamped_if_the_assertion_is_off() -> None:
    log = log_of(1, 1, assertions_off=frozenset({"commit-beyond-last"}))
    log.commit_to(9)
    assert log.commit == 2


def test_slice_respects_both_limits_but_returns_at_least_one_entry() -> None:
    log = log_of(1, 1, 1, 1)
    assert len(log.slice(2, 2, 1000)) == 2
    assert len(log.slice(1, 9, 7)) == 2  # three bytes each
    assert log.slice(3, 9, 0) == (entry(3, 1),)


def test_compaction_keeps_the_term_of_the_last_compacted_entry() -> None:
    log = log_of(1, 1, 2, 3)
    log.commit_to(4)
    log.take_committed(9)
    log.note_applied(4)
    log.compact(3)
    log.compact(2)  # compacting to a lower index does nothing
    assert [log.term(i) for i in (2, 3, 4, 5)] == [-1, 2, 3, -1]
    assert log.slice(4, 9, 99) == (entry(4, 3),)


def test_conflict_hints_match_a_naive_implementation() -> None:
    rng = random.Random(5)
    for _ in range(300):
        terms = sorted(rng.choices(range(1, 6), k=rng.randrange(1, 9)))
        log = log_of(*terms)
        index, term = rng.randrange(1, 12), rng.randrange(0, 7)
        candidates = [i for i, t in enumerate(terms, 1) if i <= index and t <= term]
        best = max(candidates, default=0)
        assert log.find_conflict_by_term(index, term) == (best, terms[best - 1] if best else 0)
