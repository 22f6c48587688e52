"""The counter engine agrees with the reference engine, and stays linear on hard histories."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from collections.abc import Sequence
from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable import sums
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.checkers.linearizable.prepare import Calls, calls_of, is_linearization
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.sums.beam import Beam
from splitbrain.checkers.linearizable.sums.problem import problem_of
from splitbrain.checkers.linearizable.sums.search import SumSearch
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.history.history import History
from splitbrain.history.op import Op
from tests.rotation import deep_seeds

MODEL = OBJECTS["counter"]()
AMOUNTS = [(1,), (1, 2, 3), (0, 1, 2), (-1, -2, -5), (-1, 1), (-3, -1, 0, 2, 3), (2, 7, 19, 40)]


def counter_calls(
    rng: random.Random,
    count: int,
    amounts: Sequence[int],
    *,
    clients: int = 10,
    unknown: float = 0.0,
    returns_sum: float = 0.0,
    wrong_read: int | None = None,
    lost_add: int | None = None,
    outage: range = range(0),
) -> Calls:
    """Simulate a counter.  A defect strikes at the first chance from the given operation on."""
    events: list[Op] = []
    queue = [(rng.random(), process, "invoke", None) for process in range(clients)]
    heapq.heapify(queue)
    total = started = 0
    while queue:
        now, process, stage, op = heapq.heappop(queue)
        now += rng.expovariate(1)
        if stage == "invoke" and started < count:
            started += 1
            f, value = ("read", None) if rng.random() < 0.5 else ("add", rng.choice(amounts))
            events.append(Op(process=process, type="invoke", f=f, value=value))
            heapq.heappush(queue, (now, process, "apply", events[-1]))
        elif stage == "apply":
            outcome = "info" if rng.random() < unknown or started in outage else "ok"
            value, ext = op.value, None
            if op.f == "read":
                value = total
                if wrong_read is not None and started >= wrong_read:
                    wrong_read, value = None, total + rng.choice((-1, 1))
            elif lost_add is not None and started >= lost_add:
                lost_add = None
            elif outcome == "ok" or rng.random() < 0.5:
                total += op.value
                if rng.random() < returns_sum:
                    value, ext = total, {"sum": total}
            end = Op(process=process, type=outcome, f=op.f, value=value, ext=ext)
            heapq.heappush(queue, (now, process, "complete", end))
        elif stage == "complete":
            events.append(op)
            next_process = process + clients if op.type == "info" else process
            heapq.heappush(queue, (now - rng.random(), next_process, "invoke", None))
    return calls_of(History(events), MODEL)


@pytest.mark.parametrize("seeds", [range(800), *deep_seeds(range(800, 30_000))])
def test_verdicts_agree_with_the_reference(
    seeds: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sums, "STUCK_STEPS", 0)
    monkeypatch.setattr(sums, "WINDOW_MIN", 1)
    methods: Counter[str] = Counter()
    for seed in seeds:
        rng = random.Random(seed)
        count = rng.randint(1, 20)
        calls = counter_calls(
            rng,
            count,
            rng.choice(AMOUNTS),
            clients=rng.randint(1, 6),
            unknown=rng.choice((0, 0.1, 0.3)),
            returns_sum=rng.choice((0, 0, 0.3, 1)),
            wrong_read=rng.randrange(2 * count),
            lost_add=rng.randrange(5 * count),
        )
        expected = check_reference(calls, MODEL, Budget()).verdict
        outcome = sums.check_sums(calls, MODEL, Budget())
        assert outcome.verdict == expected, seed
        if expected == VALID:
            assert is_linearization(calls, outcome.order, MODEL), seed
            methods["crashed adds" if outcome.needed else "order"] += 1
        else:
            methods["search" if "no order" in outcome.reason else "bounds"] += 1
        # Each part must be right by itself, although the others usually come first.
        problem = problem_of(calls, MODEL)
        assert _has_order(SumSearch(problem)) == (expected == VALID), seed
        beam = Beam(problem)
        assert _has_order(beam) == (expected == VALID), seed  # these need no greater width
        assert beam.order is None or is_linearization(
            calls, [call.number for call in beam.order], MODEL
        ), seed
        if problem.observations:
            window = problem.window(rng.choice(problem.observations), rng.randint(0, 3))
            if not _has_order(SumSearch(window, is_relaxed=True)):
                assert expected == INVALID, seed
                methods["window"] += 1
    assert len(methods) == 5
    assert min(methods.values()) > len(seeds) / 50, methods


@pytest.mark.parametrize(
    ("amounts", "options", "verdict"),
    [
        (range(1, 6), {"outage": range(500, 530)}, VALID),
        (range(1, 6), {"clients": 30}, VALID),
        (range(1, 6), {"unknown": 0.05}, VALID),
        (range(-5, 6), {}, VALID),
        ((-3, 0, 2, 5, 7), {"clients": 20}, VALID),
        ((-3, 0, 2, 5, 7), {"clients": 20, "unknown": 0.02}, VALID),
        (range(1, 10**6), {"wrong_read": 700}, INVALID),
    ],
)
def test_hard_histories_take_few_steps(
    amounts: Sequence[int], options: dict[str, Any], verdict: str
) -> None:
    calls = counter_calls(random.Random(1), 1_000, amounts, **options)
    assert sums.check_sums(calls, MODEL, Budget(), 10 * len(calls)).verdict == verdict


def test_a_window_refutes_a_late_violation_without_searching_the_rest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sums, "STUCK_STEPS", 0)
    calls = counter_calls(random.Random(3), 1_000, (2, 4, 6), wrong_read=900)
    local = sums.check_sums(calls, MODEL, Budget())
    monkeypatch.setattr(sums, "WINDOW_MIN", len(calls))
    whole = sums.check_sums(calls, MODEL, Budget())
    assert local.verdict == whole.verdict == INVALID
    assert local.explored < 0.7 * whole.explored


def _counter_history(amount: float, read: float) -> History:
    steps = [("invoke", "add", amount), ("ok", "add", amount), ("invoke", "read", None)]
    steps.append(("ok", "read", read))
    return History(Op(process=0, type=type_, f=f, value=value) for type_, f, value in steps)


def test_the_checker_uses_the_engine_for_integers_only() -> None:
    checker = LinearizableChecker("counter", witness=True)
    valid = checker.check(_counter_history(2, 2), {}, Budget())
    assert (valid.verdict, valid.kernel) == (VALID, "sums")
    assert valid.stats["witness"][0]["order"] == [[0, "add 2"], [2, "read -> 2"]]
    invalid = checker.check(_counter_history(2, 3), {}, Budget())
    assert "the sum could only be 2" in invalid.summary
    assert invalid.anomalies[0].picture["states"][0]["state"] == "2"
    assert invalid.longest_order().misfit[1].value == 3
    assert checker.check(_counter_history(0.5, 0.5), {}, Budget()).kernel == "wgl"


def _has_order(search: SumSearch | Beam) -> bool:
    for _ in search.steps():
        pass
    return search.order is not None
