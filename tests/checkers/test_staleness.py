"""Staleness in examples, and compared with a direct implementation of its definition."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import decide
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.prepare import calls_of
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.checkers.workloads.staleness import StalenessChecker
from splitbrain.env.random import Random, Stream
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .scripts import scripted

REGISTER = make_model("register")
SHAPE = HistoryProfile(calls=60, processes=5, crash=0.1, refuse=0.1)


def check(history: History, **options: Any) -> Result:
    return StalenessChecker().check(history, options, Budget(10))


def with_stale_reads(stream: Stream, history: History) -> History:
    """Make some reads return the value of an earlier read."""
    values: list[Any] = [None]
    ops = []
    for op in history:
        if op.f == "read" and op.type == "ok":
            values.append(op.value)
            if stream.random() < 0.3:
                op = msgspec.structs.replace(
                    op, value=values[-min(len(values), stream.choice((2, 4)))]
                )
        ops.append(op)
    return History(ops)


def by_definition(history: History) -> dict[int, int]:
    """Compute the age in nanoseconds of each stale read, by the index of its completion."""
    calls = [(i, c) for i, c in history.invocations() if c is None or c.type != "fail"]
    reads = [(i, c) for i, c in calls if i.f == "read" and c is not None and c.type == "ok"]
    writes = [(i, c) for i, c in calls if i.f == "write"]

    def effective(invoke: Op, end: Op | None) -> int | None:
        events = [
            c.index for _, c in reads if c.value == invoke.value and c.index > invoke.index
        ]
        if end is not None and end.type == "ok":
            events.append(end.index)
        return min(events, default=None)

    ages: dict[int, int] = {}
    for begun, end in reads:
        value_effective: int | None = -1
        for invoke, ended in writes:
            if invoke.value == end.value:
                value_effective = effective(invoke, ended)
        overwrite_events = [
            event
            for invoke, ended in writes
            if value_effective is not None and invoke.index > value_effective
            if (event := effective(invoke, ended)) is not None
        ]
        overwrite = min(overwrite_events, default=None)
        if overwrite is not None and overwrite < begun.index:
            ages[end.index] = max(0, begun.time_ns - history.at(overwrite).time_ns)
    return ages


def test_ages_match_the_definition() -> None:
    for seed in range(200):
        stream = Random(seed).stream("lagging")
        fresh = synthetic(stream, SHAPE)
        result = check(fresh, **{"staleness-bound": 0})
        assert (result.verdict, result.stats["stale"]) == (VALID, 0)
        assert result.stats["reads"] > 5
        history = with_stale_reads(stream, fresh)
        ages = {}
        for anomaly in check(history, **{"staleness-bound": 0}).anomalies:
            *_, since, begun, end = anomaly.ops
            ages[end] = history.at(begun).time_ns - history.at(since).time_ns
        assert ages == by_definition(history)
        worst = max(ages.values(), default=0)
        assert check(history).stats["worst_s"] == round(worst / 1e9, 6)
        assert check(history, **{"staleness-bound": worst / 1e9}).verdict == VALID
        if worst:
            assert check(history, **{"staleness-bound": (worst - 1) / 1e9}).verdict == INVALID
        if ages:
            calls = calls_of(history, REGISTER)
            assert decide(calls, REGISTER, "auto", Budget(10)).verdict == INVALID


def key_history(script: str) -> History:
    return scripted(script, key=3)


STALE = key_history("0 write 1, 0 write 2, 1 read 2, 2 read 1")


def test_stale_read_within_the_bound_is_only_measured() -> None:
    result = check(STALE, **{"staleness-bound": 3})
    assert result.verdict == VALID
    assert result.stats["ages_s"] == {"0.5": 3.0, "0.95": 3.0, "0.99": 3.0, "1": 3.0}
    assert result.stats["stale_share"] == 0.5
    assert result.stats["nodes"] == {
        "n1": {"reads": 1, "stale": 0, "worst_s": 0.0},
        "n2": {"reads": 1, "stale": 1, "worst_s": 3.0},
    }
    assert result.summary == "1 of 2 reads were stale, by at most 3.000 s"


def test_stale_read_beyond_the_bound_is_an_anomaly() -> None:
    result = check(STALE, **{"staleness-bound": 2.5})
    (anomaly,) = result.anomalies
    assert (result.verdict, anomaly.kind, anomaly.key) == (INVALID, "stale-beyond-bound", 3)
    assert anomaly.ops == (2, 3, 6, 7)
    assert anomaly.explanation == (
        "key 3: at 3.000 s, process 0's write of 2 had taken effect by this time. At 6.000 s, "
        "process 2 "
        "started a read that returned the older value 1. The value was stale by 3.000 s, "
        "but the maximum allowed staleness is 2.500 s"
    )


@pytest.mark.parametrize(
    ("script", "stale", "worst_s"),
    [
        ("write 1, read nil", 1, 1.0),
        ("write 1, write? 2, read 1", 0, 0.0),
        ("write 1, write? 2, read 2, read 1", 1, 1.0),
        ("write 1, write 2, write 1, read 1, read 2", 0, 0.0),
    ],
)
def test_which_values_count_as_overwritten(script: str, stale: int, worst_s: float) -> None:
    """Acknowledged or observed writes overwrite any value, but repeated values are not checked."""
    stats = check(key_history(script)).stats
    assert (stats["stale"], stats["worst_s"]) == (stale, worst_s)
    assert stats["ambiguous"] == script.endswith("read 1, read 2")


@pytest.mark.parametrize(
    ("script", "why"),
    [
        ("write 1, read 9", "but no operation ever wrote 9"),
        ("write! 1, read 1", "every write of that value had failed"),
        ("read 1, write 1", "before any write of that value had started"),
    ],
)
def test_unwritten_values_are_anomalies_without_a_bound(script: str, why: str) -> None:
    result = check(key_history(script))
    assert result.verdict == INVALID
    assert why in result.summary


def test_budget_is_respected_and_other_functions_are_rejected() -> None:
    assert StalenessChecker().check(STALE, {}, Budget(0.0)).verdict == UNKNOWN
    with pytest.raises(
        RequestError, match="event 0: the staleness checker supports only read and write"
    ):
        check(key_history("cas 1>2"))
