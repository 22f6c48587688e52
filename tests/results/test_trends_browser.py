"""The trends page in a headless browser."""

from __future__ import annotations

from pathlib import Path

from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.trends import trend_page

from .browser import NEEDS_CHROMIUM, Visit
from .conftest import HOSTILE

pytestmark = NEEDS_CHROMIUM


def test_hostile_text_is_escaped_and_nothing_is_loaded(chromium, tmp_path: Path):
    texts = [value for value in HOSTILE if isinstance(value, str)]
    entries = [
        StoreEntry(
            kind="run", path=text, name=text, system=text, substrate=text, faults=(text,),
            bug=text, commit=text, sentence=text, verdict="invalid", time_s=float(n),
            rate=5.0, p50_ms=1.0,
        )
        for n, text in enumerate(texts)
    ]  # fmt: skip
    file = tmp_path / "trend.html"
    file.write_bytes(trend_page(entries, title=texts[0]).encode())
    visit = Visit(chromium.new_page(), file.as_uri())
    assert visit.errors == []
    assert visit.requests == [file.as_uri()]
    assert visit.page.locator("script, iframe, img").count() == 0
    links = visit.page.locator("main a").evaluate_all(
        "links => links.map(link => link.getAttribute('href'))"
    )
    assert all(link.startswith("/runs/") for link in links)
    for width in (1200, 400):
        visit.page.set_viewport_size({"width": width, "height": 800})
        assert visit.page.locator("html").evaluate("html => html.scrollWidth") <= width
