"""The lines of a verdict about the check, and about the states that it has accepted."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.results.sweeps import ControlRecord, Lead
from splitbrain.results.text import and_list, plural

_LEADS_MAX: Final = 5
_OTHERS_MAX: Final = 2
_ROWS_MAX: Final = 5


def control_lines(controls: Sequence[ControlRecord]) -> Iterator[tuple[str, str]]:
    """State which damage the check has noticed."""
    texts = []
    if noticed := [control.damage for control in controls if control.result == "noticed"]:
        texts.append(f"noticed {and_list(noticed)}")
    for control in controls:
        if control.result == "missed":
            trace = f": {control.trace}" if control.trace else ""
            texts.append(f"missed {control.damage}{trace}")
    for result, reason in (
        ("no trace", "which left no trace"),
        ("inconclusive", "whose attempt was inconclusive"),
    ):
        if untested := [control.damage for control in controls if control.result == result]:
            texts.append(f"was not tested with {and_list(untested)}, {reason}")
    for number, text in enumerate(texts):
        yield "" if number else "check", text


def lead_lines(leads: Sequence[Lead]) -> Iterator[tuple[str, str]]:
    """List the most harmful leads."""
    has_shown_check = False
    for number, lead in enumerate(leads[:_LEADS_MAX], 1):
        yield f"lead {number}", f"{lead.harm}: {lead.text},"
        cause = lead.cause
        if lead.attempts > 1:
            cause += f" (and in {plural(lead.attempts - 1, 'other attempt')})"
        yield "", cause if lead.is_repeated else f"{cause}; the sweep could not repeat it"
        for text in _row_lines(lead):
            yield "", text
        if lead.stages:
            yield "", f"the report has {plural(len(lead.stages), 'other partial effect')}"
        yield "", f"repeat: {lead.repeat_command}"
        if lead.check_usage:
            yield "", f"check: {lead.check_usage}"
        if lead.check and not has_shown_check:
            has_shown_check = True
            yield from (("", f"  {line}") for line in lead.check.splitlines() if line)
    if len(leads) > _LEADS_MAX:
        yield "", f"the report has {plural(len(leads) - _LEADS_MAX, 'further lead')}"
    if any(lead.harm != "down" for lead in leads):
        yield (
            "",
            "a lead may be harmless; the setting dismiss (--dismiss) ignores a table or file",
        )


def _row_lines(lead: Lead) -> Iterator[str]:
    if not lead.rows:
        yield from (f"also: {text}" for text in lead.others[:_OTHERS_MAX])
        return
    table = [("", *lead.headings)]
    table += [
        (row.subject, row.before, row.actual, row.expected) for row in lead.rows[:_ROWS_MAX]
    ]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for cells in table:
        padded = (cell.ljust(width) for cell, width in zip(cells, widths, strict=True))
        yield f"  {'  '.join(padded).rstrip()}"
    if len(lead.rows) > _ROWS_MAX:
        yield f"  and {len(lead.rows) - _ROWS_MAX} more in the report"
