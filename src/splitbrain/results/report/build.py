"""Builds the template context from ``ReportData``, and renders and writes the report."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.runs.saturation import saturation_of
from splitbrain.masking import mask
from splitbrain.results.anomaly_kinds import count_found
from splitbrain.results.bands import describe, left_out_lines
from splitbrain.results.report import (
    cards,
    clocks,
    embed,
    operation_charts,
    problems,
    roles,
    strips,
    tables,
)
from splitbrain.results.report.frame import OUTCOMES
from splitbrain.results.report.page import Page, ReportData
from splitbrain.results.report.pods import pods_section
from splitbrain.results.report.sequences import sequences_section
from splitbrain.results.report.size_limits import (
    CARDS_BUDGET,
    NAME_MAX,
    PACKED_MIN,
    PAGE_MAX,
    PART_MAX,
    VALUE_MAX,
    cut,
    fit,
    last_lines,
)
from splitbrain.results.report.tables import sites_section
from splitbrain.results.report.template import environment, page_assets, resource
from splitbrain.results.report.verdict_rows import opening_of, rows_of
from splitbrain.results.text import shorten_middle, visible
from splitbrain.results.verdict_text import VerdictText, verdict_text
from splitbrain.results.verdict_text.injected import effective_faults

_STYLES = ("report.css", "cards.css", "transactions.css")
_SCRIPTS = (
    "data.js", "view.js", "charts.js", "timeline.js", "operations.js", "anomalies.js", "copy.js",
    "commands.js", "page.js",
)  # fmt: skip
_SHOWN_FACTS = (
    "cause",
    "command",
    "commands",
    "outside",
    "run",
    "server",
    "similar",
    "times",
    "version",
)
_LISTED_MAX = 500
_LINE_MAX = 300

_MERGED_BUDGET = 60_000
_COUNTS_BUDGET = 60_000
_SLACK = 120_000
"""Bytes reserved for the script's metadata and the description of the sample."""

_NO_OPERATIONS: Mapping[str, Any] = {"packed": "", "kept": 0, "sampled": "", "meta": "{}"}

_MARKS_MAX = 30
_BAND_MAX = 300
_TIMED_STRIPS = ("rate", "latency", "percentiles", "availability")
"""Name prefixes of the strips that are omitted if the history has no timestamps."""
_LATENCY_STRIPS = ("latency", "percentiles")


def build_report(data: ReportData) -> str:
    """Render the report as a self-contained HTML page.

    The page can be opened from a file, without a network or JavaScript. The output is
    deterministic, byte for byte, and always smaller than ``size_limits.PAGE_MAX`` bytes. The
    searchable operations get the space that the other parts leave. If that is too little, the
    anomaly cards are shortened.
    """
    page = Page(data)
    context = _context(page)
    other_bytes = len(_render(context))
    if PAGE_MAX - other_bytes < PACKED_MIN:
        context |= _cards(page, max(0, CARDS_BUDGET - (other_bytes + PACKED_MIN - PAGE_MAX)))
        other_bytes = len(_render(context))
    context |= operations(page, max(PACKED_MIN, PAGE_MAX - other_bytes - _SLACK))
    # List the problems last, because they include parts of the page that failed to render.
    return _render({**context, **_problems(page)}).decode()


def _render(context: Mapping[str, Any]) -> bytes:
    text = environment().get_template("report.html.j2").render({**_NO_OPERATIONS, **context})
    return text.encode("utf-8", errors="backslashreplace")


def write_report(path: str | Path, data: ReportData) -> Path:
    """Build the report and replace ``path`` atomically."""
    target = Path(path)
    text = mask(build_report(data).encode("utf-8"))
    handle, temporary = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        Path(temporary).chmod(0o644)
        Path(temporary).replace(target)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise
    return target


