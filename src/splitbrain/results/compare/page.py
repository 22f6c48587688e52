"""Renders a comparison as a self-contained page: a summary, charts of both runs, and figures.

The page uses the report's style, charts and escaping, and its content security policy, which blocks
all requests. The upper half of each chart is shaded for the faults of the first run, and the lower
half for those of the second.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec
import numpy as np

from splitbrain.results.compare.fault_effects import FIGURES, QUIET
from splitbrain.results.compare.record import ComparedRun, Comparison, FaultKind
from splitbrain.results.compare.text import RULE, amount_text, anomaly_rows
from splitbrain.results.experiment.outcome_text import amount_text as plain_amount
from splitbrain.results.experiment.outcome_text import column_text
from splitbrain.results.measurements import FIGURES as WHOLE_FIGURES
from splitbrain.results.report.curves import HEIGHT, CurveCharts, line_class
from splitbrain.results.report.embed import script_json
from splitbrain.results.report.strips import Strip, fault_strip, ms, number, ticks_s
from splitbrain.results.report.template import page_assets, resource, templates_of

_HERE: Final = "splitbrain.results.compare"
_STYLES: Final = (("report.css",), ("curves.css",), ("compare.css", _HERE))
_NAMES: Final = ("first", "second")


def comparison_page(comparison: Comparison, *, links: Sequence[str] = ()) -> str:
    """Render the page. The output is deterministic, byte for byte.

    ``links`` holds the URLs of both runs when the page is shown by ``splitbrain serve``.
    """
    script, style = resource("curves.js"), "".join(resource(*name) for name in _STYLES)
    runs = dict(zip(_NAMES, (comparison.first, comparison.second), strict=True))
    charts = _charts(runs, round(comparison.step_s * 1e9))
    headline, *sentences = comparison.summary
    measured_figures = {
        difference.figure for kind in comparison.faults for difference in kind.figures
    }
    columns = [name for name in FIGURES if name in measured_figures]
    context = {
        "comparison": comparison,
        "runs": runs,
        "links": dict(zip(_NAMES, links, strict=False)),
        "tone": comparison.second.verdict or "unknown",
        "headline": headline,
        "others": sentences,
        "rule": RULE,
        "columns": [FIGURES[name] for name in columns],
        "kinds": [
            (
                kind.kind,
                [
                    (name, "" if kind.kind == QUIET else number, _cells(kind, columns, name))
                    for name, number in zip(_NAMES, (kind.first, kind.second), strict=True)
                    if number
                ],
            )
            for kind in comparison.faults
        ],
        "whole": [
            (column_text(name), *(_whole_run_cell(run, name) for run in runs.values()))
            for name in WHOLE_FIGURES
            if any(name in run.figures for run in runs.values())
        ],
        "anomalies": anomaly_rows(comparison),
        "strips": [*_fault_strips(runs, round(charts.end_ms * 1e6)), *charts.strips()],
        "end_ms": charts.end_ms,
        "ticks": ticks_s(charts.end_ms / 1e3, 8),
        "timeless": False,
        "data": script_json(charts.data()),
        **page_assets(style, script),
    }
    templates = templates_of(_HERE, (line_class,))
    return templates.get_template("compare.html.j2").render(context)


class Cell(msgspec.Struct, frozen=True):
    """A table cell: the median and range of a figure in one run, and whether it clearly differs."""

    median: str = "\u2013"
    between: str = ""
    differs: bool = False


def _cells(kind: FaultKind, columns: Iterable[str], name: str) -> list[Cell]:
    figures = {difference.figure: difference for difference in kind.figures}
    cells = []
    for column in columns:
        difference = figures.get(column)
        values = getattr(difference, name, None)
        if difference is None or values is None:
            cells.append(Cell())
            continue
        median, least, most = (
            amount_text(column, value) for value in (values.median, values.least, values.most)
        )
        between = f"{least} to {most}" if least != most else ""
        cells.append(Cell(median, between, difference.differs == "clearly"))
    return cells


def _whole_run_cell(run: ComparedRun, name: str) -> str:
    return plain_amount(name, run.figures[name]) if name in run.figures else "\u2013"


def _charts(runs: Mapping[str, ComparedRun], step_ns: int) -> CurveCharts:
    curves = {
        name: {
            kind: np.array([np.nan if value is None else value for value in curve])
            for kind, curve in run.curves.items()
        }
        for name, run in runs.items()
    }
    halves = zip(runs.values(), (0.0, HEIGHT / 2), strict=True)
    return CurveCharts(
        curves, step_ns, [part for half in halves for part in _fault_shades(*half)]
    )


def _fault_shades(run: ComparedRun, top: float) -> list[str]:
    """Draw the faults of a run behind its half of a chart."""
    end_ns = round(run.seconds * 1e9)
    return [
        f'<rect class="outage" fill-opacity="0.2" x="{number(ms(band.start_ns))}" '
        f'y="{number(top)}" height="{number(HEIGHT / 2)}" '
        f'width="{number(max(ms(band.until_ns(end_ns) - band.start_ns), ms(end_ns) / 500))}"/>'
        for band in run.faults
    ]


def _fault_strips(runs: Mapping[str, ComparedRun], end_ns: int) -> list[Strip]:
    """A lane for the faults of each run."""
    strips = []
    for name, run in runs.items():
        strip = fault_strip(run.faults, end_ns)
        if strip is not None:
            title = f"Faults of the {name} run"
            strips.append(
                Strip(
                    name=f"faults-{name}", title=title, height=strip.height, svg=strip.svg,
                    gutter=strip.gutter,
                    labels=[label for label in strip.labels if label.kind == "span"],
                )
            )  # fmt: skip
    return strips
