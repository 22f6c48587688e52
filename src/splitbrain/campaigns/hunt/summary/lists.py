"""Shortens a list of limits to one line of a hunt's verdict."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from splitbrain.results.verdict_layout import Entry, Form, Label


def first_of(label: Label, texts: Sequence[str]) -> Iterator[Entry]:
    """Yield all texts for the full form. The brief form has the first, and counts the others."""
    if texts:
        others = f" (and {len(texts) - 1:,} more, which --verbose lists)" if texts[1:] else ""
        yield Entry(label, f"{texts[0]}{others}", Form.BRIEF)
    for text in texts:
        yield Entry(label, text, Form.FULL)
