"""Checkers find problems of one region, the most urgent first (TiKV's PD: ``pkg/schedule/checker``).

1. It is in a joint configuration, and no operator is running: leave the joint configuration.
2. A peer is down: the region's leader does not hear it, and its store is down.  Replace the peer, or
   just remove it if there are too many peers.
3. A peer is on a store that is offline or a tombstone: likewise.
4. There are too few voters: promote a remaining learner, or add a peer.
5. There are too many peers: remove the one that is needed least.
6. A peer violates a placement rule (see ``placement``), or shares its location with another, and there
   is a better store: move it.

A peer counts as down only if both the region's leader and PD miss it.  If just one of them is cut off
from its store, no data is moved.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.cluster.messages.pd_types import StoreState
from splitbrain.cluster.messages.region import Peer, PeerRole
from splitbrain.cluster.pd import places
from splitbrain.cluster.pd.operator_builder import (
    ClusterView,
    add_peer,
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
    TransferLeader,
    is_joint,
)
from splitbrain.cluster.pd.regions import RegionInfo
from splitbrain.cluster.pd.stores import Liveness

REPLICA = Kind.REPLICA


def check(view: ClusterView, info: RegionInfo) -> Operator | None:
    """An operator that repairs the region; None if it needs none, or if none is possible now."""
    if info.leader is None:
        return None  # no leader could carry it out
    if is_joint(info.region):
        return _leave_joint(view, info)
    for find in CHECKS:
        operator = find(view, info)
        if operator is not None:
            return operator
    return None


def _leave_joint(view: ClusterView, info: RegionInfo) -> Operator | None:
    places.JOINT_LEFT_BEHIND.reached()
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
    """Replace ``peer``; just remove it if it is a learner or there are enough others."""
    others = [other.store_id for other in info.region.peers if other.id != peer.id]
    current_peer = info.region.peer_on(peer.store_id)
    if current_peer is None or current_peer.id != peer.id:
        return None
    if current_peer.role is PeerRole.LEARNER or len(info.region.peers) > view.config.replicas:
        return remove_peer(view, name, REPLICA, info, current_peer)
    to = view.best_target(info, others)
    if to is None:
        return None
    places.PEER_REPLACED.reached()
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
    """Remove a learner first, then a pending peer, then the least isolated one."""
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
    """Move the least isolated peer, if another store is really better (not just as good)."""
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
    if to is None or view.isolation_penalty(info, to, others) >= view.isolation_penalty(
        info, worst.store_id, others
    ):
        return None
    return replace_peer(view, "better-place", REPLICA, info, worst, to)


CHECKS: tuple[Callable[[ClusterView, RegionInfo], Operator | None], ...] = (
    _replace_down_peer,
    _replace_offline_peer,
    _add_missing_peer,
    _remove_extra_peer,
    _improve_location,
)
