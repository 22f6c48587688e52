"""Keeps the brief form of a verdict short enough for one screen."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out, select
from splitbrain.results.verdict_text.lines import MORE, elided

BRIEF_LINES_MAX: Final = 22
"""With the headline and the lines that announce a run, the output then has at most 25 lines."""
_BLOCK_MIN: Final = 3
"""A shortened block keeps its first line, its last line, and the count of the others."""
_LIMITS: Final = (Label.UNTESTED, Label.UNCHECKED, Label.ASSUMED, Label.WARNING, Label.NEXT)


def verdict_lines(
    entries: Iterable[Entry], form: Form, *, verbose_flag: str = "--verbose"
) -> list[str]:
    """Return the lines below the headline.

    Args:
        entries: the lines of both forms.
        form: the form to print.
        verbose_flag: the flag that selects the full form, or "" if the command has none.
    """
    selected = select(entries, form)
    if form is Form.FULL:
        return lay_out(selected, form)
    complete = [entry for entry in selected if entry.text != MORE.text]
    shown = _fitted(complete, BRIEF_LINES_MAX - 1)
    if shown != selected:
        action = f"add {verbose_flag}" if verbose_flag else "open the report"
        shown.append(Entry(Label.NEXT, f"to see what was omitted, {action}"))
    return lay_out(shown, form)


def _fitted(entries: Sequence[Entry], limit: int) -> list[Entry]:
    """Shorten the longest blocks until the lines fit.  Limits and advice are shortened last."""
    blocks = _blocks(entries)
    sizes = [len(block) for block in blocks]
    while sum(sizes) > limit:
        candidates = [index for index, size in enumerate(sizes) if size > _BLOCK_MIN]
        if not candidates:
            break
        evidence = [index for index in candidates if blocks[index][0].label not in _LIMITS]
        sizes[max(reversed(evidence or candidates), key=sizes.__getitem__)] -= 1
    return [
        entry
        for block, size in zip(blocks, sizes, strict=True)
        for entry in elided(block, size)
    ]


def _blocks(entries: Sequence[Entry]) -> list[list[Entry]]:
    """Group consecutive lines with one label.  Times and plugins' labels count as one label."""
    blocks: list[list[Entry]] = []
    for entry in entries:
        if not blocks or (entry.label and _kind(entry) != _kind(blocks[-1][0])):
            blocks.append([])
        blocks[-1].append(entry)
    return blocks


def _kind(entry: Entry) -> str | None:
    return entry.label if entry.label in list(Label) else None
