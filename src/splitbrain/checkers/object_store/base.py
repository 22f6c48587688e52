"""What the checkers of ``objects`` and ``listing`` share."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.object_store.coverage import RequestPlan, RequestTally
from splitbrain.checkers.object_store.requests import error_code, error_detail
from splitbrain.checkers.object_store.search import ObjectSearch
from splitbrain.checkers.result_text import anomaly_from_steps, result, step
from splitbrain.checkers.scope import ObservesTotals
from splitbrain.checkers.verdict import Anomaly, Observation, Result, sort_anomalies
from splitbrain.checkers.workloads.final_reads import OTHER_PARTS
from splitbrain.history.op import Op

_NO_PLAN: Final = RequestPlan()


class ObjectStoreChecker(ObservesTotals):
    """A checker for linearizability, or else for read-after-write consistency."""

    def __init__(self, *, linearizable: bool, plan: RequestPlan = _NO_PLAN) -> None:
        self.linearizable = linearizable
        self.plan = plan

    def observe_totals(self, stats: Mapping[str, Any]) -> Sequence[Observation]:
        return self.plan.observations(stats)

    def _result(
        self,
        summary: str,
        anomalies: Sequence[Anomaly],
        tally: RequestTally,
        search: ObjectSearch,
        options: Mapping[str, Any],
    ) -> Result:
        stats = tally.stats()
        observations = [search.observation()]
        if OTHER_PARTS not in options:
            observations += self.observe_totals(stats)
        return result(
            "object-store", sort_anomalies(anomalies), stats, summary, observations=observations
        )


def reported_anomaly(invoke: Op, end: Op) -> Anomaly:
    """Return the anomaly that a client has found in a response, and recorded as an error."""
    line = step(end, f"process {invoke.process}: {error_detail(end)}")
    return anomaly_from_steps(error_code(end), [line], invoke, end, key=invoke.key)
