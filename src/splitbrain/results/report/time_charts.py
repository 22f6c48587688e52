"""Everything on the page's time axis: the charts, and the operations for the page's script."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from splitbrain.results.bands import describe
from splitbrain.results.report import clocks, embed, strips
from splitbrain.results.report import operation_charts as rate_charts
from splitbrain.results.report import operation_charts as scatter
from splitbrain.results.report import roles as leaders
from splitbrain.results.report import roles as leases
from splitbrain.results.report import roles as timestamps
from splitbrain.results.report.page import Page
from splitbrain.results.report.size_limits import cut
from splitbrain.results.text import visible

_MARKS_MAX = 30
_BAND_MAX = 300
_TIMED_STRIPS = ("rate", "latency", "percentiles", "availability")
"""Prefixes of strips that are meaningless if the history has no times."""


def time_charts(page: Page, terms: Sequence[leaders.LeaderTerm]) -> dict[str, Any]:
    """The template's data for the charts."""
    end_ms = max(strips.ms(page.horizon_ns), 0.001)
    return {
        "strips": _strips(page, terms),
        "end_ms": end_ms,
        "ticks": strips.ticks_s(end_ms / 1e3, 8),
    }


def _strips(page: Page, terms: Sequence[leaders.LeaderTerm]) -> list[strips.Strip]:
    frame, nodes, bands, end_ns = page.frame, page.nodes, page.drawn_bands, page.horizon_ns
    makers = {
        "The lane of anomalies": lambda: strips.anomaly_strip(
            page.anomaly_times(_MARKS_MAX), end_ns
        ),
        "The fault lane": lambda: strips.fault_strip(bands, end_ns, len(page.bands)),
        "The lane of leaders": lambda: leaders.leader_strip(
            terms, nodes, bands, end_ns, page.data.events
        ),
        "Leases": lambda: leases.lease_strip(
            leases.leases_of(page.data.events, terms), nodes, bands, end_ns
        ),
        "Timestamps": lambda: timestamps.timestamp_strip(
            timestamps.timestamps_of(page.data.events), nodes, bands, end_ns
        ),
        "Clock offsets": lambda: clocks.clock_strip(
            clocks.segments_of(bands, page.nemesis, end_ns), bands, end_ns
        ),
        "The rate": lambda: rate_charts.rate_strip(frame, bands, end_ns),
        "Availability": lambda: rate_charts.availability_strip(
            frame, page.data.answers, nodes, end_ns
        ),
        "Latency percentiles": lambda: rate_charts.percentile_strip(frame, bands, end_ns),
        "Latency": lambda: scatter.latency_strips(frame, bands, end_ns),
        "The timeline": lambda: scatter.timeline_strip(
            frame, page.workers, bands, end_ns, page.anomaly_rows()
        ),
    }
    charts: list[strips.Strip] = []
    for name, make in makers.items():
        chart = page.make_part(name, make, None)
        charts += chart if isinstance(chart, list) else [chart] if chart is not None else []
    return [
        chart
        for chart in charts
        if not (page.timeless and chart.name.startswith(_TIMED_STRIPS))
    ]


def operations(page: Page, budget: int) -> dict[str, Any]:
    """The template's data for the page's script: the operations, in ``budget`` bytes, and ``meta``."""
    packed, sample = page.make_part("Search", lambda: _packed(page, budget), ("", None))
    return {
        "packed": packed,
        "kept": len(sample.rows) if sample is not None else 0,
        "sampled": sample.description if sample is not None else "",
        "meta": embed.script_json(_meta(page, sample.weight if sample is not None else 1.0)),
    }


def _packed(page: Page, budget: int) -> tuple[str, embed.Sample]:
    cases, anomaly_rows = (
        [page.card_rows(number) for number in range(page.card_count)],
        page.anomaly_rows(),
    )
    return embed.pack(
        page.frame,
        page.workers,
        lambda limit: embed.choose(page.frame, cases, anomaly_rows, limit),
        budget,
    )


def _meta(page: Page, weight: float) -> dict[str, Any]:
    """What the script needs in addition to the operations."""
    names = strips.fault_names(page.drawn_bands)
    return {
        "end": max(strips.ms(page.horizon_ns), 0.001),
        "timeless": page.timeless,
        "total": len(page.frame),
        "weight": weight,
        "nodes": [visible(node) for node in page.nodes],
        "bands": [
            [
                float(strips.number(strips.ms(band.start_ns))),
                float(strips.number(strips.ms(band.until_ns(page.horizon_ns)))),
                names.index(band.fault) % 8,
                cut(visible(describe(band, page.nodes)), _BAND_MAX),
            ]
            for band in page.drawn_bands
        ],
        "anomalies": page.make_part("Steps from anomaly to anomaly", page.anomaly_steps, []),
    }
