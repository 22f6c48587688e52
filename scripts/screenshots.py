"""Regenerates the images in docs/images: ``python -m scripts.screenshots``.

The run is simulated with a fixed seed, so it matches the verdict that the README shows.

Given the directory of a failed sweep of examples/orders, the script regenerates only sweep.png.
"""

from __future__ import annotations

import contextlib
import shutil
import sys
import tempfile
from pathlib import Path

from playwright.sync_api import sync_playwright

import splitbrain
from splitbrain.results.sweep_page import write_sweep_page

IMAGES = Path(__file__).parents[1] / "docs" / "images"


def main() -> None:
    """Run the README's failing test, and capture its report in headless Chromium."""
    chromium = shutil.which("chromium") or shutil.which("chromium-headless-shell")
    if chromium is None:
        raise SystemExit("Chromium is not installed; run `apt install chromium`")
    if sys.argv[1:]:
        _capture_sweep(Path(sys.argv[1]), chromium)
        return
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        result = splitbrain.run(
            "register",
            on="sim",
            nemesis="partition",
            bugs="ack-on-append",
            time_limit=20,
            seed=1,
        )
        assert result.invalid, result
        assert result.report is not None
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=chromium)
            page = browser.new_page(
                viewport={"width": 1200, "height": 800}, color_scheme="light"
            )
            page.goto(result.report.resolve().as_uri())
            page.screenshot(path=IMAGES / "report.png")
            page.evaluate(
                "document.querySelector('#time').scrollIntoView({behavior: 'instant'})"
            )
            page.screenshot(path=IMAGES / "timeline.png")


def _capture_sweep(directory: Path, chromium: str) -> None:
    """Capture the verdict, the differences and the sequence diagram."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium)
        page = browser.new_page(viewport={"width": 1200, "height": 1466}, color_scheme="light")
        page.goto(write_sweep_page(directory).resolve().as_uri())
        page.screenshot(path=IMAGES / "sweep.png")


if __name__ == "__main__":
    main()
