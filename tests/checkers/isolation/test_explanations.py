"""The explanations and evidence of anomalies match the history."""

from __future__ import annotations

import re
from collections import Counter
from random import Random
from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.appends import Appends, Transaction
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.checkers.isolation.cycles import Cycle, CycleEdge
from splitbrain.checkers.isolation.explain import Explainer
from splitbrain.checkers.isolation.graph import RW, WR
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .schedules import history, random_txns
from .test_schedulers import SCHEDULERS, Database, parse_transactions


def check_level(events: History) -> Result:
    return ListAppendChecker().check(events, {}, Budget())


def check_steps(events: History, anomaly: Anomaly) -> list[str]:
    """Verify each dependency against the history, and return the kinds of the dependencies."""
    assert anomaly.picture is not None
    graph = anomaly.picture["graph"]
    txn_events = [
        (events.at(box["op"]), events.completion(box["op"])) for box in graph["transactions"]
    ]
    steps = graph.get("steps", [])
    for step in steps:
        (first_op, first_end), (second_op, _) = (
            txn_events[step["source"]],
            txn_events[step["target"]],
        )
        assert step["why"] in anomaly.explanation or anomaly.key is not None
        if step["kind"] in ("process", "realtime"):
            assert first_end is not None
            assert first_end < second_op.index
            assert step["kind"] == "realtime" or first_op.process == second_op.process
            continue
        first = micro(events, first_op, step["from_micro"])
        second = micro(events, second_op, step["to_micro"])
        assert first[1] == second[1]
        check_dependency(events, step["kind"], first, second)
    return [step["kind"] for step in steps]


def check_evidence(events: History, anomaly: Anomaly) -> None:
    """Verify that the evidence introduces each transaction at one of its own events."""
    lines = [step for step in anomaly.steps if step.op >= 0]
    conclusions = " ".join(step.text for step in anomaly.steps if step.op < 0)
    assert conclusions
    for line in lines:
        assert line.op in anomaly.ops
        assert line.text.startswith(f"process {events.at(line.op).process} ")
    introduced = re.findall(r"T\d+", " ".join(line.text for line in lines))
    assert set(re.findall(r"T\d+", conclusions)) <= set(introduced)


def check_dependency(events: History, kind: str, first: Any, second: Any) -> None:
    if kind == "wr":
        assert (first[0], second[0]) == ("append", "r")
        assert first[2] in second[2]
    elif kind == "rw":
        assert (first[0], second[0]) == ("r", "append")
        assert second[2] not in (first[2] or ())
    else:
        assert (first[0], second[0]) == ("append", "append")
        reads = [
            # A transaction sees its own appends before they are committed.
            (value or [], second in op.value)
            for op in events
            if op.type == "ok"
            for f, key, value in op.value
            if f == "r" and key == first[1]
        ]
        assert any(first[2] in value for value, _ in reads)
        for value, is_own in reads:
            if second[2] in value and not is_own:
                assert first[2] in value[: value.index(second[2])]


def micro(events: History, begin: Op, index: int) -> Any:
    end = events.completion(begin.index)
    event = begin if end is None or events.at(end).type != "ok" else events.at(end)
    return event.value[index]


def test_each_step_of_a_cycle_matches_the_history() -> None:
    histories = [
        History(Database(kind, seed, 400).events) for kind in SCHEDULERS for seed in range(2)
    ]
    histories += [history(random_txns(Random(seed))) for seed in range(250)]
    kinds: Counter[str] = Counter()
    for events in histories:
        for anomaly in check_level(events).anomalies:
            steps = check_steps(events, anomaly)
            kinds.update(steps)
            check_evidence(events, anomaly)
            if anomaly.key is None:  # a cycle, so each step begins where the previous one ended
                assert anomaly.picture is not None
                ends = [
                    (step["source"], step["target"])
                    for step in anomaly.picture["graph"]["steps"]
                ]
                assert ends == [(index, (index + 1) % len(ends)) for index in range(len(ends))]
                assert anomaly.explanation.count(" must precede T") >= len(ends)
    assert min(kinds[kind] for kind in ("ww", "wr", "rw", "process", "realtime")) >= 10, kinds


