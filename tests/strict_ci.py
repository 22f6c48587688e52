"""A pytest plugin that enforces the CI rules. ``.ci/run`` loads it with ``-p tests.strict_ci``.

CI installs everything that the tests need, so a test that is skipped because of missing software
counts as a failure. The skip reason must contain the word "install", as in "apt install
etcd-server".

Tests that start real processes can lose a race on a busy machine. If only such tests failed,
``--retry-list FILE`` writes their IDs to that file. Any other failure is a defect and is not
retried.
"""

from __future__ import annotations

import gc
import sys
from pathlib import Path

import pytest

PROCESS_MARKERS = {"processes", "docker", "ssh", "browser", "interop"}

_failures: list[pytest.TestReport | pytest.CollectReport] = []


def pytest_addoption(parser):
    parser.addoption(
        "--retry-list",
        type=Path,
        metavar="FILE",
        help="list the failed tests in FILE if all of them start real processes",
    )


def _reject_missing_software(report):
    if report.skipped and not hasattr(report, "wasxfail"):
        _, _, reason = report.longrepr
        if "install" in reason.lower():
            report.outcome = "failed"
            report.longrepr = f"CI must install what this test needs. {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return _reject_missing_software((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    markers = {marker.name for marker in item.iter_markers()}
    report.may_retry = report.failed and bool(markers & PROCESS_MARKERS)
    return _reject_missing_software(report)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown():
    """Release a failed test's resources now, so that a ResourceWarning cannot fail a later test."""
    if hasattr(sys, "last_value"):
        for name in ("last_type", "last_value", "last_traceback", "last_exc"):
            vars(sys).pop(name, None)
        gc.collect()


def pytest_runtest_logreport(report):
    if report.failed:
        _failures.append(report)


pytest_collectreport = pytest_runtest_logreport


def pytest_sessionfinish(session, exitstatus):
    path = session.config.option.retry_list
    is_worker = hasattr(session.config, "workerinput")
    if path is None or is_worker or exitstatus != pytest.ExitCode.TESTS_FAILED:
        return
    if all(getattr(report, "may_retry", False) for report in _failures):
        path.write_text("".join(sorted({f"{report.nodeid}\n" for report in _failures})))
