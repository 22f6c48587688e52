"""The guarantees of each ``strong-session-`` level for one client, as documented in the manual."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.checkers.isolation.levels import LEVELS
from splitbrain.history.history import History
from splitbrain.history.op import Op

SESSIONS = [level for level in LEVELS if level.startswith("strong-session-")]


def append(key: str, value: int) -> list[Any]:
    return ["append", key, value]


def read(key: str, *values: int) -> list[Any]:
    return ["r", key, list(values)]


BROKEN: dict[str, tuple[str, list[tuple[int, list[Any]]]]] = {
    "a client's appends are reordered": (
        "read-uncommitted",
        [(0, append("x", 1)), (0, append("x", 2)), (1, read("x", 2, 1))],
    ),
    "a client's append precedes an element that it had read": (
        "read-committed",
        [(1, append("x", 1)), (0, read("x", 1)), (0, append("x", 2)), (2, read("x", 2, 1))],
    ),
    "a client misses its own append": (
        "read-atomic",
        [(0, append("x", 1)), (0, read("x")), (1, read("x", 1))],
    ),
    "a client misses an element that it had read": (
        "causal",
        [(1, append("x", 1)), (0, read("x", 1)), (0, read("x"))],
    ),
}


@pytest.mark.parametrize("what", BROKEN)
def test_a_session_anomaly_is_forbidden_from_its_weakest_level_upward(what: str) -> None:
    weakest, transactions = BROKEN[what]
    history = History(
        Op(
            process=process,
            type=kind,
            f="txn",
            value=[[f, key, event_value if f == "r" else value]],
        )
        for process, (f, key, value) in transactions
        for kind, event_value in (("invoke", None), ("ok", value))
    )
    weakest_index = SESSIONS.index(f"strong-session-{weakest}")
    for number, level in enumerate(SESSIONS):
        verdict = ListAppendChecker(level).check(history, {}, Budget(5)).verdict
        assert (verdict == "invalid") == (number >= weakest_index), level
