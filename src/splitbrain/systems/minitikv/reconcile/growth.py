"""Simulates the steps that a cluster takes while its data grows over days.

The specification, the rules and the placement driver are the real ones. Only the stores are
modeled: they hold regions of a given size, and execute the placement driver's requests immediately.
Time advances in rounds of five minutes, which is long enough to copy a replica.

    week = simulate(spec, lambda fraction: 1 + 9 * fraction)  # the data grows tenfold
    week.lines  # each step, with its time and the size of the cluster
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable

import msgspec

from splitbrain.cluster.messages.pd import (
    Bootstrap,
    PutStore,
    RegionHeartbeat,
    SetStoreState,
    StoreHeartbeat,
)
from splitbrain.cluster.messages.pd_types import (
    PeerChangeKind,
    Step,
    StepChangePeers,
    StepTransferLeader,
    StoreMeta,
    StoreStats,
)
from splitbrain.cluster.messages.pd_types import StoreState as PdStoreState
from splitbrain.cluster.messages.region import Epoch, Peer, PeerRole, Region
from splitbrain.cluster.pd.cluster import Cluster
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.pd.state import Change, PdState, SaveRegions
from splitbrain.contracts.settings import size_bytes
from splitbrain.env.random import Random
from splitbrain.systems.minitikv.reconcile import plan
from splitbrain.systems.minitikv.reconcile.loop import Reconciler
from splitbrain.systems.minitikv.reconcile.spec import (
    SITE_LABEL,
    ClusterSpec,
    site_of,
    spares,
    store_names,
    store_number,
)
from splitbrain.systems.minitikv.reconcile.state import ClusterState, StoreState

ROUND_S = 300.0
DAY_S = 86_400.0
_DISK = "100G"
"""The disk size if the specification has none."""
_FIRST_DISK_USE = 0.2
"""The fraction of disk space that is in use at the start."""
_REGIONS_PER_DISK = 12
"""A modeled region is split when it exceeds the disk size divided by this number."""
_REGION_BYTES = 96 << 20
"""The size of a TiKV region. One modeled region represents many of them."""
_HEARTBEATS_MAX = 12
_MEMBERSHIPS = {
    PdStoreState.UP: "up",
    PdStoreState.OFFLINE: "leaving",
    PdStoreState.TOMBSTONE: "gone",
}
_FIRST_CPU_USE = 0.4
"""The fraction of CPU capacity that is in use at the start, averaged over a day."""


class ReportLine(msgspec.Struct, frozen=True, kw_only=True):
    """One step or warning.

    Attributes:
        time_s: the time since the start.
        text: the step and its reason.
        stores: the number of stores at that time.
        data_bytes: the size of the data, not counting replication.
        disk: the used fraction of the fullest disk.
    """

    time_s: float
    text: str
    stores: int
    data_bytes: int
    disk: float


class Growth(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a simulation.

    Attributes:
        steps: the steps that were taken, each with its time.
        stores: the number of stores at the end.
        stores_max: the largest number of stores at any time.
        full_s: when a disk first became full, or None if none did.
        disk: the used fraction of the fullest disk at the end.
        status: the status of the cluster at the end. See ``plan.status``.
    """

    lines: tuple[ReportLine, ...]
    steps: tuple[tuple[float, plan.ReconcileStep], ...]
    stores: int
    stores_max: int
    full_s: float | None
    disk: float
    status: str


def simulate(
    spec: ClusterSpec,
    growth: Callable[[float], float],
    *,
    days: float = 7.0,
    seed: int = 0,
    until_full: bool = False,
) -> Growth:
    """Simulate the cluster for ``days`` days.

    Args:
        spec: the cluster. Its disks are 20% full at the start.
        growth: maps the elapsed fraction of the time to the factor by which the data has grown.
        seed: the random seed for region sizes.
        until_full: stop when a disk is full.
    """
    return asyncio.run(_simulate(spec, growth, days, seed, until_full))


