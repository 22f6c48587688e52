"""A second set of fifteen consensus bugs for minitikv, written without reading the hunt's plan.

    splitbrain selftest NAME --outside --load benchmarks/plugins/unseen_consensus_bugs.py

Loading this file adds the bugs to minitikv's tables. Node processes do not load plugins, so the
bugs are available only in simulation. Each docstring gives a schedule that harms a client or stops
a node. Each schedule was run on simulated stores, with and without the bug. The metadata
deliberately names no faults or options.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.cluster.bugs.base import PeerBug, RaftBug, ReadsBug, Reproduction
from splitbrain.cluster.raft.progress import Flow
from splitbrain.cluster.raft.types import MessageKind, Role
from splitbrain.systems.minitikv.bugs import add_bugs

# -- elections, votes and terms ------------------------------------------------------------------


class PreVoteClearsVote(RaftBug):
    """A node clears its vote when it starts a pre-vote, although the term stays the same.

    Schedule (3 nodes): A and B are partitioned from each other, and campaign in the same term. C
    votes for A. That reply and B's request are delayed. C times out and starts a pre-vote, whose
    messages are lost. C then also votes for B, so the term has two leaders. Both acknowledge writes
    at the same index, and A serves a value that B has overwritten.
    """

    name = "pre-vote-clears-vote"

    def _request_votes(self, kind, term, *, transfer=False):
        if kind is MessageKind.PRE_VOTE and self.vote:
            self.probe += 1
            self.vote = ""
        super()._request_votes(kind, term, transfer=transfer)


class VoteComparesCommit(RaftBug):
    """A voter compares a candidate's log with its last committed entry, instead of its last entry.

    Schedule (3 nodes): C is isolated. Leader A commits and acknowledges a write with B, and is
    killed before B learns the commit index. The partition heals. B votes for C, which has every
    entry up to B's commit index. C replaces the acknowledged write.
    """

    name = "vote-compares-commit"

    def accepts_log(self, last_term, last_index):
        log = self.log
        accepts = (last_term, last_index) >= (log.term(log.commit), log.commit)
        self.probe += accepts != super().accepts_log(last_term, last_index)
        return accepts


class OldTermAppendAccepted(RaftBug):
    """A follower processes an append from an earlier term as if the current leader had sent it.

    Schedule (3 nodes): leader A sends entry 10 to C, and the message is delayed. A is isolated. B
    is elected, and commits another entry 10 with C. The old append then reaches C, which stops with
    ``conflict-below-commit``.
    """

    name = "old-term-append-accepted"

    def _reply_to_lower_term(self, message):
        if message.kind is MessageKind.APPEND and self.role is Role.FOLLOWER:
            self.probe += 1
            self._on_append(message)
        else:
            super()._reply_to_lower_term(message)


# -- commit rules --------------------------------------------------------------------------------


class LearnerAckCommits(RaftBug):
    """A leader counts the acknowledgments of learners toward the majority that commits an entry.

    Schedule (voters A, B and C, and learner D): a partition separates leader A and D from B and C.
    Before A steps down, it acknowledges a write that only D has received. B is elected by C, and
    the write is lost.
    """

    name = "learner-ack-commits"

    def _majority_value(self, purpose, value_of):
        correct = super()._majority_value(purpose, value_of)
        if purpose != "commit" or not self.learners:
            return correct
        value = min(
            sorted(value_of(self.progress[name]) for name in half + self.learners)[-quorum]
            for half, quorum in self._majorities[purpose]
        )
        self.probe += value > max(correct, self.log.commit)
        return value


# -- log matching and repair ---------------------------------------------------------------------


class RepairKeepsTail(RaftBug):
    """A follower overwrites conflicting entries in place, and keeps the old entries after them.

    Schedule (3 nodes): leader A is isolated and appends writes 10 to 20. B is elected by C. A
    rejoins, C is isolated, and B commits write 11 with A. A's log still ends with an entry of the
    old term. B is killed and C rejoins. A votes for C, which is missing the acknowledged write. C
    replaces that write, or A stops with ``conflict-below-commit``.
    """

    name = "repair-keeps-tail"

    def _merge_entries(self, prev_index, entries):
        log, end = self.log, prev_index + len(entries)
        tail = log.entries[end - log.offset :]
        super()._merge_entries(prev_index, entries)
        if tail and log.last == end:
            self.probe += 1
            log.extend(tail)


# -- persistence and recovery --------------------------------------------------------------------


class RepeatedAppendAckedEarly(RaftBug):
    """A follower acknowledges an append without new entries at once, even during an earlier sync.

    Schedule (3 nodes): C is isolated, and B is slow to sync write 10. After a heartbeat, leader A
    sends an empty append that follows index 10. B acknowledges it, so A acknowledges the write. B
    loses power before the sync completes, and A is killed. B restarts and C rejoins, and they elect
    a leader without the write.
    """

    name = "repeated-append-acked-early"

    def _send_append_ack(self, to, index):
        log = self.log
        if log.offset <= log.stable < index <= log.writing:
            self.probe += 1
            self._send(MessageKind.APPEND_REPLY, to, index)
        else:
            super()._send_append_ack(to, index)


class RecoveryCommitsTail(RaftBug):
    """Recovery replays the whole stored log, including the entries that were never committed.

    Schedule (3 nodes): leader A is isolated, stores write 10, and is killed. B is elected and
    commits another entry 10. A restarts and applies its own entry. After the partition heals, A
    stops with ``conflict-below-commit``.
    """

    name = "recovery-commits-tail"

    def __init__(self, config, restored, stream):
        super().__init__(config, restored, stream)
        self.probe += self.log.commit < self.log.last
        self.log.commit_to(self.log.last)


# -- snapshots -----------------------------------------------------------------------------------


class SentSnapshotIsMatched(RaftBug):
    """A leader advances a follower's match index when it sends a snapshot, before any reply.

    Schedule (3 nodes, a short tail): C is isolated while leader A commits writes and compacts its
    log. The partition heals, and A sends a snapshot, which is lost. The next heartbeat carries the
    snapshot's index as the commit index, and C stops with ``commit-beyond-last``.
    """

    name = "sent-snapshot-is-matched"

    def _send_snapshot(self, to, progress):
        super()._send_snapshot(to, progress)
        if progress.flow is Flow.SNAPSHOT:
            self.probe += 1
            progress.update_match(progress.pending_snapshot)
            progress.probe()


class SnapshotKeepsMembership(RaftBug):
    """An initialized follower installs a snapshot's data, but keeps its own Raft membership.

    Schedule (voters A, B and C, and a short tail): C is isolated while D and E become voters. C
    catches up from a snapshot, and still counts three voters. A partition separates B and C from
    the rest. C is elected by B and acknowledges a write, while A serves the old value with D and E.
    """

    name = "snapshot-keeps-membership"

    def _on_snapshot(self, message):
        voters, learners, outgoing = old = self.voters, self.learners, self.outgoing
        super()._on_snapshot(message)
        if voters and old != (self.voters, self.learners, self.outgoing):
            self.probe += 1
            self._set_membership(voters, learners, outgoing)


# -- membership changes --------------------------------------------------------------------------


class JointCommitIgnoresOutgoing(RaftBug):
    """In a joint configuration, a leader commits entries with a majority of the new voters alone.

    Schedule (voters A, B and C, and learners D and E): leader A commits a joint change that
    replaces B and C with D and E. B and C are partitioned from the rest before they learn of the
    commit. A acknowledges a write with D and E. C elects B under the old configuration. After the
    partition heals, B replaces the write, or a node stops with ``conflict-below-commit``.
    """

    name = "joint-commit-ignores-outgoing"

    def _set_membership(self, voters, learners, outgoing=()):
        super()._set_membership(voters, learners, outgoing)
        if outgoing:
            self.probe += 1
            self._majorities["commit"] = self._majorities["commit"][:1]


# -- leader transfer -----------------------------------------------------------------------------


class TransferKeepsLease(RaftBug):
    """A leader stops renewing its lease during a transfer, but still uses the remaining time.

    Schedule (3 nodes, lease reads): A sends TIMEOUT_NOW to B, and all messages from B and C to A
    are lost. C votes for B at once, because a transfer overrides the lease. B acknowledges a write,
    and A serves the old value before its lease expires.
    """

    name = "transfer-keeps-lease"

    def _maybe_send_timeout_now(self, progress):
        until_ns = self._lease_until_ns
        super()._maybe_send_timeout_now(progress)
        self._lease_until_ns = until_ns

    def lease_valid(self, now_ns):
        valid = now_ns < self._lease_until_ns and self.is_caught_up_leader
        self.probe += valid != super().lease_valid(now_ns)
        return valid


# -- leases, read index and follower reads -------------------------------------------------------


class RestartForgetsLease(RaftBug):
    """A restarted node votes immediately, although a leader's lease may still depend on it.

    Schedule (3 nodes, lease reads): C is partitioned from leader A for an election timeout, during
    which there are no writes. A renews its lease with B and is then isolated. B restarts quickly,
    and votes for C. C acknowledges a write, and A serves the old value under its lease.
    """

    name = "restart-forgets-lease"

    def __init__(self, config, restored, stream):
        super().__init__(config, restored, stream)
        if self.term and self.quiet_ticks < config.election_ticks:
            self.probe += 1
            self.quiet_ticks = config.election_ticks


class ReadJoinsOpenRound(RaftBug):
    """A read shares the heartbeat round of a pending read, even if that round was already sent.

    Schedule (3 nodes): leader A starts a round for a read, and the replies are delayed. A is
    isolated. B is elected and acknowledges a write. A second read reaches A before it steps down.
    The delayed replies then confirm both reads, and the second one returns the old value.
    """

    name = "read-joins-open-round"

    def _await_round(self, index, context):
        pending = self._pending_reads
        if pending and pending[-1][0] <= self._round:
            self.probe += 1
            pending.append((pending[-1][0], index, context))
        else:
            super()._await_round(index, context)


class ReadGrantErrorIgnored(ReadsBug):
    """A follower uses the index in a read index reply without checking the reply for an error.

    Schedule (5 nodes, follower reads): a partition separates leader A and follower B from the rest.
    C is elected and acknowledges a write. B forwards a read to A, which steps down and replies with
    an error and its applied index. B serves the old value at that index.
    """

    name = "read-grant-error-ignored"

    def on_grant(self, grant):
        if grant.error is not None and grant.token in self._forwarded_reads:
            self._count()
            grant = replace(grant, error=None)
        super().on_grant(grant)


# -- proposals and acknowledgments ---------------------------------------------------------------


class ProposalMatchedByIndex(PeerBug):
    """A peer matches an applied entry to a waiting client by its index, and ignores the term.

    Schedule (3 nodes): leader A is isolated and appends write 10. B is elected and commits another
    entry 10. The partition heals while A's client is still waiting. A applies B's entry, and
    acknowledges the write that this entry replaced.
    """

    name = "proposal-matched-by-index"

    def _respond(self, entry, outcome):
        terms = [term for term, _ in self.proposals.waiters_at(entry.index)]
        if terms and entry.term not in terms:
            self._count()
            entry = replace(entry, term=terms[-1])
        super()._respond(entry, outcome)


# -- registration --------------------------------------------------------------------------------

_CLASSES = (
    PreVoteClearsVote,
    VoteComparesCommit,
    OldTermAppendAccepted,
    LearnerAckCommits,
    RepairKeepsTail,
    RepeatedAppendAckedEarly,
    RecoveryCommitsTail,
    SentSnapshotIsMatched,
    SnapshotKeepsMembership,
    JointCommitIgnoresOutgoing,
    TransferKeepsLease,
    RestartForgetsLease,
    ReadJoinsOpenRound,
    ReadGrantErrorIgnored,
    ProposalMatchedByIndex,
)

for _number, _bug in enumerate(_CLASSES, 1):
    _bug.id = f"U{_number:02}"
    _bug.anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    _bug.finding = Reproduction(share=0)
add_bugs(*_CLASSES)
