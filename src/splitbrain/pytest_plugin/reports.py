"""Locates splitbrain's reports, and completes those from which pytest writes its own output."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

from splitbrain.masking import mask

ENDS_SESSION: Final = (KeyboardInterrupt, pytest.exit.Exception)


def results_directory(config: pytest.Config) -> Path:
    directory = config.getoption("--splitbrain-results-dir", None)
    directory = directory or getattr(
        config.known_args_namespace, "splitbrain_results_dir", None
    )
    if directory is not None:
        return Path(config.invocation_params.dir, directory)
    directory = config.getini("splitbrain_results_dir") or "store"
    return Path(config.rootpath, directory)


def log_reports(
    item: pytest.Item, next_item: pytest.Item | None, reports: list[pytest.TestReport]
) -> None:
    """Tear down the fixtures that the next test does not need, and log a test's reports."""
    teardown = pytest.CallInfo.from_call(
        lambda: item.session._setupstate.teardown_exact(next_item),
        "teardown",
        reraise=ENDS_SESSION,
    )
    has_teardown = reports[-1].when == "teardown"
    if not has_teardown or (teardown.excinfo and not reports[-1].failed):
        reports = [report for report in reports if report.when != "teardown"]
        reports.append(pytest.TestReport.from_item_and_call(item, teardown))
    for report in reports:
        mask_report(report)
        item.ihook.pytest_runtest_logreport(report=report)


def mask_report(report: pytest.TestReport) -> None:
    report.sections = mask(report.sections)
    report.user_properties = mask(report.user_properties)
    if isinstance(report.longrepr, tuple):  # the place and the reason of a skip
        report.longrepr = mask(report.longrepr)
    elif report.longrepr is not None:
        text = str(report.longrepr)
        if (masked := mask(text)) != text:
            report.longrepr = masked
