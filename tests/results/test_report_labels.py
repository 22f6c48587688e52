"""In an anomaly's diagram, the label of the offending operation is always completely visible."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.report import ReportData, write_report

from .browser import NEEDS_CHROMIUM, Visit

pytestmark = NEEDS_CHROMIUM

END_NS = 10**10
VALUES = [7, "W" * 300, "two  words " * 30, "東京" * 40, list(range(1000, 1080)), "<&>" * 20]
HUGE_VALUES = [
    ("x" * 100_000, "<string of 100,000 characters>"),
    ([["r", 3, list(range(900))]], '[["r", 3, <list of 900 items>]]'),
    ({"a": "x" * 100_000}, "<large value>"),
]
SPANS = {
    "short, at the left edge": (1, 1_000),
    "short, in the middle": (END_NS // 2, END_NS // 2 + 1_000),
    "short, at the right edge": (END_NS - 1_000, END_NS),
    "full width": (1, END_NS),
}

MEASURE = """card => {
    const box = (element) => element.getBoundingClientRect().toJSON();
    const label = card.querySelector(".picture .offender .label");
    const others = [...card.querySelectorAll(".picture .bar text, .picture .bar:not(.offender) rect")];
    return {
        text: label.textContent,
        label: box(label),
        containers: [box(label.closest("svg")), box(label.closest(".scroll"))],
        others: others.filter((element) => !label.contains(element)).map(box),
    };
}"""


def report_data(span: tuple[int, int], values: list[Any], *, crowded: bool) -> ReportData:
    """Build one anomaly per value, in which a read during ``span`` returns that value.

    If ``crowded``, the read has close neighbors and more concurrent processes than a diagram has rows.
    """
    events: list[Op] = []

    def add(process: int, key: int, f: str, times: tuple[int, int], value: Any) -> None:
        fields: dict[str, Any] = {"process": 100 * key + process, "f": f, "key": key}
        argument = None if f == "read" else value
        events.append(Op(time_ns=times[0], type="invoke", value=argument, **fields))
        events.append(Op(time_ns=times[1], type="ok", value=value, **fields))

    for key, value in enumerate(values):
        for process in range(1, 31 if crowded else 2):
            add(process, key, "write", (0, END_NS), process)
        if crowded and span[0] > 1_000:
            add(0, key, "write", (span[0] - 200, span[0] - 100), 98)
        add(0, key, "read", span, value)
        if crowded and span[1] < END_NS:
            add(0, key, "write", (span[1] + 100, span[1] + 200), 99)
    history = History(sorted(events, key=lambda op: op.time_ns))
    anomalies = []
    for key in range(len(values)):
        ops = [op for op in history if op.key == key and op.type == "ok"]
        (read,) = (op.index for op in ops if op.f == "read")
        indexes = (*(op.index for op in ops if op.index != read), read)
        anomalies.append(
            Anomaly(
                kind="stale-read", explanation="e", key=key, ops=indexes, picture={"op": read}
            )
        )
    result = Result(verdict="invalid", summary="", anomalies=tuple(anomalies))
    return ReportData(result=result, history=history)


def contains(outer: dict[str, float], inner: dict[str, float]) -> bool:
    return all(outer[edge] <= inner[edge] for edge in ("left", "top")) and all(
        inner[edge] <= outer[edge] for edge in ("right", "bottom")
    )


def overlaps(a: dict[str, float], b: dict[str, float]) -> bool:
    width = min(a["right"], b["right"]) - max(a["left"], b["left"])
    return width > 0 and min(a["bottom"], b["bottom"]) > max(a["top"], b["top"])


@pytest.mark.deep_except("*right edge-True", "full width-True")
@pytest.mark.parametrize("crowded", [pytest.param(False, marks=pytest.mark.deep), True])
@pytest.mark.parametrize("span", SPANS)
def test_label_is_complete_and_inside_the_visible_diagram(
    chromium: Any, tmp_path: Path, span: str, crowded: bool
) -> None:
    cases = [
        *((value, json.dumps(value, ensure_ascii=False)) for value in VALUES),
        *HUGE_VALUES,
    ]
    data = report_data(SPANS[span], [value for value, _ in cases], crowded=crowded)
    path = write_report(tmp_path / "report.html", data)
    for width in (1200, 360):
        visit = Visit(
            chromium.new_page(viewport={"width": width, "height": 800}), path.as_uri()
        )
        page = visit.ready()
        cards = [card.evaluate(MEASURE) for card in page.locator("article.card").all()]
        assert sorted(card["text"] for card in cards) == sorted(
            f"read \u2192 {text}" for _, text in cases
        )
        for card in cards:
            label = card["label"]
            assert 0 <= label["left"] < label["right"] <= width, card["text"]
            assert all(contains(box, label) for box in card["containers"]), card["text"]
            assert not any(overlaps(box, label) for box in card["others"]), card["text"]
        assert not visit.errors
        page.close()


def test_first_screen_shows_the_verdict_and_the_offending_operation(
    chromium: Any, tmp_path: Path, recorded: Any
) -> None:
    path = write_report(tmp_path / "report.html", recorded("lost-write"))
    page = Visit(
        chromium.new_page(viewport={"width": 1200, "height": 800}), path.as_uri()
    ).ready()
    for selector in (".scope", "#anomaly-1 figure > .scroll .offender .label"):
        box = page.locator(selector).bounding_box()
        assert box["y"] + box["height"] < 800, selector
    page.close()
