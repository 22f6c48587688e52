"""Budgets are enforced, and one hard key does not use up the time of many easy ones."""

import importlib
import itertools
import sys
import time

import msgspec
import pytest

from splitbrain.checkers.budget import Budget, BudgetExhausted, try_in_rounds
from splitbrain.checkers.compose import compose
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.env.random import Random
from splitbrain.history.history import History, renumbered
from splitbrain.history.op import Op
from splitbrain.runner.checking.evaluation import enforced

MIB = 1 << 20


class Machine:
    """A fake clock and memory.  Each reading of the clock advances it by ``tick_s``."""

    def __init__(self, tick_s=0.0):
        self.now = 0.0
        self.tick_s = tick_s
        self.bytes = 300 * MIB

    def budget(self, seconds, megabytes=100, **more):
        return Budget(seconds, megabytes, clock=self.clock, memory=lambda: self.bytes, **more)

    def clock(self):
        self.now += self.tick_s
        return self.now


def test_memory_limit_applies_to_growth_or_to_the_whole_process():
    machine = Machine()
    grown, whole = machine.budget(60), machine.budget(60, 400, whole=True)
    assert grown.bytes_max == whole.bytes_max == 100 * MIB
    machine.bytes += 101 * MIB
    for budget in (grown, whole, grown.part(5), whole.part(5)):
        assert (budget.why(), budget.exceeded(), budget.bytes_max) == ("memory", True, 0)
    machine.bytes -= 50 * MIB
    assert not grown.exceeded()  # memory that one key released is available to the next
    machine.now += 60
    assert grown.why() == "time"


def test_effort_counts_only_cpu_time():
    budget = Budget(600)
    effort = budget.effort(0.02)
    time.sleep(0.05)
    assert not effort.exceeded()
    part = effort.part(300)
    while not part.exceeded():
        pass
    assert effort.used_cpu_s() >= 0.02
    assert (effort.why(), effort.remaining_cpu_s(), budget.why()) == ("time", 0, None)


@pytest.mark.parametrize("hard", [1, 2, 5])
def test_easy_tasks_finish_in_any_order(hard):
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


def test_single_task_gets_the_whole_budget():
    machine = Machine()

    def attempt(_, part):
        machine.now += min(99, part.remaining_s())
        return part.remaining_s() > 0

    assert try_in_rounds(["only"], machine.budget(100), attempt) == []


CAS = ("read", "write", "cas")


def hard_and_easy(hard_first, functions=CAS):
    """Build a history with twenty easy keys, and one that needs a search through every order.

    On the hard key, two values are written concurrently and then read in turn, so no pair of calls
    is wrong by itself.
    """
    shape = HistoryProfile(calls=1000, processes=40, functions=functions, values=6, crash=0.1)
    again = msgspec.structs.replace
    hard = [again(op, key="hard") for op in synthetic(Random(3).stream("hard"), shape)]
    for process, kind, f, value in (
        (9001, "invoke", "write", 71), (9002, "invoke", "write", 72),
        (9001, "ok", "write", 71), (9002, "ok", "write", 72),
        (9001, "invoke", "read", None), (9001, "ok", "read", 71),
        (9001, "invoke", "read", None), (9001, "ok", "read", 72),
    ):  # fmt: skip
        hard.append(Op(process=process, type=kind, f=f, key="hard", value=value))
    shape = HistoryProfile(calls=2000, processes=4, functions=CAS, values=3, keys=20)
    easy = synthetic(Random(3).stream("easy"), shape)
    easy = [again(op, process=op.process + 10_000) for op in easy]
    return renumbered(hard + easy if hard_first else easy + hard)


@pytest.mark.parametrize("hard_first", [True, False])
def test_easy_keys_are_decided_despite_a_hard_key(hard_first):
    history = hard_and_easy(hard_first)
    result = LinearizableChecker("kv").check(history, {}, Machine(0.01).budget(2))
    assert (result.verdict, result.reason) == (UNKNOWN, "budget")
    assert result.undecided == ('key "hard": time',)
    assert (result.stats["keys"], result.stats["keys_decided"]) == (21, 20)
    assert '1 of 21 keys undecided ("hard")' in result.summary


def test_direct_contradiction_is_found_on_a_hard_key():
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
def test_invalid_key_ends_the_check_early_and_the_hard_key_is_listed(hard_first):
    broken = [
        Op(process=99_999, type=kind, f=f, key="broken", value=value)
        for f, value in [("write", 1), ("write", 2), ("read", 1)] * 200
        for kind in ("invoke", "ok")
    ]
    appends = ("read", "append", "delete")
    history = renumbered([*hard_and_easy(hard_first, appends), *broken])
    # The test would time out if the hard key used the whole budget.
    result = LinearizableChecker("kv").check(history, {}, Budget(600))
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


def test_checker_that_ignores_its_budget_is_stopped_without_hiding_anomalies():
    history = History([Op(process=0, type="invoke", f="read")])
    budget = Budget(0.1)
    with enforced(budget, 0.1):
        result = compose({"endless": IgnoresBudget(), "finds": FindsAnomaly()}).check(
            history, {}, budget
        )
    assert (result.verdict, result.summary) == (INVALID, "bad")
    endless = result.checkers["endless"]
    assert (endless.verdict, endless.reason) == (UNKNOWN, "budget")


def test_nothing_is_raised_after_enforcement_ends():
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
from splitbrain.runner.checking.evaluation import enforced

began = time.process_time()
with enforced(Budget(0.0)):
    import loads_slowly

    while time.process_time() - began < 10:
        pass
"""


def test_import_completes_before_an_exhausted_budget_stops_the_code(tmp_path, monkeypatch):
    """The budget is itself enforced inside an import, which must not disable it."""
    (tmp_path / "loads_slowly.py").write_text(SLOW_MODULE)
    (tmp_path / "checks_as_it_loads.py").write_text(CHECKING_MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(BudgetExhausted):
        importlib.import_module("checks_as_it_loads")
    assert sys.modules.pop("loads_slowly", None) is not None


def test_greedy_checkers_run_last():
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


def test_keys_that_were_not_attempted_for_lack_of_memory_are_not_blamed_on_time():
    ops = [
        Op(process=0, type=kind, f="read", key=key)
        for key in (1, 2)
        for kind in ("invoke", "ok")
    ]
    budget = Budget(megabytes=1, whole=True, memory=lambda: 2 * MIB)
    result = LinearizableChecker("register").check(History(renumbered(ops)), {}, budget)
    assert (result.reason, result.statement.exhausted) == ("budget", "memory")
