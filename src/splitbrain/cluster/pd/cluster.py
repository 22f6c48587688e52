"""The PD leader's view of the cluster: regions, stores, recent changes and running operators.

Each new leader builds its view from the replicated state. This module is pure: the current time is
passed as an argument, and ids are allocated through a callable.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from functools import partial
from itertools import islice
from typing import Any, NamedTuple, get_args

from splitbrain.cluster.messages import REPLY, pd
from splitbrain.cluster.messages.pd import (
    Bootstrap,
    PutStore,
    RegionHeartbeat,
    RegionHeartbeatReply,
    ReportSplit,
    ReportSplitReply,
    ScatterRegion,
    ScatterRegionReply,
    SetStoreState,
    StoreHeartbeat,
    StoreHeartbeatReply,
    WatchTopology,
    WatchTopologyReply,
)
from splitbrain.cluster.messages.pd_types import (
    GcBarrier,
    PdError,
    PdInvalid,
    PdNotBootstrapped,
    PdRangeNotCovered,
    PdRegionNotFound,
    PdStoreNotFound,
    PdStoreTombstone,
    StoreState,
)
from splitbrain.cluster.messages.region import PeerRole
from splitbrain.cluster.pd import coverage
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.pd.operator_builder import (
    AllocateIds,
    ClusterView,
    Liveness,
    Placement,
    Stores,
)
from splitbrain.cluster.pd.operators import Kind, Operator, Operators
from splitbrain.cluster.pd.regions import Accepted, RegionInfo, RegionTree, Rejected
from splitbrain.cluster.pd.schedulers import (
    balance_leader,
    balance_region,
    check,
    evict_leaders,
    merge_small,
    scatter,
    split_at_rules,
    split_largest,
)
from splitbrain.cluster.pd.state import ChangeRequest, PdState
from splitbrain.env import Transport
from splitbrain.env.coverage import Mark

# -- changes since a client's last request -----------------------------------------------------


MAX_REMOVED = 10_000
"""How many removed regions are remembered. A client with an older revision gets the full topology."""


class Changes(NamedTuple):
    """The ids of changed regions and stores. If ``is_complete``, the full topology must be sent."""

    is_complete: bool
    regions: tuple[int, ...]
    removed: tuple[int, ...]
    stores: tuple[int, ...]


class Topology:
    """The topology revisions of one leader.

    Every change to a store, or to a region's range, peers or leader, is assigned the next revision
    number. Revisions are only meaningful for one leader, so they are always paired with its term.
    Only the latest revision of each region and store is kept, so a client receives each one once,
    in its current state.
    """

    def __init__(self, term: int) -> None:
        self.term = term
        self.revision = 1
        """Increases by one with each change. Revision 1 is the leader's initial state."""
        self._oldest = 1
        self._regions: dict[int, int] = {}
        self._removed: dict[int, int] = {}
        self._stores: dict[int, int] = {}

    def region_changed(self, region_id: int) -> None:
        """Record that a region is new or has changed."""
        self.revision += 1
        self._removed.pop(region_id, None)
        self._regions.pop(region_id, None)
        self._regions[region_id] = self.revision  # keeps the dict ordered by revision

    def region_removed(self, region_id: int) -> None:
        self.revision += 1
        self._regions.pop(region_id, None)
        self._removed.pop(region_id, None)
        self._removed[region_id] = self.revision
        if len(self._removed) > MAX_REMOVED:
            self._oldest = self._removed.pop(next(iter(self._removed)))

    def store_changed(self, store_id: int) -> None:
        """Record that a store is new or has changed."""
        self.revision += 1
        self._stores.pop(store_id, None)
        self._stores[store_id] = self.revision

    def has_changes(self, term: int, revision: int) -> bool:
        """Return whether anything has changed after (term, revision)."""
        return term != self.term or revision != self.revision

    def changes_since(self, term: int, revision: int) -> Changes:
        """Return the changes after (term, revision)."""
        if term != self.term or not self._oldest <= revision <= self.revision:
            return Changes(True, (), (), ())
        return Changes(
            False,
            _changed_after(self._regions, revision),
            _changed_after(self._removed, revision),
            _changed_after(self._stores, revision),
        )


def _changed_after(revisions: dict[int, int], revision: int) -> tuple[int, ...]:
    """Return the sorted ids with a later revision, without visiting the unchanged ones."""
    changed = []
    for id_ in reversed(revisions):
        if revisions[id_] <= revision:
            break
        changed.append(id_)
    return tuple(sorted(changed))


