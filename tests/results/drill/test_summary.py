"""summary.md and GitHub's step summary: size limits, escaping, and one section per drill."""

from __future__ import annotations

import fcntl
import re
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from markdown_it import MarkdownIt

from splitbrain.errors import HostError
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.drill.summary import (
    LIMIT_BYTES,
    escape,
    insert_section,
    summary,
    write_step_summary,
)
from splitbrain.results.text import visible

MARKDOWN_TAGS = {"details", "summary", "code", "br"}
LONG = 1 << 20


def render(text: str) -> str:
    return MarkdownIt("commonmark", {"html": True}).enable("table").render(text)


def test_unexpected_results_come_first(drill: DrillRecord) -> None:
    text = summary(drill)
    assert text.startswith("## ✕ drill nightly: 2 of 9 scenarios failed.")
    assert "✕ 2 failed · ! 1 error · ? 1 unknown · ⊘ 1 skipped · ✓ 4 passed" in text
    bad, good = text.split("<details>")
    rows = [
        line for line in bad.splitlines() if line.startswith("| ") and "scenario" not in line
    ]
    assert [row.split(" | ")[1] for row in rows] == ["stale", "slow", "broken", "stuck"]
    assert "<code>splitbrain run register --on sim --seed 2</code>" in rows[0]
    assert "runs/register/2026-2/report.html" in rows[0]
    assert "recovery&#45;seconds" in rows[1] or "recovery-seconds is 17.25" in rows[1]
    assert "found by some" in good
    assert "elsewhere" not in text


def test_tables_render_as_tables(drill: DrillRecord) -> None:
    page = render(summary(drill))
    assert page.count("<table>") == 2
    assert page.count("<tr>") == 2 + 4 + 5
    assert "<b>" not in page
    assert "read &lt;b&gt;3&lt;/b&gt; | 4." in page


def test_evidence_follows_the_headline_with_aligned_labels(drill: DrillRecord) -> None:
    assert (
        "INVALID: stale read on key 3<br>"
        "<code>1.250 s</code> process 7 read &lt;b&gt;3&lt;/b&gt; | 4.<br>"
        "<code>fault\xa0\xa0</code> n2 was killed<br>"
        "1 anomaly in 1,234 operations<br>"
    ) in render(summary(drill))


def without_comments(html: str) -> str:
    return re.sub(r"<!-- -->", "", html)


@settings(max_examples=30, deadline=None)
@given(data=st.data())
def test_no_value_becomes_markup(
    arbitrary_records: st.SearchStrategy[DrillRecord], data: st.DataObject
) -> None:
    text = summary(data.draw(arbitrary_records))
    page = without_comments(render(text))
    tags = set(re.findall(r"<\s*/?\s*([a-zA-Z!][^\s>/]*)", page))
    table_tags = {"h2", "h3", "p", "table", "thead", "tbody", "tr", "th", "td", "em"}
    assert tags <= MARKDOWN_TAGS | table_tags
    for row in re.findall(r"<tr>(.*?)</tr>", page, flags=re.DOTALL):
        assert len(re.findall(r"<t[dh]>", row)) in (5, 10)
    assert text.count("<details>") == text.count("</details>")


@settings(max_examples=50, deadline=None)
@given(
    text=st.text()
    | st.sampled_from(["`a`", "a|b", "<!--", "&lt;", "http://x", "www.x.y", "@z"])
)
def test_escaped_text_renders_literally(text: str) -> None:
    rendered = without_comments(
        MarkdownIt("commonmark", {"html": True}).renderInline("x" + escape(text) + "x")
    )
    assert "<" not in rendered
    assert "://" not in escape(text)
    unescaped = (
        rendered.replace("&lt;", "<")
        .replace("&gt;", ">")
        .replace("&quot;", '"')
        .replace("&amp;", "&")
    )
    assert unescaped == "x" + " ".join(visible(text).split()) + "x"


def large_drill(
    drill: DrillRecord, make_scenario: Callable[..., Any], make_run: Callable[..., Any]
) -> DrillRecord:
    runs = [make_run(seed, "invalid", sentence="INVALID: <" + "é" * 300) for seed in range(20)]
    bad = [make_scenario(f"bad {i}", *runs[:3], status="failed") for i in range(20)]
    good = [make_scenario(f"good {i}" + "é" * 400, *runs[:1]) for i in range(2000)]
    return msgspec.structs.replace(drill, scenarios=(*good, *bad))


