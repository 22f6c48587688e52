"""The served pages in a browser: searching, selecting, comparing and opening a report."""

import pytest

from tests.results.browser import NEEDS_CHROMIUM, Visit, launch_browser

from .conftest import HOSTILE, RUNS

pytestmark = NEEDS_CHROMIUM


@pytest.fixture(scope="module")
def chromium():
    yield from launch_browser()


@pytest.fixture(scope="module")
def link(serving, store):
    # Use a token, because links inside a sandboxed report must also send its cookie.
    with serving(store, "--token", "T") as link:
        yield link


def test_search_compare_and_open_a_report(chromium, link):
    visit = Visit(chromium.new_page(viewport={"width": 1200, "height": 900}), link)
    page = visit.ready()
    assert HOSTILE in page.inner_text("table.entries")
    page.fill("#query", "stale")
    page.press("#query", "Enter")
    page.wait_for_url("**/?q=stale")
    rows = page.locator("table.entries tbody tr")
    assert rows.count() == 1
    rows.get_by_text("report", exact=True).click()
    page.wait_for_selector("html.ready")
    assert "INVALID" in page.inner_text("h1")
    page.go_back()
    page.get_by_text("show all").click()
    page.wait_for_url("**/")

    compare = page.locator("#compare")
    assert compare.is_disabled()
    for time in RUNS.values():
        page.check(f"input[value='register/{time}']")
    compare.click()
    page.wait_for_url("**/compare?*")
    text = page.inner_text("main")
    older, newer = sorted(RUNS.values())
    assert 0 <= text.index(older) < text.index(newer)
    page.get_by_text(RUNS["valid"]).click()
    page.wait_for_url(f"**/runs/register/{RUNS['valid']}")
    assert visit.errors == []
    assert all(url.startswith((link.partition("?")[0], "data:")) for url in visit.requests)


def test_runs_can_be_compared_without_javascript(chromium, link):
    first, second = RUNS.values()
    page = chromium.new_page(java_script_enabled=False)
    page.goto(link)
    page.locator(f"a[href='/runs/register/{first}']").click()
    page.get_by_text("Compare with another run").click()
    page.check(f"input[value='register/{second}']")
    page.get_by_text("Compare selected runs").click()
    assert second in page.inner_text("main")
