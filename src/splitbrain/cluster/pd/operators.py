"""Operators: plans for one region, which are executed step by step through its heartbeats.

An operator is created by a checker (to repair a region), by a scheduler (to balance the cluster) or
by an administrator. A region has at most one operator, and one with a higher priority replaces the
current one. On each heartbeat, the operator skips the goals that have been reached, and returns the
next step in the reply. If a goal is not reached in time, its step is sent again. An operator ends
with one of these outcomes:

    success     all goals were reached
    replaced    an operator with a higher priority replaced it
    stale       something else changed the membership, the next goal became impossible, or the
                store of a new peer is down or offline
    timeout     it took too long, or the region sent no heartbeat
    removed     the region no longer exists (for a merge, this counts as ``success``)

Operators are not replicated. A new PD leader creates its own, and finishes any joint changes that
it finds. TiKV's PD implements this in ``pkg/schedule/operator``.

A goal is a condition on a region, together with the step that achieves it. Progress is determined only
from the region's heartbeats. A lost step is therefore resent, a duplicate step is harmless, and it
does not matter what caused a goal to be reached.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator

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
from splitbrain.cluster.messages.region import Epoch, Peer, PeerRole, Region
from splitbrain.cluster.pd import coverage
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.pd.regions import RegionInfo

# -- goals -------------------------------------------------------------------------------------


JOINT = (PeerRole.INCOMING_VOTER, PeerRole.DEMOTING_VOTER)


def is_joint(region: Region) -> bool:
    """Whether the region is in a joint configuration."""
    return any(peer.role in JOINT for peer in region.peers)


def _role(info: RegionInfo, store_id: int) -> PeerRole | None:
    peer = info.region.peer_on(store_id)
    return None if peer is None else peer.role


def _peer(info: RegionInfo, store_id: int) -> Peer:
    peer = info.region.peer_on(store_id)
    assert peer is not None, "the goal is impossible: the store has no peer of this region"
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
    """A condition that a region should satisfy."""

    def is_reached(self, info: RegionInfo) -> bool:
        raise NotImplementedError

    def is_possible(self, info: RegionInfo) -> bool:
        """Whether the goal can still be reached."""
        return True

    def conf_changes(self, info: RegionInfo) -> int:
        """Return how much this goal's step has increased ``conf_version``."""
        return 0

    def step(self, info: RegionInfo) -> Step | None:
        """Return the step for the region's leader, or None if it is already in progress."""
        raise NotImplementedError


class TransferLeader(Goal, frozen=True):
    """The peer on the given store is the leader."""

    store_id: int

    def is_reached(self, info: RegionInfo) -> bool:
        return info.leader_store == self.store_id

    def is_possible(self, info: RegionInfo) -> bool:
        return _role(info, self.store_id) is PeerRole.VOTER

    def step(self, info: RegionInfo) -> Step:
        return StepTransferLeader(_peer(info, self.store_id))


class AddLearner(Goal, frozen=True):
    """The learner exists, and has caught up far enough not to need a snapshot."""

    peer: Peer

    def is_reached(self, info: RegionInfo) -> bool:
        """Whether the peer exists, in any role, and is not pending."""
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
    """The learner on the given store has become a voter through a simple (non-joint) change."""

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
    """The region has entered a joint configuration that swaps voters and learners."""

    promote: tuple[int, ...]
    demote: tuple[int, ...]

    def is_reached(self, info: RegionInfo) -> bool:
        """Whether the joint configuration was entered, even if it has since been left."""
        return self.conf_changes(info) == len(self.promote) + len(self.demote)

    def is_possible(self, info: RegionInfo) -> bool:
        """Whether all these peers exist, and the leader is not among those to be demoted."""
        all_exist = all(_role(info, peer) is not None for peer in (*self.promote, *self.demote))
        return all_exist and info.leader_store not in self.demote

    def conf_changes(self, info: RegionInfo) -> int:
        promoted_roles = (PeerRole.INCOMING_VOTER, PeerRole.VOTER)
        demoted_roles = (PeerRole.DEMOTING_VOTER, PeerRole.LEARNER)
        promoted = sum(_role(info, store_id) in promoted_roles for store_id in self.promote)
        demoted = sum(_role(info, store_id) in demoted_roles for store_id in self.demote)
        return promoted + demoted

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
        """Whether the leader remains a voter. A demoted leader must transfer leadership first."""
        return _role(info, info.leader_store) is not PeerRole.DEMOTING_VOTER

    def conf_changes(self, info: RegionInfo) -> int:
        return self.count if self.is_reached(info) else 0

    def step(self, info: RegionInfo) -> Step:
        return StepChangePeers()