def test_passing_rows_are_omitted_first(
    drill: DrillRecord, make_scenario: Callable[..., Any], make_run: Callable[..., Any]
) -> None:
    record = large_drill(drill, make_scenario, make_run)
    text = summary(record)
    assert len(text.encode()) <= LIMIT_BYTES < LONG
    assert text.count("| ✕ failed |") == 60
    left_out_count = int(
        re.search(r"Omitted ([\d,]+) more to keep this summary short", text)[1].replace(",", "")
    )  # type: ignore[index]
    assert text.count("| ✓ passed |") + left_out_count == 2000
    short_text = summary(record, 20_000)
    assert len(short_text.encode()) <= 20_000
    assert "more runs with unexpected results to keep this summary short" in short_text
    assert "Omitted 2,000 more to keep this summary short" in short_text
    assert summary(record, 100) == ""


def test_section_is_replaced_and_other_text_is_preserved(
    drill: DrillRecord, tmp_path: Path
) -> None:
    path = tmp_path / "summary"
    path.write_bytes(b"# of another tool, without a newline \xff")
    unfinished_drill = msgspec.structs.replace(drill, finished=False)
    write_step_summary(unfinished_drill, path)
    with path.open("ab") as file:
        file.write(b"after\n")
        write_step_summary(drill, path)
        file.write(b"still after\n")
        file.flush()
        write_step_summary(drill, path)
    text = path.read_bytes()
    assert text.startswith(b"# of another tool, without a newline \xff\n<!--")
    assert text.count(b"\n## ") == 1
    assert b"has not finished" not in text
    assert text.endswith(b"-->\nafter\nstill after\n")


def test_a_shorter_section_leaves_nothing_behind(drill: DrillRecord, tmp_path: Path) -> None:
    path = tmp_path / "summary"
    write_step_summary(drill, path)
    short_drill = msgspec.structs.replace(drill, scenarios=drill.scenarios[:1])
    write_step_summary(short_drill, path)
    assert path.read_bytes() == insert_section(b"", short_drill)


def test_writer_waits_for_the_lock(drill: DrillRecord, tmp_path: Path) -> None:
    path = tmp_path / "summary"
    writer = threading.Thread(target=write_step_summary, args=(drill, path))
    with path.open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        writer.start()
        writer.join(timeout=0.2)
        assert writer.is_alive()
        file.write(b"of another drill\n")
        file.flush()
    writer.join(timeout=10)
    assert path.read_bytes().startswith(b"of another drill\n<!--")


def test_two_drills_in_one_step_each_have_a_section(drill: DrillRecord, tmp_path: Path) -> None:
    path = tmp_path / "summary"
    other_drill = msgspec.structs.replace(
        drill, directory="store/drills/nightly/20260102T000000.000"
    )
    writers = [
        threading.Thread(
            target=lambda each=each: [write_step_summary(each, path) for _ in range(20)]
        )
        for each in (drill, other_drill)
    ]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join()
    assert path.read_text().count("## ✕ drill nightly") == 2


def test_partial_section_of_a_killed_writer_is_replaced(drill: DrillRecord) -> None:
    complete_text = insert_section(b"before\n", drill)
    for cut in range(len(b"before\n"), len(complete_text), 97):
        repaired_text = insert_section(complete_text[:cut], drill)
        assert repaired_text.endswith(complete_text.removeprefix(b"before\n")), cut
        assert repaired_text.count(b"\n## ") == 1


def test_section_shrinks_to_fit_the_remaining_space(drill: DrillRecord) -> None:
    other_sections = b"x" * 990_000 + b"\n"
    text = insert_section(other_sections, drill)
    assert text.startswith(other_sections)
    assert len(other_sections) < len(text) <= LIMIT_BYTES
    full_text = b"x" * (LIMIT_BYTES - 100) + b"\n"
    assert insert_section(full_text, drill) == full_text


def test_write_error_is_reported(drill: DrillRecord, tmp_path: Path) -> None:
    with pytest.raises(HostError, match=r"step summary .*nowhere"):
        write_step_summary(drill, tmp_path / "nowhere" / "summary")
