"""Masks the secrets in pytest's reports, from which it writes its output and its JUnit file."""

from __future__ import annotations

import pytest

from splitbrain.masking import mask


def mask_report(report: pytest.TestReport) -> None:
    report.sections = mask(report.sections)
    report.user_properties = mask(report.user_properties)
    if isinstance(report.longrepr, tuple):  # the place and the reason of a skip
        report.longrepr = mask(report.longrepr)
    elif report.longrepr is not None:
        text = str(report.longrepr)
        if (masked := mask(text)) != text:
            report.longrepr = masked
