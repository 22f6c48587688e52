"""The report in a real browser: it works, makes no requests, and is readable without JavaScript."""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.results.report import ReportData, write_report
from splitbrain.results.report.frame import frame_of

from .browser import NEEDS_CHROMIUM, Visit, wait_until
from .conftest import RUNS

pytestmark = NEEDS_CHROMIUM

Recorded = Callable[[str], ReportData]
Open = Callable[..., Any]


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("pages")


@pytest.fixture
def visit(chromium: Any, recorded: Recorded, pages: Path) -> Iterator[Open]:
    """A function that opens a run's report. The teardown checks for errors and requests."""
    visits: list[Visit] = []

    def open_page(name: str, hash_: str = "", **options: Any) -> Any:
        path = pages / f"{name}.html"
        if not path.exists():
            write_report(path, recorded(name))
        context = chromium.new_context(viewport={"width": 1280, "height": 1000}, **options)
        visits.append(Visit(context.new_page(), path.as_uri() + hash_))
        return (
            visits[-1].ready() if options.get("java_script_enabled", True) else visits[-1].page
        )

    yield open_page
    for visit in visits:
        visit.page.context.close()
        assert visit.errors == []
        file_urls = [url for url in visit.requests if not url.startswith(("data:", "blob:"))]
        assert [url.split(":")[0] for url in file_urls] == ["file"]


def hits(page: Any) -> int:
    """Return the number of matches, such as 180 for "1-50 of 180 in this time range"."""
    hits_text = page.locator("#hits").inner_text().split(" in this time range")[0]
    return int(hits_text.split(" of ")[-1].replace(",", "") or -1)


def view(page: Any) -> tuple[float, float]:
    """Return the start and width of the charts' time range in milliseconds."""
    page.wait_for_timeout(80)
    starts = page.evaluate(
        "[...document.querySelectorAll('.strip:not(.axis) svg')]"
        ".map(svg => svg.getAttribute('viewBox').split(' ').slice(0, 3).join())"
    )
    assert len(set(starts)) == 1, "all charts zoom together"
    start, _, width = map(float, starts[0].split(","))
    return start, width


@pytest.mark.parametrize("name", RUNS)
def test_page_starts_with_the_verdict(visit: Open, recorded: Recorded, name: str) -> None:
    page = visit(name, java_script_enabled=False)
    assert page.locator("h1 .word").inner_text() == recorded(name).result.verdict.upper()
    assert page.locator("h1 .sentence").is_visible()


def test_page_fits_the_window_in_light_and_dark_themes(visit: Open) -> None:
    page = visit("stale-read")
    colors = "[getComputedStyle(document.body).color, getComputedStyle(document.body).backgroundColor]"
    for scheme, width in itertools.product(("light", "dark"), (1280, 420)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 900})
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        text_color, background = (
            sum(int(channel) for channel in color[4:-1].split(","))
            for color in page.evaluate(colors)
        )
        assert (text_color < background) is (scheme == "light")


def test_clicking_an_operation_opens_its_details(visit: Open, recorded: Recorded) -> None:
    page = visit("stale-read")
    detail = page.locator("#detail")
    assert detail.is_hidden()
    row = page.locator("#anomaly-1 tr.culprit")
    index = int(row.get_attribute("data-op"))
    row.locator("td").nth(4).click()
    assert f"Operation #{index}" in detail.inner_text()
    assert "partitioned from" in detail.inner_text()
    assert page.evaluate("location.hash") == f"#op={index}"
    page.keyboard.press("Escape")
    assert detail.is_hidden()
    assert page.evaluate("location.hash") == ""
    page.locator("#anomaly-1 .picture a.culprit rect").first.click()
    assert f"Operation #{index}" in detail.inner_text()
    page.keyboard.press("Escape")
    page.locator("#anomaly-1 button[data-show]").click()
    wait_until(page, lambda: "#t=" in page.url)

    # Operations in the timeline can also be opened.
    data = recorded("stale-read")
    frame = frame_of(data.history)
    (frame_row,) = frame.rows_of([index])
    lane = frame.process[frame_row] % data.spec.concurrency  # type: ignore[union-attr]
    page.locator("#strip-timeline").scroll_into_view_if_needed()
    box = page.locator("#strip-timeline .plot").bounding_box()
    start, width = view(page)
    middle_ms = (frame.start_ns[frame_row] + frame.latency_ns[frame_row] / 2) / 1e6
    page.mouse.move(
        box["x"] + (middle_ms - start) / width * box["width"], box["y"] + (lane + 0.5) * 14
    )
    wait_until(page, lambda: f"#{index} process" in page.locator("#tip").inner_text())
    page.mouse.down()
    page.mouse.up()
    wait_until(page, lambda: f"Operation #{index}" in detail.inner_text())


