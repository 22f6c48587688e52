"""Chooses stores, and builds the operators that move leaders, change peers and merge regions.

Every step of an operator preserves a majority. A new peer is a learner until it has caught up. A
single joint change then swaps it with the old voter. If joint changes are disabled, or there is
only one voter, the new voter is added before the old one is removed.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Callable, Iterable, Iterator

import msgspec

from splitbrain.cluster.messages.pd_types import StoreMeta, StoreState, StoreStats
from splitbrain.cluster.messages.region import Peer, PeerRole, Region
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.pd.operators import (
    AddLearner,
    EnterJoint,
    Goal,
    Kind,
    LeaveJoint,
    MergeInto,
    Operator,
    Operators,
    Promote,
    Remove,
    TransferLeader,
)
from splitbrain.cluster.pd.regions import RegionInfo, RegionTree
from splitbrain.cluster.pd.state import PdState

# -- store liveness ----------------------------------------------------------------------------


NO_STATS = StoreStats()


class Liveness(enum.StrEnum):
    """A store's liveness, based on the time since its last heartbeat."""

    LIVE = "live"
    DISCONNECTED = "disconnected"
    """The store receives no new peers, but is expected to return."""
    DOWN = "down"
    """The store's peers are replaced."""


class Stores:
    """The store heartbeats that one leader has received. Store metadata is in ``PdState``.

    A store's *state* (up, offline or tombstone) is set by an administrator or by PD, and is
    replicated. Its *liveness* depends on the time since its last heartbeat, and is tracked only by
    the current leader. A new leader assumes that every store has just sent a heartbeat, because it
    would otherwise replace all of them immediately.
    """

    def __init__(self, config: PdConfig, state: PdState, now_ns: int) -> None:
        self._config = config
        self._state = state
        self._start_ns = now_ns
        self._heartbeat_ns: dict[int, int] = {}
        self._stats: dict[int, StoreStats] = {}

    def heartbeat(self, store_id: int, stats: StoreStats, now_ns: int) -> None:
        self._heartbeat_ns[store_id] = now_ns
        self._stats[store_id] = stats

    def has_reported(self, store_id: int) -> bool:
        """Whether the store has sent a heartbeat to this leader."""
        return store_id in self._heartbeat_ns

    def get(self, store_id: int) -> StoreMeta | None:
        return self._state.stores.get(store_id)

    def stats(self, store_id: int) -> StoreStats:
        return self._stats.get(store_id, NO_STATS)

    def all(self) -> Iterator[StoreMeta]:
        """Yield all stores, ordered by id."""
        for store_id in sorted(self._state.stores):
            yield self._state.stores[store_id]

    def liveness(self, store_id: int, now_ns: int) -> Liveness:
        """Classify a store by the time since its last heartbeat."""
        silent_ns = now_ns - self._heartbeat_ns.get(store_id, self._start_ns)
        if silent_ns > self._config.store_down_ns:
            return Liveness.DOWN
        if silent_ns > self._config.store_disconnected_ns:
            return Liveness.DISCONNECTED
        return Liveness.LIVE

    def usable_stores(self, now_ns: int) -> list[int]:
        """Return the ids of the stores that schedulers may use, which are both up and live."""
        return [
            store_id
            for store_id in self.live_stores(now_ns)
            if self._state.stores[store_id].state is StoreState.UP
        ]

    def live_stores(self, now_ns: int) -> list[int]:
        """Return the ids of the stores that are sending heartbeats, including offline ones."""
        return [s.id for s in self.all() if self.liveness(s.id, now_ns) is Liveness.LIVE]


# -- placement rules ---------------------------------------------------------------------------


class Rule(msgspec.Struct, frozen=True):
    """Replicas of the keys in [start, end) belong on stores with this label."""

    start: bytes
    end: bytes
    label: str
    value: str


class Placement:
    """A set of placement rules with non-overlapping ranges.

    A region is split wherever a rule starts or ends. Its replicas are then moved to stores with the
    rule's label, provided that there are enough such stores. Rules are not replicated, so they must
    be sent again to each new leader.

    >>> from splitbrain.cluster.messages.region import Epoch
    >>> east = Rule(b"e", b"f", "zone", "east")
    >>> placement = Placement((east,))
    >>> placement.rule(Region(1, b"e", b"ee", Epoch())) == east
    True
    >>> placement.boundary(Region(1, b"a", b"", Epoch()))
    b'e'
    """

    def __init__(self, rules: Iterable[Rule] = ()) -> None:
        self._rules = tuple(rules)

    def rule(self, region: Region) -> Rule | None:
        """Return the rule that covers all keys of the region, if any."""
        for rule in self._rules:
            if rule.start <= region.start and b"" != region.end <= rule.end:
                return rule
        return None

    def boundary(self, region: Region) -> bytes | None:
        """Return the first key inside the region at which a rule starts or ends, if any."""
        bounds = (bound for rule in self._rules for bound in (rule.start, rule.end))
        inside = (b for b in bounds if region.start < b and (not region.end or b < region.end))
        return min(inside, default=None)


