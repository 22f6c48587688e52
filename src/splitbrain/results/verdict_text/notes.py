"""The lines that checkers add to a verdict."""

from __future__ import annotations

from itertools import groupby
from typing import Final

from splitbrain.checkers.observations import observed_too_little
from splitbrain.checkers.restating import declared_statement, undecided_names
from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.verdict import UNKNOWN, Result
from splitbrain.results.anomalies import all_results, leaves
from splitbrain.results.text import shorten
from splitbrain.results.verdict_text.lines import KEY_MAX, Line, labeled, one_line, wrapped

_NOTE_LINES_MAX: Final = 50
"""The maximum number of consecutive lines with one label."""


def note_lines(result: Result, *, footnotes: bool = False) -> list[Line]:
    """Return the notes of all checkers that apply to the verdict, either the footnotes or the rest."""
    undecided = [
        part for _, part in leaves(result) if part.verdict == result.verdict == UNKNOWN
    ]
    summarized = min(undecided, key=observed_too_little, default=None)  # as in ``merge``
    notes = [
        note
        for _, part in all_results(result)
        for note in declared_statement(part).notes
        if note.is_footnote == footnotes
        and (not note.verdicts or result.verdict in note.verdicts)
        and not (note.repeats_summary and part is summarized)
    ]
    lines = []
    for label, group in groupby(notes, key=lambda note: note.label):
        texts = (text for note in group for text in note.lines)
        lines += labeled(shorten(one_line(label), KEY_MAX), texts, _NOTE_LINES_MAX)
    return lines


def undecided_lines(result: Result) -> list[Line]:
    names = [name for _, part in leaves(result) for name in undecided_names(part)]
    return [("undecided", name_list(names))]


def summary_lines(result: Result) -> list[Line]:
    """Print the summary of a combined invalid result if a plugin has replaced it."""
    known = {
        declared_statement(result).summary,
        *(part.summary for part in result.checkers.values()),
    }
    if not result.checkers or result.summary in known:
        return []
    return wrapped("summary", [result.summary])
