"""Chooses the faults that most likely led to an anomaly."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from splitbrain.checkers.first_write import is_known_write
from splitbrain.checkers.watch.feed import WATCH_FUNCTIONS
from splitbrain.results.bands import Application
from splitbrain.results.suspects.nodes import Culprit
from splitbrain.results.suspects.symptoms import Symptom
from splitbrain.results.suspects.timeline import (
    AFTERMATH_NS,
    Timeline,
    causes_restart,
    is_outage,
    struck_leader,
    victims,
)

_FAULTS_MAX: Final = 2


def faults_of_node(culprit: Culprit, timeline: Timeline) -> list[Application]:
    """Choose the faults that affected a node since it was last correct, or else its last ones."""
    if culprit.faults:
        return _first_of_kinds(culprit.faults)
    node, sign, symptom, _ = culprit
    begin_ns, end_ns = symptom.begin_ns, symptom.end_ns
    bands = [band for band in reversed(timeline.bands) if band.start_ns <= end_ns]
    own = [band for band in bands if node in victims(band)]
    own = [band for band in own if band.until_ns(end_ns) >= begin_ns] or own[:1]
    # Outages come first, and among them, those that hid the write.
    own.sort(key=lambda band: (not is_outage(band), band.start_ns > begin_ns))
    if symptom.is_latent:
        # A recovery rebuilds more of a node's state than a pause or a partition.
        own.sort(key=lambda band: not causes_restart(band))
    since_ns = max([begin_ns - AFTERMATH_NS, *(band.start_ns for band in own[:1])])
    indirect = [
        band
        for band in bands
        if band.until_ns(end_ns) >= since_ns
        and (not victims(band) or _has_promoted(band, node, timeline))
    ]
    recent_ns = begin_ns if sign == "new-leader" else begin_ns - AFTERMATH_NS
    is_recent = own and own[0].until_ns(end_ns) >= recent_ns
    return _first_of_kinds([*own, *indirect] if is_recent else [*indirect[:1], *own])


def _has_promoted(band: Application, node: str, timeline: Timeline) -> bool:
    """Whether a fault struck the leader, and this node became the next one."""
    return struck_leader(band) and node not in band.leaders and timeline.successor(band) == node


def faults_of_cluster(symptom: Symptom, timeline: Timeline) -> list[Application]:
    """Choose the first faults on the leader, then those on the writer's node or the cluster."""
    if symptom.is_latent:
        outages = filter(is_outage, timeline.during(symptom.begin_ns, symptom.end_ns))
        return _first_of_kinds(sorted(outages, key=lambda band: not causes_restart(band)))
    if not symptom.earlier:
        return []
    writers = [op.node for op in symptom.earlier if is_known_write(op)][-1:]
    chosen = [
        band
        for band in timeline.during(symptom.begin_ns, symptom.end_ns)
        if struck_leader(band)
        or not victims(band)
        or not set(writers).isdisjoint(victims(band))
    ]
    chosen.sort(key=lambda band: (not struck_leader(band), not is_outage(band)))
    if symptom.wrong and symptom.wrong.f in WATCH_FUNCTIONS:  # it needs no leader
        chosen.sort(key=lambda band: bool(victims(band)))
    return _first_of_kinds(chosen)


def _first_of_kinds(bands: Iterable[Application]) -> list[Application]:
    by_kind: dict[str, Application] = {}
    for band in bands:
        by_kind.setdefault(band.fault, band)
    return list(by_kind.values())[:_FAULTS_MAX]