# -- choosing stores and building operators ----------------------------------------------------


LOW_SPACE = 0.2
"""A store with less than this fraction of free space receives no new peers."""

AllocateIds = Callable[[int], int | None]
"""A function that allocates ``count`` ids. See ``IdAllocator.take``."""


class ClusterView:
    """The cluster as checkers and schedulers see it, including the effect of running operators.

    Attributes:
        usable_stores: the stores that are up and live.
        leaders: how many leaders each store will have when all operators have finished.
        peers: how many peers each store will have.
        sizes: how many bytes each store will hold. See ``RegionInfo.weight_bytes``.
        evict_leader_stores: the stores that must not have leaders.
    """

    def __init__(
        self,
        config: PdConfig,
        stores: Stores,
        regions: RegionTree,
        operators: Operators,
        evicting: frozenset[int],
        now_ns: int,
        allocate_ids: AllocateIds,
        placement: Placement,
    ) -> None:
        self.config = config
        self.placement = placement
        self.stores = stores
        self.regions = regions
        self.operators = operators
        self.evict_leader_stores = evicting
        self.now_ns = now_ns
        self.allocate_ids = allocate_ids
        self.usable_stores = tuple(stores.usable_stores(now_ns))
        self.leaders: Counter[int] = Counter()
        self.peers: Counter[int] = Counter()
        self.sizes: Counter[int] = Counter()
        for info in regions:
            self._count(info)

    def _count(self, info: RegionInfo) -> None:
        size = info.weight_bytes
        self.leaders[info.leader_store] += 1
        for peer in info.region.peers:
            self.peers[peer.store_id] += 1
            self.sizes[peer.store_id] += size
        operator = self.operators.get(info.region.id)
        if operator is not None:
            self.add_influence(operator, info)

    def add_influence(self, operator: Operator, info: RegionInfo) -> None:
        """Add the effect of one more operator."""
        leaders, peers = operator.influence(info)
        size = info.weight_bytes
        self.leaders.update(leaders)
        self.peers.update(peers)
        self.sizes.update({store_id: size * count for store_id, count in peers.items()})

    # -- choosing a store ------------------------------------------------------------------------

    def accepts_peer(self, store_id: int, info: RegionInfo) -> bool:
        if store_id not in self.usable_stores or info.region.peer_on(store_id) is not None:
            return False
        if self.config.replicas == 1 and store_id in self.evict_leader_stores:
            return False  # a single peer is always the leader
        stats = self.stores.stats(store_id)
        is_full = stats.capacity > 0 and stats.available < LOW_SPACE * stats.capacity
        incoming = self.operators.incoming_peers(store_id)
        is_busy = stats.is_busy or incoming >= self.config.store_additions
        return not is_full and not is_busy

    def isolation_penalty(
        self, info: RegionInfo, store_id: int, others: Iterable[int]
    ) -> tuple[int, ...]:
        """Score how poorly this store is isolated from ``others``. A lower tuple is better.

        The first item is 1 if a placement rule forbids the store, and 0 otherwise. The remaining
        items count how many of ``others`` share the store's location, from the widest label to the
        narrowest. Stores without a label never share a location.
        """
        own_meta = self.stores.get(store_id)
        rule = self.placement.rule(info.region)
        is_misplaced = rule is not None and (
            own_meta is None or own_meta.label(rule.label) != rule.value
        )
        metas = [self.stores.get(other) for other in others if other != store_id]
        labels = self.config.location_labels
        shared = (
            sum(_share_location(own_meta, other, labels[: depth + 1]) for other in metas)
            for depth in range(len(labels))
        )
        return (int(is_misplaced), *shared)

    def best_target(self, info: RegionInfo, others: Iterable[int]) -> int | None:
        """Choose the store for a new peer: far from ``others``, and with little data."""
        stores = list(others)
        candidates = [
            store_id for store_id in self.usable_stores if self.accepts_peer(store_id, info)
        ]
        return min(
            candidates,
            key=lambda store_id: (
                self.isolation_penalty(info, store_id, stores),
                self.sizes[store_id],
                store_id,
            ),
            default=None,
        )

    def best_leader(self, info: RegionInfo, except_stores: Iterable[int] = ()) -> int | None:
        """Choose the target of a leader transfer: the eligible store with the fewest leaders."""
        excluded = {info.leader_store, *except_stores} | self.evict_leader_stores
        candidates = [
            peer.store_id
            for peer in info.region.peers
            if peer.role is PeerRole.VOTER
            and peer.store_id in self.usable_stores
            and peer.store_id not in excluded
            and peer.id not in info.lagging_peer_ids
        ]
        return min(
            candidates, key=lambda store_id: (self.leaders[store_id], store_id), default=None
        )

    def new_peer(self, store_id: int) -> Peer | None:
        """Create a learner, or return None if no id is currently available."""
        peer_id = self.allocate_ids(1)
        return None if peer_id is None else Peer(peer_id, store_id, PeerRole.LEARNER)


