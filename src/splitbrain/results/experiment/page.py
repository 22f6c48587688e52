"""``index.html``: a self-contained page for an experiment, with all arms in the same charts.

The page starts with the outcome, or with an invalid history if there is one. It then shows the
curves, the figures with their ranges, the limits of the claim, and each run. It uses the report's
style, charts and escaping, and its content security policy, which blocks all requests. The script
only shows the values under the pointer and toggles arms.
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
    """Render the page. The output is deterministic, byte for byte."""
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
        # Put the ranking figure first, because only one column fits on a phone.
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
    """Chart one curve per arm: the median of its runs."""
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
    """Shade the fault intervals of all runs, darker where more of them overlap."""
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
