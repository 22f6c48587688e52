"""The limits of a verdict's headline and lines, and functions that keep text within them."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.statement import Statement
from splitbrain.results.stored_result import Suspect
from splitbrain.results.text import (
    count,
    join_lines,
    key_text,
    shorten,
    value_text,
    visible,
)
from splitbrain.results.verdict_layout import Entry, Label

HEADLINE_WORDS_MAX: Final = 14
"""The first line has at most 15 words, and one of them is the verdict."""
HEADLINE_MAX: Final = 120
"""The maximum number of characters in a headline."""
LINE_MAX: Final = 300
"""The maximum number of characters in a line of evidence."""
LINES_MAX: Final = 8
"""The maximum number of lines for the events of an anomaly, or for a free-form text."""
STEPS_MAX: Final = 16
"""The maximum number of lines for the steps of a fault sequence."""
EXPLANATION_MAX: Final = 400
"""The maximum number of characters of an explanation that is quoted on a single line."""
KEY_MAX: Final = 40
"""The maximum number of characters of a key."""
_WRAP_WIDTH: Final = 120
_WRAPPED_LINES_MAX: Final = 24
"""Wrapped text gets at least as much room as ``LINES_MAX`` lines of ``LINE_MAX`` characters."""
Line = tuple[str, str]
"""A line of evidence: its label and its text."""


class VerdictText(msgspec.Struct, frozen=True, kw_only=True):
    """A verdict as it is shown to a reader.  ``str()`` returns all of its lines.

    Attributes:
        verdict: valid, invalid or unknown.
        headline: what was found.  It has at most 15 words, including the verdict.
        evidence: pairs of a label, such as a time or ``fault``, and a short line of text.
        totals: the closing line, with the numbers of anomalies and operations.  It may be empty.
        suspect, sequence: the node and the fault sequence that the evidence names.
    """

    verdict: str
    headline: str
    evidence: tuple[tuple[str, str], ...] = ()
    totals: str = ""
    suspect: Suspect | None = None
    sequence: str = ""

    @property
    def sentence(self) -> str:
        """The first line, such as ``INVALID: lost write on key 5``."""
        return f"{self.verdict.upper()}: {self.headline}"

    @property
    def entries(self) -> tuple[Entry, ...]:
        """The lines below the first one, for ``lay_out``."""
        totals = [Entry(Label.TESTED, self.totals)] if self.totals else []
        return (*(Entry(label, text) for label, text in self.evidence), *totals)

    @property
    def details(self) -> tuple[str, ...]:
        """The lines below the first one, indented and aligned."""
        return (*evidence_lines(self.evidence), *filter(None, [self.totals]))

    def __str__(self) -> str:
        return "\n".join((self.sentence, *self.details))


def evidence_lines(evidence: Sequence[tuple[str, str]]) -> list[str]:
    """Format labels and texts as indented lines with two aligned columns."""
    width = max((len(label) for label, _ in evidence), default=0)
    time_width = max((len(label) for label, _ in evidence if label[:1].isdigit()), default=0)
    return [
        f"  {label.rjust(time_width) if label[:1].isdigit() else label:{width}}  {text}"
        for label, text in evidence
    ]


_TEXT_MAX: Final = 20_000
"""Longer texts are cut before they are formatted."""


def one_line(text: str) -> str:
    return visible(join_lines(text))


def fits_headline(text: str) -> bool:
    return 0 < len(text.split()) <= HEADLINE_WORDS_MAX and len(text) <= HEADLINE_MAX


def opening(statement: Statement, fallback: str) -> tuple[str, list[str]]:
    """Return the headline and the details.  A headline that does not fit becomes a detail."""
    headline = one_line(statement.headline[:_TEXT_MAX])
    if fits_headline(headline):
        return headline, list(statement.details)
    return fallback, list(statement.clauses)


def labeled(label: str, texts: Iterable[str], limit: int = LINES_MAX) -> list[Line]:
    """Return a group of lines of which only the first has the label."""
    lines = [("" if number else label, text) for number, text in enumerate(texts)]
    return elided(lines, limit)


def wrapped(label: str, texts: Iterable[str]) -> list[Line]:
    """Return a group of lines for free-form texts.  A text that exceeds a line is wrapped."""
    lines: list[str] = []
    limit = LINES_MAX
    for text in texts:
        line = one_line(shorten(text, _TEXT_MAX))
        if len(line) <= LINE_MAX:
            lines.append(line)
        else:
            lines += textwrap.wrap(line, _WRAP_WIDTH, break_on_hyphens=False)
            limit = _WRAPPED_LINES_MAX
    return labeled(label, lines, limit)


def elided(lines: Sequence[Line], limit: int) -> list[Line]:
    """Drop lines from the middle, because the last ones usually hold the contradiction."""
    if len(lines) <= limit:
        return list(lines)
    head = (limit - 1) // 2
    tail = limit - 1 - head
    gap = ("", f"... {count(len(lines) - head - tail)} more lines ...")
    return [*lines[:head], gap, *lines[-tail:]]


def printable(lines: Iterable[Line]) -> tuple[Line, ...]:
    """Make each text a single line of bounded length without control characters."""
    return tuple(
        (label, shorten(one_line(text[:_TEXT_MAX]), LINE_MAX)) for label, text in lines if text
    )


def short_key(key: Any) -> str:
    text = key_text(key)
    return shorten(text if text.split() == [text] else value_text(key), KEY_MAX)
