"""Read and change the statement of any result, including one that has only a summary."""

from __future__ import annotations

from typing import Any, Final, TypeVar

from msgspec.structs import replace

from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS
from splitbrain.checkers.statement import Note, Statement
from splitbrain.checkers.verdict import INVALID, UNKNOWN, Result

R = TypeVar("R", bound=Result)

_BROAD_REASONS: Final = frozenset({"vacuous", "no-effect", "unfinished", "budget"})
"""Reasons with many possible causes.  A summary makes a better headline than their meaning."""


def declared_statement(result: Result) -> Statement:
    return result.statement if isinstance(result.statement, Statement) else Statement()


def statement_of(result: Result) -> Statement:
    """Return the statement of a result, with a headline or details that match its summary.

    If the checker declared none, or a plugin has replaced the summary since, the whole summary takes
    their place.
    """
    declared, summary = declared_statement(result), result.summary
    if declared.clauses and declared.summary in ("", summary):
        return replace(declared, summary=summary)
    names_resource = result.reason == "budget" and declared.exhausted
    has_precise_reason = result.verdict == UNKNOWN and (
        names_resource or result.reason in UNKNOWN_REASONS.keys() - _BROAD_REASONS
    )
    if summary and (has_precise_reason or (result.verdict == INVALID and result.anomalies)):
        return replace(declared, headline="", details=(summary,), summary=summary)
    return replace(declared, headline=summary, details=(), summary=summary)


def restated(result: R, statement: Statement, **changes: Any) -> R:
    """Return a copy with another statement and summary.  The result keeps its notes."""
    summary, notes = str(statement), declared_statement(result).notes
    statement = replace(statement, summary=summary, notes=notes)
    return replace(result, summary=summary, statement=statement, **changes)


def with_detail(result: R, detail: str) -> R:
    return restated(result, statement_of(result).with_detail(detail))


def with_notes(result: R, *notes: Note) -> R:
    if not notes:
        return result
    statement = declared_statement(result)
    return replace(result, statement=replace(statement, notes=(*statement.notes, *notes)))


def undecided_names(result: Result) -> tuple[str, ...]:
    """Return the names of the undecided parts, or their whole descriptions if some have no name."""
    names = declared_statement(result).undecided
    return names if len(names) == len(result.undecided) else result.undecided


def with_undecided(result: R, name: str, why: str) -> R:
    statement = replace(declared_statement(result), undecided=(*undecided_names(result), name))
    return replace(result, undecided=(*result.undecided, f"{name}: {why}"), statement=statement)
