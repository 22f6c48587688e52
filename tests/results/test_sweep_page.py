"""The page of a sweep: its sequence diagram, and its table of calls against faults."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from splitbrain.results.runs import at_work, read_run
from splitbrain.results.sweep_page import write_attempt_page, write_sweep_page
from splitbrain.results.sweep_page.diagram import diagram_of
from splitbrain.results.sweep_page.table import table_of
from splitbrain.results.sweeps import SweepRecord

from .sweeps import attempt, call, swept, write_attempt, write_failed_sweep


def lines(directory: Path) -> list[str]:
    rows = diagram_of(read_run(directory)).rows
    return [
        f"{row.source} {'-x' if row.is_cut else '->'} {row.target}: {row.label}"
        if row.kind in ("request", "reply")
        else f"[{row.source}] {row.label}"
        for row in rows
    ]


def test_diagram_shows_each_fault_where_it_struck(tmp_path: Path) -> None:
    calls = [
        call(10, fault="kill"),
        call(30, "GET /poll", idle=True),
        call(40, "GET /poll", idle=True, fault="dropped-request", replied_ns=None),
        call(50, fault="pause", replied_ns=70, actor="B"),
    ]
    nemesis = [(16, "start-kill"), (20, "stop-kill"), (51, "start-pause"), (90, "stop-pause")]
    assert lines(write_attempt(tmp_path, calls, "assert 2 == 1\nmore", nemesis)) == [
        "[client] order began",
        "[client] order returned",
        "worker -> bank: POST /charges",
        "bank -x worker: 200 (kill)",
        "[worker] worker-1 was killed",
        "[worker] worker-1 was restarted",
        "worker -x bank: GET /poll (dropped request)",
        "worker -> bank: B: POST /charges (pause)",
        "[worker] worker-1 was paused",
        "[worker] worker-1 was resumed",
        "bank -> worker: B: 200",
        "[client] charged_once failed: assert 2 == 1",
    ]


def test_long_diagram_keeps_the_fault_and_its_retry(tmp_path: Path) -> None:
    calls = [call(10 * n, "GET /rates", writes=False) for n in range(1, 2001)]
    calls += [call(10_001, fault="lost-reply"), call(19_001)]
    shown = lines(write_attempt(tmp_path, calls, "assert 2 == 1"))
    assert len(shown) < 210
    assert shown.count("worker -> bank: POST /charges") == 2
    assert sum(int(line.split()[1]) for line in shown if line.endswith("omitted")) == 1902


def test_table_combines_retries_and_places_second_faults() -> None:
    record = SweepRecord(
        name="test",
        faults=("lost-reply", "kill"),
        calls=(swept("A"), swept("B"), swept("A", is_recovery=True)),
        attempts=(
            attempt(1, "missed", ("lost-reply", 0)),
            attempt(2, "passed", ("lost-reply", 0), purpose="retry"),
            attempt(3, "failed", ("kill", 0)),
            attempt(4, "passed", ("kill", 0), purpose="confirmation"),
            attempt(5, "error", ("lost-reply", 0), ("kill", 2)),
        ),
        remaining=(attempt(0, None, ("lost-reply", 1)),),
    )
    rows = table_of(record).rows
    assert [
        [[(it.status, it.decisive.number) for it in cell] for cell in row.cells.values()]
        for row in rows
    ] == [[[("passed", 2)], [("unconfirmed", 3)]], [[("not run", 0)], []], [[], [("error", 5)]]]
    assert list(rows[2].after) == ["a lost reply at worker → bank A"]


def test_page_of_thousands_of_attempts_is_small_and_keeps_the_failure(tmp_path: Path) -> None:
    attempts = [attempt(n + 3, "passed", ("kill", n)) for n in range(3000)]
    attempts.append(attempt(2, "failed", ("lost-reply", 2999)))
    calls = tuple(swept(f"GET /{n}") for n in range(3000))
    write_failed_sweep(tmp_path, calls=calls, attempts=tuple(attempts))
    html = write_sweep_page(tmp_path).read_text()
    assert "GET /2999" in html
    assert "omits 2,600 calls" in html
    assert len(html) < 250_000


def test_pages_escape_all_text_and_link_only_to_existing_pages(tmp_path: Path) -> None:
    text = "</svg></pre><img src=x>\u202e"
    write_failed_sweep(tmp_path, text, name=text, repeat_command=text)
    assert "runs/1/report.html" not in write_sweep_page(tmp_path).read_text()
    write_attempt_page(tmp_path / "runs/1")
    for page in (write_attempt_page(tmp_path / "runs/2"), write_sweep_page(tmp_path)):
        html = page.read_text()
        assert "last words: &lt;/svg&gt;" in html
        assert "<img" not in html
        assert "\u202e" not in html
    assert 'href="runs/1/report.html"' in html


@pytest.mark.parametrize("verdict", ["valid", "unknown"])
def test_page_without_a_failing_attempt_has_the_table(tmp_path: Path, verdict: Any) -> None:
    write_failed_sweep(tmp_path, verdict=verdict, failure=None, repeat_command="")
    html = write_sweep_page(tmp_path).read_text()
    assert f'<body class="{verdict}">' in html
    assert 'id="calls"' in html
    assert 'id="attempt"' not in html


def test_page_of_an_unfinished_or_incomplete_sweep(tmp_path: Path) -> None:
    write_failed_sweep(tmp_path, verdict=None)
    with at_work(tmp_path):
        assert "is still running (2 attempts" in write_sweep_page(tmp_path).read_text()
    shutil.rmtree(tmp_path / "runs")
    html = write_sweep_page(tmp_path).read_text()
    assert "did not finish" in html
    assert "Attempt 2 cannot be shown" in html
