"""The facts about a pod that a test needs, and the faults that they rule out."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from typing import Final

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.substrates.kubernetes.kubectl import Object
from splitbrain.substrates.kubernetes.options import KubernetesOptions

_PERSISTENT_VOLUMES: Final = {"persistentVolumeClaim", "hostPath", "nfs", "iscsi", "fc"}
_WRITABLE_VOLUMES: Final = {*_PERSISTENT_VOLUMES, "emptyDir", "ephemeral"}
_SINGLE_FILES: Final = ("File", "FileOrCreate", "Socket", "CharDevice")
_ORDINARY_RUNTIMES: Final = ("", "runc", "crun", "nvidia")


class Exit(msgspec.Struct, frozen=True, kw_only=True):
    """The end of one container.

    Attributes:
        code: the exit code, or 128 plus the number of the signal.
        reason: the kubelet's reason, such as ``OOMKilled``.
        finished_at: the time in UTC, as in ``2027-01-01T12:00:00Z``, or "" if it is unknown.
    """

    id: str
    code: int
    reason: str = ""
    lifetime_s: float = 0.0
    finished_at: str = ""


class Mount(msgspec.Struct, frozen=True, kw_only=True):
    """A volume that a container can write to, and that outlasts the container.

    Attributes:
        is_persistent: whether it also outlasts the pod.
    """

    volume: str
    path: str
    is_persistent: bool


class Container(msgspec.Struct, frozen=True, kw_only=True):
    """A container in a pod's specification.

    Attributes:
        id: the ID of its latest instance, or "" if it has never been started.
        waiting: why it has not been started, such as ``CrashLoopBackOff``.
        probes: its kinds of probes: ``liveness``, ``readiness`` and ``startup``.
        probe_ports: the TCP ports to which the kubelet connects for them.
        exits: the ends of its latest instances.
    """

    name: str
    id: str = ""
    is_running: bool = False
    is_ready: bool = False
    restarts: int = 0
    waiting: str = ""
    probes: frozenset[str] = frozenset()
    probe_ports: frozenset[int] = frozenset()
    mounts: tuple[Mount, ...] = ()
    exits: tuple[Exit, ...] = ()


class Pod(msgspec.Struct, frozen=True, kw_only=True):
    """A pod at one moment.

    Attributes:
        family: if a replacement gets a random name, the prefix of those names. Otherwise "".
        machine: the Kubernetes node, or "" if the pod has not been scheduled.
        controller: the kind and name of the object that replaces the pod, such as ``StatefulSet/a``.
        volumes: the kind of each volume, by its name.
        is_finished: whether its containers will never run again.
    """

    name: str
    uid: str
    family: str
    machine: str
    ips: tuple[str, ...]
    controller: str
    containers: tuple[Container, ...]
    init_containers: tuple[Container, ...]
    volumes: Mapping[str, str]
    grace_s: float
    is_ready: bool
    is_terminating: bool
    is_finished: bool
    restarts_containers: bool
    runtime: str
    uses_host_network: bool
    has_other_networks: bool

    @classmethod
    def of(cls, pod: Object) -> Pod:
        metadata, spec, status = pod["metadata"], pod["spec"], pod.get("status", {})
        owners = metadata.get("ownerReferences", ())
        controller = next(
            (f"{o['kind']}/{o['name']}" for o in owners if o.get("controller")), ""
        )
        conditions = {each["type"]: each["status"] for each in status.get("conditions", ())}
        volumes = {each["name"]: each for each in spec.get("volumes", ())}
        return cls(
            name=metadata["name"],
            uid=metadata["uid"],
            family="" if controller.startswith("StatefulSet/") else _family(metadata),
            machine=spec.get("nodeName", ""),
            ips=tuple(each["ip"] for each in status.get("podIPs", ())),
            controller=controller,
            containers=_containers(
                spec["containers"], status.get("containerStatuses", ()), volumes
            ),
            init_containers=_containers(
                spec.get("initContainers", ()), status.get("initContainerStatuses", ()), volumes
            ),
            volumes={name: _kind(volume) for name, volume in volumes.items()},
            grace_s=spec.get("terminationGracePeriodSeconds", 30),
            is_ready=conditions.get("Ready") == "True",
            is_terminating="deletionTimestamp" in metadata,
            is_finished=status.get("phase") in ("Succeeded", "Failed"),
            restarts_containers=spec.get("restartPolicy") != "Never",
            runtime=spec.get("runtimeClassName", ""),
            uses_host_network=spec.get("hostNetwork", False),
            has_other_networks="k8s.v1.cni.cncf.io/networks" in metadata.get("annotations", {}),
        )

    @property
    def empty_dirs(self) -> list[str]:
        """The volumes that are deleted with the pod."""
        return [name for name, kind in self.volumes.items() if kind == "emptyDir"]

    def containers_named(self, name: str) -> list[Container]:
        """Return the container of that name, or all containers if the name is empty."""
        return [container for container in self.containers if name in ("", container.name)]

    def describe_state(self) -> str:
        """Describe what a pod that is not ready is waiting for."""
        if self.is_terminating:
            return "is being deleted"
        if not self.machine:
            return "has not been scheduled"
        for container in (*self.init_containers, *self.containers):
            if container.waiting:
                return f"is waiting for its container {container.name} ({container.waiting})"
        return "is ready" if self.is_ready else "is not ready"

    def why_no_signals(self) -> str:
        """Return why a helper pod cannot find the pod's processes, or ""."""
        if self.controller.startswith("Node/"):
            return f"{self.name} is a static pod"
        if self.runtime not in _ORDINARY_RUNTIMES:
            return f"{self.name} uses the runtime class {self.runtime}, which may be a sandbox"
        return ""

    def why_no_kills(self) -> str:
        if not self.restarts_containers:
            return f"{self.name} has restartPolicy: Never, so it would stay down"
        return self.why_no_signals()

    def why_no_link_faults(self) -> str:
        if self.uses_host_network:
            return f"{self.name} uses hostNetwork, so its rules would affect its whole machine"
        if any(":" in ip for ip in self.ips):
            return f"{self.name} has an IPv6 address, and splitbrain blocks only IPv4 traffic"
        if self.has_other_networks:
            return f"{self.name} has an additional network, which would bypass a partition"
        return self.why_no_signals()

    def why_no_deletion(self) -> str:
        if not self.controller or self.controller.startswith("Node/"):
            return f"{self.name} has no controller that would replace it"
        for name, kind in self.volumes.items():
            if kind == "ephemeral":
                return f"deleting {self.name} would also delete its ephemeral volume {name}"
        return ""