class Remove(Goal, frozen=True):
    """The peer no longer exists. A newer peer on the same store is ignored."""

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
    """The region has been split, so its ``version`` has increased."""

    version: int
    keys: tuple[bytes, ...] = ()

    def is_reached(self, info: RegionInfo) -> bool:
        return info.region.epoch.version > self.version

    def step(self, info: RegionInfo) -> Step:
        return StepSplit(self.keys)


class MergeInto(Goal, frozen=True):
    """The region has been merged into its neighbor, and no longer sends heartbeats."""

    target: Region

    def is_reached(self, info: RegionInfo) -> bool:
        return False

    def is_possible(self, info: RegionInfo) -> bool:
        return not is_joint(info.region)

    def conf_changes(self, info: RegionInfo) -> int:
        """Return 1, because PrepareMerge increments ``conf_version``."""
        return 1

    def step(self, info: RegionInfo) -> Step:
        return StepMerge(self.target)


# -- operators ---------------------------------------------------------------------------------


_OUTCOME_POINTS = {"timeout": coverage.OPERATOR_TIMEOUT, "stale": coverage.OPERATOR_STALE}
START_HEARTBEATS = 3
"""An operator times out if it has not started after this many heartbeat intervals."""


class Kind(enum.IntEnum):
    """The purpose of an operator. Larger values have a higher priority."""

    LEADER = 0
    """Balance leaders."""
    REGION = 1
    """Balance regions."""
    ADMIN = 2
    """Requested by an administrator or client: scatter, evict, split."""
    REPLICA = 3
    """Repair a region that has a missing, down or surplus peer."""


class Operator(msgspec.Struct, frozen=True):
    """A plan for the region ``region_id`` at ``epoch``."""

    name: str
    kind: Kind
    region_id: int
    epoch: Epoch
    goals: tuple[Goal, ...]

    @property
    def targets(self) -> tuple[int, ...]:
        return tuple(goal.peer.store_id for goal in self.goals if isinstance(goal, AddLearner))

    def influence(self, info: RegionInfo) -> tuple[Counter[int], Counter[int]]:
        """Return how the operator will change each store's numbers of leaders and peers."""
        leaders: Counter[int] = Counter()
        peers: Counter[int] = Counter()
        for goal in self.goals:
            if isinstance(goal, TransferLeader):
                leaders[goal.store_id] += 1
                leaders[info.leader_store] -= 1
            elif (
                isinstance(goal, AddLearner) and info.region.peer_on(goal.peer.store_id) is None
            ):
                peers[goal.peer.store_id] += 1
            elif isinstance(goal, Remove) and not goal.is_reached(info):
                peers[goal.peer.store_id] -= 1
        return leaders, peers


class _Running:
    """The progress of an operator."""

    def __init__(self, operator: Operator, until_ns: int) -> None:
        self.operator = operator
        self.deadline_ns = until_ns
        self.goal_index = 0
        self.has_started = False
        self.sent_ns: int | None = None


