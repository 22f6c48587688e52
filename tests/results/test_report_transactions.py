"""The transaction diagram is well-formed and readable for any history."""

from __future__ import annotations

from typing import Any
from xml.etree import ElementTree

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.report import ReportData, build_report
from splitbrain.results.report.transactions import draw_transactions

HOSTILE = ["</svg><script>alert(1)</script>", "&amp;\"'", "a\x00b\u202ec", "\U0001f600" * 40]


def cycle_of(length: int, keys: list[Any]) -> History:
    """Build a cycle in which each transaction misses the append of the next one."""
    names = [f"{keys[n % len(keys)]}{n}" for n in range(length)]
    values = [
        [["r", names[n], []], ["append", names[n - 1], f"{keys[0]}{n}"]] for n in range(length)
    ]
    return History(
        Op(process=n, type=kind, f="txn", value=value, time_ns=n * 10**9)  # type: ignore[arg-type]
        for kind in ("invoke", "ok")
        for n, value in enumerate(values)
    )


@pytest.mark.parametrize("length", [2, 3, 8, 30])
def test_hostile_keys_and_values_are_escaped(length: int) -> None:
    events = cycle_of(length, HOSTILE)
    result = ListAppendChecker("serializable").check(events, {}, Budget())
    (anomaly,) = result.anomalies
    assert anomaly.picture is not None
    drawing = draw_transactions(anomaly.picture["graph"])
    assert drawing is not None
    figure = ElementTree.fromstring(str(drawing))
    assert {element.tag.rpartition("}")[2] for element in figure.iter()} <= {
        "figure", "div", "svg", "figcaption", "b", "g", "title", "path", "rect", "text", "tspan",
    }  # fmt: skip
    arrows = [element for element in figure.iter() if element.get("class") == "arrow rw"]
    assert len(arrows) == (length if length <= 8 else 7)
    assert "</svg><scr" in "".join(figure.itertext())
    html = build_report(ReportData(result=result, history=events))
    assert str(drawing) in html
    assert "could not be shown" not in html


@pytest.mark.parametrize(
    "data", [None, 3, "x", [], {}, {"transactions": 3}, {"transactions": []}]
)
def test_malformed_data_draws_nothing(data: Any) -> None:
    assert draw_transactions(data) is None