def _family(metadata: Object) -> str:
    prefix: str = metadata.get("generateName", "")
    if revision := metadata.get("labels", {}).get("pod-template-hash"):
        return prefix.removesuffix(f"{revision}-")
    return prefix


def _containers(
    specs: Iterable[Object], statuses: Iterable[Object], volumes: Object
) -> tuple[Container, ...]:
    by_name = {status["name"]: status for status in statuses}
    return tuple(_container(spec, by_name.get(spec["name"], {}), volumes) for spec in specs)


def _container(spec: Object, status: Object, volumes: Object) -> Container:
    state = status.get("state", {})
    ends = (each.get("terminated") for each in (status.get("lastState", {}), state))
    waiting = state.get("waiting", {})
    return Container(
        name=spec["name"],
        id=_container_id(status),
        is_running="running" in state,
        is_ready=status.get("ready", False),
        restarts=status.get("restartCount", 0),
        waiting=": ".join(filter(None, (waiting.get("reason"), waiting.get("message")))),
        probes=frozenset(key.removesuffix("Probe") for key in spec if key.endswith("Probe")),
        probe_ports=frozenset(_probe_ports(spec)),
        mounts=tuple(_mounts(spec, volumes)),
        exits=tuple(_exit(end) for end in ends if end and _container_id(end)),
    )


def _probe_ports(container: Object) -> Iterator[int]:
    named = {
        each["name"]: each["containerPort"]
        for each in container.get("ports", ())
        if "name" in each
    }
    for probe in (value for key, value in container.items() if key.endswith("Probe")):
        for action in probe.keys() & {"httpGet", "tcpSocket", "grpc"}:
            port = probe[action]["port"]
            if isinstance(port, int) or port in named:
                yield named.get(port, port)


def _kind(volume: Object) -> str:
    return min(volume.keys() - {"name"})


def _mounts(container: Object, volumes: Object) -> Iterator[Mount]:
    for mount in (*container.get("volumeMounts", ()), *container.get("volumeDevices", ())):
        volume = volumes[mount["name"]]
        kind = _kind(volume)
        source = volume[kind]
        is_read_only = mount.get("readOnly") or source.get("readOnly")
        if kind not in _WRITABLE_VOLUMES or is_read_only or source.get("type") in _SINGLE_FILES:
            continue
        yield Mount(
            volume=mount["name"],
            path=mount.get("mountPath") or mount["devicePath"],
            is_persistent=kind in _PERSISTENT_VOLUMES,
        )


def _container_id(status: Object) -> str:
    return str(status.get("containerID", "")).rpartition("/")[2]


def _exit(end: Object) -> Exit:
    lifetime_s = 0.0
    if end.get("startedAt") and end.get("finishedAt"):
        started, finished = map(datetime.fromisoformat, (end["startedAt"], end["finishedAt"]))
        lifetime_s = (finished - started).total_seconds()
    return Exit(
        id=_container_id(end),
        code=end["exitCode"],
        reason=end.get("reason", ""),
        lifetime_s=lifetime_s,
        finished_at=end.get("finishedAt") or "",
    )


def by_node(pods: Iterable[Pod]) -> dict[str, Pod]:
    """Name the node of each pod. Pods with random names are numbered like those of a StatefulSet.

    Finished pods, such as those of jobs, are left out, and so are those that have a replacement.
    """
    nodes = {}
    counts = Counter[str]()
    for pod in sorted(pods, key=lambda pod: _natural_order(pod.name)):
        if pod.family and not (pod.is_finished or pod.is_terminating):
            nodes[f"{pod.family}{counts[pod.family]}"] = pod
            counts[pod.family] += 1
        elif not pod.family and (pod.is_terminating or not pod.is_finished):
            nodes[pod.name] = pod
    return nodes


def why_not_ready(pods: Mapping[str, Pod], spec: TestSpec) -> str:
    """Return what a test has to wait for before it can use the result of ``by_node``, or ""."""
    needs_readiness = KubernetesOptions.of(spec).readiness
    for node in spec.nodes:
        pod = pods.get(node)
        if pod is None:
            return f"the pod {node} does not exist"
        is_running = all(container.is_running for container in pod.containers)
        is_ready = pod.is_ready or not needs_readiness
        if pod.is_terminating or not (is_running and is_ready):
            return f"the pod {pod.name} {pod.describe_state()}"
    return ""


def _natural_order(name: str) -> str:
    return re.sub(r"\d+", lambda digits: digits[0].zfill(10), name)
