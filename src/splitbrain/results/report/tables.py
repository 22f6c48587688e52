"""The tables of the report: faults, checkers, sites and arbitrary statistics.

Many rows are mappings whose keys the templates use.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, NamedTuple

import msgspec

from splitbrain.checkers.bands import NO_TRIGGER
from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import distance_ms, site_of
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.anomalies import leaves
from splitbrain.results.anomaly_kinds import count_found
from splitbrain.results.bands import (
    Application,
    describe,
    describe_parameters,
    first_success_ns,
    left_out_counts,
)
from splitbrain.results.report.page import ReportData
from splitbrain.results.report.roles import LeaderTerm
from splitbrain.results.report.size_limits import NAME_MAX, abbreviate, cut, fit
from splitbrain.results.report.strips import fault_names
from splitbrain.results.stored_result import SHARD_FIELD, Calls, Shard, shards_of, sites_of
from splitbrain.results.text import clock, count, key_text, plural, span, value_text
from splitbrain.results.verdict_text import advice_for, meaning_of

Fields = dict[str, Any]
Pairs = list[tuple[str, str]]

_LABELS = {
    "answered_outside_bands": "operations served while no fault was active",
    "answered_share": "availability while no fault was active",
    "asked_outside_bands": "operations invoked while no fault was active",
    "leader_cut_off": "times the leader was partitioned from the majority",
    "leader_hits": "times the leader was killed, paused or powered off",
    "no_effect": "no confirmed effect",
    "rate_outside_bands": "throughput (ops/s) while no fault was active",
    "seconds_outside_bands": "seconds without an active fault",
}
_LEADER_STATS = ("leader_hits", "leader_cut_off")
_TILES = (*_LEADER_STATS, "elections", "rate_outside_bands", "answered_share")
_UNITS = {"s": "s", "ms": "ms", "us": "µs", "ns": "ns", "hz": "Hz", "mb": "MB"}
_VALUE_MAX = 400
_ROWS_MAX = 200
_COLUMNS_MAX = 24
_CELL_MAX = 120
_BANDS_MAX = 1_000
_LINES_BUDGET = 40_000
_COMMAND_MAX = 4_000


class Figures(NamedTuple):
    """Statistics prepared for display: single values, and a table for each nested mapping."""

    rows: Sequence[tuple[str, str]] = ()
    matrices: Sequence[tuple[str, Sequence[str], Sequence[Sequence[str]]]] = ()


def label(name: Any) -> str:
    """Convert a field name to a label. For example, ``time_limit_s`` becomes "time limit (s)"."""
    text = cut(key_text(abbreviate(name, NAME_MAX)), NAME_MAX)
    stem, _, unit = text.rpartition("_")
    if stem and unit in _UNITS:
        text = f"{stem} ({_UNITS[unit]})"
    return _LABELS.get(text, text.replace("_", " "))


def _figure(name: str, value: Any, budget: int = _VALUE_MAX) -> str:
    if isinstance(value, bool) or value is None:
        return {True: "yes", False: "no", None: "\u2013"}[value]
    if isinstance(value, int | float) and abbreviate(value) is value:
        if name.endswith("share") and 0 <= value <= 1:
            return f"{value * 100:.1f}%"
        return count(value) if value == value and abs(value) != float("inf") else str(value)
    if isinstance(value, str):
        return cut(value, budget)
    value = abbreviate(value, budget)
    if isinstance(value, list | tuple) and all(isinstance(item, str) for item in value):
        return cut(", ".join(value), budget) or "\u2013"
    return cut(value_text(value), budget)


def figures(stats: Mapping[str, Any]) -> Figures:
    """Convert each mapping of mappings in ``stats`` to a table, and flatten other mappings."""
    rows: Pairs = []
    matrices = []
    for name, value in islice(stats.items(), _ROWS_MAX):
        if not isinstance(value, Mapping):
            rows.append((label(name), _figure(key_text(name), value)))
        elif value and all(isinstance(inner, Mapping) for inner in value.values()):
            matrices.append(_matrix(label(name), value))
        else:
            items = islice(value.items(), _ROWS_MAX)
            rows += [(f"{label(name)}: {label(k)}", _figure(key_text(k), v)) for k, v in items]
    return Figures([*rows[:_ROWS_MAX], *_more_rows(len(rows) - _ROWS_MAX)], matrices)


def _more_rows(more: int) -> Pairs:
    return [("\u2026", f"({count(more)} more)")] if more > 0 else []


def _matrix(
    name: str, value: Mapping[Any, Mapping[Any, Any]]
) -> tuple[str, Sequence[str], Sequence[Sequence[str]]]:
    """Build a table, limited to the first rows and columns."""
    shown_rows = list(islice(value.items(), _ROWS_MAX))
    columns = list(dict.fromkeys(key_text(c) for _, row in shown_rows for c in row))[
        :_COLUMNS_MAX
    ]
    body = [
        [
            cut(key_text(title), NAME_MAX),
            *(_figure(c, row[c], _CELL_MAX) if c in row else "" for c in columns),
        ]
        for title, row in shown_rows
    ]
    if columns:
        for title, number in _more_rows(len(value) - len(body)):
            body.append([title, number, *[""] * (len(columns) - 1)])
    return name, [label(column) for column in columns], body


def _stats_of(result: Result, checker: str) -> Mapping[str, Any]:
    results = (inner for name, inner in leaves(result) if name.rsplit("/", 1)[-1] == checker)
    return next((inner.stats for inner in results), {})


def reports_leaders(
    result: Result, bands: Sequence[Application], terms: Sequence[LeaderTerm]
) -> bool:
    """Whether the system reported a leader at any time. If not, it may have none."""
    stats = {**result.stats, **_stats_of(result, "earned")}
    was_hit = any(stats.get(name) for name in _LEADER_STATS)
    return was_hit or bool(terms) or any(band.leaders for band in bands)


def count_injected(bands: Sequence[Application]) -> int:
    """Count the faults, apart from those whose trigger never occurred."""
    return sum(not band.missed for band in bands)


def tiles(
    result: Result,
    bands: Sequence[Application],
    terms: Sequence[LeaderTerm],
    *,
    has_own_terms: bool = True,
) -> Pairs:
    """Return the figures that show how thorough the test was, for the top of the fault section."""
    elections = (
        {"elections": len({term.term for term in terms})} if terms and has_own_terms else {}
    )
    stats = {**elections, **result.stats, **_stats_of(result, "earned")}
    rows = [("faults injected", count(count_injected(bands)))] if bands else []
    hidden = () if reports_leaders(result, bands, terms) else _LEADER_STATS
    return rows + [
        (label(name), _figure(name, stats[name]))
        for name in _TILES
        if isinstance(stats.get(name), int | float) and name not in hidden
    ]


def fault_counts(
    result: Result, bands: Sequence[Application], legend: Mapping[str, str]
) -> list[Fields]:
    """Count the injections of each fault, using the counts of the ``earned`` checker if present."""
    names = fault_names(bands)
    counts = _stats_of(result, "earned").get("faults")
    counts = counts if isinstance(counts, Mapping) else {}
    rows = []
    for fault in [*dict.fromkeys([*names, *map(key_text, counts)])][:_ROWS_MAX]:
        effects = [band.effect for band in bands if band.fault == fault]
        fault_count = {
            "applied": len(effects),
            "effective": effects.count("effective"),
            "masked": effects.count("masked"),
            "no_effect": effects.count("no-effect") + effects.count("unproven"),
        }
        if isinstance(earned_count := counts.get(fault), Mapping):
            numbers = {name: earned_count.get(name) for name in fault_count}
            fault_count = {name: n if isinstance(n, int) else 0 for name, n in numbers.items()}
        missed = sum(band.missed for band in bands if band.fault == fault)
        for name in ("applied", "masked"):  # a fault that was never triggered is neither
            fault_count[name] = max(0, fault_count[name] - missed)
        description = legend.get(f"start-{fault}") or legend.get(fault) or ""
        color = names.index(fault) % 8 if fault in names else 7
        rows.append({"fault": fault, "color": color, "words": description, **fault_count})
    return rows


def _proof_row(item: Mapping[str, Any]) -> tuple[str, str, str]:
    effective = item.get("effective")
    effect = "effective" if effective is True else "no effect" if effective is False else ""
    if item.get("masked") == NO_TRIGGER:
        effect = "not triggered"
    elif item.get("masked"):
        effect = cut(f"masked by {item['masked']}", NAME_MAX)
    texts = (
        key_text(abbreviate(item.get(name, ""), _CELL_MAX)) for name in ("target", "observed")
    )
    target, observed = texts
    return target, effect or "not confirmed", observed


def fault_rows(
    bands: Sequence[Application], history: Sequence[Op], nodes: Sequence[str] = ()
) -> list[Fields]:
    """Return a row per injection, with its proof of effect and the recovery time after its heal."""
    names = fault_names(bands)
    heal_times = [band.end_ns for band in bands if band.end_ns is not None and not band.single]
    success_by_heal = dict(zip(heal_times, first_success_ns(history, heal_times), strict=True))
    rows = []
    for band in bands[:_BANDS_MAX]:
        start_ns, end_ns = band.start_ns, band.end_ns
        success_ns = success_by_heal.get(end_ns) if end_ns is not None else None
        rows.append(
            {
                "fault": band.fault,
                "color": names.index(band.fault) % 8,
                "start": clock(start_ns),
                "end": "instantaneous" if band.single else clock(end_ns) if end_ns else "never",
                "held": "" if band.single or end_ns is None else span(end_ns - start_ns),
                "what": cut(describe(band, nodes) + band.leader_clause, _VALUE_MAX),
                "event": cut(band.event, _VALUE_MAX),
                "parameters": cut(describe_parameters(band, cut=False), _VALUE_MAX),
                "effect": band.effect.replace("-", " "),
                "proof": [_proof_row(item) for item in band.proof[:_COLUMNS_MAX]],
                "recovered": "" if success_ns is None else span(success_ns - (end_ns or 0)),
                "error": band.error or "",
            }
        )
    return rows


def checker_rows(result: Result, *, has_leaders: bool = True) -> list[Fields]:
    """Return a row for each checker of a composed result, or one row for a simple result."""
    hidden = ("witness",) if has_leaders else ("witness", *_LEADER_STATS)
    return [
        {
            "name": cut(name or "checker", NAME_MAX),
            "verdict": inner.verdict,
            "summary": inner.summary,
            "repeats_evidence": bool(inner.anomalies) and not statement_of(inner).headline,
            "found": count_found(inner),
            "reason": inner.reason or "",
            "kernel": inner.kernel or "",
            "assumed": _first_lines(inner.assumed),
            "open": len(inner.undecided),
            "undecided": _first_lines(inner.undecided),
            "witness": _first_lines(inner.stats.get("witness", ())),
            "figures": figures({k: v for k, v in inner.stats.items() if k not in hidden}),
        }
        for name, inner in leaves(result)
    ]


def _first_lines(lines: Sequence[str]) -> list[str]:
    """Return the lines that fit, followed by a line that counts the rest."""
    fitting, left_out = fit(lines, _LINES_BUDGET)
    return (
        [*fitting, f"\u2026 ({count(left_out)} more in result.json)"] if left_out else fitting
    )


def undecided_reasons(result: Result, spec: TestSpec | None = None) -> list[Fields]:
    """Explain an unknown verdict, with a reason for each checker that could not decide."""
    if result.verdict != "unknown":
        return []
    reasons = []
    for name, inner in leaves(result):
        if inner.verdict == "unknown":
            problems = inner.stats.get("problems")
            further_problems = (
                list(map(str, problems))[1:] if isinstance(problems, list | tuple) else []
            )
            reasons.append(
                {
                    "checker": name,
                    "reason": (inner.reason or "undecided").replace("-", " "),
                    "meaning": meaning_of(inner, result),
                    "summary": inner.summary,
                    "advice": cut(advice_for(inner, spec), _COMMAND_MAX),
                    "more": _first_lines(
                        [
                            *(cut(problem, _COMMAND_MAX) for problem in further_problems),
                            *inner.undecided,
                        ]
                    ),
                }
            )
    return reasons


def spec_rows(spec: TestSpec | None) -> Pairs:
    if spec is None:
        return []
    rows: Pairs = []
    for name, value in msgspec.structs.asdict(spec).items():
        if name == ("nemesis_interval_s" if spec.sequences else "sequences"):
            continue
        if name == "options":
            rows += [
                (f"option {cut(key_text(k), NAME_MAX)}", value_text(abbreviate(v, _VALUE_MAX)))
                for k, v in spec.options.items()
            ]
        elif name == "schedule":
            rows += [(name, f"{len(value)} faults at fixed times")] if value else []
        elif name == "left_out":
            rows += [(f"skipped: {f}", count(n)) for f, n in left_out_counts(value).items()]
        elif name == "nemesis_interval_s" and value is None:
            rows.append((label(name), "5 election timeouts"))
        elif isinstance(value, tuple):
            items_text = ", ".join(key_text(abbreviate(item, NAME_MAX)) for item in value)
            rows.append((label(name), cut(items_text, _COMMAND_MAX) or "none"))
        else:
            rows.append((label(name), key_text(abbreviate(value, _VALUE_MAX))))
    return rows


def time_rows(facts: Mapping[str, Any]) -> Pairs:
    """The system's timeouts and intervals, in seconds."""
    times = facts.get("times")
    if not isinstance(times, Mapping):
        return []
    return [
        (label(n), f"{value:g} s" if isinstance(value, int | float) else _figure("", value))
        for n, value in times.items()
    ]


