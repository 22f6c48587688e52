"""Small histories of calls with times, and the comparison of a checker with an oracle."""

import math
from collections import Counter
from dataclasses import dataclass
from itertools import combinations, permutations
from random import Random
from typing import Any

import pytest

from splitbrain import Budget, History, Op
from splitbrain.checkers.compose import result_problems
from splitbrain.history.op import NEMESIS
from tests.rotation import deep_seeds

NODES = ("n1", "n2")
with_seeds = pytest.mark.parametrize("seeds", [range(300), *deep_seeds(range(300, 35_000))])


@dataclass(eq=False)
class Call:
    """An operation. Its times are in seconds, and each call has its own process by default."""

    f: str
    begin: float
    end: float
    value: Any = None
    result: Any = None
    status: str = "ok"
    error: str | None = None
    node: str = "n1"
    key: Any = None
    ext: Any = None
    process: int | None = None

    def precedes(self, other):
        return self.status != "info" and self.end < other.begin


def call_at(random, moment, f, value=None, **fields):
    """Return a call that surrounds a moment. It may have failed, or have an unknown outcome."""
    status = random.choices(["ok", "info", "fail"], [8, 1, 1])[0]
    begin, end = moment - random.expovariate(2), moment + random.expovariate(2)
    drawn = {"status": status, "result": value, "node": random.choice(NODES)}
    return Call(f, begin, end, value, **drawn | fields)


def takes_effect(random, call):
    return call.status == "ok" or (call.status == "info" and random.random() < 0.5)


def succeeded(calls, f):
    return [call for call in calls if call.f == f and call.status == "ok"]


def attempted(calls, f):
    return [call for call in calls if call.f == f and call.status != "fail"]


def subsets(calls):
    """Yield the successful calls together with each subset of those with an unknown outcome."""
    unknown = [call for call in calls if call.status == "info"]
    for size in range(len(unknown) + 1):
        for chosen in combinations(unknown, size):
            yield [call for call in calls if call.status == "ok" or call in chosen]


def orders(calls):
    """Yield every sequence in which the calls can have taken effect."""
    for subset in subsets(calls):
        for order in permutations(subset):
            if not any(second.precedes(first) for first, second in combinations(order, 2)):
                yield order


def phase(moment, name, **records):
    return Call("phase", moment, math.inf, {"phase": name, **records}, process=NEMESIS)


def history_of(calls):
    events = []
    for number, call in enumerate(calls):
        if call.process == NEMESIS:
            events.append(
                (
                    call.begin,
                    {"process": NEMESIS, "type": "info", "f": call.f, "value": call.value},
                )
            )
            continue
        process = 100 + number if call.process is None else call.process
        invoke = {"process": process, "f": call.f, "key": call.key, "node": call.node}
        invoke |= {"type": "invoke", "value": call.value}
        end = {"type": call.status, "error": call.error}
        if call.status == "ok":
            end |= {"value": call.result, "ext": call.ext}
        events += [(call.begin, invoke), (call.end, invoke | end)]
    events.sort(key=lambda event: event[0])
    return History(Op(time_ns=round((100 + moment) * 1e9), **op) for moment, op in events)


def compare(seeds, generate, checker, oracle):
    """The oracle returns the verdict, or a set of them if the documentation allows several."""
    decided = Counter()
    for seed in seeds:
        calls = generate(Random(seed))
        history, expected = history_of(calls), oracle(calls)
        result = checker.check(history, {}, Budget())
        allowed = expected if isinstance(expected, set) else {expected}
        assert result.verdict in allowed, (seed, result.summary, *calls)
        assert not result_problems(result, history), seed
        decided[result.verdict] += len(allowed) == 1
    assert decided["valid"] > len(seeds) / 20, decided
    assert decided.total() - decided["valid"] > len(seeds) / 20, decided


def verdict(is_possible, is_complete=True):
    return "invalid" if not is_possible else "valid" if is_complete else "unknown"
