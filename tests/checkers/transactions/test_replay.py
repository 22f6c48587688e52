"""The timestamp replay accepts correct histories, finds injected bugs and matches its oracle."""

from __future__ import annotations

from collections import Counter

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.checkers.transactions.evidence import dumps_of
from splitbrain.checkers.transactions.order import late_starts, overlaps, overtaken
from splitbrain.checkers.transactions.reads import check_reads
from splitbrain.checkers.transactions.timelines import Timelines
from splitbrain.checkers.transactions.timestamps import TimestampChecker
from splitbrain.checkers.transactions.transactions import gather
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

from . import oracle
from .histories import play, recipe

BUGS = {
    "no-conflict-check": {"lost-update", "write-overlap"},
    "stale": {"stale-read", "fractured-read", "lost-write", "half-transaction"},
    "future": {"future-read"},
    "dirty": {"aborted-read", "failed-write-visible", "future-read", "intermediate-read"},
    "scan-misses": {"stale-read", "fractured-read", "lost-write", "half-transaction"},
    "stale-lock-read": {"stale-read", "fractured-read", "lost-write", "half-transaction"},
    "old-start": {"stale-snapshot", "lost-update", "write-overlap", "stale-read"},
    "no-validation": {"write-skew", "not-serializable", "phantom"},
    "half": {"half-transaction", "fractured-read", "lost-write", "stale-read"},
    "early-commit-ts": {"commit-below-read", "lost-update", "write-overlap", "fractured-read"},
    "ghost": {"ghost-commit", "failed-write-visible"},
    "lost-ack": {"lost-write", "stale-read", "half-transaction", "fractured-read"},
    "locks-shared": {"lost-update", "write-overlap", "stale-read"},
    "lock-reacquired": {"lost-update"},
    "intermediate": {"intermediate-read"},
    "blind-insert": {"insert-over-value"},
    "forgets-own": {"internal"},
    "torn-group": {"ghost-commit", "failed-write-visible"},
}
"""The anomaly kinds that each bug may be reported as."""


BUSY = {"processes": 5, "transactions": 9, "keys": 3, "unknown": 0.0}
RECIPE_BY_BUG = {
    "no-validation": {**BUSY, "kinds": ("serializable",)},
    "stale-lock-read": {**BUSY, "kinds": ("locking", "mixed")},
    "locks-shared": {**BUSY, "kinds": ("locking", "mixed")},
    "lock-reacquired": {**BUSY, "kinds": ("locking",)},
    "no-conflict-check": {**BUSY, "kinds": ("snapshot", "serializable")},
    "half": BUSY,
    "torn-group": {"kinds": ("snapshot", "serializable"), "grouped": 1.0, "keys": 5},
}
"""Parameters that make each bug likely to occur."""


def check(history: History) -> Result:
    result = TimestampChecker().check(history, {}, Budget(20))
    assert not result_problems(result, history)
    for anomaly in result.anomalies:
        assert anomaly.steps[-1].op == -1, anomaly
        assert {step.op for step in anomaly.steps} <= {-1, *anomaly.ops}, anomaly
    return result


def compare(seed: int, bugs: tuple[str, ...], **fixed: object) -> Result:
    """Return the checker's result, after verifying it against the oracle."""
    history, database = play(recipe(seed, bugs=bugs, **fixed))
    gathered = gather(history)
    lines = Timelines(gathered, dumps_of(history))
    if not bugs:
        true_commits = {
            record.start_ts: record.commit_ts
            for records in database.records.values()
            for record in records
        }
        for number, commit_ts in lines.commits.items():
            assert true_commits[gathered.transactions[number].foot.record_ts] == commit_ts
    reads = check_reads(gathered, lines)
    reported = {(bad.reader, bad.step, bad.key) for bad in reads.bad}
    expected = oracle.wrong_reads(gathered, lines)
    assert reported <= expected
    assert {(n, step) for n, step, _ in expected - reported} <= set(reads.open)
    clashes = {(clash.second, clash.key) for clash in overlaps(gathered, lines)}
    assert clashes == oracle.overlapping(gathered, lines)
    assert {clash.second for clash in late_starts(gathered, lines)} == oracle.late_starts(
        gathered, lines
    )
    unserializable = {clash.second for clash in overtaken(gathered, lines)}
    assert oracle.unserializable(gathered, lines) <= unserializable
    result = check(history)
    if (
        expected - {d for d in expected if d[:2] in set(reads.open)}
        or clashes
        or unserializable
    ):
        assert result.verdict == INVALID
    return result


def test_a_correct_database_is_never_invalid() -> None:
    check_never_invalid(range(300))


