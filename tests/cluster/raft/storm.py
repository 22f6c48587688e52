"""Seeded random faults and requests for a :class:`RaftCluster`."""

from __future__ import annotations

import heapq
import random
from collections.abc import Mapping

from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.types import ConfChange, ConfChangeKind, Message, Role

from .cluster import TICK_NS, InvariantViolation, Member, RaftCluster

__all__ = ["LEASE", "Storm"]

LEASE: Mapping[str, object] = {
    "lease_reads": True,
    "check_quorum": True,
    "lease_ns": 6 * TICK_NS,
    "tick_ns": TICK_NS,
}
"""Safe for clocks that drift by up to 15%: 9 ticks / 1.15 > 1.1 * 6 ticks / 0.85."""

OPTIONS: Mapping[str, object] = {"election_ticks": 10, "heartbeat_ticks": 3}


class Storm:
    """Runs one tick per round, with faults, slow disks, and delayed, lost or duplicated messages."""

    def __init__(
        self,
        seed: int,
        *,
        size: int,
        core: type[Raft] = Raft,
        options: Mapping[str, object] | None = None,
        faults: float = 1.0,
        power: bool = True,
        drift: float = 0.0,
        calm: bool = False,
        membership: bool = False,
        joint: bool = False,
        shrinking: bool = False,
    ) -> None:
        self.stream = random.Random(f"storm/{seed}")
        rng = self.stream
        self.names = tuple("abcde"[:size])
        self.round = 0
        self.queue: list[tuple[int, int, int, Message]] = []
        self.sent = 0
        self.faults, self.power, self.calm = faults, power, calm
        self.cut_links: set[tuple[str, str]] = set()
        self.down_until: dict[str, int] = {}
        self.paused: dict[str, int] = {}
        self.loss = rng.choice((0.0, 0.02, 0.1, 0.25))
        self.double = rng.choice((0.0, 0.05, 0.2))
        self.slow_disk = rng.choice((0.0, 0.5, 0.9))
        self.slow_apply = rng.choice((0.0, 0.0, 0.7))
        self.rate = rng.choice((0.1, 0.5, 1.5))
        if calm:
            self.faults = self.loss = self.double = 0.0
        self.membership, self.joint, self.changes = membership, joint, 0
        self.shrinking = shrinking  # members are only removed, and never return
        self.value = 0
        self.restarts = 0
        self.leases = 0
        drawn_options = {
            "max_entries_per_append": rng.choice((1, 3, 64)),
            "max_inflight": rng.choice((1, 4, 256)),
            "pre_vote": rng.random() < 0.85,
            "check_quorum": rng.random() < 0.85,
        }
        if rng.random() < 0.15:
            drawn_options["election_timeout_ticks"] = 11
        self.cluster = RaftCluster(
            self.names,
            seed=seed,
            core=core,
            options={**OPTIONS, **drawn_options, **(options or {})},
            send=self.send,
            rates={name: 1.0 + drift * rng.uniform(-1.0, 1.0) for name in self.names},
        )
        self.ticked = dict.fromkeys(self.names, 0)

    # -- the network -----------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        rng = self.stream
        if (message.sender, message.to) in self.cut_links or rng.random() < self.loss:
            return
        for _ in range(2 if rng.random() < self.double else 1):
            delay = 1 if rng.random() < 0.7 else rng.randrange(1, 4)
            if rng.random() < 0.01:
                delay = rng.randrange(5, 60)
            self.sent += 1
            order = rng.randrange(1 << 30)
            if self.calm:
                delay, order = 1, 0
            heapq.heappush(self.queue, (self.round + delay, order, self.sent, message))

    def deliver(self) -> None:
        queue, members = self.queue, self.cluster.members
        while queue and queue[0][0] <= self.round:
            message = heapq.heappop(queue)[-1]
            member = members[message.to]
            if not member.up or (message.sender, message.to) in self.cut_links:
                continue
            if member.name in self.paused:
                self.sent += 1
                heapq.heappush(queue, (self.paused[member.name], 0, self.sent, message))
                continue
            member.raft.step(message, member.now_ns())
            self.pump(member)

    def pump(self, member: Member) -> None:
        rng = self.stream
        if member.raft.snapshot_wanted:
            member.compact(2)
        while member.raft.has_ready():
            member.take()
            if rng.random() >= self.slow_apply:
                member.apply()
            while member.unpersisted and rng.random() >= self.slow_disk:
                member.persist()
        raft = member.raft
        if self.shrinking and member.name not in (*raft.electors, *raft.learners):
            member.stop()
            if rng.random() < 0.5:
                for other in self.cluster.live():  # they lose all unsynced data
                    other.stop(keep=0)
                    self.down_until[other.name] = self.round + 1

    # -- faults ----------------------------------------------------------------------------------

    def inject_faults(self) -> None:
        rng, cluster = self.stream, self.cluster
        if rng.random() < 0.03:
            member = cluster.members[rng.choice(self.names)]
            if member.up:
                member.compact(rng.choice((0, 2, 10)))
        if self.faults <= 0:
            return
        if rng.random() < 0.02 * self.faults:
            self.cut_links = self._draw_cut_links()
        if rng.random() < 0.015 * self.faults:
            self.crash(rng.choice(self.names))
        if rng.random() < 0.01 * self.faults:
            name = rng.choice(self.names)
            self.paused.setdefault(name, self.round + rng.choice((2, 15, 40)))
        leader = cluster.leader()
        if leader is not None and rng.random() < 0.01 * self.faults:
            leader.raft.transfer_leader(rng.choice(self.names))
            self.pump(leader)
        if leader is not None:
            self._change_members(leader)

    def _change_members(self, leader: Member) -> None:
        rng, raft = self.stream, leader.raft
        if self.shrinking:
            if rng.random() < 0.05:
                self.changes += self._propose_removal(raft) is not None
        elif self.joint and rng.random() < 0.15:
            self.changes += self._propose_joint_change(leader) is not None
        elif self.membership and rng.random() < 0.1:
            kind = rng.choice((ConfChangeKind.ADD_VOTER, *ConfChangeKind))
            change = ConfChange(kind, rng.choice(self.names))
            if kind is ConfChangeKind.ADD_VOTER or len(raft.voters) > 2:
                self.changes += raft.propose_conf(change) is not None
        self.pump(leader)

    def _propose_joint_change(self, leader: Member) -> object:
        """Leave a joint configuration, or enter one; sometimes remove a learner instead."""
        rng, raft = self.stream, leader.raft
        if raft.outgoing:
            return raft.propose_conf(joint=True)
        if raft.learners and rng.random() < 0.3:
            return raft.propose_conf(ConfChange(ConfChangeKind.REMOVE, raft.learners[0]))
        kinds = (ConfChangeKind.ADD_VOTER, ConfChangeKind.ADD_VOTER, ConfChangeKind.ADD_LEARNER)
        names = rng.sample(self.names, rng.randrange(1, 4))
        changes = [ConfChange(rng.choice(kinds), name) for name in names]
        demoted = {
            change.node for change in changes if change.kind is ConfChangeKind.ADD_LEARNER
        }
        if len(set(raft.voters) - demoted) < 2:
            return None
        return raft.propose_conf(*changes, joint=True)

    def _propose_removal(self, raft: Raft) -> object:
        """Remove one voter; or demote several by a joint change, to remove them later."""
        rng = self.stream
        if raft.outgoing:
            return raft.propose_conf(joint=True)
        others = [name for name in raft.voters if name != raft.node]
        if raft.learners or rng.random() < 0.5:
            removed_node = rng.choice(raft.learners or others or [raft.node])
            return raft.propose_conf(ConfChange(ConfChangeKind.REMOVE, removed_node))
        demoted = rng.sample(others, rng.randrange(len(others) + 1))
        changes = [ConfChange(ConfChangeKind.ADD_LEARNER, name) for name in demoted]
        return raft.propose_conf(*changes, joint=True)

    def _draw_cut_links(self) -> set[tuple[str, str]]:
        rng, names = self.stream, self.names
        kind = rng.random()
        leader = self.cluster.leader()
        if kind < 0.35:
            return set()
        if kind < 0.55 and leader is not None:
            side = {leader.name}
        else:
            side = set(rng.sample(names, rng.randrange(1, len(names))))
        cut = {(a, b) for a in names for b in names if (a in side) != (b in side)}
        if kind > 0.85:
            cut = {pair for pair in cut if pair[0] in side}  # one direction only
        elif kind > 0.75:
            bridge = rng.choice(names)
            cut = {pair for pair in cut if bridge not in pair}
        return cut

    def crash(self, name: str) -> None:
        rng, member = self.stream, self.cluster.members[name]
        if not member.up:
            return
        self.paused.pop(name, None)
        loses_power = self.power and rng.random() < 0.5
        member.stop(rng.randrange(len(member.unsynced) + 1) if loses_power else None)
        self.down_until[name] = self.round + rng.choice((1, 5, 40))
        self.restarts += 1

    # -- a run -----------------------------------------------------------------------------------

    def step(self) -> None:
        rng, cluster = self.stream, self.cluster
        self.round += 1
        cluster.round = self.round
        for name, end_round in sorted(self.down_until.items()):
            if end_round <= self.round:
                del self.down_until[name]
                cluster.members[name].start()
        for name in [
            name for name, end_round in self.paused.items() if end_round <= self.round
        ]:
            del self.paused[name]
            self.leases += cluster.lease_read(
                cluster.members[name]
            )  # before any tick, which is the worst case
        self.deliver()
        for member in self.running_members():
            if not member.up:
                continue  # an earlier iteration has stopped it
            self.tick(member)
            if member.unpersisted and rng.random() < 0.5:
                member.persist()
            if member.to_apply and rng.random() < 0.5:
                member.apply(rng.randrange(1, 5))
            self.pump(member)
        self.send_requests()
        self.inject_faults()

    def running_members(self) -> list[Member]:
        return [member for member in self.cluster.live() if member.name not in self.paused]

    def tick(self, member: Member) -> None:
        """Tick according to the node's own clock, sometimes late but never early."""
        now_ns = member.now_ns()
        due_ticks = now_ns // TICK_NS
        missed_ticks = due_ticks - self.ticked[member.name]
        self.ticked[member.name] = due_ticks
        if self.stream.random() < 0.97:
            for _ in range(min(missed_ticks, 2)):  # most ticks missed in a pause are skipped
                member.raft.tick(now_ns)

    def send_requests(self) -> None:
        """Send requests to every node that considers itself the leader, as clients would."""
        rng, cluster = self.stream, self.cluster
        for member in self.running_members():
            if member.raft.role is not Role.LEADER:
                continue
            if rng.random() < self.rate:
                self.value += 1
                cluster.propose(member, b"%d" % self.value)
            if rng.random() < self.rate:
                self.value += 1
                cluster.read(member, b"r%d" % self.value)
            self.leases += cluster.lease_read(member)
            self.pump(member)

    def run(self, rounds: int) -> RaftCluster:
        """Inject faults for ``rounds`` rounds, and then run without faults until all members agree."""
        for _ in range(rounds):
            self.step()
        self.calm = True
        self.faults = self.loss = self.double = self.slow_disk = self.slow_apply = 0.0
        self.rate = min(self.rate, 0.1)
        self.cut_links = set()
        self.down_until = dict.fromkeys(self.down_until, 0)
        self.paused = dict.fromkeys(self.paused, 0)
        target = -1
        for round_ in range(900):
            self.step()
            if round_ == 60:
                target = self.cluster.commit_max
            if round_ > 60 and self._is_settled(target):
                break
        else:
            raise InvariantViolation("no-progress", f"members do not agree; {self.describe()}")
        self.cluster.check_end()
        return self.cluster

    def _is_settled(self, target: int) -> bool:
        """Whether all of the leader's members are up and have applied more than ``target``."""
        cluster = self.cluster
        leader = cluster.leader()
        if leader is None:
            return False
        names = leader.raft.voters + leader.raft.learners
        return all(
            cluster.members[name].up and cluster.members[name].raft.applied_index > target
            for name in names
        )

    def describe(self) -> str:
        return "; ".join(str(member.raft.status()) for member in self.cluster.members.values())