def _context(page: Page) -> dict[str, Any]:
    data, result, facts, bands = page.data, page.result, page.data.facts, page.bands
    leader_terms = page.make_part(
        "Leaders", lambda: roles.leader_terms(data.events, bands, page.horizon_ns), []
    )
    text = page.make_part(
        "The verdict text",
        lambda: verdict_text(result, data.history, data.spec, data.faults, data.events),
        VerdictText(verdict=result.verdict, headline=result.summary),
    )
    checkers, more_checkers = page.make_part(
        "Checkers", lambda: _checkers(page, leader_terms), ([], 0)
    )
    outcome_counts = page.frame.outcome_counts()
    script = _script()
    list_parts = {
        "outside": ("The fault model", lambda: _outside(facts)),
        "left_out": ("Skipped faults", lambda: left_out_lines(data.spec)),
        "commands": ("The commands", lambda: _commands(facts)),
        "unknown_reasons": (
            "The reasons for the verdict",
            lambda: fit(tables.undecided_reasons(result, data.spec))[0],
        ),
        "tiles": (
            "Counts",
            lambda: tables.tiles(
                result, bands, leader_terms, has_own_terms=roles.reports_terms(data.events)
            ),
        ),
        "fault_counts": (
            "Fault counts",
            lambda: fit(tables.fault_counts(result, bands, data.legend), _COUNTS_BUDGET)[0],
        ),
        "fault_rows": (
            "The fault table",
            lambda: fit(tables.fault_rows(bands, data.history, page.nodes))[0],
        ),
        "log_tails": ("Node logs", lambda: _log_tails(data.log_tails)),
        "merged_log": (
            "The merged log",
            lambda: last_lines(data.merged_log, _MERGED_BUDGET)[0],
        ),
        "spec_rows": ("The test settings", lambda: fit(tables.spec_rows(data.spec))[0]),
        "time_rows": ("Times", lambda: fit(tables.time_rows(facts))[0]),
        "fact_rows": ("Facts", lambda: fit(tables.fact_rows(facts, _SHOWN_FACTS))[0]),
    }
    return {
        "verdict": result.verdict,
        "word": result.verdict.upper(),
        "headline": cut(text.headline, VALUE_MAX),
        "opening": opening_of(rows_of(text.details)),
        "title": shorten_middle(text.sentence, _LINE_MAX),
        "spec": data.spec,
        **{
            name: str(facts.get(name) or "")
            for name in ("version", "cause", "similar", "run", "commit", "server")
        },
        "numbers": {
            "all": sum(outcome_counts),
            **dict(zip(OUTCOMES, outcome_counts, strict=True)),
        },
        "timeless": page.timeless,
        "is_excerpt": page.frame.overview is not None,
        "fault_total": len(bands),
        "effective": len(effective_faults(bands)),
        "injected": tables.count_injected(bands),
        "checkers": checkers,
        "more_checkers": more_checkers,
        "sequences": page.make_part("The plays", lambda: sequences_section(page), None),
        "pods": page.make_part("Pods", lambda: pods_section(page), None),
        "sites": page.make_part("Sites", lambda: sites_section(data), None),
        "stats": page.make_part(
            "Figures", lambda: tables.figures(result.stats), tables.Figures()
        ),
        **page_assets("\n".join(resource(name) for name in _STYLES), script),
        **{name: page.make_part(title, make, []) for name, (title, make) in list_parts.items()},
        **_cards(page, CARDS_BUDGET),
        **time_charts(page, leader_terms),
        **_problems(page),
    }


def _cards(page: Page, budget: int) -> dict[str, Any]:
    """Build cards within ``budget`` bytes, list the next anomalies, and count the rest."""
    shown_cards = page.make_part("The anomalies", lambda: cards.cards_of(page, budget), [])
    page.card_count = len(shown_cards)
    next_anomalies = [
        f.anomaly for f in page.findings[page.card_count : page.card_count + _LISTED_MAX]
    ]
    listed_anomalies, _ = fit(
        (cut(a.kind, NAME_MAX), shorten_middle(a.explanation, _LINE_MAX))
        for a in next_anomalies
    )
    return {
        "cards": shown_cards,
        "described": len(page.findings),
        "counted": count_found(page.result),
        "listed": listed_anomalies,
        "unlisted": len(page.findings) - page.card_count - len(listed_anomalies),
    }


def _problems(page: Page) -> dict[str, Any]:
    """Collect the problems of the system under test and of the harness."""
    failures = page.make_part("Failures", lambda: problems.failures_of(page.frame), [])
    system = page.make_part("Crashes", lambda: problems.system_problems(page.findings), [])
    harness = page.make_part(
        "Harness problems", lambda: problems.harness_problems(page, failures), []
    )
    return {
        "failures": [failure for failure in failures if not failure.unforeseen][:100],
        "system_problems": system,
        "harness_problems": harness,
        "missing": list(page.problems),
    }


def _checkers(
    page: Page, terms: Sequence[roles.LeaderTerm]
) -> tuple[list[dict[str, Any]], int]:
    """Return the checkers' rows. If not all fit, valid results are dropped first."""
    has_leaders = tables.reports_leaders(page.result, page.bands, terms)
    rows = tables.checker_rows(page.result, has_leaders=has_leaders)
    if fit(rows)[1]:
        rows = sorted(rows, key=lambda row: row["verdict"] == "valid")
    return fit(rows)