@pytest.mark.deep
@pytest.mark.parametrize("part", range(4))
def test_a_correct_database_is_never_invalid_in_many_histories(part: int) -> None:
    check_never_invalid(range(10_000 + part * 1000, 11_000 + part * 1000))


@pytest.mark.parametrize("seed", [27737, 34024, 82445, 92618, 98312])
def test_a_key_deleted_at_the_commit_timestamp_is_not_a_phantom(
    seed: int,
) -> None:
    assert compare(seed, ()).verdict != INVALID


def test_deleting_an_absent_key_does_not_invalidate_a_read_of_it() -> None:
    """Between the read and the commit, another transaction deletes or writes the absent key."""

    def verdict(change: str, value: int | None) -> str:
        reader = [["get", "k", None, 0, 0], ["put", "other", 1, 0, 0]]
        changer = [[change, "k", value, 0, 0]]
        ops = [
            Op(process=process, type=kind, f="txn", value=[], ext=ext)
            for process, kind, ext in (
                (0, "invoke", None),
                (1, "invoke", None),
                (1, "ok", {"start_ts": 20, "commit_ts": 30, "path": "2pc", "steps": changer}),
                (
                    0,
                    "ok",
                    {
                        "start_ts": 10,
                        "commit_ts": 40,
                        "path": "2pc",
                        "isolation": "serializable",
                        "steps": reader,
                    },
                ),
            )
        ]
        return check(History(ops)).verdict

    assert verdict("delete", None) == VALID
    assert verdict("put", 7) == INVALID


def check_never_invalid(seeds: range) -> None:
    verdicts = set()
    for seed in seeds:
        result = compare(seed, ())
        assert result.verdict != INVALID, (seed, result.summary)
        verdicts.add(result.verdict)
    assert verdicts == {VALID, UNKNOWN}


def test_reads_resolve_most_transactions_with_an_unknown_outcome() -> None:
    """There are no dumps, and each value is written once."""
    resolved = undecided = 0
    for seed in range(200):
        plan = recipe(seed, unknown=0.2, untraced=0.0, unique=True, dump=False)
        result = check(play(plan)[0])
        assert result.verdict != INVALID, (seed, result.summary)
        resolved += bool(result.stats["supposed"])
        undecided += result.verdict == UNKNOWN
    assert undecided * 5 < resolved


@pytest.mark.parametrize("bug", BUGS)
def test_each_bug_is_reported_with_an_expected_kind(bug: str) -> None:
    found: Counter[str] = Counter()
    for seed in range(50):
        result = compare(seed, (bug,), **RECIPE_BY_BUG.get(bug, {}))
        found.update({anomaly.kind for anomaly in result.anomalies})
        if seed >= 15 and found.keys() & BUGS[bug]:
            return
    raise AssertionError(found)


KIND_BY_BUG = {
    "stale": "stale-read",
    "stale-lock-read": "stale-read",
    "future": "future-read",
    "half": "half-transaction",
    "early-commit-ts": "commit-below-read",
    "lost-ack": "lost-write",
    "intermediate": "intermediate-read",
    "forgets-own": "internal",
}
"""The kind of wrong read that each bug causes, if values identify their writers."""
READ_KINDS = {*KIND_BY_BUG.values(), "aborted-read", "failed-write-visible", "garbage-read"}


@pytest.mark.parametrize("bug", KIND_BY_BUG)
def test_a_wrong_read_has_the_kind_of_its_cause(bug: str) -> None:
    found: Counter[str] = Counter()
    for seed in range(30):
        history, _ = play(
            recipe(
                seed,
                bugs=(bug,),
                **{**RECIPE_BY_BUG.get(bug, {}), "unique": True, "dump": True},
            )
        )
        found.update(a.kind for a in check(history).anomalies if a.kind in READ_KINDS)
    assert found[KIND_BY_BUG[bug]] > 0.9 * found.total(), found


# --- anomalies that the levels allow
# ---------------------------------------------------------------


def allowed_kinds(*kinds: str) -> Counter[str]:
    """Count how many of 30 busy histories contain each allowed anomaly. None may be invalid."""
    counts: Counter[str] = Counter()
    for seed in range(30):
        history, _ = play(recipe(seed, **{**BUSY, "kinds": kinds}))
        result = check(history)
        assert result.verdict != INVALID, (seed, result.summary)
        counts.update(result.stats["allowed"].keys())
    return counts


def test_a_pessimistic_transaction_that_reads_without_locking_may_lose_an_update() -> None:
    assert allowed_kinds("mixed")["lost-update"] > 2


def test_write_skew_is_allowed_only_under_snapshot_isolation() -> None:
    assert allowed_kinds("snapshot")["write-skew"] > 2
    assert not allowed_kinds("serializable")
