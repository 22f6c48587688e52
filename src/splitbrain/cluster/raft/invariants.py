"""Invariants of every Raft group. See :mod:`splitbrain.env.coverage`.

A core's shell calls a :class:`Member` wherever members depend on each other: when one sends a
message, applies entries, is elected, or restarts from disk.

Raft's safety depends on overlapping majorities, so comparing all members exposes a bug long before
it causes damage. These invariants are checked:

- A voter's log is not newer than its candidate's. A follower that acknowledges a leader's entries
  has the same entries. If a member applies an entry, its leader also has that entry.
- An elected leader has received votes from a majority, and a leader that commits an entry has
  received acknowledgments from a majority. In a joint configuration, this applies to both halves.
- Once a leader commits an entry, no member without that entry can be elected. A leader commits
  entries from earlier terms only together with an entry from its own term.
- When a leader serves a request that requires current leadership, a majority has heard from it
  since the request arrived. When it serves a lease read, enough members have heard from it since
  the lease began that the rest cannot elect another leader.
- No log contains two uncommitted membership changes.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import TYPE_CHECKING

from splitbrain.cluster.raft.log import UNKNOWN, RaftLog
from splitbrain.cluster.raft.types import EntryKind, Message, MessageKind, RestoredState, Role
from splitbrain.env.coverage import (
    Agreement,
    Condition,
    Frontier,
    Privilege,
    Succession,
    is_thorough,
    watched,
)

if TYPE_CHECKING:
    from splitbrain.cluster.raft.core import Raft

VOTE, VOTE_REPLY = MessageKind.VOTE, MessageKind.VOTE_REPLY
APPEND_REPLY, HEARTBEAT_REPLY = MessageKind.APPEND_REPLY, MessageKind.HEARTBEAT_REPLY
CONF = EntryKind.CONF
PROMISES = frozenset({VOTE, VOTE_REPLY, APPEND_REPLY})
"""The messages with which a member makes a promise that must survive a crash."""
LEADER_MESSAGES = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT})
"""The messages that count as contact with a leader."""
NEVER = 0, -1
"""A (request number, time) that precedes every real contact."""
_PROMISES_PER_CHECK = 8
"""How many promises are sent between checks that they would survive a power loss.

