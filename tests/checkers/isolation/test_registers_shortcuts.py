"""Compares the shortcuts for long register histories with the general search and the definitions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import product
from random import Random
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation import (
    components,
    decision,
    registers_shortcuts,
    registers_subsets,
)
from splitbrain.checkers.isolation.checker import RwRegisterChecker
from splitbrain.checkers.isolation.decision import SEARCHES
from splitbrain.checkers.isolation.graph import column
from splitbrain.checkers.isolation.registers import gather_registers
from splitbrain.checkers.isolation.registers_shortcuts import Shortcuts, _Intervals
from splitbrain.checkers.isolation.registers_solve import _Search
from splitbrain.checkers.isolation.registers_subsets import Windows, subset

from .schedules import Txn, history
from .test_registers_oracle import compare
from .test_registers_search import search_of_all_pairs


def timed_txns(
    seed: int, count: int, *, keys: int, lag: int = 0, old_reads: int = 0, unknown: float = 0.0
) -> list[Txn]:
    """Generate overlapping transactions of four clients, each of which takes effect at once.

    Read-only transactions miss up to ``lag`` earlier ones, and ``old_reads`` reads miss many more.
    """
    random = Random(seed)
    states: list[dict[int, int]] = [{}]
    defects = random.sample(range(count // 2, count), old_reads)
    txns = []
    for number in range(count):
        accesses = [(random.choice("rw"), key) for key in random.sample(range(keys), 3)]
        is_read_only = all(f == "r" for f, _ in accesses)
        state = states[max(0, number - random.randint(0, lag))] if is_read_only else states[-1]
        micros = [[f, key, state.get(key) if f == "r" else number] for f, key in accesses]
        if number in defects:
            key = accesses[0][1]
            micros[0] = ["r", key, states[number - random.randint(3, count // 4)].get(key)]
        states.append({**states[-1], **{key: value for f, key, value in micros if f == "w"}})
        txn = Txn(
            number % 4, number - 2 * random.random(), number + 2 * random.random(), micros
        )
        if random.random() < unknown:
            txn.status = "info"
        txns.append(txn)
    return txns


@pytest.fixture
def methods(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Apply the shortcuts to short histories, and count how they end."""
    for name, value in (("_LONG", 0), ("_LOOSE_MARGIN", 1), ("_ADJUSTMENTS_MAX", 1)):
        monkeypatch.setattr(registers_shortcuts, name, value)
    for name, value in (("_MARGIN_MIN", 2), ("_SPANS", 0), ("_STEP", 15), ("_GROUP_MAX", 6)):
        monkeypatch.setattr(registers_subsets, name, value)
    counts: Counter[str] = Counter()

    def count(owner: type, method: str, label: Callable[..., object]) -> None:
        """Count the labels of a method's calls. ``label`` gets the result and the arguments."""
        original = getattr(owner, method)

        def counted(self: Any, *arguments: Any, **named: Any) -> Any:
            result = original(self, *arguments, **named)
            if name := label(result, *arguments):
                counts[str(name)] += 1
            return result

        monkeypatch.setattr(owner, method, counted)

    def relaxed(result: tuple[bool, Any], *_: Any) -> str:
        is_decided, reason = result
        return "refuted" if reason else "proven" if is_decided else "undecided"

    count(Shortcuts, "refute_window", lambda reason, *_: reason and "window")
    count(Shortcuts, "_relax", relaxed)
    count(Shortcuts, "_adjust", lambda reason, *_: reason and "refuted part")
    count(Windows, "bridged", lambda after, before: (after != before).any() and "bridge")
    count(Windows, "with_groups", lambda after, before: len(after) > len(before) and "group")
    count(Windows, "consecutive", lambda _: "sweep")
    count(_Intervals, "loosen", lambda *_: "loosened")
    return counts


def compare_with_all_pairs(seeds: range) -> Counter[str]:
    verdicts: Counter[str] = Counter()
    for seed in seeds:
        random = Random(seed)
        txns = timed_txns(
            seed,
            60,
            keys=random.randint(4, 10),
            lag=random.choice([0, 6]),
            old_reads=random.randint(0, 2),
            unknown=random.choice([0.0, 0.2]),
        )
        level = random.choice(sorted(SEARCHES))
        events = history(txns)
        result = RwRegisterChecker(level).check(events, {}, Budget())
        registers = gather_registers(events)
        if not registers.findings:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(
                    "splitbrain.checkers.isolation.registers_versions._add_realtime_order",
                    lambda builder, registers, chains, ends: ends,
                )
                reason = search_of_all_pairs(registers, *SEARCHES[level], Budget()).reason()
            assert result.verdict == ("invalid" if reason else "valid"), seed
            verdicts[result.verdict] += 1
    return verdicts


def test_shortcuts_match_a_search_of_all_pairs(methods: Counter[str]) -> None:
    verdicts = compare_with_all_pairs(range(40))
    assert min(verdicts["valid"], verdicts["invalid"]) >= 8
    expected = "window", "proven", "refuted", "refuted part", "bridge", "sweep", "loosened"
    assert min(methods[name] for name in expected) >= 2, methods


