"""The experiment page in a real browser: curves, tooltips, and no network requests."""

from __future__ import annotations

import numpy as np
import pytest

from splitbrain.results.experiment.page import page
from splitbrain.results.experiment.record import (
    ArmRecord,
    Condition,
    ExperimentRecord,
    evaluate_claim,
    rank,
    spread,
)
from splitbrain.results.measurements import Measurements, figures_of

from .browser import Visit

HOSTILE_TEXT = "<script>alert(1)</script>\x00\u202e'\""


def measurements(latency_ms, request_count):
    """Ten operations a second for 10 s, with an outage from 4 s to 6 s."""
    start_ns = np.arange(0, 10_000, 100, dtype=np.int64) * 1_000_000
    start_ns = start_ns[(start_ns < 4e9) | (start_ns >= 6e9)]
    return Measurements(
        length_ns=10_000_000_000,
        ok_start_ns=start_ns,
        ok_latency_ns=np.full(len(start_ns), latency_ms * 1_000_000),
        outages=[(4_000_000_000, 6_000_000_000)],
        request_counts=None if request_count is None else np.full(100, request_count),
    )


def example_page():
    runs_by_arm = {
        "fixed": [measurements(5, 4), measurements(7, 4)],
        HOSTILE_TEXT: [measurements(50, None)],
    }
    figures = {
        arm: {seed: figures_of(run) for seed, run in enumerate(runs)}
        for arm, runs in runs_by_arm.items()
    }
    arms = [
        ArmRecord(
            name=arm,
            differs={"tries": HOSTILE_TEXT},
            status="passed",
            figures={
                name: spread([figures[name] for figures in figures_by_seed.values()])
                for name in figures_by_seed[0]
            },
        )
        for arm, figures_by_seed in figures.items()
    ]
    limit = Condition(arm="fixed", figure="p99-ms", at_most=0.5, of=HOSTILE_TEXT)
    record = ExperimentRecord(
        name="x",
        question=HOSTILE_TEXT,
        finished=True,
        arms=tuple(arms),
        measure="p99-ms",
        ranking=rank(figures, "p99-ms", larger=False),
        judged=evaluate_claim(HOSTILE_TEXT, [limit], figures),
    )
    return page(record, runs_by_arm)


@pytest.mark.browser
def test_curves_have_tooltips_and_can_be_hidden(chromium, tmp_path):
    path = tmp_path / "index.html"
    path.write_text(example_page())
    tab = chromium.new_page(viewport={"width": 1200, "height": 900})
    visit = Visit(tab, path.as_uri())
    visit.ready()
    lines = {
        name: tab.locator(f"#strip-{name} path.curve:not(.off)") for name in ("latency", "load")
    }
    assert [line.count() for line in lines.values()] == [2, 1], (
        "an arm that did not count requests has no load curve"
    )
    tab.locator("#strip-latency .plot").hover(position={"x": 30, "y": 40})
    tip = tab.locator("#tip").inner_text()
    assert "fixed: 6 ms" in tip, "the median of 5 and 7"
    assert "alert(1)" in tip
    tab.locator("label:has([data-arm='0'])").hover()
    faint = lines["latency"].evaluate_all(
        "all => all.map(one => getComputedStyle(one).opacity)"
    )
    assert faint == ["1", "0.15"], "hovering over an arm's name highlights its line"
    tab.locator("[data-arm='0']").uncheck()
    assert lines["latency"].count() == 1
    assert not visit.errors
    assert [url for url in visit.requests if not url.startswith(("file:", "data:"))] == []
    tab.close()


def test_coinciding_faults_of_many_runs_are_shaded_once():
    arm = [measurements(5, None)] * 60
    text = page(ExperimentRecord(name="x", arms=(ArmRecord(name="a"),)), {"a": arm})
    assert text.count('class="outage" fill-opacity="0.2200" x="4000" width="2000"') == 2


def test_page_renders_before_any_run_has_finished():
    arms = (ArmRecord(name="a"), ArmRecord(name="b"))
    text = page(ExperimentRecord(name="x", arms=arms), {"a": [], "b": []})
    assert "RUNNING" in text
    assert 'id="time"' not in text
