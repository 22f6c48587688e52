"""The page of trends: for each series its verdicts and figures over time, and its first bad run.

It needs no script and loads nothing.  Links to runs lead to the web application.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.results.report.template import page_assets, resource, templates_of
from splitbrain.results.store_index.entry import StoreEntry
from splitbrain.results.trends import text as words
from splitbrain.results.trends.charts import WIDTH, chart_of, link
from splitbrain.results.trends.series import BAD, GOOD, Series, series_of

SERIES_MAX = 12
"""How many series are shown, those that ran last."""
ROWS_MAX = 100
"""How many runs of a series are listed, the latest ones."""

_HERE = "splitbrain.results.trends"
_FUNCTIONS = (
    words.amount, words.begun_text, words.commit_of, words.doubt_text, words.run_text,
    words.settings_text, words.shift_text, words.verdict_text, chart_of, link,
)  # fmt: skip


def trend_page(entries: Sequence[StoreEntry], *, title: str) -> str:
    """An HTML page on runs of one name; runs with different settings form separate series."""
    series = series_of(entries)
    # A bad series leads, but not one with a seeded bug, which is bad on purpose.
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
        "rule": words.RULE,
        **page_assets(style),
    }
    return templates_of(_HERE, _FUNCTIONS).get_template("trends.html.j2").render(context)


def _tone(lead: Series | None) -> str:
    verdicts = {entry.verdict for entry in lead.entries} if lead else set()
    if lead is not None and lead.bad:
        return "invalid"
    return "valid" if verdicts & {*GOOD, *BAD} else "unknown"
