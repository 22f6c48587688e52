"""The unique-ids checker in examples, and compared with a check of every pair."""

from __future__ import annotations

from itertools import combinations
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import INVALID, VALID, Result
from splitbrain.checkers.workloads.unique_ids import UniqueIdsChecker
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op


def check(history: History) -> Result:
    return UniqueIdsChecker().check(history, {}, Budget(5))


def generated(*ids: Any, kind: str = "ok") -> list[Op]:
    ops = []
    for number, value in enumerate(ids):
        fields: dict[str, Any] = {"process": number, "f": "generate"}
        ops.append(Op(type="invoke", time_ns=2 * number * 10**9, **fields))
        ops.append(Op(type=kind, value=value, time_ns=(2 * number + 1) * 10**9, **fields))  # type: ignore[arg-type]
    return ops


def test_verdict_matches_a_comparison_of_all_pairs() -> None:
    for seed in range(100):
        stream = Random(seed).stream("ids")
        ids = [stream.randrange(stream.choice((20, 1000))) for _ in range(stream.randrange(40))]
        ops = generated(*ids)
        kinds = [stream.choice(("ok", "ok", "ok", "fail", "info")) for _ in ids]
        history = History(
            op if op.type == "invoke" else msgspec.structs.replace(op, type=kinds[op.process])
            for op in ops
        )
        acknowledged = [i for i, kind in zip(ids, kinds, strict=True) if kind == "ok"]
        duplicates = {a for a, b in combinations(acknowledged, 2) if a == b}
        result = check(history)
        assert result.verdict == (
            INVALID if duplicates else VALID if acknowledged else "unknown"
        )
        assert {value for value, _ in result.stats["duplicated"]} == duplicates
        assert dict(map(tuple, result.stats["duplicated"])) == {
            i: acknowledged.count(i) for i in duplicates
        }
        assert result.stats["acknowledged_count"] == len(acknowledged)
        assert result.stats["attempted_count"] == len(ids)
        assert len(result.anomalies) == len(duplicates)


def test_duplicate_names_its_operations() -> None:
    result = check(History(generated(4, 7, 7)))
    (anomaly,) = result.anomalies
    assert anomaly.kind == "duplicate-id"
    assert anomaly.ops == (2, 3, 4, 5)
    assert anomaly.explanation == (
        "at 3.000 s, process 1 received the ID 7. At 5.000 s, process 2 received the same ID"
    )
    assert result.stats["range"] == [4, 7]


def test_unacknowledged_ids_do_not_count() -> None:
    result = check(History([*generated(7), Op(process=5, type="invoke", f="generate"),
                            Op(process=5, type="info", f="generate", value=7)]))  # fmt: skip
    assert result.verdict == VALID


def test_ids_may_have_any_type() -> None:
    assert check(History(generated("a", ["n1", 1], ["n1", 1]))).stats["duplicated"] == [
        [["n1", 1], 2]
    ]
    assert check(History(generated("b", "a"))).stats["range"] == ["a", "b"]
    assert check(History(generated(True, 1))).verdict == VALID
    assert check(History()).reason == "vacuous"


def test_other_functions_are_rejected() -> None:
    with pytest.raises(
        RequestError, match="event 0: unique-ids does not support the function 'read'"
    ):
        check(History([Op(process=0, type="invoke", f="read")]))