async def _simulate(
    spec: ClusterSpec,
    growth: Callable[[float], float],
    days: float,
    seed: int,
    until_full: bool,
) -> Growth:
    stores = _Stores(spec, seed)
    first_bytes = stores.disk_size * spec.stores * _FIRST_DISK_USE / spec.replicas
    lines: list[ReportLine] = []

    def report(text: str) -> None:
        lines.append(
            ReportLine(
                time_s=stores.time_s,
                text=text,
                stores=len(stores.present),
                data_bytes=round(stores.data_bytes),
                disk=stores.disk_use_max,
            )
        )

    loop = Reconciler(stores, spec, report, lambda: stores.time_s)
    steps: list[tuple[float, plan.ReconcileStep]] = []
    stores_max, full_s = 0, None
    for round_number in range(round(days * DAY_S / ROUND_S)):
        stores.run(first_bytes * growth(round_number * ROUND_S / (days * DAY_S)))
        step = await loop.round()
        if step is not None:
            steps.append((stores.time_s, step))
        stores_max = max(stores_max, len(stores.present))
        if full_s is None and stores.disk_use_max >= 1:
            full_s = stores.time_s
            if until_full:
                break
    return Growth(
        lines=tuple(lines),
        steps=tuple(steps),
        stores=len(stores.present),
        stores_max=stores_max,
        full_s=full_s,
        disk=stores.disk_use_max,
        status=loop.status,
    )


