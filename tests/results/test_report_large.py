"""Reports of very large histories stay small, and state what they truncate or omit."""

from __future__ import annotations

import base64
import gzip
import itertools
import json
import random
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.anomalies import findings
from splitbrain.results.report import ReportData, build_report, embed, write_report
from splitbrain.results.report.embed import choose, pack
from splitbrain.results.report.frame import frame_of
from splitbrain.results.report.operation_charts import latency_strips, timeline_strip
from splitbrain.results.report.size_limits import abbreviate, cut, size_of

from .browser import Visit

SIZE_MAX = 5_000_000
MEGABYTE = "x" * 2**20
MS = 1_000_000


def nested(depth: int) -> list[Any]:
    value: list[Any] = ["bottom"]
    for _ in range(depth):
        value = [value]
    return value


LARGE: list[Any] = [
    MEGABYTE,
    [MEGABYTE] * 50,
    {"a": MEGABYTE, "b": [MEGABYTE, {"c": MEGABYTE}], MEGABYTE: 1},
    [["append", 1, MEGABYTE], ["r", 2, [MEGABYTE, MEGABYTE]], ["r", 3, None]],
    list(range(100_000)),
    [["a"] * 1_000] * 1_000,
    nested(400),
    "\ud800" * 100_000 + '"<&' * 100_000,
    10**5_000,
]


def history_of(values: list[Any], operations: int, **fields: Any) -> History:
    events = []
    for n in range(operations):
        value = values[n % len(values)]
        base: dict[str, Any] = {
            "process": n % 10,
            "f": "txn" if n % 2 else "write",
            "key": n % 7,
        }
        events.append(Op(time_ns=n * 5 * MS, type="invoke", value=value, node="n1", **base))
        completion_fields = fields if n % 3 == 0 else {}
        kind: Any = "info" if n % 11 == 0 else "ok"
        events.append(
            Op(time_ns=n * 5 * MS + 2 * MS, type=kind, value=value, **base, **completion_fields)
        )
    return History(events)


def operations_of(html: str) -> dict[str, Any]:
    """Decode the operations that are embedded in a page."""
    return unpack(html.split('id="operations">')[1].split("</script>")[0])


def unpack(text: str) -> dict[str, Any]:
    columns: dict[str, Any] = json.loads(gzip.decompress(base64.b64decode(text)))
    return {**columns, "index": list(itertools.accumulate(columns["i"]))}


def test_budget_of_a_value_includes_nested_items() -> None:
    for value in LARGE:
        for size_max in (80, 400, 4_000, 40_000):
            shortened = abbreviate(value, size_max)
            text = json.dumps(shortened, ensure_ascii=False)
            # The budget may be exceeded by one marker per level, and by JSON's quotes and commas.
            assert size_of(text) <= 2.2 * size_max + 200
            assert "\u2026 (" in text
    rng = random.Random(4)
    for _ in range(300):
        value = random_value(rng, 4)
        full_text = json.dumps(value)
        assert abbreviate(value, 12 * len(full_text)) is value
        shortened = abbreviate(value, 60)
        text = json.dumps(shortened, ensure_ascii=False)
        assert shortened is value or re.search("\u2026.*\\([\\d,]+ (more|characters)\\)", text)
    assert cut("é" * 100, 60) == "é" * 21 + "\u2026 (100 characters)"


def random_value(rng: random.Random, depth: int) -> Any:
    kind = rng.randrange(5 if depth else 3)
    if kind < 3:
        return [rng.randrange(10**6), None, rng.choice("ab<&\u202e") * rng.randrange(40)][kind]
    items = [random_value(rng, depth - 1) for _ in range(rng.randrange(6))]
    return items if kind == 3 else {f"k{n}": item for n, item in enumerate(items)}


def heavy_result() -> Result:
    """Build a checker result with 60 anomalies and extremely long texts."""
    steps = [{"op": 1, "what": MEGABYTE, "why": MEGABYTE}] * 50
    picture = {
        "op": 3, "states": [{"state": MEGABYTE, "next": steps}] * 30, "why": [MEGABYTE] * 100,
        "order": [[n, MEGABYTE] for n in range(300)], "log": [MEGABYTE] * 100, "node": "n1",
        "answers": {f"n{n}": LARGE for n in range(100)}, **{f"more{n}": LARGE for n in range(20)},
    }  # fmt: skip
    anomalies = tuple(
        Anomaly(
            kind="stale-read", key=n % 7, ops=tuple(range(n, n + 40)), picture=picture,
            explanation=f"{n}. {MEGABYTE}. " * 2,
        )
        for n in range(60)
    )  # fmt: skip
    table = {f"row{n}": {f"column{m}": MEGABYTE for m in range(80)} for n in range(300)}
    heavy = Result(
        verdict="invalid", summary=MEGABYTE, reason=MEGABYTE, kernel=MEGABYTE, anomalies=anomalies,
        assumed=(MEGABYTE,) * 900, undecided=(MEGABYTE,) * 900,
        stats={"table": table, **{f"figure{n}": LARGE for n in range(400)}},
    )  # fmt: skip
    light = Result(verdict="valid", summary=MEGABYTE, stats={"figure": MEGABYTE})
    checkers = {"heavy": heavy, **{f"light{n}": light for n in range(300)}}
    return Result(verdict="invalid", summary=MEGABYTE, checkers=checkers)


