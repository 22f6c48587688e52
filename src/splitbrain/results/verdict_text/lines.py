"""The limits of a verdict's headline and lines, and functions that keep text within them."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.statement import Statement
from splitbrain.results.stored_result import Suspect
from splitbrain.results.text import (
    join_lines,
    key_text,
    shorten,
    value_text,
    visible,
)
from splitbrain.results.verdict_layout import Entry, Form, Label, elided, lay_out, select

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
BRIEF_STEPS_MAX: Final = 6
"""The maximum number of lines for a fault sequence or a traceback in the brief form."""
MORE: Final = Entry(Label.NEXT, "to see what was omitted, add --verbose", Form.BRIEF)
"""Accompanies every shortened list.  A verdict prints it once."""


class VerdictText(msgspec.Struct, frozen=True, kw_only=True):
    """A verdict as it is shown to a reader.  ``str()`` returns its full form.

    Attributes:
        verdict: valid, invalid or unknown.
        headline: what was found.  It has at most 15 words, including the verdict.
        entries: the lines below the headline, in both forms.
        suspect, sequence: the node and the fault sequence that the evidence names.
    """

    verdict: str
    headline: str
    entries: tuple[Entry, ...] = ()
    suspect: Suspect | None = None
    sequence: str = ""

    @property
    def sentence(self) -> str:
        """The first line, such as ``INVALID: lost write on key 5``."""
        return f"{self.verdict.upper()}: {self.headline}"

    @property
    def evidence(self) -> tuple[tuple[str, str], ...]:
        """The label and the text of each line of the full form."""
        return tuple((str(label), text) for label, text, _ in select(self.entries, Form.FULL))

    @property
    def details(self) -> tuple[str, ...]:
        """The lines of the full form below the first one, indented and aligned."""
        return tuple(lay_out(self.entries, Form.FULL))

    def __str__(self) -> str:
        return "\n".join((self.sentence, *self.details))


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


def labeled(label: str, texts: Iterable[str], limit: int = LINES_MAX) -> list[Entry]:
    """Return a group of lines of which only the first has the label."""
    lines = [Entry("" if number else label, text) for number, text in enumerate(texts)]
    return elided(lines, limit)


def wrapped(label: str, texts: Iterable[str]) -> list[Entry]:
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


def only_in(form: Form, lines: Iterable[Entry]) -> list[Entry]:
    return [line._replace(form=form) for line in lines]


def abridged(lines: Sequence[Entry], brief_limit: int, full_limit: int) -> list[Entry]:
    """Return a list that the brief form shortens further than the full form."""
    if len(lines) <= brief_limit:
        return list(lines)
    brief = only_in(Form.BRIEF, elided(lines, brief_limit))
    return [*brief, MORE, *only_in(Form.FULL, elided(lines, full_limit))]


def printable(lines: Iterable[Entry]) -> tuple[Entry, ...]:
    """Make each text a single line of bounded length without control characters."""
    lines = list(lines)
    entries = [
        line._replace(text=shorten(one_line(line.text[:_TEXT_MAX]), LINE_MAX))
        for line in lines
        if line.text and line != MORE
    ]
    return (*entries, MORE) if MORE in lines else tuple(entries)


def short_key(key: Any) -> str:
    text = key_text(key)
    return shorten(text if text.split() == [text] else value_text(key), KEY_MAX)
