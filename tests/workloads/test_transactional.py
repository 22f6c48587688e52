"""Runs all transactional workloads on the in-memory database, with and without bugs."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import compose, result_problems
from splitbrain.checkers.verdict import INVALID, VALID, Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.workloads.bank import bank
from splitbrain.workloads.lock import lock
from splitbrain.workloads.long_fork import long_fork
from splitbrain.workloads.mix import mix
from splitbrain.workloads.monotonic import monotonic
from splitbrain.workloads.queue import queue
from splitbrain.workloads.snapshots import snapshot_reads, versioned
from splitbrain.workloads.txn_micros import append, mini, txn_kv, wr
from splitbrain.workloads.txn_set import txn_set
from splitbrain.workloads.write_skew import write_skew
from tests.checkers.transactions.memory import Database
from tests.workloads.stage import run_workload

MAKERS = {
    "append": append,
    "wr": wr,
    "mini": mini,
    "txn-kv": txn_kv,
    "mix": mix,
    "bank": bank,
    "long-fork": long_fork,
    "monotonic": monotonic,
    "write-skew": write_skew,
    "snapshot-reads": snapshot_reads,
    "versioned": versioned,
    "lock": lock,
    "queue": queue,
    "txn-set": txn_set,
}
REJECTING = ("long-fork", "lock", "queue")
"""Workloads that reject levels that allow lost updates."""

LEVELS: dict[str, dict[str, Any]] = {
    "optimistic": {},
    "serializable": {"isolation": "serializable"},
    "locking": {"txn-mode": "pessimistic"},
    "both": {"txn-mode": "both"},
    "mixed": {"txn-mode": "pessimistic", "locking-reads": False},
    "validated": {
        "txn-mode": "pessimistic",
        "isolation": "serializable",
        "locking-reads": False,
    },
    "read-committed": {"isolation": "read-committed"},
}


def make_workload(name: str, **options: Any) -> Workload:
    workload = MAKERS[name](TestSpec(workload=name, options=options))
    assert (workload.name, workload.vocabulary) == (name, "txn")
    return workload


def run(
    name: str, options: dict[str, Any], *, seed: int, ops: int = 150, **database_options: Any
) -> tuple[History, Result]:
    workload = make_workload(name, **options)
    database = Database(Random(seed).stream("database"), **database_options)
    history = run_workload(workload, database, seed=seed, ops=ops)
    result = compose(workload.checkers).check(history, {}, Budget(20))
    assert not result_problems(result, history)
    return history, result


@pytest.mark.deep_except("*-optimistic", "*-serializable", "*-mixed")
@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("name", MAKERS)
def test_a_correct_database_is_valid_and_not_vacuous(name: str, level: str) -> None:
    if name in REJECTING and level in ("mixed", "read-committed"):
        with pytest.raises(RequestError, match="allows lost updates"):
            make_workload(name, **LEVELS[level])
        return
    for seed in (0, 2):
        history, result = run(name, LEVELS[level], seed=seed, unknown_chance=0.04 * seed)
        assert result.verdict == VALID, (seed, result.summary, result.undecided)
        succeeded = {op.f for op in history if op.type == "ok"}
        assert succeeded >= {*make_workload(name).functions, "dump"}
        answers = make_workload(name).answers
        refused = {op.error.split(":")[0] for op in history if op.type == "fail" and op.error}
        assert refused <= answers, refused - answers


def test_write_skew_occurs_only_under_snapshots_and_is_reported_as_allowed() -> None:
    write_skews = dict.fromkeys(LEVELS, 0)
    for level in write_skews:
        for seed in range(2):
            _, result = run("write-skew", LEVELS[level], seed=seed, ops=250)
            assert result.verdict == VALID
            stats = result.checkers["write-skew"].stats
            write_skews[level] += stats["both_off"]
            assert stats.get("lawful", {}).get("write-skew", 0) == stats["both_off"]
            if stats["both_off"]:
                assert "allows" in result.checkers["write-skew"].summary
    assert write_skews["optimistic"] > 1
    assert (
        write_skews["serializable"] == write_skews["locking"] == write_skews["validated"] == 0
    )


def test_a_bank_without_locking_reads_is_allowed_to_lose_money() -> None:
    wrong_totals = 0
    for seed in range(4):
        _, result = run("bank", LEVELS["mixed"], seed=seed, ops=250)
        assert result.verdict == VALID, result.summary
        wrong_totals += result.checkers["bank"].stats["wrong_totals"]
    assert wrong_totals > 10


@pytest.mark.parametrize(
    ("name", "level", "bug", "kinds"),
    [
        ("bank", "optimistic", "no-conflict-check", {"wrong-total"}),
        ("bank", "optimistic", "half", {"wrong-total"}),
        ("bank", "locking", "locks-shared", {"wrong-total"}),
        ("long-fork", "optimistic", "stale", {"long-fork"}),
        ("monotonic", "optimistic", "no-conflict-check", {"duplicate-value"}),
        ("monotonic", "locking", "stale-lock-read", {"duplicate-value"}),
        ("write-skew", "serializable", "no-validation", {"write-skew"}),
        ("snapshot-reads", "optimistic", "future", {"fractured-read"}),
        ("snapshot-reads", "optimistic", "half", {"fractured-read"}),
        ("versioned", "optimistic", "stale", {"version-changed"}),
        ("lock", "optimistic", "no-conflict-check", {"two-holders"}),
        ("queue", "optimistic", "no-conflict-check", {"duplicate-element", "lost-element"}),
        ("txn-set", "optimistic", "lost-ack", {"lost-element", "lost"}),
    ],
)
def test_each_workload_checker_detects_a_broken_database(
    name: str, level: str, bug: str, kinds: set[str]
) -> None:
    own_checker = next(iter(make_workload(name).checkers))
    found: set[str] = set()
    both_invalid = 0
    for seed in range(6):
        _, result = run(name, LEVELS[level], seed=seed, ops=300, bugs=(bug,), bug_chance=0.5)
        own_result = result.checkers[own_checker]
        found |= {anomaly.kind for anomaly in own_result.anomalies}
        both_invalid += own_result.verdict == result.checkers["timestamps"].verdict == INVALID
        if found & kinds and both_invalid:
            return
    raise AssertionError((found, "or the timestamp replay missed the bug"))
