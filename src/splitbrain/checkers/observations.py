"""Compares what each checker had to observe with what it did observe.

A checker only counts. ``require_observed`` is the one place that turns a shortfall into an unknown
verdict, and ``unchecked`` lists the shortfalls that a valid verdict must state.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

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
        problem=f"{missed:,} of {expected:,} {subject} {problem}" if missed else "",
        reason=reason,
    )


def successful_reads(count: int) -> Observation:
    return at_least_one("successful reads", count, "no read succeeded")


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
        result = msgspec.structs.replace(result, observations=combined)
    if result.verdict != VALID:
        return result
    for entry in shortfalls(result):
        if entry.reason is not None:
            return msgspec.structs.replace(
                result, verdict=UNKNOWN, reason=entry.reason, summary=_text(entry)
            )
    return result


def unchecked(result: Result) -> list[str]:
    """Describe everything that the checkers should have observed, but did not."""
    return list(dict.fromkeys(map(_text, shortfalls(result))))


def _text(entry: Observation) -> str:
    default = f"only {entry.observed:,} of {entry.expected:,} {entry.subject} were observed"
    return entry.problem or default
