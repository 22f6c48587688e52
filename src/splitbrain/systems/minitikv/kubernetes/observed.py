"""Builds a ``ClusterState`` from the reports of Kubernetes and the placement driver.

Kubernetes reports which processes exist, and their readiness shows how long one has been
unresponsive. The placement driver reports where the data is. Two things that neither records are
kept in the resource's status: the time since which a node without a Pod has been unresponsive, and
the last membership that the placement driver reported for each store.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Literal, TypeAlias

import msgspec

from splitbrain.cluster.messages.pd import WatchTopologyReply
from splitbrain.cluster.messages.pd_types import PdRegion, StoreMeta
from splitbrain.cluster.messages.pd_types import StoreState as PdStoreState
from splitbrain.cluster.messages.region import PeerRole
from splitbrain.systems.minitikv.kubernetes.objects import (
    NAMES_ANNOTATION,
    NODE_LABEL,
    Object,
    age_s,
    condition,
    has_current_resources,
    is_deleted,
    is_ready,
    ready_condition,
    seconds_since,
    write_time,
)
from splitbrain.systems.minitikv.kubernetes.resource import ResourceSpec
from splitbrain.systems.minitikv.reconcile.spec import (
    ClusterSpec,
    member_names,
    site_of,
    spares,
    store_names,
    store_number,
)
from splitbrain.systems.minitikv.reconcile.state import ClusterState, DriverState, StoreState

Membership: TypeAlias = Literal["joining", "up", "leaving", "gone"]
_MEMBERSHIPS: Mapping[PdStoreState, Membership] = {
    PdStoreState.UP: "up",
    PdStoreState.OFFLINE: "leaving",
    PdStoreState.TOMBSTONE: "gone",
}


class NodeStatus(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """An entry of ``status.nodes``.

    Attributes:
        silent_since: when the node stopped responding, as a Kubernetes timestamp. Empty if it
            responds.
        starting: the node is new, and its Pod has never been ready.
    """

    name: str
    membership: Membership | None = None
    regions: int = 0
    silent_since: str = ""
    starting: bool = False


class RegionCounts(msgspec.Struct, frozen=True, kw_only=True):
    """The total number of regions, and the numbers of unhealthy ones.

    Attributes:
        under_replicated: regions with too few replicas that are on live stores and respond to their
            leader.
        without_majority: regions without a majority of replicas on responsive stores.
        incomplete: regions that are under-replicated, or have a lagging replica.
        leaderless: regions without a majority, or whose leader is unknown to the placement
            driver. After its own leader changes, the placement driver must wait for heartbeats.
    """

    total: int
    under_replicated: int
    without_majority: int
    incomplete: int
    leaderless: int


class PodState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a node's Pod.

    Attributes:
        ready_s: seconds since the Pod became ready, or 0 if it is not ready.
        is_outdated: the spec's resources have changed since the Pod was created.
    """

    age_s: float
    is_ready: bool
    ready_s: float
    is_deleted: bool
    is_outdated: bool


