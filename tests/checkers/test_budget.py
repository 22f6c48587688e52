"""Budgets are obeyed, and one hard key does not use up the time of many easy ones."""

import importlib
import itertools
import sys
import time

import msgspec
import pytest

from splitbrain.checkers.budget import Budget, BudgetExhausted, try_in_rounds
from splitbrain.checkers.compose import compose
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.synthetic import Shape, synthetic
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.env.random import Random
from splitbrain.history.history import History, renumbered
from splitbrain.history.op import Op
from splitbrain.runner.evaluation import enforced

MIB = 1 << 20


class Machine:
    """A clock and a memory in the test's hands; each look at the clock takes ``tick_s``."""

    def __init__(self, tick_s=0.0):
        self.now = 0.0
        self.tick_s = tick_s
        self.bytes = 300 * MIB

    def budget(self, seconds, megabytes=100, **more):
        return Budget(seconds, megabytes, clock=self.clock, memory=lambda: self.bytes, **more)

    def clock(self):
        self.now += self.tick_s
        return self.now


def test_memory_counts_from_the_making_or_for_the_whole_process():
    machine = Machine()
    grown, whole = machine.budget(60), machine.budget(60, 400, whole=True)
    assert grown.bytes_max == whole.bytes_max == 100 * MIB
    machine.bytes += 101 * MIB
    for budget in (grown, whole, grown.part(5), whole.part(5)):
        assert (budget.why(), budget.exceeded(), budget.bytes_max) == ("memory", True, 0)
    machine.bytes -= 50 * MIB
    assert not grown.exceeded()  # what one key gave back is there for the next
    machine.now += 60
    assert grown.why() == "time"


@pytest.mark.parametrize("hard", [1, 2, 5])
def test_no_order_of_tasks_starves_the_easy_ones(hard):
    needs = {"a": 0.5, "b": 1.0, "c": 2.0} | dict.fromkeys(range(hard), 1e9)
    for order in itertools.islice(
        itertools.permutations(needs), 0, None, 61 if hard == 5 else 1
    ):
        machine = Machine()
        longest = dict.fromkeys(needs, 0.0)

        def attempt(task, part, machine=machine, longest=longest):
            used_s = min(needs[task], part.remaining_s())
            machine.now += used_s
            longest[task] = max(longest[task], used_s)
            return used_s == needs[task]

        unfinished_tasks = try_in_rounds(order, machine.budget(100), attempt)
        assert sorted(unfinished_tasks) == list(range(hard))
        assert machine.now == pytest.approx(100, abs=10)
        assert min(longest[task] for task in unfinished_tasks) > 0.5 * (100 - 7) / hard


def test_a_lone_task_may_use_all():
    machine = Machine()

    def attempt(_, part):
        machine.now += min(99, part.remaining_s())
        return part.remaining_s() > 0

    assert try_in_rounds(["only"], machine.budget(100), attempt) == []


CAS = ("read", "write", "cas")


def hard_and_easy(hard_first, functions=CAS):
    """One key that needs a search through every order, among twenty easy ones.

    Two values are written there at once, and read one after the other: no pair of calls is wrong.
    """
    shape = Shape(calls=1000, processes=40, functions=functions, values=6, crash=0.1)
    again = msgspec.structs.replace
    hard = [again(op, key="hard") for op in synthetic(Random(3).stream("hard"), shape)]
    for process, kind, f, value in (
        (9001, "invoke", "write", 71), (9002, "invoke", "write", 72),
        (9001, "ok", "write", 71), (9002, "ok", "write", 72),
        (9001, "invoke", "read", None), (9001, "ok", "read", 71),
        (9001, "invoke", "read", None), (9001, "ok", "read", 72),
    ):  # fmt: skip
        hard.append(Op(process=process, type=kind, f=f, key="hard", value=value))
    shape = Shape(calls=2000, processes=4, functions=CAS, values=3, keys=20)
    easy = synthetic(Random(3).stream("easy"), shape)
    easy = [again(op, process=op.process + 10_000) for op in easy]
    return renumbered(hard + easy if hard_first else easy + hard)


@pytest.mark.parametrize("hard_first", [True, False])
def test_a_hard_key_leaves_the_easy_ones_decided(hard_first):
    history = hard_and_easy(hard_first)
    result = LinearizableChecker("kv").check(history, {}, Machine(0.01).budget(2))
    assert (result.verdict, result.reason) == (UNKNOWN, "budget")
    assert result.undecided == ('key "hard": time',)
    assert (result.stats["keys"], result.stats["keys_decided"]) == (21, 20)
    assert '1 of 21 keys ("hard"), 20 decided' in result.summary


