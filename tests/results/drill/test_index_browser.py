"""The index page in a real browser: search, sorting and filters, and use without JavaScript."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.results.drill.outputs import write_outputs
from splitbrain.results.drill.record import DrillRecord

pytestmark = pytest.mark.browser


@pytest.fixture
def visit(
    chromium: Any, drill: DrillRecord, tmp_path: Path
) -> Iterator[Callable[..., tuple[Any, list[str]]]]:
    """A function that opens a drill's page and returns it with its errors, dialogs and requests."""
    contexts = []

    def open_page(
        record: DrillRecord = drill, anchor: str = "", **options: Any
    ) -> tuple[Any, list[str]]:
        write_outputs(record, tmp_path)
        context = chromium.new_context(viewport={"width": 1280, "height": 900}, **options)
        contexts.append(context)
        page, errors = context.new_page(), []
        page.on("console", lambda message: errors.append(message.text))
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("dialog", lambda dialog: (errors.append(dialog.message), dialog.dismiss()))
        page.on(
            "request",
            lambda request: (
                None
                if request.url.startswith(("file:", "data:"))
                else errors.append(request.url)
            ),
        )
        page.goto((tmp_path / "index.html").as_uri() + anchor)
        return page, errors

    yield open_page
    for context in contexts:
        context.close()


def visible_scenarios(page: Any) -> list[str]:
    rows = page.locator("tbody.scenario:visible tr:first-child th")
    return [text.split("\n")[0] for text in rows.all_inner_texts()]


def test_search_sort_and_filter(visit: Callable[..., Any]) -> None:
    page, errors = visit()
    page.wait_for_selector("html.ready")
    assert visible_scenarios(page)[:4] == ["stale", "slow", "broken", "stuck"]
    page.keyboard.press("/")
    page.keyboard.type("seed 2 stale-read")
    assert visible_scenarios(page) == [
        "stale"
    ]  # a run that found its seeded bug has not failed
    assert page.locator("#hits").inner_text() == "1 of 9"
    page.keyboard.press("Escape")
    assert len(visible_scenarios(page)) == 9
    page.get_by_role("checkbox", name="passed").uncheck()
    assert visible_scenarios(page) == ["stale", "slow", "broken", "stuck", "late"]
    page.get_by_role("checkbox", name="passed").check()
    page.get_by_role("button", name="scenario", exact=True).click()
    assert visible_scenarios(page) == sorted(visible_scenarios(page))
    lost = page.get_by_role("button", name="lost")
    lost.focus()
    page.keyboard.press("Enter")
    page.keyboard.press("Enter")
    assert page.locator("th[aria-sort=descending]").inner_text().strip() == "lost"
    assert visible_scenarios(page)[0] == "stale"
    assert visible_scenarios(page)[-2:] == [
        "broken",
        "late",
    ]  # missing figures sort last in both directions
    assert errors == []


def test_copy_buttons_and_matrix_links(visit: Callable[..., Any]) -> None:
    page, errors = visit()
    page.wait_for_selector("html.ready")
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.locator("#scenario-4 li").first.get_by_role("button", name="Copy").click()
    page.get_by_text("Copied").wait_for()
    page.locator("#query").focus()
    page.keyboard.press("Control+V")
    assert page.locator("#query").input_value() == "splitbrain run register --on sim --seed 2"
    page.locator("#query").fill("nothing like it")
    assert visible_scenarios(page) == []
    # A matrix cell reveals its row even if it is filtered out
    page.locator("a.cell.unknown").click()
    page.locator("#scenario-6").wait_for()  # the event hashchange follows the click
    assert visible_scenarios(page) == ["stuck"]
    assert "UNKNOWN: no progress." in page.locator("#scenario-6 .message").inner_text()
    assert errors == []


def test_page_fits_the_window_and_paper_in_both_themes(visit: Callable[..., Any]) -> None:
    page, _ = visit()
    colors = "[getComputedStyle(document.body).color, getComputedStyle(document.body).backgroundColor]"
    for scheme, width in itertools.product(("light", "dark"), (1280, 420)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 900})
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        brightness = [
            sum(int(channel) for channel in color[4:-1].split(","))
            for color in page.evaluate(colors)
        ]
        assert (brightness[0] < brightness[1]) is (scheme == "light")

    # In print, the page is dark on white and nothing is cut off.
    page.emulate_media(media="print", color_scheme="dark")
    page.set_viewport_size({"width": 1040, "height": 700})  # A4 landscape at 96 dpi
    text_color = page.evaluate("getComputedStyle(document.querySelector('h1')).color")
    assert sum(int(channel) for channel in text_color[4:-1].split(",")) < 200
    assert page.evaluate("document.documentElement.scrollWidth") <= 1040
    assert page.locator("#query").is_hidden()
    assert page.get_by_role("button", name="Copy").count() == 0


def test_page_is_a_plain_table_without_javascript(visit: Callable[..., Any]) -> None:
    page, _ = visit(java_script_enabled=False)
    assert len(visible_scenarios(page)) == 9
    assert page.locator("#query").is_hidden()
    assert page.get_by_role("button", name="Copy").count() == 0
    stale_row = page.locator("#scenario-4")
    assert "expected valid, got INVALID: stale read on key 3" in stale_row.inner_text()
    assert stale_row.locator(".evidence dt").all_inner_texts() == ["1.250 s", "fault", "totals"]
    assert stale_row.get_by_role("link", name="report").first.get_attribute("href") == (
        "runs/register/2026-2/report.html"
    )
    message = page.locator("#scenario-1 .message").first
    assert message.is_hidden()
    page.locator("#scenario-1 summary").click()
    assert message.is_visible()


def test_hostile_text_is_escaped(
    visit: Callable[..., Any],
    drill: DrillRecord,
    make_scenario: Callable[..., Any],
    make_run: Callable[..., Any],
) -> None:
    hostile_text = "<img src=x onerror=alert(1)><script>alert(2)</script>\x00\u202e\"'>"
    run = make_run(
        1,
        "invalid",
        sentence=hostile_text,
        again=hostile_text,
        reason=hostile_text,
        kinds=(hostile_text,),
    )
    scenario = make_scenario(
        hostile_text,
        run,
        status="failed",
        workload=hostile_text,
        bugs=(hostile_text,),
        why=hostile_text,
    )
    record = msgspec.structs.replace(
        drill,
        scenarios=(scenario, make_scenario(hostile_text + "2")),
        name=hostile_text,
        command=hostile_text,
    )
    page, errors = visit(record)
    page.wait_for_selector("html.ready")
    assert "<script>alert(2)</script>␀⟨U+202E⟩" in page.locator(".message").first.inner_text()
    assert page.locator("img").count() == 0
    assert errors == []
