"""What the parts of a sweep contribute to its verdict.

A limit gets a line if it names something in this application that was left out, or if the user can
act on it. One that all sweeps share and that no setting changes belongs in docs/reference/sweeps.md.
"""

from __future__ import annotations

from typing import Final, NamedTuple

OMITTED: Final = ""
"""The text of a remark in a form of the verdict that does not have it."""
COUNTED: Final = "(counted)"
"""The summary of a minor assumption, which the brief form includes in a count."""


class Remark(NamedTuple):
    """A line of the verdict, in both forms.

    Attributes:
        label: a ``Label``, or "" to continue the previous remark.
        text: the line in the full form.
        summary: what replaces it in the brief form, or None to keep it. Summaries of limits share
            their lines, so each is a short phrase.
    """

    label: str
    text: str
    summary: str | None = None

    @property
    def brief(self) -> str:
        return self.text if self.summary is None else self.summary


class Reason(NamedTuple):
    """Why a verdict is unknown.

    Attributes:
        name: the fixed name for scripts, such as ``budget``.
        text: the headline, if this is the first reason.
        advice: the next step, unless it is the usual one for that name.
    """

    name: str
    text: str
    advice: str = ""
