"""Compares what each checker had to observe with what it did observe.

A checker only counts. ``require_observed`` is the one place that turns a shortfall into an unknown
verdict, and ``unchecked`` lists the shortfalls that a valid verdict must state.
"""

from __future__ import annotations

from typing import TypeVar

from msgspec.structs import replace

from splitbrain.checkers.restating import declared_statement, restated, statement_of
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import UNKNOWN, VALID, Observation, Result

R = TypeVar("R", bound=Result)


def at_least_one(subject: str, observed: int, problem: str) -> Observation:
    """Return the observation of a check that is vacuous without a single ``subject``."""
    return Observation(
        subject=subject,
        expected=1,
        observed=observed,
        problem="" if observed else problem,
        reason="vacuous",
    )


def all_of(
    subject: str, expected: int, missed: int, problem: str, reason: str | None = None
) -> Observation:
    """Return the observation of a check that should cover every ``subject``.

    >>> all_of("nodes", 3, 1, "had no final read").problem
    '1 of 3 nodes had no final read'
    """
    return Observation(
        subject=subject,
        expected=expected,
        observed=expected - missed,
        problem=shortfall_text(subject, expected, missed, problem) if missed else "",
        reason=reason,
        predicate=problem if missed else "",
    )


def shortfall_text(subject: str, expected: int, missed: int, predicate: str) -> str:
    return f"{missed:,} of {expected:,} {subject} {predicate}"


def all_nodes(
    subject: str, expected: int, missed: int, problem: str, reason: str | None = None
) -> Observation:
    """Return ``all_of`` for nodes, which every part of a long history counts again."""
    return replace(all_of(subject, expected, missed, problem, reason), extent="cluster")


def explained(entry: Observation, statement: Statement) -> Observation:
    """Give a shortfall a statement.  If that has any text, it replaces the problem."""
    if entry.observed >= entry.expected:
        return entry
    if not statement.clauses:
        return replace(entry, statement=statement)
    statement = replace(statement, summary=str(statement))
    return replace(entry, problem=statement.summary, statement=statement)


def some_read(subject: str, observed: int, problem: str, *details: str) -> Observation:
    """Return ``at_least_one`` for something that a test without reads cannot observe."""
    statement = Statement(headline=problem, details=details, conditions=("no-read",))
    return explained(at_least_one(subject, observed, problem), statement)


def successful_reads(count: int) -> Observation:
    return some_read("successful reads", count, "no read succeeded")


def shortfalls(result: Result) -> list[Observation]:
    """Return the observations that fell short, including those of nested results."""
    own = [entry for entry in result.observations if entry.observed < entry.expected]
    return own + [entry for part in result.checkers.values() for entry in shortfalls(part)]


def observed_too_little(result: Result) -> bool:
    """Whether a shortfall is the reason for the result's unknown verdict."""
    reasons = (entry.reason for entry in shortfalls(result))
    return result.verdict == UNKNOWN and result.reason in reasons


def require_observed(result: R, *observations: Observation) -> R:
    """Add observations to a result, and change valid to unknown if a required one fell short."""
    if observations:
        combined = (*result.observations, *observations)
        result = replace(result, observations=combined)
    if result.verdict != VALID:
        return result
    for entry in shortfalls(result):
        if entry.reason is not None:
            statement = _statement(entry)
            if advice := declared_statement(result).advice:
                statement = replace(statement, advice=advice)
            return restated(result, statement, verdict=UNKNOWN, reason=entry.reason)
    return result


def unchecked(result: Result) -> list[str]:
    """Describe everything that the checkers should have observed, but did not."""
    return list(dict.fromkeys(map(_text, shortfalls(result))))


def _text(entry: Observation) -> str:
    default = f"only {entry.observed:,} of {entry.expected:,} {entry.subject} were observed"
    return entry.problem or default


def _statement(entry: Observation) -> Statement:
    declared = entry.statement if isinstance(entry.statement, Statement) else None
    if declared is None and entry.reason == "unread" and not entry.predicate:
        # This is the default reason, so it does not imply that final reads are missing.
        advice = f"make sure that the test observes all {entry.subject} before it ends"
        return Statement(headline=_text(entry), advice=advice)
    if declared and (declared.details or declared.advice) and not declared.summary:
        return replace(declared, headline=declared.headline or _text(entry))
    return statement_of(
        Result(verdict=UNKNOWN, reason=entry.reason, summary=_text(entry), statement=declared)
    )