# -- the cluster -------------------------------------------------------------------------------


class Cluster:
    """One leader's view of the cluster during its term.

    Attributes:
        state: the replicated state.
        regions: the regions as last reported by heartbeats, which may be newer than in ``state``.
        stores: the stores and their liveness.
        topology: the history of changes, for watchers.
        placement: the rules that assign key ranges to stores.
        regions_to_save: the regions whose range or peers differ from ``state``, by id.
    """

    def __init__(self, config: PdConfig, state: PdState, term: int, now_ns: int) -> None:
        self.config = config
        self.state = state
        self.regions = RegionTree()
        for info in state.regions:
            self.regions.put(info)
        self.stores = Stores(config, state, now_ns)
        self.topology = Topology(term)
        self.operators = Operators(config)
        self.placement = Placement()
        self.regions_to_save: dict[int, RegionInfo] = {}
        self._reported_regions: set[int] = set()
        self._range_changed_ns: dict[int, int] = {}
        """When the range of each region last changed."""
        self._start_ns = now_ns

    @property
    def is_bootstrapped(self) -> bool:
        """Whether the first region exists."""
        return self.state.is_bootstrapped

    def changed(self, request: ChangeRequest) -> None:
        if isinstance(request, Bootstrap):
            for info in self.state.regions:
                self._put(info)
        if isinstance(request, (Bootstrap, PutStore)):
            self.topology.store_changed(request.store.id)
        elif isinstance(request, SetStoreState):
            self.topology.store_changed(request.store_id)

    # -- heartbeats ------------------------------------------------------------------------------

    def store_heartbeat(self, request: StoreHeartbeat, now_ns: int) -> StoreHeartbeatReply:
        error = self._store_error(request.store_id)
        if error is None:
            self.stores.heartbeat(request.store_id, request.stats, now_ns)
        return StoreHeartbeatReply(self.topology.term, error)

    def region_heartbeat(self, request: RegionHeartbeat, now_ns: int) -> RegionHeartbeatReply:
        """Process a region heartbeat. The reply contains the next step of the region's operator."""
        region, leader = request.region, request.leader
        error = self._store_error(leader.store_id)
        if error is None and region.peer_on(leader.store_id) is None:
            error = PdInvalid(
                f"peer {leader.id} on store {leader.store_id} is not a member of region "
                f"{region.id}"
            )
        if error is not None:
            return RegionHeartbeatReply(region.id, error=error)
        info = RegionInfo(
            region,
            leader,
            request.term,
            request.down,
            request.pending,
            request.size_bytes,
            request.keys,
        )
        previous = self.regions.get(region.id)
        result = self._put(info)
        if isinstance(result, Rejected):
            coverage.HEARTBEAT_STALE.reached()
            return RegionHeartbeatReply(region.id, error=PdInvalid(result.reason))
        if previous is None or previous.region.epoch.version != region.epoch.version:
            self._range_changed_ns[region.id] = now_ns
        self._reported_regions.add(region.id)
        return RegionHeartbeatReply(
            region.id, region.epoch, self.operators.next_step(info, now_ns)
        )

    def report_split(self, request: ReportSplit) -> ReportSplitReply:
        """Add all regions of a split together, so that the key space never has a gap."""
        for region in request.regions:
            previous = self.regions.get(region.id)
            leader = previous.leader if previous is not None else None
            self._put(RegionInfo(region, leader))
        return ReportSplitReply()

    def _store_error(self, store_id: int) -> PdError | None:
        if not self.is_bootstrapped:
            return PdNotBootstrapped()
        store = self.stores.get(store_id)
        if store is None:
            return PdStoreNotFound(store_id)
        return PdStoreTombstone(store_id) if store.state is StoreState.TOMBSTONE else None

    def _put(self, info: RegionInfo) -> Accepted | Rejected:
        result = self.regions.put(info)
        if isinstance(result, Rejected):
            return result
        if result.removed:
            coverage.REGION_REPLACED.reached()
        for region_id in result.removed:
            self.regions_to_save.pop(region_id, None)
            self.operators.on_region_removed(region_id)
            self._reported_regions.discard(region_id)
            self._range_changed_ns.pop(region_id, None)
            self.topology.region_removed(region_id)
        if result.changed:
            self.topology.region_changed(info.region.id)
            saved = self.state.regions.get(info.region.id)
            if saved is None or saved.region != info.region:
                self.regions_to_save[info.region.id] = info.without_statistics()
        return result

    # -- watching --------------------------------------------------------------------------------

    def topology_changes(self, request: WatchTopology) -> WatchTopologyReply:
        """Return the changes since the watcher's revision, if any."""
        topology = self.topology
        changes = topology.changes_since(request.term, request.revision)
        if changes.is_complete:
            regions = tuple(info.to_pd_region() for info in self.regions)
            stores = tuple(self.stores.all())
        else:
            infos = (self.regions.get(region_id) for region_id in changes.regions)
            regions = tuple(info.to_pd_region() for info in infos if info is not None)
            stores = tuple(self.state.stores[store_id] for store_id in changes.stores)
        return WatchTopologyReply(
            topology.term,
            topology.revision,
            changes.is_complete,
            regions,
            changes.removed,
            stores,
        )

    # -- scheduling ------------------------------------------------------------------------------

    def schedule(self, now_ns: int, allocate_ids: AllocateIds) -> list[SetStoreState]:
        """Run the checkers and schedulers, and return the changes that must be replicated."""
        self.operators.expire(now_ns)
        self.operators.cancel_additions(
            store.id
            for store in self.stores.all()
            if store.state is not StoreState.UP
            or self.stores.liveness(store.id, now_ns) is Liveness.DOWN
        )
        self.operators.cancel_outdated_merges(
            lambda region_id: {
                neighbour.region.id for neighbour in self.regions.neighbours(region_id)
            }
        )
        if not self.is_bootstrapped:
            return []
        if not self._is_prepared(now_ns):
            coverage.TOO_EARLY.reached()
            return []
        view = self.view(now_ns, allocate_ids)
        for info in list(self.regions):
            # A region may look unhealthy while one of its operators is running.
            is_idle = self.operators.get(info.region.id) is None
            if is_idle and self.operators.free_slots(Kind.REPLICA) > 0:
                self._add(view, check(view, info))
        self.add_operators(evict_leaders(view), now_ns)
        self._add(view, split_largest(view))
        self._add(view, split_at_rules(view))
        if self.config.balance_leaders:
            self._fill(Kind.LEADER, view, balance_leader)
        if self.config.balance_regions:
            self._fill(Kind.REGION, view, balance_region)
        if self.config.merge_keys:
            is_settled = partial(self._is_settled, now_ns=now_ns)
            self._fill(Kind.REGION, view, partial(merge_small, is_settled=is_settled))
        return self._empty_offline_stores(view)

    def _fill(
        self, kind: Kind, view: ClusterView, find: Callable[[ClusterView], Operator | None]
    ) -> None:
        """Add operators from ``find`` until it returns None or the limit for ``kind`` is reached."""
        while self.operators.free_slots(kind) > 0 and self._add(view, find(view)):
            pass

    def _is_settled(self, region_id: int, now_ns: int) -> bool:
        since_ns = self._range_changed_ns.get(region_id, self._start_ns)
        return now_ns - since_ns > self.config.ns(self.config.merge_pause_s)

    def view(self, now_ns: int, allocate_ids: AllocateIds) -> ClusterView:
        return ClusterView(
            self.config,
            self.stores,
            self.regions,
            self.operators,
            self.state.evict_leader_stores,
            now_ns,
            allocate_ids,
            self.placement,
        )

    def scatter(
        self, request: ScatterRegion, now_ns: int, allocate_ids: AllocateIds
    ) -> ScatterRegionReply:
        """Scatter these regions."""
        for region_id in request.region_ids:
            if self.regions.get(region_id) is None:
                return ScatterRegionReply(error=PdRegionNotFound(region_id))
        view = self.view(now_ns, allocate_ids)
        return ScatterRegionReply(self.add_operators(scatter(view, request.region_ids), now_ns))

    def add_operators(self, operators: Iterable[Operator], now_ns: int) -> int:
        """Add these operators, and return how many were accepted."""
        return sum(
            self.operators.add(operator, self.regions.get(operator.region_id), now_ns)
            for operator in operators
        )

    def _add(self, view: ClusterView, operator: Operator | None) -> bool:
        if operator is None:
            return False
        info = self.regions.get(operator.region_id)
        if info is None or not self.operators.add(operator, info, view.now_ns):
            return False
        view.add_influence(operator, info)
        return True

    def _is_prepared(self, now_ns: int) -> bool:
        """Whether a new leader has had enough heartbeats to avoid replacing healthy peers."""
        max_wait_ns = self.config.ns(2 * self.config.region_heartbeat_s)
        all_reported = len(self._reported_regions) >= len(self.regions)
        return all_reported or now_ns - self._start_ns > max_wait_ns

    def _empty_offline_stores(self, view: ClusterView) -> list[SetStoreState]:
        """Return the changes that turn empty offline stores into tombstones.

        This is irreversible, so it requires complete information: the known regions must cover all
        keys, and a live store must itself report that it is empty.
        """
        max_wait_ns = self.config.ns(2 * self.config.region_heartbeat_s)
        if view.now_ns - self._start_ns <= max_wait_ns or not self._covers_all_keys():
            return []
        store_ids = {peer.store_id for info in self.regions for peer in info.region.peers}
        changes = [
            SetStoreState(store.id, StoreState.TOMBSTONE)
            for store in self.stores.all()
            if store.state is StoreState.OFFLINE
            and store.id not in store_ids
            and self._is_empty(store.id, view.now_ns)
        ]
        if changes:
            coverage.STORE_EMPTIED.reached()
        return changes

    def _is_empty(self, store_id: int, now_ns: int) -> bool:
        if self.stores.liveness(store_id, now_ns) is Liveness.DOWN:
            return True
        has_reported = self.stores.has_reported(store_id)
        return has_reported and self.stores.stats(store_id).region_count == 0

    def _covers_all_keys(self) -> bool:
        covered_end = b""
        for info in self.regions:
            if info.region.start != covered_end:
                return False
            covered_end = info.region.end
        return not covered_end

    # -- status ----------------------------------------------------------------------------------

    def _is_complete(self, info: RegionInfo, live: Collection[int]) -> bool:
        """Whether the region has all its replicas, and they are up to date and on live stores."""
        voters = [peer for peer in info.region.peers if peer.role is PeerRole.VOTER]
        live_voters = sum(peer.store_id in live for peer in voters)
        return live_voters >= self.config.replicas and not info.lagging_peer_ids

    def status(self, now_ns: int) -> dict[str, Any]:
        """Return the status of stores and operators as JSON-compatible data."""
        leaders = Counter(info.leader_store for info in self.regions)
        peers = Counter(peer.store_id for info in self.regions for peer in info.region.peers)
        live = set(self.stores.live_stores(now_ns))
        return {
            "revision": self.topology.revision,
            "regions": len(self.regions),
            "incomplete": sum(not self._is_complete(info, live) for info in self.regions),
            "leaderless": sum(not _has_quorum(info, live) for info in self.regions),
            "stores": {
                str(store.id): {
                    "node": store.node,
                    "state": store.state.name.lower(),
                    "liveness": self.stores.liveness(store.id, now_ns).value,
                    "peers": peers[store.id],
                    "leaders": leaders[store.id],
                }
                for store in self.stores.all()
            },
            "operators": sorted(
                f"{operator.name}:{operator.region_id}" for operator in self.operators
            ),
            "ended": dict(sorted(self.operators.outcome_counts.items())),
            "evicting": sorted(self.state.evict_leader_stores),
        }


