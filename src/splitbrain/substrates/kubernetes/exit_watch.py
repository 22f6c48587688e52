"""Records the events of the selected pods, and the exits that splitbrain did not cause."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from splitbrain.contracts.substrate_capabilities import API_SERVER
from splitbrain.substrates.kubernetes.context import Context
from splitbrain.substrates.kubernetes.exits import (
    CLEAN_CODES,
    FATAL_SIGNALS,
    STOP_CODES,
    Circumstances,
    classify,
    describe_code,
)
from splitbrain.substrates.kubernetes.kubectl import Object, path
from splitbrain.substrates.kubernetes.net import PodNet
from splitbrain.substrates.kubernetes.node import PodNode
from splitbrain.substrates.kubernetes.pods import Container, Exit, Pod

_EVIDENCE_S: Final = 3.0
"""The time for a container's last lines and events to arrive."""
_LAST_LINES_NS: Final = 10 * 10**9
_LOG_LINES: Final = 20
_AFTERMATH_S: Final = 15.0
"""How long after a fault a probe can fail, or a program can give up, because of it."""


class ExitWatch:
    """Collects the circumstances of each exit, for ``exits.classify``.

    Attributes:
        pending: the number of exits that have not been classified yet.
    """

    def __init__(self, nodes: Mapping[str, PodNode], net: PodNet, context: Context) -> None:
        self.pending = 0
        self._nodes = nodes
        self._net = net
        self._context = context
        pods = [node.pod for node in nodes.values() if node.pod]
        containers = [container for pod in pods for container in pod.containers]
        self._original = {container.id for container in containers}
        self._ready = set(self._original)
        self._classified = {end.id for container in containers for end in container.exits}
        self._stops_ns: dict[tuple[str, str], int] = {}
        """When the kubelet began to stop a container, by its pod's UID and its field path."""
        self._nodes_by_pod = {node.pod.name: node for node in nodes.values() if node.pod}
        url = path(context.options.namespace, "events", fieldSelector="involvedObject.kind=Pod")
        context.tasks.start(context.kubectl.watch(url, lambda earlier: None, self._on_event))

    def _on_event(self, change: str, event: Object) -> None:
        subject, now_ns = event["involvedObject"], self._context.time_ns()
        node = self._nodes_by_pod.get(subject.get("name"))
        if node is None or change == "DELETED":
            return
        reason, text = event.get("reason", ""), " ".join(event.get("message", "").split())
        if reason == "Killing":
            self._stops_ns[subject.get("uid"), subject.get("fieldPath")] = now_ns
        node.log.note(f"event {reason}: {text}")
        fields = {"type": event.get("type"), "reason": reason, "text": text}
        self._context.run.events(
            {"time_ns": now_ns, "node": node.name, "kind": "kubernetes-event", **fields}
        )

    def update(self, node: PodNode) -> None:
        pod = node.pod
        if pod is None:
            return
        self._nodes_by_pod[pod.name] = node
        for container in pod.containers:
            if container.is_ready:
                self._ready.add(container.id)
            for end in container.exits:
                if end.id in self._classified:
                    continue
                self._classified.add(end.id)
                node.log.note(
                    f"container {container.name} ended with {describe_code(end.code)}"
                )
                if end.id not in node.ended:
                    self._on_exit(node, pod, container, end)

    def _on_exit(self, node: PodNode, pod: Pod, container: Container, end: Exit) -> None:
        if not pod.is_terminating or end.code in FATAL_SIGNALS:
            self.pending += 1
            self._context.tasks.start(self._classify(node, pod, container, end))
        elif end.code not in CLEAN_CODES and container in node.targets(pod):
            text = (
                f"the container {container.name} of {node.name} ended with "
                f"{describe_code(end.code)} when its pod was deleted"
            )
            self._context.record(node.name, "unclean-stop", text, code=end.code)

    async def _classify(self, node: PodNode, pod: Pod, container: Container, end: Exit) -> None:
        context = self._context
        crash = node.crash(describe_code(end.code), ())
        if end.code not in STOP_CODES or not node.is_held:  # the end of a pause is urgent
            await asyncio.sleep(_EVIDENCE_S)
        crash = replace(crash, log=node.log.tail(_LOG_LINES, until=end.finished_at))
        judgment, text = classify(
            container, end, self._circumstances(node, pod, container, end)
        )
        if container not in node.targets(pod):
            judgment, text = "restart", f"ended with {describe_code(end.code)}"
        if judgment == "crash":
            context.crashes.append(crash)
        else:
            kind = "restart" if judgment == "restart" else "unclear-exit"
            text = f"the container {container.name} of {node.name} {text}"
            context.record(node.name, kind, text, code=end.code, log=list(crash.log))
        self.pending -= 1

    def _circumstances(
        self, node: PodNode, pod: Pod, container: Container, end: Exit
    ) -> Circumstances:
        now_ns = self._context.time_ns()
        since_ns = now_ns - round((_AFTERMATH_S + pod.grace_s) * 1e9)

        def is_after(time_ns: int | None, limit_ns: int) -> bool:
            return time_ns is not None and time_ns > limit_ns

        stop_ns = self._stops_ns.pop((pod.uid, f"spec.containers{{{container.name}}}"), None)
        had_node_faults = any(
            each.is_held or is_after(each.fault_ns, since_ns) for each in self._nodes.values()
        )
        cuts = self._net.periods_since(now_ns - round(_AFTERMATH_S * 1e9))
        return Circumstances(
            is_database=len(node.targets(pod)) == 1,
            is_new=end.id not in self._original,
            was_ready=end.id in self._ready,
            was_stopped=is_after(stop_ns, since_ns),
            was_cut_off=any((node.name, API_SERVER) in period.links for period in cuts),
            had_faults=had_node_faults or bool(self._net.periods_since(since_ns)),
            has_panicked=is_after(
                node.log.failure_ns.get(container.name), now_ns - _LAST_LINES_NS
            ),
            is_expected=is_after(
                node.log.expected_ns.get(container.name), now_ns - _LAST_LINES_NS
            ),
        )
