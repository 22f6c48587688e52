"""The warnings of a sweep, for the summaries of pytest and of GitHub Actions."""

from __future__ import annotations

import contextlib
import html
import os
from typing import Final

from splitbrain.masking import mask
from splitbrain.results.sweeps import SweepRecord, blind_check_warning
from splitbrain.results.text import plural, shorten, visible

STEP_SUMMARY: Final = "GITHUB_STEP_SUMMARY"
_LENGTH_MAX: Final = 500


def warnings_of(record: SweepRecord) -> list[str]:
    """Return the reasons to doubt a sweep that no check has failed."""
    warnings = []
    if warning := blind_check_warning(record.controls):
        warnings.append(f"WARNING: {warning}")
    if record.leads:
        lead = record.leads[0]
        leads = plural(len(record.leads), "lead")
        warnings.append(f"{leads}, such as: {lead.text}, {lead.cause}")
    return [visible(shorten(mask(text), _LENGTH_MAX)) for text in warnings]


def append_to_step_summary(record: SweepRecord) -> None:
    """Add any warnings to ``GITHUB_STEP_SUMMARY``. The verdict has them even if this fails."""
    path = os.environ.get(STEP_SUMMARY)
    name = html.escape(visible(shorten(mask(record.name), _LENGTH_MAX)))
    paragraphs = [
        f"\n<p>\u26a0\ufe0f <b>splitbrain</b> <code>{name}</code>: {html.escape(text)}</p>\n\n"
        for text in warnings_of(record)
    ]
    if path and paragraphs:
        with contextlib.suppress(OSError), open(path, "ab", buffering=0) as file:
            file.write("".join(paragraphs).encode(errors="replace"))
