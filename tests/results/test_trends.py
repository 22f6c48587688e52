"""Trends: when runs began to fail, which figures changed, and the page that shows both."""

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
    """Build one run per letter, one per night. Every commit is tested twice."""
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
        ("ggbggb", 1, 2, 2, 0),  # two passes do not end the failing period
        ("gbgggggb", 6, 7, 1, 0),  # five passes do
        ("gbbgg", 0, 1, 2, 2),
    ],
)
def test_first_failing_run_is_found(verdicts, before, first, bad, good):
    entries = nights(verdicts)
    trouble = trouble_of(entries)
    assert trouble.before == (None if before is None else entries[before])
    assert (trouble.first, trouble.bad, trouble.good) == (entries[first], bad, good)


def test_summary_names_commits_and_reasons_for_doubt():
    (series,) = series_of(nights("ggbgb"))
    assert (
        verdict_text(series)
        == "Failing since 1c0ffee (1970-01-03 00:00). The last pass before that was 0c0ffee "
        "(1970-01-02 00:00)."
    )
    assert "2 of the 3 runs" in doubt_text(series)
    (series,) = series_of(nights("gb"))
    assert "same commit" in doubt_text(series)
    (series,) = series_of(nights("ggbb"))
    assert doubt_text(series) == ""
    (series,) = series_of(nights("g?"))
    assert verdict_text(series) == "1 run passed, and 1 had no definite verdict."


def test_runs_with_different_settings_form_separate_series():
    runs = [*nights("ggg", faults=("kill", "pause")), *nights("bbb", faults=("kill",))]
    assert [len(series.entries) for series in series_of(runs)] == [3, 3]
    reordered = nights("g", faults=("pause", "kill"))
    assert len(series_of([*runs, *reordered])) == 2


def test_random_noise_rarely_causes_a_shift():
    random = np.random.default_rng(7)
    alarms = sum(
        bool(shift_indexes(random.lognormal(3, 0.5, 25).tolist())) for _ in range(1000)
    )
    assert alarms <= 20, "about 10 of 1,000 are expected"


@pytest.mark.parametrize(("before", "after"), [(5, 5), (20, 5), (60, 5)])
def test_shift_is_found_at_the_right_index(before, after):
    random = np.random.default_rng(before)
    values = [*random.normal(12, 1, before), *random.normal(20, 1, after)]
    assert shift_indexes(values) == [before]


def test_change_below_five_percent_is_not_reported():
    assert shift_indexes([100.0] * 10 + [103.0] * 10) == []
    assert shift_indexes([100.0] * 10 + [110.0] * 10) == [10]


def test_page_does_not_lead_with_a_seeded_bug():
    runs = [*nights("bb", bug="ack-on-append"), *nights("gg"), *nights("gb", faults=("kill",))]
    assert "Failing since 0c0ffee" in trend_page(runs, title="r").partition("</h1>")[0]
    assert "1 run passed" in trend_page(runs[:3], title="r").partition("</h1>")[0]


def test_page_renders_with_unusual_entries():
    assert "No run has finished yet" in trend_page([], title="register")
    odd_entries = [
        StoreEntry(kind="run", path="a", time_s=1e300, verdict="valid", rate=0.0, p99_ms=0.0),
        StoreEntry(kind="run", path="b", running=True),
        StoreEntry(kind="unreadable", path="c"),
        StoreEntry(kind="drill", path="d", name="smoke", verdict="failed", duration_s=9.0),
    ]
    page = trend_page(odd_entries, title="register")
    assert "an unknown time" in page
    assert "drill smoke" in page
