"""The set checker in examples, and compared with a direct implementation of Jepsen's set-full."""

from __future__ import annotations

import time
from collections import Counter
from itertools import count
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.checkers.workloads.set_full import SetFullChecker
from splitbrain.env.random import Random, Stream
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .scripts import atomic, scripted, timed


def random_history(stream: Stream, calls: int) -> History:
    """Simulate adds and reads of a set.  Some fail, and some have an unknown outcome."""
    elements: list[int] = []
    numbers = count(1)

    def next_invocation() -> Op:
        if stream.random() < 0.5:
            return Op(process=0, type="invoke", f="add", value=next(numbers))
        return Op(process=0, type="invoke", f="read")

    def execute(op: Op) -> Op:
        fate = stream.random()
        if fate < 0.1:
            return msgspec.structs.replace(op, type="fail", error="no-leader")
        if op.f == "read":
            return msgspec.structs.replace(op, type="ok", value=list(elements))
        if fate > 0.15:
            elements.append(op.value)
        return msgspec.structs.replace(op, type="ok" if fate > 0.2 else "info")

    return atomic(stream, next_invocation, execute, calls)


def reads_of(history: History) -> list[tuple[Op, Op]]:
    calls = history.invocations()
    return [(i, c) for i, c in calls if i.f == "read" and c is not None and c.type == "ok"]


def with_values(history: History, values: dict[int, list[Any]]) -> History:
    """Replace the values of some reads, which are identified by the index of their completion."""
    return History(
        msgspec.structs.replace(op, value=values.get(op.index, op.value)) for op in history
    )


def with_errors(stream: Stream, history: History) -> History:
    """Make some reads miss elements or gain extra ones, and possibly lose one element for good."""
    adds = [op.value for op in history if op.f == "add" and op.type == "invoke"]
    lost_element = stream.choice(adds) if stream.random() < 0.3 and adds else None
    lost_from = stream.randrange(len(history))
    values: dict[int, list[Any]] = {}
    for _, op in reads_of(history):
        value = [
            element for element in op.value if element != lost_element or op.index < lost_from
        ]
        if stream.random() < 0.2 and value:
            value.remove(stream.choice(value))
        if stream.random() < 0.05:
            value.append(stream.choice([*adds, 999]))
        values[op.index] = value
    return with_values(history, values)


def by_definition(history: History) -> dict[Any, tuple[str, int]]:
    """Compute the outcome and latency of each element directly from the definition."""
    outcomes: dict[Any, tuple[str, int]] = {}
    adds = [(i, c) for i, c in history.invocations() if i.f == "add"]
    all_reads = reads_of(history)
    for name in dict.fromkeys(invoke.value for invoke, _ in adds):
        attempts = [(i, c) for i, c in adds if i.value == name]
        reads = [
            (i, c, name in c.value) for i, c in all_reads if c.index > attempts[0][0].index
        ]
        known = [c for _, c in attempts if c is not None and c.type == "ok"]
        known += [c for _, c, there in reads if there]
        present = max((i.index for i, _, there in reads if there), default=-1)
        absent = max((i.index for i, _, there in reads if not there), default=-1)
        first = min(known, key=lambda op: op.index, default=None)
        outcomes[name] = ("never-read", 0)
        if first is None:
            continue

        def since(index: int, first: Op = first) -> int:
            """Return the time from when the element became known until a read began."""
            return 0 if index < 0 else max(0, history.at(index).time_ns + 1 - first.time_ns)

        if absent < present:
            outcomes[name] = "stale" if absent > first.index else "stable", since(absent)
        elif absent > first.index:
            outcomes[name] = "lost", since(present)
    return outcomes


def unexpected_elements(history: History) -> tuple[dict[Any, int], set[Any]]:
    """Return the duplicated elements with their highest counts, and the phantom elements."""
    duplicated: dict[Any, int] = {}
    phantoms: set[Any] = set()
    adds = [(i, c) for i, c in history.invocations() if i.f == "add"]
    for _, read in reads_of(history):
        for name, times in Counter(read.value).items():
            attempts = [c for i, c in adds if i.value == name and i.index < read.index]
            possible = [c for c in attempts if c is None or c.type != "fail"]
            if not possible:
                phantoms.add(name)
            if attempts and times > max(1, len(possible)):
                duplicated[name] = max(times, duplicated.get(name, 0))
    return duplicated, phantoms


def check(history: History, **options: Any) -> Result:
    return SetFullChecker().check(history, options, Budget(20))


def test_outcomes_match_the_definition() -> None:
    for seed in range(100):
        stream = Random(seed).stream("set")
        history = random_history(stream, stream.choice((10, 30, 60)))
        strict = check(history, linearizable=True)
        assert strict.verdict == (VALID if strict.stats["stable_count"] else UNKNOWN), seed
        for tested in (history, with_errors(stream, history)):
            check_against_definition(tested)


def check_against_definition(history: History) -> None:
    """Check that the checker and the definition agree on every element."""
    result = check(history)
    stats, outcomes = result.stats, by_definition(history)
    named = {
        kind: {name for name, (what, _) in outcomes.items() if what == kind}
        for kind in ("stable", "stale", "lost", "never-read")
    }
    duplicated, phantoms = unexpected_elements(history)
    assert set(stats["lost"]) == named["lost"]
    assert set(stats["stale"]) == named["stale"]
    assert set(stats["never_read"]) == named["never-read"]
    assert stats["stable_count"] == len(named["stable"]) + len(named["stale"])
    assert dict(stats["duplicated"]) == duplicated
    assert set(stats["phantoms"]) == phantoms
    for which, kinds in (("stable", ("stable", "stale")), ("lost", ("lost",))):
        longest = max((ns for kind, ns in outcomes.values() if kind in kinds), default=None)
        latencies = stats[f"{which}_latencies_s"] or {}
        assert latencies.get("1") == (None if longest is None else round(longest / 1e9, 6))
    bad = bool(named["lost"] or duplicated or phantoms)
    assert (result.verdict == INVALID) == bad
    strict = check(history, linearizable=True)
    assert (
        (strict.verdict == INVALID) == bool(strict.anomalies) == (bad or bool(named["stale"]))
    )


