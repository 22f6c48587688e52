"""How a test's isolation level is chosen, and how it affects the checkers."""

from __future__ import annotations

from typing import Any

import pytest

import splitbrain
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.levels import LEVELS
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.checking.check import check
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.runner.resolve import resolve

CATALOG = catalogs.builtin()


def resolve_spec(workload: str, **options: Any) -> TestSpec:
    spec = TestSpec(workload=workload, substrate="sim", options=options)
    return resolve(spec, CATALOG).spec


@pytest.mark.parametrize(
    ("options", "lawful"),
    [
        ({}, True),
        ({"isolation": "serializable"}, False),
        ({"txn-mode": "pessimistic"}, False),
        ({"txn-mode": "both"}, True),
        ({"level": "Strict Serializable"}, False),
        ({"isolation": "serializable", "level": "snapshot-isolation"}, True),
    ],
)
def test_write_skew_is_allowed_below_serializable(
    options: dict[str, Any], lawful: bool
) -> None:
    parts = catalogs.parts_of(resolve_spec("write-skew", **options), CATALOG)
    assert parts.workload.checkers["write-skew"].lawful is lawful  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("workload", "options", "message"),
    [
        ("lock", {"isolation": "read-committed"}, "allows lost updates"),
        ("append", {"isolation": "repeatable-read"}, "minitikv supports snapshot, "),
        ("append", {"level": "serialisable"}, "serializable"),
        ("register", {"level": "serializable"}, "register workload has none"),
    ],
)
def test_unsupported_levels_are_rejected(
    workload: str, options: dict[str, Any], message: str
) -> None:
    with pytest.raises(RequestError, match=message):
        resolve_spec(workload, **options)


def test_a_disagreement_between_clients_and_timestamps_is_reported() -> None:
    """The second transaction's steps show that it read the append, but its result omits it."""
    key = "append-00000000"

    def operation(
        process: int, micro: Any, result: Any, start_ts: int, steps: Any
    ) -> tuple[Op, Op]:
        commit_ts = start_ts + 1 if steps[-1][0] == "put" else 0
        ext = {"start_ts": start_ts, "commit_ts": commit_ts, "steps": steps}
        return (
            Op(process=process, type="invoke", f="txn", value=[micro]),
            Op(process=process, type="ok", f="txn", value=[result], ext=ext),
        )

    append, read = ["append", 0, 7], ["r", 0, None]
    ops = [
        *operation(0, append, append, 1, [["get", key, None, 0, 0], ["put", key, [7]]]),
        *operation(1, read, ["r", 0, []], 5, [["get", key, [7], 0, 2]]),
    ]
    history = History(ops)
    result = evaluate_run(catalogs.parts_of(resolve_spec("append"), CATALOG), history)
    assert result.verdict == "invalid"
    assert result.checkers["timestamps"].verdict == "valid"
    assert "timestamps show no anomaly" in result.summary
    parts = catalogs.parts_of(resolve_spec("append", level="strong-serializable"), CATALOG)
    assert "timestamps show no anomaly" not in evaluate_run(parts, history).summary


def concurrently(*calls):
    """Return a history in which all (f, argument, result) calls overlap."""
    return [
        Op(process=process, type=kind, f=f, value=values[kind == "ok"])
        for kind in ("invoke", "ok")
        for process, (f, *values) in enumerate(calls)
    ]


def list_history(*transactions):
    """Parse transactions such as ``x+1 y=12``, which appends to x and reads [1, 2] from y."""

    def micro(text, ok):
        if text[1] == "+":
            return ["append", text[0], int(text[2:])]
        return ["r", text[0], list(map(int, text[2:])) if ok else None]

    return concurrently(
        *(
            ("txn", *([micro(m, ok) for m in txn.split()] for ok in (0, 1)))
            for txn in transactions
        )
    )


LOST_UPDATE = ("x= x+1", "x= x+2")
READ_SKEW = ("x+1 y+1", "x= y=1", "x=1 y=1")
SYMPTOMS = [
    ("bank", [("read", None, {"0": 20, "1": 25})], [LOST_UPDATE, READ_SKEW]),
    ("bank", [("read", None, {"0": -5, "1": 45})], [LOST_UPDATE]),
    ("monotonic", [("inc", None, 1), ("inc", None, 1)], [LOST_UPDATE]),
    ("snapshot-reads", [("read", None, [[None, 1], [1, 1]])], [READ_SKEW]),
    (
        "snapshot-reads",
        [("read", None, [[1, None], [1, 1]])],
        [("x+1 y+1", "x=1 y=", "x=1 y=1")],
    ),
    ("write-skew", [("read", None, [False, False])], [("y= x+1", "x= y+1", "x=1 y=1")]),
    (
        "long-fork",
        [("read", None, [[0, 1], [1, None]]), ("read", None, [[0, None], [1, 1]])],
        [("x+1", "y+1", "x=1 y=", "y=1 x=")],
    ),
]


@pytest.mark.parametrize(("workload", "calls", "causes"), SYMPTOMS)
@pytest.mark.essential
def test_every_level_allows_a_symptom_only_if_the_list_checker_allows_a_cause(
    workload, calls, causes
):
    history = concurrently(*calls)
    options, flags = ({"accounts": 2}, {"total": 40}) if workload == "bank" else ({}, {})
    for level in LEVELS:
        verdicts = {
            check(list_history(*c), txn="list-append", level=level).verdict for c in causes
        }
        expected = "invalid" if verdicts == {"invalid"} else "valid"
        assert check(history, model=workload, level=level, **flags).verdict == expected, level
        try:
            made = CATALOG.workloads[workload](
                TestSpec(workload=workload, level=level, options=options)
            )
        except RequestError:
            assert workload == "long-fork"  # it does not run where updates may be lost
            continue
        checker = next(iter(made.checkers.values()))
        assert checker.check(History(history), {}, Budget()).verdict == expected, level


def test_a_level_that_a_workload_cannot_decide_is_unknown():
    skewed = concurrently(("read", None, [20, 25, 20]))
    assert check(skewed, model="bank", total=60, level="update-atomic").reason == "undecided"
    for level, reason in [("serializable", "undecided"), ("snapshot-isolation", None)]:
        result = splitbrain.run(
            "txn-kv", on="sim", time_limit=1, seed=1, level=level, results_dir=None
        )
        assert result.reason == reason
