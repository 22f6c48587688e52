"""Trends: since when runs are bad, which figures changed, and the page that shows both."""

from __future__ import annotations

import numpy as np
import pytest

from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.trends import trend_page
from splitbrain.results.trends.series import series_of, shift_indexes, trouble_of
from splitbrain.results.trends.text import doubt_text, verdict_text

DAY_S = 86_400.0
VERDICTS = {"g": "valid", "b": "invalid", "?": "unknown"}


def nights(verdicts: str, **fields: object) -> list[StoreEntry]:
    """A run for each letter, one a night; every commit is tested twice."""
    return [
        StoreEntry(
            kind="run",
            path=f"register/{night}",
            name="register",
            time_s=night * DAY_S,
            verdict=VERDICTS[letter],
            commit=f"{night // 2}c0ffee",
            **fields,
        )
        for night, letter in enumerate(verdicts)
    ]


@pytest.mark.parametrize(
    ("verdicts", "before", "first", "bad", "good"),
    [
        ("ggbb", 1, 2, 2, 0),
        ("gg?b?b", 1, 3, 2, 0),
        ("bbb", None, 0, 3, 0),
        ("ggbggb", 1, 2, 2, 0),  # two good seeds do not clear it
        ("gbgggggb", 6, 7, 1, 0),  # five do
        ("gbbgg", 0, 1, 2, 2),
    ],
)
def test_the_first_bad_run(verdicts, before, first, bad, good):
    entries = nights(verdicts)
    trouble = trouble_of(entries)
    assert trouble.before == (None if before is None else entries[before])
    assert (trouble.first, trouble.bad, trouble.good) == (entries[first], bad, good)


def test_commits_are_named_and_doubted():
    (series,) = series_of(nights("ggbgb"))
    assert (
        verdict_text(series)
        == "Bad since 1c0ffee (1970-01-03 00:00), good until 0c0ffee (1970-01-02 00:00)."
    )
    assert "2 of the 3 runs" in doubt_text(series)
    (series,) = series_of(nights("gb"))
    assert "same commit" in doubt_text(series)
    (series,) = series_of(nights("ggbb"))
    assert doubt_text(series) == ""
    (series,) = series_of(nights("g?"))
    assert verdict_text(series) == "Good in 1 run; 1 run decided nothing."


def test_runs_of_other_settings_are_another_series():
    runs = [*nights("ggg", faults=("kill", "pause")), *nights("bbb", faults=("kill",))]
    assert [len(series.entries) for series in series_of(runs)] == [3, 3]
    reordered = nights("g", faults=("pause", "kill"))
    assert len(series_of([*runs, *reordered])) == 2


def test_chance_moves_nothing():
    random = np.random.default_rng(7)
    alarms = sum(
        bool(shift_indexes(random.lognormal(3, 0.5, 25).tolist())) for _ in range(1000)
    )
    assert alarms <= 20, "about 10 of 1,000 are expected"


@pytest.mark.parametrize(("before", "after"), [(5, 5), (20, 5), (60, 5)])
def test_a_change_is_found_where_it_is(before, after):
    random = np.random.default_rng(before)
    values = [*random.normal(12, 1, before), *random.normal(20, 1, after)]
    assert shift_indexes(values) == [before]


def test_a_change_that_nobody_would_notice_is_not_named():
    assert shift_indexes([100.0] * 10 + [103.0] * 10) == []
    assert shift_indexes([100.0] * 10 + [110.0] * 10) == [10]


def test_a_seeded_bug_is_not_what_the_page_begins_with():
    runs = [*nights("bb", bug="ack-on-append"), *nights("gg"), *nights("gb", faults=("kill",))]
    assert "Bad since 0c0ffee" in trend_page(runs, title="r").partition("</h1>")[0]
    assert "Good in 1 run" in trend_page(runs[:3], title="r").partition("</h1>")[0]


def test_odd_entries_have_a_page():
    assert "No run has ended yet" in trend_page([], title="register")
    odd_entries = [
        StoreEntry(kind="run", path="a", time_s=1e300, verdict="valid", rate=0.0, p99_ms=0.0),
        StoreEntry(kind="run", path="b", running=True),
        StoreEntry(kind="unreadable", path="c"),
        StoreEntry(kind="drill", path="d", name="smoke", verdict="failed", duration_s=9.0),
    ]
    page = trend_page(odd_entries, title="register")
    assert "an unknown time" in page
    assert "drill smoke" in page
