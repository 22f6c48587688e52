"""Schedulers, which balance, scatter, split and merge regions, and checkers, which repair them.

Schedulers balance leaders by count and peers by size, and evict leaders from a store. After a move,
the source must still have more than the target, including the effect of running operators.
Otherwise, the next round would undo the move. Differences within a tolerance are ignored, because
they are not worth the cost of a move. TiKV's PD implements this in ``pkg/schedule/schedulers``.

Checkers look for these problems in a region, most urgent first (``pkg/schedule/checker``):

1. The region is in a joint configuration and has no operator: leave the joint configuration.
2. A peer is down: replace it, or just remove it if there are too many peers.
3. A peer is on an offline or tombstone store: replace or remove it.
4. There are too few voters: promote a leftover learner, or add a peer.
5. There are too many peers: remove the least useful one.
6. A peer violates a placement rule (see ``operator_builder.Placement``) or shares its location with
   another peer, and a better store exists: move it.

A peer counts as down only if both the region's leader and PD have lost contact with its store. If
only one of them is partitioned from the store, no data is moved.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable

from splitbrain.cluster.messages.pd_types import StoreState
from splitbrain.cluster.messages.region import Peer, PeerRole
from splitbrain.cluster.pd import coverage
from splitbrain.cluster.pd.operator_builder import (
    ClusterView,
    Liveness,
    add_peer,
    is_healthy,
    merge_region,
    move_leader,
    remove_peer,
    replace_peer,
)
from splitbrain.cluster.pd.operators import (
    JOINT,
    Goal,
    Kind,
    LeaveJoint,
    Operator,
    Promote,
    Split,
    TransferLeader,
    is_joint,
)
from splitbrain.cluster.pd.regions import RegionInfo

# -- schedulers --------------------------------------------------------------------------------


_MIN_KEYS_TO_SPLIT = 4
"""A region with fewer stored keys than this may have no valid split key."""


def balance_leader(view: ClusterView) -> Operator | None:
    """Move one leader from the store with the most leaders to the eligible store with the fewest.

    A transfer requires source - tolerance > target + tolerance. With a tolerance of 1 or more, the
    source still has more leaders than the target afterwards.
    """
    tolerance = max(1, view.config.leader_tolerance)
    for source in sorted(view.usable_stores, key=lambda id_: (-view.leaders[id_], id_)):
        candidates = [
            info
            for info in view.regions
            if info.leader_store == source and _is_schedulable(view, info)
        ]
        best: tuple[int, int, RegionInfo] | None = None
        for info in candidates:
            target = view.best_leader(info)
            if target is None:
                continue
            if view.leaders[source] - tolerance <= view.leaders[target] + tolerance:
                continue
            if best is None or view.leaders[target] < best[0]:
                best = (view.leaders[target], target, info)
        if best is not None:
            return move_leader("balance-leader", Kind.LEADER, best[2], best[1])
    return None


def balance_region(view: ClusterView) -> Operator | None:
    """Move one peer from the fullest store to the emptiest suitable one.

    The difference in size must exceed both twice the tolerance and twice the region's own size. The
    peer must be at least as well isolated on the target, or a checker would move it back.
    """
    if not len(view.regions):
        return None
    average = sum(view.sizes.values()) / max(1, sum(view.peers.values()))
    margin = 2 * view.config.region_tolerance * average
    for source in sorted(view.usable_stores, key=lambda id_: (-view.sizes[id_], id_)):
        for info in view.regions:
            old = info.region.peer_on(source)
            if old is None or not _is_movable(view, info):
                continue
            others = [peer.store_id for peer in info.region.peers if peer.store_id != source]
            size = info.weight_bytes
            targets = [
                store_id
                for store_id in view.usable_stores
                if view.accepts_peer(store_id, info)
                and view.sizes[source] - view.sizes[store_id] > max(margin, 2 * size)
                and view.isolation_penalty(info, store_id, others)
                <= view.isolation_penalty(info, source, others)
            ]
            if targets:
                to = min(targets, key=lambda store_id: (view.sizes[store_id], store_id))
                return replace_peer(view, "balance-region", Kind.REGION, info, old, to)
    return None


def evict_leaders(view: ClusterView) -> list[Operator]:
    """Transfer all leaders away from evicted stores."""
    operators = []
    for info in view.regions:
        if info.leader_store in view.evict_leader_stores and _is_schedulable(view, info):
            to = view.best_leader(info)
            if to is not None:
                operators.append(move_leader("evict-leader", Kind.ADMIN, info, to))
                view.add_influence(operators[-1], info)
    return operators


def split_largest(view: ClusterView) -> Operator | None:
    """Split the region with the most keys if there are fewer regions than configured.

    Only one region is split at a time.
    """
    if len(view.regions) >= view.config.regions:
        return None
    if any(isinstance(goal, Split) for operator in view.operators for goal in operator.goals):
        return None
    candidates = [
        info
        for info in view.regions
        if info.keys >= _MIN_KEYS_TO_SPLIT and _is_schedulable(view, info)
    ]
    if not candidates:
        return None
    region = max(candidates, key=lambda info: (info.keys, -info.region.id)).region
    goals = (Split(region.epoch.version),)
    return Operator("split-largest", Kind.REGION, region.id, region.epoch, goals)


def split_at_rules(view: ClusterView) -> Operator | None:
    """Split a region in which a placement rule starts or ends."""
    for info in view.regions:
        key = view.placement.boundary(info.region)
        if key is not None and info.leader is not None and _is_schedulable(view, info):
            region = info.region
            goals = (Split(region.epoch.version, (key,)),)
            return Operator("split-at-rule", Kind.REGION, region.id, region.epoch, goals)
    return None


def merge_small(view: ClusterView, is_settled: Callable[[int], bool]) -> Operator | None:
    """Merge one small region into its smaller neighbor, if the result is still small.

    Neither region may have been split recently (``is_settled``), because the merge would just undo
    the split. Enough regions must also remain, or one of them would be split again.
    """
    max_keys = view.config.merge_keys
    if len(view.regions) <= view.config.regions:
        return None
    for info in view.regions:
        if not max_keys or info.keys > max_keys or not is_settled(info.region.id):
            continue
        neighbours = view.regions.neighbours(info.region.id)
        for target in sorted(neighbours, key=lambda each: (each.keys, each.region.id)):
            if info.keys + target.keys > max_keys or not is_settled(target.region.id):
                continue
            if 0 < view.config.merge_bytes < info.size_bytes + target.size_bytes:
                continue
            if view.placement.rule(info.region) != view.placement.rule(target.region):
                continue
            operator = merge_region(view, "merge-small", Kind.REGION, info, target)
            if operator is not None:
                return operator
    return None


def scatter(view: ClusterView, region_ids: Iterable[int]) -> list[Operator]:
    """Spread these regions evenly, ignoring all others, by moving a peer or the leader of each."""
    group = [info for info in map(view.regions.get, region_ids) if info is not None]
    peers: Counter[int] = Counter()
    leaders: Counter[int] = Counter()
    for info in group:
        peers.update(peer.store_id for peer in info.region.peers)
        leaders[info.leader_store] += 1
    operators = []
    for info in group:
        if not _is_movable(view, info):
            continue
        operator = _scatter_peer(view, info, peers) or _scatter_leader(view, info, leaders)
        if operator is not None:
            operators.append(operator)
            leader_moves, peer_moves = operator.influence(info)
            leaders.update(leader_moves)
            peers.update(peer_moves)
    return operators


def _scatter_peer(view: ClusterView, info: RegionInfo, peers: Counter[int]) -> Operator | None:
    old = max(info.region.peers, key=lambda peer: (peers[peer.store_id], -peer.id))
    others = [peer.store_id for peer in info.region.peers if peer.id != old.id]
    targets = [
        store_id
        for store_id in view.usable_stores
        if view.accepts_peer(store_id, info)
        and peers[old.store_id] - peers[store_id] >= 2
        and view.isolation_penalty(info, store_id, others)
        <= view.isolation_penalty(info, old.store_id, others)
    ]
    if not targets:
        return None
    to = min(targets, key=lambda store_id: (peers[store_id], store_id))
    return replace_peer(view, "scatter-peer", Kind.ADMIN, info, old, to)


def _scatter_leader(
    view: ClusterView, info: RegionInfo, leaders: Counter[int]
) -> Operator | None:
    source = info.leader_store
    targets = [
        peer.store_id
        for peer in info.region.peers
        if peer.role is PeerRole.VOTER
        and peer.store_id in view.usable_stores
        and peer.store_id not in view.evict_leader_stores
        and leaders[source] - leaders[peer.store_id] >= 2
    ]
    if not targets:
        return None
    to = min(targets, key=lambda store_id: (leaders[store_id], store_id))
    return move_leader("scatter-leader", Kind.ADMIN, info, to)


def _is_schedulable(view: ClusterView, info: RegionInfo) -> bool:
    """Whether a scheduler may add an operator for the region."""
    operators, region_id = view.operators, info.region.id
    if operators.is_busy(region_id) or operators.is_scheduling_paused(region_id, view.now_ns):
        return False
    return not is_joint(info.region)


def _is_movable(view: ClusterView, info: RegionInfo) -> bool:
    """Whether the region is healthy and a scheduler may add an operator for it."""
    return is_healthy(view, info) and _is_schedulable(view, info)


# -- checkers ----------------------------------------------------------------------------------


REPLICA = Kind.REPLICA


def check(view: ClusterView, info: RegionInfo) -> Operator | None:
    """Return an operator that repairs the region, or None if none is needed or possible now."""
    if info.leader is None:
        return None  # there is no leader to execute the steps
    if is_joint(info.region):
        return _leave_joint(view, info)
    for find in CHECKS:
        operator = find(view, info)
        if operator is not None:
            return operator
    return None


def _leave_joint(view: ClusterView, info: RegionInfo) -> Operator | None:
    coverage.JOINT_LEFT_BEHIND.reached()
    region, goals = info.region, list[Goal]()
    leader_peer = region.peer_on(info.leader_store)
    if leader_peer is not None and leader_peer.role is PeerRole.DEMOTING_VOTER:
        leader = view.best_leader(info)
        if leader is None:
            return None
        goals.append(TransferLeader(leader))
    goals.append(LeaveJoint(sum(peer.role in JOINT for peer in region.peers)))
    return Operator("leave-joint", REPLICA, region.id, region.epoch, tuple(goals))


def _replace_down_peer(view: ClusterView, info: RegionInfo) -> Operator | None:
    for down_peer in info.down:
        store_id = down_peer.peer.store_id
        if view.stores.liveness(store_id, view.now_ns) is Liveness.DOWN:
            return _remove_or_replace(view, "replace-down", info, down_peer.peer)
    return None


def _replace_offline_peer(view: ClusterView, info: RegionInfo) -> Operator | None:
    for peer in info.region.peers:
        store = view.stores.get(peer.store_id)
        if store is None or store.state is not StoreState.UP:
            return _remove_or_replace(view, "replace-offline", info, peer)
    return None


def _remove_or_replace(
    view: ClusterView, name: str, info: RegionInfo, peer: Peer
) -> Operator | None:
    """Replace ``peer``, or just remove it if it is a learner or enough other peers remain."""
    others = [other.store_id for other in info.region.peers if other.id != peer.id]
    current_peer = info.region.peer_on(peer.store_id)
    if current_peer is None or current_peer.id != peer.id:
        return None
    if current_peer.role is PeerRole.LEARNER or len(info.region.peers) > view.config.replicas:
        return remove_peer(view, name, REPLICA, info, current_peer)
    to = view.best_target(info, others)
    if to is None:
        return None
    coverage.PEER_REPLACED.reached()
    return replace_peer(view, name, REPLICA, info, current_peer, to)


def _add_missing_peer(view: ClusterView, info: RegionInfo) -> Operator | None:
    region = info.region
    voters = [peer for peer in region.peers if peer.role is PeerRole.VOTER]
    if len(voters) >= view.config.replicas:
        return None
    for peer in region.peers:
        if peer.role is PeerRole.LEARNER and peer.id not in info.lagging_peer_ids:
            goals = (Promote(peer.store_id),)
            return Operator("promote-left-behind", REPLICA, region.id, region.epoch, goals)
    if len(region.peers) >= view.config.replicas:
        return None  # a learner is catching up
    to = view.best_target(info, [peer.store_id for peer in region.peers])
    return None if to is None else add_peer(view, "add-missing", REPLICA, info, to)


def _remove_extra_peer(view: ClusterView, info: RegionInfo) -> Operator | None:
    """Remove a surplus peer, preferring a learner, then a pending peer, then the least isolated."""
    peers = info.region.peers
    voters = sum(peer.role is PeerRole.VOTER for peer in peers)
    if len(peers) <= view.config.replicas or voters < view.config.replicas:
        return None
    stores = [peer.store_id for peer in peers]

    def cost(peer: Peer) -> tuple[bool, bool, tuple[int, ...], bool, int, int]:
        isolation = tuple(
            -count for count in view.isolation_penalty(info, peer.store_id, stores)
        )
        is_leader = peer.store_id == info.leader_store
        is_voter = peer.role is PeerRole.VOTER
        return (
            is_voter,
            peer.id not in info.lagging_peer_ids,
            isolation,
            is_leader,
            -view.sizes[peer.store_id],
            peer.id,
        )

    return remove_peer(view, "remove-extra", REPLICA, info, min(peers, key=cost))


def _improve_location(view: ClusterView, info: RegionInfo) -> Operator | None:
    """Move the least isolated peer if another store is strictly better."""
    has_rules = view.config.location_labels or view.placement.rule(info.region)
    if not has_rules or info.pending or info.down:
        return None
    peers = info.region.peers
    stores = [peer.store_id for peer in peers]
    worst = max(
        peers, key=lambda peer: (view.isolation_penalty(info, peer.store_id, stores), -peer.id)
    )
    others = [store_id for store_id in stores if store_id != worst.store_id]
    to = view.best_target(info, others)
    old_penalty = view.isolation_penalty(info, worst.store_id, others)
    if to is None or view.isolation_penalty(info, to, others) >= old_penalty:
        return None
    return replace_peer(view, "better-place", REPLICA, info, worst, to)


CHECKS: tuple[Callable[[ClusterView, RegionInfo], Operator | None], ...] = (
    _replace_down_peer,
    _replace_offline_peer,
    _add_missing_peer,
    _remove_extra_peer,
    _improve_location,
)
