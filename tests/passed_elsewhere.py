"""A pytest plugin that divides a suite between two machines. ``.ci/run`` loads it.

The first machine records the tests that passed. The second one runs all others, so a test that was
skipped on the first machine, or was not collected there, cannot be lost.
"""

from __future__ import annotations

from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--record-passed", metavar="FILE", help="list the passed tests in FILE")
    parser.addoption("--except-passed", metavar="FILE", help="deselect the tests in FILE")


def pytest_terminal_summary(terminalreporter, config):
    if config.option.record_passed:
        reports = terminalreporter.stats.get("passed", [])
        lines = [f"{report.nodeid}\n" for report in reports]
        Path(config.option.record_passed).write_text("".join(lines))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if config.option.except_passed:
        passed = set(Path(config.option.except_passed).read_text().splitlines())
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in passed])
        items[:] = [item for item in items if item.nodeid not in passed]
