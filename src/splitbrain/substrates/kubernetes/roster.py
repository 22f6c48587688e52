"""Watches the selected pods, and assigns each replacement to the node of its predecessor."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from splitbrain.errors import HostError
from splitbrain.substrates.kubernetes.context import Context
from splitbrain.substrates.kubernetes.kubectl import Object
from splitbrain.substrates.kubernetes.node import PodNode
from splitbrain.substrates.kubernetes.pods import Pod, by_node, why_not_ready
from splitbrain.substrates.kubernetes.selection import Selection


class Roster:
    """The pods that currently match the selection."""

    def __init__(self, selection: Selection, context: Context) -> None:
        self._controller = selection.controller
        self._context = context
        self._pods: dict[str, Pod] = {}
        self._seen_ns: dict[str, int] = {}
        self._nodes: Mapping[str, PodNode] = {}
        self._on_update: Callable[[PodNode], None] = lambda node: None
        self._assigned: set[str] = set()
        self._strangers: dict[str, Pod] = {}
        """The pods that have run during the test without belonging to a node."""
        context.tasks.start(
            context.kubectl.watch(selection.url, self._on_list, self._on_change)
        )

    async def await_ready(self) -> Mapping[str, Pod]:
        """Wait until each node of the spec has a ready pod, and return those pods."""
        context = self._context
        if not await context.tasks.until(lambda: not self._why_not_ready(), context.ready_s):
            raise HostError(
                f"the test cannot start, because {self._why_not_ready()} after "
                f"{context.ready_s:g} s. Repair it, or allow more time with --option ready-seconds=N"
            )
        pods, names = by_node(self._pods.values()), context.run.spec.nodes
        if added := [pod.name for name, pod in pods.items() if name not in names]:
            raise HostError(
                f"the selection now also contains {', '.join(added)}. Start a new test once all "
                "pods exist, or select them with --statefulset"
            )
        return {name: pods[name] for name in names}

    def _why_not_ready(self) -> str:
        return why_not_ready(by_node(self._pods.values()), self._context.run.spec)

    def follow(
        self, nodes: Mapping[str, PodNode], on_update: Callable[[PodNode], None]
    ) -> None:
        """From now on, pass each change to its node."""
        self._nodes, self._on_update = nodes, on_update
        self._assigned = {node.uid for node in nodes.values()}
        self._assign()

    def record_strangers(self) -> None:
        for pod in self._strangers.values():
            text = f"the pod {pod.name} joined the selection during the test, and got no faults"
            is_job = pod.controller.startswith("Job/")
            self._context.record(None, "unselected" if is_job else "joined", text)
        self._strangers.clear()

    def _on_list(self, objects: Sequence[Object]) -> None:
        self._pods.clear()
        for each in objects:
            self._add(Pod.of(each))
        self._assign()

    def _on_change(self, change: str, changed: Object) -> None:
        pod = Pod.of(changed)
        if change != "DELETED":
            self._add(pod)
        elif pod.uid in self._assigned and not (pod.is_terminating or pod.is_finished):
            raise HostError(
                f"the labels of {pod.name} no longer match the selector. Select the pods by "
                "labels that do not change during a failover"
            )
        else:
            self._pods.pop(pod.uid, None)
        self._assign()

    def _add(self, pod: Pod) -> None:
        if self._controller in ("", pod.controller):
            self._pods[pod.uid] = pod
            self._seen_ns.setdefault(pod.uid, self._context.time_ns())

    def _assign(self) -> None:
        if not self._nodes:  # the test has not started yet
            return
        for node in self._nodes.values():
            if node.pod is not None:
                self._update(node, self._pods.get(node.uid))
        for pod in self._pods.values():
            if pod.uid not in self._assigned and not (pod.is_finished or pod.is_terminating):
                self._place(pod)

    def _update(self, node: PodNode, pod: Pod | None) -> None:
        if pod is not None and pod.is_finished and not pod.is_terminating:
            pod = None  # the kubelet has evicted it, and it may stay in the list
        if pod is None and node.uid not in node.ended:
            text = f"the pod of {node.name} was removed by something other than splitbrain"
            node.fault_ns = self._context.time_ns()
            self._context.record(node.name, "removed", text)
        if pod != node.pod:
            node.update(pod)
            self._on_update(node)

    def _place(self, pod: Pod) -> None:
        """A Deployment creates a pod before the old one is gone, so a stranger may be placed later."""
        for node in self._nodes.values():
            fits = node.family == pod.family if pod.family else node.name == pod.name
            if fits and node.pod is None:
                self._assigned.add(pod.uid)
                self._strangers.pop(pod.uid, None)
                node.created_ns = self._seen_ns[pod.uid]
                node.log.note(f"new pod {pod.name}")
                text = f"{node.name} has a new pod"
                self._context.record(
                    node.name,
                    "replaced",
                    text,
                    pod=pod.name,
                    uid=pod.uid,
                    emptied=pod.empty_dirs,
                )
                self._update(node, pod)
                return
        if pod.ips:
            self._strangers[pod.uid] = pod
