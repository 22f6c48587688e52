"""Lays out the remarks of a verdict. The brief form joins its limits, and has a maximum length."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from splitbrain.results.text import plural
from splitbrain.results.verdict_layout import Entry, Form, Label, fitted, lay_out, select
from splitbrain.sweeps.remarks import COUNTED, OMITTED, Remark

_LINES_MAX: Final = 22
"""The headline, the repeat command and the path of the report bring this to 25."""
_TEXT_WIDTH: Final = 107
_JOINED: Final = (Label.CHECKED, Label.UNTESTED, Label.UNCHECKED, Label.ASSUMED)
_LISTS: Final = (Label.LEAD, Label.UNCHECKED, Label.ASSUMED)


def full_lines(remarks: Iterable[Remark]) -> list[str]:
    return lay_out((Entry(remark.label, remark.text) for remark in remarks), Form.FULL)


def brief_lines(remarks: Sequence[Remark], verbose_flag: str) -> list[str]:
    entries = [
        Entry(remark.label, remark.brief) for remark in remarks if remark.label not in _JOINED
    ]
    summarized = {
        remark.label for remark in remarks if remark.brief not in (OMITTED, remark.text)
    }
    for label in _JOINED:
        phrases = _phrases([remark for remark in remarks if remark.label == label])
        if label == Label.UNTESTED and label in summarized:
            phrases[-1] += f" (details with {verbose_flag})"
        entries += _joined(label, phrases)
    entries = select(entries, Form.BRIEF)
    needs_hint = not summarized.isdisjoint(_LISTS) or len(entries) > _LINES_MAX
    if needs_hint and Label.UNTESTED not in summarized:
        entries.append(Entry(Label.NEXT, f"to see the full lists, add {verbose_flag}"))
    return lay_out(fitted(entries, _LINES_MAX), Form.BRIEF)


def _phrases(remarks: Sequence[Remark]) -> list[str]:
    phrases = [remark.brief for remark in remarks if remark.brief not in (OMITTED, COUNTED)]
    counted = [remark.text for remark in remarks if remark.summary == COUNTED]
    if counted and not phrases:
        phrases.append(counted.pop(0))
    if counted:
        phrases.append(plural(len(counted), "further condition"))
    return list(dict.fromkeys(phrases))


def _joined(label: Label, phrases: Sequence[str]) -> list[Entry]:
    lines: list[str] = []
    for phrase in phrases:
        if lines and len(f"{lines[-1]}; {phrase}") <= _TEXT_WIDTH:
            lines[-1] += f"; {phrase}"
        else:
            lines.append(phrase)
    return [Entry("" if number else label, line) for number, line in enumerate(lines)]
