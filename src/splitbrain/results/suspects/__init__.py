"""Finds the node that went wrong, and the faults that most likely led to an anomaly.

A client may notice damage long after the fault that did it, so the latest fault is often unrelated.
If one node stands out, the suspects are the faults that last affected it. Otherwise, they are the
faults that struck the leader between the last correct result and the wrong one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.endpoint_hosts import shares_endpoints
from splitbrain.contracts.evidence import Evidence
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import Application
from splitbrain.results.stored_result import Suspect, SuspectFault
from splitbrain.results.suspects.faults import faults_of_cluster, faults_of_node
from splitbrain.results.suspects.nodes import Culprit, NodeFinder
from splitbrain.results.suspects.symptoms import Symptom, symptom_of
from splitbrain.results.suspects.timeline import AFTERMATH_NS as AFTERMATH_NS
from splitbrain.results.suspects.timeline import (
    NEARBY_NS,
    Timeline,
    is_outage,
    struck_leader,
    victims,
)


class Suspects:
    """Finds the suspects of one run. ``bands`` is a result of ``with_leaders``."""

    def __init__(
        self,
        result: Result,
        history: Sequence[Op],
        spec: TestSpec | None,
        bands: Sequence[Application],
        events: Sequence[Mapping[str, Any]],
    ) -> None:
        self._history = history
        self._has_own_endpoints = spec is not None and not shares_endpoints(spec)
        self._has_existing_servers = spec is not None and spec.has_endpoints
        self._timeline = Timeline(spec.nodes if spec else (), bands, events)
        self._finder = NodeFinder(
            result, history, self._timeline, has_own_endpoints=self._has_own_endpoints
        )

    def of_anomaly(self, anomaly: Anomaly) -> Suspect | None:
        """Return None if neither a node nor a fault stands out."""
        if not (self._timeline.nodes or self._timeline.bands):
            return None
        symptom = symptom_of(anomaly, self._history)
        if symptom is None:
            return None
        clues = [(anomaly, symptom), *self._finder.best_clues()]
        culprits = [culprit for clue in clues if (culprit := self._finder.find(*clue))]
        if strong := [culprit for culprit in culprits if culprit.sign != "recent-fault"]:
            return self._suspect(strong[0])
        if culprits:
            return self._suspect(min(culprits, key=lambda culprit: culprit.symptom.end_ns))
        for _, period in clues:
            if bands := faults_of_cluster(period, self._timeline):
                return Suspect(time_ns=symptom.end_ns, faults=_listed(bands))
        return None

    def of_stuck_cluster(self) -> Suspect | None:
        """Return the only node that did not recover, or the leader of a cluster in which none did."""
        phases = {value_of(op).get("phase"): op for op in self._history if op.f == "phase"}
        ends = [op for op in self._history if op.process != NEMESIS and op.type != "invoke"]
        stuck = set(value_of(phases["end"]).get("stuck") or ()) if "end" in phases else set()
        final = [op for op in ends if "final" in phases and op.index > phases["final"].index]
        serving = {op.node for op in final if op.type == "ok"}
        if final and not serving and (suspect := self._of_idle_leader(ends)):
            return suspect
        if not stuck and serving and self._has_own_endpoints:
            stuck = {op.node for op in final} - serving
        if len(stuck) != 1 or (node := stuck.pop()) not in self._timeline.nodes:
            return None if serving else self._of_last_outages(ends)
        own = [op for op in ends if op.node == node]
        served_ns = max((op.time_ns for op in own if op.type == "ok"), default=0)
        failure = next((op for op in own if op.time_ns > served_ns), self._history[-1])
        symptom = Symptom(None, (), served_ns, failure.time_ns)
        return self._suspect(Culprit(node, "stuck", symptom))

    def _of_idle_leader(self, ends: Sequence[Op]) -> Suspect | None:
        """Return the first node that became the leader as the last operation succeeded, or later."""
        served_ns = max((op.time_ns for op in ends if op.type == "ok"), default=0)
        attempts = (
            op for op in self._history if op.type == "invoke" and op.time_ns > served_ns
        )
        tried_ns = next((op.time_ns for op in attempts), served_ns)
        for time_ns, node in self._timeline.claims:
            outages = self._timeline.outages(node, served_ns, tried_ns + NEARBY_NS)
            if time_ns < served_ns and outages:
                continue  # it may have worked until a fault struck it
            if served_ns and time_ns >= served_ns - NEARBY_NS:
                symptom = Symptom(None, (), min(served_ns, time_ns), time_ns)
                return self._suspect(Culprit(node, "idle-leader", symptom))
        return None

    def _of_last_outages(self, ends: Sequence[Op]) -> Suspect | None:
        """Return the outage during which, or just before which, the last operation succeeded."""
        served_ns = max((op.time_ns for op in ends if op.type == "ok"), default=0)
        nearby = self._timeline.during(served_ns, served_ns + NEARBY_NS) if served_ns else []
        if outages := list(filter(is_outage, nearby)):
            return Suspect(time_ns=served_ns + NEARBY_NS, faults=_listed(outages[-1:]))
        return None

    def _suspect(self, culprit: Culprit) -> Suspect:
        return Suspect(
            node=culprit.node,
            sign=culprit.sign,
            time_ns=culprit.symptom.end_ns,
            faults=_listed(faults_of_node(culprit, self._timeline)),
        )

    def evidence(self, anomaly: Anomaly) -> Evidence:
        """Return the facts that a system's explanation of an anomaly must fit."""
        symptom = symptom_of(anomaly, self._history)
        if symptom is None or self._has_existing_servers:
            return Evidence(anomaly=anomaly)
        end_ns = symptom.end_ns
        recent = self._timeline.during(end_ns - AFTERMATH_NS, end_ns)
        if suspects := list(suspect_bands(self.of_anomaly(anomaly), self._timeline.bands)):
            recent = [band for band in recent if band in suspects]
        on_leader = (band.fault for band in recent if struck_leader(band) or not band.leaders)
        return Evidence(
            anomaly=anomaly,
            faults=frozenset(band.fault for band in self._timeline.during(0, end_ns)),
            leader_faults=frozenset(on_leader),
        )


def is_stuck(result: Result) -> bool:
    return any(each.reason == "no-progress" for each in (result, *result.checkers.values()))


def suspect_bands(
    suspect: Suspect | None, bands: Sequence[Application]
) -> Iterator[Application]:
    """Yield the suspect's faults that are among ``bands``, starting with the most likely one."""
    if suspect is None:
        return
    for fault in suspect.faults:
        yield from (band for band in bands if fault.op in band.ops)


def _listed(bands: Sequence[Application]) -> tuple[SuspectFault, ...]:
    return tuple(
        SuspectFault(fault=band.fault, op=band.ops[0], nodes=tuple(victims(band)))
        for band in bands
    )
