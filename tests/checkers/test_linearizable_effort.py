"""Attempts and explanations are limited by CPU time, and stay correct when they are cut short."""

import itertools
import random

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable import checker
from splitbrain.checkers.linearizable.classify_appends import classify_appends
from splitbrain.checkers.linearizable.engines import decide
from splitbrain.checkers.linearizable.explain import explain
from splitbrain.checkers.linearizable.prepare import calls_of, renumbered
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.env.random import Random
from splitbrain.history.history import History
from splitbrain.history.history import renumbered as numbered
from splitbrain.history.op import Op

from .calls import UNLIMITED
from .test_linearizable_chains import KV, calls_from, corrupt, simulated


def test_an_interrupted_check_continues_with_the_same_method():
    shape = HistoryProfile(
        calls=3_000, processes=3, functions=("read", "write", "cas"), values=5
    )
    calls = calls_of(synthetic(Random(1).stream("long"), shape), KV)
    uninterrupted = decide(calls, KV, "auto", UNLIMITED, 1)
    assert uninterrupted.verdict == VALID  # jit would need more than one step
    outcome = decide(calls, KV, "auto", Budget(0), 1)
    assert outcome.verdict == UNKNOWN
    while outcome.resume is not None:
        outcome = outcome.resume(Budget(0), 1)
    assert outcome == uninterrupted


def test_explanation_takes_a_small_multiple_of_the_verdicts_time():
    """Each look at this clock takes 10 ms, and the possible states are countless."""
    shape = HistoryProfile(
        calls=1_000, processes=30, functions=("read", "write", "cas"), crash=0.1
    )
    ops = [*synthetic(Random(2).stream("wide"), shape)]
    ops += [
        Op(process=9_999, type=kind, f="read", key="k0", value=-1) for kind in ("invoke", "ok")
    ]
    history = numbered(ops)
    ticks = itertools.count()
    budget = Budget(600, clock=lambda: next(ticks) / 100, memory=lambda: 0)
    (anomaly,) = checker.LinearizableChecker(KV).check(history, {}, budget).anomalies
    assert (anomaly.kind, anomaly.picture["scope"]) == ("garbage-read", "few")
    assert budget.used_cpu_s() < 1.5 * checker.SEARCH_FLOOR_SECONDS


def invalid_histories(count):
    """Yield small invalid histories with appends, whose values are all distinct."""
    for seed in range(count):
        rng, numbers = random.Random(seed), itertools.count()
        kinds = ("read", "read", "append", "append", "write", "cas")
        spans, states = simulated(
            rng, KV, kinds, lambda _, n=numbers: f"<{next(n)}>", count=10, clients=3, crash=0.1
        )
        corrupt(rng, spans, states)
        calls = calls_from(spans)
        outcome = decide(calls, KV, "auto", UNLIMITED)
        if outcome.verdict == INVALID:
            yield calls, outcome


def test_a_diagnosis_of_appends_names_a_read_that_is_impossible_by_itself():
    diagnosed = 0
    for calls, _ in invalid_histories(1_000):
        diagnosis = classify_appends(calls, calls, History([]), KV)
        if diagnosis is not None:
            diagnosed += 1
            read = diagnosis.calls[-1]
            fewer = renumbered(c for c in calls if c is read or c.action[0] != "read")
            assert check_reference(fewer, KV, UNLIMITED).verdict == INVALID
    assert diagnosed > 150


@pytest.mark.parametrize("pictured", [False, True])
def test_explanation_without_time_blames_no_valid_prefix(pictured):
    for calls, outcome in invalid_histories(200):
        anomaly = explain(None, History([]), calls, KV, outcome, Budget(0), pictured=pictured)
        last_end = max(c.end for c in calls if c.begin in anomaly.ops and not c.crashed)
        prefix = renumbered(call for call in calls if call.begin < last_end)
        assert check_reference(prefix, KV, UNLIMITED).verdict == INVALID