def _has_quorum(info: RegionInfo, live: Collection[int]) -> bool:
    """Whether a majority of the region's voters are on live stores."""
    voters = [p.store_id in live for p in info.region.peers if p.role is not PeerRole.LEARNER]
    return info.leader is not None and 2 * sum(voters) > len(voters)


# -- queries that are served from memory -------------------------------------------------------


PD_MESSAGES = frozenset({*get_args(pd.PdRequest), pd.PdRaftBatch})
"""The message types that are routed to PD in a process that also runs a store."""


QUERIES = frozenset(
    {
        pd.GetRegion,
        pd.GetPrevRegion,
        pd.GetRegionById,
        pd.ScanRegions,
        pd.BatchScanRegions,
        pd.GetStore,
        pd.GetAllStores,
        pd.GetClusterInfo,
        pd.GetGcSafePoint,
        pd.GetGcState,
    }
)


class Waiting(NamedTuple):
    """A pending request from ``sender``, which receives exactly one reply.

    Attributes:
        request_number: identifies a request that only the leader may serve. See
            ``Member.on_request``.
        latest_timestamp: the highest timestamp allocated when the request arrived, for
            ``invariants``.
        arrived_ns: when a timestamp request arrived, by the monotonic clock.
    """

    transport: Transport
    sender: str
    request: Any
    request_number: int = 0
    latest_timestamp: Mark | None = None
    arrived_ns: int = 0

    def reply(self, reply: Any) -> None:
        self.transport.send(self.sender, reply)

    def reject(self, error: PdError) -> None:
        self.reply(REPLY[type(self.request)](error=error))


