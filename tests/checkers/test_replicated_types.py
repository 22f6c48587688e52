"""Replicated sets and counters in examples, and sums compared with all subsets of adds."""

from __future__ import annotations

import json
from itertools import chain, combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

import splitbrain
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.checkers.workloads.counter import CounterChecker
from splitbrain.checkers.workloads.replicated_set import ReplicatedSetChecker

from .scripts import scripted

SET, COUNTER = ReplicatedSetChecker(settle_s=4), CounterChecker(settle_s=4)


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("1 add 5, 2 add 6, 1 read [5 6], 2 read [6 5]", ""),
        (
            "1 add 5, 2 read [], 1 read [5], 1 read [5], 1 read [5], 2 read []",
            "missing-element",
        ),
        ("1 add 5, 2 read [], 1 read [5], 1 read [5], 1 read [5], 2 read [5]", ""),
        ("1 add 5, 1 read [5], 2 read []", "too-early"),
        ("1 add 5, 1 add? 6, 1 read [5], 2 read [5]", ""),
        ("1 add 5, 1 add? 6, 1 read [5 6], 2 read [5]", "too-early"),
        (f"1 add? 6, 1 read [6], {'1 read [6], ' * 4} 2 read []", "missing-element"),
        ("1 add! 5, 1 read [], 2 read []", "vacuous"),
    ],
)
def test_every_node_must_have_every_element_in_time(script: str, expected: str) -> None:
    result = SET.check(scripted(script), {}, Budget())
    assert (
        result.reason or "".join({anomaly.kind for anomaly in result.anomalies})
    ) == expected


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("1 add 5, 2 add -3, 1 read 2, 2 read 2", set()),
        ("1 add 5, 1 read 5, 1 read 5, 1 read 5, 2 read 0", {"wrong-sum"}),
        ("1 add 5, 2 read 10", {"impossible-sum"}),
        ("1 add 5, 2 read 0, 1 read 5", {"too-early"}),
        (f"1 add 5, 1 add? 3, {'1 read 5, ' * 4} 1 read 5, 2 read 8", {"too-early"}),
        (f"1 add 5, 1 add? 3, {'1 read 5, ' * 4} 2 read 8, 1 read 5", {"divergence"}),
        ("1 add! 5, 1 read 0", {"vacuous"}),
    ],
)
def test_every_node_must_have_the_sum_in_time(script: str, expected: set[str]) -> None:
    result = COUNTER.check(scripted(script), {}, Budget())
    assert (
        {result.reason} if result.reason else {anomaly.kind for anomaly in result.anomalies}
    ) == expected


@given(
    st.lists(
        st.tuples(st.integers(-5, 5), st.sampled_from(["", "!", "?"])), min_size=1, max_size=9
    ),
    st.integers(-20, 20),
)
def test_sum_is_valid_if_some_subset_of_indeterminate_adds_explains_it(
    adds: list[tuple[int, str]], total: int
) -> None:
    done = [number for number, end in adds if not end]
    late = [number for number, end in adds if end == "?"]
    choices = chain.from_iterable(combinations(late, size) for size in range(len(late) + 1))
    right = any(sum(done) + sum(choice) == total for choice in choices)
    script = (
        [f"1 add{end} {number}" for number, end in adds] + ["1 add 0"] * 5 + [f"2 read {total}"]
    )
    result = CounterChecker().check(scripted(", ".join(script)), {}, Budget())
    assert result.verdict == (VALID if right else INVALID)


@pytest.mark.parametrize(("outcome", "kinds"), [("!", ["impossible-sum"]), ("?", [])])
def test_an_early_read_cannot_include_a_failed_add(outcome: str, kinds: list[str]) -> None:
    script = f"1 add{outcome} 5, 2 read 5, " + "1 add 1, " * 5 + "2 read 5"
    result = CounterChecker().check(scripted(script), {}, Budget())
    assert [anomaly.kind for anomaly in result.anomalies] == kinds


@pytest.mark.parametrize("style", ["marks", "times", "order"])
@pytest.mark.parametrize("failure", ["fail", "info"])
@pytest.mark.parametrize(("model", "right", "wrong"), [("g-set", [1], []), ("g-counter", 1, 0)])
def test_a_failed_final_read_does_not_excuse_a_wrong_last_read(
    model, right, wrong, failure, style, tmp_path
):
    def verdict(last_value):
        calls = [
            (0, 0, "add", "ok", 1),
            (1, 1, "read", "ok", last_value),
            (20, 0, "read", "ok", right),
            (21, 1, "read", failure, None),
        ]
        events = []
        for at_s, process, f, outcome, value in calls:
            event = {"process": process, "f": f}
            if style == "times":
                event["time"] = at_s * 10**9
            if style == "marks" and at_s >= 20:
                event["final"] = True
            events.append({**event, "type": "invoke", "value": value if f == "add" else None})
            events.append({**event, "type": outcome, "value": value})
        path = tmp_path / "history.json"
        path.write_text(json.dumps(events))
        return splitbrain.check(path, model=model).verdict

    assert (verdict(right), verdict(wrong)) == ("valid", "unknown")
