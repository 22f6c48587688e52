"""The status of each run of a drill, and its symbols and texts, the same for every output.

A record has the verdict of each run and the status of its scenario.  Every output shows a status for
each run, and none may contradict the scenario's:

- a run is ``passed`` if it gave the expected verdict, reached every figure, and was not cut short;
- a run is never ``failed`` unless its scenario is: a scenario may expect that only some seeds find a
  bug, and then a seed that misses it is no failure;
- a scenario whose status is worse than that of each of its runs has a case of its own that says so.

    >>> run = RunRecord(seed=7, verdict="valid", exit_code=0, sentence="VALID: no anomaly was found")
    >>> scenario = ScenarioRecord(name="stale", expect="invalid", status="failed", runs=(run,))
    >>> [(case.name, case.status) for case in cases_of(scenario)]
    [('seed 7', 'failed')]
    >>> symbol("failed"), figure_text("recovery_s", 3.2), figure_text("availability", 0.985)
    ('✕', '3.2 s', '98.5 %')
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
    Status,
)
from splitbrain.results.text import and_list, count, plural, span

_SYMBOLS: Mapping[Status, str] = dict(zip(STATUSES, "✕!?▶…⊘✓", strict=True))
FIGURES: Mapping[str, str] = {
    "lost": "acknowledged operations lost",
    "recovery_s": "longest time from a heal to the next success",
    "outage_s": "longest time without a success",
    "availability": "share of the seconds with a success",
}
"""Figures of a run, in the order in which they are shown, and their meanings."""
ANOTHER_SHARD = "another shard"
"""The reason why a scenario was left out that another shard of the drill runs."""


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """One run, or a remark on a scenario that belongs to none of its runs.

    Attributes:
        name: unique in its scenario.
        message: the result, in a sentence.
        kind: an identifier of what went wrong: a kind of anomaly, a reason, a class of error.
        run: None for a case that is not a run.
    """

    name: str
    status: Status
    message: str
    kind: str = ""
    run: RunRecord | None = None


def is_in_shard(scenario: ScenarioRecord) -> bool:
    return scenario.status != "skipped" or scenario.why != ANOTHER_SHARD


def run_status(run: RunRecord, scenario: ScenarioRecord) -> Status:
    """The status of a run; see the module."""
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
        # A seed that ran twice is numbered, because CI servers drop duplicate names.
        seed_runs[run.seed] += 1
        repetition = f" ({seed_runs[run.seed]})" if seed_runs[run.seed] > 1 else ""
        cases.append(_case(run, scenario, f"seed {run.seed}{repetition}"))
    statuses = {case.status for case in cases}
    if scenario.status in ("pending", "running"):
        cases.append(
            _extra_case(scenario, "skipped", f"{scenario.status}: the drill is not finished")
        )
    elif scenario.status == "skipped" or scenario.why:
        cases.append(_extra_case(scenario, "skipped", scenario.why or "it was not run"))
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
        return "" if run.verdict == scenario.expect else "some seeds may miss it"
    if status in ("error", "unknown"):
        return run.reason or run.verdict
    if run.verdict == scenario.expect and run.missed:
        return "figure"
    return run.kinds[0] if run.kinds else f"{run.verdict}-not-{scenario.expect}"


def _extra_case(scenario: ScenarioRecord, status: Status, message: str) -> Case:
    name = "seeds left out" if status == "skipped" else "the whole scenario"
    return Case(name=name, status=status, message=message, kind=scenario.status)


def _scenario_message(scenario: ScenarioRecord) -> str:
    """Why a scenario's status is worse than that of its runs, as far as the record shows it."""
    kinds = sorted({kind for run in scenario.runs for kind in run.kinds})
    anomalies = f"; found: {and_list(kinds)}" if kinds else ""
    return f"not as expected ({scenario.expect}) over all its seeds{anomalies}"


def report_of(record: DrillRecord, run: RunRecord) -> str:
    """The path of a run's report, relative to the drill's directory; empty if it has none."""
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


# --- in words -----------------------------------------------------------------------------------


def symbol(status: Status) -> str:
    """A different character for each status, so that none is shown by colour alone."""
    return _SYMBOLS[status]


def outcome(record: DrillRecord) -> Status:
    """The status of the drill: that of its worst scenario; ``running`` while it goes on."""
    statuses = {scenario.status for scenario in record.scenarios if is_in_shard(scenario)}
    worst = next((s for s in ("failed", "error", "unknown") if s in statuses), None)
    if worst is None and not record.finished:
        return "running"
    return worst or ("skipped" if "skipped" in statuses else "passed")


_HEADLINES: Mapping[Status, str] = {
    "failed": "did not come out as expected{so_far}.",
    "error": "could not be run{so_far}.",
    "unknown": "could not be decided{so_far}.",
    "skipped": "were left out; the others came out as expected.",
}


def headline(record: DrillRecord) -> str:
    """The result of the drill, in a sentence."""
    counts = Counter(scenario.status for scenario in record.scenarios if is_in_shard(scenario))
    total = plural(counts.total(), "scenario")
    worst = outcome(record)
    if not counts:
        return "It has no scenarios."
    if worst == "passed":
        return f"{total} came out as expected."
    if worst == "running":
        return f"{count(counts['passed'])} of {total} came out as expected so far."
    ending = _HEADLINES[worst].format(so_far="" if record.finished else " so far")
    return f"{count(counts[worst])} of {total} {ending}"


def counts_line(record: DrillRecord) -> str:
    """How many scenarios have which status, worst first, and how many runs there were."""
    scenarios = [scenario for scenario in record.scenarios if is_in_shard(scenario)]
    counts = Counter(scenario.status for scenario in scenarios)
    parts = [f"{symbol(s)} {count(counts[s])} {s}" for s in STATUSES if counts[s]]
    runs = plural(sum(len(scenario.runs) for scenario in scenarios), "run")
    return " · ".join([*parts, runs, long_time(record.seconds)])


def figure_text(name: str, value: float) -> str:
    if not math.isfinite(value):
        return str(value)
    if name == "availability":
        return f"{100 * value:.1f}".removesuffix(".0") + " %"
    return f"{count(round(value, 2))} s" if name.endswith("_s") else count(round(value, 2))


def worst_figure(scenario: ScenarioRecord, name: str) -> float | None:
    figures = (run.figures.get(name) for run in scenario.runs)
    values = [value for value in figures if value is not None and math.isfinite(value)]
    if not values:
        return None
    return min(values) if name == "availability" else max(values)


def faults_text(nemesis: Iterable[str]) -> str:
    return " + ".join(nemesis) or "no fault"


def long_time(seconds: float) -> str:
    """A duration in wall time."""
    return span(seconds * 1e9) if math.isfinite(seconds) and seconds > 0 else "0 s"
