"""Names the lost writes of an ``append`` run that has violated a level with current reads.

At such a level, a missing append is already an anomaly, so the workload has no durability checker.
However, the isolation checker takes most losses for stale reads, and may report hundreds as
a single cycle. The repeated final reads can. Only invalid results change, so no verdict does.
"""

from __future__ import annotations

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import merge
from splitbrain.checkers.kinds import LOST_WRITE
from splitbrain.checkers.restating import restated, statement_of
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import INVALID, Result
from splitbrain.checkers.workloads.durability import DURABILITY, DurabilityChecker
from splitbrain.history.excerpt import HistoryExcerpt
from splitbrain.history.history import History
from splitbrain.runner.catalog import Parts


def with_lost_appends(result: Result, parts: Parts, history: History) -> Result:
    """Add the durability checker's result if it proves more losses than the isolation checker."""
    isolation, durability = result.checkers.get("isolation"), parts.workload.durability
    if parts.spec.workload != "append" or parts.spec.is_simulated or durability is None:
        return result
    if isolation is None or isolation.verdict != INVALID or DURABILITY in result.checkers:
        return result
    if isinstance(history, HistoryExcerpt):  # it may omit the final read that has a write
        return result
    losses = DurabilityChecker(durability).check(history, {}, Budget())
    if losses.stats.get("lost_count", 0) <= isolation.stats.get("lost_count", 0):
        return result
    return merge(
        {**result.checkers, "isolation": _without_losses(isolation), DURABILITY: losses}
    )


def _without_losses(isolation: Result) -> Result:
    """Remove the losses that would otherwise be counted twice. Their count is the last detail."""
    if "lost_count" not in isolation.stats:
        return isolation
    statement = statement_of(isolation)
    if statement.headline:
        statement = summarize(statement.headline, *statement.details[:-1])
    return restated(
        isolation,
        statement,
        anomalies=tuple(each for each in isolation.anomalies if each.kind != LOST_WRITE),
        stats={name: value for name, value in isolation.stats.items() if name != "lost_count"},
    )