def test_search_and_filters_narrow_the_list(visit: Open) -> None:
    page = visit("valid")
    wait_until(page, lambda: hits(page) > 0)
    all_hits, rows = hits(page), page.locator("#results tbody tr")

    def search(selector: str, text: str) -> list[list[str]]:
        hits_text = page.locator("#hits").inner_text()
        set_value = (
            page.locator(selector).select_option
            if "filter" in selector
            else page.locator(selector).fill
        )
        set_value(text)
        wait_until(page, lambda: page.locator("#hits").inner_text() != hits_text)
        return [
            line.split("\t") for line in page.locator("#results tbody").inner_text().split("\n")
        ]

    assert page.locator("#earlier").is_disabled()
    first_index = rows.first.get_attribute("data-op")
    page.click("#later")
    assert rows.first.get_attribute("data-op") != first_index
    assert page.locator("#hits").inner_text().startswith("51\u2013100 of ")
    assert {row[5] for row in search("#query", "write key:3")} == {"write"}
    assert {row[6] for row in search("#query", "key:3")} == {"3"}
    assert {row[3] for row in search("#query", "process:1")} == {"1"}
    assert [row[0].split("\u2013")[0] for row in search("#query", f"#{first_index}")] == [
        first_index
    ]
    search("#query", "no-such-thing")
    assert hits(page) == 0
    page.locator("#clear").click()
    wait_until(page, lambda: hits(page) == all_hits)
    assert {row[5] for row in search("#filter-f", "write")} == {"write"}
    writes = hits(page)
    search("#filter-outcome", "info")
    assert 0 < hits(page) < writes < all_hits


def test_link_finds_an_operation_by_either_of_its_events(
    visit: Open, recorded: Recorded
) -> None:
    data = recorded("lost-write")
    completion = data.result.evidence[0].ops[0]
    frame_row = frame_of(data.history).rows_of([completion])[0]
    index = frame_of(data.history)[frame_row].begin.index
    page = visit("lost-write", f"#op={completion}")
    wait_until(page, lambda: f"Operation #{index}\n" in page.locator("#detail").inner_text())
    wait_until(page, lambda: page.locator("#range").inner_text() != "")
    first = frame_of(data.history)[0].begin.index
    for event in (first, index):
        page.evaluate(f"location.hash = '#op={event}'")
        wait_until(
            page,
            lambda event=event: f"Operation #{event}\n" in page.locator("#detail").inner_text(),
        )


