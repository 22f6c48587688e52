"""The trends page, which charts the verdicts and figures of each series.

A chart has a column for each run, oldest on the left, that links to the run in ``splitbrain
serve``. Failing runs have a tall mark, passing runs a short one and undecided runs a hollow one, so
they can be distinguished without color. The page is self-contained and needs no JavaScript.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from urllib.parse import quote

import msgspec
from markupsafe import Markup, escape

from splitbrain.results.report.strips import Label, grid, nice_step, number, svg_markup
from splitbrain.results.report.template import page_assets, resource, templates_of
from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.text import visible
from splitbrain.results.trends.series import BAD, GOOD, RUNS_MAX, Series, series_of, value_of
from splitbrain.results.trends.text import (
    RULE,
    SHORT,
    amount,
    begun_text,
    commit_of,
    doubt_text,
    run_text,
    settings_text,
    shift_text,
    verdict_text,
)

SERIES_MAX = 12
"""The maximum number of series shown. The most recently run are kept."""
ROWS_MAX = 100
"""The maximum number of runs listed per series. The latest are kept."""

_HERE = "splitbrain.results.trends"

WIDTH = 1000.0
_VERDICTS_HEIGHT = 26
_HEIGHT, _GAP = 52, 22
_OUTLIER_FACTOR = 2.0
"""A value above this multiple of the 95th percentile is drawn at the upper edge."""


class Chart(msgspec.Struct, frozen=True, kw_only=True):
    """A chart of ``WIDTH`` by ``height``, and its labels.

    Attributes:
        gutter: the names of the rows, on the left.
        scale: the value at the top of each row.
        days: the first and last run, whose times label the axis.
        left_out: the number of earlier runs that are not drawn.
    """

    height: float
    svg: Markup
    gutter: Sequence[Label]
    scale: Sequence[Label]
    days: tuple[StoreEntry, StoreEntry]
    left_out: int


def link(entry: StoreEntry) -> str:
    """Return the URL of a run in ``splitbrain serve``."""
    return f"/runs/{quote(entry.path, errors='surrogatepass')}"


def chart_of(series: Series) -> Chart:
    """The chart of the latest runs."""
    entries = series.entries[-RUNS_MAX:]
    rows = [name for name in SHORT if any(value_of(entry, name) for entry in entries)]
    height = _VERDICTS_HEIGHT + len(rows) * (_HEIGHT + _GAP)
    elements = [
        _verdict_mark(entry, column, len(entries)) for column, entry in enumerate(entries)
    ]
    gutter, scale = [Label("verdict", 3)], []
    for row, name in enumerate(rows):
        top = _VERDICTS_HEIGHT + row * (_HEIGHT + _GAP) + _GAP
        scale_max = _scale_max(entries, name)
        gutter.append(Label(SHORT[name], top + _HEIGHT / 2 - 10))
        scale.append(Label(amount(name, scale_max), top - 18))
        elements += [
            f'<g transform="translate(0 {top})">',
            *_row(series, entries, name, scale_max),
            "</g>",
        ]
    elements += [
        _column(entry, column, len(entries), height) for column, entry in enumerate(entries)
    ]
    return Chart(
        height=height,
        svg=svg_markup(elements),
        gutter=gutter,
        scale=scale,
        days=(entries[0], entries[-1]),
        left_out=len(series.entries) - len(entries),
    )


def _x(column: float, total: int) -> str:
    return number(WIDTH * column / total)


def _verdict_mark(entry: StoreEntry, column: int, total: int) -> str:
    if entry.verdict in BAD:
        kind, top = "of-bad", 2
    elif entry.verdict in GOOD:
        kind, top = "good", 14
    else:
        kind, top = "open", 8
    size = f'width="{_x(0.8, total)}" height="{22 - top}"'
    return f'<rect class="mark {kind}" x="{_x(column + 0.1, total)}" y="{top}" {size}/>'


def _column(entry: StoreEntry, column: int, total: int, height: float) -> str:
    """Draw a run's link, which spans all rows and has a description as its tooltip."""
    figures = (
        f"{SHORT[name]} {amount(name, value)}"
        for name in SHORT
        if (value := value_of(entry, name)) is not None
    )
    description = visible(", ".join([run_text(entry), entry.verdict or "no verdict", *figures]))
    return (
        f'<a href="{escape(link(entry))}" tabindex="-1"><title>{escape(description)}</title>'
        f'<rect class="column" x="{_x(column, total)}" width="{_x(1, total)}" '
        f'height="{number(height)}"/></a>'
    )