@pytest.mark.deep
def test_page_stays_small_with_megabyte_values(tmp_path: Path) -> None:
    history = history_of(LARGE, 300, error="timeout: " + MEGABYTE, ext={"saw": LARGE})
    data = ReportData(result=heavy_result(), history=history, notes=[MEGABYTE] * 50)
    path = write_report(tmp_path / "report.html", data)
    assert path.stat().st_size < SIZE_MAX
    html = path.read_text(encoding="utf-8")
    assert "could not be" not in html
    assert "x" * 20_001 not in html
    first_card = html.split('<article class="card"')[1]
    assert "\u2026 (1,048,576 characters)" in first_card
    assert re.search(r"\u2026 \(99,\d\d\d more\)", first_card)
    assert "nested too deeply" in first_card
    assert "truncated; the full value is in history.jsonl, lines 1 and 2<" in first_card
    lines = first_card.split('id="lines-1" tabindex="0">')[1].split("</pre>")[0].splitlines()
    assert any(
        "truncated; the full values are in history.jsonl, lines" in line for line in lines
    )
    assert "its values are too long" not in first_card, "the key is not a register"
    # Every anomaly has a card, or is listed.
    cards = html.count('<article class="card"')
    assert cards >= 4
    listed_count = int(re.search(r"(\d+) more, without diagrams", html).group(1))  # type: ignore[union-attr]
    assert cards + listed_count == 60
    packed = operations_of(html)
    assert len(packed["index"]) == 300
    assert {index for name in "ar" for index in packed[name]} <= {-1, *packed["cut"]}


def test_versions_are_omitted_for_a_register_with_long_values() -> None:
    """After truncation, two values with the same prefix would look like one value written twice."""
    history = History([
        Op(time_ns=n * MS + part, process=0, type="ok" if part else "invoke", f="write", key="k",
           value=f"{MEGABYTE}{n}")
        for n in range(4) for part in (0, 5)
    ])  # fmt: skip
    anomaly = Anomaly(kind="stale-read", explanation="e", key="k", ops=(1, 5))
    html = build_report(
        ReportData(
            result=Result(verdict="invalid", summary="", anomalies=(anomaly,)), history=history
        )
    )
    assert "its values are too long" in html
    assert "Versions of key" not in html


