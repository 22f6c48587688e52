"""The headline and the details of an unknown verdict."""

from __future__ import annotations

import re
from typing import Final

from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS
from splitbrain.checkers.verdict import UNKNOWN, Result
from splitbrain.results.anomalies import leaves
from splitbrain.results.verdict_text.lines import (
    Line,
    clauses_of,
    fits_headline,
    labeled,
    take_headline,
)

REASONS = {name: reason.meaning for name, reason in UNKNOWN_REASONS.items()}
"""The meaning of each reason for an unknown verdict."""

_BROAD_REASONS: Final = frozenset({"vacuous", "no-effect", "unfinished"})
"""Reasons with many possible causes.  The summary makes a better headline than their meaning."""
_WITHOUT_FAULTS: Final = {
    "no-progress": "some clients stopped succeeding",
    "not-recovered": "the replicas did not become healthy",
}
"""The meanings of the reasons that otherwise refer to a healed fault."""
_NO_ANOMALY: Final = re.compile(r"no anomal\w+ .*\d operations?$")
"""A clause that the runner appends to a summary.  Its count is already in the totals."""
_BUDGET_SPENT: Final = re.compile(r"undecided within the budget(: (allow more \w+$)?|$)")
"""The start of a summary that only repeats the headline."""


def deciding_result(result: Result) -> Result:
    """Return the innermost result that explains an unknown verdict."""
    return next(
        (
            inner
            for _, inner in leaves(result)
            if inner.verdict == UNKNOWN and result.reason in (None, inner.reason)
        ),
        result,
    )


def meaning_of(result: Result, whole: Result) -> str:
    """Return the meaning of the reason of an unknown ``result``, which is a part of ``whole``."""
    earned = whole.checkers.get("earned", whole)
    if earned.stats.get("faults") == {} and result.reason in _WITHOUT_FAULTS:
        return f"{_WITHOUT_FAULTS[result.reason]}, although no fault was injected"
    if result.reason == "no-effect" and result.stats.get("incomplete_sequences"):
        return "a requested fault sequence was never completed"
    return REASONS.get(result.reason or "", "")


def unknown_opening(result: Result) -> tuple[str, list[Line]]:
    decider = deciding_result(result)
    reason = decider.reason or ""
    clauses = [
        "no anomaly was found" if _NO_ANOMALY.match(clause) else _BUDGET_SPENT.sub("", clause)
        for clause in clauses_of(result.summary or decider.summary)
    ]
    clauses = list(filter(None, clauses))
    title = meaning_of(decider, result) or "the check was inconclusive"
    if reason == "budget" and decider.kernel != "counter":
        title = f"the checker ran out of {exhausted_resource(decider)}"
    elif reason in _BROAD_REASONS and clauses:
        head, _, detail = clauses[0].partition(": ")
        if fits_headline(head) and not re.fullmatch(r"key \S+|key \".*", head):
            title, clauses = head, [*filter(None, [detail]), *clauses[1:]]
    elif reason not in REASONS:
        title, clauses = take_headline(clauses, title)
    lines = labeled("details", (clause for clause in clauses if clause != title))
    return title, lines if reason in REASONS else [("reason", reason), *lines]


def exhausted_resource(result: Result) -> str:
    return "memory" if re.search(r"\b(of|more) memory\b", result.summary) else "time"