def fact_rows(facts: Mapping[str, Any], handled: Iterable[str]) -> Pairs:
    """Return the facts about the run that are not shown elsewhere on the page."""
    shown_elsewhere = set(handled)
    remaining = figures(
        {name: value for name, value in facts.items() if name not in shown_elsewhere}
    )
    matrix_rows = [
        (title, value_text(abbreviate(body, _COMMAND_MAX)))
        for title, _, body in remaining.matrices
    ]
    return [*remaining.rows, *matrix_rows]


# --- sites ----------------------------------------------------------------------------------------


_FUNCTIONS_MAX = 6
_SHARDS_BUDGET = 60_000
_LEADERS_MAX = 5


def sites_section(data: ReportData) -> Mapping[str, Any] | None:
    """Return the template context for the sites section, or None for a run without sites."""
    spec = data.spec
    if spec is None or not spec.topology:
        return None
    history = data.history if isinstance(data.history, History) else History(data.history)
    sites = sites_of(spec, history)
    if not sites:
        return None
    shards = shards_of(
        spec, data.replica_nodes(history) if data.replica_nodes else {}, data.events
    )
    functions = sorted({f for site in sites.values() for f in site.functions})
    shown_functions = functions[:_FUNCTIONS_MAX] if len(functions) > 1 else []
    rows, left_out = fit(
        [_shard_row(spec, [*sites], shard) for shard in shards], _SHARDS_BUDGET
    )
    return {
        "apart": f"{distance_ms(spec, *spec.nodes[:2]):g} ms",
        "names": [*sites],
        "functions": [cut(f, NAME_MAX) for f in shown_functions],
        "rows": [
            {
                "site": name,
                "nodes": cut(", ".join(site.nodes), NAME_MAX),
                "calls": site,
                "took": [
                    _latency_text(site),
                    *(_latency_text(site.functions.get(f)) for f in shown_functions),
                ],
            }
            for name, site in sites.items()
        ],
        "shards": rows,
        "more_shards": plural(left_out, f"more {SHARD_FIELD}") if left_out else "",
        "replicas_known": any(shard.replicas for shard in shards),
    }


def _latency_text(calls: Calls | None) -> str:
    """Format p50 and p99, or return an empty string if no operation succeeded."""
    if calls is None or calls.p50_ms is None or calls.p99_ms is None:
        return ""
    return f"{span(calls.p50_ms * 1e6)} / {span(calls.p99_ms * 1e6)}"


def _shard_row(spec: TestSpec, names: Sequence[str], shard: Shard) -> Mapping[str, Any]:
    """Build a shard's row: its replicas at each site, and which of them is the leader."""
    leader_texts = [
        f"{cut(leader.node, NAME_MAX)} from {clock(int(leader.at_s * 1e9))}"
        for leader in shard.leaders
    ]
    replicas = shard.replicas
    if not replicas and shard.leader is not None:
        replicas = {site_of(spec, shard.leader): (shard.leader,)}
    return {
        "name": "" if shard.region is None else f"{SHARD_FIELD} {shard.region}",
        "replicas": [
            [(cut(node, NAME_MAX), node == shard.leader) for node in replicas.get(name, ())]
            for name in names
        ],
        "led": ", ".join(leader_texts[-_LEADERS_MAX:]),
        "earlier": max(0, len(leader_texts) - _LEADERS_MAX),
    }