class Operators:
    """All running operators.

    Attributes:
        outcome_counts: how many operators have ended, keyed by ``name:outcome``.
    """

    def __init__(self, config: PdConfig) -> None:
        self._config = config
        self._start_timeout_ns = config.ns(START_HEARTBEATS * config.region_heartbeat_s)
        self._running: dict[int, _Running] = {}
        self._paused_until_ns: dict[int, int] = {}
        """The time until which schedulers skip each region."""
        self.outcome_counts: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self._running)

    def __iter__(self) -> Iterator[Operator]:
        return (running.operator for running in self._running.values())

    def get(self, region_id: int) -> Operator | None:
        running = self._running.get(region_id)
        return running.operator if running is not None else None

    def is_busy(self, region_id: int) -> bool:
        """Whether the region has an operator, or is the target of a pending merge."""
        return region_id in self._running or any(
            isinstance(operator.goals[-1], MergeInto)
            and operator.goals[-1].target.id == region_id
            for operator in self
        )

    def pause_scheduling(self, region_ids: Iterable[int], now_ns: int) -> None:
        """Make schedulers skip these regions for a while, so that a merge can find them idle."""
        self._paused_until_ns = {
            region_id: until_ns
            for region_id, until_ns in self._paused_until_ns.items()
            if until_ns > now_ns
        }
        self._paused_until_ns.update(dict.fromkeys(region_ids, now_ns + self._start_timeout_ns))

    def is_scheduling_paused(self, region_id: int, now_ns: int) -> bool:
        """Whether schedulers must skip the region."""
        return self._paused_until_ns.get(region_id, now_ns) > now_ns

    def free_slots(self, kind: Kind) -> int:
        """Return how many more operators of this kind may run."""
        limit = {
            Kind.LEADER: self._config.leader_operators,
            Kind.REGION: self._config.region_operators,
        }.get(kind, self._config.replica_operators)
        return limit - sum(operator.kind is kind for operator in self)

    def incoming_peers(self, store_id: int) -> int:
        """Return how many peers are being added to a store."""
        return sum(store_id in operator.targets for operator in self)

    def add(self, operator: Operator, info: RegionInfo | None, now_ns: int) -> bool:
        """Start an operator, and return whether it was accepted.

        It is rejected if the region has changed since the operator was created, if the region has
        an operator of equal or higher priority, or if too many operators of its kind are running.
        """
        if (
            info is None
            or info.region.epoch != operator.epoch
            or self.free_slots(operator.kind) < 1
        ):
            return False
        running = self._running.get(operator.region_id)
        if running is not None:
            if running.operator.kind >= operator.kind:
                return False
            coverage.OPERATOR_REPLACED.reached()
            self._end(running, "replaced")
        self._running[operator.region_id] = _Running(operator, now_ns + self._start_timeout_ns)
        return True

    def on_region_removed(self, region_id: int) -> None:
        running = self._running.get(region_id)
        if running is not None:
            is_merge = isinstance(running.operator.goals[-1], MergeInto)
            self._end(running, "success" if is_merge else "removed")

    def expire(self, now_ns: int) -> None:
        """End the operators that have timed out, even if their regions send no heartbeats."""
        for running in list(self._running.values()):
            if now_ns > running.deadline_ns:
                self._end(running, "timeout")

    def cancel_additions(self, lost_stores: Iterable[int]) -> None:
        """Cancel the operators that would add a peer to these stores."""
        store_ids = set(lost_stores)
        for running in list(self._running.values()):
            if not store_ids.isdisjoint(running.operator.targets):
                self._end(running, "stale")

    def cancel_outdated_merges(self, neighbours_of: Callable[[int], Collection[int]]) -> None:
        """Cancel the merges whose target is no longer adjacent to the source region."""
        for running in list(self._running.values()):
            last, region_id = running.operator.goals[-1], running.operator.region_id
            if isinstance(last, MergeInto) and last.target.id not in neighbours_of(region_id):
                self._end(running, "stale")

    def next_step(self, info: RegionInfo, now_ns: int) -> Step | None:
        """Advance a region's operator after a heartbeat, and return the next step, if any."""
        running = self._running.get(info.region.id)
        if running is None:
            return None
        if now_ns > running.deadline_ns:
            self._end(running, "timeout")
            return None
        if not running.has_started:
            running.has_started = True
            running.deadline_ns = now_ns + self._timeout_ns(running.operator)
        goals = running.operator.goals
        while running.goal_index < len(goals) and goals[running.goal_index].is_reached(info):
            running.goal_index += 1
            running.sent_ns = None
        if running.goal_index == len(goals):
            self._end(running, "success")
            return None
        goal = goals[running.goal_index]
        if self._has_foreign_changes(running, info) or not goal.is_possible(info):
            self._end(running, "stale")
            return None
        if running.sent_ns is not None:
            if now_ns - running.sent_ns < self._config.ns(self._config.resend_s):
                return None
            coverage.OPERATOR_REPEATED.reached()
        running.sent_ns = now_ns
        return goal.step(info)

    def _has_foreign_changes(self, running: _Running, info: RegionInfo) -> bool:
        """Whether ``conf_version`` has increased by more than the operator's own steps explain."""
        operator = running.operator
        own_changes = sum(
            goal.conf_changes(info) for goal in operator.goals[: running.goal_index + 1]
        )
        return info.region.epoch.conf_version - operator.epoch.conf_version > own_changes

    def _timeout_ns(self, operator: Operator) -> int:
        """Sum the timeouts of the operator's goals, as TiKV does. A joint change counts per role."""
        config, seconds = self._config, 0.0
        for goal in operator.goals:
            if isinstance(goal, AddLearner):
                seconds += config.slow_step_s
            elif isinstance(goal, EnterJoint):
                seconds += config.fast_step_s * (len(goal.promote) + len(goal.demote) + 1)
            else:
                seconds += config.fast_step_s
        return config.ns(seconds)

    def _end(self, running: _Running, outcome: str) -> None:
        if outcome in _OUTCOME_POINTS:
            _OUTCOME_POINTS[outcome].reached()
        del self._running[running.operator.region_id]
        self.outcome_counts[f"{running.operator.name}:{outcome}"] += 1
