"""Compares the levels of small random histories with a brute-force search over all orders."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from random import Random

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.checkers.isolation.levels import LEVELS, stronger, weaker
from tests.rotation import deep_seeds

from .schedules import adya_levels, cerone_levels, history, random_txns


def compare(seeds: range, most: int) -> Counter[tuple[str, str]]:
    verdicts: Counter[tuple[str, str]] = Counter()
    for seed in seeds:
        random = Random(seed)
        txns = random_txns(random, most)
        requested_level = random.choice(LEVELS)
        result = ListAppendChecker(requested_level).check(history(txns), {}, Budget())
        proven = set().union(*(weaker(level) for level in result.stats["holds"]))
        ruled_out = stronger(result.stats["ruled_out"])
        assert result.verdict == verdict_of(requested_level, proven, ruled_out), seed
        expected = adya_levels(txns) | cerone_levels(txns)
        for level in LEVELS:
            verdict = verdict_of(level, proven, ruled_out)
            verdicts[level, verdict] += 1
            if verdict != "unknown":
                assert (level in expected) == (verdict == "valid"), (seed, level, txns)
    return verdicts


def verdict_of(level: str, proven: Collection[str], ruled_out: Collection[str]) -> str:
    return "valid" if level in proven else "invalid" if level in ruled_out else "unknown"


@pytest.mark.essential
def test_levels_match_brute_force_on_small_histories() -> None:
    verdicts = compare(range(250), most=5)
    for level in LEVELS:
        assert min(verdicts[level, "valid"], verdicts[level, "invalid"]) >= 10, verdicts
        # Contradictory reads leave only the levels that allow them undecided.
        assert verdicts[level, "unknown"] <= (10 if "uncommitted" in level else 0), verdicts


@pytest.mark.parametrize("seeds", deep_seeds(range(1000, 9000)))
def test_levels_match_brute_force_on_many_small_histories(seeds: range) -> None:
    compare(seeds, most=6)


def test_arbitrary_reads_are_explained() -> None:
    """With arbitrary reads, no level both holds and is violated, and violations have anomalies."""
    kinds: Counter[str] = Counter()
    for seed in range(500):
        random = Random(seed)
        txns = random_txns(random)
        for txn in txns:
            for _ in range(random.randint(0, 2)):
                elements_pool = [0, 1, 10, 11, 20, 30, 40, 99]
                elements = [random.choice(elements_pool) for _ in range(random.randint(0, 4))]
                index = random.randint(0, len(txn.micros))
                txn.micros.insert(index, ["r", random.randint(0, 3), elements])
        level = random.choice(LEVELS)
        result = ListAppendChecker(level).check(history(txns), {}, Budget())
        kinds.update(result.stats.get("kinds", {}))
        assert (result.verdict == "invalid") == bool(result.anomalies), seed
        holds = set().union(*(weaker(name) for name in result.stats["holds"]))
        assert holds.isdisjoint(result.stats["ruled_out"]), seed
    assert len(kinds) >= 18, kinds
