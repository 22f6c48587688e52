"""Adds up the statistics and observations that one checker returns for the parts of a history.

A part with nothing to observe does not make the history vacuous, because other parts may have enough.
The other shortfalls are combined, so that splitting does not hide a gap such as an unread key.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.result_text import counted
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
_COUNTS: Final = re.compile(r"^[\d,]+ of [\d,]+ ")
_ONE_KEY: Final = re.compile(r"key \S+: ")


class PartTotals:
    def __init__(self) -> None:
        self._parts = 0
        self._stats: dict[str, Any] = {}
        self._observations: dict[tuple[str, str | None], Observation] = {}
        self._by_key: list[Observation] = []
        """The first shortfalls of single keys, which cannot be added up."""
        self._headlines: dict[bool, str] = {}
        """The common first clause of the summaries, by whether a part had allowed anomalies."""
        self._assumed: tuple[str, ...] = ()
        self._example: Result | None = None

    def add(self, result: Result) -> None:
        self._parts += 1
        self._stats = _sum(self._stats, result.stats)
        self._assumed = tuple(dict.fromkeys(self._assumed + result.assumed))[:_NOTES_MAX]
        if self._example is None or self._example.reason == "vacuous":
            self._example = replace(result)
        for entry in result.observations:
            if _ONE_KEY.match(entry.problem):
                if len(self._by_key) < _NOTES_MAX:
                    self._by_key.append(entry)
            elif entry.reason != "vacuous":
                name = entry.subject, entry.reason
                earlier = self._observations.get(name)
                self._observations[name] = _combined(earlier, entry) if earlier else entry
        if result.verdict == VALID:
            headline = result.summary.partition(";")[0]
            is_lawful = bool(result.stats.get("lawful"))
            if self._headlines.setdefault(is_lawful, headline) != headline:
                self._headlines[is_lawful] = ""

    def result(self) -> Result:
        """Return the result for the case that no part failed. It is vacuous only if all were."""
        assert self._example is not None
        if self._example.reason == "vacuous":
            return self._example
        headline = self._headlines.get(True) or self._headlines.get(False)
        if not headline or (re.search(r"\d", headline) and "total" not in self._stats):
            headline = "no anomaly was found"  # the numbers are those of one part
        return Result(
            verdict=VALID,
            summary=f"{headline}; {counted(self._parts, 'part')}, each checked separately",
            stats=self._stats,
            kernel=self._example.kernel,
            assumed=self._assumed,
            observations=(*self._observations.values(), *self._by_key),
        )


def _combined(first: Observation, second: Observation) -> Observation:
    """Add counts of keys or elements. All parts count the same nodes, so their worst count stays."""
    worse = max(first, second, key=lambda entry: entry.expected - entry.observed)
    has_other_wording = worse.problem and not _COUNTS.match(worse.problem)
    if worse.subject.startswith("nodes") or has_other_wording:
        return worse
    expected = first.expected + second.expected
    observed = first.observed + second.observed
    problem = _COUNTS.sub(f"{expected - observed:,} of {expected:,} ", worse.problem)
    return replace(worse, expected=expected, observed=observed, problem=problem)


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
