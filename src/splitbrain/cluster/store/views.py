"""The state that the components of a peer share with each other, and with the other peers of a store.

A ``RegionView`` is one replica: the region's description and state as applied, and the Raft core, which
has the term, the role and the applied index.  A ``StoreView`` is what all replicas on a store share.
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

NEIGHBOURS_MAX = 10
"""Maximum number of neighbours in an EpochNotMatch."""


class StoreView:
    """What the replicas on one store share.

    Attributes:
        memory: ``max_ts`` and the locks that are not in the log yet.
        failpoints: where a fault may stop the node.
        probes: how often the changed code of each seeded bug ran.
        regions: the replicas, by region.
        after_power_loss: what a power loss now would leave of each region; see ``LogFile``.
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
        """The regions here that have a key in [start, end)."""
        regions = [view.region for view in self.regions.values() if view.region is not None]
        return [region for region in regions if overlap(region, start, end)]

    def with_neighbours(self, region: Region) -> tuple[Region, ...]:
        """The region, and the ones to its left that this store knows."""
        by_end = {region.end: region for region in self.overlapping_regions() if region.end}
        neighbours = [region]
        while len(neighbours) <= NEIGHBOURS_MAX and neighbours[-1].start in by_end:
            left_neighbour = by_end[neighbours[-1].start]
            if left_neighbour in neighbours:
                break
            neighbours.append(left_neighbour)
        return tuple(neighbours)

    def is_merge_lost(self, source_id: int, target: Region) -> bool:
        """Does this store know that the source can no longer be merged into ``target``?"""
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
        raft: the core; its term, role and applied index are those of the replica.
        member: the same replica, for ``invariants``.
        region: the description, as applied; None while the peer waits for its first snapshot.
        state: the region's keys, as applied.
        safe_point: garbage up to it may have been collected from ``state``.
        collected_safe_point: all garbage up to it has been collected.
        gc_progress: the collection in progress: its safe point, and the stored key to continue from.
        merging: the region is about to be merged into its neighbour, and accepts no more writes.
        absorbed_regions: regions that were merged into this one, see ``RegionSnapshot``.
        change_index: the last entry proposed here that changes the region.
        has_ended: the peer has ended, and must not do anything.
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
        """Is a change of the region proposed, but not applied?"""
        return self.change_index > self.raft.applied_index

    def raise_safe_point(self, safe_point: int) -> None:
        """Garbage up to ``safe_point`` may be collected from now on; it never decreases."""
        self.safe_point = max(self.safe_point, safe_point)

    # -- errors ------------------------------------------------------------------------------------

    def not_leader_error(self) -> NotLeader:
        """The error of a peer that does not lead; it names the leader, if known."""
        leader = self.raft.leader
        peer = None
        if leader and self.region is not None:
            peer = self.region.peer_on(self.store.config.nodes.index(leader) + 1)
        return NotLeader(leader, self.region_id, peer.id if peer else 0)

    def proposal_error(self) -> RegionError:
        """The error for a proposal that the core has refused: it does not lead, or is not ready."""
        if self.raft.role is Role.LEADER:
            return ServerIsBusy("the leader is not ready: new, handing over, or overloaded")
        return self.not_leader_error()

    def epoch_error(self) -> RegionError:
        """The error for a stale epoch, with the region as it is now; the store adds the neighbours."""
        region = self.region
        if region is None:
            return self.not_leader_error()
        return EpochNotMatch(region.epoch.conf_version, region.epoch.version, (region,))
