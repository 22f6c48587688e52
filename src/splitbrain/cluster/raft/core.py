"""The Raft node: it consumes messages and ticks, and produces :class:`~.types.Ready` batches.

The core performs no I/O, reads no clock and has no threads. The same code therefore runs in virtual
and in real time, and a seed fully determines a run. The code that drives the core is called its
*shell*. The shell calls ``tick`` at regular intervals, ``step`` for each message, and ``propose``
and ``read_index`` for clients. After each call, it processes the resulting work:

    while raft.has_ready():
        ready = raft.ready()
        1. write ready.snapshot, ready.entries, ready.hard_state, in this order, to the log file
        2. send ready.messages                     without waiting for the disk
        3. apply ready.committed, in order         without waiting: they are already durable
           then call raft.applied(index)
        4. once the write (followed by an fsync, if ready.must_sync) AND every earlier Ready are
           complete: send ready.after_persist, then call raft.persisted(ready.number)

Step 4 may happen much later, after further Readys have been taken. Readys complete in order, so one
with nothing to write completes as soon as all earlier ones have.

This example takes a single-node group from its initial state to a committed entry:

    >>> import random
    >>> from splitbrain.cluster.raft.types import RaftConfig, RestoredState
    >>> raft = Raft(RaftConfig(node="a", voters=("a",)), RestoredState(), random.Random(1))
    >>> raft.campaign()
    True
    >>> ready = raft.ready()                  # its own vote must be durable first
    >>> ready.hard_state, ready.must_sync
    (HardState(term=1, vote='a', commit=0), True)
    >>> raft.persisted(ready.number)          # now it is elected
    >>> raft.propose(b"x")
    (2, 1)
    >>> raft.persisted(raft.ready().number)   # both entries are now durable on a majority
    >>> [entry.data for entry in raft.ready().committed]
    [b'', b'x']

In this module, "the paper" is Ongaro and Ousterhout, "In Search of an Understandable Consensus
Algorithm" (2014), and "dissertation" is Ongaro's dissertation of the same year. The flow control
states and rejection hints follow etcd. E stands for ``RaftConfig.election_ticks``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any

import msgspec

from splitbrain.cluster.raft import coverage
from splitbrain.cluster.raft.log import RaftLog
from splitbrain.cluster.raft.progress import Flow, Progress
from splitbrain.cluster.raft.types import (
    ConfChange,
    ConfChangeKind,
    ConfEntry,
    Entry,
    EntryKind,
    HardState,
    Message,
    MessageKind,
    RaftConfig,
    ReadState,
    Ready,
    RestoredState,
    Role,
    Snapshot,
    SnapshotMeta,
    SoftState,
)
from splitbrain.env.random import Stream

PRE_VOTE, PRE_VOTE_REPLY = MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_REPLY
VOTE, VOTE_REPLY = MessageKind.VOTE, MessageKind.VOTE_REPLY
APPEND, APPEND_REPLY = MessageKind.APPEND, MessageKind.APPEND_REPLY
HEARTBEAT, HEARTBEAT_REPLY = MessageKind.HEARTBEAT, MessageKind.HEARTBEAT_REPLY
SNAPSHOT, TIMEOUT_NOW = MessageKind.SNAPSHOT, MessageKind.TIMEOUT_NOW
FOLLOWER, CANDIDATE, LEADER = Role.FOLLOWER, Role.CANDIDATE, Role.LEADER
ADD_VOTER, REMOVE = ConfChangeKind.ADD_VOTER, ConfChangeKind.REMOVE

MAX_PENDING_READS = 1 << 16
MAX_OPEN_ROUNDS = 1 << 12

_MATCH, _ACKED, _ACTIVE = map(attrgetter, ("match", "acked_round", "active"))


class Raft:
    """One member of one Raft group.

    A shell may read these attributes: ``role``, ``term``, ``vote``, ``leader``, ``voters``,
    ``learners``, ``outgoing``, ``commit``, ``last_index``, ``first_index``, ``applied_index``,
    ``snapshot`` and ``snapshot_wanted``. When ``snapshot_wanted`` is set, a new member needs a
    snapshot taken after it was added, and the shell should call ``compact``.

    Methods may be called in any order, but are not reentrant. The small private methods double as
    extension points: a seeded bug is a subclass that overrides one of them.
    """

    # With so many attributes, slots are faster than a dictionary.
    __slots__ = (
        *("config", "election_elapsed", "electors", "heartbeat_elapsed", "leader", "learners"),
        *("log", "node", "outgoing", "peers", "pending_conf_index", "progress", "quiet_ticks"),
        *("role", "snapshot", "snapshot_wanted", "stream", "term", "timeout_ticks"),
        *("transferee", "vote", "voters", "votes", "_after_persist", "_broadcast_commit"),
        *("_broadcast_entries", "_commit_to_store", "_commit_write"),
        *("_unapplied_conf", "_confirmed_round", "_dropped_reads", "_lease_until_ns"),
        *("_durable_term", "_durable_vote", "_elections_lost", "_previous_hard_state"),
        *("_majorities", "_messages", "_noop_index", "_now", "_ready_number", "_pending_reads"),
        *("_promise_ns", "_promised_until_ns", "_read_states", "_round", "_round_elapsed"),
        *("_sent_rounds", "_urgent_index", "_vote_writes", "_lease_over", "_restored_term"),
        *("_round_requested", "_snapshot_to_install", "_previous_soft_state", "_transfer_sent"),
    )

    def __init__(self, config: RaftConfig, restored: RestoredState, stream: Stream) -> None:
        hard_state, snapshot = restored.hard_state, restored.snapshot
        meta = snapshot.meta
        self.config, self.node, self.stream = config, config.node, stream
        self.term, self.vote = hard_state.term, hard_state.vote
        self._restored_term = hard_state.term
        self.log = RaftLog(meta, restored.entries, config.assertions_off)
        self.log.commit_to(hard_state.commit)
        self.snapshot = snapshot if meta.index else None
        self.snapshot_wanted = False
        # Ticks since this node last heard from ANY leader. A leader's lease depends on this
        # counter, so role and term changes do not reset it. A restarted node may have heard from a
        # leader just before it stopped, so with leases enabled it starts at 0 and grants no vote
        # for one election timeout. Without leases, that wait would only delay failover after a
        # restart.
        may_have_promised = config.lease_reads and not restored.is_new_group
        self.quiet_ticks = 0 if may_have_promised else config.election_ticks
        # The most recent reading of the node's monotonic clock. Only leases use it.
        self._now = self._promised_until_ns = 0
        self._promise_ns = 0
        if config.lease_reads:
            self._promise_ns = (config.election_ticks - 1) * config.tick_ns
        # The contents of the next Ready, and the state that the previous one reported.
        self._ready_number = 0
        self._messages: list[Message] = []
        self._after_persist: list[Message] = []
        self._read_states: tuple[ReadState, ...] = ()
        self._dropped_reads: tuple[bytes, ...] = ()
        self._snapshot_to_install: Snapshot | None = None
        self._previous_hard_state = (self.term, self.vote, self.log.commit)
        self._previous_soft_state = ("", FOLLOWER)
        # Writes of the term and vote that are not yet durable, as (Ready number, term, vote).
        self._vote_writes: deque[tuple[int, int, str]] = deque()
        self._durable_term, self._durable_vote = self.term, self.vote
        self._unapplied_conf: deque[Entry] = deque()  # committed but not yet applied
        self.role = FOLLOWER
        self._elections_lost = 0  # since the last contact with a leader
        # Each read's (round to be confirmed, commit index, context).
        self._pending_reads: deque[tuple[int, int, bytes]] = deque()
        self._become_follower(self.term, "")
        if meta.index:
            self._set_membership(meta.voters, meta.learners, meta.outgoing)
        else:
            self._set_membership(config.voters, config.learners)

    def _reset(self, term: int) -> None:
        """Reset all role-specific state."""
        if term != self.term:
            self.term, self.vote = term, ""
        self.leader = ""
        self.election_elapsed = self.heartbeat_elapsed = 0
        self.timeout_ticks = self._draw_timeout()
        # Candidate state.
        self.votes: dict[str, bool] = {}
        # Leader state: replication progress, membership changes and leader transfer.
        self.progress: dict[str, Progress] = {}
        self.pending_conf_index = self._noop_index = self._urgent_index = 0
        self.transferee = ""
        self._transfer_sent = self._lease_over = False
        self._broadcast_entries = self._broadcast_commit = False
        # A commit index that must be persisted first, and the number of the Ready that writes it.
        self._commit_to_store = self._commit_write = 0
        # Heartbeat rounds, the (number, send time) of rounds that may extend the lease, and reads.
        self._round = self._confirmed_round = self._round_elapsed = 0
        self._round_requested = False
        self._sent_rounds: deque[tuple[int, int]] = deque()
        self._lease_until_ns = 0
        if self._pending_reads:
            coverage.READS_DROPPED.reached()
        self._dropped_reads += tuple(context for _, _, context in self._pending_reads)
        self._pending_reads.clear()

    def _draw_timeout(self) -> int:
        """Choose an election timeout, which is random unless a fixed one is configured.

        After lost elections, a growing random amount is added to a fixed timeout. Otherwise, nodes
        with equal timeouts would split the vote forever and, without pre-vote, the node with the
        shortest timeout could keep disrupting an election that it cannot win.
        """
        fixed_ticks, ticks = self.config.election_timeout_ticks, self.config.election_ticks
        if fixed_ticks is None:
            return self.stream.randrange(ticks, 2 * ticks)
        if self.role is CANDIDATE:
            self._elections_lost += 1
        elif self._elections_lost < 2:
            return fixed_ticks
        return fixed_ticks + self.stream.randrange(ticks // 2 * self._elections_lost + 1)

    def _become_follower(self, term: int, leader: str) -> None:
        self._reset(term)
        self.role, self.leader = FOLLOWER, leader

    def _become_leader(self) -> None:
        """Become the leader and append a no-op. Older entries and reads wait for it to commit."""
        log = self.log
        self._reset(self.term)
        self.role, self.leader = LEADER, self.node
        self._elections_lost = 0
        for name in self.peers:
            self.progress[name] = Progress(log.last + 1)
        self.progress[self.node] = Progress(log.last + 1, match=log.stable, active=True)
        self.pending_conf_index = log.last
        self._noop_index = self._urgent_index = log.last + 1
        self._append(EntryKind.EMPTY, b"")

    # -- messages and ticks ----------------------------------------------------------------------

    def step(self, message: Message, now_ns: int) -> None:
        """Handle a message, which may be late, duplicated or reordered, but never corrupted."""
        if now_ns > self._now:
            self._now = now_ns
        if message.term != self.term and not self._compare_terms(message):
            return
        kind = message.kind
        if kind is HEARTBEAT:
            self._on_heartbeat(message)
        elif kind is HEARTBEAT_REPLY:
            self._on_heartbeat_reply(message)
        elif kind is APPEND:
            self._on_append(message)
        elif kind is APPEND_REPLY:
            self._on_append_reply(message)
        elif kind is VOTE or kind is PRE_VOTE:
            self._on_vote_request(message)
        elif kind is VOTE_REPLY or kind is PRE_VOTE_REPLY:
            self._on_vote_reply(message)
        elif kind is SNAPSHOT:
            self._on_snapshot(message)
        else:
            self._on_timeout_now()

    def _compare_terms(self, message: Message) -> bool:
        """Handle a message from a different term. Return False if the message is dropped.

        A higher term makes this node a follower. However, while this node is in contact with a
        leader, it drops vote requests without replying, so that a node that has lost contact cannot
        disrupt the group. Neither a pre-vote request nor its grant changes the term, although both
        carry the term of the election that would follow.
        """
        kind = message.kind
        if message.term < self.term:
            self._reply_to_lower_term(message)
            return False
        if kind is VOTE or kind is PRE_VOTE:
            if not message.transfer and self.in_lease():
                coverage.VOTE_IN_LEASE.reached()
                return False
            if kind is PRE_VOTE:
                return True
        elif kind is PRE_VOTE_REPLY and not message.reject:
            return True
        is_from_leader = kind is APPEND or kind is HEARTBEAT or kind is SNAPSHOT
        if self.role is LEADER:
            coverage.DEPOSED.reached()
            if self.log.commit < self.log.last:
                coverage.DEPOSED_UNCOMMITTED.reached()
        self._become_follower(message.term, message.sender if is_from_leader else "")
        return True

    def _reply_to_lower_term(self, message: Message) -> None:
        """Send the current term to a stale leader or pre-candidate.

        Without the reply to a stale leader, a node whose term increased while it was isolated could
        never rejoin, because it rejects the leader's messages and its own vote requests are
        dropped. All other messages from a lower term are obsolete.
        """
        kind = message.kind
        if kind is APPEND or kind is HEARTBEAT:
            coverage.OLD_LEADER.reached()
            if self.config.check_quorum or self.config.pre_vote:
                self._send(APPEND_REPLY, message.sender)
        elif kind is PRE_VOTE:
            self._reject_vote(message)

    def tick(self, now_ns: int) -> None:
        """Advance the timers by one tick. ``now_ns`` is the node's monotonic clock."""
        if now_ns > self._now:
            self._now = now_ns
        self.election_elapsed += 1
        self.quiet_ticks += 1
        if self.role is not LEADER:
            if self.election_elapsed >= self.timeout_ticks:
                self.election_elapsed = 0
                self.campaign()
            return
        if self.election_elapsed >= self.config.election_ticks:
            self.election_elapsed = 0
            if not self._check_quorum():
                return
        self.heartbeat_elapsed += 1
        self._round_elapsed += 1
        # If a round has still not confirmed its reads, its heartbeats may have been lost.
        reads_are_late = self._pending_reads and self._round_elapsed > 1
        if reads_are_late or self.heartbeat_elapsed >= self.config.heartbeat_ticks:
            self._send_heartbeats()

    def _send(self, kind: MessageKind, to: str, log_index: int = 0, commit: int = 0) -> None:
        """Queue a small message that does not have to wait for the disk."""
        self._messages.append(Message(kind, self.node, to, self.term, log_index, 0, commit))

    # -- elections: the paper, 5.2 and 5.4.1; pre-vote: dissertation, 9.6 ------------------------

    def campaign(self) -> bool:
        """Start an election as if the election timer had expired. Return False if that is forbidden.

        With lease reads, a node must not campaign within E ticks of hearing from a leader. Voting
        for itself would break the guarantee that the leader's lease depends on.
        """
        if self.role is LEADER or not self._may_campaign():
            return False
        if self.config.lease_reads and self.in_lease():
            return False
        if self.role is Role.CANDIDATE:
            coverage.CANDIDATE_AGAIN.reached()
        if self.config.pre_vote:
            coverage.PRE_VOTE.reached()
            # Request votes without incrementing the term, which would depose the current leader.
            self._reset(self.term)
            self.role = Role.PRE_CANDIDATE
            self._request_votes(PRE_VOTE, self.term + 1)
            self._count_vote(self.node, granted=True)
        else:
            self._start_election()
        return True

    def _may_campaign(self) -> bool:
        """Whether this node is a voter with its snapshot installed and an up-to-date membership.

        A membership change takes effect when it is applied. If one is committed but not yet applied
        locally, this node's idea of a majority may be wrong.
        """
        log = self.log
        if self.node not in self.electors or log.stable < log.offset:
            return False
        unapplied_entries = log.entries[log.applied - log.offset : log.commit - log.offset]
        if any(entry.kind is EntryKind.CONF for entry in unapplied_entries):
            coverage.CANNOT_CAMPAIGN.reached()
            return False
        return True

    def _start_election(self, *, transfer: bool = False) -> None:
        """Increment the term, vote for this node, and request the other voters' votes.

        Like any other vote, the node's own vote only counts once it is durable. See ``persisted``.
        """
        self._reset(self.term + 1)
        self.vote = self.node
        self.role = Role.CANDIDATE
        coverage.CANDIDATE.reached()
        self._request_votes(VOTE, self.term, transfer=transfer)

    def _request_votes(self, kind: MessageKind, term: int, *, transfer: bool = False) -> None:
        """Queue vote requests. A VOTE waits until the own vote is durable, but a PRE_VOTE does not."""
        last, last_term = self.log.last, self.log.last_term()
        queue = self._messages if kind is PRE_VOTE else self._after_persist
        queue += [
            Message(kind, self.node, name, term, last, last_term, transfer=transfer)
            for name in self.peers
            if name in self.electors
        ]

    def _on_vote_request(self, message: Message) -> None:
        """Handle a VOTE for the current term, or a PRE_VOTE for the current or a higher term."""
        is_pre_vote = message.kind is PRE_VOTE
        sender = message.sender
        can_vote = (
            self.vote == sender
            or (not self.vote and not self.leader)
            or (is_pre_vote and message.term > self.term)
        )
        hears_leader = self.in_lease() and not message.transfer
        up_to_date = self.accepts_log(message.log_term, message.log_index)
        if not can_vote or hears_leader or not up_to_date:
            if not is_pre_vote and self.vote not in ("", sender):
                coverage.VOTE_TAKEN.reached()
                if message.term == self._restored_term:
                    coverage.VOTED_BEFORE_RESTART.reached()
            elif not up_to_date:
                coverage.VOTE_LOG_BEHIND.reached()
            self._reject_vote(message)
        elif is_pre_vote:
            self._messages.append(Message(PRE_VOTE_REPLY, self.node, sender, message.term))
        else:
            coverage.VOTED.reached()
            if message.transfer and self.in_lease():
                coverage.TRANSFER_IN_LEASE.reached()
            self.vote = sender
            self.election_elapsed = 0
            self._send_vote_grant(message)

    def accepts_log(self, last_term: int, last_index: int) -> bool:
        """Whether a log with this last entry is at least as up to date as this node's log."""
        return (last_term, last_index) >= (self.log.last_term(), self.log.last)

    def in_lease(self) -> bool:
        """Whether this node heard from a leader less than E ticks ago, so no election is needed.

        The limit is E rather than the randomized timeout, because a leader's lease assumes E at
        every follower. Other implementations also require the leader to be known. That condition is
        omitted on purpose: a late reply can move a node to a higher term and make it forget its
        leader, while that leader still holds a lease that depends on this node.

        A lease depends on the *duration* of E - 1 ticks, which counting ticks does not guarantee.
        After a pause, an overdue tick may fire right after the heartbeat, with the next tick right
        behind it. With leases enabled, the clock is therefore checked as well.
        """
        return self.config.check_quorum and (
            self.role is LEADER
            or self.quiet_ticks < self.config.election_ticks
            or self._now < self._promised_until_ns
        )

    def _send_vote_grant(self, message: Message) -> None:
        """Grant a vote. The vote must be durable *before* the candidate receives it."""
        self._after_persist.append(Message(VOTE_REPLY, self.node, message.sender, message.term))

    def _reject_vote(self, message: Message) -> None:
        kind = PRE_VOTE_REPLY if message.kind is PRE_VOTE else VOTE_REPLY
        self._messages.append(Message(kind, self.node, message.sender, self.term, reject=True))

    def _on_vote_reply(self, message: Message) -> None:
        """Handle a vote reply. A granted pre-vote has the requested term, a rejection the voter's."""
        if message.kind is VOTE_REPLY:
            counts = self.role is Role.CANDIDATE
        else:
            is_current = message.reject or message.term == self.term + 1
            counts = self.role is Role.PRE_CANDIDATE and is_current
        if counts:
            self._count_vote(message.sender, granted=not message.reject)
        elif not message.reject:
            coverage.VOTE_LATE.reached()

    def _count_vote(self, voter: str, *, granted: bool) -> None:
        """Count the first reply from each voter.

        In a joint configuration, a candidate needs a majority of both halves, and loses as soon as
        either becomes impossible.
        """
        if voter not in self.electors:
            return
        votes = self.votes
        votes.setdefault(voter, granted)
        won = True
        for half, quorum in self._majorities["vote"]:
            yes = sum(votes.get(name, False) for name in half)
            no = sum(not votes.get(name, True) for name in half)
            if no > len(half) - quorum:
                coverage.ELECTION_LOST.reached()
                self._become_follower(self.term, "")
                return
            won = won and yes >= quorum
            if yes >= quorum and not won:
                coverage.JOINT_HALF_WON.reached()
        if not won:
            return
        if self.role is Role.PRE_CANDIDATE:
            self._start_election()
        else:
            coverage.ELECTED.reached()
            self._become_leader()

    # -- check-quorum and leader transfer: dissertation, 6.2 and 3.10 ----------------------------

    def _check_quorum(self) -> bool:
        """Check that a majority replied in the last E ticks. If not, step down and return False.

        A leader without a majority therefore steps down after E to 2E ticks. This check also
        cancels an unfinished leader transfer, and abandons a snapshot that has not been
        acknowledged for two periods and may have been lost.
        """
        if self.transferee:
            coverage.TRANSFER_CANCELLED.reached()
        self.transferee = ""
        self._transfer_sent = False
        if self.config.check_quorum and not self._majority_value("contact", _ACTIVE):
            coverage.QUORUM_LOST.reached()
            self._become_follower(self.term, "")
            return False
        self._advance_commit()  # restarts the transfer if a commit is waiting for a successor
        for name, peer in self.progress.items():
            peer.active = name == self.node
            if peer.flow is Flow.SNAPSHOT:
                peer.snapshot_periods += 1
                if peer.snapshot_periods >= 2:
                    coverage.SNAPSHOT_LOST.reached()
                    peer.pending_snapshot = 0
                    peer.probe()
        return True

    def transfer_leader(self, to: str) -> bool:
        """Transfer leadership to ``to``: bring its log up to date, then make it campaign immediately.

        Proposals are rejected until the transfer completes, or for at most E ticks. A transfer to
        another target replaces this one.

        Returns:
            False if the transfer cannot start, because this node is not the leader, or because
                ``to`` is this node, is not a voter, or is waiting for a snapshot.
        """
        if self.role is not LEADER or to == self.node or to not in self.voters:
            return False
        progress = self.progress[to]
        if progress.flow is Flow.SNAPSHOT:
            return False
        if to == self.transferee:
            return True
        coverage.TRANSFER_STARTED.reached()
        self.transferee = to
        self._transfer_sent = False
        self.election_elapsed = 0
        if progress.match < self.log.last:
            coverage.TRANSFER_LAGS.reached()
            self._send_append(to, progress, send_if_empty=False)
        else:
            self._maybe_send_timeout_now(progress)
        return True

    def _maybe_send_timeout_now(self, progress: Progress) -> None:
        """Send TIMEOUT_NOW once the target has the whole log. This ends the lease."""
        if progress.match == self.log.last and not self._transfer_sent:
            self._transfer_sent = self._lease_over = True
            self._lease_until_ns = 0
            coverage.TRANSFER_SENT.reached()
            self._send(TIMEOUT_NOW, self.transferee)

    def _on_timeout_now(self) -> None:
        """Campaign without a pre-vote. The ``transfer`` flag makes voters ignore the lease."""
        if self.role is FOLLOWER and self._may_campaign():
            coverage.TRANSFER_RECEIVED.reached()
            self._start_election(transfer=True)
        else:
            coverage.TRANSFER_IGNORED.reached()

    # -- the log, on a leader: the paper, 5.3 and 5.4 --------------------------------------------

    def propose(self, data: bytes, *, urgent: bool = False) -> tuple[int, int] | None:
        """Append ``data`` to the log, if this node is the leader.

        With ``urgent``, the other members are notified as soon as the entry is committed, so that
        they can apply it promptly.

        Returns:
            The entry's (index, term). The entry is committed if an entry with that index and term
                is ever applied, and lost if an entry of another term is applied at that index. None
                if the proposal was rejected *before* it was appended, in which case it definitely
                has no effect. This happens if the node is not the leader, a leader transfer is in
                progress, or too many entries are uncommitted.
        """
        log = self.log
        if (
            self.role is not LEADER
            or self.transferee
            or log.last - log.commit >= self.config.max_uncommitted
        ):
            if self.role is LEADER:
                point = (
                    coverage.TRANSFER_REJECTS_WRITE
                    if self.transferee
                    else coverage.TOO_MUCH_UNCOMMITTED
                )
                point.reached()
            return None
        index = self._append(EntryKind.NORMAL, data)
        if urgent:
            self._urgent_index = index
        return index, self.term

    def may_ack_early(self, index: int) -> bool:
        """Whether a write may be acknowledged before ``index`` commits. Always False here.

        The shell calls this right after ``propose``. A seeded bug overrides it.
        """
        return False

    def _append(self, kind: EntryKind, data: bytes) -> int:
        """Append an entry to the leader's log. It is sent with the next Ready."""
        index = self.log.last + 1
        self.log.append(Entry(index, self.term, kind, data))
        self._broadcast_entries = True
        return index

    def _send_append(self, to: str, progress: Progress, *, send_if_empty: bool) -> None:
        """Send appends until the peer's window is full or the end of the log is reached.

        With ``send_if_empty``, send at least one append, even if it has no entries.
        """
        if progress.paused or progress.flow is Flow.SNAPSHOT:
            return
        log, config = self.log, self.config
        while True:
            first = progress.next
            if first > log.last and not send_if_empty:
                return
            term = log.term(first - 1)
            if term < 0:
                self._send_snapshot(to, progress)
                return
            window_full = (
                progress.flow is Flow.REPLICATE
                and len(progress.inflight) >= config.max_inflight
            )
            entries: tuple[Entry, ...] = ()
            if first <= log.last and not window_full:
                entries = log.slice(
                    first, config.max_entries_per_append, config.max_bytes_per_append
                )
            self._messages.append(
                Message(APPEND, self.node, to, self.term, first - 1, term, log.commit, entries)
            )
            progress.note_sent(len(entries), config.max_inflight)
            progress.commit_sent = log.commit
            send_if_empty = False
            if progress.paused or not entries:
                return

    def _send_snapshot(self, to: str, progress: Progress) -> None:
        """Send a snapshot to an active peer that needs entries which have been compacted.

        A node rejects a snapshot whose membership does not include it. If the current snapshot
        predates the peer, the shell must take a new one, and the next heartbeat reply triggers
        another attempt.
        """
        snapshot = self.snapshot
        if not progress.active or snapshot is None:
            return
        if to not in snapshot.meta.members:
            coverage.SNAPSHOT_TOO_OLD.reached()
            self.snapshot_wanted = True
            return
        coverage.SNAPSHOT_SENT.reached()
        self._messages.append(Message(SNAPSHOT, self.node, to, self.term, snapshot=snapshot))
        progress.wait_for_snapshot(snapshot.meta.index)

    def _on_append_reply(self, message: Message) -> None:
        progress = self.progress.get(message.sender)
        if progress is None:
            return
        progress.active = True
        if message.reject:
            self._on_append_rejected(message, progress)
            return
        index = message.log_index
        was_paused = progress.paused or progress.flow is Flow.SNAPSHOT
        match_advanced = progress.update_match(index)
        if not match_advanced and (progress.match != index or progress.flow is not Flow.PROBE):
            return
        if progress.flow is Flow.REPLICATE:
            progress.free_inflight(index)
        elif progress.flow is Flow.PROBE or progress.match >= self.log.offset:
            progress.replicate()
        if index > self.log.commit:
            self._advance_commit()
        # A paused peer has missed the broadcast of an urgent commit, unless that is still pending.
        missed_urgent_commit = progress.commit_sent < self._urgent_index <= self.log.commit
        send_if_empty = was_paused and missed_urgent_commit and not self._broadcast_commit
        if send_if_empty or progress.next <= self.log.last:
            self._send_append(message.sender, progress, send_if_empty=send_if_empty)
        if message.sender == self.transferee:
            self._maybe_send_timeout_now(progress)

    def _on_append_rejected(self, message: Message, progress: Progress) -> None:
        """Move ``next`` back to where the logs may match, skipping whole terms, and resend."""
        hint = message.hint_index
        if message.hint_term > 0:
            hint, _ = self.log.find_conflict_by_term(hint, message.hint_term)
        if progress.back_off(message.log_index, hint):
            if progress.flow is Flow.REPLICATE:
                progress.probe()
            self._send_append(message.sender, progress, send_if_empty=True)

    def _advance_commit(self) -> None:
        """Commit the entries that are durable on a majority.

        The leader's own ``match`` covers only its durable entries, and learners do not count. As in
        TiKV, the other members learn the new commit index from the next append or heartbeat. A
        separate message would double the number of messages per write, so only urgent entries get
        one.
        """
        log, index = self.log, self._majority_value("commit", _MATCH)
        if index <= log.commit:
            return
        if not self._may_commit(index):
            coverage.OLD_TERM_ON_MAJORITY.reached()
        elif log.commit >= self.pending_conf_index or self._may_commit_changes(index):
            self._commit(index)

    def _may_commit_changes(self, index: int) -> bool:
        """Whether ``index`` can be committed now, given the membership changes up to it.

        The commit index of a membership change must first be durable on a member that remains. The
        removed members, which may be a majority of the old configuration, shut down as soon as they
        learn of the commit. If a remaining member then forgot the commit in a power loss, it would
        wait for their votes forever. The leader therefore persists the commit index first. If the
        change removes the leader itself, it transfers leadership, and its successor commits the
        change.
        """
        log = self.log
        entries = log.entries[log.commit - log.offset : index - log.offset]
        changes = [entry for entry in entries if entry.kind is EntryKind.CONF]
        if not changes:
            return True
        remaining_voters = self._electors_after(
            msgspec.msgpack.decode(changes[-1].data, type=ConfEntry)
        )
        if self.node in remaining_voters:
            self._commit_to_store = self._commit_to_store or index
        elif not self.transferee:
            progress = self.progress
            self.transfer_leader(
                max(
                    remaining_voters,
                    key=lambda name: (progress[name].active, progress[name].match),
                )
            )
        return False

    def _commit(self, index: int) -> None:
        self._broadcast_commit |= self.log.commit < self._urgent_index
        self.log.commit_to(index)

    def tell_commit(self, to: str) -> None:
        """Send the commit index to ``to``, where a read is waiting for it, unless already sent."""
        progress = self.progress.get(to)
        if progress is not None and progress.commit_sent < self.log.commit:
            self._send_append(to, progress, send_if_empty=True)

    def _may_commit(self, index: int) -> bool:
        """Whether ``index`` is from the current term, so that counting replicas can commit it.

        A later leader may overwrite an older entry even if a majority has it (the paper, 5.4.2 and
        figure 8). Such an entry is committed together with the next entry of the current term.
        """
        return self.log.term(index) == self.term

    # -- the log, on a follower ------------------------------------------------------------------

    def _follow_leader(self, sender: str) -> bool:
        """Follow the sender of a message as the leader of the current term.

        Return False if this node is itself the leader of that term.
        """
        role = self.role
        if role is LEADER:
            return False
        if role is not FOLLOWER:
            self._become_follower(self.term, sender)
        self.leader = sender
        self._elections_lost = 0
        self.election_elapsed = self.quiet_ticks = 0
        self._promised_until_ns = self._now + self._promise_ns
        return True

    def _on_append(self, message: Message) -> None:
        sender = message.sender
        if not self._follow_leader(sender):
            return
        log, prev_index = self.log, message.log_index
        if prev_index < log.commit:
            coverage.APPEND_OLD.reached()
            log.check_committed(prev_index, message.log_term, message.entries)
            self._send_append_ack(sender, log.commit)
        elif log.term(prev_index) == message.log_term:
            last_new_index = prev_index + len(message.entries)
            self._merge_entries(prev_index, message.entries)
            log.commit_to(min(last_new_index, message.commit))
            self._send_append_ack(sender, last_new_index)
        else:
            log.check_committed(prev_index, message.log_term, ())
            coverage.LOGS_DIFFER.reached()
            # Reject the append, with a hint at the last index where the logs may match.
            hint_index, hint_term = log.find_conflict_by_term(prev_index, message.log_term)
            self._messages.append(
                Message(
                    APPEND_REPLY,
                    self.node,
                    sender,
                    self.term,
                    prev_index,
                    reject=True,
                    hint_index=hint_index,
                    hint_term=hint_term,
                )
            )

    def _merge_entries(self, prev_index: int, entries: tuple[Entry, ...]) -> None:
        """Append new entries, truncating the log only from the first entry whose *term* differs.

        Matching entries are kept, and so are the entries after them. The append may be a delayed
        one, and those later entries may already have been acknowledged.
        """
        log = self.log
        for position, entry in enumerate(entries):
            if log.term(entry.index) != entry.term:
                if entry.index <= log.last:
                    self._note_truncation(entry.index)
                    log.truncate(entry.index)
                log.extend(entries[position:])
                return
        if entries and entries[-1].index < log.last:
            coverage.APPEND_INSIDE.reached()

    def _note_truncation(self, first: int) -> None:
        log = self.log
        coverage.TRUNCATED.reached()
        if first <= log.stable:
            coverage.TRUNCATED_DURABLE.reached()
        if any(entry.kind is EntryKind.CONF for entry in log.entries[first - log.offset - 1 :]):
            coverage.TRUNCATED_CONF.reached()

    def _send_append_ack(self, to: str, index: int) -> None:
        """Acknowledge that the log up to ``index`` is durable and matches the leader's.

        The acknowledgment waits for the disk, so a later leader may truncate these entries before
        it is sent. That is safe, because the entries were in this log before the node voted in or
        learned of a later term, and writes reach the disk in order. If the entries were committed,
        any later leader that this node voted for has them.
        """
        self._after_persist.append(Message(APPEND_REPLY, self.node, to, self.term, index))

    def _on_snapshot(self, message: Message) -> None:
        snapshot = message.snapshot
        if snapshot is None or not self._follow_leader(message.sender):
            return
        log, meta = self.log, snapshot.meta
        if self._wants_snapshot(meta) and self.node in meta.members:
            if self._log_has(meta):
                coverage.SNAPSHOT_NEEDLESS.reached()
                log.commit_to(meta.index)  # the log has all entries, so no install is needed
            else:
                coverage.SNAPSHOT_RESTORED.reached()
                if log.last > log.commit:
                    coverage.SNAPSHOT_OVER_TAIL.reached()
                if meta.outgoing:
                    coverage.SNAPSHOT_JOINT.reached()
                log.restore(meta, self._ready_number + 1)
                self.snapshot = self._snapshot_to_install = snapshot
                self._unapplied_conf.clear()
                self._set_membership(meta.voters, meta.learners, meta.outgoing)
        elif meta.index <= log.commit:
            coverage.SNAPSHOT_LATE.reached()
        self._send_append_ack(message.sender, log.commit)

    def _wants_snapshot(self, meta: SnapshotMeta) -> bool:
        """Whether the snapshot is new enough. An older one would undo committed entries."""
        return meta.index > self.log.commit

    def _log_has(self, meta: SnapshotMeta) -> bool:
        """Whether this log already has all entries that the snapshot covers."""
        return self.log.term(meta.index) == meta.term

    def append_committed(
        self, prev_index: int, prev_term: int, entries: tuple[Entry, ...]
    ) -> bool:
        """Append committed ``entries`` that follow the entry (prev_index, prev_term).

        This is for a shell that has obtained the entries from another group's log. Return False if
        they do not continue this log. Only the leader can then fill the gap, with entries or a
        snapshot.
        """
        log, last = self.log, entries[-1]
        if last.index <= log.commit:
            return True
        if log.term(last.index) != last.term:
            if prev_index < log.offset:  # compacted entries are committed, so they match
                entries = tuple(entry for entry in entries if entry.index > log.offset)
                prev_index, prev_term = log.offset, log.offset_term
            if log.term(prev_index) != prev_term:
                coverage.LEARNED_GAP.reached()
                return False
            coverage.LEARNED.reached()
            if self.role is not FOLLOWER or last.term > self.term:
                self._become_follower(max(self.term, last.term), "")
            self._merge_entries(prev_index, entries)
        log.commit_to(last.index)
        return True

    # -- heartbeats, ReadIndex, lease: dissertation, 6.4 -----------------------------------------
    #
    # Heartbeats are sent in numbered *rounds*, and each reply echoes the number. Once a majority
    # has replied to round r or a later one in this term, no later leader existed when round r was
    # *sent*. This has two uses:
    #
    # - A read that arrived before round r was sent can be served at the commit index from when it
    #   arrived. Reads that arrive while a round is in flight share the next round. Such a round is
    #   sent only to the majority that has recently replied fastest. If one of those members does
    #   not reply, a heartbeat is broadcast to all members after two ticks.
    # - The leader holds a lease, and can read locally, for some time after round r was sent. The
    #   lease is shorter than the time for which the members that replied withhold their votes. It
    #   starts when the round is sent, because the replies may have been delayed.
    #
    # Both require a committed entry in the current term. Until then, a new leader cannot be sure
    # which entries its predecessors have committed.

    def read_index(self, context: bytes, now_ns: int) -> bool:
        """Start a linearizable read.

        A later Ready either contains a :class:`ReadState` with this ``context``, or lists the
        context in ``dropped_reads``.

        Returns:
            False if the read cannot start, because this node is not the leader, no entry of the
                current term is committed yet, or too many reads are pending. The caller may retry
                on this node or another.
        """
        if now_ns > self._now:
            self._now = now_ns
        if self.role is not LEADER:
            return False
        if not self._own_term_committed():
            coverage.READ_TOO_EARLY.reached()
            return False
        if len(self._pending_reads) >= MAX_PENDING_READS:
            return False
        self._await_round(self.log.commit, context)
        return True

    def _await_round(self, index: int, context: bytes) -> None:
        """Queue a read for the next round. A round that is already in flight cannot confirm it."""
        self._pending_reads.append((self._round + 1, index, context))
        self._round_requested = self._pending_reads[0][0] > self._round

    def _own_term_committed(self) -> bool:
        return self.log.commit >= self._noop_index

    def lease_valid(self, now_ns: int) -> bool:
        """Whether the leader may serve a read locally now, without confirmation from a majority.

        ``now_ns`` must be read *after* the state that the read returns, or atomically with it. The
        first entry of the current term must also have been applied, so that the state includes
        everything that earlier leaders acknowledged.
        """
        if now_ns >= self._lease_until_ns > 0:
            coverage.LEASE_LAPSED.reached()
        return (
            now_ns < self._lease_until_ns
            and self.is_caught_up_leader
            and not self._lease_over
            and not self.transferee
        )

    def _send_heartbeats(self) -> None:
        """Send a heartbeat round to all peers, which prevents elections and detects lost appends."""
        self.heartbeat_elapsed = 0
        for name in self.peers:
            self.progress[name].heartbeat_awaited = True
        self._send_round(self.peers)

    def _quickest_majority(self) -> dict[str, None]:
        """Return the fastest peers that form a majority together with this node.

        In a joint configuration, they form a majority of each half.
        """
        progress = self.progress
        quickest: dict[str, None] = {}
        for half, quorum in self._majorities["contact"]:
            other_voters = [name for name in half if name != self.node]
            other_voters.sort(key=lambda name: progress[name].quick_round, reverse=True)
            quickest |= dict.fromkeys(other_voters[: quorum - (len(half) - len(other_voters))])
        return quickest

    def _send_round(self, peers: Iterable[str]) -> None:
        """Send a heartbeat to each of ``peers``, with the commit index capped at its ``match``."""
        self._round_requested = False
        self._round_elapsed = 0
        self._round += 1
        if self.config.lease_reads and len(self._sent_rounds) < MAX_OPEN_ROUNDS:
            # The shell sends the round at ``_now`` or later.
            self._sent_rounds.append((self._round, self._now))
        commit = self.log.commit
        for name in peers:
            self._send(HEARTBEAT, name, self._round, min(commit, self.progress[name].match))
        if any(quorum <= 1 for _, quorum in self._majorities["contact"]):
            self._confirm_rounds()

    def _on_heartbeat(self, message: Message) -> None:
        if self._follow_leader(message.sender):
            self.log.commit_to(message.commit)
            self._send(HEARTBEAT_REPLY, message.sender, message.log_index)

    def _on_heartbeat_reply(self, message: Message) -> None:
        """Mark the peer as active, resume any stuck appends, and count its reply toward the round.

        If the window is full, an empty append is sent anyway. If all appends in flight were lost,
        the peer rejects this one, which returns it to PROBE. This is done only once per broadcast
        heartbeat. Read rounds are so frequent that outstanding appends are usually in flight rather
        than lost.
        """
        progress = self.progress.get(message.sender)
        if progress is None:
            return
        progress.active = True
        if progress.heartbeat_awaited:
            progress.heartbeat_awaited = progress.paused = False
            if progress.match < self.log.last or progress.flow is Flow.PROBE:
                self._send_append(message.sender, progress, send_if_empty=True)
        if message.log_index > progress.acked_round:
            progress.acked_round = message.log_index
            if message.log_index > self._confirmed_round:
                progress.quick_round = message.log_index
                self._confirm_rounds()

    def _confirm_rounds(self) -> None:
        """Find the latest round confirmed by a majority, release its reads, and extend the lease."""
        self.progress[self.node].acked_round = self._round
        confirmed_round = self._majority_value("contact", _ACKED)
        if confirmed_round <= self._confirmed_round:
            return
        self._confirmed_round = confirmed_round
        pending_reads, confirmed_reads = self._pending_reads, []
        while pending_reads and pending_reads[0][0] <= confirmed_round:
            _, index, context = pending_reads.popleft()
            confirmed_reads.append(ReadState(index, context))
        self._read_states += tuple(confirmed_reads)
        self._round_requested |= bool(pending_reads) and pending_reads[0][0] > self._round
        self._renew_lease(confirmed_round)

    def _renew_lease(self, confirmed_round: int) -> None:
        """Extend the lease, counting from when the confirmed round was sent. It never shrinks.

        Sending TIMEOUT_NOW ends the lease for the rest of the term. That message may arrive late,
        and its receiver can be elected even by voters that have just heard from this leader.
        """
        sent_rounds = self._sent_rounds
        while sent_rounds and sent_rounds[0][0] <= confirmed_round:
            until_ns = sent_rounds.popleft()[1] + self.config.lease_ns
            if until_ns > self._lease_until_ns and not self._lease_over:
                self._lease_until_ns = until_ns

    # -- membership: dissertation, 4.1 and 4.3 ---------------------------------------------------
    #
    # A change takes effect when it is *applied*. A simple change adds or removes at most one voter,
    # so any majority of the old voters overlaps any majority of the new ones, provided that only
    # one change is pending at a time. No member can be two changes behind, because the append that
    # carries a change also marks the previous one as committed.
    #
    # A joint change can swap several voters together. While the configuration is joint, elections,
    # commits and quorum checks need a majority of *both* the old and the new voters.
    #
    # A joint change does not remove members. It demotes voters, which become learners when the
    # joint configuration is left, and simple changes then remove them. TiKV and its placement
    # driver do the same, so that a peer never disappears while the configuration is joint.

    def _set_membership(
        self, voters: tuple[str, ...], learners: tuple[str, ...], outgoing: tuple[str, ...] = ()
    ) -> None:
        """Set the membership. A nonempty ``outgoing`` makes the configuration joint.

        ``electors`` is the union of the voters of both halves.
        """
        self.voters, self.learners, self.outgoing = voters, learners, outgoing
        self.electors = voters + tuple(name for name in outgoing if name not in voters)
        self.peers = tuple(name for name in self.electors + learners if name != self.node)
        halves = (voters, outgoing) if outgoing else (voters,)
        self._majorities = {
            purpose: tuple((half, self._quorum(purpose, len(half))) for half in halves)
            for purpose in ("vote", "commit", "contact")
        }

    def _quorum(self, purpose: str, voter_count: int) -> int:
        """Return the majority size for this many voters. Any two majorities share a voter.

        ``purpose`` is ``vote``, ``commit``, or ``contact`` (for check-quorum and ReadIndex).
        """
        return voter_count // 2 + 1

    def _majority_value(self, purpose: str, value_of: Callable[[Progress], int]) -> int:
        """Return the largest value reached by a majority (of each half, in a joint configuration).

        Learners do not count, and neither does a leader that is not a voter.
        """
        progress_of, lowest = self.progress.__getitem__, []
        for half, quorum in self._majorities[purpose]:
            lowest.append(sorted(map(value_of, map(progress_of, half)))[-quorum])
        return min(lowest)

    def propose_conf(
        self, *changes: ConfChange, joint: bool = False, context: bytes = b""
    ) -> tuple[int, int] | None:
        """Append a membership change. The return value is as for ``propose``.

        Pass a single change, or pass ``joint`` with several changes and later ``joint`` with none
        to leave the joint configuration. The proposal is rejected if :meth:`_conf_overlaps` is
        true, if it is invalid for the current configuration, or if this leader would no longer be a
        voter. In the last case, the leader should transfer leadership first. A leader may enter a
        joint configuration that demotes it, but may not leave it.
        """
        if self.role is not LEADER or self.transferee:
            return None
        if self._conf_overlaps():
            coverage.CONF_OVERLAPS.reached()
            return None
        if not (self._fits_joint(changes) if joint else self._fits_simple(changes)):
            return None
        entry = ConfEntry(changes, joint, context)
        index = self._append(EntryKind.CONF, msgspec.msgpack.encode(entry))
        self.pending_conf_index = self._urgent_index = index
        coverage.CONF_PROPOSED.reached()
        return index, self.term

    def _conf_overlaps(self) -> bool:
        """Whether an earlier change, or the first entry of the current term, is still unapplied.

        Without the second condition, changes from two leaders could produce disjoint majorities
        (Ongaro, raft-dev mailing list, 2015).
        """
        applied = self.log.applied
        return self.pending_conf_index > applied or applied < self._noop_index

    def _fits_simple(self, changes: tuple[ConfChange, ...]) -> bool:
        if self.outgoing or len(changes) != 1:
            return False
        return changes[0].kind is ADD_VOTER or changes[0].node != self.node

    def _fits_joint(self, changes: tuple[ConfChange, ...]) -> bool:
        if not changes:
            return bool(self.outgoing) and self.node in self.voters
        if self.outgoing or len({change.node for change in changes}) < len(changes):
            return False
        if any(change.kind is REMOVE and change.node in self.voters for change in changes):
            return False
        return bool(self._members_after(changes)[0])

    def _members_after(
        self, changes: tuple[ConfChange, ...]
    ) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the voters and learners after ``changes``."""
        voters, learners = self.voters, self.learners
        for change in changes:
            name = change.node
            voters = tuple(voter for voter in voters if voter != name)
            learners = tuple(learner for learner in learners if learner != name)
            if change.kind is ADD_VOTER:
                voters += (name,)
            elif change.kind is not REMOVE:
                learners += (name,)
        return voters, learners

    def _electors_after(self, entry: ConfEntry) -> tuple[str, ...]:
        voters, _ = self._members_after(entry.changes)
        if entry.joint and entry.changes:
            return voters + self.voters
        return voters or self.voters

    def refuse_conf(self, index: int) -> None:
        """Discard the membership change at ``index``. Must be called before ``applied(index)``."""
        self._unapplied_conf = deque(
            entry for entry in self._unapplied_conf if entry.index != index
        )

    def applied(self, index: int) -> None:
        """Record that the shell has applied up to ``index``. Membership changes take effect now."""
        self.log.note_applied(index)
        unapplied_conf = self._unapplied_conf
        while unapplied_conf and unapplied_conf[0].index <= index:
            self._apply_conf(
                msgspec.msgpack.decode(unapplied_conf.popleft().data, type=ConfEntry)
            )

    def _apply_conf(self, entry: ConfEntry) -> None:
        voters, learners = self._members_after(entry.changes)
        outgoing: tuple[str, ...] = ()
        if entry.joint and entry.changes:
            outgoing = self.voters
            learners = tuple(name for name in learners if name not in outgoing)
        elif entry.joint:
            learners += tuple(name for name in self.outgoing if name not in voters)
        if not voters:
            return  # without a voter, no entry could ever be committed again
        if outgoing:
            coverage.JOINT_ENTERED.reached()
        elif self.outgoing:
            coverage.JOINT_LEFT.reached()
        if self.node in voters and self.node in self.learners:
            coverage.PROMOTED.reached()
        if self.role is LEADER and self.node not in voters:
            coverage.JOINT_LEADER_LEAVES.reached()
        self._set_membership(voters, learners, outgoing)
        if self.role is not LEADER:
            return
        progress = self.progress
        self.progress = {
            name: progress.get(name) or Progress(self.log.last + 1, active=True)
            for name in (*self.peers, self.node)
        }
        if self.transferee and self.transferee not in voters:
            coverage.SUCCESSOR_REMOVED.reached()
            self.transferee = ""
        self._broadcast_entries = True
        self._advance_commit()

    # -- work for the shell ----------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Whether there is any work for the shell."""
        log = self.log
        return bool(
            self._messages
            or self._after_persist
            or self._broadcast_entries
            or self._broadcast_commit
            or self._round_requested
            or log.writing != log.last
            or (log.applying < log.commit and log.applying < log.stable)
            or self._snapshot_to_install is not None
            or self._read_states
            or self._dropped_reads
            or self._previous_hard_state != (self.term, self.vote, log.commit)
            or (self._commit_to_store and not self._commit_write)
            or self._previous_soft_state != (self.leader, self.role)
        )

    def ready(self) -> Ready:
        """Take all pending work. Earlier Readys do not have to be persisted first."""
        if self._broadcast_entries or self._broadcast_commit:
            # Each peer needs an append, even an empty one, to learn the commit index.
            send_if_empty = self._broadcast_commit
            self._broadcast_entries = self._broadcast_commit = False
            for name in self.peers:
                self._send_append(name, self.progress[name], send_if_empty=send_if_empty)
        if self._round_requested:
            self._send_round(self._quickest_majority())
        log = self.log
        self._ready_number = number = self._ready_number + 1
        soft_state = hard_state = None
        new_vote = False
        store_commit = self._commit_to_store > 0 and not self._commit_write
        if self._previous_soft_state != (self.leader, self.role):
            self._previous_soft_state = (self.leader, self.role)
            soft_state = SoftState(self.leader, self.role)
        if store_commit or self._previous_hard_state != (self.term, self.vote, log.commit):
            new_vote = self._previous_hard_state[:2] != (self.term, self.vote)
            self._previous_hard_state = (self.term, self.vote, log.commit)
            hard_state = HardState(self.term, self.vote, max(log.commit, self._commit_to_store))
            if store_commit:
                self._commit_write = number
            if new_vote:
                self._vote_writes.append((number, self.term, self.vote))
        entries = log.take_unwritten(number)
        committed: tuple[Entry, ...] = ()
        if log.applying < log.commit:
            committed = log.take_committed(self.config.max_entries_per_ready)
            self._unapplied_conf += [
                entry for entry in committed if entry.kind is EntryKind.CONF
            ]
        snapshot, self._snapshot_to_install = self._snapshot_to_install, None
        messages, self._messages = self._messages, []
        after_persist, self._after_persist = self._after_persist, []
        read_states, self._read_states = self._read_states, ()
        dropped_reads, self._dropped_reads = self._dropped_reads, ()
        must_sync = store_commit or snapshot is not None
        if entries or new_vote:
            must_sync |= self._needs_sync(entries=bool(entries), vote=new_vote)
        return Ready(
            number,
            soft_state,
            hard_state,
            entries,
            snapshot,
            must_sync,
            messages,
            after_persist,
            committed,
            read_states,
            dropped_reads,
        )

    def _needs_sync(self, *, entries: bool, vote: bool) -> bool:
        """Whether a write must be synced. Always True here, because other members depend on it.

        ``vote`` is true if the write contains a new term or vote.
        """
        return True

    def persisted(self, number: int) -> None:
        """Record that all Readys up to ``number`` are durable.

        Only at this point does a leader count itself as a replica of its entries, or a candidate
        count its own vote.
        """
        vote_writes = self._vote_writes
        while vote_writes and vote_writes[0][0] <= number:
            _, self._durable_term, self._durable_vote = vote_writes.popleft()
        may_advance = self.log.persisted(number)
        if self.role is LEADER:
            if 0 < self._commit_write <= number:
                self._commit(self._commit_to_store)
                self._commit_to_store = self._commit_write = 0
                may_advance = True  # a majority may have more entries by now
            if may_advance:
                self.progress[self.node].match = self.log.stable
                self._advance_commit()
        elif (
            self.role is Role.CANDIDATE
            and (self._durable_term, self._durable_vote) == (self.term, self.node)
            and self.node not in self.votes
        ):
            self._count_vote(self.node, granted=True)

    # -- snapshots and status --------------------------------------------------------------------

    def applied_meta(self) -> SnapshotMeta:
        """Return the index, term and membership for a snapshot of the current applied state."""
        log = self.log
        term = log.term(log.applied)
        return SnapshotMeta(log.applied, term, self.voters, self.learners, self.outgoing)

    def compact(self, index: int, snapshot: Snapshot) -> None:
        """Discard entries up to ``index``. Peers that need them receive ``snapshot`` instead.

        Requires ``index <= snapshot.meta.index <= applied_index``. The entries between the first
        two are kept, so that a peer that is slightly behind does not need the snapshot. Create the
        snapshot with ``applied_meta``, and store it durably before removing the entries from disk.

        The snapshot may also replace one from a leader that has been applied but is not yet
        durable. No entry is discarded in that case, and nothing is acknowledged until the Ready
        with the leader's snapshot is persisted.
        """
        log, meta = self.log, snapshot.meta
        persisted_index = max(log.stable, log.offset)
        if not index <= meta.index <= min(log.applied, persisted_index):
            raise ValueError(
                f"raft {self.node}: cannot compact the log to index {index}: the snapshot's "
                f"index ({meta.index}) must be at least {index}, and must not exceed the "
                f"applied index ({log.applied}) or the persisted index ({persisted_index})"
            )
        if log.term(meta.index) != meta.term:
            raise ValueError(
                f"raft {self.node}: the snapshot at index {meta.index} has term {meta.term}, "
                f"but the log entry at that index has term {log.term(meta.index)}. Get the "
                "snapshot's metadata from applied_meta()"
            )
        self.snapshot = snapshot
        self.snapshot_wanted = False
        log.compact(index)

    @property
    def commit(self) -> int:
        """The highest index known to be committed."""
        return self.log.commit

    @property
    def last_index(self) -> int:
        return self.log.last

    @property
    def first_index(self) -> int:
        """Index of the first entry that is not compacted."""
        return self.log.offset + 1

    @property
    def applied_index(self) -> int:
        """Last index that the shell has applied."""
        return self.log.applied

    @property
    def lease_until_ns(self) -> int:
        """When the lease ends or ended, by the node's monotonic clock, or 0 if there is none."""
        return self._lease_until_ns

    @property
    def is_caught_up_leader(self) -> bool:
        """Whether this node is the leader and has applied all commits of earlier leaders."""
        return self.role is LEADER and self.log.applied >= self._noop_index

    def status(self) -> dict[str, Any]:
        """Return this member's state as JSON-compatible data, for display."""
        log = self.log
        status: dict[str, Any] = {
            "node": self.node,
            "role": self.role.value,
            "term": self.term,
            "vote": self.vote,
            "leader": self.leader,
            "commit": log.commit,
            "applied": log.applied,
            "first": log.offset + 1,
            "last": log.last,
            "stable": log.stable,
            "voters": list(self.voters),
            "learners": list(self.learners),
        }
        if self.outgoing:
            status["outgoing"] = list(self.outgoing)
        if self.role is LEADER:
            status["transferee"] = self.transferee
            status["reads_waiting"] = len(self._pending_reads)
            status["peers"] = {
                name: {"match": peer.match, "next": peer.next, "flow": peer.flow.value}
                for name, peer in sorted(self.progress.items())
                if name != self.node
            }
        return status