def serve_query(cluster: Cluster, request: Any, now_ms: int) -> Any:
    """Return the reply to one of :data:`QUERIES`. ``now_ms`` is the oracle's physical time.

    Queries do not confirm the leadership with a majority, so a deposed leader may briefly return
    stale data, as TiKV's PD does. This is harmless, because stores reject requests for the wrong
    region and the safe point never decreases.
    """
    match request:
        case pd.GetRegion():
            return _region_reply(cluster, cluster.regions.find(request.key), 0, request.key)
        case pd.GetPrevRegion():
            return _region_reply(cluster, cluster.regions.previous(request.key), 0, request.key)
        case pd.GetRegionById():
            region_id = request.region_id
            return _region_reply(cluster, cluster.regions.get(region_id), region_id, b"")
        case pd.ScanRegions():
            if not cluster.is_bootstrapped:
                return pd.ScanRegionsReply(error=PdNotBootstrapped())
            regions = cluster.regions.scan(request.start, request.end, limit=request.limit)
            return pd.ScanRegionsReply(tuple(info.to_pd_region() for info in regions))
        case pd.BatchScanRegions():
            return _batch_scan(cluster, request)
        case pd.GetStore():
            store = cluster.stores.get(request.store_id)
            if store is None:
                return pd.GetStoreReply(error=PdStoreNotFound(request.store_id))
            return pd.GetStoreReply(store, cluster.stores.stats(store.id))
        case pd.GetAllStores():
            hidden_state = StoreState.TOMBSTONE if request.exclude_tombstone else None
            stores = (s for s in cluster.stores.all() if s.state is not hidden_state)
            return pd.GetAllStoresReply(tuple(stores))
        case pd.GetClusterInfo():
            return pd.GetClusterInfoReply(cluster.is_bootstrapped)
        case pd.GetGcSafePoint():
            return pd.GetGcSafePointReply(cluster.state.gc_safe_point)
        case _:
            state = cluster.state
            barriers = tuple(
                GcBarrier(service.id, service.safe_point, (service.until_ms - now_ms) // 1000)
                for service in state.live_services(now_ms)
            )
            return pd.GetGcStateReply(state.gc_safe_point, state.gc_safe_point, barriers)


def _region_reply(
    cluster: Cluster, info: RegionInfo | None, region_id: int, key: bytes
) -> pd.GetRegionReply:
    if not cluster.is_bootstrapped:
        return pd.GetRegionReply(error=PdNotBootstrapped())
    if info is None:
        return pd.GetRegionReply(error=PdRegionNotFound(region_id, key))
    return pd.GetRegionReply(info.to_pd_region())


def _batch_scan(cluster: Cluster, request: pd.BatchScanRegions) -> pd.BatchScanRegionsReply:
    """List the regions of several ranges, in order. ``limit`` applies to the total."""
    if not cluster.is_bootstrapped:
        return pd.BatchScanRegionsReply(error=PdNotBootstrapped())
    regions: dict[int, RegionInfo] = {}
    for start, end in request.ranges:
        overlapping = list(cluster.regions.scan(start, end))
        if request.whole and not _covers_range(overlapping, start, end):
            return pd.BatchScanRegionsReply(error=PdRangeNotCovered())
        regions.update((info.region.id, info) for info in overlapping)
    infos = islice(regions.values(), request.limit or None)
    return pd.BatchScanRegionsReply(tuple(info.to_pd_region() for info in infos))


def _covers_range(overlapping: list[RegionInfo], start: bytes, end: bytes) -> bool:
    """Whether the sorted regions that overlap [start, end) cover it without gaps."""
    covered_end = start
    for info in overlapping:
        if info.region.start > covered_end:
            return False
        covered_end = info.region.end
        if not covered_end:
            return True
    return bool(end) and covered_end >= end
