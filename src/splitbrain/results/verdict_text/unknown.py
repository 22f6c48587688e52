"""The headline and the details of an unknown verdict."""

from __future__ import annotations

from typing import Final

from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS
from splitbrain.checkers.restating import declared_statement, statement_of
from splitbrain.checkers.statement import ran_out_of
from splitbrain.checkers.verdict import UNKNOWN, Result
from splitbrain.results.anomalies import leaves
from splitbrain.results.verdict_layout import Entry, Label
from splitbrain.results.verdict_text.lines import opening, wrapped

REASONS = {name: reason.meaning for name, reason in UNKNOWN_REASONS.items()}
"""The meaning of each reason for an unknown verdict."""


_WITHOUT_FAULTS: Final = {
    "no-progress": "some clients stopped succeeding",
    "not-recovered": "the replicas did not become healthy",
}
"""The meanings of the reasons that otherwise refer to a healed fault."""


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
    statement = declared_statement(result)
    has_no_fault = any(
        "no-fault" in declared_statement(part).conditions for _, part in leaves(whole)
    )
    if has_no_fault and result.reason in _WITHOUT_FAULTS:
        return f"{_WITHOUT_FAULTS[result.reason]}, although no fault was injected"
    if statement.time_factor or "failed-sequence" in statement.conditions:
        return "a requested fault sequence was never completed"
    if result.reason == "budget":
        exhausted = statement.exhausted
        return (
            ran_out_of(exhausted).headline if exhausted else "the checker exceeded its budget"
        )
    return REASONS.get(result.reason or "", "")


def unknown_opening(result: Result) -> tuple[str, list[Entry]]:
    decider = deciding_result(result)
    reason = decider.reason or ""
    meaning = meaning_of(decider, result) or "the check was inconclusive"
    if reason == "unread" and statement_of(decider).headline:
        # This is the default reason, so it does not imply that final reads are missing.
        meaning = "a checker observed too little"
    title, details = opening(statement_of(result if result.summary else decider), meaning)
    if reason and reason not in REASONS:
        details.insert(0, f"reason: {reason}")
    return title, wrapped(Label.DETAIL, details)
