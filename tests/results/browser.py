"""A headless Chromium for tests that open pages, with recording of errors and requests."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from typing import Any

import pytest

# The headless shell has the same engine, but does not draw a browser window around each page.
_PROGRAMS = ("chromium-headless-shell", "chromium", "chromium-browser")
CHROMIUM = next(filter(None, map(shutil.which, _PROGRAMS)), None)

_REMEDY = "chromium is not installed: `apt-get install chromium-headless-shell` and run again"
NEEDS_CHROMIUM = [
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason=_REMEDY),
]


class Visit:
    """An open page, with its errors and requests."""

    def __init__(self, page: Any, url: str) -> None:
        self.page = page
        self.errors: list[str] = []
        self.requests: list[str] = []
        page.on("console", lambda message: self.errors.append(message.text))
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("request", lambda request: self.requests.append(request.url))
        page.goto(url)

    def ready(self) -> Any:
        self.page.wait_for_selector("html.ready", timeout=60_000)
        return self.page


def wait_until(page: Any, condition: Callable[[], bool], seconds: float = 30.0) -> None:
    """Wait for a condition, polling from Python because the page's policy forbids ``eval``."""
    for _ in range(int(seconds / 0.02)):
        if condition():
            return
        page.wait_for_timeout(20)
    raise AssertionError(f"the condition was not met within {seconds} s")


def launch_browser() -> Iterator[Any]:
    """Yield a browser for a fixture, or skip the test if none is installed."""
    if CHROMIUM is None:
        pytest.skip(_REMEDY)
    playwright = pytest.importorskip(
        "playwright.sync_api", reason="playwright is not installed: `pip install -e .[dev]`"
    )
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        yield browser
        browser.close()
