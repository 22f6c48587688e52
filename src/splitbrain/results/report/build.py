"""From ``ReportData`` to one HTML page: the template's context, and the file."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

from splitbrain.checkers.verdict import Result
from splitbrain.results.anomalies import count_found
from splitbrain.results.bands import left_out_lines
from splitbrain.results.report import cards, problems, tables
from splitbrain.results.report import roles as leaders
from splitbrain.results.report.frame import OUTCOMES
from splitbrain.results.report.page import Page, ReportData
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
from splitbrain.results.report.time_charts import operations, time_charts
from splitbrain.results.text import first_sentence, shorten_clauses, span
from splitbrain.results.verdict_text import headline

_STYLES = ("report.css", "cards.css", "transactions.css")
_SCRIPTS = (
    "data.js", "view.js", "charts.js", "timeline.js", "operations.js", "anomalies.js", "page.js",
)  # fmt: skip
_SHOWN_FACTS = ("cause", "command", "commands", "outside", "run", "server", "times", "version")
_LISTED_MAX = 500
_LINE_MAX = 300

_COUNTS_BUDGET = 60_000
_SLACK = 120_000
"""Bytes for what depends on the packed operations: the script's data, the description of the sample."""

_NO_OPERATIONS: Mapping[str, Any] = {"packed": "", "kept": 0, "sampled": "", "meta": "{}"}


def build_report(data: ReportData) -> str:
    """The page as text, which loads nothing from elsewhere.

    It opens from a file, without a network and without JavaScript.  The same data gives the same
    page, byte for byte.  It is always smaller than ``size_limits.PAGE_MAX`` bytes: the operations for
    search get the space that other parts leave, and if that is too little, cards are made smaller.
    """
    page = Page(data)
    context = _context(page)
    other_bytes = len(_render(context))
    if PAGE_MAX - other_bytes < PACKED_MIN:
        context |= _cards(page, max(0, CARDS_BUDGET - (other_bytes + PACKED_MIN - PAGE_MAX)))
        other_bytes = len(_render(context))
    context |= operations(page, max(PACKED_MIN, PAGE_MAX - other_bytes - _SLACK))
    # Last, because it lists the parts above that failed.
    return _render({**context, **_problems(page)}).decode()


def _render(context: Mapping[str, Any]) -> bytes:
    text = environment().get_template("report.html.j2").render({**_NO_OPERATIONS, **context})
    return text.encode("utf-8", errors="backslashreplace")


def write_report(path: str | Path, data: ReportData) -> Path:
    """Build the page and replace ``path`` atomically: a reader sees the old page or the new one."""
    target = Path(path)
    text = build_report(data).encode("utf-8")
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
        "Leaders", lambda: leaders.leader_terms(data.events, bands, page.horizon_ns), []
    )
    sentence = page.make_part(
        "The sentence", lambda: headline(result, data.history, data.spec, data.faults), result.summary
    )  # fmt: skip
    checkers, more_checkers = page.make_part("Checkers", lambda: _checkers(result), ([], 0))
    outcome_counts = np.bincount(page.frame.outcome, minlength=len(OUTCOMES)).tolist()
    script = _script()
    list_parts = {
        "outside": ("The fault model", lambda: _outside(facts)),
        "left_out": ("Faults left out", lambda: left_out_lines(data.spec)),
        "commands": ("The commands", lambda: _commands(facts)),
        "doubts": ("The reasons", lambda: fit(tables.undecided_reasons(result))[0]),
        "tiles": ("Counts", lambda: tables.tiles(result, bands, leader_terms)),
        "fault_counts": (
            "Counts of faults",
            lambda: fit(tables.fault_counts(result, bands, data.legend), _COUNTS_BUDGET)[0],
        ),
        "fault_rows": (
            "The fault table",
            lambda: fit(tables.fault_rows(bands, data.history, page.nodes))[0],
        ),
        "log_tails": ("Node logs", lambda: _log_tails(data.log_tails)),
        "spec_rows": ("The test", lambda: fit(tables.spec_rows(data.spec))[0]),
        "time_rows": ("Times", lambda: fit(tables.time_rows(facts))[0]),
        "fact_rows": ("Facts", lambda: fit(tables.fact_rows(facts, _SHOWN_FACTS))[0]),
    }
    return {
        "verdict": result.verdict,
        "word": result.verdict.upper(),
        "headline": cut(sentence[:1].upper() + sentence[1:], VALUE_MAX),
        "title": shorten_clauses(f"{result.verdict.upper()}: {sentence}", _LINE_MAX),
        "spec": data.spec,
        **{
            name: str(facts.get(name) or "")
            for name in ("version", "cause", "run", "commit", "server")
        },
        "numbers": {"all": len(page.frame), **dict(zip(OUTCOMES, outcome_counts, strict=True))},
        "length": span(page.horizon_ns) if page.horizon_ns > 0 and not page.timeless else "",
        "timeless": page.timeless,
        "fault_total": len(bands),
        "checkers": checkers,
        "more_checkers": more_checkers,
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
    """The anomalies: cards in ``budget`` bytes, lines for the next ones, and how many remain."""
    shown_cards = page.make_part("The anomalies", lambda: cards.cards_of(page, budget), [])
    page.card_count = len(shown_cards)
    next_anomalies = [
        f.anomaly for f in page.findings[page.card_count : page.card_count + _LISTED_MAX]
    ]
    listed_anomalies, _ = fit(
        (cut(a.kind, NAME_MAX), shorten_clauses(first_sentence(a.explanation), _LINE_MAX))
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
    """What went wrong: of the system, and of the harness."""
    failures = page.make_part("Failures", lambda: problems.failures_of(page.frame), [])
    system = page.make_part("Crashes", lambda: problems.system_problems(page.findings), [])
    harness = page.make_part(
        "Problems of the harness", lambda: problems.harness_problems(page, failures), []
    )
    return {
        "failures": [failure for failure in failures if not failure.unforeseen][:100],
        "system_problems": system,
        "harness_problems": harness,
        "missing": list(page.problems),
    }


def _checkers(result: Result) -> tuple[list[dict[str, Any]], int]:
    """The checkers' rows; if there are too many, those that are not valid come first."""
    rows = tables.checker_rows(result)
    fitting, left_out = fit(rows)
    return (
        fit(sorted(rows, key=lambda row: row["verdict"] == "valid"))
        if left_out
        else (fitting, 0)
    )


def _log_tails(tails: Mapping[str, Sequence[str]]) -> list[tuple[str, list[str], int]]:
    """For each node the last lines of its log that fit, and how many come before them."""
    budget = PART_MAX // max(1, len(tails))
    return [(node, *last_lines(lines, budget)) for node, lines in tails.items()]


def _outside(facts: Mapping[str, Any]) -> list[str]:
    names = facts.get("outside") or ()
    listed = [names] if isinstance(names, str) else list(names)
    return list(map(str, listed))


def _commands(facts: Mapping[str, Any]) -> list[tuple[str, str]]:
    rerun = {"Run it again": facts["command"]} if facts.get("command") else {}
    listed = [*rerun.items(), *(facts.get("commands") or {}).items()]
    return [(str(name), str(command)) for name, command in listed]


@cache
def _script() -> str:
    body = "\n".join(resource(name) for name in _SCRIPTS)
    return f'(() => {{\n"use strict";\n{body}\n}})();'
