"""How a test's isolation level is chosen, and how it affects the checkers."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.evaluation import evaluate_run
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
