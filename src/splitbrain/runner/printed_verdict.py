"""The verdict of a finished run, as the commands and the pytest plugin print it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from splitbrain.results.merged_log import merged_log_of
from splitbrain.results.text import shorten
from splitbrain.results.verdict_layout import Entry, Form, Label
from splitbrain.results.verdict_text import verdict_lines, with_explanation
from splitbrain.runner.result import RunResult

_EXCEPTION_MAX: Final = 200
_OVERLAP_MIN: Final = 0.01
"""Fault overlap is printed only if it covers at least this fraction of the test."""


def printed_verdict(
    run: RunResult, form: Form, more: Sequence[Entry] = (), *, verbose_flag: str = ""
) -> str:
    """Return the run's verdict with its paths.

    Args:
        run: the finished run.
        form: the form to print.
        more: the caller's own lines, such as the command that repeats the run.
        verbose_flag: the flag that selects the full form, if the command has one.
    """
    entries = [*with_explanation(run.entries, run.cause, run.similar), *more]
    if run.overlap >= _OVERLAP_MIN and not run.spec.sequences:
        text = (
            f"two or more faults were active at the same time for {run.overlap:.0%} of the test"
        )
        entries.append(Entry(Label.TESTED, text, Form.FULL))
    if run.exceptions:
        first, *others = run.exceptions
        others_text = f", and {len(others)} more" if others else ""
        text = f"uncaught {shorten(first, _EXCEPTION_MAX)}{others_text}"
        entries.append(Entry(Label.WARNING, text))
    entries += _path_lines(run)
    return "\n".join([run.sentence, *verdict_lines(entries, form, verbose_flag=verbose_flag)])


def _path_lines(run: RunResult) -> list[Entry]:
    if run.directory is None:
        return []
    lines = [
        Entry(Label.REPORT, str(run.report)),
        Entry("", f"all files of the run: {run.directory}", Form.FULL),
    ]
    if merged_log := merged_log_of(run.directory):
        lines.append(Entry("", f"the logs of all nodes: {merged_log}", Form.FULL))
    return lines