def _scale_max(entries: Sequence[StoreEntry], name: str) -> float:
    """Return a round number that is at least as large as every value except outliers."""
    values = sorted(value for entry in entries if (value := value_of(entry, name)) is not None)
    usual_max = values[(len(values) * 19 - 1) // 20]
    largest = max(value for value in values if value <= _OUTLIER_FACTOR * usual_max)
    step = nice_step(largest / 4)
    return step * max(1, -(-largest // step))


def _row(
    series: Series, entries: Sequence[StoreEntry], name: str, scale_max: float
) -> Iterator[str]:
    """Draw a figure's values from 0 to ``scale_max``, and the medians between its shifts."""

    def y(value: float) -> str:
        return number(_HEIGHT * (1 - min(value / scale_max, 1.0)))

    total = len(entries)
    yield from grid((0, _HEIGHT), round(WIDTH * 1e6))
    values = [(column, value_of(entry, name)) for column, entry in enumerate(entries)]
    points = [(column, value) for column, value in values if value is not None]
    path = "L".join(f"{_x(column + 0.5, total)} {y(value)}" for column, value in points)
    yield f'<path class="course" d="M{path}"/>'
    for kind, is_bad in (("dots", False), ("dots of-bad", True)):
        dots = (
            f"M{_x(column + 0.5, total)} {y(value)}h0"
            for column, value in points
            if (entries[column].verdict in BAD) is is_bad
        )
        yield f'<path class="{kind}" d="{"".join(dots)}"/>'
    columns = {entry.path: column for column, entry in enumerate(entries)}
    shifts = [shift for shift in series.shifts if shift.figure == name]
    if shifts:
        edges = [0, *(columns.get(shift.first.path, 0) for shift in shifts), total]
        medians = [shifts[0].before, *(shift.after for shift in shifts)]
        levels = (
            f"M{_x(start, total)} {y(value)}H{_x(stop, total)}"
            for (start, stop), value in zip(pairwise(edges), medians, strict=True)
        )
        yield f'<path class="level" d="{"".join(levels)}"/>'


# --- the page -------------------------------------------------------------------------------------

_FUNCTIONS = (
    amount, begun_text, commit_of, doubt_text, run_text,
    settings_text, shift_text, verdict_text, chart_of, link,
)  # fmt: skip


def trend_page(entries: Sequence[StoreEntry], *, title: str) -> str:
    """Render the page for the runs of one name. Runs with different settings form separate series."""
    series = series_of(entries)
    # Feature a failing series first, unless it has a seeded bug and is meant to fail.
    lead = min(series, key=lambda trend: (bool(trend.latest.bug), not trend.bad), default=None)
    style = resource("report.css") + resource("trends.css", _HERE)
    context = {
        "title": title,
        "tone": _tone(lead),
        "lead": lead,
        "all_series": series[:SERIES_MAX],
        "more_series": len(series[SERIES_MAX:]),
        "rows_max": ROWS_MAX,
        "width": WIDTH,
        "rule": RULE,
        **page_assets(style),
    }
    return templates_of(_HERE, _FUNCTIONS).get_template("trends.html.j2").render(context)


def _tone(lead: Series | None) -> str:
    verdicts = {entry.verdict for entry in lead.entries} if lead else set()
    if lead is not None and lead.bad:
        return "invalid"
    return "valid" if verdicts & {*GOOD, *BAD} else "unknown"
