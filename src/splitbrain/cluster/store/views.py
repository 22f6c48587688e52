"""The state that a peer's components share with each other and with the store's other peers.

A ``RegionView`` holds one replica's applied metadata and state, and its Raft core, which has the
term, role and applied index. A ``StoreView`` holds the state that all replicas on a store share.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.failpoints import STORE_POINTS, FailPoints
from splitbrain.cluster.messages import EpochNotMatch, NotLeader, RegionError, ServerIsBusy
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.mvcc.concurrency_manager import ConcurrencyManager
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.invariants import Member
from splitbrain.cluster.raft.types import Role
from splitbrain.cluster.storage.columns import Columns
from splitbrain.cluster.storage.logfile import Stored
from splitbrain.cluster.store.regions import Merging, overlap
from splitbrain.env import Env

NEIGHBORS_MAX = 10
"""The maximum number of neighbors in an EpochNotMatch error."""


class StoreView:
    """The state that all replicas on one store share.

    Attributes:
        memory: ``max_ts`` and the in-memory locks that have not been applied yet.
        failpoints: the points at which a fault can halt the node.
        probes: how often each seeded bug's changed code ran.
        regions: the replicas, by region id.
        after_power_loss: returns the state of each region that would survive a power loss now. See
            ``LogFile``.
    """

    def __init__(
        self,
        config: StoreConfig,
        env: Env,
        mvcc: Mvcc,
        after_power_loss: Callable[[], Mapping[int, Stored] | None] = lambda: None,
    ) -> None:
        self.config = config
        self.random = env.random
        self.now_ns = env.clock.monotonic_ns
        self.mvcc = mvcc
        self.memory = ConcurrencyManager()
        self.failpoints = FailPoints(env, STORE_POINTS)
        self.probes: dict[str, int] = {}
        self.regions: dict[int, RegionView] = {}
        self.after_power_loss = after_power_loss

    def overlapping_regions(self, start: bytes = b"", end: bytes = b"") -> list[Region]:
        """Return the regions on this store that overlap [start, end)."""
        regions = [view.region for view in self.regions.values() if view.region is not None]
        return [region for region in regions if overlap(region, start, end)]

    def with_neighbors(self, region: Region) -> tuple[Region, ...]:
        """Return the region, followed by the contiguous local regions to its left."""
        by_end = {region.end: region for region in self.overlapping_regions() if region.end}
        neighbors = [region]
        while len(neighbors) <= NEIGHBORS_MAX and neighbors[-1].start in by_end:
            left_neighbor = by_end[neighbors[-1].start]
            if left_neighbor in neighbors:
                break
            neighbors.append(left_neighbor)
        return tuple(neighbors)

    def is_merge_lost(self, source_id: int, target: Region) -> bool:
        """Whether local state proves that the source can no longer be merged into ``target``."""
        for view in self.regions.values():
            if view.region is None or source_id in view.absorbed_regions:
                continue
            if target.id in view.absorbed_regions:
                return True
            epoch = view.region.epoch
            if view.region_id == target.id and (
                epoch.version > target.epoch.version
                or epoch.conf_version > target.epoch.conf_version
            ):
                return True
        return False


class RegionView:
    """One replica of a region.

    Attributes:
        raft: the Raft core, which has the replica's term, role and applied index.
        member: the replica's handle for ``invariants``.
        region: the region as of the last applied entry, or None until the first snapshot arrives.
        state: the region's keys as of the last applied entry.
        safe_point: garbage up to this timestamp may have been collected from ``state``.
        collected_safe_point: all garbage up to this timestamp has been collected.
        gc_progress: the safe point of the running collection, and the stored key at which it
            resumes.
        merging: the prepared merge, if any. The region accepts no writes while it is set.
        absorbed_regions: the regions that were merged into this one. See ``RegionSnapshot``.
        change_index: the index of the last region change that this peer proposed.
        has_ended: whether the peer has been destroyed, and must no longer act.
    """

    raft: Raft
    member: Member

    def __init__(self, store: StoreView, region_id: int, peer_id: int) -> None:
        self.store = store
        self.region_id = region_id
        self.peer_id = peer_id
        self.region: Region | None = None
        self.state = Columns()
        self.safe_point = self.collected_safe_point = 0
        self.gc_progress: tuple[int, bytes] | None = None
        self.merging: Merging | None = None
        self.absorbed_regions: Mapping[int, int] = {}
        self.change_index = 0
        self.has_ended = False

    @property
    def has_pending_change(self) -> bool:
        """Whether a region change has been proposed but not yet applied."""
        return self.change_index > self.raft.applied_index

    def raise_safe_point(self, safe_point: int) -> None:
        """Allow garbage up to ``safe_point`` to be collected. The safe point never decreases."""
        self.safe_point = max(self.safe_point, safe_point)

    # -- errors ------------------------------------------------------------------------------------

    def not_leader_error(self) -> NotLeader:
        """Build a NotLeader error that names the leader, if it is known."""
        leader = self.raft.leader
        peer = None
        if leader and self.region is not None:
            peer = self.region.peer_on(self.store.config.nodes.index(leader) + 1)
        return NotLeader(leader, self.region_id, peer.id if peer else 0)

    def proposal_error(self) -> RegionError:
        """Build the error for a proposal that the Raft core has rejected."""
        if self.raft.role is Role.LEADER:
            return ServerIsBusy(
                "the leader cannot accept the request right now, because it was just "
                "elected, is overloaded, or is transferring its leadership"
            )
        return self.not_leader_error()

    def epoch_error(self) -> RegionError:
        """Build a stale-epoch error with the current region. The store adds the neighbors."""
        region = self.region
        if region is None:
            return self.not_leader_error()
        return EpochNotMatch(region.epoch.conf_version, region.epoch.version, (region,))