def test_dragging_zooms_all_charts_filters_the_list_and_updates_the_url(
    visit: Open, recorded: Recorded
) -> None:
    page = visit("valid")
    wait_until(page, lambda: hits(page) > 0)
    all_hits, (_, full_width) = hits(page), view(page)
    page.locator("#strip-rate .plot").scroll_into_view_if_needed()
    box = page.locator("#strip-rate .plot").bounding_box()
    page.mouse.move(box["x"] + box["width"] * 0.25, box["y"] + 30)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"] * 0.5, box["y"] + 30, steps=4)
    page.mouse.up()
    wait_until(page, lambda: "#t=" in page.url and hits(page) < all_hits)
    start, width = view(page)
    assert (start, width) == (
        pytest.approx(full_width / 4, rel=0.02),
        pytest.approx(full_width / 4, rel=0.02),
    )
    assert " to " in page.locator("#range").inner_text()
    assert "In this time range" in page.locator("#figures").inner_text()
    selected_hits = hits(page)
    second_page = visit("valid", "#" + page.url.split("#")[1])
    wait_until(second_page, lambda: hits(second_page) == selected_hits)

    page.locator("#strips").focus()
    page.keyboard.press("+")
    assert view(page)[1] == pytest.approx(width / 2, rel=0.01)
    page.keyboard.press("ArrowRight")
    assert view(page)[0] > start
    page.keyboard.press("Escape")
    wait_until(page, lambda: hits(page) == all_hits and "#t=" not in page.url)
    assert view(page) == (0, full_width)


def test_zooming_in_draws_every_operation(visit: Open, recorded: Recorded) -> None:
    page = visit("valid", "#t=1.0-1.4")
    start, width = view(page)
    drawn = page.locator("canvas").get_attribute("data-drawn")
    visible_intervals = [
        i
        for i in frame_of(recorded("valid").history)
        if i.start_ns / 1e6 <= start + width and i.until_ns(0) / 1e6 >= start
    ]
    assert width == pytest.approx(400)
    assert f"ok:{sum(i.outcome == 'ok' for i in visible_intervals)}" in drawn.split()
    assert len(visible_intervals) > 3


def test_timeline_can_be_grouped_by_node_or_key(visit: Open) -> None:
    page = visit("valid")
    for rows, label in (("n", "by node"), ("k", "by key"), ("w", "by worker")):
        button = page.locator(f"button[data-rows={rows}]")
        assert button.inner_text() == label
        button.click()
        assert button.get_attribute("aria-pressed") == "true"
        canvas = page.locator("#strip-timeline canvas[aria-label]")
        wait_until(
            page, lambda canvas=canvas, label=label: label in canvas.get_attribute("aria-label")
        )


def test_evidence_can_be_copied_and_downloaded(visit: Open, tmp_path: Path) -> None:
    grants = ["clipboard-read", "clipboard-write"]
    page = visit("stale-read", accept_downloads=True, permissions=grants)
    starts = {".command button": "splitbrain run ", "[data-copy=lines-1]": '{"index":'}
    for selector, start in starts.items():
        copy_button = page.locator(selector).first
        copy_button.click()
        wait_until(page, lambda copy_button=copy_button: copy_button.inner_text() == "Copied")
        assert page.evaluate("navigator.clipboard.readText()").startswith(start)
    with page.expect_download() as download:
        page.click("#anomaly-1 button[data-save]")
    download.value.save_as(tmp_path / "saved.json")
    assert download.value.suggested_filename == "anomaly-1.json"
    assert len({op["key"] for op in json.loads((tmp_path / "saved.json").read_text())}) == 1

    # Without the Clipboard API, the page uses execCommand. If that fails, it selects the text.
    page.evaluate("Object.defineProperty(navigator, 'clipboard', {value: undefined}) && null")
    page.click("#anomaly-1 [data-copy=text-1]")
    wait_until(page, lambda: page.locator("[data-copy=text-1]").inner_text() == "Copied")
    page.evaluate("document.execCommand = () => false")
    page.click("#anomaly-1 [data-copy=edn-1]")
    wait_until(page, lambda: ":type :invoke" in page.evaluate("getSelection().toString()"))


