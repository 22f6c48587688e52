"""``index.html``: an experiment on one offline page, with the curves of all arms in the same charts.

The page begins with the outcome; an invalid history takes precedence.  Then follow the curves, the
figures with their ranges, the limits of the claim, and each run.  The page shares the report's style,
charts, escaping, and content security policy, which allows no requests.  Its script only shows the
values under the pointer and hides arms.
"""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from itertools import pairwise
from urllib.parse import quote

import numpy as np

from splitbrain.results.drill.cases import symbol
from splitbrain.results.experiment.outcome_text import (
    amount_text,
    column_text,
    headline,
    range_text,
    ranking_text,
)
from splitbrain.results.experiment.record import ExperimentRecord
from splitbrain.results.measurements import (
    Floats,
    Measurements,
    curves_of,
    figure_of,
)
from splitbrain.results.report.curves import HEIGHT, CurveCharts, line_class, step_of
from splitbrain.results.report.embed import script_json
from splitbrain.results.report.strips import ms, number, ticks_s
from splitbrain.results.report.template import page_assets, resource, templates_of

_HERE = "splitbrain.results.experiment"
_SHADE = 0.22
RunsByArm = Mapping[str, Sequence[Measurements]]
"""The runs of each arm."""


def page(record: ExperimentRecord, runs_by_arm: RunsByArm) -> str:
    """The page as text; the same record and measurements give the same page, byte for byte."""
    script = resource("curves.js")
    style = resource("report.css") + resource("curves.css") + resource("experiment.css", _HERE)
    tone, word, sentence = headline(record)
    charts = _charts(runs_by_arm)
    context = {
        "record": record,
        "tone": tone,
        "word": word,
        "sentence": sentence,
        "order": ranking_text(record),
        # The figure by which the arms rank comes first, because a phone shows only one.
        "columns": sorted(record.columns, key=lambda name: name != record.measure),
        "strips": charts.strips(),
        "end_ms": charts.end_ms,
        "ticks": ticks_s(charts.end_ms / 1e3, 8),
        "timeless": False,
        "data": script_json(charts.data()),
        **page_assets(style, script),
        "link": lambda run: quote(
            run.directory.removeprefix(record.directory).lstrip("/") + "/report.html"
        ),
    }
    templates = templates_of(
        _HERE, (symbol, figure_of, amount_text, column_text, range_text, line_class)
    )
    return templates.get_template("experiment.html.j2").render(context)


def _charts(runs_by_arm: RunsByArm) -> CurveCharts:
    """The curves of the arms, each the median of its runs."""
    arms = {arm: runs for arm, runs in runs_by_arm.items() if runs}
    all_runs = [run for runs in arms.values() for run in runs]
    length_ns = min((run.length_ns for run in all_runs), default=0)
    step_ns = step_of(length_ns)
    steps = length_ns // step_ns
    return CurveCharts(
        {arm: _medians(runs, step_ns, steps) for arm, runs in arms.items()},
        step_ns,
        _backdrop(all_runs, steps * step_ns),
    )


def _medians(runs: Sequence[Measurements], step_ns: int, steps: int) -> Mapping[str, Floats]:
    curves = [curves_of(run, step_ns, steps) for run in runs]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", RuntimeWarning)  # a step in which no run has a value
        return {
            kind: np.nanmedian([run_curves[kind] for run_curves in curves], axis=0)
            for kind in curves[0]
            if all(kind in run_curves for run_curves in curves)
        }


def _backdrop(runs: Sequence[Measurements], end_ns: int) -> list[str]:
    """The outages of all runs; the more of them overlap, the darker the shade."""
    width_min_ns = round(end_ns / 500)
    spans = [
        (begin, max(end, begin + width_min_ns)) for run in runs for begin, end in run.outages
    ]
    edges = sorted({edge for span in spans for edge in span})
    return [
        f'<rect class="outage" fill-opacity="{_SHADE * share / len(runs):.4f}" '
        f'x="{number(ms(left))}" width="{number(ms(right - left))}" height="{number(HEIGHT)}"/>'
        for left, right in pairwise(edges)
        if (share := sum(begin <= left and right <= end for begin, end in spans))
    ]
