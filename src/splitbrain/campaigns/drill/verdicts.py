"""Computes the status of runs and scenarios, and a drill's exit code, from their records.

A run either had the expected result (``passed``), had a different one (``failed``), was undecided
(``unknown``) or could not be run (``error``). A scenario has the worst status of its runs, unless
``found`` requires only some of its seeds to find the expected anomaly. The exit code is 0 if
everything passed. Otherwise it is the most severe code, in the order 1, 4, 2, 3.

Skipped runs do not count as passed. A scenario that the deadline cut short is undecided. An
interrupted scenario is undecided too, regardless of ``--unknown``. Scenarios are ignored if they
belong to another shard or their system is not installed.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.campaigns.drill.form import ACCEPT_KEYS, Accept
from splitbrain.campaigns.drill.matrix import Scenario
from splitbrain.checkers.verdict import Result
from splitbrain.results.drill.record import (
    STATUSES,
    DrillRecord,
    RunRecord,
    ScenarioRecord,
    SkipCause,
    Status,
    skip_cause,
    why_text,
)
from splitbrain.runner.checking.evaluation import worst_exit

ANOTHER_SHARD = SkipCause.ANOTHER_SHARD.value
DEADLINE = SkipCause.DEADLINE.value
INTERRUPTED = SkipCause.INTERRUPTED.value

_FIGURES = ("recovery_s", "outage_s", "availability")
_AT_LEAST = frozenset({"availability"})


def run_status(run: RunRecord, scenario: Scenario) -> Status:
    """Compare a run's result with what its scenario expects."""
    if run.verdict == "error":
        return "error"
    if run.verdict == "unknown" and scenario.expect != "unknown":
        return "unknown"
    if run.verdict != scenario.expect:
        return "failed"
    if scenario.expect == "valid":
        missed, absent = shortfalls(scenario.accept, run.figures)
        return "failed" if missed else "unknown" if absent else "passed"
    if scenario.expect == "invalid" and scenario.kinds:
        return "failed" if set(scenario.kinds).isdisjoint(run.kinds) else "passed"
    return "passed"


def scenario_status(
    scenario: Scenario, runs: Sequence[RunRecord], skipped_counts: Mapping[str, int]
) -> Status:
    """Return a finished scenario's status. ``skipped_counts`` counts skipped seeds by reason."""
    if scenario.missing or ANOTHER_SHARD in skipped_counts:
        return "skipped"  # no seed was planned, so none has missed the bug
    counts = Counter(run_status(run, scenario) for run in runs)
    skipped = sum(skipped_counts.values())
    if scenario.seeds_needed is not None:
        undecided = counts["unknown"] + counts["error"] + skipped
        if counts["passed"] + undecided < scenario.seeds_needed:
            return "failed"
        if counts["passed"] >= scenario.seeds_needed and not counts["error"]:
            return "passed"
        counts["failed"] = 0  # some seeds are allowed to miss the bug
    counts["skipped"] += skipped
    return next((status for status in STATUSES if counts[status]), "skipped")


def skipped_why(runs: Sequence[RunRecord], skipped_counts: Mapping[str, int]) -> str:
    """Describe how many seeds were skipped and why."""
    if not skipped_counts:
        return ""
    skipped = sum(skipped_counts.values())
    reason = INTERRUPTED if skipped_counts.get(INTERRUPTED) else next(iter(skipped_counts))
    if reason == ANOTHER_SHARD:
        return ANOTHER_SHARD
    return why_text(reason, f"{skipped} of {len(runs) + skipped} seeds were not run")


def exit_code(record: DrillRecord) -> int:
    return worst_exit(
        [_exit_code(scenario, record.unknown_fails) for scenario in record.scenarios]
    )


def _exit_code(scenario: ScenarioRecord, unknown_fails: bool) -> int:
    unfinished = any(run.reason == "unfinished" for run in scenario.runs)
    cause = skip_cause(scenario.why)
    interrupted = unfinished or cause is SkipCause.INTERRUPTED
    undecided = 3 if unknown_fails or interrupted else 0
    if scenario.status == "failed":
        return 1
    if scenario.status == "error":
        codes = [run.exit_code for run in scenario.runs if run.verdict == "error"]
        return worst_exit(codes) or 4
    if scenario.status == "unknown":
        return undecided
    if scenario.status == "passed":
        return 3 if interrupted else 0
    return 0 if scenario.missing or cause is SkipCause.ANOTHER_SHARD else undecided


def figures_of(result: Result) -> dict[str, float]:
    availability = result.checkers.get("availability")
    stats = {} if availability is None else availability.stats
    figures = {name: float(stats[name]) for name in _FIGURES if _is_figure(stats.get(name))}
    lost: Any = stats.get("lost")
    if not _is_figure(lost):
        lost = sum(anomaly.kind.startswith("lost") for anomaly in result.evidence)
    return {"lost": float(lost), **figures}


def _is_figure(value: Any) -> bool:
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    return is_number and math.isfinite(value)


def shortfalls(
    accept: Accept, figures: Mapping[str, float]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return one message for each limit that was not met, and one for each missing figure.

    A run with a missing figure is undecided, never passed.

    >>> shortfalls(Accept(recovery_s=15, availability=0.5), {"recovery_s": 17.25})
    (('recovery-seconds is 17.25, above the limit of 15',), ('availability was not measured',))
    """
    missed, absent = [], []
    for key, name in ACCEPT_KEYS.items():
        limit = getattr(accept, name)
        if limit is None:
            continue
        if name not in figures:
            absent.append(f"{key} was not measured")
        elif name in _AT_LEAST and figures[name] < limit:
            missed.append(f"{key} is {figures[name]:g}, below the minimum of {limit:g}")
        elif name not in _AT_LEAST and figures[name] > limit:
            missed.append(f"{key} is {figures[name]:g}, above the limit of {limit:g}")
    return tuple(missed), tuple(absent)
