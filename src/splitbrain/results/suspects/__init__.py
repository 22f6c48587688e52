"""Names the node on which a failure was observed, if there is exactly one.

Such a node crashed, has different data than all others, returned all wrong results of one kind, or
alone did not recover. Nothing is inferred from the timing of faults or elections, or from other
kinds of anomaly in the run. Only experiments establish which faults a failure needs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.checkers.bands import NODE_EXITED, value_of
from splitbrain.checkers.kinds import NODE_CRASH, kind_id
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.endpoint_hosts import shares_endpoints
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import findings, pick
from splitbrain.results.bands import Application
from splitbrain.results.stored_result import Suspect, SuspectFault
from splitbrain.results.suspects.symptoms import is_divergence, observed_nodes
from splitbrain.results.suspects.wrong_results import clients_fail_over, results_of_one_node

AFTERMATH_NS: Final = 5_000_000_000
"""A fault counts as recent for this long after its end."""
_CONFLICTS: Final = frozenset(
    {"version-order", "revision-conflict", "incompatible-order", "offset-conflict"}
)
"""In these kinds, two results contradict each other, and either may be the wrong one."""


class Suspects:
    """Finds the nodes on which the failures of one run were observed."""

    def __init__(
        self,
        result: Result,
        history: Sequence[Op],
        spec: TestSpec | None,
        bands: Sequence[Application],
    ) -> None:
        self._result = result
        self._history = history
        self._nodes = spec.nodes if spec else ()
        self._has_own_endpoints = spec is not None and not shares_endpoints(spec)
        self._bands = [band for band in bands if band.ops and band.has_struck]
        self._by_kind: dict[str, Suspect | None] = {}

    def of_anomaly(self, anomaly: Anomaly) -> Suspect | None:
        if anomaly.kind != NODE_CRASH and not is_divergence(anomaly):
            kind = _kind_of(anomaly)
            if kind not in self._by_kind:
                self._by_kind[kind] = self._of_wrong_results(kind)
            return self._by_kind[kind]
        nodes = observed_nodes(anomaly, self._history)
        events = list(pick(self._history, anomaly.ops).values())
        if len(nodes) != 1 or nodes[0] not in self._nodes or not events:
            return None
        node, time_ns = nodes[0], events[-1].time_ns
        if anomaly.kind == NODE_CRASH:
            faults = self._failed_restart(node, time_ns)
            return Suspect(node=node, sign="crash", time_ns=time_ns, faults=faults)
        # Nodes that recover from the same data repeat the same mistake, and then form a majority.
        if all(self._restarts(other, time_ns) for other in self._nodes if other != node):
            return None
        compared_ns = max((step.time_ns for step in anomaly.steps), default=time_ns)
        return Suspect(node=node, sign="replica", time_ns=compared_ns)

    def of_stuck_cluster(self) -> Suspect | None:
        """Return the node that did not recover, if all others did."""
        phases = {value_of(op).get("phase"): op for op in self._history if op.f == "phase"}
        stuck = set(value_of(phases["end"]).get("stuck") or ()) if "end" in phases else set()
        final = [
            op
            for op in _completions(self._history)
            if "final" in phases and op.index > phases["final"].index
        ]
        serving = {op.node for op in final if op.type == "ok"}
        if self._has_own_endpoints:
            stuck |= {op.node for op in final} - serving
        if len(stuck) != 1 or not serving or len(self._nodes) < 2:
            return None
        (node,) = stuck
        if node not in self._nodes:
            return None
        _, failed_ns = end_of_service(self._history, node)
        return Suspect(node=node, sign="stuck", time_ns=failed_ns)

    def _of_wrong_results(self, kind: str) -> Suspect | None:
        if not self._has_own_endpoints or kind in _CONFLICTS:
            return None
        anomalies = [each for _, each in findings(self._result) if _kind_of(each) == kind]
        wrong = results_of_one_node(anomalies, self._history, self._nodes)
        if not wrong or clients_fail_over(self._history, self._bands):
            return None
        return Suspect(node=wrong[0].node, sign="wrong-results", time_ns=wrong[0].time_ns)

    def _restarts(self, node: str, until_ns: int) -> list[Application]:
        return [
            band
            for band in self._bands
            if node in band.targets and band.start_ns <= until_ns and _causes_restart(band)
        ]

    def _failed_restart(self, node: str, crashed_ns: int) -> tuple[SuspectFault, ...]:
        """Return the fault that last restarted a node, if it then crashed before it served."""
        restarts = self._restarts(node, crashed_ns)
        if not restarts:
            return ()
        band = restarts[-1]
        restarted_ns = band.until_ns(crashed_ns)
        has_served = any(
            op.type == "ok" and op.node == node and restarted_ns < op.time_ns <= crashed_ns
            for op in self._history
        )
        fault = SuspectFault(fault=band.fault, op=band.ops[0], nodes=band.targets)
        return () if has_served else (fault,)


def is_stuck(result: Result) -> bool:
    return any(each.reason == "no-progress" for each in (result, *result.checkers.values()))


def end_of_service(history: Sequence[Op], node: str | None = None) -> tuple[int, int]:
    """Return the times of the last success through a node or any node, and of the next failure."""
    own = [op for op in _completions(history) if node in (None, op.node)]
    served_ns = max((op.time_ns for op in own if op.type == "ok"), default=0)
    failed_ns = next((op.time_ns for op in own if op.time_ns > served_ns), served_ns)
    return served_ns, failed_ns


def suspect_bands(
    suspect: Suspect | None, bands: Sequence[Application]
) -> Iterator[Application]:
    """Yield the suspect's faults that are among ``bands``."""
    for fault in suspect.faults if suspect else ():
        yield from (band for band in bands if fault.op in band.ops)


def _kind_of(anomaly: Anomaly) -> str:
    return kind_id(anomaly.kind, anomaly.write_outcome)


def _completions(history: Sequence[Op]) -> Iterator[Op]:
    return (op for op in history if op.process != NEMESIS and op.type != "invoke")


def _causes_restart(band: Application) -> bool:
    has_exited = any(
        item.get("effective") and str(item.get("observed")).startswith(NODE_EXITED)
        for item in band.proof
    )
    return band.is_crash or band.fault in ("restart", "upgrade") or has_exited
