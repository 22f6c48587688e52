"""Compares the search for a version order with one that examines every pair of versions."""

from __future__ import annotations

from itertools import product
from random import Random

import numpy as np
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import RwRegisterChecker
from splitbrain.checkers.isolation.graph import PROCESS
from splitbrain.checkers.isolation.registers import Registers, gather_registers
from splitbrain.checkers.isolation.registers_saturation import Spans, schedule
from splitbrain.checkers.isolation.registers_solve import Reason, _Search, contradiction
from splitbrain.checkers.isolation.registers_versions import add_choices

from .schedules import Txn, history


def search_of_all_pairs(*arguments):
    """Return a search that also orders the writes that were never read."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "splitbrain.checkers.isolation.registers_solve.add_choices",
            lambda *given, snapshot: add_choices(*given, snapshot=True),
        )
        return _Search(*arguments)


def busy_txns(seed: int, count: int = 40) -> list[Txn]:
    """Generate transactions that read snapshots, usually the latest, and make blind writes."""
    random = Random(seed)
    clients, keys = random.randint(2, 6), random.randint(2, 8)
    stale_chance, info_chance = random.choice([0.0, 0.0, 0.03, 0.2]), random.choice([0.0, 0.1])
    states: list[dict[int, int]] = [{}]
    txns: list[Txn] = []
    for number in range(count):
        age = random.randint(2, 5) if random.random() < stale_chance else 1
        state = dict(states[max(0, len(states) - age)])
        txn = Txn(number % clients, 0, 0, [])
        writes: dict[int, int] = {}
        for key in random.sample(range(keys), min(keys, 3)):
            if random.random() < 0.5:
                txn.micros.append(["r", key, state.get(key)])
            else:
                writes[key] = number * 10 + key
                txn.micros.append(["w", key, writes[key]])
        states.append({**states[-1], **writes})
        if random.random() < info_chance:
            txn.status = "info"
        # All clients run in rounds, so real time imposes little order.
        txn.begin, txn.end = 2 * (number // clients), 2 * (number // clients) + 1
        txns.append(txn)
    return txns


def registers(seed: int) -> Registers:
    return gather_registers(history(busy_txns(seed)))


def proves(reason: Reason) -> bool:
    """Return whether every combination of orders closes a cycle. Also validate the cycles."""
    for cycle in reason:
        ends = [step.target for step in cycle]
        assert [step.source for step in cycle] == ends[-1:] + ends[:-1]
    choices = sorted({abs(step.choice) for cycle in reason for step in cycle} - {0})
    return all(
        any(all(step.choice in {0, *combination} for step in cycle) for cycle in reason)
        for combination in product(*((choice, -choice) for choice in choices))
    )


@pytest.mark.parametrize("snapshot", [False, True])
def test_vector_clocks_derive_the_same_orders_as_pairwise_comparison(snapshot: bool) -> None:
    outcomes = []
    for seed in range(24):
        data = registers(seed)
        by_pairs = search_of_all_pairs(data, snapshot, 1, Budget())
        by_clocks = _Search(data, snapshot, 1, Budget(), starts=())
        outcomes.append(by_pairs._derive_orders())
        assert by_clocks._is_saturated == outcomes[-1], seed
        if outcomes[-1]:
            assert undecided(by_pairs) == undecided(by_clocks), seed
    assert min(map(outcomes.count, (True, False))) >= 4


def undecided(search: _Search) -> set[frozenset[int]]:
    open_choices = np.flatnonzero(search._known_literals[1:] == 0) + 1
    choices = search._choices
    return set(
        map(
            frozenset,
            zip(
                choices.first[open_choices].tolist(),
                choices.second[open_choices].tolist(),
                strict=True,
            ),
        )
    )


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize("time", [0, 1])
def test_verdicts_match_pairwise_comparison(snapshot: bool, time: int) -> None:
    outcomes = []
    for seed in range(100, 120):
        data = registers(seed)
        reason_by_pairs = search_of_all_pairs(data, snapshot, time, Budget()).reason()
        reason = contradiction(data, snapshot, time, Budget())
        outcomes.append(reason is None)
        assert outcomes[-1] == (reason_by_pairs is None), seed
        for found_reason in (reason_by_pairs, reason):
            if found_reason is not None:
                assert proves(found_reason), seed
                assert time or all(
                    step.kind != PROCESS for cycle in found_reason for step in cycle
                )
    assert min(map(outcomes.count, (True, False))) >= 2


def test_a_schedule_does_not_overwrite_a_version_with_pending_readers() -> None:
    """Transaction 1 reads what 0 wrote. Transaction 2 ran earlier than 1, and overwrites it."""
    ends = [np.array(column) for column in ([0, 0], [0, 2], [0, 2], [0, 2], [1, -1])]
    edges = np.array([0]), np.array([1])
    positions = schedule(3, edges, np.array([0, 2, 1]), Spans(*ends))
    assert positions.tolist() == [0, 1, 2]


def test_a_schedule_continues_when_all_transactions_wait() -> None:
    """Each of two transactions reads a key that the other overwrites."""
    spans = Spans(
        *map(np.array, ([0, 1, 0, 1], [0, 0, 1, 2], [0, 0, 1, 2], [0, 0, 1, 2], [2, 1, -1, -1]))
    )
    positions = schedule(3, (np.array([0, 0]), np.array([1, 2])), np.arange(3), spans)
    assert positions.tolist() == [0, 1, 2]


def test_a_hot_key_does_not_need_quadratic_memory() -> None:
    """Five clients write a key 2,000 times, and update another key in between."""
    txns, last = [], None
    for number in range(2000):
        begin = 2 * (number // 5)
        micros = [["w", 0, number + 1], ["r", 1, last], ["w", 1, number + 1]]
        txns.append(Txn(number % 5, begin, begin + 1, micros))
        last = number + 1
    budget = Budget(megabytes=200)
    result = RwRegisterChecker("strong-session-serializable").check(history(txns), {}, budget)
    assert result.verdict == "valid"


def test_the_summary_states_which_limit_was_reached() -> None:
    events = history(busy_txns(101))
    checker = RwRegisterChecker("serializable")
    assert "out of memory" in checker.check(events, {}, Budget(megabytes=0, whole=True)).summary
    assert "memory" not in checker.check(events, {}, Budget(seconds=0)).summary
