"""Adds up the statistics and observations that one checker returns for the parts of a history.

A part with nothing to observe does not make the history vacuous, because other parts may have enough.
The other shortfalls are combined, so that splitting does not hide a gap such as an unread key.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.observations import shortfall_text
from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.result_text import counted
from splitbrain.checkers.statement import Note, Statement
from splitbrain.checkers.verdict import VALID, Observation, Result

_SETTINGS: Final = ("total", "bound_s", "settle_s")
_NOT_ADDITIVE: Final = (
    "ages_s",
    "stable_latencies_s",
    "lost_latencies_s",
    "stale_share",
    "range",
    "by_key",
    "anomalies",
    "worst_stale",
)
_LISTED_MAX: Final = 100
_NOTES_MAX: Final = 10


class PartTotals:
    def __init__(self) -> None:
        self._parts = 0
        self._stats: dict[str, Any] = {}
        self._observations: dict[tuple[str, str | None], Observation] = {}
        self._by_key: list[Observation] = []
        """The first shortfalls of single keys, which cannot be added up."""
        self._headlines: dict[bool, str] = {}
        """The common headline, by whether a part had allowed anomalies."""
        self._assumed: tuple[str, ...] = ()
        self._notes: list[Note] = []
        self._is_routine = False
        self._example: Result | None = None

    def add(self, result: Result) -> None:
        self._parts += 1
        statement = statement_of(result)
        self._is_routine |= statement.is_routine
        self._notes += [note for note in statement.notes if note not in self._notes]
        del self._notes[_NOTES_MAX:]
        self._stats = _sum(self._stats, result.stats)
        self._assumed = tuple(dict.fromkeys(self._assumed + result.assumed))[:_NOTES_MAX]
        if self._example is None or self._example.reason == "vacuous":
            self._example = replace(result)
        for entry in result.observations:
            if entry.extent == "key":
                if len(self._by_key) < _NOTES_MAX:
                    self._by_key.append(entry)
            elif entry.reason != "vacuous":
                name = entry.subject, entry.reason
                earlier = self._observations.get(name)
                self._observations[name] = _combined(earlier, entry) if earlier else entry
        if result.verdict == VALID:
            headline = "" if statement.has_counts else statement.headline
            is_lawful = bool(result.stats.get("lawful"))
            if self._headlines.setdefault(is_lawful, headline) != headline:
                self._headlines[is_lawful] = ""

    def result(self) -> Result:
        """Return the result for the case that no part failed. It is vacuous only if all were."""
        assert self._example is not None
        if self._example.reason == "vacuous":
            return self._example
        headline = self._headlines.get(True) or self._headlines.get(False)
        statement = Statement(
            headline=headline or "no anomaly was found",
            details=(f"{counted(self._parts, 'part')}, each checked separately",),
            notes=tuple(self._notes),
            is_routine=self._is_routine,
        )
        return Result.of(
            VALID,
            statement,
            stats=self._stats,
            kernel=self._example.kernel,
            assumed=self._assumed,
            observations=(*self._observations.values(), *self._by_key),
        )


def _combined(first: Observation, second: Observation) -> Observation:
    """Add counts of keys or elements. All parts count the same nodes, so their worst count stays."""
    worse = max(first, second, key=lambda entry: entry.expected - entry.observed)
    has_own_text = worse.problem != _counted_problem(worse)
    if worse.extent == "cluster" or has_own_text:
        return worse
    total = replace(
        worse,
        expected=first.expected + second.expected,
        observed=first.observed + second.observed,
    )
    return replace(total, problem=_counted_problem(total))


def _counted_problem(entry: Observation) -> str:
    if not entry.predicate:
        return ""
    missed = entry.expected - entry.observed
    return shortfall_text(entry.subject, entry.expected, missed, entry.predicate)


def _sum(totals: dict[str, Any], stats: Mapping[str, Any]) -> dict[str, Any]:
    """Add counts, join lists, and keep the longest of durations."""
    for name, value in stats.items():
        if name in _NOT_ADDITIVE:
            continue
        if isinstance(value, Mapping):
            totals[name] = _sum(totals.get(name, {}), value)
        elif name in _SETTINGS or type(totals.get(name)) is not type(value):
            totals[name] = value
        elif type(value) is int:
            totals[name] += value
        elif type(value) is float:
            totals[name] = max(totals[name], value)
        elif type(value) is list:
            totals[name] = (totals[name] + value)[:_LISTED_MAX]
    return totals
