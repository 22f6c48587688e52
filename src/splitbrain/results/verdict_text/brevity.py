"""Keeps the brief form of a verdict short enough for one screen."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from splitbrain.results.verdict_layout import Entry, Form, Label, fitted, lay_out, select
from splitbrain.results.verdict_text.lines import MORE

BRIEF_LINES_MAX: Final = 22
"""With the headline and the lines that announce a run, the output then has at most 25 lines."""


def verdict_lines(
    entries: Iterable[Entry], form: Form, *, verbose_flag: str = "--verbose"
) -> list[str]:
    """Return the lines below the headline.

    Args:
        entries: the lines of both forms.
        form: the form to print.
        verbose_flag: the flag that selects the full form, or "" if the command has none.
    """
    selected = select(entries, form)
    if form is Form.FULL:
        return lay_out(selected, form)
    complete = [entry for entry in selected if entry.text != MORE.text]
    shown = fitted(complete, BRIEF_LINES_MAX - 1)
    if shown != selected:
        action = f"add {verbose_flag}" if verbose_flag else "open the report"
        shown.append(Entry(Label.NEXT, f"to see what was omitted, {action}"))
    return lay_out(shown, form)
