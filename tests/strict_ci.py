"""A pytest plugin that enforces the CI rules. ``.ci/run`` loads it with ``-p tests.strict_ci``.

CI installs everything that the tests need, so a test that is skipped because of missing software
counts as a failure. The skip reason must contain the word "install", as in "apt install
etcd-server".
"""

from __future__ import annotations

import pytest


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
def pytest_runtest_makereport():
    return _reject_missing_software((yield))
