"""The reasons that Kubernetes reports for a Pod that cannot run, or a volume that is lost."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

import msgspec

from splitbrain.systems.minitikv.kubernetes.objects import (
    Object,
    age_s,
    condition,
    is_deleted,
    is_ready,
)

_SCHEDULING_GRACE_S = 10.0
"""A new Pod is normally unschedulable until its volume claim is bound."""
_NORMAL_WAITS = ("ContainerCreating", "PodInitializing")


class Problem(msgspec.Struct, frozen=True):
    """A node's problem; ``reason`` is a word such as ``Unschedulable`` or ``ImagePullBackOff``."""

    node: str
    reason: str
    message: str


def pod_problems(node: str, pod: Object, now: datetime) -> Iterator[Problem]:
    """Why the Pod does not run; nothing if it runs, is starting normally, or is being deleted."""
    if is_deleted(pod) or is_ready(pod):
        return
    status = pod.get("status", {})
    scheduled = condition(status.get("conditions", ()), "PodScheduled")
    if scheduled.get("status") == "False" and age_s(pod, now) >= _SCHEDULING_GRACE_S:
        yield _problem(node, scheduled, "Unschedulable")
    if status.get("phase") == "Failed":
        yield _problem(node, status, "PodFailed")
    for container in (
        *status.get("initContainerStatuses", ()),
        *status.get("containerStatuses", ()),
    ):
        state = container.get("state", {})
        waiting, terminated = state.get("waiting", {}), state.get("terminated", {})
        if waiting.get("reason") and waiting["reason"] not in _NORMAL_WAITS:
            yield _problem(node, waiting, "Waiting")
        if terminated.get("exitCode"):
            reason = terminated.get("reason") or "Error"
            yield Problem(
                node, reason, f"the container exited with code {terminated['exitCode']}"
            )


def claim_problems(node: str, claim: Object) -> Iterator[Problem]:
    """Why a node that is still needed will lose its data, or has lost them."""
    if is_deleted(claim):
        yield Problem(node, "VolumeDeleted", "the volume claim is being deleted")
    elif claim.get("status", {}).get("phase") == "Lost":
        yield Problem(node, "VolumeLost", "the volume no longer exists")


def _problem(node: str, report: Object, default_reason: str) -> Problem:
    reason = report.get("reason") or default_reason
    return Problem(node, reason, report.get("message") or reason)