def _share_location(
    store: StoreMeta | None, other: StoreMeta | None, labels: tuple[str, ...]
) -> bool:
    if store is None or other is None:
        return False
    return all(store.label(name) == other.label(name) != "" for name in labels)


# -- operators -------------------------------------------------------------------------------


def _operator(name: str, kind: Kind, info: RegionInfo, *goals: Goal) -> Operator:
    return Operator(name, kind, info.region.id, info.region.epoch, goals)


def move_leader(name: str, kind: Kind, info: RegionInfo, to: int) -> Operator:
    """Build an operator that transfers leadership to the peer on store ``to``."""
    return _operator(name, kind, info, TransferLeader(to))


def add_peer(
    view: ClusterView, name: str, kind: Kind, info: RegionInfo, to: int
) -> Operator | None:
    """Build an operator that adds a voter on store ``to``. Return None if no id is available."""
    peer = view.new_peer(to)
    if peer is None:
        return None
    return _operator(name, kind, info, AddLearner(peer), Promote(to))


def remove_peer(
    view: ClusterView, name: str, kind: Kind, info: RegionInfo, peer: Peer
) -> Operator | None:
    """Build an operator that removes a peer, after transferring leadership away if necessary."""
    goals: list[Goal] = []
    if info.leader_store == peer.store_id:
        leader = view.best_leader(info)
        if leader is None:
            return None
        goals.append(TransferLeader(leader))
    goals.append(Remove(peer))
    return _operator(name, kind, info, *goals)


def replace_peer(
    view: ClusterView, name: str, kind: Kind, info: RegionInfo, old: Peer, to: int
) -> Operator | None:
    """Build an operator that replaces ``old`` with a peer on store ``to``.

    Return None if no other peer can take over as the leader, or if no id is available.
    """
    handover: tuple[Goal, ...] = ()
    is_only_voter = all(
        peer.id == old.id or peer.role is not PeerRole.VOTER for peer in info.region.peers
    )
    if info.leader_store == old.store_id:
        leader = to if is_only_voter else view.best_leader(info)
        if leader is None:
            return None
        handover = (TransferLeader(leader),)
    peer = view.new_peer(to)
    if peer is None:
        return None
    add_learner = AddLearner(peer)
    if old.role is not PeerRole.VOTER or is_only_voter or not view.config.joint_changes:
        return _operator(name, kind, info, add_learner, Promote(to), *handover, Remove(old))
    enter_joint = EnterJoint((to,), (old.store_id,))
    remove_learner = Remove(msgspec.structs.replace(old, role=PeerRole.LEARNER))
    return _operator(
        name, kind, info, add_learner, *handover, enter_joint, LeaveJoint(2), remove_learner
    )


def merge_region(
    view: ClusterView, name: str, kind: Kind, info: RegionInfo, target: RegionInfo
) -> Operator | None:
    """Build an operator that moves a region's peers to the stores of ``target`` and merges the two.

    Return None if either region is unhealthy or has an operator, or if no id is available.
    """
    if not (is_healthy(view, info) and is_healthy(view, target)):
        return None
    source_stores = {peer.store_id for peer in info.region.peers}
    target_stores = {peer.store_id for peer in target.region.peers}
    goals: list[Goal] = []
    leaving, joining = source_stores - target_stores, target_stores - source_stores
    for from_store, to in zip(sorted(leaving), sorted(joining), strict=False):
        old, peer = info.region.peer_on(from_store), view.new_peer(to)
        if peer is None or old is None:
            return None
        handover = [TransferLeader(to)] if info.leader_store == from_store else []
        goals += [AddLearner(peer), Promote(to), *handover, Remove(old)]
    return _operator(name, kind, info, *goals, MergeInto(target.region))


def is_healthy(view: ClusterView, info: RegionInfo) -> bool:
    """Whether the region has all its peers, all are up-to-date voters, and it has no operator."""
    peers = info.region.peers
    return (
        len(peers) == view.config.replicas
        and all(peer.role is PeerRole.VOTER for peer in peers)
        and not info.lagging_peer_ids
        and info.leader is not None
        and not view.operators.is_busy(info.region.id)
    )
