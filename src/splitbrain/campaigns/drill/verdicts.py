"""The results of a run, a scenario and a whole drill: pure functions of their records.

A run is as expected (``passed``), not as expected (``failed``), undecided (``unknown``) or could
not be run (``error``).  A scenario has the worst status of its runs, except that only some of its
seeds may have to find an expected anomaly (``found``).  The exit code of a drill is 0 if all is as
expected, else the worst in the order 1, 4, 2, 3.

Runs that were left out have not passed: a scenario cut short by the deadline is undecided, and so
is one that was interrupted, whatever ``--unknown`` says.  Scenarios of another shard, or of a
system that is not installed, do not count.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.campaigns.drill.form import ACCEPT_KEYS, Accept
from splitbrain.campaigns.drill.matrix import Scenario
from splitbrain.checkers.kinds import matches_expected
from splitbrain.checkers.verdict import Result
from splitbrain.results.drill.record import (
    STATUSES,
    DrillRecord,
    RunRecord,
    ScenarioRecord,
    Status,
)
from splitbrain.runner.evaluation import worst_exit

ANOTHER_SHARD = "another shard"
DEADLINE = "deadline"
INTERRUPTED = "interrupted"

_FIGURES = ("recovery_s", "outage_s", "availability")
_AT_LEAST = frozenset({"availability"})


def run_status(run: RunRecord, scenario: Scenario) -> Status:
    """Whether a run has the result that its scenario expects."""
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
        return "passed" if matches_expected(scenario.kinds, run.kinds) else "failed"
    return "passed"


def scenario_status(
    scenario: Scenario, runs: Sequence[RunRecord], skipped_counts: Mapping[str, int]
) -> Status:
    """The status of a finished scenario; ``skipped_counts`` counts the seeds left out, by reason."""
    counts = Counter(run_status(run, scenario) for run in runs)
    skipped = sum(skipped_counts.values())
    if scenario.seeds_needed is not None:
        undecided = counts["unknown"] + counts["error"] + skipped
        if counts["passed"] + undecided < scenario.seeds_needed:
            return "failed"
        if counts["passed"] >= scenario.seeds_needed and not counts["error"]:
            return "passed"
        counts["failed"] = 0  # some seeds may miss the bug, so these failures decide nothing
    counts["skipped"] += skipped
    return next((status for status in STATUSES if counts[status]), "skipped")


def skipped_why(runs: Sequence[RunRecord], skipped_counts: Mapping[str, int]) -> str:
    """Why seeds were skipped, and how many.

    The exit code depends on the first word.
    """
    if not skipped_counts:
        return ""
    skipped = sum(skipped_counts.values())
    reason = INTERRUPTED if skipped_counts.get(INTERRUPTED) else next(iter(skipped_counts))
    if reason == ANOTHER_SHARD:
        return ANOTHER_SHARD
    return f"{reason}: {skipped} of {len(runs) + skipped} seeds were not run"


def exit_code(record: DrillRecord) -> int:
    return worst_exit(
        [_exit_code(scenario, record.unknown_fails) for scenario in record.scenarios]
    )


def _exit_code(scenario: ScenarioRecord, unknown_fails: bool) -> int:
    unfinished = any(run.reason == "unfinished" for run in scenario.runs)
    interrupted = unfinished or scenario.why.startswith(INTERRUPTED)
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
    return 0 if scenario.missing or scenario.why == ANOTHER_SHARD else undecided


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
    """One line for each figure that was not reached, and one for each that is missing.

    A run with a missing figure is undecided, never passed.

    >>> shortfalls(Accept(recovery_s=15, availability=0.5), {"recovery_s": 17.25})
    (('recovery-seconds 17.25, at most 15 accepted',), ('no figure for availability',))
    """
    missed, absent = [], []
    for key, name in ACCEPT_KEYS.items():
        limit = getattr(accept, name)
        if limit is None:
            continue
        if name not in figures:
            absent.append(f"no figure for {key}")
        elif name in _AT_LEAST and figures[name] < limit:
            missed.append(f"{key} {figures[name]:g}, at least {limit:g} demanded")
        elif name not in _AT_LEAST and figures[name] > limit:
            missed.append(f"{key} {figures[name]:g}, at most {limit:g} accepted")
    return tuple(missed), tuple(absent)