def test_element_missing_from_all_later_reads_is_lost() -> None:
    """The element is acknowledged, and no later read returns it."""
    for seed in range(30):
        stream = Random(seed).stream("lost")
        history = random_history(stream, 80)
        reads = reads_of(history)
        known = [op for op in history if op.f == "add" and op.type == "ok"]
        victim = stream.choice([o for o in known if any(i.index > o.index for i, _ in reads)])
        values = {end.index: [v for v in end.value if v != victim.value] for _, end in reads}
        result = check(with_values(history, values))
        assert [a.kind for a in result.anomalies] == ["lost-element"]
        assert victim.index in result.anomalies[0].ops
        assert result.stats["lost"] == [victim.value]


# --- examples
# --------------------------------------------------------------------------------------


def test_lost_element_names_its_operations() -> None:
    script = "0 add 17, 1 read [17], 3 add 18, 2 read [18], 1 read [18]"
    result = check(scripted(script))
    (anomaly,) = result.anomalies
    assert (result.verdict, anomaly.kind) == (INVALID, "lost-element")
    assert anomaly.explanation == (
        "at 1.000 s, process 0 added 17, and the add was acknowledged. At 3.000 s, process "
        "1 was the last to read 17. At 6.000 s, process 2 started a read that did not "
        "return 17, and neither did the read after it"
    )
    assert anomaly.ops == (0, 1, 2, 3, 6, 7, 8, 9)
    assert anomaly.picture == {"op": 7}
    by_key = check(scripted(script, key="b"))
    assert by_key.anomalies[0].key == "b"
    assert by_key.anomalies[0].explanation.startswith('key "b": at 1.000 s, process 0 added 17')


def test_stale_element_is_an_anomaly_only_in_a_linearizable_set() -> None:
    history = scripted("add 17, read nil, read [17]")
    result = check(history)
    assert (result.verdict, result.stats["stale"]) == (VALID, [17])
    assert result.stats["worst_stale"] == [{"element": 17, "key": None, "latency_s": 1.0}]
    strict = check(history, linearizable=True)
    assert [(a.kind, a.ops) for a in strict.anomalies] == [
        ("stale-element", (0, 1, 2, 3, 4, 5))
    ]


@pytest.mark.parametrize(
    ("script", "expected_text"),
    [
        (
            "add? 17, 1 read [17], read []",
            "never acknowledged, and its outcome is unknown. At 3.000 s, process 1 read a set",
        ),
        ("add 1, read [1 1]", "contained 2 copies of 1, but it was added only once"),
        ("add! 1, add 1, read [1 1]", "contained 2 copies of 1"),
        ("add 1, read [1 2]", "contained 2, which no client tried to add"),
        (
            "add! 1, read [1]",
            "at 1.000 s, process 0 tried to add 1, but the add failed (no-leader: n1)",
        ),
        ("read [1], add 1, read [1]", "At 2.000 s, process 1 started the first add of 1"),
    ],
)
def test_explanation_describes_the_anomaly(script: str, expected_text: str) -> None:
    result = check(scripted(script, error="no-leader: n1"))
    assert result.verdict == INVALID
    assert expected_text in result.anomalies[0].explanation


def test_elements_may_have_any_type() -> None:
    values = [[1, 2], {"a": [True]}, "x", 1, True, None, 2.5]
    given = [("add", value, value) for value in values]
    given += [("read", None, values), ("read", None, values[:-1])]
    ops = [
        Op(process=0, type=kind, f=f, value=value)  # type: ignore[arg-type]
        for f, request, response in given
        for kind, value in (("invoke", request), ("ok", response))
    ]
    result = check(timed(ops))
    assert result.stats["attempt_count"] == 7
    assert result.stats["lost"] == [2.5]


def test_vacuous_history_is_unknown_and_malformed_history_is_rejected() -> None:
    for script in ("", "add 1", "read []"):
        result = check(scripted(script))
        assert (result.verdict, result.reason) == (UNKNOWN, "vacuous")
    late = SetFullChecker().check(scripted("add 1, read [1]"), {}, Budget(0.0))
    assert (late.verdict, late.reason, late.undecided) == (UNKNOWN, "budget", ("the set",))
    for script, problem in (
        ("write 1", "event 0: a set does not support the function 'write'"),
        ("read 5", "event 1: a read of a set must return a list, not 5"),
    ):
        with pytest.raises(RequestError, match=problem):
            check(scripted(script))


def test_large_set_is_checked_quickly() -> None:
    """The reads return half a million elements, which rules out a naive search."""
    ops = []
    for value in range(1000):
        for f, response in (("add", value), ("read", list(range(value + 1)))):
            ops.append(Op(process=0, type="invoke", f=f, value=value if f == "add" else None))
            ops.append(Op(process=0, type="ok", f=f, value=response))
    budget = Budget(5, clock=time.process_time)
    result = SetFullChecker(linearizable=True).check(timed(ops), {}, budget)
    assert (result.verdict, budget.exceeded()) == (VALID, False)
