"""Trends as sentences, shared by the page and the command line, and the output of ``trends --json``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.text import and_list, count, plural, span, utc_text
from splitbrain.results.trends.series import GOOD, Series, Shift, Trouble

FIGURES: Mapping[str, str] = {
    "rate": "successful operations per second",
    "p50_ms": "median latency",
    "p99_ms": "99th percentile of latency",
    "duration_s": "duration",
}
SHORT: Mapping[str, str] = {
    "rate": "rate",
    "p50_ms": "p50",
    "p99_ms": "p99",
    "duration_s": "duration",
}
"""Short names for charts and tables."""
RULE = (
    "A figure is said to have moved if its values, by their ranks, part into earlier and later ones "
    "more clearly than in 99 of 100 random orders, and if its median changed by at least 5 %. That "
    "takes ten runs or more. A slower machine moves figures, too."
)
_COMMIT_DIGITS = 10


def begun_text(entry: StoreEntry) -> str:
    """When a run began, to the minute."""
    return utc_text(entry.time_s) or "an unknown time"


def commit_of(entry: StoreEntry) -> str:
    return entry.commit[:_COMMIT_DIGITS]


def run_text(entry: StoreEntry) -> str:
    """A run's commit, if it is known, and its time."""
    return f"{commit_of(entry)} ({begun_text(entry)})" if entry.commit else begun_text(entry)


def settings_text(series: Series) -> str:
    """What the runs of a series have in common."""
    entry = series.latest
    if entry.kind != "run":
        return f"{entry.kind} {entry.name}"
    tested = " on ".join(filter(None, (entry.name, entry.system)))
    faults = and_list(sorted(entry.faults)) if entry.faults else "no faults"
    bug = f"bug {entry.bug}" if entry.bug else ""
    return ", ".join(filter(None, (tested, entry.substrate, faults, bug, entry.settings)))


def verdict_text(series: Series) -> str:
    """Since when runs are good or bad."""
    good_count = sum(entry.verdict in GOOD for entry in series.entries)
    trouble = series.trouble
    if trouble is None:
        undecided_count = len(series.entries) - good_count
        if not good_count:
            return "No run has decided anything yet."
        undecided_clause = (
            f"; {plural(undecided_count, 'run')} decided nothing" if undecided_count else ""
        )
        return f"Good in {plural(good_count, 'run')}{undecided_clause}."
    before_text = (
        f"good until {run_text(trouble.before)}" if trouble.before else "never good before"
    )
    since_text = f"ad since {run_text(trouble.first)}, {before_text}."
    if trouble.good_again is None:
        return f"B{since_text}"
    return (
        f"Good again since {run_text(trouble.good_again)}, in {plural(trouble.good, 'run')}. "
        f"It was b{since_text}"
    )


def doubt_text(series: Series) -> str:
    """Reasons to doubt that the commit is the cause; empty if there are none."""
    trouble = series.trouble
    if trouble is None:
        return ""
    doubts = []
    decided_count = trouble.decided - trouble.good
    if trouble.bad < decided_count:
        doubts.append(
            f"{count(trouble.bad)} of the {count(decided_count)} runs of that time were bad: "
            "not every seed shows it, so it may be older than the first bad run"
        )
    if trouble.same_commit:
        doubts.append(
            "the last good run and the first bad one are of the same commit, so it is older, or not "
            "of the code"
        )
    text = "; ".join(doubts)
    return f"{text[:1].upper()}{text[1:]}." if text else ""


def shift_text(shift: Shift) -> str:
    """Which figure moved, from what to what, and with which run."""
    verb = "rose" if shift.after > shift.before else "fell"
    amounts = (
        f"from {amount(shift.figure, shift.before)} to {amount(shift.figure, shift.after)}"
    )
    name = FIGURES[shift.figure]
    return f"{name[:1].upper()}{name[1:]} {verb} {amounts} with {run_text(shift.first)}."


def amount(figure: str, value: float | None) -> str:
    """A figure with its unit; a dash if it is unknown.

    >>> amount("p99_ms", 20.0), amount("rate", 95.25)
    ('20.0 ms', '95.2')
    """
    if value is None:
        return "\u2013"
    if figure == "rate":
        return count(round(value, 1))
    return span(value * (1e6 if figure == "p50_ms" or figure == "p99_ms" else 1e9))


class SeriesOutput(msgspec.Struct, frozen=True, kw_only=True):
    """Runs of the same settings.

    Attributes:
        settings: what they have in common, in words.
        bad: whether the last run with a verdict was bad.
        summary: since when runs are good or bad, in a sentence.
        doubt: what speaks against the commit as the cause; mostly empty.
        trouble: the latest bad runs; null if none was bad.
        shifts: figures that moved, oldest first.
        runs: oldest first.
    """

    settings: str
    bad: bool
    summary: str
    doubt: str
    trouble: Trouble | None
    shifts: tuple[Shift, ...]
    runs: tuple[StoreEntry, ...]


class TrendsOutput(msgspec.Struct, frozen=True, kw_only=True):
    """What ``trends --json`` prints.

    Attributes:
        name: of the workload, drill or experiment.
        series: the one that ran last comes first.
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
