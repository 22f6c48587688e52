"""Arranges the lines of a verdict on a page, so that the first screen has the answer."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from splitbrain.results.text import split_details
from splitbrain.results.verdict_layout import Label

EVIDENCE_MAX: Final = 10
"""With this many rows, a laptop's screen still has room for the commands and for what was tested."""

_LIMITS: Final = (Label.UNTESTED, Label.UNCHECKED, Label.ASSUMED, Label.WARNING)
_SCOPE: Final = (Label.TESTED, Label.CHECKED, Label.UNTESTED, Label.UNCHECKED, Label.ASSUMED)
_CONCLUSIONS: Final = (Label.CAUSE, Label.FAULT, Label.FOUND)
_CONCLUSIONS_MAX: Final = 3
_COMMAND: Final = re.compile(r"(?:^|: )((?:splitbrain [a-z]+|pytest)(?: .*)?)$")


class Row(msgspec.Struct, frozen=True):
    """A line of a verdict.

    Attributes:
        label: as it is printed. It is empty if the line continues the previous one.
        section: the latest label, in lower case and without a number.
    """

    label: str
    text: str
    section: str

    @property
    def is_code(self) -> bool:
        """Whether it is an assertion, or is indented or aligned, and so needs a fixed-width font."""
        return "  " in self.text or self.text.startswith("assert ")

    @property
    def is_limit(self) -> bool:
        return self.section in _LIMITS

    @property
    def heading(self) -> str:
        """The label that it needs at the top of a list."""
        return self.label or (self.section if self.section in list(Label) else "")

    @property
    def command(self) -> str:
        """The command with which a next step ends, if any. It can be copied from the page."""
        match = _COMMAND.search(self.text) if self.section == Label.NEXT else None
        return match[1] if match else ""

    @property
    def purpose(self) -> str:
        """The text before the command."""
        return self.text.removesuffix(self.command).removesuffix(": ")


class Opening(msgspec.Struct, frozen=True, kw_only=True):
    """The rows of a verdict, by their place at the top of a page.

    Attributes:
        folded: the further evidence, which is collapsed.
        steps: the warnings, and the next steps.
        scope: what was tested, and what was not.
    """

    evidence: Sequence[Row]
    folded: Sequence[Row]
    steps: Sequence[Row]
    scope: Sequence[Row]


def rows_of(details: Sequence[str]) -> list[Row]:
    """Read the lines below a headline. Only those of earlier versions end with totals."""
    lines, totals = split_details(details)
    rows = []
    section = ""
    for label, text in lines:
        section = label.partition(" ")[0].lower() or section
        rows.append(Row(label, text, section))
    if totals:
        rows.append(Row("totals", totals, Label.TESTED))
    return rows


def opening_of(
    rows: Sequence[Row],
    evidence_max: int = EVIDENCE_MAX,
    is_minor: Callable[[Row], bool] = lambda _: False,
) -> Opening:
    """Distribute all rows. If there is too much evidence, the minor and the last rows are folded."""
    steps = [row for row in rows if row.section in (Label.WARNING, Label.NEXT)]
    scope = [row for row in rows if row.section in _SCOPE]
    evidence = [row for row in rows if row.section not in (*_SCOPE, Label.WARNING, Label.NEXT)]
    shown = set(range(len(evidence)))
    if len(evidence) > evidence_max + 1:  # folding a single row would save nothing
        major = [number for number, row in enumerate(evidence) if not is_minor(row)]
        conclusions = [number for number in major if evidence[number].label in _CONCLUSIONS]
        by_priority = list(dict.fromkeys([*conclusions[:_CONCLUSIONS_MAX], *major]))
        shown = set(by_priority[:evidence_max])
    return Opening(
        evidence=[row for number, row in enumerate(evidence) if number in shown],
        folded=[row for number, row in enumerate(evidence) if number not in shown],
        steps=steps,
        scope=scope,
    )