def test_report_is_readable_without_javascript(visit: Open, recorded: Recorded) -> None:
    page = visit("stale-read", java_script_enabled=False)
    assert page.locator("h1 .word").inner_text() == "INVALID"
    anomaly = recorded("stale-read").result.evidence[0]
    assert anomaly.explanation[1:60] in page.locator("#anomaly-1").text_content()
    assert page.locator(".banner .evidence").is_visible()
    assert page.locator("#anomaly-1 .evidence").count() == 0
    involved, everyone = page.locator("#anomaly-1 .picture").all()
    assert (involved.is_visible(), everyone.is_visible()) == (True, False)
    assert involved.locator(".row").count() < everyone.locator(".row").count()
    assert page.locator("#strip-timeline .segments.ok").get_attribute("d").startswith("M")
    assert "term " in page.locator("#strip-leaders .over").inner_text()
    assert page.locator("#faults table").first.is_visible()
    page.locator("summary", has_text="Versions of key").first.click()
    assert page.locator("#anomaly-1 .versions").is_visible()
    assert "Zoom and search need JavaScript" in page.locator("noscript").inner_text()
    for control in ("#query", ".toolbar", "button[data-copy]", "#results"):
        assert page.locator(control).first.is_hidden()


def test_all_controls_are_reachable_by_keyboard(visit: Open) -> None:
    page = visit("lost-write")
    controls = {"Copy", "#anomalies", "lines-1", "in", "all", "strips", "query"}
    reached: set[str] = set()
    for _ in range(90):
        if controls <= reached:
            break
        page.keyboard.press("Tab")
        reached.add(
            page.evaluate(
                "(e => e.id || e.dataset?.copy || e.dataset?.zoom || e.getAttribute('href')"
                " || e.textContent)(document.activeElement)"
            )
        )
    assert controls <= reached
    page.locator("#strips").focus()
    page.keyboard.press("n")
    wait_until(page, lambda: page.locator("#current").inner_text().startswith("anomaly 1 of"))
    assert page.locator("#detail").is_visible()


# --- hostile texts -------------------------------------------------------------------------------


def test_hostile_values_are_displayed_and_never_executed(
    chromium: Any, tmp_path: Path, hostile: ReportData
) -> None:
    visit = Visit(chromium.new_page(), write_report(tmp_path / "h.html", hostile).as_uri())
    dialogs: list[str] = []
    visit.page.on("dialog", lambda dialog: (dialogs.append(dialog.message), dialog.dismiss()))
    page = visit.ready()
    card_text = page.locator("#anomaly-1").text_content()
    texts = [
        op.value for op in hostile.history if op.type == "invoke" and isinstance(op.value, str)
    ]
    assert all(text in card_text for text in texts[:7])
    for escaped in ("nul ␀ bell ␇ escape ␛[31m", "⟨U+D800⟩ ⟨U+DFFF⟩", "⟨U+202E⟩", "⟨U+2028⟩"):
        assert escaped in card_text
    # The script also displays them, in the list, the detail panel and the tooltip.
    page.fill("#query", "onerror")
    wait_until(page, lambda: page.locator("#results tbody tr").count() == 1)
    page.locator("#results tbody td").first.click()
    assert texts[1] in page.locator("#detail").inner_text()
    page.locator("#strip-timeline .plot").hover()
    page.keyboard.press("n")
    page.wait_for_timeout(200)
    assert page.evaluate("typeof window.splitbrainRan") == "undefined"
    assert page.evaluate("typeof ({}).splitbrainRan") == "undefined"
    assert page.locator("iframe, img, main script:not([type='application/json'])").count() == 0
    assert (dialogs, visit.errors) == ([], [])
    assert [url for url in visit.requests if not url.startswith(("file:", "data:"))] == []
    page.close()


def test_repeats_are_collapsed_until_a_link_leads_to_them(
    visit: Open, hostile: ReportData, pages: Path
) -> None:
    one_kind = tuple(replace(each, kind="stale-read") for each in hostile.result.anomalies)
    result = replace(hostile.result, anomalies=one_kind, checkers={})
    write_report(pages / "many.html", replace(hostile, result=result))
    page = visit("many")
    repeat = page.locator(".repeats .card").first
    assert not repeat.is_visible()
    page.locator(f'a[rel=next][href="#{repeat.get_attribute("id")}"]').click()
    assert repeat.is_visible()
