"""The lines that checkers add to a verdict."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import groupby
from typing import Any, Final

from splitbrain.checkers.observations import observed_too_little
from splitbrain.checkers.restating import declared_statement, undecided_names
from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.verdict import UNKNOWN, Result
from splitbrain.results.anomalies import all_results, leaves
from splitbrain.results.text import plural, shorten
from splitbrain.results.verdict_layout import Entry, Form, Label
from splitbrain.results.verdict_text.lines import (
    KEY_MAX,
    MORE,
    labeled,
    one_line,
    only_in,
    wrapped,
)

_NOTE_LINES_MAX: Final = 50
"""The maximum number of consecutive lines with one label."""
_LOG_LINE_MAX: Final = 200
NOTE_LABELS: Final = {
    "hint": (Label.NEXT, ""),
    "incomplete": (Label.UNTESTED, "incomplete: "),
    "note": (Label.DETAIL, ""),
    "played": (Label.TESTED, "fault sequences: "),
    "pods": (Label.DETAIL, ""),
    "read as": (Label.ASSUMED, "the file was read like this: "),
    "services": (Label.TESTED, "faults by service: "),
    "skipped": (Label.UNTESTED, ""),
    "unused": (Label.UNCHECKED, "the check did not use the "),
}
"""For each label that bundled checkers store, the printed label and the start of the first line."""
_FOOTNOTE_LABELS: Final = NOTE_LABELS | {
    "note": (Label.WARNING, ""),
    "skipped": (Label.UNCHECKED, ""),
}


def note_lines(result: Result, *, footnotes: bool = False) -> list[Entry]:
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
    labels = _FOOTNOTE_LABELS if footnotes else NOTE_LABELS
    earned = result.checkers.get("earned")
    counts = _sequence_counts({} if earned is None else earned.stats)
    lines = []
    for stored, group in groupby(notes, key=lambda note: note.label):
        label, prefix = labels.get(stored, (shorten(one_line(stored), KEY_MAX), ""))
        texts = [text for note in group for text in note.lines]
        texts[:1] = [prefix + text for text in texts[:1]]
        listed = labeled(label, texts, _NOTE_LINES_MAX)
        if len(listed) > 1 and stored in counts:
            listed = [
                Entry(label, counts[stored], Form.BRIEF),
                MORE,
                *only_in(Form.FULL, listed),
            ]
        lines += listed
    return lines


def _sequence_counts(stats: Mapping[str, Any]) -> dict[str, str]:
    """Return the lines that replace the long lists of fault sequences, by their stored label."""
    counts = {}
    if played := stats.get("sequences"):
        counts["played"] = plural(len(played), "fault sequence")
    if (incomplete := stats.get("incomplete_sequences")) and not stats.get("never_sent"):
        sequences = plural(len(incomplete), "fault sequence")
        counts["incomplete"] = (
            f"{sequences} that did not complete, such as {next(iter(incomplete))}"
        )
    return counts


def logged_failure_lines(result: Result) -> list[Entry]:
    """Quote a failure that a node logged and survived, if the test does not count that as a crash."""
    crashes = result.checkers.get("node-crash")
    if crashes is None or not crashes.stats.get("logged"):
        return []
    text = shorten(crashes.stats["logged"][0], _LOG_LINE_MAX)
    return labeled(
        Label.WARNING, [text, "to make this an anomaly, add --option strict-nodes=true"]
    )


def undecided_lines(result: Result) -> list[Entry]:
    names = [name for _, part in leaves(result) for name in undecided_names(part)]
    if not names:
        return []
    return [Entry(Label.UNCHECKED, f"the check was inconclusive for {name_list(names)}")]


def summary_lines(result: Result) -> list[Entry]:
    """Print the summary of a combined invalid result if a plugin has replaced it."""
    known = {
        declared_statement(result).summary,
        *(part.summary for part in result.checkers.values()),
    }
    if not result.checkers or result.summary in known:
        return []
    return wrapped(Label.DETAIL, [result.summary])