class Observation(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's state, and the details that the next reconciliation needs.

    Attributes:
        regions: None if the placement driver does not respond.
        last: the highest number that a store has ever had.
        is_bootstrapped: the first region exists, so the cluster may hold data.
        pods: the Pods, by node name.
        problems: the reasons that Kubernetes gives for nodes that cannot run.
    """

    state: ClusterState
    nodes: tuple[NodeStatus, ...]
    regions: RegionCounts | None
    last: int
    is_bootstrapped: bool
    pods: Mapping[str, PodState]
    problems: tuple[Problem, ...]

    @property
    def current_nodes(self) -> list[NodeStatus]:
        """The nodes, excluding removed stores whose objects have not been deleted yet."""
        names = {driver.name for driver in self.state.drivers}
        names |= {store.name for store in self.state.stores if store.membership != "gone"}
        return [node for node in self.nodes if node.name in names]


def observe(
    spec: ResourceSpec,
    pods: Sequence[Object],
    claims: Sequence[Object],
    topology: WatchTopologyReply | None,
    old_nodes: Sequence[NodeStatus],
    now: datetime,
) -> Observation:
    """Combine the reports of Kubernetes and the placement driver with the previous status.

    Args:
        claims: the volume claims. A store that has one is part of the cluster.
        topology: the report of the placement driver's leader, or None if it does not respond.
        old_nodes: the nodes at the previous reconciliation.
    """
    is_bootstrapped = bool(topology and topology.regions) or any(
        node.regions for node in old_nodes
    )
    nodes = _Nodes(
        spec,
        {_node_name(pod): pod for pod in pods},
        {n.name: n for n in old_nodes},
        now,
        is_bootstrapped=is_bootstrapped,
    )
    stores = {store.node: store for store in topology.stores} if topology else {}
    present = {name for name in map(_node_name, (*pods, *claims)) if name.startswith("n")}
    present |= {
        name for name, store in stores.items() if store.state is not PdStoreState.TOMBSTONE
    }
    live_stores = {
        stores[name].id for name in present & stores.keys() if not nodes.silent_since(name)
    }
    region_counts = (
        _count_regions(topology.regions, live_stores, spec.replicas) if topology else None
    )
    regions = topology.regions if topology else ()
    peers = Counter(peer.store_id for pd_region in regions for peer in pd_region.region.peers)
    last = max(map(store_number, (*stores, *present)), default=0)
    unused_names = [
        name
        for name in _common_names(spec, pods, last)
        if name not in present and name not in stores
    ]
    state = ClusterState(
        stores=tuple(
            nodes.store(name, stores.get(name), peers)
            for name in sorted(present, key=store_number)
        ),
        drivers=tuple(nodes.driver(name) for name in member_names(spec)),
        spares=spares(spec, unused_names),
        reachable=topology is not None,
        incomplete=region_counts.incomplete if region_counts else 0,
        leaderless=region_counts.leaderless if region_counts else 0,
    )
    node_statuses = (
        *(nodes.node_status(driver.name) for driver in state.drivers),
        *(nodes.node_status(s.name, s.membership, s.regions) for s in state.stores),
    )
    return Observation(
        state=state,
        nodes=node_statuses,
        regions=region_counts,
        last=last,
        is_bootstrapped=is_bootstrapped,
        pods={_node_name(pod): _pod_state(spec, pod, now) for pod in pods},
        problems=tuple(_problems(state, pods, claims, now)),
    )


def _pod_state(spec: ResourceSpec, pod: Object, now: datetime) -> PodState:
    ready_since = ready_condition(pod).get("lastTransitionTime") if is_ready(pod) else None
    return PodState(
        age_s=age_s(pod, now),
        is_ready=is_ready(pod),
        ready_s=seconds_since(ready_since, now),
        is_deleted=is_deleted(pod),
        is_outdated=not has_current_resources(pod, spec, _node_name(pod)),
    )


def _problems(
    state: ClusterState, pods: Sequence[Object], claims: Sequence[Object], now: datetime
) -> Iterator[Problem]:
    for pod in pods:
        yield from pod_problems(_node_name(pod), pod, now)
    holders = {driver.name for driver in state.drivers}
    holders |= {store.name for store in state.stores if store.membership == "up"}
    for claim in claims:
        if _node_name(claim) in holders:
            yield from claim_problems(_node_name(claim), claim)


class _Nodes:
    """Derives the state of individual nodes. ``is_bootstrapped`` means the first stores joined."""

    def __init__(
        self,
        spec: ClusterSpec,
        pods: Mapping[str, Object],
        old_statuses: Mapping[str, NodeStatus],
        now: datetime,
        *,
        is_bootstrapped: bool,
    ) -> None:
        self._spec = spec
        self._is_bootstrapped = is_bootstrapped
        self._pods = pods
        self._old_statuses = old_statuses
        self._now = now

    def store(self, name: str, meta: StoreMeta | None, peers: Counter[int]) -> StoreState:
        old_status = self._old_statuses.get(name)
        membership = old_status.membership if old_status else None
        if meta is not None:
            membership = _MEMBERSHIPS[meta.state]
        silent_s = self.silent_s(name)
        if membership in (None, "joining") and (
            not self._is_bootstrapped or self._phase(name) == "Pending"
        ):
            # Pulling images and attaching disks can be slow, so do not replace such a store.
            silent_s = min(silent_s, self._spec.recovery.restart_after_s)
        return StoreState(
            name=name,
            site=site_of(self._spec, name),
            membership=membership or "joining",
            ended=self.has_ended(name),
            silent_s=silent_s,
            regions=peers[meta.id] if meta else old_status.regions if old_status else 0,
            cpus=self._spec.cpus,
        )

    def driver(self, name: str) -> DriverState:
        return DriverState(name=name, ended=self.has_ended(name), silent_s=self.silent_s(name))

    def node_status(
        self, name: str, membership: Membership | None = None, regions: int = 0
    ) -> NodeStatus:
        since, old_status = self.silent_since(name), self._old_statuses.get(name)
        return NodeStatus(
            name=name,
            membership=membership,
            regions=regions,
            silent_since=since,
            starting=bool(since) and (old_status is None or old_status.starting),
        )

    def has_ended(self, name: str) -> bool:
        """Whether the node needs a new Pod. Kubernetes restarts failed containers by itself.

        A Pod that is being deleted does not count, because Kubernetes removes it once it has
        exited.
        """
        pod = self._pods.get(name)
        if pod is None:
            return True
        return self._phase(name) in ("Failed", "Succeeded") and not is_deleted(pod)

    def _phase(self, name: str) -> str:
        phase: str = self._pods.get(name, {}).get("status", {}).get("phase", "Pending")
        return phase

    def silent_since(self, name: str) -> str:
        """Return when the node stopped responding, or "". A new Pod does not reset this time."""
        pod = self._pods.get(name)
        old_status = self._old_statuses.get(name)
        since = write_time(self._now)
        if pod is not None:
            if not is_ready(pod):
                created = pod["metadata"].get("creationTimestamp", since)
                since = ready_condition(pod).get("lastTransitionTime") or created
            elif not self.has_ended(name):
                return ""
        return min(old_status.silent_since or since, since) if old_status else since

    def silent_s(self, name: str) -> float:
        since = self.silent_since(name)
        return max(0.1, seconds_since(since, self._now)) if since else 0.0


def _count_regions(
    regions: Sequence[PdRegion], live_stores: Collection[int], replicas: int
) -> RegionCounts:
    under_replicated = without_majority = incomplete = leaderless = 0
    for pd_region in regions:
        voters = [peer for peer in pd_region.region.peers if peer.role is not PeerRole.LEARNER]
        live_ids = {peer.id for peer in voters if peer.store_id in live_stores}
        has_too_few = len(live_ids - {down.peer.id for down in pd_region.down}) < replicas
        has_no_majority = 2 * len(live_ids) <= len(voters)
        under_replicated += has_too_few
        without_majority += has_no_majority
        incomplete += has_too_few or bool(pd_region.pending)
        leaderless += has_no_majority or pd_region.leader is None
    return RegionCounts(
        total=len(regions),
        under_replicated=under_replicated,
        without_majority=without_majority,
        incomplete=incomplete,
        leaderless=leaderless,
    )


def _common_names(spec: ClusterSpec, pods: Sequence[Object], last: int) -> Sequence[str]:
    """Return the store names that are in the configuration of every node."""
    names = store_names(spec, last)
    counts = (
        int(pod["metadata"].get("annotations", {}).get(NAMES_ANNOTATION, 0)) for pod in pods
    )
    return names[: min(counts, default=0)]


def _node_name(item: Object) -> str:
    name: str = item["metadata"]["labels"][NODE_LABEL]
    return name


# -- why a Pod cannot run, or a volume is lost -------------------------------------------------

_SCHEDULING_GRACE_S = 10.0
"""A new Pod is normally unschedulable until its volume claim is bound."""
_NORMAL_WAITS = ("ContainerCreating", "PodInitializing")


class Problem(msgspec.Struct, frozen=True):
    """A problem with a node. ``reason`` is a code such as ``Unschedulable`` or ``ImagePullBackOff``."""

    node: str
    reason: str
    message: str


def pod_problems(node: str, pod: Object, now: datetime) -> Iterator[Problem]:
    """Yield the reasons why a Pod is not running, unless it is starting normally or being deleted."""
    if is_deleted(pod) or is_ready(pod):
        return
    status = pod.get("status", {})
    scheduled = condition(status.get("conditions", ()), "PodScheduled")
    if scheduled.get("status") == "False" and age_s(pod, now) >= _SCHEDULING_GRACE_S:
        yield _problem(node, scheduled, "Unschedulable")
    if status.get("phase") == "Failed":
        yield _problem(node, status, "PodFailed")
    containers = (
        *status.get("initContainerStatuses", ()),
        *status.get("containerStatuses", ()),
    )
    for container in containers:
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
    """Yield the reasons why a node that is still needed has lost its data, or is about to."""
    if is_deleted(claim):
        yield Problem(node, "VolumeDeleted", "the volume claim is being deleted")
    elif claim.get("status", {}).get("phase") == "Lost":
        yield Problem(node, "VolumeLost", "the volume no longer exists")


def _problem(node: str, report: Object, default_reason: str) -> Problem:
    reason = report.get("reason") or default_reason
    return Problem(node, reason, report.get("message") or reason)
