"""The goals of operators: each is a condition for a region, and the step that achieves it.

Only the region's next heartbeat shows whether a goal is reached.  So a lost step is repeated, a
repeated step does no harm, and it does not matter who has reached the goal.
"""

from __future__ import annotations

import msgspec

from splitbrain.cluster.messages.pd_types import (
    PeerChange,
    PeerChangeKind,
    Step,
    StepChangePeers,
    StepMerge,
    StepSplit,
    StepTransferLeader,
)
from splitbrain.cluster.messages.region import Peer, PeerRole, Region
from splitbrain.cluster.pd.regions import RegionInfo

JOINT = (PeerRole.INCOMING_VOTER, PeerRole.DEMOTING_VOTER)


def is_joint(region: Region) -> bool:
    """Is the region in a joint configuration?"""
    return any(peer.role in JOINT for peer in region.peers)


def _role(info: RegionInfo, store_id: int) -> PeerRole | None:
    peer = info.region.peer_on(store_id)
    return None if peer is None else peer.role


def _peer(info: RegionInfo, store_id: int) -> Peer:
    peer = info.region.peer_on(store_id)
    assert peer is not None, "asked for what is not possible"
    return peer


def _voter_change(peer: Peer) -> PeerChange:
    return PeerChange(
        PeerChangeKind.ADD_VOTER, msgspec.structs.replace(peer, role=PeerRole.VOTER)
    )


def _learner_change(peer: Peer) -> PeerChange:
    return PeerChange(
        PeerChangeKind.ADD_LEARNER, msgspec.structs.replace(peer, role=PeerRole.LEARNER)
    )


class Goal(msgspec.Struct, frozen=True):
    """A condition that a region should fulfil."""

    def is_reached(self, info: RegionInfo) -> bool:
        raise NotImplementedError

    def is_possible(self, info: RegionInfo) -> bool:
        """Can it still be reached?"""
        return True

    def conf_changes(self, info: RegionInfo) -> int:
        """By how much the step of this goal has increased ``conf_version``."""
        return 0

    def step(self, info: RegionInfo) -> Step | None:
        """The step for the region's leader; None if it is in progress."""
        raise NotImplementedError


class TransferLeader(Goal, frozen=True):
    """The peer on that store leads."""

    store_id: int

    def is_reached(self, info: RegionInfo) -> bool:
        return info.leader_store == self.store_id

    def is_possible(self, info: RegionInfo) -> bool:
        return _role(info, self.store_id) is PeerRole.VOTER

    def step(self, info: RegionInfo) -> Step:
        return StepTransferLeader(_peer(info, self.store_id))


class AddLearner(Goal, frozen=True):
    """This learner exists, and has caught up so far that it needs no snapshot."""

    peer: Peer

    def is_reached(self, info: RegionInfo) -> bool:
        """Does the peer exist, in any role, and is it not pending?"""
        pending = any(peer.id == self.peer.id for peer in info.pending)
        return self.conf_changes(info) == 1 and not pending

    def is_possible(self, info: RegionInfo) -> bool:
        peer = info.region.peer_on(self.peer.store_id)
        return peer is None or peer.id == self.peer.id

    def conf_changes(self, info: RegionInfo) -> int:
        peer = info.region.peer_on(self.peer.store_id)
        return int(peer is not None and peer.id == self.peer.id)

    def step(self, info: RegionInfo) -> Step | None:
        return (
            None if self.conf_changes(info) else StepChangePeers((_learner_change(self.peer),))
        )


class Promote(Goal, frozen=True):
    """The learner on that store has become a voter, by a simple change."""

    store_id: int

    def is_reached(self, info: RegionInfo) -> bool:
        return _role(info, self.store_id) is PeerRole.VOTER

    def is_possible(self, info: RegionInfo) -> bool:
        return _role(info, self.store_id) is not None and not is_joint(info.region)

    def conf_changes(self, info: RegionInfo) -> int:
        return int(self.is_reached(info))

    def step(self, info: RegionInfo) -> Step:
        return StepChangePeers((_voter_change(_peer(info, self.store_id)),))


class EnterJoint(Goal, frozen=True):
    """The region has entered a joint configuration that exchanges voters and learners."""

    promote: tuple[int, ...]
    demote: tuple[int, ...]

    def is_reached(self, info: RegionInfo) -> bool:
        """Also true after the joint configuration was left."""
        return self.conf_changes(info) == len(self.promote) + len(self.demote)

    def is_possible(self, info: RegionInfo) -> bool:
        """Do all these peers exist, and is the leader not one of the demoted?"""
        all_exist = all(_role(info, peer) is not None for peer in (*self.promote, *self.demote))
        return all_exist and info.leader_store not in self.demote

    def conf_changes(self, info: RegionInfo) -> int:
        promoted_roles = (PeerRole.INCOMING_VOTER, PeerRole.VOTER)
        demoted_roles = (PeerRole.DEMOTING_VOTER, PeerRole.LEARNER)
        promoted = sum(_role(info, store_id) in promoted_roles for store_id in self.promote)
        return promoted + sum(
            _role(info, store_id) in demoted_roles for store_id in self.demote
        )

    def step(self, info: RegionInfo) -> Step:
        promoted = [_voter_change(_peer(info, store_id)) for store_id in self.promote]
        demoted = [_learner_change(_peer(info, store_id)) for store_id in self.demote]
        return StepChangePeers((*promoted, *demoted))


class LeaveJoint(Goal, frozen=True):
    """The region has left the joint configuration, which changes ``count`` roles."""

    count: int

    def is_reached(self, info: RegionInfo) -> bool:
        return not is_joint(info.region)

    def is_possible(self, info: RegionInfo) -> bool:
        """Not while the leader is being demoted: it must transfer its leadership first."""
        return _role(info, info.leader_store) is not PeerRole.DEMOTING_VOTER

    def conf_changes(self, info: RegionInfo) -> int:
        return self.count if self.is_reached(info) else 0

    def step(self, info: RegionInfo) -> Step:
        return StepChangePeers()


class Remove(Goal, frozen=True):
    """This peer does not exist any more; a later one on its store does not matter."""

    peer: Peer

    def is_reached(self, info: RegionInfo) -> bool:
        peer = info.region.peer_on(self.peer.store_id)
        return peer is None or peer.id != self.peer.id

    def is_possible(self, info: RegionInfo) -> bool:
        return info.leader_store != self.peer.store_id

    def conf_changes(self, info: RegionInfo) -> int:
        return int(self.is_reached(info))

    def step(self, info: RegionInfo) -> Step:
        return StepChangePeers((PeerChange(PeerChangeKind.REMOVE, self.peer),))


class Split(Goal, frozen=True):
    """The region has been split: it has a later ``version``."""

    version: int
    keys: tuple[bytes, ...] = ()

    def is_reached(self, info: RegionInfo) -> bool:
        return info.region.epoch.version > self.version

    def step(self, info: RegionInfo) -> Step:
        return StepSplit(self.keys)


class MergeInto(Goal, frozen=True):
    """The region has been merged into its neighbour, and so sends no heartbeats any more."""

    target: Region

    def is_reached(self, info: RegionInfo) -> bool:
        return False

    def is_possible(self, info: RegionInfo) -> bool:
        return not is_joint(info.region)

    def conf_changes(self, info: RegionInfo) -> int:
        """PrepareMerge increases it by one."""
        return 1

    def step(self, info: RegionInfo) -> Step:
        return StepMerge(self.target)
