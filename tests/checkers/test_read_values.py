"""The single pass over a history agrees with trying every order of the writes."""

import random
from itertools import combinations, permutations

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.workloads.read_values import ReadValuesChecker, SumValues, Values
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.workloads.durability import single_key


def random_history(rng):
    calls = [
        ("write", rng.randint(-2, 3), rng.choice(["ok", "ok", "info", "fail"]))
        for _ in range(4)
    ]
    calls += [("read", rng.randint(-1, 3), "ok") for _ in range(2)]
    order = [*range(len(calls))] * 2
    rng.shuffle(order)
    return History(
        Op(
            process=p,
            f=calls[p][0],
            value=calls[p][1],
            type=calls[p][2] if p in order[:i] else "invoke",
        )
        for i, p in enumerate(order)
    )


def possible_values(history, read, apply, current):
    def precedes(first, second):
        return current and first[1].type == "ok" and first[1].index < second[0].index

    writes = [
        (op, end)
        for op, end in history.invocations()
        if op.f == "write" and end.type != "fail" and op.index < read[1].index
    ]
    for size in range(len(writes) + 1):
        for order in permutations(writes, size):
            is_complete = all(write in order for write in writes if precedes(write, read))
            if is_complete and not any(precedes(b, a) for a, b in combinations(order, 2)):
                yield apply([0, *(op.value for op, _ in order)])


@pytest.mark.parametrize("current", [True, False])
@pytest.mark.parametrize(("values", "apply"), [(Values, list.pop), (SumValues, sum)])
def test_agrees_with_brute_force(values, apply, current):
    checker = ReadValuesChecker(lambda: values(0), single_key("write"), str, current=current)
    verdicts = set()
    for seed in range(500):
        history = random_history(random.Random(seed))
        reads = [call for call in history.invocations() if call[0].f == "read"]
        valid = all(r[1].value in possible_values(history, r, apply, current) for r in reads)
        verdict = checker.check(history, {}, Budget()).verdict
        assert verdict == ("valid" if valid else "invalid"), seed
        verdicts.add(verdict)
    assert verdicts == {"valid", "invalid"}
