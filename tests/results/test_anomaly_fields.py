"""Verdicts are rendered from the fields of an anomaly, and never interpret its sentences."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.runs.node_crash import NodeCrashChecker
from splitbrain.checkers.verdict import Anomaly, Checker, Result, Step
from splitbrain.checkers.workloads.read_after_write import ReadAfterWriteChecker
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomaly_kinds import kinds_of
from splitbrain.results.findings.damage import symptom_name
from splitbrain.results.legacy.anomalies import upgrade_anomaly
from splitbrain.results.report.advice import advice_on
from splitbrain.results.verdict_text import anomaly_text, verdict_text

MISLEADING = "lock 3: job 7 logged a failure at 1.123456789 s; approx. 5 did. The {0} was lost."


def invalid(anomaly: Anomaly) -> Result:
    return Result(verdict="invalid", summary=anomaly.explanation, anomalies=(anomaly,))


def in_sequence(*calls: tuple[str, Any]) -> History:
    """Return a history in which each call has its own process and node."""
    ops: list[Op] = []
    for process, (f, value) in enumerate(calls):
        begin = Op(process=process, type="invoke", f=f, value=value, node=f"n{process}")
        ops += [begin, replace(begin, type="ok")]
    return History([replace(op, time_ns=10**9 + 10**5 * n) for n, op in enumerate(ops)])


def test_explanation_of_a_plugin_is_printed_unchanged_and_causes_no_hint() -> None:
    result = invalid(Anomaly(kind="lost-job", key=3, explanation=MISLEADING))
    text = verdict_text(result)
    assert result.summary == MISLEADING
    assert text.headline == "lost job on key 3"
    assert text.evidence == (
        ("detail", MISLEADING),
        ("found", "1 anomaly"),
        ("", "lost job: 1"),
    )


def test_steps_of_a_plugin_are_printed_unchanged() -> None:
    steps = (
        Step(1, -1, f"process 0 {MISLEADING}"),
        Step(3, -1, "process 1 read"),
        Step(-1, -1, MISLEADING),
    )
    anomaly = Anomaly(kind="lost-job", explanation="lost", steps=steps)
    text = anomaly_text(anomaly, in_sequence(("write", 1), ("read", 2)))
    assert [line for _, line in text.evidence] == [step.text for step in steps]


def test_long_explanation_is_wrapped() -> None:
    explanation = " ".join([MISLEADING] * 30)
    text = anomaly_text(Anomaly(kind="lost-job", explanation=explanation))
    assert " ".join(line for _, line in text.evidence) == explanation


@pytest.mark.parametrize("value", ["a; b at 1.123456789 s", "{0} at event 3"])
def test_values_are_printed_unchanged(value: str) -> None:
    cases: list[tuple[Checker, History]] = [
        (LinearizableChecker("fifo-queue"), in_sequence(("enqueue", "x"), ("dequeue", value))),
        (LinearizableChecker("cas-register"), in_sequence(("write", "x"), ("read", value))),
        (ListAppendChecker(), in_sequence(("txn", [["r", "x", [value]]]))),
    ]
    for checker, history in cases:
        anomaly = checker.check(history, {}, Budget()).anomalies[0]
        assert value in anomaly.explanation
        assert value in anomaly_text(anomaly, history).evidence[-1][1]


def test_custom_kind_describes_itself() -> None:
    anomaly = Anomaly(
        kind="dup",
        key=7,
        explanation="paid twice",
        key_noun="order",
        kind_title="double charge",
        kind_description="An order was paid twice.",
        detail_lines=("first payment", "second payment"),
        hint_lines=("send an idempotency key",),
    )
    text = verdict_text(invalid(anomaly))
    assert text.headline == "double charge on order 7"
    assert text.evidence == (
        ("detail", "first payment"),
        ("", "second payment"),
        ("found", "1 anomaly"),
        ("", "double charge: 1"),
        ("next", "send an idempotency key"),
    )
    advice = advice_on(anomaly, "orders")
    assert advice is not None
    assert advice.means == anomaly.kind_description


CASES: dict[str, tuple[Checker, History]] = {
    "(via n1) wrote 2": (
        LinearizableChecker("cas-register"),
        in_sequence(("write", 1), ("write", 2), ("read", 1)),
    ),
    "(via n2) read 1": (
        ReadAfterWriteChecker(),
        in_sequence(("write", 1), ("write", 2), ("read", 1)),
    ),
    "write skew (G2-item)": (
        ListAppendChecker("serializable"),
        in_sequence(
            ("txn", [["r", "x", []], ["append", "y", 1]]),
            ("txn", [["r", "y", []], ["append", "x", 1]]),
            ("txn", [["r", "x", [1]], ["r", "y", [1]]]),
        ),
    ),
    "expected-log": (
        NodeCrashChecker(strict=True),
        History(
            [
                Op(
                    process=NEMESIS,
                    type="info",
                    f="node-panic",
                    node="n1",
                    value={"reason": "a: b"},
                )
            ]
        ),
    ),
}


@pytest.mark.parametrize("expected", CASES)
def test_verdict_does_not_depend_on_the_explanation(expected: str) -> None:
    checker, history = CASES[expected]
    (anomaly,) = checker.check(history, {}, Budget()).anomalies
    text = verdict_text(invalid(anomaly), history)
    assert expected in str(text)
    assert verdict_text(invalid(replace(anomaly, explanation=MISLEADING)), history) == text


def test_hunt_groups_crashes_by_their_signature() -> None:
    value = {"reason": "KeyError: 17", "exit": 1}
    history = History(
        [Op(process=NEMESIS, type="info", f="node-crash", node="n1", value=value)]
    )
    (crash,) = NodeCrashChecker().check(history, {}, Budget()).anomalies
    (kind,) = kinds_of(invalid(replace(crash, explanation=MISLEADING)))
    assert symptom_name(kind) == "node-crash: KeyError: #"


def test_fields_of_an_old_anomaly_are_recovered() -> None:
    write = Step(1, 5, "process 0's put was acknowledged")
    cycle = Anomaly(
        kind="G2-item",
        explanation="write skew: T1 and T2",
        steps=(write, Step(-1, -1, "stale by 1.250000000 s")),
    )
    result = replace(invalid(cycle), kernel="isolation", stats={"level": "serializable"})
    assert upgrade_anomaly(cycle, result) == replace(
        cycle,
        cycle_name="write skew",
        forbidden_by="serializable",
        steps=(
            replace(write, process_phrase="process 0's put", stated_outcome="acknowledged"),
            Step(-1, -1, "stale by 1.250 s"),
        ),
    )
    lock = Anomaly(kind="two-holders", key=3, explanation="lock 3: it was held. It was taken")
    assert upgrade_anomaly(lock, invalid(lock)) == replace(
        lock, key_noun="lock", detail_lines=("it was held", "it was taken")
    )
    crash = Anomaly(kind="node-crash", explanation="node n1 logged a failure at 1.000 s: a: b")
    upgraded = upgrade_anomaly(crash, invalid(crash))
    assert upgraded.crash_signature == "a: b"
    assert "expected-log" in upgraded.hint_lines[0]


@pytest.mark.parametrize(
    "fields",
    [
        {"hint_lines": "retry"},
        {"detail_lines": (1,)},
        {"kind_title": None},
        {"steps": (replace(Step(-1, -1, "x"), stated_outcome="ok"),)},
    ],
)
def test_field_of_the_wrong_type_is_reported(fields: dict[str, Any]) -> None:
    (problem,) = result_problems(
        invalid(Anomaly(kind="k", explanation="e", **fields)), History()
    )
    assert all(name in problem for name in fields)


def test_subclasses_keep_their_own_fields() -> None:
    class JobStep(Step, frozen=True):
        job: int

    class JobAnomaly(Anomaly, frozen=True):
        details: dict[str, int]
        title: int

    result = invalid(
        JobAnomaly(
            {"job": 7}, 1, kind="k", explanation="e", steps=(JobStep(-1, -1, "lost", 7),)
        )
    )
    assert result_problems(result, History()) == ()
    stored = msgspec.json.decode(msgspec.json.encode(result), type=Result)
    assert verdict_text(stored) == verdict_text(result)
