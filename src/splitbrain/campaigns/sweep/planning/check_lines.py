"""The lines of a verdict about the check, and about the states that it has accepted."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.results.sweeps import ControlRecord, Lead
from splitbrain.results.text import and_list, plural

_LEADS_MAX: Final = 5
_OTHERS_MAX: Final = 2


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
    for number, lead in enumerate(leads[:_LEADS_MAX], 1):
        yield f"lead {number}", f"{lead.harm}: {lead.text},"
        cause = lead.cause
        if lead.attempts > 1:
            cause += f" (and in {plural(lead.attempts - 1, 'other attempt')})"
        yield "", cause
        for text in lead.others[:_OTHERS_MAX]:
            yield "", f"also: {text}"
        if lead.stages:
            yield "", f"the report has {plural(len(lead.stages), 'other partial effect')}"
        yield "", f"repeat: {lead.repeat_command}"
    if len(leads) > _LEADS_MAX:
        yield "", f"the report has {plural(len(leads) - _LEADS_MAX, 'further lead')}"
    if any(lead.harm != "down" for lead in leads):
        yield (
            "",
            "a lead may be harmless; the setting dismiss (--dismiss) ignores a table or file",
        )
