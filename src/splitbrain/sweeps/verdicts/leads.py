"""The lines of a verdict about the suspicious states that the test has accepted."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.results.sweeps import Lead
from splitbrain.results.text import one_line_command, plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.remarks import OMITTED, Remark

_LEADS_MAX: Final = 5
_BRIEF_LEADS_MAX: Final = 3
_OTHERS_MAX: Final = 2
_ROWS_MAX: Final = 5
_BRIEF_ROWS_MAX: Final = 3


def lead_remarks(leads: Sequence[Lead]) -> Iterator[Remark]:
    """List the most harmful leads. The brief form has only one line for each but the first."""
    for number, lead in enumerate(leads[:_LEADS_MAX], 1):
        title = f"{number}. {lead.harm}: {lead.text}"
        if number == 1:
            yield Remark(Label.LEAD, f"{title},")
            yield from _explanation(lead)
        else:
            yield Remark(
                Label.LEAD, f"{title},", title if number <= _BRIEF_LEADS_MAX else OMITTED
            )
            yield from (remark._replace(summary=OMITTED) for remark in _explanation(lead))
    yield Remark(
        Label.LEAD,
        _further_leads(len(leads) - _LEADS_MAX),
        _further_leads(len(leads) - _BRIEF_LEADS_MAX),
    )


def _further_leads(number: int) -> str:
    return f"the report has {plural(number, 'further lead')}" if number > 0 else OMITTED


def has_starter_check(lead: Lead) -> bool:
    """A program that is down needs no file, because it fails every check."""
    return bool(lead.check) or lead.harm == "down"


def lead_steps(leads: Sequence[Lead], *, fails_on_leads: bool) -> Iterator[Remark]:
    """Explain how to repeat the leads, and how to make them fail the test."""
    has_offered_check = has_shown_check = False
    for number, lead in enumerate(leads[:_LEADS_MAX], 1):
        purpose = f"to repeat lead {number}"
        if number == 1 and lead.harm != "down":
            purpose += ", a suspicious state that may be harmless"
        command = one_line_command(lead.repeat_command)
        yield Remark(Label.NEXT, f"{purpose}: {command}", None if number == 1 else OMITTED)
        if lead.check or (lead.harm == "down" and not fails_on_leads):
            text = f"to make the test fail on lead {number}, {lead.check_usage}"
            yield Remark(Label.NEXT, text, OMITTED if has_offered_check else text)
            has_offered_check = True
        if lead.check and not has_shown_check:
            has_shown_check = True
            yield from (
                Remark("", f"  {line}", OMITTED) for line in lead.check.splitlines() if line
            )
    if any(lead.harm != "down" for lead in leads):
        text = "to ignore a harmless lead, add its table or file to the setting dismiss (--dismiss)"
        yield Remark(Label.NEXT, text, OMITTED)


def _explanation(lead: Lead) -> Iterator[Remark]:
    cause = lead.cause
    if lead.attempts > 1:
        cause += f" (and in {plural(lead.attempts - 1, 'other attempt')})"
    doubt = "" if lead.is_repeated else "; it has not been confirmed by a repetition"
    yield Remark("", cause + doubt, lead.cause + doubt)
    if lead.rows:
        yield from (Remark("", line, OMITTED) for line in _table(lead, _ROWS_MAX))
        yield from (Remark("", OMITTED, line) for line in _table(lead, _BRIEF_ROWS_MAX))
    else:
        yield from (Remark("", f"also: {text}") for text in lead.others[:_OTHERS_MAX])
    if lead.stages:
        yield Remark("", f"the report has {plural(len(lead.stages), 'other partial effect')}")
    if lead.check_usage and not has_starter_check(lead):
        yield Remark("", f"starter check: {lead.check_usage}", OMITTED)


def _table(lead: Lead, rows_max: int) -> Iterator[str]:
    table = [("", *lead.headings)]
    table += [
        (row.subject, row.before, row.actual, row.expected) for row in lead.rows[:rows_max]
    ]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for cells in table:
        padded = (cell.ljust(width) for cell, width in zip(cells, widths, strict=True))
        yield f"  {'  '.join(padded).rstrip()}"
    if len(lead.rows) > rows_max:
        yield f"  and {len(lead.rows) - rows_max} more in the report"