def test_a_plain_contradiction_is_found_on_a_key_that_is_too_hard():
    history = hard_and_easy(True)
    stale = (
        ("invoke", "write", 73), ("ok", "write", 73), ("invoke", "read", None), ("ok", "read", 71)
    )  # fmt: skip
    last = [Op(process=9003, type=kind, f=f, key="hard", value=v) for kind, f, v in stale]
    result = LinearizableChecker("kv").check(
        renumbered([*history, *last]), {}, Machine(0.01).budget(2)
    )
    assert (result.verdict, result.kernel) == (INVALID, "plain")
    assert result.anomalies[0].key == "hard"
    assert len(history) + 3 in result.anomalies[0].ops


@pytest.mark.parametrize("hard_first", [True, False])
def test_a_broken_key_ends_it_soon_and_the_hard_one_is_named(hard_first):
    broken = [
        Op(process=99_999, type=kind, f=f, key="broken", value=value)
        for f, value in [("write", 1), ("write", 2), ("read", 1)] * 200
        for kind in ("invoke", "ok")
    ]
    appends = ("read", "append", "delete")
    history = renumbered([*hard_and_easy(hard_first, appends), *broken])
    began = time.monotonic()
    result = LinearizableChecker("kv").check(history, {}, Budget(600))
    assert time.monotonic() - began < 60
    assert [anomaly.key for anomaly in result.anomalies] == ["broken"]
    assert result.undecided == ('key "hard": time',)
    assert result.summary.endswith("; 1 key undecided")


class IgnoresBudget:
    """A checker that ignores its budget and never ends."""

    def check(self, history, options, budget):
        while True:
            pass


class FindsAnomaly:
    def check(self, history, options, budget):
        anomaly = Anomaly(kind="bad", explanation="it is bad", ops=(0,))
        return Result(verdict=INVALID, summary="bad", anomalies=(anomaly,))


def test_a_checker_that_looks_at_no_budget_is_stopped_and_hides_nothing():
    history = History([Op(process=0, type="invoke", f="read")])
    budget = Budget(0.1)
    with enforced(budget, 0.1):
        result = compose({"deaf": IgnoresBudget(), "finds": FindsAnomaly()}).check(
            history, {}, budget
        )
    assert (result.verdict, result.summary) == (INVALID, "bad")
    deaf = result.checkers["deaf"]
    assert (deaf.verdict, deaf.reason) == (UNKNOWN, "budget")


def test_nothing_is_raised_once_a_budget_is_no_longer_held():
    with pytest.raises(BudgetExhausted), enforced(Budget(0.0)):
        IgnoresBudget().check(History(), {}, Budget())
    spins = sum(1 for _ in range(3_000_000))
    assert spins == 3_000_000


SLOW_MODULE = """
import time

began = time.process_time()
while time.process_time() - began < 0.3:
    pass
"""
CHECKING_MODULE = """
import time

from splitbrain.checkers.budget import Budget
from splitbrain.runner.evaluation import enforced

began = time.process_time()
with enforced(Budget(0.0)):
    import loads_slowly

    while time.process_time() - began < 10:
        pass
"""


def test_an_import_is_completed_before_a_spent_budget_stops_the_code(tmp_path, monkeypatch):
    """The budget is enforced within an import here, which must not switch it off."""
    (tmp_path / "loads_slowly.py").write_text(SLOW_MODULE)
    (tmp_path / "checks_as_it_loads.py").write_text(CHECKING_MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(BudgetExhausted):
        importlib.import_module("checks_as_it_loads")
    assert sys.modules.pop("loads_slowly", None) is not None


def test_who_takes_all_the_time_comes_last():
    machine = Machine()
    checked = []

    class TakesTime:
        def __init__(self, name, greedy):
            self.name, self.greedy = name, greedy

        def check(self, history, options, budget):
            checked.append((self.name, round(budget.remaining_s())))
            machine.now += budget.remaining_s() if self.greedy else 10
            return Result(verdict=VALID, summary=self.name)

    parts = {name: TakesTime(name, greedy=name < "c") for name in "abcd"}
    result = compose(parts).check(History(), {}, machine.budget(100))
    assert checked == [("c", 100), ("d", 90), ("a", 40), ("b", 40)]
    assert list(result.checkers) == list("abcd")
