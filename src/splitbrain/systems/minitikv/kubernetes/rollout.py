"""Chooses the next step, which either replaces an outdated Pod or comes from ``reconcile.plan``.

A Pod is outdated if the spec's resources have changed since it was created. Pods that serve data
are replaced one at a time, and only while the cluster is healthy. Other Pods are replaced
immediately, because their old resources may be the reason why they do not run.
"""

from __future__ import annotations

from splitbrain.systems.minitikv.kubernetes.observed import Observation, PodState
from splitbrain.systems.minitikv.reconcile import plan
from splitbrain.systems.minitikv.reconcile.plan import SETTLED, ReconcileStep
from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec

_STABLE_S = 10.0
"""Time for a Pod to catch up after it becomes ready, which happens as soon as its port is open."""


def next_step(spec: ClusterSpec, observation: Observation) -> ReconcileStep | None:
    """Return the next step, or None if the cluster matches the spec or the operator must wait."""
    pods = _current_pods(observation)
    is_stable = _plan_status(spec, observation) == SETTLED and all(
        not pod.is_deleted and pod.ready_s >= _STABLE_S for pod in pods.values()
    )
    candidates = [
        node
        for node, pod in pods.items()
        if pod.is_outdated
        and not pod.is_deleted
        and (is_stable or not pod.is_ready or not observation.is_bootstrapped)
    ]
    if candidates:
        return ReconcileStep(
            action="restart", node=candidates[0], reason="its resources have changed"
        )
    return plan.next_step(spec, observation.state)


def progress(spec: ClusterSpec, observation: Observation) -> str:
    """Describe the next step or what the operator is waiting for, or return ``SETTLED``."""
    if (step := next_step(spec, observation)) is not None:
        return str(step)
    message = _plan_status(spec, observation)
    outdated = [node for node, pod in _current_pods(observation).items() if pod.is_outdated]
    if message == SETTLED and outdated:
        return f"waiting to restart {', '.join(outdated)} with the new resources"
    return message


def _current_pods(observation: Observation) -> dict[str, PodState]:
    names = {node.name for node in observation.current_nodes}
    return {node: pod for node, pod in observation.pods.items() if node in names}


def _plan_status(spec: ClusterSpec, observation: Observation) -> str:
    """Extend the plan's status, which covers only stores, to the placement driver."""
    message = plan.status(spec, observation.state)
    silent_members = [driver.name for driver in observation.state.drivers if driver.silent_s]
    if message == SETTLED and silent_members:
        return f"waiting for {', '.join(silent_members)}"
    if message == SETTLED and not observation.is_bootstrapped:
        return "waiting for the first region"
    return message