@pytest.mark.parametrize(
    ("notation", "expected"),
    [
        (
            "rx ay1, ry ax2 | rx2 ry1",
            [
                "process 1001 committed T1, which read key 210 as [] and appended 1 to key 211",
                "process 1002 committed T2, which read key 211 as [] and appended 2 to key 210",
                "T1 must precede T2: T1 read key 210 as [], without T2's append of 2",
                "T2 must precede T1: T2 read key 211 as [], without T1's append of 1",
                "no order of the transactions satisfies both requirements (write skew)",
            ],
        ),
        (
            "1:ax1 | 2:rx | 3:rx1",
            [
                "process 1001 committed T1, which appended 1 to key 210",
                "process 1002 began T2",
                "process 1002 committed T2, which read key 210 as []",
                "T1 must precede T2: T1 was acknowledged before T2 began",
                "T2 must precede T1: T2 read key 210 as [], without T1's append of 1",
                "no order of the transactions satisfies both requirements (stale read)",
            ],
        ),
        (
            "!ax1 | 2:rx1",
            [
                "process 1001 aborted T2, which appended 1 to key 210",
                "process 1002 committed T1, which read key 210 as [1]",
                "T1 read 1 from key 210, but that element was appended by T2, which failed",
            ],
        ),
    ],
    ids=["write skew", "stale read", "aborted read"],
)
def test_the_evidence_lists_the_transactions_and_then_the_contradiction(
    notation: str, expected: list[str]
) -> None:
    (anomaly,) = check_level(History(parse_transactions(notation))).anomalies
    assert [step.text for step in anomaly.steps] == expected


def test_the_shortest_of_many_anomalies_are_reported() -> None:
    long = "rx ax1 ax3 ax4, rx ax2 | rx1342"
    events = []
    for number in range(600):
        for op in parse_transactions(long if number < 300 else "rx ax1, rx ax2 | rx12"):
            value = [[f, number, element] for f, _, element in op.value]
            events.append(Op(process=op.process, type=op.type, f="txn", value=value))
    result = check_level(History(events))
    assert result.stats["kinds"]["lost-update"] == 600
    shown = [anomaly for anomaly in result.anomalies if anomaly.kind == "lost-update"]
    assert len(shown) == 5
    assert all(anomaly.key >= 300 for anomaly in shown)


def test_incompatible_reads_are_explained_with_both_readers() -> None:
    events = History(parse_transactions("ax1, ax2 | rx12, rx21"))
    anomaly = next(
        each for each in check_level(events).anomalies if each.kind == "incompatible-order"
    )
    assert "T1 read 2 at position 1 of key 210, but T2 read 1 there" in anomaly.explanation
    assert anomaly.picture is not None
    (lane,) = anomaly.picture["graph"]["versions"]
    assert [each["after"] for each in lane["forks"]] == [0]


def test_read_skew_on_registers_is_explained() -> None:
    """T2 saw one write of T1, but missed the other."""
    values = [[["w", "x", 1], ["w", "y", 1]], [["r", "x", 1], ["r", "y", None]]]
    events = History(
        Op(process=process, type=kind, f="txn", value=value)
        for kind in ("invoke", "ok")
        for process, value in enumerate(values)
    )
    data = Appends(
        transactions=[
            Transaction(index, index + 2, index, value) for index, value in enumerate(values)
        ],
        writers={"x": {1: 0}, "y": {1: 0}},
        orders={"x": [1], "y": [1]},
    )
    cycle = Cycle((CycleEdge(0, 1, WR, 0), CycleEdge(1, 0, RW, 1)))
    anomaly = Explainer(data, ("x", "y"), events, registers=True).cycle("G-single", cycle)
    assert anomaly.picture is not None
    assert anomaly.picture["graph"]["versions"] == (
        {"key": "x", "line": ({}, {"text": "1", "by": 0, "read_by": (1,)})},
        {"key": "y", "line": ({"read_by": (1,)}, {"text": "1", "by": 0})},
    )
    assert anomaly.explanation.splitlines()[:2] == [
        "read skew: T1 must precede T2, because T2 read T1's write of 1 to key x;",
        "but T2 must precede T1, because T2 read key y as nil, before T1 overwrote it with 1.",
    ]