def test_operations_are_packed_within_the_budget() -> None:
    """Values are truncated first, and then operations are dropped, but never the evidence."""
    rng = random.Random(5)
    alphabet = "abcdefghijklmnopqrstuvwxyz0123456789<&\"'"
    values = ["".join(rng.choices(alphabet, k=400)) for _ in range(1_000)]
    frame = frame_of(history_of(values, 2_000))
    workers = frame.workers(10, frame.last_ns)
    anomaly_rows = [17, 1_000, 1_999]
    sizes = []
    for size_max in (1_000_000, 200_000, 14_000):
        text, sample = pack(
            frame,
            workers,
            lambda limit: choose(frame, [anomaly_rows], (), min(limit, 2_000)),
            size_max,
        )
        assert len(text) <= size_max
        assert set(anomaly_rows) <= set(sample.rows.tolist())
        columns = unpack(text)
        sizes.append((max(map(len, columns["texts"])), len(sample.rows)))
        intervals = [frame[row] for row in sample.rows.tolist()]
        assert columns["index"] == [interval.begin.index for interval in intervals]
        assert columns["w"] == [interval.begin.process for interval in intervals]
        assert columns["d"] == [(i.until_ns(0) - i.start_ns) // 1_000 for i in intervals]
        if size_max == 1_000_000:
            texts = [columns["texts"][index][:200] for index in columns["a"]]
            assert texts == [json.dumps(interval.begin.value)[:200] for interval in intervals]
    (full_length, full_count), (cut_length, _), (_, cut_count) = sizes
    assert full_length > 400
    assert full_count == 2_000
    assert cut_length < 400
    assert cut_count < 2_000


# --- many anomalies, or one with very many operations ---------------------------------------------


LIMIT = 60_000
"""The maximum number of operations per page in these tests, which is half the default."""
OPERATIONS = LIMIT + 10_000


@pytest.fixture(scope="module")
def long_run() -> Iterator[History]:
    """A history of 50 workers and 400 keys, with more operations than fit in a page."""
    events: list[Op] = []
    for n in range(OPERATIONS):
        start_ns = n // 50 * 50 * MS + n % 50
        kind: Any = "fail" if n % 97 == 0 else "ok"
        base: dict[str, Any] = {
            "process": n % 50, "f": "read" if n % 3 else "write", "key": n * 7_919 % 400, "value": n,
        }  # fmt: skip
        events.append(Op(time_ns=start_ns, type="invoke", **base))
        events.append(Op(time_ns=start_ns + 9 * MS, type=kind, **base))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(embed, "LIMIT", LIMIT)
        yield History(sorted(events, key=lambda op: op.time_ns))


def neighbors(history: History, index: int, reach: int) -> set[int]:
    """Return up to ``reach`` invocations on each side of an event, on any key and on its key."""
    invocation = history.invocation(index)
    own_index = invocation if invocation is not None else index
    indexes: set[int] = set()
    for same_key in (False, True):
        invocations = [
            op.index
            for op in history
            if op.type == "invoke" and (not same_key or op.key == history[index].key)
        ]
        position = invocations.index(own_index)
        indexes |= set(invocations[max(0, position - reach) : position + reach + 1])
    return indexes


def test_first_anomalies_keep_all_their_neighbors(long_run: History) -> None:
    total = len(long_run)
    anomalies = tuple(
        Anomaly(
            kind="stale-read", key=long_run[n * 25].key, explanation=f"anomaly {n}",
            ops=tuple(sorted({n * 25, (n * 25 + 1_000) % total, (n * 7_919) % total})),
        )
        for n in range(1, 5_001)
    )  # fmt: skip
    result = Result(verdict="invalid", summary="", anomalies=anomalies)
    html = build_report(ReportData(result=result, history=long_run))
    assert len(html.encode()) < SIZE_MAX
    assert html.count('<article class="card"') == 30
    assert "5,000 anomalies</h2>" in html
    assert "500 more, without diagrams" in html
    assert "4,470 more anomalies are omitted to keep this page small" in html
    assert "All 5,000 are in the output of <code>splitbrain check --json</code>" in html
    packed = operations_of(html)
    packed_indexes = set(packed["index"])
    assert len(packed_indexes) <= LIMIT
    match = re.search(r"all [\d,]+ near (those|the first (\d+) anomalies)", html)
    assert match
    complete_count = 30 if match.group(1) == "those" else int(match.group(2))
    assert complete_count >= 5
    first_anomalies = [finding.anomaly for finding in findings(result)[:30]]
    for number in (0, 1, complete_count - 1):
        for index in first_anomalies[number].ops:
            assert neighbors(long_run, index, 350) <= packed_indexes
    for anomaly in first_anomalies:
        for index in anomaly.ops:
            assert {index, long_run.invocation(index)} & packed_indexes
    card_ops = re.findall(
        r'data-op="(\d+)"', html.split('id="anomaly-1"')[1].split("</table>")[0]
    )
    assert len(card_ops) == 3


def test_anomaly_with_very_many_operations_is_truncated(long_run: History) -> None:
    ops = tuple(range(2_000, 102_000, 2))
    small_anomaly = Anomaly(kind="wrong-total", explanation="b", ops=(110_000, 110_400))
    cycle = Anomaly(kind="cycle", explanation="a", ops=ops, picture={"op": ops[-1]})
    result = Result(verdict="invalid", summary="", anomalies=(cycle, small_anomaly))
    html = build_report(ReportData(result=result, history=long_run))
    assert len(html.encode()) < SIZE_MAX
    first, second = (
        part.split("</article>")[0] for part in html.split('<article class="card"')[1:3]
    )
    rows = [int(n) for n in re.findall(r'<tr[^>]* data-op="(\d+)"', first)]
    assert len(rows) == 60
    assert 'class="culprit" data-op=' in first, (
        "the offending operation is shown although it is the last one"
    )
    more_count = re.search(r"involves ([\d,]+) more operations", first)
    assert more_count
    involved = {long_run.invocation(i) if long_run[i].type != "invoke" else i for i in ops}
    assert int(more_count.group(1).replace(",", "")) == len(involved) - 60
    packed_indexes = set(operations_of(html)["index"])
    assert set(rows) <= packed_indexes
    for index in (*rows[:2], rows[-1], 110_000, 110_400):
        assert neighbors(long_run, index, 60) <= packed_indexes
    assert second.count("data-op=") == 2


# --- the other parts of a page --------------------------------------------------------------------

LONG = "y" * 30_000


def crowded_data() -> ReportData:
    """Build report data with few operations but far too much of everything else."""
    pairs = [
        Op(time_ns=n * MS + part, process=n % 5, type="ok" if part else "invoke", f="read", key=n % 3)
        for n in range(200) for part in (0, 500)
    ]  # fmt: skip
    faults = [
        ScheduledFault(
            time_ns=n * 20_000, f=f"{'stop' if n % 2 else 'start'}-fault-{n // 2 % 30}",
            id=f"{n // 2}", targets=(f"node-{n}", LONG),
        )
        for n in range(6_000)
    ]  # fmt: skip
    checkers = {
        f"key-{n}": Result(
            verdict="invalid" if n == 399 else "valid", summary=f"key {n}: {LONG}",
            undecided=(LONG,) * 20, stats={f"s{m}": LONG for m in range(20)},
        )
        for n in range(400)
    }  # fmt: skip
    return ReportData(
        result=Result(verdict="invalid", summary=LONG, checkers=checkers),
        history=History(pairs),
        faults=faults,
        events=[
            {"time_ns": n * 9_000, "node": f"node-{n % 90}", "kind": "leader", "term": n}
            for n in range(3_000)
        ],
        log_tails={f"node-{n}": [f"{m} {LONG}" for m in range(20)] for n in range(50)},
        facts={
            "command": LONG,
            "host": {f"h{n}": LONG for n in range(900)},
            "more": [LONG] * 900,
        },
        legend={f"fault-{n}": LONG for n in range(30)},
    )


def test_every_omission_is_reported() -> None:
    html = build_report(crowded_data())
    assert len(html.encode()) < 2_000_000
    assert "could not be" not in html
    assert "y" * 20_001 not in html
    for text in (
        "longest of 3,000 faults: ",
        "later faults. All 3,000 are in history.jsonl",
        "only the 600 longest are shown",
        "more checkers. All of them are in result.json",
        " more omitted",
        "… (30,000 characters)",
    ):
        assert text in html
    table = html.split('class="checkers"')[1].split("</table>")[0]
    assert "key-399<" in table, "invalid checkers are shown first"
    # Each of the 30 faults has a lane, even if only a few of its intervals are drawn.
    assert html.split('id="strip-faults"')[1].count('title="fault-') == 30


def test_crowded_chart_uses_larger_cells_and_hides_no_failure() -> None:
    """There are five functions and 64 workers, with latencies from 1 µs to 100 s."""
    rng = random.Random(6)
    events = []
    for n in range(60_000):
        start_ns = n * MS // 2
        base: dict[str, Any] = {"process": n, "f": f"f{n % 5}"}
        events.append(Op(time_ns=start_ns, type="invoke", **base))
        stop_ns = start_ns + int(10 ** rng.uniform(3, 11))
        is_failure = n in (7, 30_000, 59_998)
        events.append(Op(time_ns=stop_ns, type="fail" if is_failure else "ok", **base))
    frame = frame_of(History(sorted(events, key=lambda op: op.time_ns)))
    horizon_ns = frame.last_ns
    strips = latency_strips(frame, (), horizon_ns)
    assert len(strips) == 5
    assert sum(len(strip.svg) for strip in strips) < 1_000_000
    failures = [strip.svg.split('dots fail" d="')[1].split('"')[0] for strip in strips]
    assert sum(text.count("M") for text in failures) == 3
    workers = frame.workers(64, horizon_ns)
    suspects = range(0, 60_000, 2)
    timeline = timeline_strip(frame, workers, (), horizon_ns, suspects)
    assert timeline is not None
    assert len(timeline.svg) < 1_000_000
    assert timeline.svg.split('segments fail" d="')[1].split('"')[0].count("M") == 3
    suspect_path = timeline.svg.split('suspects" d="')[1].split('"')[0]
    assert 0 < suspect_path.count("M") <= 3_000


@pytest.mark.browser
@pytest.mark.parametrize("width", [1280, 420])
def test_checker_name_is_never_wrapped(chromium: Any, tmp_path: Path, width: int) -> None:
    checker_result = Result(
        verdict="valid", summary="every key has an order " * 40, kernel="zones"
    )
    result = Result(
        verdict="valid",
        summary="",
        checkers={"linearizable": checker_result, "availability": checker_result},
    )
    path = write_report(tmp_path / "report.html", ReportData(result=result))
    context = chromium.new_context(viewport={"width": width, "height": 900})
    page = Visit(context.new_page(), path.as_uri()).page
    names = page.locator("table.checkers td.name")
    assert names.all_inner_texts() == ["linearizable", "availability"]
    for row in range(2):
        lines = names.nth(row).evaluate(
            "(cell) => { const range = document.createRange(); range.selectNodeContents(cell);"
            " return range.getClientRects().length; }"
        )
        assert lines == 1
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    context.close()
