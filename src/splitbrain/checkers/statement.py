"""The parts from which a verdict is printed.

A checker declares its headline, details and advice as a ``Statement``.  The ``summary`` of its result
and the printed verdict are both made from those parts, so no code has to take a sentence apart.

    >>> str(summarize("all IDs were unique", "12 IDs"))
    'all IDs were unique; 12 IDs'
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec
from msgspec.structs import replace

Verdict = Literal["valid", "invalid", "unknown"]
Resource = Literal["time", "memory"]
Condition = Literal[
    "no-fault", "no-read", "no-write", "failing-clients", "misplaced-data", "failed-sequence"
]


class Note(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Lines that a checker adds to the verdict, even if another checker decides it.

    Attributes:
        label: the word in front of the first line, such as ``warning``.  The labels that bundled
            checkers store, such as ``hint`` and ``skipped``, are printed as a verdict's usual labels.
        lines: the text of each line.
        verdicts: the combined verdicts that print the note.  By default, all do.
        is_footnote: whether the note follows the assumptions and the advice.
        repeats_summary: whether to omit the note if an unknown verdict prints the checker's summary.
    """

    label: str
    lines: tuple[str, ...]
    verdicts: tuple[Verdict, ...] = ()
    is_footnote: bool = False
    repeats_summary: bool = False


class Statement(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the verdict prints for a result.  It never affects the verdict itself.

    Attributes:
        headline: the first line, in at most 14 words.  A longer one is printed as a detail.
        details: further lines.  Without these and a headline, the result's summary is printed.
        summary: the summary that the headline and the details stand for.  ``Result.of`` sets it.  If
            the result has another summary, that one is printed instead of them.
        advice: what to change after an unknown verdict, instead of the advice for its reason.
        exhausted: for the reason ``budget``, whether ``time`` or ``memory`` ran out.
        conditions: facts about the run that select advice, such as ``no-read``.
        time_factor: how many times longer the run must be to finish its fault sequences, or 0.
        notes: further lines with their own labels.
        undecided: a short name, such as ``key 7``, for each of the result's undecided parts.
        is_routine: whether a valid verdict omits this check, because every run has it.
        has_counts: whether the headline has counts, and so describes only the part of a long
            history that was checked.
    """

    headline: str = ""
    details: tuple[str, ...] = ()
    summary: str = ""
    advice: str = ""
    exhausted: Resource | None = None
    conditions: tuple[Condition, ...] = ()
    time_factor: float = 0.0
    notes: tuple[Note, ...] = ()
    undecided: tuple[str, ...] = ()
    is_routine: bool = False
    has_counts: bool = False

    @property
    def clauses(self) -> tuple[str, ...]:
        """The headline, if there is one, and the details."""
        return tuple(filter(None, (self.headline, *self.details)))

    def __str__(self) -> str:
        return self.summary or "; ".join(self.clauses)

    def with_detail(self, detail: str, separator: str = "; ") -> Statement:
        """Add a detail, unless it is empty.  In the summary, ``separator`` precedes it."""
        if not detail:
            return self
        summary = f"{self}{separator}{detail}"
        return replace(self, details=(*self.details, detail), summary=summary)


ROUTINE: Final = Statement(is_routine=True)


def summarize(headline: str, *details: str) -> Statement:
    return Statement(headline=headline, details=details)


def in_detail(*details: str) -> Statement:
    """Return the statement of an unknown verdict whose headline is the meaning of its reason."""
    return Statement(details=details)


def ran_out_of(resource: str | None, *details: str) -> Statement:
    """Return the statement of a checker that reached a limit, which ``Budget.why`` has named."""
    exhausted: Resource = "memory" if resource == "memory" else "time"
    headline = f"the checker ran out of {exhausted}"
    summary = "; ".join(details)
    return Statement(headline=headline, details=details, summary=summary, exhausted=exhausted)


def hint(text: str) -> Note:
    """Return a suggestion that ends an invalid verdict."""
    return Note(label="hint", lines=(text,), verdicts=("invalid",), is_footnote=True)
