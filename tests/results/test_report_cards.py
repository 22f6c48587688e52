"""Anomaly cards: possible states, versions, node logs and copyable text."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.env.random import Random
from splitbrain.history.edn import read_edn
from splitbrain.history.history import History
from splitbrain.history.jsonl import read_history
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import Application
from splitbrain.results.logs import UntimedLine, log_lines_around, started_wall_ns
from splitbrain.results.report import ReportData, build_report
from splitbrain.results.report import cards as copies
from splitbrain.results.report.frame import frame_of
from splitbrain.results.report.picture import points_of
from splitbrain.results.report.prose import with_code
from splitbrain.results.report.states import reasoning_of
from splitbrain.results.report.versions import versions_of
from splitbrain.results.verdict_text import advice_for

SECOND = 1_000_000_000


def history_of(script: str, *, timeless: bool = False) -> History:
    """Parse ``process type f value`` lines, one second apart. Process n uses node n."""
    ops: list[Op] = []
    for line in script.strip().splitlines():
        process, kind, f, text = line.split()
        values = [None if number == "nil" else int(number) for number in text.split(">")]
        value = values if f == "cas" else values[0]
        ops.append(
            Op(process=int(process), type=kind, f=f, key="x", value=value, node=f"n{process}",
               time_ns=-1 if timeless else len(ops) * SECOND)  # type: ignore[arg-type]
        )  # fmt: skip
    return History(ops)


STALE = """
0 invoke write 3
0 ok write 3
1 invoke write 9
1 ok write 9
4 invoke read nil
4 ok read 9
7 invoke read nil
7 ok read 3
"""
LOST = """
0 invoke write 1
0 ok write 1
1 invoke write 2
1 ok write 2
2 invoke read nil
2 ok read 1
3 invoke read nil
3 ok read 1
"""


def data_of(script: str, *, timeless: bool = False, **fields: Any) -> ReportData:
    history = history_of(script, timeless=timeless)
    result = LinearizableChecker("cas-register").check(history, {}, Budget(10))
    return ReportData(result=result, history=history, **fields)


# --- states ------------------------------------------------------------------------------------


def test_a_stale_read_is_explained_by_states_and_an_order() -> None:
    html = build_report(data_of(STALE))
    assert (
        "Why no valid order exists: the possible states before the offending operation" in html
    )
    assert "read 3 needs the value 3, but it is 9" in html
    assert "This considers all 4 operations on this object up to that point." in html
    picture = html.split('<svg class="picture"')[1].split("</svg>")[0]
    assert picture.count('class="point"') == 3
    assert picture.count('class="path"') == 1
    assert picture.count('class="cross"') == 1
    assert '<text class="valuetext"' in picture


def test_a_pending_operation_is_named_by_its_event_number() -> None:
    script = """
    0 invoke write 1
    0 ok write 1
    1 invoke read nil
    0 invoke write 2
    0 ok write 2
    2 invoke read nil
    2 ok read 1
    1 ok read 1
    """
    assert 'assuming that <a href="#op=2">#2</a> (read 1), ' in build_report(data_of(script))


def test_states_are_also_shown_without_timestamps() -> None:
    html = build_report(data_of(STALE, timeless=True))
    assert "read 3 needs the value 3, but it is 9" in html
    assert "could not be shown" not in html
    assert "Node logs and events" not in html


@pytest.mark.parametrize(
    "data",
    [
        {"states": [{"next": 3, "order": "x", "open": [1], "earlier": "y"}], "order": [[1]]},
        {
            "states": 5,
            "why": {},
            "calls": None,
            "scope": 3,
            "left_out": "z",
            "order": [["a", 1]],
        },
        {"impossible": ["text", {"op": "x"}], "unstated": 7},
    ],
)
def test_malformed_states_are_ignored(data: Mapping[str, Any]) -> None:
    reasoning_of(data)
    anomaly = Anomaly(kind="k", explanation="e", ops=(0, 1), picture=data)
    result = Result(verdict="invalid", summary="", anomalies=(anomaly,))
    html = build_report(ReportData(result=result, history=history_of(STALE)))
    assert "could not be shown" not in html


def test_linearization_points_never_go_back_in_time() -> None:
    intervals = {i.begin.index: i for i in frame_of(history_of(STALE))}
    points = points_of([(0, "3"), (2, "9"), (4, "9")], intervals, 7 * SECOND)
    assert [point.op for point in points] == [0, 2, 4]
    times = [point.time_ns for point in points]
    assert times == sorted(times)
    for point in points:
        assert intervals[point.op].start_ns <= point.time_ns <= intervals[point.op].until_ns(0)


# --- versions ----------------------------------------------------------------------------------


def marks_of(script: str, order: tuple[int, ...] = ()) -> list[tuple[str, str, bool]]:
    """Return the value, marks and branch of each row."""
    versions = versions_of(frame_of(history_of(script)), (), order)
    assert versions is not None
    return [(r.value, " ".join(word for word, _ in r.marks), r.branch) for r in versions.rows]


def test_readers_that_disagree_are_marked_as_a_fork() -> None:
    assert marks_of(STALE) == [("3", "", False), ("9", "", False), ("3", "fork", True)]


def test_stale_read_by_the_only_reader_is_not_a_fork() -> None:
    script = STALE.replace("4 invoke", "7 invoke").replace("4 ok", "7 ok")
    assert marks_of(script) == [("3", "", False), ("9", "", False), ("3", "stale", True)]


def test_lost_write_is_on_the_side_branch() -> None:
    assert marks_of(LOST) == [("1", "", False), ("2", "lost", True)]


def test_reads_of_failed_unwritten_and_future_values_are_marked() -> None:
    script = """
    0 invoke write 1
    0 fail write 1
    1 invoke read nil
    1 ok read 1
    2 invoke read nil
    2 ok read 8
    3 invoke read nil
    3 ok read 5
    4 invoke write 5
    4 ok write 5
    """
    assert {value: marks for value, marks, _ in marks_of(script)} == {
        "1": "failed", "8": "phantom", "5": "future"
    }  # fmt: skip


def test_indeterminate_write_that_reappears_is_marked() -> None:
    script = """
    0 invoke write 1
    0 info write 1
    1 invoke read nil
    1 ok read 1
    2 invoke write 2
    2 ok write 2
    3 invoke read nil
    3 ok read 1
    """
    assert marks_of(script) == [("1", "unknown", False), ("2", "lost", True)]
    longer_script = script + "    3 invoke read nil\n    3 ok read 2\n"
    assert ("1", "reappeared", True) in marks_of(longer_script)


def test_order_distinguishes_equal_values() -> None:
    """The value 1 is written twice around a read. The order determines which write it saw."""
    script = """
    0 invoke write 1
    0 ok write 1
    1 invoke write 2
    2 invoke read nil
    3 invoke write 1
    1 ok write 2
    2 ok read 1
    3 ok write 1
    """
    frame = frame_of(history_of(script))
    readers = []
    for order in ((0, 3, 2, 4), (0, 2, 4, 3)):
        versions = versions_of(frame, (), order)
        assert versions is not None
        readers.append({row.op: row.times_seen for row in versions.rows if row.value == "1"})
    assert readers[0] == {0: "1 time", 4: "never"}
    assert readers[1] == {0: "never", 4: "1 time"}
    assert all("duplicate" in marks for value, marks, _ in marks_of(script) if value == "1")


@pytest.mark.parametrize("values", [0, 3])
@pytest.mark.parametrize("functions", [("read", "write"), ("read", "write", "cas", "delete")])
def test_linearizable_history_has_no_anomalous_marks(
    values: int, functions: tuple[str, ...]
) -> None:
    """Marks indicate violations, so 100 histories of an atomic register must have none."""
    for seed in range(100):
        stream = Random(seed).stream("versions")
        shape = HistoryProfile(
            calls=20, processes=4, functions=functions, values=values, crash=0.2, refuse=0.1
        )
        frame = frame_of(synthetic(stream, shape))
        versions = versions_of(frame, [i.begin.index for i in frame])
        assert versions is not None
        assert versions.odd == 0, [(row.value, row.marks) for row in versions.rows if row.marks]


def test_objects_other_than_registers_have_no_versions() -> None:
    ops = [Op(process=0, type="invoke", f="enqueue", key="x", value=1)]
    assert versions_of(frame_of(ops), ()) is None
    assert versions_of([], ()) is None


def test_only_versions_near_the_anomaly_are_shown() -> None:
    lines = []
    for n in range(100, 300):
        lines += [f"0 invoke write {n}", f"0 ok write {n}"]
    script = "\n".join([*lines[:200], *STALE.strip().splitlines(), *lines[200:]])
    anomaly_ops = range(200, 208)
    versions = versions_of(frame_of(history_of(script)), anomaly_ops)
    assert versions is not None
    assert len(versions.rows) == 24
    assert versions.earlier > 80
    assert versions.later > 80
    assert [row.value for row in versions.rows if row.culprit] == ["3", "9", "3"]


# --- node logs ------------------------------------------------------------------------------------


def test_each_log_timestamp_format_is_converted_to_test_time(tmp_path: Path) -> None:
    wall_ns = 1_795_583_681 * SECOND  # 05:14:41 UTC
    events = [{"kind": "test-start", "time_ns": 5, "wall_ns": wall_ns + 5}]
    assert started_wall_ns(events) == wall_ns
    (tmp_path / "n1.log").write_text("   1.5 early\n   9.250000   at\n  more\n  30.0 late\n")
    (tmp_path / "n2.log").write_text("05:14:50.500000 n2 error\nTraceback:\n  deep\n")
    (tmp_path / "n3.log").write_text(
        '{"ts":"2026-11-25T05:14:51.25Z"}\n2026-11-25T05:14:52Z hi\n'
    )
    (tmp_path / "n4.log").write_bytes(b"\xff\xfe no time here\n\x00\n")
    by_node = log_lines_around(tmp_path, [10 * SECOND], wall_ns)
    assert {node: [tuple(line) for line in lines] for node, lines in by_node.items()} == {
        "n1": [(9_250_000_000, "  at"), (9_250_000_000, "  more")],
        "n2": [(9_500_000_000, "error"), (9_500_000_000, "Traceback:"),
               (9_500_000_000, "  deep")],
        "n3": [(10_250_000_000, '{"ts":"2026-11-25T05:14:51.25Z"}'), (11 * SECOND, "hi")],
    }  # fmt: skip
    assert "n2" not in log_lines_around(tmp_path, [10 * SECOND])
    assert log_lines_around(tmp_path / "absent", [0]) == {}


def test_log_times_can_cross_midnight(tmp_path: Path) -> None:
    (tmp_path / "n1.log").write_text("23:59:59.0 n1 a\n00:00:01.0 n1 b\n")
    by_node = log_lines_around(tmp_path, [2 * SECOND], 86_399 * SECOND)
    assert [tuple(line) for line in by_node["n1"]] == [(0, "a"), (2 * SECOND, "b")]


def test_only_the_relevant_part_of_a_large_log_is_returned(tmp_path: Path) -> None:
    path = tmp_path / "n1.log"
    path.write_text("".join(f"{n / 100:12.6f} line {n}\n" for n in range(200_000)))
    (lines,) = log_lines_around(tmp_path, [1_234 * SECOND]).values()
    assert [line.text for line in lines] == [f"line {n}" for n in range(123_200, 123_601)]


def test_card_shows_node_logs_and_events() -> None:
    lines = {"n7": [(6 * SECOND, "leader in term 4"), (90 * SECOND, "too late")]}
    events = [
        {"time_ns": 6 * SECOND, "node": "n7", "kind": "leader", "term": 4},
        {"time_ns": 5 * SECOND, "node": "n4", "kind": "lease", "term": 3},
    ]
    html = build_report(data_of(STALE, log_lines=lines, events=events))
    section = html.split("Node logs and events")[1].split("</details>")[0]
    assert "leader in term 4" in section
    assert "too late" not in section
    assert "lease: term 3" in section
    assert "2 lines" in section, "an event that duplicates a log line is omitted"


def test_report_invents_neither_times_nor_terms() -> None:
    lines = {"n7": [UntimedLine(6_543_000_000, "no timestamp")]}
    event = {"time_ns": 6 * SECOND, "node": "n4", "kind": "leader", "term": 77}
    assert "term 77" in build_report(data_of(STALE, events=[event]))
    html = build_report(data_of(STALE, log_lines=lines, events=[{**event, "polled": True}]))
    assert "no timestamp" in html
    assert "by polling the nodes" in html
    assert not any(text in html for text in ("6.54", "term 77", "as reported by the nodes"))


# --- copyable text and other cards ----------------------------------------------------------------


def test_copied_operations_round_trip(tmp_path: Path) -> None:
    odd_text = "\u202e \x00 </pre> \U0001f600 \n"
    ops = [
        Op(index=0, time_ns=5, process=0, type="invoke", f="read", key=odd_text, value=None),
        Op(index=1, time_ns=9, process=0, type="ok", f="read", key=odd_text,
           value=[odd_text, {"a": 1.5}], error=odd_text, ext={"saw": odd_text}),
    ]  # fmt: skip
    (tmp_path / "h.jsonl").write_text(copies.json_lines(ops) + "\n", encoding="utf-8")
    (tmp_path / "h.edn").write_text(copies.edn_lines(ops) + "\n", encoding="utf-8")
    assert list(read_history(tmp_path / "h.jsonl")[0]) == ops
    assert list(read_edn(tmp_path / "h.edn")) == ops
    for text in (copies.json_lines(ops), copies.edn_lines(ops)):
        assert "\u202e" not in text
        assert "\x00" not in text


def test_copied_text_is_limited_and_notes_the_omission() -> None:
    ops = [Op(index=n, process=0, type="invoke", f="w", value="v" * 20_000) for n in range(8)]
    text = copies.json_lines(ops)
    assert len(text) < 70_000
    assert text.endswith("more operations are omitted for length; see history.jsonl")


def test_divergence_shows_the_response_of_each_node() -> None:
    anomaly = Anomaly(
        kind="divergence", explanation="they differ", ops=(5, 7), key="x",
        picture={"op": 7, "answers": {"n4": "9", "n7": "3"}, "quiet_ns": 1},
    )  # fmt: skip
    result = Result(verdict="invalid", summary="", anomalies=(anomaly,))
    html = build_report(ReportData(result=result, history=history_of(STALE)))
    assert "Last response from each node" in html
    assert "The nodes applied different logs" in html


def test_unknown_verdict_has_advice() -> None:
    result = Result(verdict="unknown", summary="worker 3 had no success", reason="no-progress")
    html = build_report(ReportData(result=result, history=history_of(STALE)))
    assert f"<b>What to do:</b> {with_code(advice_for(result))}." in html


def test_node_crash_without_operations_has_a_complete_card() -> None:
    crash = Op(index=0, time_ns=SECOND, process=NEMESIS, type="info", f="node-crash", value={})
    anomaly = Anomaly(
        kind="node-crash",
        explanation="n1 ended",
        ops=(0,),
        picture={"node": "n1", "log": ["a"]},
    )
    data = ReportData(
        result=Result(verdict="invalid", summary="", anomalies=(anomaly,)),
        history=History([crash]),
        log_lines={"n2": [(2 * SECOND, "n1 is gone")]},
    )
    html = build_report(data)
    assert "n1 is gone" in html
    assert "a node crashed" in html
    assert 'id="edn-1"' in html


def test_cards_link_to_each_other() -> None:
    first_anomaly = data_of(STALE).result.anomalies[0]
    other_anomalies = [
        msgspec.structs.replace(first_anomaly, explanation=f"e{n}", key=key)
        for n, key in enumerate(["y", "x"])
    ]
    result = Result(verdict="invalid", summary="", anomalies=(first_anomaly, *other_anomalies))
    html = build_report(ReportData(result=result, history=history_of(STALE)))
    cards = html.split('<article class="card"')[1:]
    assert 'href="#anomaly-2" rel="next"' in cards[0]
    assert '<a href="#anomaly-3">next on this key' in cards[0]
    assert 'href="#anomaly-1" rel="prev"' in cards[1]
    assert 'rel="next"' not in cards[2]


def test_card_can_be_copied_as_text() -> None:
    html = build_report(data_of(LOST))
    text = html.split('<pre id="text-1" tabindex="0">')[1].split("</pre>")[0]
    assert text.startswith("lost write on key x\n  3.000 s    process 1 (via n1) wrote 2")
    assert "read 1 needs the value 1, but it is 2" in text
    assert "&lt;- offending operation" in text
    assert "lost: never read" in text


# --- anomalies on many keys -----------------------------------------------------------------------


def test_many_invalid_keys_are_listed_with_distinguishable_times() -> None:
    """There are more than 1,000 keys, and each operation took only microseconds."""
    ops = [
        msgspec.structs.replace(op, key=f"k{key:04}", time_ns=(8 * key + op.index) * 20_000)
        for key in range(1_100)
        for op in history_of(LOST)
    ]
    history = History(msgspec.structs.replace(op, index=-1) for op in ops)
    result = LinearizableChecker("register").check(history, {}, Budget(60))
    html = build_report(ReportData(result=result, history=history))
    assert "1,100 anomalies</h2>" in html
    assert "recorded details for 1,000 of them and only counted the rest" in html
    assert html.count('<article class="card"') == 30
    assert "k0001, k0002, k0003" in html
    assert "<b>lost-write</b> key &#34;k0529&#34;: at 0.08" in html
    card = html.partition('<article class="card"')[2].partition("</table>")[0]
    for time in ("0.00000 s", "0.00004 s", "0.00008 s"):
        assert f'<td class="n">{time}</td>' in card


@pytest.mark.parametrize(
    ("fault", "period"),
    [
        ("power", "at 3.00 s and had been restarted by 5.00 s"),
        ("pause", "from 3.00 s to 5.00 s"),
    ],
)
def test_node_is_not_described_as_down_while_it_restarts(fault: str, period: str) -> None:
    band = Application(fault=fault, start_ns=3 * SECOND, end_ns=5 * SECOND)
    assert copies._period_text(band) == period
