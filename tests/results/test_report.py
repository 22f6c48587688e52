"""The HTML of a report: its structure, its safety, and its robustness against any data."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Callable
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.report import ReportData, build, build_report, write_report
from splitbrain.results.report.frame import frame_of
from splitbrain.results.verdict_text import verdict_text

from .conftest import RUNS

Recorded = Callable[[str], ReportData]
VOID = {"meta", "link", "input", "br"}


class Outline(HTMLParser):
    """The outline of a page: its headings with their levels, and its table headers.

    Parsing also checks that elements are closed in order.
    """

    def __init__(self, html: str) -> None:
        super().__init__(convert_charrefs=True)
        self.lines: list[str] = []
        self.scripts: list[tuple[dict[str, str | None], str]] = []
        self.attributes: list[tuple[str, str, str]] = []
        self.text = ""
        self._open: list[str] = []
        self._heading_parts: list[str] = []
        self.feed(html)
        assert self._open == [], f"never closed: {self._open}"

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.attributes += [(tag, name, value or "") for name, value in attrs]
        if tag == "script":
            self.scripts.append((dict(attrs), ""))
        if tag not in VOID:
            self._open.append(tag)
        if tag in ("h1", "h2", "h3", "tr"):
            self._heading_parts = []

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.attributes += [(tag, name, value or "") for name, value in attrs]

    def handle_endtag(self, tag: str) -> None:
        assert self._open.pop() == tag
        text = " ".join("".join(self._heading_parts).split())
        if tag in ("h1", "h2", "h3"):
            self.lines.append(f"{'#' * int(tag[1])} {text}")
        if tag == "thead":
            self.lines.append(f"| {text}")

    def handle_data(self, data: str) -> None:
        if self._open and self._open[-1] == "script":
            kind, text = self.scripts[-1]
            self.scripts[-1] = (kind, text + data)
        elif self._open and self._open[-1] != "style":
            self.text += data
            self._heading_parts.append(data if self._open[-1] != "th" else f"{data} ")


GOLDEN = Path(__file__).parent / "golden"


@pytest.mark.parametrize("name", RUNS)
def test_outline_matches_the_golden_file_and_the_page_is_self_contained(
    recorded: Recorded, name: str, request: pytest.FixtureRequest
) -> None:
    """The files in golden/ hold the outlines of the pages, so that changes can be reviewed."""
    html = build_report(recorded(name))
    outline = Outline(html)
    contents = "\n".join(outline.lines) + "\n"
    if request.config.getoption("--rewrite"):
        (GOLDEN / f"{name}.txt").write_text(contents)
    assert contents == (GOLDEN / f"{name}.txt").read_text()
    assert "could not be" not in html
    assert html == build_report(recorded(name)), "the output is deterministic"
    assert len(html) < 1_500_000

    ids = [value for _, attribute, value in outline.attributes if attribute == "id"]
    assert len(ids) == len(set(ids))
    for tag, attribute, value in outline.attributes:
        if attribute in ("src", "href", "action", "data", "srcset"):
            assert value.startswith("#") or value == "data:,", f"{tag} {attribute}={value}"
    style = html.split("<style>")[1].split("</style>")[0]
    assert not re.search(r"url\(|@import", style)

    (script,) = [text for kind, text in outline.scripts if "type" not in kind]
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    policy = next(value for _, name, value in outline.attributes if "script-src" in value)
    assert f"script-src 'sha256-{digest}'" in policy
    assert "default-src 'none'" in policy


@pytest.mark.parametrize("name", RUNS)
def test_banner_has_the_whole_verdict_and_one_count_of_operations(
    recorded: Recorded, name: str
) -> None:
    data = recorded(name)
    html = build_report(data)
    start = html.index('<section class="banner"')
    banner = Outline(html[start : html.index("<nav", start)]).text
    verdict = verdict_text(data.result, data.history, data.spec, data.faults, data.events)
    words = " ".join(banner.split())
    assert words.startswith(f"{verdict.verdict.upper()} {verdict.headline}")
    for label, text in verdict.evidence:
        assert " ".join([*label.split(), *text.split()]) in words
    counts = re.findall(r"([\d,]+) operations\b", banner)
    assert counts == [f"{len(frame_of(data.history)):,}"]


def test_card_contains_its_evidence(recorded: Recorded) -> None:
    data = recorded("stale-read")
    outline = Outline(build_report(data))
    anomaly = data.result.evidence[0]
    assert anomaly.explanation in outline.text
    embedded = next(text for kind, text in outline.scripts if kind.get("id") == "json-1")
    ops = [msgspec.convert(item, Op) for item in json.loads(embedded)]
    assert {op.index for op in ops} >= set(anomaly.ops)
    assert all(op == data.history[op.index] for op in ops)
    assert "Possible states before the offending operation" in outline.text
    assert anomaly.picture["why"][0] in outline.text


def test_fault_table_lists_every_fault_with_its_proof_of_effect(recorded: Recorded) -> None:
    data = recorded("valid")
    text = Outline(build_report(data)).text
    starts = [
        op for op in data.history if op.f.startswith("start-") and "proof" in (op.value or {})
    ]
    assert starts
    for op in starts:
        for proof in op.value["proof"]:
            assert str(proof["observed"]) in text
    assert re.search(r"leader was killed, paused or powered off\s*\d", text)
    assert re.search(r"throughput \(ops/s\) while no fault was active\s*\d", text)


def test_faults_outside_the_fault_model_are_noted_at_the_top(recorded: Recorded) -> None:
    data = recorded("lost-write")
    assert "fault model" not in Outline(build_report(data)).text
    outside_model = msgspec.structs.replace(
        data, facts={**data.facts, "outside": ["clock-drift"]}
    )
    text = Outline(build_report(outside_model)).text
    position = text.index("Outside the fault model, so anomalies are expected.")
    assert position < text.index("INVALID", text.index("splitbrain"))
    assert "does not declare that it survives this fault: clock-drift" in text


def test_history_without_timestamps_is_drawn_by_event_order() -> None:
    def op(process: int, kind: Any, f: str, value: object = None) -> Op:
        return Op(process=process, type=kind, f=f, key="x", value=value)

    history = History([
        op(0, "invoke", "write", 1), op(0, "ok", "write", 1), op(1, "invoke", "read"),
        op(1, "ok", "read", None),
    ])  # fmt: skip
    anomaly = Anomaly(kind="stale-read", explanation="read null", ops=(1, 3), key="x")
    result = Result(verdict="invalid", summary="", anomalies=(anomaly,))
    outline = Outline(build_report(ReportData(result=result, history=history)))
    assert "This history has no timestamps" in outline.text
    needs_times = re.compile("Latency|second|Availability")
    assert not [line for line in outline.lines if needs_times.search(line)]
    assert "### Operations by worker" in outline.lines
    assert not re.search("-0.00| -1 ns", outline.text)


def test_hostile_values_are_escaped(hostile: ReportData) -> None:
    html = build_report(hostile)
    outline = Outline(html)
    assert len([kind for kind, _ in outline.scripts if "type" not in kind]) == 1
    assert not re.search(r"<script>(window|alert|parent)|<img|<!--", html)
    assert not [name for _, name, _ in outline.attributes if name.startswith("on")]
    assert not re.search("[\u2028\x00\u202e\ud800]", html)
    html.encode("utf-8")
    assert outline.text.count("alert(1)") > 20
    embedded = next(text for kind, text in outline.scripts if kind.get("id") == "json-1")
    assert [op["value"] for op in json.loads(embedded)] == [op.value for op in hostile.history]


# --- malformed data never breaks the page or changes the verdict ----------------------------------


def broken_data() -> list[ReportData]:
    result = Result(
        verdict="invalid",
        summary="s",
        anomalies=(Anomaly(kind="k", explanation="e", ops=(99, -5)),),
    )
    lone_completion = Op(index=0, time_ns=5, process=3, type="ok", f="read", value=float("nan"))
    double_invocation = [
        Op(index=i, time_ns=i, process=1, type="invoke", f="w", key=[1, [2]]) for i in range(2)
    ]
    odd_event = Op(
        index=0, time_ns=7, process=NEMESIS, type="info", f="weird", value="not a mapping"
    )
    events: list[Any] = [{}, {"time_ns": "x"}, {"time_ns": 1, "node": "n", "kind": "leader"}]
    picture = {"states": 3, "log": "text", "order": [None], "op": "x"}
    odd_anomaly = Anomaly(kind="", explanation="", picture=picture)
    stats = {"a": {}, "b": {"c": {}}, "d": float("inf")}
    return [
        ReportData(result=result),
        ReportData(result=result, history=[lone_completion]),
        ReportData(result=result, history=double_invocation),
        ReportData(result=result, history=[odd_event]),
        ReportData(result=result, events=events),
        ReportData(result=result, history=[Op(process=0, type="invoke", f="r")]),
        ReportData(result=result, facts={"times": None, "outside": None, "command": 7}),
        ReportData(result=result, facts={"times": [1], "outside": 5, "commands": "x"}),
        ReportData(result=result, log_tails={"n1": []}),
        ReportData(result=msgspec.structs.replace(result, stats=stats)),
        ReportData(result=msgspec.structs.replace(result, anomalies=(odd_anomaly,))),
    ]


@pytest.mark.parametrize("index", range(len(broken_data())))
def test_report_renders_with_malformed_data(index: int) -> None:
    outline = Outline(build_report(broken_data()[index]))
    assert outline.lines[0].startswith("# INVALID")
    assert outline.lines[-1].startswith(("## Setup", "### "))


def test_failing_part_is_reported_and_the_rest_is_rendered(
    recorded: Recorded, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_args: object, **_more: object) -> None:
        raise ZeroDivisionError("no picture today")

    for module, name in (
        (build.operation_charts, "rate_strip"), (build.operation_charts, "timeline_strip"),
        (build.cards, "cards_of"), (build.embed, "pack"),
    ):  # fmt: skip
        monkeypatch.setattr(module, name, fail)
    outline = Outline(build_report(recorded("stale-read")))
    assert outline.lines[0].startswith("# INVALID stale read on key")
    assert (
        "throughput chart could not be shown: ZeroDivisionError: no picture today"
        in outline.text
    )
    assert "4 parts of this page could not be rendered" in outline.text
    assert "### Latency of read" in outline.lines


def test_report_is_written_atomically(
    recorded: Recorded, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "report.html"
    assert write_report(path, recorded("valid")) == path
    first_page = path.read_bytes()

    def raise_disk_full(_descriptor: int) -> None:
        raise OSError("disk full")

    monkeypatch.setattr(build.os, "fsync", raise_disk_full)
    with pytest.raises(OSError, match="disk full"):
        write_report(path, recorded("stale-read"))
    assert path.read_bytes() == first_page
    assert [item.name for item in tmp_path.iterdir()] == ["report.html"]


def test_processes_share_a_row_unless_they_overlap() -> None:
    def op(time_ns: int, process: int, kind: Any) -> Op:
        return Op(time_ns=time_ns, process=process, type=kind, f="r")

    events = [op(0, 0, "invoke"), op(5, 0, "info"), op(7, 10, "invoke"), op(9, 10, "ok")]
    frame = frame_of(History(events))
    assert frame.workers(10, 9).tolist() == [0, 0]
    assert frame.workers(0, 9).tolist() == [0, 0]
    overlapping = frame_of(History([op(0, 0, "invoke"), op(1, 10, "invoke")]))
    assert overlapping.workers(0, 9).tolist() == [0, 1]
