"""The page of a sweep: its sequence diagram, and its table of calls against faults."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from splitbrain.results.attempt_calls import AttemptComparison, calls_of, compare
from splitbrain.results.baselines import baseline_of, missing_writes_text
from splitbrain.results.runs import at_work, read_run
from splitbrain.results.stored_sweeps import read_sweep
from splitbrain.results.sweep_page import write_attempt_page, write_sweep_page
from splitbrain.results.sweep_page.diagram import diagram_of
from splitbrain.results.sweep_page.overview import overview_of
from splitbrain.results.sweep_page.table import table_of
from splitbrain.results.sweeps import SweepRecord, write_sweep

from .browser import Visit
from .sweeps import attempt, call, swept, write_attempt, write_failed_sweep


def lines(directory: Path, usual: Path | None = None) -> list[str]:
    """Return the diagram as it appears before anything is unfolded."""
    run = read_run(directory)
    calls = calls_of(run)
    comparison = compare(calls, calls_of(read_run(usual))) if usual else AttemptComparison()
    texts = []
    for stretch in diagram_of(run, calls, comparison).stretches:
        if stretch.summary:
            texts.append(f"+ {stretch.summary}")
            continue
        for row in stretch.rows:
            assert row.call or row.source == row.target
            arrow = f"{row.source} {'-x' if row.is_cut else '->'} {row.target}:"
            words = [arrow if row.call else f"[{row.source}]", row.text, row.reply]
            texts.append(" ".join(filter(None, [*words, row.mark and f"({row.mark})"])))
    return texts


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
        "bank -x worker: reply to POST /charges 200 (kill)",
        "[worker] worker-1 was killed",
        "[worker] worker-1 was restarted",
        "worker -x bank: GET /poll (dropped request)",
        "worker -> bank: B: POST /charges (pause)",
        "[worker] worker-1 was paused",
        "[worker] worker-1 was resumed",
        "bank -> worker: B: reply to POST /charges 200",
        "[client] charged_once failed: assert 2 == 1",
    ]


def test_changes_to_files_have_no_replies_and_sqlite_steps_are_folded(tmp_path: Path) -> None:
    file = {"callee": "files", "protocol": "file", "status": ""}
    step = {**file, "protocol": "sqlite", "writes": False}
    commit = call(10, "commit a.db", **file)
    recovery = [call(time_ns, "write a.db", **step) for time_ns in (30, 40, 50)]
    calls = [commit, call(20, "commit a.db", fault="kill", **file), *recovery]
    struck = write_attempt(tmp_path / "2", calls, "lost")
    assert lines(struck, write_attempt(tmp_path / "1", [commit]))[4:6] == [
        "files -x worker: end of commit a.db done (kill)",
        "+ 3 calls within SQLite",
    ]
    assert read_run(struck).result.details[:2] == (
        "  detail     worker -> files  commit a.db   done",
        "  fault      worker -> files  commit a.db   worker-1 was killed just after it",
    )


def reads(start_ns: int, count: int, **fields: Any) -> list[dict[str, Any]]:
    times = range(start_ns, start_ns + 10 * count, 10)
    return [call(time_ns, "GET /rates", writes=False, **fields) for time_ns in times]


def test_long_diagram_keeps_the_requests_the_fault_and_the_differences(tmp_path: Path) -> None:
    common = [
        *reads(10, 50, startup=True),
        call(600, "GET /cart", caller="client", writes=False, idle=True),
        *reads(1000, 3000),
    ]
    usual = [*common, call(40_000), *reads(41_000, 40), call(42_000, "POST /mail")]
    calls = [*common, call(40_000, fault="lost-reply"), *reads(50_000, 10), call(60_000)]
    paths = (
        write_attempt(tmp_path / "2", calls, "no mail"),
        write_attempt(tmp_path / "1", usual),
    )
    assert [line for line in lines(*paths) if "GET /rates" not in line][2:] == [
        "+ 50 calls during startup",
        "client -> bank: GET /cart 200",
        "+ 2,998 calls",
        "worker -> bank: POST /charges",
        "bank -x worker: reply to POST /charges 200 (lost reply)",
        "+ 38 calls (30 missing)",
        "worker -> bank: POST /mail (missing)",
        "worker -> bank: POST /charges 200 (repeated)",
        "[client] charged_once failed: no mail",
    ]


def write_compared_sweep(directory: Path, struck: list[dict[str, Any]]) -> SweepRecord:
    """Attempt 1 has migrated the schema, 2 is the last recording that passed, and 4 has a fault."""
    startup = [call(3, "CREATE TABLE t", startup=True), call(4, "GET /version", startup=True)]
    usual = [
        call(10, "PUT /order", caller="client"),
        call(20),
        *(call(30 + n, f"GET /{n}", writes=False) for n in range(300)),
        call(400, "UPDATE stock", status="UPDATE 1"),
        call(500, "POST /mail"),
        call(600, "GET /poll", idle=True),
    ]
    poll = call(2, "GET /poll", startup=True)  # not yet known to be idle
    for name, calls in {
        "1": [poll, *startup, *usual],
        "2": startup[1:] + usual,
        "3": [],
    }.items():
        write_attempt(directory / "runs" / name, calls)
    write_attempt(directory / "runs/4", struck, "assert mailed\n" + "where\n" * 20)
    results = ("passed", "passed", "error")
    recordings = [attempt(n, each, purpose="recording") for n, each in enumerate(results, 1)]
    record = SweepRecord(
        name="test",
        verdict="invalid",
        sentence="INVALID: " + "a long headline " * 8,
        details=(*read_run(directory / "runs/4").result.details, "4 attempts"),
        attempts=(*recordings, attempt(4, "failed", ("lost-reply", 0))),
        failure=4,
        repeat_command="pytest " * 100,
    )
    write_sweep(directory, record)
    return record


STRUCK = [
    call(10, "PUT /order", caller="client"),
    call(20, fault="lost-reply", effect="succeeded"),
    call(30),
    *(call(40 + n, f"POST /refunds/{n}") for n in range(100)),
    call(400, "UPDATE stock", status="UPDATE 0"),
]


def test_overview_shows_every_kind_of_difference_from_the_last_recording(
    tmp_path: Path,
) -> None:
    record = write_compared_sweep(tmp_path, STRUCK)
    calls = calls_of(read_run(tmp_path / "runs/4"))
    baseline = baseline_of(record, tmp_path, calls)
    assert baseline.number == 2
    groups = overview_of(calls, compare(calls, baseline.calls))
    firsts = [(group, group.lines[0]) for group in groups if group.shown]
    assert [
        (group.heading, group.total, line.call.shape, line.usual, line.actual)
        for group, line in firsts
    ] == [
        ("test's request", 1, "PUT /order", "200", "200"),
        ("fault", 1, "POST /charges", "200", "the reply was lost"),
        ("missing", 301, "POST /mail", "200", "not made"),
        ("repeated", 1, "POST /charges", "200", "lost reply, 200"),
        ("new", 100, "POST /refunds/0", "not made", "200"),
        ("other reply", 1, "UPDATE stock", "UPDATE 1", "UPDATE 0"),
    ]
    assert missing_writes_text(record, tmp_path, 4).startswith(
        "worker -> bank POST /mail, which"
    )
    assert "compared with attempt 2" in write_attempt_page(tmp_path / "runs/4").read_text()
    assert "compared with" not in write_attempt_page(tmp_path / "runs/1").read_text()


@pytest.mark.browser
def test_differences_fit_the_first_screen_and_labels_avoid_lifelines(
    tmp_path: Path, chromium: Any
) -> None:
    statement = f"INSERT INTO t ({'a_column, ' * 40}last) VALUES (?)"
    write_compared_sweep(tmp_path, [*STRUCK, call(21, "INSERT #1", statement=statement)])
    page = chromium.new_page(viewport={"width": 1280, "height": 800})
    assert Visit(page, write_sweep_page(tmp_path).as_uri()).errors == []
    overview = page.locator(".overview").first.bounding_box()
    assert overview["y"] + overview["height"] <= 800
    lifelines = page.locator("#fault .tracks").bounding_box()
    label = page.locator(".label code", has_text="INSERT INTO").first.bounding_box()
    assert lifelines["x"] + lifelines["width"] <= label["x"] < 1280 - label["width"]
    assert statement in page.inner_text("#sequence")
    assert "This call took effect: bank reported success (200)." in page.inner_text("#attempt")
    page.locator(".statement summary").first.click()
    assert statement in page.inner_text("#attempt")
    page.set_viewport_size({"width": 380, "height": 800})
    assert page.evaluate("document.documentElement.scrollWidth") == 380


def test_startup_is_compared_with_a_recording_that_has_all_of_it(tmp_path: Path) -> None:
    record = write_compared_sweep(
        tmp_path, [call(4, "GET /version", startup=True, fault="kill")]
    )
    assert missing_writes_text(record, tmp_path, 4).startswith("worker -> bank CREATE TABLE t")
    shutil.rmtree(tmp_path / "runs/1")
    shutil.rmtree(tmp_path / "runs/2")
    assert "compared with" not in write_sweep_page(tmp_path).read_text()
    write_attempt(tmp_path / "runs/2", [call(10)])  # older versions stored no startup here
    assert "The startup is not compared" in write_sweep_page(tmp_path).read_text()


def test_only_an_attempt_that_ran_alone_can_fail(tmp_path: Path) -> None:
    parallel = {"is_parallel": True, "depth": "writes"}
    write_failed_sweep(
        tmp_path,
        depth="calls",
        attempts=(
            attempt(1, "failed", ("kill", 0), **parallel),
            attempt(2, "failed", ("lost-reply", 0), **parallel),
            attempt(3, "passed", ("kill", 0), purpose="retry", depth="writes"),
        ),
        remaining=(
            attempt(0, None, ("pause", 0), depth="calls"),
            attempt(0, None, ("kill", 0), ("kill", 0), depth="full"),
        ),
    )
    table = table_of(read_sweep(tmp_path))
    assert table.depths == {
        "writes": {"passed": 1, "undecided": 1},
        "calls": {"not run": 1},
        "full": {"beyond depth": 1},
    }
    assert "1 attempt did not pass beside others" in write_sweep_page(tmp_path).read_text()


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
    rows = [row for part in table_of(record).parts for row in part.rows]
    assert [
        [[(it.status, it.decisive.number) for it in cell] for cell in row.cells.values()]
        for row in rows
    ] == [[[("passed", 2)], [("unconfirmed", 3)]], [[], [("error", 5)]], [[("not run", 0)], []]]
    assert list(rows[1].after) == ["a lost reply at worker → bank A"]


def test_page_of_thousands_of_attempts_is_small_and_keeps_the_failure(tmp_path: Path) -> None:
    attempts = [attempt(n + 3, "passed", ("kill", n)) for n in range(3000)]
    attempts.append(attempt(2, "failed", ("lost-reply", 2999)))
    calls = tuple(swept(f"GET /{n}") for n in range(3000))
    write_failed_sweep(tmp_path, calls=calls, attempts=tuple(attempts))
    html = write_sweep_page(tmp_path).read_text()
    assert "GET /2999" in html
    assert "omits 2,599 rows" in html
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
