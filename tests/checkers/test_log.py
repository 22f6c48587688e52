"""Small histories of message logs, each with its expected anomalies."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.workloads.log import LogChecker
from splitbrain.history.op import Op

from .scripts import timed

SENT = [("send", 7, [0, 7]), ("send", 8, [1, 8]), ("send", 9, [2, 9])]


def poll(begin: int, *messages: list[Any]) -> tuple[str, None, list[Any]]:
    return "poll", None, [begin, list(messages)]


@pytest.mark.parametrize(
    ("exchanges", "expected"),
    [
        ([*SENT, poll(0, [0, 7], [1, 8]), poll(2, [2, 9])], set()),
        ([*SENT, poll(0, [0, 7], [2, 9]), poll(1, [1, 8])], {"lost-element"}),
        ([*SENT, poll(0, [0, 7], [1, 8])], {"unobserved"}),
        ([*SENT, poll(0, [0, 7], [1, 8], [2, 6])], {"offset-conflict", "phantom-element"}),
        ([*SENT, poll(0, [1, 8], [0, 7], [2, 9])], {"out-of-order"}),
        ([*SENT, poll(0, [0, 7], [1, 8], [2, 9], [3, 9])], {"duplicate-element"}),
        ([*SENT, poll(2, [2, 9]), poll(0, [0, 7], [1, 8])], {"wrong-offset"}),
        ([("send", 5, "fail"), poll(0, [0, 5])], {"failed-write-visible"}),
        ([("send", 5, "info"), poll(0, [3, 5])], set()),
    ],
)
def test_log_anomalies_get_the_expected_kind(exchanges: Any, expected: set[str]) -> None:
    ops: list[Op] = []
    for number, (f, value, response) in enumerate(exchanges):
        kind: Any = response if isinstance(response, str) else "ok"
        reply = value if isinstance(response, str) else response
        ops.append(Op(process=number, type="invoke", f=f, value=value))
        ops.append(Op(process=number, type=kind, f=f, value=reply))
    result = LogChecker().check(timed(ops), {}, Budget())
    assert (
        {result.reason} if result.reason else {anomaly.kind for anomaly in result.anomalies}
    ) == expected


@pytest.mark.parametrize(
    ("last_poll", "stores_offsets", "verdict"),
    [(poll(1), True, "valid"), (poll(0, [0, 7]), True, "unknown"), (poll(0), False, "valid")],
)
def test_some_consumer_must_get_a_committed_offset(last_poll, stores_offsets, verdict):
    ops = []
    calls = [(0, SENT[0]), (1, poll(0, [0, 7])), (1, poll(1)), (2, last_poll)]
    for process, (f, value, response) in calls:
        ops.append(Op(process=process, type="invoke", f=f, value=value))
        ops.append(Op(process=process, type="ok", f=f, value=response))
    checker = LogChecker(stores_offsets=stores_offsets)
    assert checker.check(timed(ops), {}, Budget()).verdict == verdict
