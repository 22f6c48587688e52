"""The lines of a verdict about the check, and about the damage that was done to test it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from splitbrain.results.sweeps import ControlRecord, blind_check_warning
from splitbrain.results.text import and_list, plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.remarks import OMITTED, Remark


def control_remarks(controls: Sequence[ControlRecord]) -> Iterator[Remark]:
    """State which damage the check has noticed."""
    warning = blind_check_warning(controls)
    if warning:
        yield Remark(Label.WARNING, warning)
        yield Remark(Label.NEXT, "make the check fail if the action's data is missing or wrong")
    if noticed := [control.damage for control in controls if control.result == "noticed"]:
        yield Remark(
            Label.CHECKED,
            f"your check noticed {and_list(noticed)}",
            f"your check noticed {plural(len(noticed), 'kind')} of deliberate damage",
        )
    for control in controls:
        if control.result == "missed":
            text = f"your check missed {control.damage}"
            trace = f": {control.trace}" if control.trace else ""
            yield Remark(Label.UNCHECKED, text + trace, OMITTED if warning else text)
    untested = []
    for result, reason in (
        ("no trace", "which left no trace"),
        ("inconclusive", "whose attempt was inconclusive"),
    ):
        if damages := [control.damage for control in controls if control.result == result]:
            untested.append(f"with {and_list(damages)}, {reason}")
    if untested:
        yield Remark(
            Label.UNCHECKED,
            f"your check was not tested {', or '.join(untested)}",
            OMITTED if warning or noticed else "whether your check notices any damage",
        )