def _log_tails(tails: Mapping[str, Sequence[str]]) -> list[tuple[str, list[str], int]]:
    """Return, for each node, the last log lines that fit and the number of earlier lines."""
    budget = PART_MAX // max(1, len(tails))
    return [(node, *last_lines(lines, budget)) for node, lines in tails.items()]


def _outside(facts: Mapping[str, Any]) -> list[str]:
    names = facts.get("outside") or ()
    return [names] if isinstance(names, str) else list(map(str, names))


def _commands(facts: Mapping[str, Any]) -> list[tuple[str, str]]:
    rerun = {"Reproduce": facts["command"]} if facts.get("command") else {}
    listed = [*rerun.items(), *(facts.get("commands") or {}).items()]
    return [(str(name), str(command)) for name, command in listed]


@cache
def _script() -> str:
    body = "\n".join(resource(name) for name in _SCRIPTS)
    return f'(() => {{\n"use strict";\n{body}\n}})();'


# --- the time axis: charts, and the operations for the page's script ------------------------------


def time_charts(page: Page, terms: Sequence[roles.LeaderTerm]) -> dict[str, Any]:
    """Return the template context for the charts."""
    end_ms = max(strips.ms(page.horizon_ns), 0.001)
    return {
        "strips": _strips(page, terms),
        "end_ms": end_ms,
        "ticks": strips.ticks_s(end_ms / 1e3, 8),
    }


def _strips(page: Page, terms: Sequence[roles.LeaderTerm]) -> list[strips.Strip]:
    frame, nodes, bands, end_ns = page.frame, page.nodes, page.drawn_bands, page.horizon_ns
    makers = {
        "The anomaly chart": lambda: strips.anomaly_strip(
            page.anomaly_times(_MARKS_MAX), end_ns
        ),
        "The fault chart": lambda: strips.fault_strip(bands, end_ns, len(page.bands)),
        "The leader chart": lambda: roles.leader_strip(
            terms, nodes, bands, end_ns, page.data.events
        ),
        "Leases": lambda: roles.lease_strip(
            roles.leases_of(page.data.events, terms), nodes, bands, end_ns
        ),
        "Timestamps": lambda: roles.timestamp_strip(
            roles.timestamps_of(page.data.events), nodes, bands, end_ns
        ),
        "Clock offsets": lambda: clocks.clock_strip(
            clocks.segments_of(bands, page.nemesis, end_ns), bands, end_ns
        ),
        "The throughput chart": lambda: operation_charts.rate_strip(frame, bands, end_ns),
        "Availability": lambda: operation_charts.availability_strip(
            frame, page.data.answers, nodes, end_ns
        ),
        "Latency percentiles": lambda: operation_charts.percentile_strip(frame, bands, end_ns),
        "Latency": lambda: operation_charts.latency_strips(frame, bands, end_ns),
        "The timeline": lambda: operation_charts.timeline_strip(
            frame, page.workers, bands, end_ns, page.anomaly_rows()
        ),
    }
    charts: list[strips.Strip] = []
    for name, make in makers.items():
        chart = page.make_part(name, make, None)
        charts += chart if isinstance(chart, list) else [chart] if chart is not None else []
    return [
        _with_saturation(chart, page)
        for chart in charts
        if not (page.timeless and chart.name.startswith(_TIMED_STRIPS))
    ]


def _with_saturation(chart: strips.Strip, page: Page) -> strips.Strip:
    """Add a warning to a latency chart if it includes the delay of a saturated client process."""
    saturation = saturation_of(page.data.history)
    if saturation is None or not chart.name.startswith(_LATENCY_STRIPS):
        return chart
    warning = saturation.delay_text()
    if chart.name == "percentiles":
        warning += f"; {saturation.advice_text()}"
    return msgspec.structs.replace(chart, warning=warning)


def operations(page: Page, budget: int) -> dict[str, Any]:
    """Return the script's data: the operations, packed into ``budget`` bytes, and ``meta``."""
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
    """Return the data that the script needs besides the operations."""
    names = strips.fault_names(page.drawn_bands)
    return {
        "end": max(strips.ms(page.horizon_ns), 0.001),
        "timeless": page.timeless,
        "total": sum(page.frame.outcome_counts()),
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
        "anomalies": page.make_part("Anomaly navigation", page.anomaly_steps, []),
    }