The check reads the whole log, so it runs less often when the log is long. A thorough simulation
runs it after every write.
"""


class GroupInvariants:
    """The invariants shared by all groups of one kind.

    Args:
        kind: the infix of the anomaly names, as in ``two-{kind}leaders``.
        group: how messages refer to a group, with a placeholder for each part of its key.
    """

    def __init__(self, kind: str, group: str) -> None:
        self.name = f"{kind}members"
        self.leader = Agreement(f"two-{kind}leaders", f"{group} has two leaders in term {{}}")
        self.vote = Agreement(
            f"two-{kind}votes", f"{group}: member {{}} votes for two candidates in term {{}}"
        )
        self.promise = Frontier(
            f"forgotten-{kind}promise",
            f"{group}: member {{}} loses a term or entries that it has acknowledged",
        )
        self.applied = Frontier(
            f"lost-{kind}entries",
            f"{group}: member {{}} loses entries that it has applied",
        )
        self.lease = Privilege(
            f"two-{kind}leases",
            f"{group}: the leader of term {{}} is elected while an earlier leader holds a lease",
        )
        self.committed = Succession(
            f"incomplete-{kind}leader",
            f"{group}: the leader of term {{}} is missing committed entries",
        )
        self.unsafe_commit = Condition(
            f"unsafe-{kind}commit",
            f"{group}: the leader of term {{}} commits an entry while a member without that "
            "entry can still be elected",
        )
        self.unconfirmed_leader = Condition(
            f"unconfirmed-{kind}leader",
            f"{group}: the leader of term {{}} serves a request without confirming its "
            "leadership with a majority",
        )
        self.unsafe_lease = Condition(
            f"unsafe-{kind}lease",
            f"{group}: the leader of term {{}} serves a lease read while another leader "
            "could be elected",
        )
        self.old_term_commit = Condition(
            f"old-{kind}term-commit",
            f"{group}: the leader of term {{}} commits an entry from an earlier term without "
            "committing one from its own",
        )
        self.overlapping_changes = Condition(
            f"overlapping-{kind}changes",
            f"{group}: the leader of term {{}} proposes a membership change before the "
            "previous one is committed",
        )
        self.uncommitted_entries = Condition(
            f"uncommitted-{kind}entries",
            f"{group}: member {{}} applies an entry in term {{}} that its leader does not have",
        )
        self.different_disk = Condition(
            f"different-{kind}disk",
            f"{group}: the on-disk log of member {{}} differs from its in-memory log in term "
            "{}",
        )
        self.unelected_leader = Condition(
            f"unelected-{kind}leader",
            f"{group}: the leader of term {{}} was not elected by a majority",
        )
        self.unstored_commit = Condition(
            f"unstored-{kind}commit",
            f"{group}: the leader of term {{}} commits an entry that is not durable on a "
            "majority",
        )
        self.unacknowledged_entries = Condition(
            f"unacknowledged-{kind}entries",
            f"{group}: the leader of term {{}} counts entries as replicated that a member "
            "has not acknowledged",
        )
        self.early_vote = Condition(
            f"early-{kind}vote",
            f"{group}: member {{}} votes in term {{}} while a leader's lease depends on it "
            "not voting",
        )
        self.vote_for_old_log = Condition(
            f"vote-for-old-{kind}log",
            f"{group}: member {{}} votes in term {{}} for a candidate whose log is older than its own",
        )
        self.false_acknowledgement = Condition(
            f"false-{kind}acknowledgement",
            f"{group}: member {{}} acknowledges entries in term {{}} that differ from the "
            "leader's",
        )


def _term(log: RaftLog, index: int) -> int:
    """Return the term of an entry, or UNKNOWN.

    Like ``_last_position``, this avoids the log's own methods, which a seeded bug may override.
    """
    if index <= log.offset:
        return log.offset_term if index == log.offset else UNKNOWN
    position = index - log.offset - 1
    return log.entries[position].term if position < len(log.entries) else UNKNOWN


def _last_position(log: RaftLog) -> tuple[int, int]:
    """Return the term and index of the last entry."""
    return _term(log, log.offset + len(log.entries)), log.offset + len(log.entries)


class _Roster:
    """The current and past members of one group, by node.

    Attributes:
        request_count: the number of requests so far that require a confirmed leader.
        term: the latest term that has a leader.
    """

    __slots__ = ("members", "request_count", "term")

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}
        self.request_count = self.term = 0


class Member:
    """Tracks one member of a group across all its restarts.

    Args:
        after_power_loss: returns the state that would survive a power loss now, or None if that is
            unknown.
    """

    __slots__ = (
        "_acknowledged_indexes",
        "_after_power_loss",
        "_checked_commit",
        "_confirmed_requests",
        "_contacts",
        "_core",
        "_group_key",
        "_invariants",
        "_leader_term",
        "_member_key",
        "_member_on",
        "_now_ns",
        "_open_requests",
        "_positions_at_vote_request",
        "_promises_until_check",
        "_roster",
        "_transfer_term",
        "_votes",
    )

    _core: Raft

    def __init__(
        self,
        invariants: GroupInvariants,
        group: tuple[Hashable, ...],
        member: Hashable,
        after_power_loss: Callable[[], RestoredState | None],
    ) -> None:
        self._invariants = invariants
        self._group_key, self._member_key = group, (*group, member)
        self._after_power_loss = after_power_loss
        self._promises_until_check = _PROMISES_PER_CHECK
        self._roster: _Roster | None = None
        self._contacts: dict[str, tuple[int, int]] = {}
        """Leader only: when each node last accepted a message of this term, as (latest request
        number, time on this member's clock).
        """
        self._confirmed_requests: dict[str, int] = {}
        """Leader only: the latest request for which each node has confirmed the leadership."""
        self._acknowledged_indexes: dict[tuple[str, Hashable], int] = {}
        """Leader only: the last index that each (node, member) has acknowledged."""
        self._votes: set[str] = set()
        """Candidate only: the nodes whose votes have arrived."""
        self._positions_at_vote_request: dict[tuple[str, int], tuple[int, int]] = {}
        """Voter only: its last entry when it received each (candidate, term) request.

        The oldest position is kept if there were several requests. While its vote is being
        persisted, the voter may receive entries from another candidate that has won.
        """
        self._checked_commit = 0
        """Leader only: the commit index up to which entries were checked or learned from others.

        These entries are not checked again, because the voters may have changed, and a majority of
        the new voters may not have them yet.
        """
        self._leader_term = 0
        """The last term in which this member was elected."""
        self._open_requests: dict[int, tuple[tuple[str, ...], tuple[str, ...]]] = {}
        """The voters of both halves when each pending request arrived, by request number."""
        self._transfer_term = 0
        """Leader only: the last term in which it sent TIMEOUT_NOW."""

    def on_restart(self, restored: RestoredState) -> None:
        """Check the state that the member restores from disk."""
        visits = watched()
        if visits is None or visits.node in visits.damaged:
            return
        hard_state = restored.hard_state
        invariants, member_key = self._invariants, self._member_key
        last_index = restored.snapshot.meta.index + len(restored.entries)
        invariants.promise.rely(member_key, (hard_state.term, last_index))
        invariants.applied.rely(member_key, last_index)
        invariants.vote.remember((*member_key, hard_state.term), hard_state.vote)

    def on_join(
        self, core: Raft, member_on: Callable[[str], Hashable], now_ns: Callable[[], int]
    ) -> None:
        """Record that the member joins the group with this core.

        Args:
            member_on: returns the member that this one believes to be on a node.
            now_ns: the node's monotonic clock.
        """
        visits = watched()
        if visits is None:
            return
        self._core, self._member_on, self._now_ns = core, member_on, now_ns
        self._roster = visits.shared((self._invariants.name, self._group_key), _Roster)
        self._roster.members[core.node] = self
        if core.node not in visits.damaged and not core.in_lease():
            self._check_leases(core.term + 1, self._roster)

    def _other_members(self) -> Iterator[Member]:
        """Yield the other members, except those whose files were damaged by a fault."""
        visits = watched()
        if visits is not None and self._roster is not None:
            for node, member in self._roster.members.items():
                if member is not self and node not in visits.damaged:
                    yield member

    # -- promises --------------------------------------------------------------------------------

    def on_send(self, message: Message) -> None:
        """Record an outgoing message. If it is a promise, it must survive a power loss."""
        kind = message.kind
        if kind is MessageKind.TIMEOUT_NOW:
            # The receiver overrides all promises to this leader.
            self._transfer_term = message.term
        if message.reject or kind not in PROMISES or watched() is None:
            return
        if kind is VOTE:
            self._votes.clear()
        if kind is APPEND_REPLY and not message.log_index:
            return  # this reply only informs a deposed leader of the new term
        self._record_promise(message)
        if kind is not VOTE and self._roster is not None:
            self._compare_logs(message, self._roster)
        self._promises_until_check -= 1

    def on_persisted(self) -> None:
        """Called when a write is durable, and all promises that waited for it have been sent."""
        if self._roster is not None:
            self._check_commit()
        if self._promises_until_check > 0 and not is_thorough():
            return
        restored = self._after_power_loss()
        self._promises_until_check = _PROMISES_PER_CHECK
        if restored is None:
            return
        self._promises_until_check += 4 * len(restored.entries)
        self.on_restart(restored)
        if self._roster is not None and self._core.log.stable == self._core.log.last:
            meta, entries = restored.snapshot.meta, restored.entries
            stored = (
                (entries[-1].term, entries[-1].index) if entries else (meta.term, meta.index)
            )
            is_same = stored == _last_position(self._core.log)
            self._invariants.different_disk.unless(
                is_same, (*self._member_key, self._core.term)
            )

    def _record_promise(self, message: Message) -> None:
        kind = message.kind
        index = message.log_index if kind is APPEND_REPLY else 0
        self._invariants.promise.reach(self._member_key, (message.term, index))
        if kind is not APPEND_REPLY:
            candidate = message.sender if kind is VOTE else message.to
            self._invariants.vote.state((*self._member_key, message.term), candidate)

    def _compare_logs(self, message: Message, roster: _Roster) -> None:
        """Compare a voter's log with its candidate's, or a follower's log with its leader's."""
        receiver, own_log, term = roster.members.get(message.to), self._core.log, message.term
        if receiver is None or not receiver._core.term == term == self._core.term:
            return
        receiver_log, role = receiver._core.log, receiver._core.role
        if message.kind is APPEND_REPLY:
            last = message.log_index
            for index in {own_log.commit + 1, last}:
                if (
                    role is Role.LEADER
                    and max(own_log.offset, receiver_log.offset) < index <= last
                ):
                    is_same = _term(own_log, index) == _term(receiver_log, index)
                    self._invariants.false_acknowledgement.unless(
                        is_same, (*self._member_key, term), message.to
                    )
        elif role in (Role.CANDIDATE, Role.LEADER):  # its log can only have grown since
            position = self._positions_at_vote_request.get(
                (message.to, term), _last_position(own_log)
            )
            is_older = _last_position(receiver_log) < position
            self._invariants.vote_for_old_log.unless(
                not is_older, (*self._member_key, term), message.to
            )
            self._check_leases(term, roster)

    def _check_leases(self, term: int, roster: _Roster) -> None:
        """Check that no earlier leader's lease depends on this member, which can now vote."""
        for leader in roster.members.values():
            if leader._core.term < term and leader._relies_on(self._core.node):
                node = leader._core.node
                self._invariants.early_vote.unless(False, (*self._member_key, term), node)

    def _relies_on(self, node: str) -> bool:
        """Whether this leader holds a lease that depends on the node's acknowledgment."""
        core = self._core
        if core.role is not Role.LEADER or self._transfer_term == core.term:
            return False
        until_ns = core.lease_until_ns
        began_ns = until_ns - core.config.lease_ns
        return self._now_ns() < until_ns and self._contacts.get(node, NEVER)[1] >= began_ns

    def on_elected(
        self, term: int, node: str, last_index: int, lease: Callable[[], bool]
    ) -> None:
        """Check an election won with a log up to ``last_index``.

        ``lease`` returns whether this leader currently holds a lease.
        """
        self._invariants.leader.state((*self._group_key, term), node)
        self._invariants.committed.take_over(self._group_key, term, last_index)
        if self._roster is None:
            return
        self._roster.term = max(self._roster.term, term)
        self._invariants.unelected_leader.unless(
            self._majority_agrees(lambda node: node == self._core.node or node in self._votes),
            (*self._group_key, term),
        )
        self._acknowledged_indexes.clear()
        self._confirmed_requests.clear()
        # A lease that the member acquires in a later term does not belong to this leadership.
        self._invariants.lease.take_over(
            self._group_key, term, lambda: self._core.term == term and lease()
        )
        self._open_requests.clear()
        self._leader_term, self._checked_commit = term, self._core.log.commit

    @property
    def is_deposed(self) -> bool:
        """Whether a later term has a leader, so that this member's proposals cannot commit."""
        return self._roster is not None and self._core.term < self._roster.term

    def on_commit_learned(self) -> None:
        """Record that the member has learned its commit index from another group's log."""
        if self._roster is not None:
            self._checked_commit = self._core.log.commit

    def _majority_agrees(self, agrees: Callable[[str], bool]) -> bool:
        """Whether a majority of the voters agree (of each half, in a joint configuration)."""
        for half in self._core.voters, self._core.outgoing:
            if half and sum(map(agrees, half)) <= len(half) // 2:
                return False
        return True

    # -- committed entries -----------------------------------------------------------------------

    def on_snapshot_installed(self, index: int) -> None:
        """Check a leader's snapshot up to ``index`` that replaces the member's state."""
        self._invariants.applied.rely(self._member_key, index)

    def on_apply(self, term: int, index: int) -> None:
        """Check the entries applied up to ``index``, whose commit the member learned in ``term``."""
        self._invariants.committed.reach(self._group_key, term, index)
        self._invariants.applied.reach(self._member_key, index)
        if self._roster is None:
            return
        core, log = self._core, self._core.log
        if core.role is not Role.LEADER:
            leader = self._roster.members.get(core.leader)
            if (
                leader is not None
                and leader._leads_in(term)
                and index > leader._core.log.offset
            ):
                is_same = _term(log, index) == _term(leader._core.log, index)
                self._invariants.uncommitted_entries.unless(
                    is_same, (*self._member_key, term), core.leader
                )
            return
        self._check_commit()
        for other in self._other_members():
            if other._may_win_without(index, _term(log, index)):
                self._invariants.unsafe_commit.unless(
                    False, (*self._group_key, term), other._core.node
                )

    def _check_commit(self) -> None:
        """If this member is the leader, check that its voters have the newly committed entries.

        Must be called before anything is applied, because that may change the voters.
        """
        core, log = self._core, self._core.log
        if log.commit <= self._checked_commit or not self._leads_in(self._leader_term):
            return
        key = (*self._group_key, core.term)
        self._invariants.old_term_commit.unless(_term(log, log.commit) == core.term, key)
        is_stored = self._majority_agrees(
            lambda node: (
                self._has_acknowledged(node, log.commit)
                and self._is_stored_on(node, log.commit)
            )
        )
        self._invariants.unstored_commit.unless(is_stored, key)
        for node, progress in core.progress.items():
            is_acknowledged = self._has_acknowledged(node, progress.match)
            self._invariants.unacknowledged_entries.unless(is_acknowledged, key, node)
        if log.commit <= log.stable:  # the majority includes its own disk
            self._invariants.promise.reach(self._member_key, (core.term, log.commit))
            self._promises_until_check -= 1
        self._checked_commit = log.commit

    def _has_acknowledged(self, node: str, index: int) -> bool:
        if node == self._core.node:
            return index <= self._core.log.stable
        return self._acknowledged_indexes.get((node, self._member_on(node)), 0) >= index

    def _is_stored_on(self, node: str, index: int) -> bool:
        """Whether the entry is on the member's disk. Also True if it was damaged or replaced."""
        visits, roster = watched(), self._roster
        if visits is None or roster is None or node in visits.damaged:
            return True
        member = roster.members.get(node)
        if member is None:
            return False
        if member._member_key[-1] != self._member_on(node):
            return True  # a later leader has replaced the member that acknowledged it
        log = member._core.log
        return index <= log.offset or (
            index <= log.stable and _term(log, index) == _term(self._core.log, index)
        )

    def _leads_in(self, term: int) -> bool:
        return self._core.role is Role.LEADER and self._core.term == term

    def _may_win_without(self, index: int, term: int) -> bool:
        """Whether this member is missing the entry, but could still win an election."""
        core, log = self._core, self._core.log
        if index <= log.offset or _term(log, index) == term or core.node not in core.electors:
            return False
        unapplied = log.entries[log.applied - log.offset : log.commit - log.offset]
        if any(entry.kind is CONF for entry in unapplied):
            return False  # it cannot campaign until it has applied them
        own_last = _last_position(log)
        members = {other._core.node: other for other in self._other_members()}

        def would_vote(node: str) -> bool:
            voter = members.get(node)
            if voter is None or voter._member_key[-1] != self._member_on(node):
                return False
            return _last_position(voter._core.log) <= own_last or voter._core.accepts_log(
                *own_last
            )

        return self._majority_agrees(lambda node: node == core.node or would_vote(node))

    def on_conf_proposed(self) -> None:
        """Check a membership change that this leader has appended."""
        if self._roster is None:
            return
        log = self._core.log
        changes = [
            entry for entry in log.entries[log.commit - log.offset :] if entry.kind is CONF
        ]
        self._invariants.overlapping_changes.unless(
            len(changes) <= 1, (*self._group_key, self._core.term)
        )

    # -- confirming leadership -------------------------------------------------------------------

    def on_receive(self, message: Message) -> None:
        """Record a message that the member's core has processed."""
        roster, sender, term = self._roster, message.sender, message.term
        if roster is None or term != self._core.term:
            return
        if message.kind in LEADER_MESSAGES:
            leader = roster.members.get(sender)
            if leader is not None and leader._core.term == term:
                leader._contacts[self._core.node] = roster.request_count, leader._now_ns()
        elif not message.reject:
            if message.kind is VOTE:
                position = _last_position(self._core.log)
                earlier = self._positions_at_vote_request.get((sender, term), position)
                self._positions_at_vote_request[sender, term] = min(earlier, position)
            self._on_reply(message)
            self._check_commit()

    def _on_reply(self, message: Message) -> None:
        kind, sender = message.kind, message.sender
        if kind is VOTE_REPLY:
            self._votes.add(sender)
        elif kind is APPEND_REPLY:
            member = sender, self._member_on(sender)
            last = max(self._acknowledged_indexes.get(member, 0), message.log_index)
            self._acknowledged_indexes[member] = last
        if kind in (APPEND_REPLY, HEARTBEAT_REPLY):
            self._confirmed_requests[sender] = self._contacts.get(sender, NEVER)[0]

    def on_request(self) -> int:
        """Record a request that requires a confirmed leader, and return its number."""
        roster = self._roster
        if roster is None:
            return 0
        roster.request_count += 1
        self._open_requests[roster.request_count] = self._core.voters, self._core.outgoing
        return roster.request_count

    def on_response(self, request_number: int) -> None:
        """Check that a majority has confirmed this leader since the request arrived."""
        voters_then = self._open_requests.pop(request_number, None)
        if voters_then is None:
            return
        core = self._core
        if core.voters is not voters_then[0] or core.outgoing is not voters_then[1]:
            return  # the voters have changed since
        is_confirmed = self._majority_agrees(
            lambda node: (
                node == core.node or self._confirmed_requests.get(node, 0) >= request_number
            )
        )
        self._invariants.unconfirmed_leader.unless(is_confirmed, (*self._group_key, core.term))

    def on_lease_read(self, until_ns: int) -> None:
        """Check a read under a lease that ends at ``until_ns`` on this member's clock."""
        if self._roster is None:
            return
        core, contacts = self._core, self._contacts
        began_ns = until_ns - core.config.lease_ns
        free_voters = {
            node for node in core.electors if contacts.get(node, NEVER)[1] < began_ns
        }
        is_safe = self._transfer_term != core.term and any(
            len(free_voters.intersection(half) - {core.node}) <= len(half) // 2
            for half in (core.voters, core.outgoing)
            if half
        )
        self._invariants.unsafe_lease.unless(is_safe, (*self._group_key, core.term))
