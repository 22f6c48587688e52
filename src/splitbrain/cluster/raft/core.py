"""The Raft node: messages and ticks go in, and :class:`~.types.Ready`, a batch of work, comes out.

The core does no I/O, reads no clock and holds no threads, so the same code runs on virtual and on real
time, and one seed gives one run.  Its *shell* calls ``tick`` at even intervals, ``step`` with each
message, and ``propose`` and ``read_index`` for clients.  After each call it processes the work:

    while raft.has_ready():
        ready = raft.ready()
        1. write ready.snapshot, ready.entries, ready.hard_state, in this order, to the log file
        2. send ready.messages                     at once, whatever the disk does
        3. apply ready.committed, in order         at once: they are durable here already;
           then call raft.applied(index)
        4. when the write (and, if ready.must_sync, an fsync after it) is complete, AND every earlier
           Ready is complete: send ready.after_persist, then call raft.persisted(ready.number)

Step 4 may come much later, with other Readys taken in between; Readys complete in order.  A Ready
with nothing to write completes as soon as all before it have.

A group of one, from nothing to a committed entry:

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
    >>> raft.persisted(raft.ready().number)   # a majority, itself, has both entries on disk
    >>> [entry.data for entry in raft.ready().committed]
    [b'', b'x']

Below "the paper" is Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014;
"dissertation" is Ongaro's, of the same year.  Flow states and the hints of refusals are etcd's.  E is
``RaftConfig.election_ticks``.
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

    Attributes that a shell may read: ``role``, ``term``, ``vote``, ``leader``, ``voters``,
    ``learners``, ``outgoing``, ``commit``, ``last_index``, ``first_index``, ``applied_index``,
    ``snapshot``, and ``snapshot_wanted``: a new member needs a snapshot taken after it was added;
    call ``compact``.

    Methods may be called in any order, but not from within each other.  The small ones that begin with
    an underscore are also extension points: a seeded bug is a subclass that overrides one of them.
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
        # Ticks since ANY leader was last heard.  A leader's lease relies on it, so changes of role and
        # term do not reset it.  A restarted node does not know which leader it has heard, so with
        # leases it starts at 0 and grants no vote for one election timeout.  Without leases nothing
        # relies on it, and waiting would only delay failover after a restart.
        may_have_promised = config.lease_reads and not restored.is_new_group
        self.quiet_ticks = 0 if may_have_promised else config.election_ticks
        # The node's monotonic clock, as last passed in; only leases use it.
        self._now = self._promised_until_ns = 0
        self._promise_ns = (config.election_ticks - 1) * config.tick_ns * config.lease_reads
        # What the next Ready will contain, and the state that the last one reported.
        self._ready_number = 0
        self._messages: list[Message] = []
        self._after_persist: list[Message] = []
        self._read_states: tuple[ReadState, ...] = ()
        self._dropped_reads: tuple[bytes, ...] = ()
        self._snapshot_to_install: Snapshot | None = None
        self._previous_hard_state = (self.term, self.vote, self.log.commit)
        self._previous_soft_state = ("", FOLLOWER)
        # Writes of term and vote that are not durable yet: (number of the Ready, term, vote).
        self._vote_writes: deque[tuple[int, int, str]] = deque()
        self._durable_term, self._durable_vote = self.term, self.vote
        self._unapplied_conf: deque[Entry] = deque()  # handed out as committed, not applied yet
        self.role = FOLLOWER
        self._elections_lost = 0  # since a leader was last heard
        # (round to be confirmed, commit index, context) of each read.
        self._pending_reads: deque[tuple[int, int, bytes]] = deque()
        self._become_follower(self.term, "")
        if meta.index:
            self._set_membership(meta.voters, meta.learners, meta.outgoing)
        else:
            self._set_membership(config.voters, config.learners)

    def _reset(self, term: int) -> None:
        """Reset the state of all roles."""
        if term != self.term:
            self.term, self.vote = term, ""
        self.leader = ""
        self.election_elapsed = self.heartbeat_elapsed = 0
        self.timeout_ticks = self._draw_timeout()
        # Of a candidate.
        self.votes: dict[str, bool] = {}
        # Of a leader: its peers and itself, membership changes, leader transfer ...
        self.progress: dict[str, Progress] = {}
        self.pending_conf_index = self._noop_index = self._urgent_index = 0
        self.transferee = ""
        self._transfer_sent = self._lease_over = False
        self._broadcast_entries = self._broadcast_commit = False
        # ... a commit index that waits for the disk, and the Ready that writes it ...
        self._commit_to_store = self._commit_write = 0
        # ... heartbeat rounds, the (number, time) of those that may extend the lease, and reads.
        self._round = self._confirmed_round = self._round_elapsed = 0
        self._round_requested = False
        self._sent_rounds: deque[tuple[int, int]] = deque()
        self._lease_until_ns = 0
        if self._pending_reads:
            coverage.READS_DROPPED.reached()
        self._dropped_reads += tuple(context for _, _, context in self._pending_reads)
        self._pending_reads.clear()

    def _draw_timeout(self) -> int:
        """A random election timeout; to a fixed one, lost elections add a growing random part.

        Nodes with equal timeouts would split the vote for ever.  And without pre-votes the node with
        the shortest timeout could prevent an election that it cannot win itself.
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
        """Append an empty entry: before it commits, no older entry may commit and no read may start."""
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
        """A message has arrived.  It may be late, duplicated or out of order, but never corrupted."""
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
        """The message is from another term: follow a higher one; False if the message is dropped.

        While a leader is heard, vote requests are dropped without a reply.  So a node that cannot hear
        the leader does not disturb those that can.  A pre-vote does not change the term, nor does its
        grant, which carries the term of the election that would follow.
        """
        kind = message.kind
        if message.term < self.term:
            self._answer_lower_term(message)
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

    def _answer_lower_term(self, message: Message) -> None:
        """Tell the new term to a leader of an earlier one, and to a pre-candidate.

        Without the first, a node whose term grew while it was cut off would never rejoin: it refuses
        the leader's messages, and its own vote requests are dropped.  Other messages of a lower term
        are obsolete.
        """
        kind = message.kind
        if kind is APPEND or kind is HEARTBEAT:
            coverage.OLD_LEADER.reached()
            if self.config.check_quorum or self.config.pre_vote:
                self._send(APPEND_REPLY, message.sender)
        elif kind is PRE_VOTE:
            self._refuse_vote(message)

    def tick(self, now_ns: int) -> None:
        """One tick has passed; ``now_ns`` is the node's monotonic clock."""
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
        # Heartbeats of a round that still has not confirmed its reads may be lost.
        reads_are_late = self._pending_reads and self._round_elapsed > 1
        if reads_are_late or self.heartbeat_elapsed >= self.config.heartbeat_ticks:
            self._send_heartbeats()

    def _send(self, kind: MessageKind, to: str, log_index: int = 0, commit: int = 0) -> None:
        """Queue a small message that may be sent at once."""
        self._messages.append(Message(kind, self.node, to, self.term, log_index, 0, commit))

    # -- elections: the paper, 5.2 and 5.4.1; pre-vote: dissertation, 9.6 ------------------------

    def campaign(self) -> bool:
        """Start an election now, as if the election timer had expired; False if this node must not.

        With lease reads a node that heard a leader less than E ticks ago must not: by voting for
        itself it would break the promise on which that leader's lease relies.
        """
        if self.role is LEADER or not self._may_campaign():
            return False
        if self.config.lease_reads and self.in_lease():
            return False
        if self.role is Role.CANDIDATE:
            coverage.CANDIDATE_AGAIN.reached()
        if self.config.pre_vote:
            coverage.PRE_VOTE.reached()
            # Request votes without raising the term, because that would depose a leader.
            self._reset(self.term)
            self.role = Role.PRE_CANDIDATE
            self._request_votes(PRE_VOTE, self.term + 1)
            self._count_vote(self.node, granted=True)
        else:
            self._start_election()
        return True

    def _may_campaign(self) -> bool:
        """Is it a voter with its state installed, and does it know the current membership?

        A membership change takes effect when it is applied.  After one that is committed, but not
        applied here, this node's majority may no longer be one.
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
        """Raise the term, vote for itself, and request the votes of the others.

        Its own vote counts once it is durable, like any other: see ``persisted``.
        """
        self._reset(self.term + 1)
        self.vote = self.node
        self.role = Role.CANDIDATE
        coverage.CANDIDATE.reached()
        self._request_votes(VOTE, self.term, transfer=transfer)

    def _request_votes(self, kind: MessageKind, term: int, *, transfer: bool = False) -> None:
        """A VOTE is sent once the candidate's own vote is durable; a PRE_VOTE needs no write."""
        last, last_term = self.log.last, self.log.last_term()
        queue = self._messages if kind is PRE_VOTE else self._after_persist
        queue += [
            Message(kind, self.node, name, term, last, last_term, transfer=transfer)
            for name in self.peers
            if name in self.electors
        ]

    def _on_vote_request(self, message: Message) -> None:
        """PRE_VOTE and VOTE, for the current term or (pre-vote only) a higher one."""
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
            self._refuse_vote(message)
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
        """Is a log with this last entry at least as up to date as this node's?"""
        return (last_term, last_index) >= (self.log.last_term(), self.log.last)

    def in_lease(self) -> bool:
        """Was a leader heard less than E ticks ago?  Then there is no reason for an election.

        This is E, not the random timeout: a leader's lease relies on E at every follower.  Other
        implementations also require that the leader is known.  That is left out on purpose: a node
        that a late reply has moved to a higher term no longer knows its leader, but that leader may
        still hold a lease that relies on this node.

        A lease relies on the TIME of E - 1 ticks.  Counting ticks does not guarantee that: after a
        pause an overdue tick may follow right after the heartbeat, and the next one right after that.
        So with leases the clock must agree.
        """
        return self.config.check_quorum and (
            self.role is LEADER
            or self.quiet_ticks < self.config.election_ticks
            or self._now < self._promised_until_ns
        )

    def _send_vote_grant(self, message: Message) -> None:
        """A granted vote must survive a restart BEFORE the candidate learns of it."""
        self._after_persist.append(Message(VOTE_REPLY, self.node, message.sender, message.term))

    def _refuse_vote(self, message: Message) -> None:
        kind = PRE_VOTE_REPLY if message.kind is PRE_VOTE else VOTE_REPLY
        self._messages.append(Message(kind, self.node, message.sender, self.term, reject=True))

    def _on_vote_reply(self, message: Message) -> None:
        """A granted pre-vote repeats the requested term; a refusal carries the voter's own term."""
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
        """Count the first reply of each voter.

        In a joint configuration a candidate needs a majority of both halves, and loses if it cannot get
        one of them.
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
        """Every E ticks: has a majority replied since the last check?  False: stepped down.

        So a leader without a majority steps down after E to 2E ticks.  The check also cancels a leader
        transfer that has not succeeded, and gives up a snapshot that was not acknowledged for two
        periods: it may be lost.
        """
        if self.transferee:
            coverage.TRANSFER_CANCELLED.reached()
        self.transferee = ""
        self._transfer_sent = False
        if self.config.check_quorum and not self._majority_value("contact", _ACTIVE):
            coverage.QUORUM_LOST.reached()
            self._become_follower(self.term, "")
            return False
        self._advance_commit()  # starts the transfer again if the commit waits for a successor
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
        """Make ``to`` the leader: bring it up to date, then tell it to campaign at once.

        Until then, or for E ticks, proposals are refused; another target replaces this one.

        Returns:
            False if it cannot begin: not the leader, or ``to`` is this node, no voter, or waiting
            for a snapshot.
        """
        if self.role is not LEADER or to == self.node or to not in self.voters:
            return False
        progress = self.progress[to]
        if progress.flow is Flow.SNAPSHOT:
            return False
        if to == self.transferee:
            return True
        coverage.TRANSFER_ASKED.reached()
        self.transferee = to
        self._transfer_sent = False
        self.election_elapsed = 0
        if progress.match < self.log.last:
            coverage.TRANSFER_LAGS.reached()
            self._send_append(to, progress, send_if_empty=False)
        else:
            self._hand_over(progress)
        return True

    def _hand_over(self, progress: Progress) -> None:
        """If the target has the whole log, let it campaign.  That ends the lease."""
        if progress.match == self.log.last and not self._transfer_sent:
            self._transfer_sent = self._lease_over = True
            self._lease_until_ns = 0
            coverage.TRANSFER_SENT.reached()
            self._send(TIMEOUT_NOW, self.transferee)

    def _on_timeout_now(self) -> None:
        """Campaign without pre-vote; with ``transfer`` set, voters grant it despite the lease."""
        if self.role is FOLLOWER and self._may_campaign():
            coverage.TRANSFER_RECEIVED.reached()
            self._start_election(transfer=True)
        else:
            coverage.TRANSFER_IN_VAIN.reached()

    # -- the log, on a leader: the paper, 5.3 and 5.4 --------------------------------------------

    def propose(self, data: bytes, *, urgent: bool = False) -> tuple[int, int] | None:
        """Append ``data`` to the log, if this node leads.

        ``urgent``: the other members should apply it soon, so they are told at once when it is
        committed.

        Returns:
            (index, term) of the entry: it is committed if an entry with both is ever applied, and
            lost if an entry of another term is applied at that index.  None if it was refused BEFORE it
            was appended (not the leader, a transfer is running, too many entries are uncommitted):
            it definitely has no effect.
        """
        log = self.log
        if (
            self.role is not LEADER
            or self.transferee
            or log.last - log.commit >= self.config.max_uncommitted
        ):
            if self.role is LEADER:
                refusal = (
                    coverage.TRANSFER_REFUSES
                    if self.transferee
                    else coverage.TOO_MUCH_UNCOMMITTED
                )
                refusal.reached()
            return None
        index = self._append(EntryKind.NORMAL, data)
        if urgent:
            self._urgent_index = index
        return index, self.term

    def may_ack_early(self, index: int) -> bool:
        """May a write be acknowledged before ``index`` is committed?  Never, in a correct core.

        The shell calls it right after ``propose``; a seeded bug overrides it.
        """
        return False

    def _append(self, kind: EntryKind, data: bytes) -> int:
        """Append an entry to this leader's log; it is sent with the next Ready."""
        index = self.log.last + 1
        self.log.append(Entry(index, self.term, kind, data))
        self._broadcast_entries = True
        return index

    def _send_append(self, to: str, progress: Progress, *, send_if_empty: bool) -> None:
        """Send appends until the peer's window is full or the log ends.

        ``send_if_empty``: send at least one, even without entries.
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
        """Send a snapshot, as the log no longer has the entries that an active peer needs.

        A node refuses a snapshot whose membership does not include it.  If the current snapshot is from
        before the peer was added, the shell has to take a new one, and the next heartbeat reply
        triggers another attempt.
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
            self._on_append_refused(message, progress)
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
        # A paused peer has missed the broadcast of an urgent commit, unless that is still to be sent.
        lacks_urgent_commit = progress.commit_sent < self._urgent_index <= self.log.commit
        send_if_empty = was_paused and lacks_urgent_commit and not self._broadcast_commit
        if send_if_empty or progress.next <= self.log.last:
            self._send_append(message.sender, progress, send_if_empty=send_if_empty)
        if message.sender == self.transferee:
            self._hand_over(progress)

    def _on_append_refused(self, message: Message, progress: Progress) -> None:
        """Move ``next`` back to where the logs may agree, skipping whole terms, and send again."""
        hint = message.hint_index
        if message.hint_term > 0:
            hint, _ = self.log.find_conflict_by_term(hint, message.hint_term)
        if progress.back_off(message.log_index, hint):
            if progress.flow is Flow.REPLICATE:
                progress.probe()
            self._send_append(message.sender, progress, send_if_empty=True)

    def _advance_commit(self) -> None:
        """Commit what a majority has made durable.

        This node's own ``match`` is what is durable here; learners do not count.  The other members
        learn the new commit index from the next append or heartbeat (as in TiKV): a separate message
        would double the messages of each write, so only urgent entries get one.
        """
        log, index = self.log, self._majority_value("commit", _MATCH)
        if index <= log.commit:
            return
        if not self._may_commit(index):
            coverage.OLD_TERM_ON_MAJORITY.reached()
        elif log.commit >= self.pending_conf_index or self._may_commit_changes(index):
            self._commit(index)

    def _may_commit_changes(self, index: int) -> bool:
        """The commit index of a membership change must first be on the disk of a remaining member.

        Removed members, perhaps a majority of the old configuration, end as soon as they learn of the
        commit.  A remaining member that forgets the commit in a power loss would wait for their votes
        for ever.  So the leader first writes the commit index to its own disk.  If the change removes
        the leader itself, it transfers the leadership, and its successor commits the change.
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
        """Send the commit index to ``to``, unless an append has done so: a read there waits for it."""
        progress = self.progress.get(to)
        if progress is not None and progress.commit_sent < self.log.commit:
            self._send_append(to, progress, send_if_empty=True)

    def _may_commit(self, index: int) -> bool:
        """Only an entry of the current term commits by counting replicas (the paper, 5.4.2, figure 8).

        A later leader may still overwrite an older entry, although a majority has it.  That one commits
        together with the first later entry of the current term.
        """
        return self.log.term(index) == self.term

    # -- the log, on a follower ------------------------------------------------------------------

    def _follow_leader(self, sender: str) -> bool:
        """Follow the leader of the current term, from which a message arrived.

        False if this node itself leads the term.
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
            # Refuse it, and say up to where the logs may agree.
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
        """Append new entries; truncate the log only from the first entry whose TERM differs.

        Matching entries stay, and so do all that follow them: this append may be old, and the later
        entries may have been acknowledged since.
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
        """Acknowledge that everything up to ``index`` is durable here, and equal to the leader's log.

        So it waits for the disk.  A later leader may truncate these entries before the acknowledgement
        is sent.  That does no harm: they were in this log before this node voted in, or learned of, a
        later term, and writes reach the disk in order.  So a later leader that was elected with this
        node's vote has these entries if they were committed.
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
                log.commit_to(meta.index)  # the log has all entries, so the state is not needed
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
        """A delayed older snapshot would undo committed entries."""
        return meta.index > self.log.commit

    def _log_has(self, meta: SnapshotMeta) -> bool:
        """Does this log have all entries of the snapshot?"""
        return self.log.term(meta.index) == meta.term

    def append_committed(
        self, prev_index: int, prev_term: int, entries: tuple[Entry, ...]
    ) -> bool:
        """Append ``entries``, which are committed and follow the entry (prev_index, prev_term).

        For a shell that has learned this from another log.  False if they do not continue this log:
        then only the leader can send the missing entries, or a snapshot.
        """
        log, last = self.log, entries[-1]
        if last.index <= log.commit:
            return True
        if log.term(last.index) != last.term:
            if prev_index < log.offset:  # compacted, so committed and the same in both logs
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
    # Heartbeats are sent in numbered ROUNDS, and a reply repeats the number.  Once a majority has
    # replied to round r or a later one (in this term), there was no later leader when round r was SENT.
    # So:
    #
    # - A read that arrived before round r was sent may be served at the commit index of its arrival.
    #   Reads that arrive while a round is in flight share the next one.  Such a round goes only to a
    #   majority: to the members that replied fastest recently.  If one of them does not reply, a
    #   heartbeat to all follows after two ticks.
    # - The leader may read locally for some time after round r was sent: the lease.  It is shorter than
    #   the time for which those who replied refuse to elect another leader.  It counts from the
    #   sending, not from the replies, which may have taken long.
    #
    # Both need a committed entry of the current term: before that, a new leader does not know what its
    # predecessors have committed.

    def read_index(self, context: bytes, now_ns: int) -> bool:
        """Begin a linearizable read.

        A Ready will bring a :class:`ReadState` with ``context``, or list it in ``dropped_reads``.

        Returns:
            False if it cannot begin: not the leader, no entry of the current term is committed yet, or
            too many reads wait.  The caller may retry, here or elsewhere.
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
        """Let a read wait for the next round: one that is already in flight does not confirm it."""
        self._pending_reads.append((self._round + 1, index, context))
        self._round_requested = self._pending_reads[0][0] > self._round

    def _own_term_committed(self) -> bool:
        return self.log.commit >= self._noop_index

    def lease_valid(self, now_ns: int) -> bool:
        """May the leader serve a read from its own state now, without a majority's confirmation?

        ``now_ns`` must be read AFTER the state that is returned (or with nothing in between).  The
        first entry of the current term must be applied: then the state has everything that earlier
        leaders have acknowledged.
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
        """Send a round to all peers, which also prevents elections and reveals lost appends."""
        self.heartbeat_elapsed = 0
        for name in self.peers:
            self.progress[name].heartbeat_awaited = True
        self._send_round(self.peers)

    def _quickest_majority(self) -> dict[str, None]:
        """The peers that replied fastest and form a majority with this node.

        In a joint configuration, a majority of each half.
        """
        progress = self.progress
        quickest: dict[str, None] = {}
        for half, quorum in self._majorities["contact"]:
            other_voters = [name for name in half if name != self.node]
            other_voters.sort(key=lambda name: progress[name].quick_round, reverse=True)
            quickest |= dict.fromkeys(other_voters[: quorum - (len(half) - len(other_voters))])
        return quickest

    def _send_round(self, peers: Iterable[str]) -> None:
        """Send a heartbeat to each of them.  Its commit index is limited to the peer's ``match``."""
        self._round_requested = False
        self._round_elapsed = 0
        self._round += 1
        if self.config.lease_reads and len(self._sent_rounds) < MAX_OPEN_ROUNDS:
            # The shell sends it at ``_now`` or later.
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
        """The peer is alive: resume appends that may be stuck, and count its reply to the round.

        An append is sent even if the window is full (then it is empty): if all appends in flight were
        lost, the peer refuses this one, and that returns it to PROBE.  This happens once for each
        heartbeat to all.  Rounds of reads are so frequent that appends are usually in flight, not lost.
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
        """Find the latest round that a majority has confirmed, release its reads, extend the lease."""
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
        """Extend the lease, which runs from the sending of the confirmed round; it never gets shorter.

        A TIMEOUT_NOW ends it for the rest of the term: that message may arrive late, and its receiver
        is elected even if its voters have just heard this leader.
        """
        sent_rounds = self._sent_rounds
        while sent_rounds and sent_rounds[0][0] <= confirmed_round:
            until_ns = sent_rounds.popleft()[1] + self.config.lease_ns
            if until_ns > self._lease_until_ns and not self._lease_over:
                self._lease_until_ns = until_ns

    # -- membership: dissertation, 4.1 and 4.3 ---------------------------------------------------
    #
    # A change takes effect when it is APPLIED.  A simple one adds or removes at most one voter, so any
    # majority of the old voters shares a node with any majority of the new ones, as long as changes do
    # not overlap.  (No member is two changes behind: the append that brings a change also says that the
    # previous one is committed.)  A joint one may exchange several voters at once.  Between entering
    # and leaving, elections, commits and contact need a majority of the old AND of the new voters.
    #
    # A joint change does not remove members.  It demotes voters, which become learners when the joint
    # configuration is left, and simple changes remove these afterwards.  (TiKV and its placement driver
    # do the same: a peer never disappears while both halves count.)

    def _set_membership(
        self, voters: tuple[str, ...], learners: tuple[str, ...], outgoing: tuple[str, ...] = ()
    ) -> None:
        """Set the members; with ``outgoing`` the configuration is joint.

        ``electors`` are the voters of both halves.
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
        """The size of a majority of that many voters: any two majorities share a voter.

        ``purpose`` is ``vote``, ``commit``, or ``contact`` (check-quorum, ReadIndex).
        """
        return voter_count // 2 + 1

    def _majority_value(self, purpose: str, value_of: Callable[[Progress], int]) -> int:
        """The largest value that a majority has reached: in a joint configuration, of each half.

        Learners do not count, nor does a leader that is not a voter.
        """
        progress_of, lowest = self.progress.__getitem__, []
        for half, quorum in self._majorities[purpose]:
            lowest.append(sorted(map(value_of, map(progress_of, half)))[-quorum])
        return min(lowest)

    def propose_conf(
        self, *changes: ConfChange, joint: bool = False, context: bytes = b""
    ) -> tuple[int, int] | None:
        """Append a membership change; returns the same as ``propose``.

        Either one change; or ``joint`` with several, and later ``joint`` with none, which leaves the
        joint configuration.  It is refused if :meth:`_conf_overlaps`, if it does not fit the current
        configuration, or if this leader would no longer be a voter: it should transfer its leadership
        first.  (It may enter a joint configuration that demotes it, but not leave it.)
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
        """Is an earlier change, or the first entry of the current term, not applied yet?

        Without the second condition, changes of two leaders may lead to disjoint majorities (Ongaro,
        raft-dev, 2015).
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
        """Voters and learners after ``changes``."""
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
        """The change at ``index`` must have no effect; to be called before ``applied(index)``."""
        self._unapplied_conf = deque(
            entry for entry in self._unapplied_conf if entry.index != index
        )

    def applied(self, index: int) -> None:
        """The shell has applied everything up to ``index``; membership changes take effect now."""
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
            return  # the last voter cannot leave: no entry could ever be committed again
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
        """Is there anything for the shell to do?"""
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
        """Take all pending work.  Earlier Readys need not be persisted yet."""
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
        """Must a write with these contents be synced?  Always, as other members rely on it.

        ``vote``: it contains a new term or vote.
        """
        return True

    def persisted(self, number: int) -> None:
        """All Readys up to ``number`` are durable.

        Only now a leader counts itself as a replica of its entries, and a candidate counts its own
        vote.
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
        """Index, term and membership of a snapshot of the state machine that is taken now."""
        log = self.log
        term = log.term(log.applied)
        return SnapshotMeta(log.applied, term, self.voters, self.learners, self.outgoing)

    def compact(self, index: int, snapshot: Snapshot) -> None:
        """Drop entries up to ``index``; peers that need them get ``snapshot`` instead.

        ``index <= snapshot.meta.index <= applied_index``.  The entries between the two remain, so that
        a peer that is a little behind does not need the snapshot.  Make the snapshot with
        ``applied_meta``, and store it durably before the entries are removed from disk.

        It may also replace a leader's snapshot that was applied, but is not durable yet: this drops no
        entry, and nothing is acknowledged before the Ready with that snapshot is persisted.
        """
        log, meta = self.log, snapshot.meta
        persisted_index = max(log.stable, log.offset)
        if not index <= meta.index <= min(log.applied, persisted_index):
            raise ValueError(
                f"raft {self.node}: compact({index}) with a snapshot at {meta.index}: need "
                f"index <= snapshot <= applied ({log.applied}) and persisted ({persisted_index})"
            )
        if log.term(meta.index) != meta.term:
            raise ValueError(
                f"raft {self.node}: snapshot at {meta.index} says term {meta.term}, the log "
                f"{log.term(meta.index)}; use applied_meta()"
            )
        self.snapshot = snapshot
        self.snapshot_wanted = False
        log.compact(index)

    @property
    def commit(self) -> int:
        """Largest index known to be committed."""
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
        """When the lease ends or has ended, by the node's monotonic clock; 0 if there is none."""
        return self._lease_until_ns

    @property
    def is_caught_up_leader(self) -> bool:
        """Does it lead, and has it applied everything that earlier leaders have committed?"""
        return self.role is LEADER and self.log.applied >= self._noop_index

    def status(self) -> dict[str, Any]:
        """The state of this member, for people; JSON-able."""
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
