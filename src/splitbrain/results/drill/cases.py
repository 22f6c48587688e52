"""The status of each run in a drill, with the symbols and messages that all outputs share.

A record holds the verdict of each run and the status of each scenario. The outputs also show a
status for each run, which must be consistent with the status of its scenario:

- A run has ``passed`` if it had the expected verdict, met all limits and was not interrupted.
- A run has ``failed`` only if its scenario has. If a scenario requires only some seeds to find a
  bug, a seed that misses the bug is not a failure.
- If a scenario's status is worse than that of all its runs, an extra case reports this.

>>> run = RunRecord(seed=7, verdict="valid", exit_code=0, sentence="VALID: no anomaly was found")
>>> scenario = ScenarioRecord(name="stale", expect="invalid", status="failed", runs=(run,))
>>> [(case.name, case.status) for case in cases_of(scenario)]
[('seed 7', 'failed')]
>>> symbol("failed"), figure_text("recovery_s", 3.2), figure_text("availability", 0.985)
('✕', '3.2 s', '98.5%')
"""

from __future__ import annotations

import math
import posixpath
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath

import msgspec

from splitbrain.results.drill.record import (
    STATUSES,
    DrillRecord,
    RunRecord,
    ScenarioRecord,
    SkipCause,
    Status,
    skip_cause,
)
from splitbrain.results.text import and_list, count, plural, span

_SYMBOLS: Mapping[Status, str] = dict(zip(STATUSES, "✕!?▶…⊘✓", strict=True))
FIGURES: Mapping[str, str] = {
    "lost": "acknowledged operations lost",
    "recovery_s": "longest time from a heal to the next successful operation",
    "outage_s": "longest time without a successful operation",
    "availability": "fraction of seconds with a successful operation",
}
"""The figures of a run and their descriptions, in display order."""


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """A test case: one run, or a result of the scenario as a whole.

    Attributes:
        name: unique within its scenario.
        message: the result, in one line.
        kind: identifies what went wrong: an anomaly kind, a reason or an error class.
        run: the run, or None for a case about the whole scenario.
    """

    name: str
    status: Status
    message: str
    kind: str = ""
    run: RunRecord | None = None

    @property
    def details(self) -> tuple[str, ...]:
        """The evidence and totals of the run's verdict, which follow ``message``."""
        return self.run.details if self.run is not None else ()


def is_in_shard(scenario: ScenarioRecord) -> bool:
    is_elsewhere = skip_cause(scenario.why) is SkipCause.ANOTHER_SHARD
    return scenario.status != "skipped" or not is_elsewhere


def run_status(run: RunRecord, scenario: ScenarioRecord) -> Status:
    """Return the status of a run, by the rules in the module docstring."""
    status = _status_by_verdict(run, scenario)
    is_decided = scenario.status not in ("running", "pending")
    is_tolerated = status == "failed" and scenario.status != "failed"
    if scenario.status == "passed" or (is_decided and is_tolerated):
        status = "passed"
    return "unknown" if status == "passed" and run.reason == "unfinished" else status


def _status_by_verdict(run: RunRecord, scenario: ScenarioRecord) -> Status:
    if run.verdict == "error":
        return "error"
    if run.verdict == scenario.expect:
        if run.reason == "no-figure":
            return "unknown"
        return "failed" if run.missed else "passed"
    return "unknown" if run.verdict == "unknown" else "failed"


def cases_of(scenario: ScenarioRecord) -> tuple[Case, ...]:
    cases = []
    seed_runs: Counter[int] = Counter()
    for run in scenario.runs:
        # Number repeated seeds, because CI servers drop test cases with duplicate names.
        seed_runs[run.seed] += 1
        repetition = f" ({seed_runs[run.seed]})" if seed_runs[run.seed] > 1 else ""
        cases.append(_case(run, scenario, f"seed {run.seed}{repetition}"))
    statuses = {case.status for case in cases}
    if scenario.status in ("pending", "running"):
        cases.append(
            _extra_case(scenario, "skipped", f"{scenario.status}: the drill has not finished")
        )
    elif scenario.status == "skipped" or scenario.why:
        cases.append(
            _extra_case(scenario, "skipped", scenario.why or "the scenario was not run")
        )
    if scenario.status in ("failed", "error", "unknown") and scenario.status not in statuses:
        cases.append(_extra_case(scenario, scenario.status, _scenario_message(scenario)))
    return tuple(cases)


