"""The status of the custom resource, including the conditions for ``kubectl wait``.

    Ready         every region has a majority of its replicas, so the cluster can serve
    Progressing   the operator is taking steps; false once the cluster matches the spec
    Degraded      the spec, a Pod, a volume, the replicas or a rejected call needs attention;
                  unknown while the first nodes start

A condition's ``reason`` is machine-readable, and its ``message`` is for people.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec

from splitbrain.systems.minitikv.kubernetes.objects import condition, write_time
from splitbrain.systems.minitikv.kubernetes.observed import Observation, Problem, RegionCounts
from splitbrain.systems.minitikv.kubernetes.rollout import next_step, progress
from splitbrain.systems.minitikv.reconcile.plan import SETTLED
from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec

_START_S = 60.0
"""A node that has not joined this long after its Pod was created needs attention."""


class Condition(msgspec.Struct, frozen=True):
    """A condition without its timestamps. ``holds`` is None if the status is unknown."""

    holds: bool | None
    reason: str
    message: str


def camel(words: str) -> str:
    """Convert a hyphenated name to the CamelCase that Kubernetes uses for reasons.

    >>> camel("add-store")
    'AddStore'
    """
    return "".join(word.capitalize() for word in words.split("-"))


def status_of(
    spec: ClusterSpec,
    observation: Observation,
    problem: Condition | None,
    old_status: Mapping[str, Any],
    generation: int,
    now: datetime,
) -> dict[str, Any]:
    """Return the complete status.

    Args:
        problem: an invalid spec or a rejected call, which becomes the ``Degraded`` condition.
        generation: the generation of the resource that was read.
    """
    progressing = _progressing(spec, observation)
    if problem and not progressing.holds:  # an earlier spec is in effect
        progressing = Condition(False, problem.reason, problem.message)
    degraded = problem or _degraded(spec, observation)
    conditions_by_type = {
        "Ready": _ready(observation.regions),
        "Progressing": progressing,
        "Degraded": degraded,
    }
    stores, regions = observation.state.stores, observation.regions
    return {
        "observedGeneration": generation,
        "message": degraded.message if degraded.holds else progressing.message,
        "readyStores": sum(s.membership == "up" and not s.silent_s for s in stores),
        "wantedStores": min(max(spec.stores, observation.state.wish.stores), spec.store_limit),
        "wantedReason": observation.state.wish.reason,
        "regions": regions.total if regions else old_status.get("regions", 0),
        "applied": msgspec.json.encode(spec).decode(),
        "nodes": [msgspec.to_builtins(node) for node in observation.nodes],
        "conditions": conditions(
            conditions_by_type, old_status.get("conditions", ()), generation, now
        ),
    }


def conditions(
    conditions_by_type: Mapping[str, Condition],
    old_conditions: Sequence[Mapping[str, Any]],
    generation: int,
    now: datetime,
) -> list[dict[str, Any]]:
    """Serialize the conditions. A condition whose status is unchanged keeps its transition time."""
    result = []
    for kind, new_condition in conditions_by_type.items():
        status_text = "Unknown" if new_condition.holds is None else str(new_condition.holds)
        old = condition(old_conditions, kind)
        transition_time = (
            old.get("lastTransitionTime") if old.get("status") == status_text else None
        )
        result.append(
            {
                "type": kind,
                "status": status_text,
                "reason": new_condition.reason,
                "message": new_condition.message,
                "lastTransitionTime": transition_time or write_time(now),
                "observedGeneration": generation,
            }
        )
    return result


def _ready(regions: RegionCounts | None) -> Condition:
    if regions is None:
        return Condition(False, "NoPlacementDriver", "the placement driver is not responding")
    if not regions.total:
        return Condition(False, "Starting", "the first stores have not joined yet")
    if regions.without_majority:
        message = f"{regions.without_majority} of {regions.total} regions have no majority"
        return Condition(False, "NoMajority", message)
    return Condition(True, "Serving", "every region has a majority")


def _progressing(spec: ClusterSpec, observation: Observation) -> Condition:
    step, message = next_step(spec, observation), progress(spec, observation)
    if step is not None:
        return Condition(True, camel(step.action), message)
    if message == SETTLED:
        return Condition(False, "AsSpecified", message)
    return Condition(True, "Waiting", message)


def _degraded(spec: ClusterSpec, observation: Observation) -> Condition:
    """Return the ``Degraded`` condition. Stores that are joining or leaving do not count."""
    if observation.problems:
        return _reported_problems(observation.problems)
    regions = observation.regions
    if observation.is_bootstrapped:
        silent_nodes = [
            node.name
            for node in observation.current_nodes
            if node.silent_since and not (node.starting and node.name in observation.pods)
        ]
        if silent_nodes:
            return Condition(True, "NodesSilent", f"no response from {', '.join(silent_nodes)}")
        if regions is None:
            message = "the placement driver is not responding; check DNS and network policies"
            return Condition(True, "NoPlacementDriver", message)
        if count := regions.under_replicated:
            message = (
                f"{count} of {regions.total} regions have fewer than {spec.replicas} replicas"
            )
            return Condition(True, "MissingReplicas", message)
    return _starting(observation) or Condition(False, "AsExpected", "all nodes are responding")


def _reported_problems(problems: Sequence[Problem]) -> Condition:
    """Report the first problem, together with all nodes that have the same reason."""
    first = problems[0]
    nodes = dict.fromkeys(p.node for p in problems if p.reason == first.reason)
    return Condition(True, first.reason, f"{', '.join(nodes)}: {first.message}")


def _starting(observation: Observation) -> Condition | None:
    """Return the condition while the cluster or a new store starts, or None once all have joined."""
    pods = observation.pods
    nodes = [
        node.name
        for node in observation.current_nodes
        if node.starting or node.membership == "joining" or not observation.is_bootstrapped
    ]
    if not nodes:
        return None
    late_nodes = [node for node in nodes if node in pods and pods[node].age_s >= _START_S]
    if unready_nodes := [node for node in late_nodes if not pods[node].is_ready]:
        message = (
            f"{', '.join(unready_nodes)}: not ready {_START_S:g} s after the Pod was created"
        )
        return Condition(True, "NotStarted", message)
    if late_nodes:
        message = (
            f"{', '.join(late_nodes)}: ready, but not joined; check DNS and network policies"
        )
        return Condition(True, "NotJoined", message)
    if not observation.is_bootstrapped:
        return Condition(None, "Starting", "the first nodes are starting")
    return Condition(False, "NodesJoining", f"waiting for {', '.join(nodes)} to join")
