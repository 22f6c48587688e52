"""The classification of errors as expected, unexpected, or bugs in the test."""

from __future__ import annotations

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.unhandled import UnhandledChecker, error_class, is_mistake
from splitbrain.checkers.verdict import Result
from splitbrain.errors import Definite, Undetermined
from splitbrain.harness.workers import one_line
from splitbrain.history.history import History
from splitbrain.history.op import Op


def check(*errors: str, **options: str) -> Result:
    ops = []
    for number, error in enumerate(errors):
        ops.append(Op(process=number, type="invoke", f="read"))
        ops.append(Op(process=number, type="info", f="read", error=error))
    return UnhandledChecker().check(History(ops), options, Budget(5))


@pytest.mark.parametrize(
    "error",
    [
        str(Definite("cas-mismatch", "saw 3")),
        one_line(Undetermined("timeout", "no answer")),
        "no-client: Definite: refused",
        "no-client",
        "timeout: no answer within the harness's own limit",
        "interrupted: the test was ended",
        "2pc-conflict",
    ],
)
def test_error_codes_are_expected(error: str) -> None:
    assert error_class(error) is None
    assert check(error).stats == {"unhandled": [], "harness_problems": 0}


@pytest.mark.parametrize(
    ("error", "name", "mistake"),
    [
        (one_line(KeyError("value")), "KeyError", True),
        (one_line(TypeError()), "TypeError", True),
        (f"no-client: {one_line(AttributeError('x'))}", "AttributeError", True),
        (one_line(ConnectionResetError("by peer")), "ConnectionResetError", False),
        (one_line(TimeoutError()), "TimeoutError", False),
        ("psycopg.OperationalError: gone", "psycopg.OperationalError", False),
        ("[:oops :x]", "other", False),
    ],
)
def test_exceptions_are_unexpected(error: str, name: str, mistake: bool) -> None:
    assert error_class(error) == name
    assert is_mistake(name) == mistake


def test_groups_are_sorted_by_frequency_and_keep_the_first_example() -> None:
    result = check("EOFError: a", "KeyError: 'x'", "timeout", "KeyError: 'y'")
    assert result.verdict == "valid"
    assert result.stats == {
        "unhandled": [
            {"class": "KeyError", "count": 2, "example": "KeyError: 'x'", "op": 3, "harness": True},
            {"class": "EOFError", "count": 1, "example": "EOFError: a", "op": 1, "harness": False},
        ],
        "harness_problems": 2,
    }  # fmt: skip
    assert "2 caused by bugs in the test itself" in result.summary


def test_option_makes_unexpected_errors_an_anomaly() -> None:
    result = check("KeyError: 'x'", unhandled="fail")
    assert result.verdict == "invalid"
    assert [(a.kind, a.ops) for a in result.anomalies] == [("unhandled-error", (1,))]
    assert check("timeout", unhandled="fail").verdict == "valid"


def test_nemesis_errors_are_ignored() -> None:
    ops = [Op(process=-1, type="info", f="start-kill", error="KeyError: 'n1'")]
    assert UnhandledChecker().check(History(ops), {}, Budget(5)).stats["unhandled"] == []
