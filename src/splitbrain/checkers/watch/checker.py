"""The ``watch`` checker."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.bands import phase_marks
from splitbrain.checkers.budget import Budget, rare_garbage_collection
from splitbrain.checkers.examples import with_kind_counts
from splitbrain.checkers.observations import all_of, at_least_one, require_observed
from splitbrain.checkers.result_text import counted, result, unknown
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import ran_out_of, summarize
from splitbrain.checkers.verdict import Observation, Result, sort_anomalies
from splitbrain.checkers.watch.delivery import check_delivery
from splitbrain.checkers.watch.feed import Feed, name_of
from splitbrain.checkers.watch.findings import Findings
from splitbrain.checkers.watch.gaps import check_spans, check_unseen, span_of
from splitbrain.checkers.watch.revisions import Revisions, match_events
from splitbrain.errors import RequestError
from splitbrain.history.history import History

GUARANTEES: Final = {
    "ordered": "successive writes to one key have increasing revisions",
    "linearizable": "every write has its own revision, in real-time order",
    "atomic": "every write has its own revision, in real-time order, and arrives in one batch",
}
"""The guarantees that a system can declare for its feed, from the weakest to the strongest."""


@declare_scope(prefixes=True)
class WatchChecker:
    """Watches deliver every change once and in order, and their progress notifications are true.

    Raises:
        RequestError: the guarantee is not in ``GUARANTEES``.
    """

    def __init__(self, guarantee: str = "ordered") -> None:
        if guarantee not in GUARANTEES:
            raise RequestError(
                f"the system's consistency method returned {guarantee!r}, which is not a guarantee "
                f"of watches. For the watch workload, return one of {', '.join(GUARANTEES)}"
            )
        self.guarantee = guarantee

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        with rare_garbage_collection():
            return require_observed(self._check(Feed(history), budget), _catch_ups(history))

    def _check(self, feed: Feed, budget: Budget) -> Result:
        atomic, findings = self.guarantee == "atomic", Findings()
        for watch in feed.watches:
            check_delivery(watch, findings, atomic=atomic)
        match_events(feed, findings)
        if budget.exceeded() and not findings.anomalies:
            resource = budget.why()
            return unknown(
                "budget",
                ran_out_of(resource, f"the check of the watches ran out of {resource}"),
            )
        revisions = Revisions(feed, linearizable=self.guarantee != "ordered")
        revisions.check_order(findings)
        revisions.check_previous_values(findings)
        spans = [span for watch in feed.watches if (span := span_of(watch, atomic=atomic))]
        check_spans(spans, revisions, findings, atomic=atomic)
        excused, undecided = check_unseen(feed, spans, revisions, findings)
        revisions.check_passed_over([*excused, *undecided], findings)

        batches = [batch for watch in feed.watches for batch in watch.batches]
        events = sum(len(batch.events) for batch in batches)
        stats = {
            "writes": len(feed.writes),
            "watches": len(feed.watches),
            "events": events,
            "progress_notifications": sum(batch.progress is not None for batch in batches),
            "compacted_watches": feed.compactions,
            "unwatched_writes": len(excused),
            "undecided_writes": len(undecided),
            "kinds": dict(findings.counts),
        }
        writes, behind = len(feed.writes), len(feed.behind)
        lost = f"; for example, {undecided[0].step().text}" if undecided else ""
        late = f", such as that of {name_of(feed.behind[0])}" if behind else ""
        observed = [
            at_least_one("events", events, "no watch delivered an event"),
            all_of(
                "writes",
                writes,
                len(undecided),
                f"reached no watch, and their events may be lost or only late{lost}",
                "watch-behind",
            ),
            all_of(
                "watches",
                max(behind, len(feed.watches)),
                behind,
                f"never reached the last write{late}",
                "watch-behind",
            ),
            all_of(
                "writes",
                writes,
                len(excused),
                "preceded the first watches or a reported compaction, and had no event",
            ),
        ]
        summary = summarize(
            "every watch delivered its events once and in order",
            f"{counted(events, 'event')} in {counted(len(feed.watches), 'watch', 'watches')}",
        )
        return result(
            "watch",
            with_kind_counts(sort_anomalies(findings.anomalies), findings.counts),
            stats,
            summary,
            assumed=(GUARANTEES[self.guarantee],),
            observations=observed,
        )


def _catch_ups(history: History) -> Observation:
    """Count the operations that read each watch to its end. A run needs at least one."""
    ends = [op.type for op in history if op.f == "catch-up" and op.type != "invoke"]
    if "ok" in ends:
        return all_of(
            "watches", len(ends), len(ends) - ends.count("ok"), "were not read to the end"
        )
    return Observation(
        subject="finished watches",
        expected=1,
        observed=0,
        problem="no watch was read to the end",
        reason="watch-behind" if "final" in phase_marks(history) else None,
    )


CHECKERS = {"watch": WatchChecker}