def _case(run: RunRecord, scenario: ScenarioRecord, name: str) -> Case:
    status = run_status(run, scenario)
    message = "; ".join([run.sentence, *run.missed])
    if status == "failed" and run.verdict != scenario.expect:
        message = f"expected {scenario.expect}, got {message}"
    kind = _kind(run, status, scenario)
    return Case(name=name, status=status, message=message, kind=kind, run=run)


def _kind(run: RunRecord, status: Status, scenario: ScenarioRecord) -> str:
    if status == "passed":
        return "" if run.verdict == scenario.expect else "not every seed has to find the bug"
    if status in ("error", "unknown"):
        return run.reason or run.verdict
    if run.verdict == scenario.expect and run.missed:
        return "figure"
    return run.kinds[0] if run.kinds else f"{run.verdict}-not-{scenario.expect}"


def _extra_case(scenario: ScenarioRecord, status: Status, message: str) -> Case:
    name = "skipped seeds" if status == "skipped" else "whole scenario"
    return Case(name=name, status=status, message=message, kind=scenario.status)


def _scenario_message(scenario: ScenarioRecord) -> str:
    """Explain why a scenario's status is worse than that of its runs."""
    kinds = sorted({kind for run in scenario.runs for kind in run.kinds})
    anomalies = f"; found: {and_list(kinds)}" if kinds else ""
    return (
        f"taken together, the seeds did not meet the expectation ({scenario.expect}){anomalies}"
    )


def report_of(record: DrillRecord, run: RunRecord) -> str:
    """Return the path of a run's report relative to the drill directory, or an empty string."""
    if not run.directory or run.verdict == "error":
        return ""
    start, path = record.directory, run.directory
    try:
        relative_path = str(PurePosixPath(path).relative_to(PurePosixPath(start)))
    except ValueError:
        relative_path = posixpath.relpath(
            str(Path(path).absolute()), str(Path(start).absolute())
        )
    return f"{relative_path}/report.html"


# --- text -----------------------------------------------------------------------------------------


def symbol(status: Status) -> str:
    """Return the symbol of a status, so that statuses do not differ by color alone."""
    return _SYMBOLS[status]


def outcome(record: DrillRecord) -> Status:
    """Return the worst status of any scenario, or ``running`` if all is well so far."""
    statuses = {scenario.status for scenario in record.scenarios if is_in_shard(scenario)}
    worst = next((s for s in ("failed", "error", "unknown") if s in statuses), None)
    if worst is None and not record.finished:
        return "running"
    return worst or ("skipped" if "skipped" in statuses else "passed")


_HEADLINES: Mapping[Status, str] = {
    "failed": "failed{so_far}.",
    "error": "could not be run{so_far}.",
    "unknown": "had no definite verdict{so_far}.",
    "skipped": "skipped; the rest passed.",
}


def headline(record: DrillRecord) -> str:
    """Summarize the result of a drill in one sentence."""
    counts = Counter(scenario.status for scenario in record.scenarios if is_in_shard(scenario))
    total = plural(counts.total(), "scenario")
    worst = outcome(record)
    if not counts:
        return "The drill has no scenarios."
    if worst == "passed":
        return f"{total} passed."
    if worst == "running":
        return f"{count(counts['passed'])} of {total} passed so far."
    ending = _HEADLINES[worst].format(so_far="" if record.finished else " so far")
    return f"{count(counts[worst])} of {total} {ending}"


def counts_line(record: DrillRecord) -> str:
    """Format the number of scenarios with each status, the number of runs and the total time."""
    scenarios = [scenario for scenario in record.scenarios if is_in_shard(scenario)]
    counts = Counter(scenario.status for scenario in scenarios)
    parts = [f"{symbol(s)} {count(counts[s])} {s}" for s in STATUSES if counts[s]]
    runs = plural(sum(len(scenario.runs) for scenario in scenarios), "run")
    return " · ".join([*parts, runs, long_time(record.seconds)])


def figure_text(name: str, value: float) -> str:
    if not math.isfinite(value):
        return str(value)
    if name == "availability":
        return f"{100 * value:.1f}".removesuffix(".0") + "%"
    return f"{count(round(value, 2))} s" if name.endswith("_s") else count(round(value, 2))


def worst_figure(scenario: ScenarioRecord, name: str) -> float | None:
    figures = (run.figures.get(name) for run in scenario.runs)
    values = [value for value in figures if value is not None and math.isfinite(value)]
    if not values:
        return None
    return min(values) if name == "availability" else max(values)


def faults_text(nemesis: Iterable[str]) -> str:
    return " + ".join(nemesis) or "no faults"


def long_time(seconds: float) -> str:
    """Format a wall-clock duration."""
    return span(seconds * 1e9) if math.isfinite(seconds) and seconds > 0 else "0 s"
