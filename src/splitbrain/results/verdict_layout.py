r"""The labels, the order and the layout of every printed verdict.

A verdict has a headline, the evidence, what was tested, what was not, and the next step. Its *brief*
form is for terminals. Its *full* form is for ``--verbose``, reports, JSON and JUnit.

    >>> entries = [
    ...     Entry(Label.NEXT, "raise --minutes"),
    ...     Entry(Label.UNTESTED, "2 workloads", Form.BRIEF),
    ...     Entry(Label.UNTESTED, "the workloads bank and set", Form.FULL),
    ...     Entry(Label.TESTED, "12 runs"),
    ... ]
    >>> print(*lay_out(entries, Form.BRIEF), sep="\n")
      tested     12 runs
      untested   2 workloads
      next       raise --minutes
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Sequence
from enum import Enum, StrEnum
from typing import Final, NamedTuple

from splitbrain.results.text import count, join_lines, visible


class Label(StrEnum):
    """All labels, in the order of their sections. docs/concepts/verdicts.md defines them for users."""

    FINDING = "finding"
    LEAD = "lead"
    DETAIL = "detail"
    CAUSE = "cause"
    FAULT = "fault"
    FOUND = "found"

    TESTED = "tested"
    CHECKED = "checked"

    UNTESTED = "untested"
    UNCHECKED = "unchecked"
    ASSUMED = "assumed"
    WARNING = "warning"

    NEXT = "next"
    REPORT = "report"


class Form(Enum):
    BRIEF = "brief"
    FULL = "full"
    BOTH = "both"

    @classmethod
    def of(cls, *, verbose: bool) -> Form:
        return cls.FULL if verbose else cls.BRIEF


class Entry(NamedTuple):
    """One line of a verdict.

    Attributes:
        label: a ``Label``, the time or number of an event, or a plugin's own label. An empty one
            continues the previous entry, and moves with it.
        text: leading spaces are kept, so that tables and code stay aligned.
        form: the form of the verdict that has this line.
    """

    label: str
    text: str
    form: Form = Form.BOTH


_WIDTH: Final = max(map(len, Label))
_AFTER_EVIDENCE: Final = list(Label)[list(Label).index(Label.TESTED) :]
_LIMITS: Final = (Label.UNTESTED, Label.UNCHECKED, Label.ASSUMED, Label.WARNING)
_BLOCK_MIN: Final = 3
"""A shortened block keeps its first line, its last line, and the count of the others."""
_PARAGRAPH_WIDTH: Final = 120 - (2 + _WIDTH + 2)


def paragraph(label: str, text: str, form: Form = Form.BOTH) -> list[Entry]:
    """Break prose into entries whose lines have at most 120 characters."""
    lines = textwrap.wrap(
        text, _PARAGRAPH_WIDTH, break_long_words=False, break_on_hyphens=False
    )
    return [Entry("" if number else label, line, form) for number, line in enumerate(lines)]


def is_evidence(label: str) -> bool:
    return label not in _AFTER_EVIDENCE


def select(entries: Iterable[Entry], form: Form) -> list[Entry]:
    """Return the entries of one form, by section. The evidence keeps the order that it has."""
    groups: list[list[Entry]] = []
    for entry in entries:
        if entry.label or not groups:
            groups.append([])
        groups[-1].append(entry)
    groups.sort(key=lambda group: _rank(group[0].label))
    selected = []
    for group in groups:
        shown = [entry for entry in group if entry.text and entry.form in (form, Form.BOTH)]
        if shown:
            selected += [shown[0]._replace(label=group[0].label), *shown[1:]]
    return selected


def _rank(label: str) -> int:
    return -1 if is_evidence(label) else _AFTER_EVIDENCE.index(Label(label))


def elided(lines: Sequence[Entry], limit: int) -> list[Entry]:
    """Drop lines from the middle, because the last ones usually hold the contradiction."""
    if len(lines) <= limit:
        return list(lines)
    head = (limit - 1) // 2
    tail = limit - 1 - head
    gap = Entry("", f"... {count(len(lines) - head - tail)} more lines ...")
    return [*lines[:head], gap, *lines[-tail:]]


def fitted(entries: Sequence[Entry], limit: int) -> list[Entry]:
    """Shorten the longest blocks until the lines fit.  Limits are shortened last, and steps never."""
    blocks = _blocks(entries)
    sizes = [len(block) for block in blocks]
    while sum(sizes) > limit:
        candidates = [
            index
            for index, size in enumerate(sizes)
            if size > _BLOCK_MIN and blocks[index][0].label != Label.NEXT
        ]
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


def lay_out(entries: Iterable[Entry], form: Form) -> list[str]:
    """Return the lines below the headline. None is wrapped, so that commands can be copied."""
    selected = select(entries, form)
    labels = [entry.label for entry in selected]
    width = max([_WIDTH, *map(len, labels)])
    time_width = max((len(label) for label in labels if _is_time(label)), default=0)
    lines = []
    for label, text, _ in selected:
        if _is_time(label):
            label = label.rjust(time_width)
        indent = " " * (len(text) - len(text.lstrip(" ")))
        lines.append(f"  {visible(label):{width}}  {indent}{visible(join_lines(text))}")
    return lines


def _is_time(label: str) -> bool:
    return label[:1].isdigit()