def test_shortcuts_match_the_definitions(
    methods: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registers_subsets, "_MARGIN_MIN", 0)
    monkeypatch.setattr(registers_subsets, "_STEP", 3)
    monkeypatch.setattr(decision, "_CLOCK_SESSIONS_MAX", 0)
    compare(range(150))
    compare(range(50), "process")
    assert min(methods["window"], methods["proven"]) >= 2, methods


@pytest.mark.deep
def test_shortcuts_match_on_many_histories(
    methods: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(decision, "_CLOCK_SESSIONS_MAX", 0)
    compare_with_all_pairs(range(100, 1200))
    compare(range(200, 3000))
    # With all of its attempts, relaxed real time decides every one of these histories.
    monkeypatch.setattr(registers_shortcuts, "_RELAXATIONS_MAX", 1)
    compare_with_all_pairs(range(1200, 1500))
    assert len(methods) == 9, methods


@pytest.mark.parametrize(("old_reads", "verdict"), [(0, "valid"), (2, "invalid")])
def test_a_long_history_with_lagging_reads_needs_no_general_search(
    old_reads: int, verdict: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    contradiction = registers_shortcuts.contradiction

    def only_in_real_time(
        registers: Any, snapshot: bool, time: int, *rest: Any, **named: Any
    ) -> Any:
        assert time == 2
        return contradiction(registers, snapshot, time, *rest, **named)

    monkeypatch.setattr(registers_shortcuts, "contradiction", only_in_real_time)
    monkeypatch.setattr(decision, "_WEAKER_SECONDS", -100.0)
    txns = timed_txns(1, 1000, keys=8, lag=8, old_reads=old_reads, unknown=0.02)
    result = RwRegisterChecker("serializable").check(history(txns), {}, Budget())
    assert result.verdict == verdict
    if verdict == "invalid":  # no effort was left for the levels in between
        assert result.stats["holds"] == ["strong-read-committed"]


def test_many_stale_reads_need_no_failed_search_each(monkeypatch: pytest.MonkeyPatch) -> None:
    txns = []
    for number in range(600):
        stale_read = [["r", 0, number - 5]] * (number % 20 == 19)
        txns.append(Txn(number, number, number + 0.5, [*stale_read, ["w", 0, number]]))
    search = Mock(wraps=registers_shortcuts.contradiction)
    monkeypatch.setattr(registers_shortcuts, "contradiction", search)
    assert (
        RwRegisterChecker("serializable").check(history(txns), {}, Budget()).verdict == "valid"
    )
    assert search.call_count <= 3


def test_a_bridge_keeps_the_order_of_two_distant_windows() -> None:
    registers = gather_registers(history(timed_txns(1, 2000, keys=80)))
    windows = Windows(registers, column(registers.transactions, "invoke"))
    is_near = windows.around(np.array([100, 1900]), 100)
    is_bridged = windows.bridged(is_near)
    assert is_bridged.sum() < is_near.sum() + 300

    def ordered_pairs(is_kept: Any) -> int:
        part = subset(registers, is_kept)
        size, has_writer = len(part.transactions), part.read_from >= 0
        reach = components.Reach(size, part.read_from[has_writer], part.read_by[has_writer])
        early, late = np.indices((200, 200)).reshape(2, -1)
        return int(reach.before(early, size - 1 - late).sum())

    assert ordered_pairs(is_near) == 0
    assert ordered_pairs(is_bridged) > ordered_pairs(np.ones(2000, bool)) / 2 > 0


def test_unknown_outcomes_do_not_need_a_choice_for_every_later_write() -> None:
    registers = gather_registers(history(timed_txns(1, 2000, keys=4, unknown=0.1)))
    assert (column(registers.transactions, "end") < 0).sum() > 150
    assert len(_Search(registers, False, 2, Budget())._choices.first) < 20_000


def test_causal_paths_match_vector_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    verdicts: Counter[str] = Counter()
    for seed in range(40):
        events = history(timed_txns(seed, 80, keys=6, lag=seed % 12, unknown=0.1))
        by_method = set()
        for sessions_max in (0, 1000):
            monkeypatch.setattr(decision, "_CLOCK_SESSIONS_MAX", sessions_max)
            decider = decision.RegisterDecider(gather_registers(events), events, Budget())
            decider.decide("strong-session-causal")
            by_method.add("strong-session-causal" in decider.evidence.proven)
        assert len(by_method) == 1, seed
        verdicts[str(*by_method)] += 1
    assert min(verdicts["True"], verdicts["False"]) >= 5


def test_near_and_far_queries_match_the_transitive_closure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(components, "_NEAR_COLUMNS", 4)
    monkeypatch.setattr(components, "_NEAR_DISTANCE", 15)
    random, size = np.random.default_rng(1), 30
    for noise, _ in product((0, 5, 1000), range(5)):
        is_edge = np.triu(random.random((size, size)) < 0.1, 1)
        closure = np.linalg.matrix_power(is_edge | np.eye(size, dtype=bool), size)
        times = np.arange(size) + random.integers(0, noise + 1, size)
        reach = components.Reach(size, *np.nonzero(is_edge), times)
        source, target = np.indices((size, size)).reshape(2, -1)
        assert (reach.before(source, target) == closure.ravel()).all()
