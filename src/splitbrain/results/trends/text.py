"""Describes trends in sentences for the page and the terminal, and defines ``trends --json``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.text import and_list, count, plural, span, utc_text
from splitbrain.results.trends.series import GOOD, Series, Shift, Trouble

FIGURES: Mapping[str, str] = {
    "rate": "throughput (operations per second)",
    "p50_ms": "median latency",
    "p99_ms": "99th percentile latency",
    "duration_s": "duration",
}
SHORT: Mapping[str, str] = {
    "rate": "throughput",
    "p50_ms": "p50",
    "p99_ms": "p99",
    "duration_s": "duration",
}
"""Short names for charts and tables."""
RULE = (
    "A change is reported if a permutation test on the ranks of the values finds a change "
    "point (p < 0.01) and the median changed by at least 5%. This requires at least ten "
    "runs. A slower machine can also cause a change."
)
_COMMIT_DIGITS = 10


def begun_text(entry: StoreEntry) -> str:
    """Format the start time of a run, to the minute."""
    return utc_text(entry.time_s) or "an unknown time"


def commit_of(entry: StoreEntry) -> str:
    return entry.commit[:_COMMIT_DIGITS]


def run_text(entry: StoreEntry) -> str:
    """Identify a run by its commit, if known, and its start time."""
    return f"{commit_of(entry)} ({begun_text(entry)})" if entry.commit else begun_text(entry)


def settings_text(series: Series) -> str:
    """Describe the settings that the runs of a series share."""
    entry = series.latest
    if entry.kind != "run":
        return f"{entry.kind} {entry.name}"
    tested = " on ".join(filter(None, (entry.name, entry.system)))
    faults = and_list(sorted(entry.faults)) if entry.faults else "no faults"
    bug = f"seeded bug {entry.bug}" if entry.bug else ""
    return ", ".join(filter(None, (tested, entry.substrate, faults, bug, entry.settings)))


def verdict_text(series: Series) -> str:
    """Describe since when the runs have been passing or failing."""
    good_count = sum(entry.verdict in GOOD for entry in series.entries)
    trouble = series.trouble
    if trouble is None:
        undecided_count = len(series.entries) - good_count
        if not good_count:
            return "No run has had a definite verdict yet."
        undecided_clause = (
            f", and {count(undecided_count)} had no definite verdict" if undecided_count else ""
        )
        return f"{plural(good_count, 'run')} passed{undecided_clause}."
    if trouble.good_again is not None:
        return (
            f"Passing again since {run_text(trouble.good_again)}, for "
            f"{plural(trouble.good, 'run')}. The failures began with {run_text(trouble.first)}."
        )
    if trouble.before is None:
        return f"Failing since {run_text(trouble.first)}. No earlier run passed."
    return (
        f"Failing since {run_text(trouble.first)}. The last pass before that was "
        f"{run_text(trouble.before)}."
    )


def doubt_text(series: Series) -> str:
    """Return reasons to doubt that the commit caused the failures, or an empty string."""
    trouble = series.trouble
    if trouble is None:
        return ""
    doubts = []
    decided_count = trouble.decided - trouble.good
    if trouble.bad < decided_count:
        doubts.append(
            f"Only {count(trouble.bad)} of the {count(decided_count)} runs in this period "
            "failed. Not every seed exposes the problem, so it may predate the first "
            "failing run."
        )
    if trouble.same_commit:
        doubts.append(
            "The last passing run and the first failing run tested the same commit. Either "
            "the problem is older, or a code change did not cause it."
        )
    return " ".join(doubts)


def shift_text(shift: Shift) -> str:
    """Describe which figure changed, by how much, and starting with which run."""
    verb = "rose" if shift.after > shift.before else "fell"
    amounts = (
        f"from {amount(shift.figure, shift.before)} to {amount(shift.figure, shift.after)}"
    )
    name = FIGURES[shift.figure]
    return (
        f"{name[:1].upper()}{name[1:]} {verb} {amounts}, starting with {run_text(shift.first)}."
    )


def amount(figure: str, value: float | None) -> str:
    """Format a figure with its unit, or as a dash if it is unknown.

    >>> amount("p99_ms", 20.0), amount("rate", 95.25)
    ('20.0 ms', '95.2')
    """
    if value is None:
        return "\u2013"
    if figure == "rate":
        return count(round(value, 1))
    return span(value * (1e6 if figure == "p50_ms" or figure == "p99_ms" else 1e9))


class SeriesOutput(msgspec.Struct, frozen=True, kw_only=True):
    """A series of runs with the same settings.

    Attributes:
        settings: a description of the shared settings.
        bad: whether the last run with a definite verdict failed.
        summary: a sentence that states since when the runs have been passing or failing.
        doubt: reasons to doubt that the commit caused the failures; usually empty.
        trouble: the latest period of failures; null if no run failed.
        shifts: the lasting changes in figures, oldest first.
        runs: the runs, oldest first.
    """

    settings: str
    bad: bool
    summary: str
    doubt: str
    trouble: Trouble | None
    shifts: tuple[Shift, ...]
    runs: tuple[StoreEntry, ...]


class TrendsOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of ``trends --json``.

    Attributes:
        name: the name of the workload, drill or experiment.
        series: its series, most recently run first.
    """

    name: str
    series: tuple[SeriesOutput, ...]


def trends_output(name: str, all_series: Iterable[Series]) -> TrendsOutput:
    return TrendsOutput(
        name=name,
        series=tuple(
            SeriesOutput(
                settings=settings_text(series),
                bad=series.bad,
                summary=verdict_text(series),
                doubt=doubt_text(series),
                trouble=series.trouble,
                shifts=tuple(series.shifts),
                runs=series.entries,
            )
            for series in all_series
        ),
    )
