"""The output files of a drill are always complete, and an error in one does not affect others."""

from __future__ import annotations

import re
import threading
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lxml import etree

from splitbrain.errors import HostError, MalformedFile
from splitbrain.results.drill.index import index_page, matrix_of, rows_of
from splitbrain.results.drill.outputs import earlier_drills, read_drill_record, write_outputs
from splitbrain.results.drill.record import DrillRecord

FILES = {"drill.json", "junit.xml", "summary.md", "index.html"}


def test_every_file_is_written_and_the_record_round_trips(
    drill: DrillRecord, tmp_path: Path
) -> None:
    write_outputs(drill, tmp_path, summary=tmp_path / "step")
    assert {path.name for path in tmp_path.iterdir()} == FILES | {"step"}
    assert read_drill_record(tmp_path) == drill
    with pytest.raises(MalformedFile, match=r"drill\.json"):
        read_drill_record(tmp_path / "nowhere")


@settings(max_examples=15, deadline=None)
@given(data=st.data())
def test_outputs_with_hostile_text_are_well_formed(
    arbitrary_records: st.SearchStrategy[DrillRecord],
    data: st.DataObject,
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    record = data.draw(arbitrary_records)
    directory = tmp_path_factory.mktemp("drill")
    write_outputs(record, directory, summary=directory / "step")
    document = msgspec.json.decode((directory / "drill.json").read_bytes())
    assert len(document.get("scenarios", [])) == len(record.scenarios)
    etree.parse(str(directory / "junit.xml"))


def test_failure_to_write_one_file_does_not_affect_the_others(
    drill: DrillRecord, tmp_path: Path
) -> None:
    (tmp_path / "junit.xml").mkdir()
    with pytest.raises(HostError) as error:
        write_outputs(drill, tmp_path, summary=tmp_path / "nowhere" / "step")
    assert "junit.xml" in str(error.value)
    assert "step summary" in str(error.value)
    assert read_drill_record(tmp_path) == drill
    assert (tmp_path / "index.html").stat().st_size > 1000
    assert {path.name for path in tmp_path.iterdir()} == FILES


def test_reader_never_sees_a_partial_file(drill: DrillRecord, tmp_path: Path) -> None:
    short_drill = msgspec.structs.replace(drill, scenarios=drill.scenarios[:1])
    write_outputs(drill, tmp_path)
    complete_contents = {name: {(tmp_path / name).read_bytes()} for name in FILES}
    write_outputs(short_drill, tmp_path)
    for name in FILES:
        complete_contents[name].add((tmp_path / name).read_bytes())
    finished = threading.Event()
    partial_files = []

    def read() -> None:
        while not finished.is_set():
            partial_files.extend(
                n for n in FILES if (tmp_path / n).read_bytes() not in complete_contents[n]
            )

    reader = threading.Thread(target=read)
    reader.start()
    for _ in range(15):
        write_outputs(drill, tmp_path)
        write_outputs(short_drill, tmp_path)
    finished.set()
    reader.join()
    assert partial_files == []


class Page(HTMLParser):
    """The links, ids, elements and event handlers of a page."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.links: list[str] = []
        self.ids: list[str] = []
        self.tags: list[str] = []
        self.handlers: list[str] = []
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append(tag)
        for name, value in attrs:
            if name == "href" and tag == "a":
                self.links.append(value or "")
            if name == "id":
                self.ids.append(value or "")
            if name.startswith("on"):
                self.handlers.append(name)


def test_links_on_the_page_have_targets(drill: DrillRecord) -> None:
    page = Page(index_page(drill))
    assert len(page.ids) == len(set(page.ids))
    anchors = [link[1:] for link in page.links if link.startswith("#")]
    assert set(anchors) <= set(page.ids)
    reports = [link for link in page.links if "report.html" in link]
    assert "runs/register/2026-2/report.html" in reports
    assert len(reports) == 15  # of 16 runs; one could not be run
    assert "elsewhere" not in index_page(drill)


@settings(max_examples=15, deadline=None)
@given(data=st.data())
def test_no_value_becomes_an_element(
    arbitrary_records: st.SearchStrategy[DrillRecord], data: st.DataObject
) -> None:
    page = Page(index_page(data.draw(arbitrary_records)))
    assert page.tags.count("script") == 1
    assert page.handlers == []
    assert "img" not in page.tags
    assert all(re.match(r"#|runs/|\.\./", link) for link in page.links)


def test_worst_scenarios_come_first(drill: DrillRecord) -> None:
    names = [row.scenario.name for row in rows_of(drill)]
    assert names[:5] == ["stale", "slow", "broken", "stuck", "late"]


def test_matrix_groups_comparable_scenarios(drill: DrillRecord) -> None:
    matrix = matrix_of(rows_of(drill))
    assert matrix is not None
    lines = dict(matrix.lines)
    assert [key[0] for key in lines] == ["register", "cas-register", "register"]
    assert list(lines)[2][2] == ("local-leader-read",)  # it shares its fault with other lines
    column = matrix.columns.index(("partition", "sim"))
    cell = lines["register", "minitikv", ()][column]
    assert [row.scenario.name for row in cell] == ["stale", "late"]
    assert matrix.beside == 0


def test_scenarios_that_share_no_column_are_not_shown_as_a_matrix(
    drill: DrillRecord, make_scenario: Any
) -> None:
    scenarios = [
        make_scenario(f"bug {i}", bugs=(f"b{i}",), nemesis=(f"n{i}",)) for i in range(9)
    ]
    assert (
        matrix_of(rows_of(msgspec.structs.replace(drill, scenarios=tuple(scenarios)))) is None
    )
    all_scenarios = (*drill.scenarios, *scenarios)
    matrix = matrix_of(rows_of(msgspec.structs.replace(drill, scenarios=all_scenarios)))
    assert matrix is not None
    assert matrix.beside == 9


def test_earlier_drills_are_read_and_other_directories_ignored(
    drill: DrillRecord, tmp_path: Path
) -> None:
    parent = tmp_path / "nightly"
    for day in range(1, 16):
        directory = parent / f"202512{day:02}T000000.000"
        directory.mkdir(parents=True)
        write_outputs(msgspec.structs.replace(drill, started=f"day {day}"), directory)
    (parent / "20251215T000000.000" / "drill.json").write_text('{"name": "nightly", "scenar')
    (parent / "20251214T000000.000" / "drill.json").write_text('{"name": "other"}')
    (parent / "20251213T000000.000" / "drill.json").unlink()
    (parent / "notes.txt").write_text("x")
    later_directory = parent / "20270101T000000.000"
    later_directory.mkdir()
    write_outputs(drill, later_directory)
    (parent / "latest").symlink_to("20251212T000000.000")
    drill_directory = parent / "20260101T000000.000"
    drill_directory.mkdir()
    earlier = earlier_drills(drill, drill_directory)
    assert [record.started for _, record in earlier] == [f"day {day}" for day in range(3, 13)]
    write_outputs(drill, drill_directory)
    page = Page((drill_directory / "index.html").read_text())
    assert "../20251212T000000.000/index.html" in page.links
    assert earlier[0][1].counts()["failed"] == 2
