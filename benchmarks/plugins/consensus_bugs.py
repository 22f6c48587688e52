"""Fifteen further consensus bugs for minitikv, with which composed faults were tuned.

    splitbrain selftest NAME --outside --load benchmarks/plugins/consensus_bugs.py

Loading this file adds the bugs to minitikv's tables. Node processes do not load plugins, so the
bugs are available only in simulation. Each docstring gives a schedule that harms a client. The
schedules were derived by reading the code. The metadata deliberately names no faults or options.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.cluster.bugs.base import PeerBug, RaftBug, ReadsBug, Reproduction
from splitbrain.cluster.raft.types import MessageKind, Role
from splitbrain.cluster.store.regions import FIRST_REGION
from splitbrain.systems.minitikv.bugs import add_bugs

# -- elections, votes and terms ------------------------------------------------------------------


class LongestLogWins(RaftBug):
    """A voter compares the last indexes of two logs before it compares their last terms.

    Schedule (3 nodes): leader A is isolated and appends ten writes. B is elected and commits three
    writes with C. B is killed and the partition heals. C votes for A, whose log is longer. A
    replaces the acknowledged writes, or C stops with ``conflict-below-commit``.
    """

    name = "longest-log-wins"

    def accepts_log(self, last_term, last_index):
        accepts = (last_index, last_term) >= (self.log.last, self.log.last_term())
        self.probe += accepts != super().accepts_log(last_term, last_index)
        return accepts


class OldVoteCounted(RaftBug):
    """A candidate counts a vote that was granted to it in an earlier term.

    Schedule (3 nodes): A and B are partitioned from each other. C votes for A in term 2, and the
    reply is delayed. A and B time out, and both obtain C's pre-vote for term 3. C votes for B. The
    old reply then reaches A, so term 3 has two leaders. C acknowledges different entries at the
    same index to both, which loses an acknowledged write and makes the replicas diverge.
    """

    name = "old-vote-counted"

    def _reply_to_lower_term(self, message):
        is_grant = message.kind is MessageKind.VOTE_REPLY and not message.reject
        if is_grant and self.role is Role.CANDIDATE:
            self.probe += 1
            self._count_vote(message.sender, granted=True)
        else:
            super()._reply_to_lower_term(message)


# -- commit rules --------------------------------------------------------------------------------


class MatchSurvivesReelection(RaftBug):
    """A reelected leader keeps the uncommitted match indexes from its previous leadership.

    Schedule (5 nodes): leader A replicates entries 10 to 20 to B only. C is elected by D and E, and
    overwrites A's log from index 10 while B is isolated. A is reelected without a restart, and
    still counts B as having index 20. It acknowledges write 12 once C has it. A and C are then
    isolated, and B, D and E elect a leader without that write.
    """

    name = "match-survives-reelection"
    _old_matches = ()

    def _become_follower(self, term, leader):
        if self.role is Role.LEADER:
            self._old_matches = [(name, peer.match) for name, peer in self.progress.items()]
        super()._become_follower(term, leader)

    def _become_leader(self):
        super()._become_leader()
        for name, match in self._old_matches:
            if name != self.node and name in self.progress and match > self.log.commit:
                self.probe += 1
                self.progress[name].match = match


class CommitOnRejectedAppend(RaftBug):
    """A follower adopts the leader's commit index even from an append that it rejects.

    Schedule (3 nodes): leader A is isolated and appends writes 10 to 15. B is elected, commits
    other entries at those indexes, and transfers leadership to C. The partition heals. A rejects
    C's first append, but commits its own entries 10 to 15 and acknowledges them. Those writes are
    lost, and A's state diverges or A stops with ``conflict-below-commit``.
    """

    name = "commit-on-rejected-append"

    def _on_append(self, message):
        log = self.log
        is_rejected = (
            self.role is not Role.LEADER
            and message.log_index >= log.commit
            and log.term(message.log_index) != message.log_term
        )
        super()._on_append(message)
        index = min(message.commit, log.last)
        if is_rejected and index > log.commit:
            self.probe += 1
            log.commit_to(index)


# -- log matching and repair ---------------------------------------------------------------------


class PreviousTermUnchecked(RaftBug):
    """A follower checks that it has an entry at an append's previous index, but not its term.

    Schedule (3 nodes): leader A is isolated and appends writes 10 to 20. B is elected, commits
    entries 10 to 13, and transfers leadership to C. The partition heals. A accepts C's append after
    index 13 and keeps its own entries 10 to 13. It applies and acknowledges them, although no other
    replica has them, and it never applies the committed writes at those indexes.
    """

    name = "previous-term-unchecked"

    def _on_append(self, message):
        log, index = self.log, message.log_index
        if log.commit < index <= log.last and log.term(index) != message.log_term:
            self.probe += 1
            message = replace(message, log_term=log.term(index))
        super()._on_append(message)


# -- persistence ---------------------------------------------------------------------------------


class RepairNotWritten(RaftBug):
    """Truncation does not rewind the durable index, so replacement entries are not written to disk.

    Schedule (3 nodes): leader A is isolated and stores write 10. B is elected and commits other
    entries. After the partition heals, A replaces entry 10 in memory only, and stores the later
    entries and the commit index. A is killed before its next snapshot. After the restart, it
    applies the old entry 10, and serves that divergent value once it is the leader.
    """

    name = "repair-not-written"

    def _merge_entries(self, prev_index, entries):
        log = self.log
        old_stable = log.stable
        super()._merge_entries(prev_index, entries)
        kept = min(old_stable, log.last)
        if kept > log.stable:
            self.probe += 1
            log.stable = log.writing = kept


class RecoveryDropsTail(RaftBug):
    """Recovery discards the stored entries above the stored commit index.

    Schedule (3 nodes): leader A commits and acknowledges a write with B, while C lags. B is killed
    before it learns the commit index, and restarts without the entry. If A is isolated, B and C
    elect a leader without the write. Otherwise, B stops with ``commit-beyond-last``.
    """

    name = "recovery-drops-tail"

    def __init__(self, config, restored, stream):
        commit = restored.hard_state.commit
        entries = tuple(entry for entry in restored.entries if entry.index <= commit)
        super().__init__(config, replace(restored, entries=entries), stream)
        self.probe += len(entries) < len(restored.entries)


# -- snapshots -----------------------------------------------------------------------------------


class SnapshotMatchedByIndex(RaftBug):
    """A follower skips a snapshot if its log reaches the snapshot's index, whatever the term.

    Schedule (3 nodes, frequent snapshots and a short tail): leader A is isolated and appends writes
    10 to 25. B is elected, commits entries 10 to 20 and compacts its log. The partition heals, and
    B sends its snapshot at index 20. A commits and acknowledges its own entries 10 to 20 instead.
    Those writes are lost, and A's state diverges or A stops with ``conflict-below-commit``.
    """

    name = "snapshot-matched-by-index"

    def _log_has(self, meta):
        has_index = meta.index <= self.log.last
        self.probe += has_index != super()._log_has(meta)
        return has_index


class CompactedLogVotesAsEmpty(RaftBug):
    """A voter whose entries are all in its snapshot treats its log as empty, and accepts any log.

    Schedule (3 nodes): C is isolated while A and B commit writes. B takes a snapshot at its last
    entry, and either keeps no tail or restarts. A is killed and the partition heals. B votes for C,
    which is missing the acknowledged writes. B acknowledges C's appends below its commit index or
    stops with ``conflict-below-commit``, and C serves stale values.
    """

    name = "compacted-log-votes-as-empty"

    def accepts_log(self, last_term, last_index):
        accepts = super().accepts_log(last_term, last_index)
        if not accepts and not self.log.entries:
            self.probe += 1
            return True
        return accepts


# -- membership changes --------------------------------------------------------------------------


class RestartWithFounders(PeerBug):
    """A restart takes the first region's voters from the initial configuration, not the snapshot.

    Schedule (5 nodes, of which A, B and C are the first stores): D and E become voters, and A takes
    a snapshot. A restarts with the voters A, B and C. A partition separates A and B from the rest.
    A is elected by B and commits writes with it, while C, D and E commit other writes. After the
    partition heals, one side loses acknowledged writes or stops with ``conflict-below-commit``.
    """

    name = "restart-with-founders"

    def recover(self, stored, raft_class, *, is_new_group=False):
        super().recover(stored, raft_class, is_new_group=is_new_group)
        if self.region_id == FIRST_REGION and stored.snapshot.meta.index:
            raft, founders = self.raft, tuple(self.config.founders)
            if set(raft.voters) != set(founders) or raft.learners or raft.outgoing:
                self._count()
                raft._set_membership(founders, ())


class LearnerCampaigns(RaftBug):
    """A learner campaigns when its election timer expires, and counts its own vote.

    Schedule (voters A, B and C, and learner D): a partition separates C and D from A and B, which
    commit more writes. D is elected with its own vote and C's, although that is not a majority of
    the voters. After the partition heals, C has the highest last term, and replaces the acknowledged
    writes, or A and B stop with ``conflict-below-commit``.
    """

    name = "learner-campaigns"

    def _set_membership(self, voters, learners, outgoing=()):
        super()._set_membership(voters, learners, outgoing)
        if self.node in learners and self.node not in self.electors:
            self.probe += 1
            self.electors += (self.node,)
            self._majorities["vote"] = tuple(
                ((*half, self.node), quorum) for half, quorum in self._majorities["vote"]
            )


# -- leader transfer -----------------------------------------------------------------------------


class TransferVoteSkipsLogCheck(RaftBug):
    """A voter assumes that the target of a leader transfer is up to date, and skips the log check.

    Schedule (3 nodes): A starts a transfer to B, and messages from A to B are delayed by more than
    an election timeout. A cancels the transfer and commits more writes with C. TIMEOUT_NOW then
    reaches B, which is elected without those writes. B replaces them, or the other nodes stop with
    ``conflict-below-commit``.
    """

    name = "transfer-vote-skips-log-check"

    def _on_vote_request(self, message):
        if message.transfer and not self.accepts_log(message.log_term, message.log_index):
            self.probe += 1
            message = replace(message, log_term=self.log.last_term(), log_index=self.log.last)
        super()._on_vote_request(message)


class LeaseAfterCancelledTransfer(RaftBug):
    """A leader renews its lease after a transfer times out, although TIMEOUT_NOW may still arrive.

    Schedule (3 nodes, lease reads): A sends TIMEOUT_NOW to B, and the message is delayed. A cancels
    the transfer and renews its lease with C. Before A replicates another write, it is partitioned
    from B and C, and the message reaches B. C votes for B, because a transfer overrides the lease.
    B acknowledges a write, and A serves the old value under its lease.
    """

    name = "lease-after-cancelled-transfer"

    def _check_quorum(self):
        # After a membership change, a target may ignore TIMEOUT_NOW even without faults.
        has_changed_members = self.pending_conf_index > self._noop_index
        if self.transferee and self._lease_over and not has_changed_members:
            self.probe += self.config.lease_reads
            self._lease_over = False
        return super()._check_quorum()


# -- leases and read index -----------------------------------------------------------------------


class LeaseCountsTicks(RaftBug):
    """A leader measures the age of its lease in ticks, which do not advance during a pause.

    Schedule (3 nodes, lease reads): leader A is paused and partitioned from B and C. B is elected
    and acknowledges a write. A resumes and skips the ticks that it missed, so its lease appears to
    be valid. It serves the old value to a client that can still reach it.
    """

    name = "lease-counts-ticks"
    _renewed_ns = _renewed_tick = 0

    def _renew_lease(self, confirmed_round):
        super()._renew_lease(confirmed_round)
        # On a leader, ``quiet_ticks`` grows by one per tick and is never reset.
        self._renewed_ns, self._renewed_tick = self._now, self.quiet_ticks

    def lease_valid(self, now_ns):
        ticks = self.quiet_ticks - self._renewed_tick + 1  # includes the current partial tick
        valid = super().lease_valid(min(now_ns, self._renewed_ns + ticks * self.config.tick_ns))
        self.probe += valid and now_ns >= self._lease_until_ns
        return valid


class ReadTokenReused(ReadsBug):
    """A follower numbers its read index requests from 1 again after every restart.

    Schedule (3 nodes, follower reads): messages between leader A and follower B are delayed. B
    sends request 1, is killed, and restarts. A grants the request at index 10, and then
    acknowledges write 11 with C. B forwards a new read as request 1, and takes the delayed grant as
    its reply. B serves the read at index 10, which misses the acknowledged write.
    """

    name = "read-token-reused"

    def __init__(self, view, emit):
        super().__init__(view, emit)
        self._last_token = 0
        self._count()


# -- registration --------------------------------------------------------------------------------

_CLASSES = (
    LongestLogWins,
    OldVoteCounted,
    MatchSurvivesReelection,
    CommitOnRejectedAppend,
    PreviousTermUnchecked,
    RepairNotWritten,
    RecoveryDropsTail,
    SnapshotMatchedByIndex,
    CompactedLogVotesAsEmpty,
    RestartWithFounders,
    LearnerCampaigns,
    TransferVoteSkipsLogCheck,
    LeaseAfterCancelledTransfer,
    LeaseCountsTicks,
    ReadTokenReused,
)

for _number, _bug in enumerate(_CLASSES, 1):
    _bug.id = f"H{_number:02}"
    _bug.anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    _bug.finding = Reproduction(share=0)
add_bugs(*_CLASSES)