class _Stores:
    """Modeled stores and the core of the placement driver. Implements ``loop.Platform``.

    Attributes:
        present: the IDs of the running stores.
        data_bytes: the size of the data, not counting replication.
    """

    def __init__(self, spec: ClusterSpec, seed: int) -> None:
        self.time_s = 0.0
        self.data_bytes = 0.0
        self.disk_size = spec.disk_bytes or size_bytes(_DISK)
        self._spec = spec
        self._random = Random(seed).stream("growth")
        self._config = PdConfig(
            node="pd1",
            nodes=("pd1",),
            scale=ROUND_S,
            replicas=spec.replicas,
            joint_changes=False,
            location_labels=(SITE_LABEL,) if spec.sites else (),
        )
        self._state = PdState(replicas=spec.replicas)
        self._last_id = 10_000
        self.present = set(range(1, spec.stores + 1))
        self._cpus = dict.fromkeys(self.present, spec.cpus)
        peers = tuple(
            Peer(self._allocate_ids(1), store_id) for store_id in range(1, spec.replicas + 1)
        )
        region = Region(self._allocate_ids(1), peers=peers)
        first, *other_stores = (self._meta(store_id) for store_id in sorted(self.present))
        self._state.apply(Change(Bootstrap(first, region, others=tuple(other_stores))))
        self._cluster = Cluster(self._config, self._state, 1, 0)
        self._regions = {region.id: region}
        self._leaders = {region.id: peers[0].store_id}
        self._weights = {region.id: 1.0}
        """The fraction of all data that each region holds."""

    def _allocate_ids(self, count: int) -> int:
        self._last_id += count
        return self._last_id - 1

    def _meta(self, store_id: int) -> StoreMeta:
        name = f"n{store_id}"
        site = site_of(self._spec, name)
        return StoreMeta(store_id, name, labels=((SITE_LABEL, site),) if site else ())

    # -- disks -----------------------------------------------------------------------------------

    def _used_bytes(self) -> Counter[int]:
        """Return the bytes in use, by store ID."""
        used: Counter[int] = Counter()
        for region in self._regions.values():
            for peer in region.peers:
                used[peer.store_id] += round(self._weights[region.id] * self.data_bytes)
        return used

    @property
    def disk_use_max(self) -> float:
        used = self._used_bytes()
        return max(used[store_id] for store_id in self.present) / self.disk_size

    # -- time ------------------------------------------------------------------------------------

    def run(self, data_bytes: float) -> None:
        """Simulate one round, in which the data grows or shrinks to ``data_bytes``."""
        self.time_s += ROUND_S
        self.data_bytes = data_bytes
        now_ns, used = round(self.time_s * 1e9), self._used_bytes()
        for store_id in sorted(self.present):
            replica_count = sum(r.peer_on(store_id) is not None for r in self._regions.values())
            free_bytes = max(0, self.disk_size - used[store_id])
            stats = StoreStats(
                capacity=self.disk_size, available=free_bytes, region_count=replica_count
            )
            self._cluster.store_heartbeat(StoreHeartbeat(store_id, stats), now_ns)
        for change in self._cluster.schedule(now_ns, self._allocate_ids):
            self._apply_change(change)
        for region_id in list(self._regions):
            self._split(region_id)
            self._send_heartbeats(region_id, now_ns)
        self._state.apply(SaveRegions(tuple(self._cluster.regions_to_save.values())))
        self._cluster.regions_to_save.clear()

    def _split(self, region_id: int) -> None:
        """Split a region if it is too large. One half will grow faster than the other."""
        weight, region = self._weights[region_id], self._regions[region_id]
        if weight * self.data_bytes <= self.disk_size / _REGIONS_PER_DISK:
            return
        low = int.from_bytes(region.start.ljust(8, b"\0"), "big")
        high = int.from_bytes(region.end.ljust(8, b"\0"), "big") if region.end else 1 << 64
        middle = ((low + high) // 2).to_bytes(8, "big")
        epoch = Epoch(region.epoch.conf_version, region.epoch.version + 1)
        peers = tuple(
            Peer(self._allocate_ids(1), peer.store_id, peer.role) for peer in region.peers
        )
        left_region = Region(self._allocate_ids(1), region.start, middle, epoch, peers)
        self._regions[left_region.id] = left_region
        self._regions[region_id] = msgspec.structs.replace(region, start=middle, epoch=epoch)
        self._leaders[left_region.id] = self._leaders[region_id]
        share = 0.4 + 0.2 * self._random.random()
        self._weights[left_region.id] = share * weight
        self._weights[region_id] = (1 - share) * weight

    def _send_heartbeats(self, region_id: int, now_ns: int) -> None:
        """Send heartbeats to the placement driver, and apply the steps that it returns."""
        for _ in range(_HEARTBEATS_MAX):
            region = self._regions[region_id]
            leader = region.peer_on(self._leaders[region_id])
            assert leader is not None, "a region is led by one of its peers"
            size = round(self._weights[region_id] * self.data_bytes)
            heartbeat = RegionHeartbeat(region, leader, 6, size_bytes=size)
            answer = self._cluster.region_heartbeat(heartbeat, now_ns)
            if answer.step is None:
                return
            self._apply_step(region, answer.step)

    def _apply_step(self, region: Region, step: Step) -> None:
        if isinstance(step, StepTransferLeader):
            self._leaders[region.id] = step.peer.store_id
            return
        assert isinstance(step, StepChangePeers), step
        peers = {peer.store_id: peer for peer in region.peers}
        for change in step.changes:
            peer = change.peer
            if change.kind is PeerChangeKind.REMOVE:
                del peers[peer.store_id]
            else:
                is_voter = change.kind is PeerChangeKind.ADD_VOTER
                role = PeerRole.VOTER if is_voter else PeerRole.LEARNER
                peers[peer.store_id] = msgspec.structs.replace(peer, role=role)
        epoch = Epoch(region.epoch.conf_version + len(step.changes), region.epoch.version)
        self._regions[region.id] = msgspec.structs.replace(
            region, epoch=epoch, peers=tuple(peers.values())
        )

    def _apply_change(self, change: SetStoreState | PutStore) -> None:
        reply = self._state.apply(Change(change))
        if reply.error is not None:
            raise ValueError(str(getattr(reply.error, "message", reply.error)))
        self._cluster.changed(change)

    # -- as a platform ---------------------------------------------------------------------------

    async def observe(self) -> ClusterState:
        status = self._cluster.status(round(self.time_s * 1e9))
        used, metas = self._used_bytes(), self._state.stores
        stores = tuple(
            StoreState(
                name=f"n{store_id}",
                site=site_of(self._spec, f"n{store_id}"),
                membership=_MEMBERSHIPS[metas[store_id].state],  # type: ignore[arg-type]
                regions=math.ceil(used[store_id] / _REGION_BYTES),
                disk_used=used[store_id],
                disk_size=self.disk_size,
                cpu=self._cpu_use(store_id, used),
                cpus=self._cpus[store_id],
            )
            for store_id in sorted(self.present)
        )
        return ClusterState(
            stores=stores,
            spares=spares(self._spec, store_names(self._spec, max(metas))[max(metas) :]),
            incomplete=status["incomplete"],
            leaderless=status["leaderless"],
            moving=len(status["operators"]),
        )

    def _cpu_use(self, store_id: int, used: Counter[int]) -> float | None:
        """Return a store's CPU utilization, which depends on its data and on the time of day."""
        if not self._spec.cpus:
            return None
        daytime = 1 + 0.3 * math.sin(2 * math.pi * self.time_s / DAY_S)
        first_used = _FIRST_DISK_USE * self.disk_size
        needed_cpus = self._spec.cpus * _FIRST_CPU_USE * used[store_id] / first_used
        return min(1.0, daytime * needed_cpus / self._cpus[store_id])

    async def execute(self, step: plan.ReconcileStep) -> None:
        store_id = store_number(step.node)
        if step.action == "add-store":
            self._apply_change(PutStore(self._meta(store_id)))
            self.present.add(store_id)
            self._cpus[store_id] = self._spec.cpus
        elif step.action == "remove-store":
            self.present.discard(store_id)
        elif step.action == "set-cpus":
            self._cpus[store_id] = step.cpus
        else:
            state = PdStoreState.OFFLINE if step.action == "drain-store" else PdStoreState.UP
            self._apply_change(SetStoreState(store_id, state))
