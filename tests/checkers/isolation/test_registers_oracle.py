"""Compares the levels of small random register histories with their definitions."""

from __future__ import annotations

from collections import Counter
from functools import partial
from random import Random
from typing import Any

import numpy as np
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation import registers_solve
from splitbrain.checkers.isolation.checker import RwRegisterChecker
from splitbrain.checkers.isolation.components import Reach
from splitbrain.checkers.isolation.levels import LEVELS, weaker
from tests.rotation import deep_seeds

from .registers import is_explainable, is_permitted, random_txns
from .schedules import Txn, history

PREFIXES = ("", "strong-session-", "strong-")

DEFINITIONS = {
    **{
        f"{PREFIXES[time]}{name}": partial(is_explainable, snapshot=snapshot, time=time)
        for time in (2, 1, 0)
        for name, snapshot in (("serializable", False), ("snapshot-isolation", True))
    },
    "repeatable-read": partial(is_explainable, snapshot=False, time=0),
    "strong-session-causal": partial(is_permitted, rule="causal", time=1),
    "causal": partial(is_permitted, rule="causal", time=0),
    "strong-session-read-atomic": partial(is_permitted, rule="atomic", time=1),
    "read-atomic": partial(is_permitted, rule="atomic", time=0),
    "strong-session-monotonic-atomic-view": partial(is_permitted, rule="monotonic", time=1),
    "monotonic-atomic-view": partial(is_permitted, rule="monotonic", time=0),
    **{
        f"{PREFIXES[time]}read-committed": partial(is_permitted, rule="committed", time=time)
        for time in (2, 1, 0)
    },
}


def compare(seeds: range, assumption: str | None = None) -> Counter[tuple[str, bool]]:
    versions = ("", "process", "realtime").index(assumption or "")
    verdicts: Counter[tuple[str, bool]] = Counter()
    for seed in seeds:
        random = Random(seed)
        txns = random_txns(random)
        level = random.choice(sorted(DEFINITIONS))
        result = RwRegisterChecker(level, assumption).check(history(txns), {}, Budget())
        holds = set().union(*(weaker(name) for name in result.stats["holds"]))
        ruled_out = {name for name in LEVELS if weaker(name) & set(result.stats["ruled_out"])}
        assert level in (holds if result.verdict == "valid" else ruled_out), (seed, level, txns)
        assert (result.verdict == "invalid") == bool(result.anomalies)
        assert all(len(anomaly.steps) >= 2 for anomaly in result.anomalies), seed
        for name in sorted((holds | ruled_out) & DEFINITIONS.keys()):
            truth = DEFINITIONS[name](txns, versions=versions)
            assert (name in holds, name in ruled_out) == (truth, not truth), (seed, name, txns)
            verdicts[name, truth] += 1
    return verdicts


@pytest.mark.essential
def test_levels_match_their_definitions_on_small_histories() -> None:
    verdicts = compare(range(1000, 1450))
    for level in DEFINITIONS:
        assert min(verdicts[level, True], verdicts[level, False]) >= 10, verdicts


@pytest.mark.parametrize("assumption", ["process", "realtime"])
def test_levels_match_their_definitions_with_assumed_version_orders(assumption: str) -> None:
    verdicts = compare(range(120), assumption)
    assert (
        min(sum(verdicts[level, holds] for level in DEFINITIONS) for holds in (True, False))
        > 60
    )


def test_the_solver_is_correct_without_derived_orders(monkeypatch: pytest.MonkeyPatch) -> None:
    """In small histories, derived orders normally leave nothing for the solver to do."""

    class ReachesNothing(Reach):
        def before(self, source: Any, target: Any) -> Any:
            return np.zeros(len(source), bool)

    monkeypatch.setattr(registers_solve, "Reach", ReachesNothing)
    # Also disables derivation by vector clocks
    monkeypatch.setattr(registers_solve, "_SESSIONS", 0)
    verdicts = compare(range(250))
    assert min(verdicts["serializable", holds] for holds in (True, False)) >= 10


def test_a_derived_version_order_is_explained() -> None:
    """A transaction reads one key from each of two writers, which no order of them allows."""
    txns = [
        Txn(0, 0, 1, [["w", 0, 1], ["w", 1, 1]]),
        Txn(1, 0, 1, [["w", 0, 2], ["w", 1, 2]]),
        Txn(2, 0, 1, [["r", 0, 1], ["r", 1, 2]]),
    ]
    result = RwRegisterChecker("serializable").check(history(txns), {}, Budget())
    assert result.stats["kinds"] == {"G-single": 1, "fractured-read": 1}
    anomaly = next(each for each in result.anomalies if each.kind == "G-single")
    assert anomaly.explanation.startswith(
        "read skew: T1 must precede T2, because T2 read T1's write"
    )
    assert "key 0 held 1 before 2, because otherwise T3 must precede" in anomaly.explanation
    assert len(anomaly.ops) == 6
    conclusions = [step.text for step in anomaly.steps if step.op < 0]
    assert "held 1 before 2, as the opposite order would form the cycle T3 ->" in conclusions[0]
    assert conclusions[-1].endswith("both requirements (read skew)")


@pytest.mark.parametrize("seeds", deep_seeds(range(2000, 10_000)))
def test_levels_match_their_definitions_on_many_small_histories(seeds: range) -> None:
    compare(seeds)
