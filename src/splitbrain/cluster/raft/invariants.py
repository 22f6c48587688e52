"""Invariants of the members of every Raft group; see :mod:`splitbrain.env.coverage`.

The owner of a core calls a :class:`Member` at the points where members rely on each other: when one
sends a message, applies entries, is elected, or restarts from its disk.

Raft's safety rests on majorities that overlap.  So a comparison of all members shows a mistake long
before it does harm:

- A voter's log is not newer than its candidate's.  A follower that acknowledges a leader's entries has
  the same entries.  A member that applies an entry has a leader that has this entry, too.
- A leader that is elected has received the votes of a majority, and one that commits an entry has
  received the acknowledgements of a majority: in a joint configuration, of both halves.
- Once a leader commits an entry, no member without it can be elected.  A leader commits entries of
  earlier terms only together with a later one of its own term.
- When a leader answers a request that only the current leader may answer, a majority has heard from
  it since the request arrived.  When it reads on a lease, so many have heard from it since the lease
  began that the others cannot elect another leader.
- No log has two membership changes that are not committed.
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
    watched,
)

if TYPE_CHECKING:
    from splitbrain.cluster.raft.core import Raft

VOTE, VOTE_REPLY = MessageKind.VOTE, MessageKind.VOTE_REPLY
APPEND_REPLY, HEARTBEAT_REPLY = MessageKind.APPEND_REPLY, MessageKind.HEARTBEAT_REPLY
CONF = EntryKind.CONF
PROMISES = frozenset({VOTE, VOTE_REPLY, APPEND_REPLY})
"""The messages by which a member promises something that it must not forget."""
LEADER_MESSAGES = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT})
"""The messages by which a leader is heard."""
NEVER = 0, -1
"""Before the first request, and before any time."""
_PROMISES_PER_CHECK = 8
"""After this many promises, check whether the member would still keep them after a power loss; less
often if its log is long, because the whole log has to be read."""


class GroupInvariants:
    """The invariants of all groups of one kind.

    Args:
        kind: a part of the anomalies' names: ``two-{kind}leaders``.
        group: how sentences name a group, with a placeholder for each part of its key.
    """

    def __init__(self, kind: str, group: str) -> None:
        self.name = f"{kind}members"
        self.leader = Agreement(f"two-{kind}leaders", f"{group} has two leaders in term {{}}")
        self.vote = Agreement(
            f"two-{kind}votes", f"{group}: member {{}} votes for two candidates in term {{}}"
        )
        self.promise = Frontier(
            f"forgotten-{kind}promise",
            f"{group}: member {{}} does not keep a term or entries that it has acknowledged",
        )
        self.applied = Frontier(
            f"lost-{kind}entries",
            f"{group}: member {{}} does not keep entries that it has applied",
        )
        self.lease = Privilege(
            f"two-{kind}leases", f"{group}: the leader of term {{}} is elected during a lease"
        )
        self.committed = Succession(
            f"incomplete-{kind}leader",
            f"{group}: the leader of term {{}} lacks committed entries",
        )
        self.unsafe_commit = Condition(
            f"unsafe-{kind}commit",
            f"{group}: the leader of term {{}} commits an entry without which another member can "
            "still be elected",
        )
        self.unconfirmed_leader = Condition(
            f"unconfirmed-{kind}leader",
            f"{group}: the leader of term {{}} answers a request without having heard from a "
            "majority since",
        )
        self.unsafe_lease = Condition(
            f"unsafe-{kind}lease",
            f"{group}: the leader of term {{}} reads on a lease while others may elect another",
        )
        self.old_term_commit = Condition(
            f"old-{kind}term-commit",
            f"{group}: the leader of term {{}} commits an entry of an earlier term by itself",
        )
        self.overlapping_changes = Condition(
            f"overlapping-{kind}changes",
            f"{group}: the leader of term {{}} changes the members before the last change is "
            "committed",
        )
        self.uncommitted_entries = Condition(
            f"uncommitted-{kind}entries",
            f"{group}: member {{}} applies an entry in term {{}} that its leader does not have",
        )
        self.different_disk = Condition(
            f"different-{kind}disk",
            f"{group}: the disk of member {{}} holds another log in term {{}} than the member has",
        )
        self.unelected_leader = Condition(
            f"unelected-{kind}leader",
            f"{group}: the leader of term {{}} was not elected by a majority",
        )
        self.unstored_commit = Condition(
            f"unstored-{kind}commit",
            f"{group}: the leader of term {{}} commits an entry that no majority has stored",
        )
        self.unacknowledged_entries = Condition(
            f"unacknowledged-{kind}entries",
            f"{group}: the leader of term {{}} counts on entries that another member has not "
            "acknowledged",
        )
        self.early_vote = Condition(
            f"early-{kind}vote",
            f"{group}: member {{}} votes in term {{}} during the lease of a leader that relies on it",
        )
        self.vote_for_old_log = Condition(
            f"vote-for-old-{kind}log",
            f"{group}: member {{}} votes in term {{}} for a candidate whose log is older than its own",
        )
        self.false_acknowledgement = Condition(
            f"false-{kind}acknowledgement",
            f"{group}: member {{}} acknowledges entries in term {{}} that are not the leader's",
        )


def _term(log: RaftLog, index: int) -> int:
    """The term of an entry, or UNKNOWN.

    Like ``_last_position`` it does not use the log's own methods: a seeded bug may have changed them.
    """
    if index <= log.offset:
        return log.offset_term if index == log.offset else UNKNOWN
    position = index - log.offset - 1
    return log.entries[position].term if position < len(log.entries) else UNKNOWN


def _last_position(log: RaftLog) -> tuple[int, int]:
    """Term and index of the last entry."""
    return _term(log, log.offset + len(log.entries)), log.offset + len(log.entries)


class _Roster:
    """The members of one group that run or have run, by node.

    Attributes:
        request_count: how many requests have arrived that only a confirmed leader may answer.
        term: the latest term that has a leader.
    """

    __slots__ = ("members", "request_count", "term")

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}
        self.request_count = self.term = 0


class Member:
    """One member of a group, through all its restarts.

    Args:
        after_power_loss: what a power loss now would leave of the member's log; None if unknown.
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
        "_positions_when_asked",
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
        """As a leader: when each node last accepted a message of its term: the number of the latest
        request by then, and the time by this member's clock."""
        self._confirmed_requests: dict[str, int] = {}
        """As a leader: the latest request for which each node has confirmed it."""
        self._acknowledged_indexes: dict[tuple[str, Hashable], int] = {}
        """As a leader: the last index that each member has acknowledged, by node and member."""
        self._votes: set[str] = set()
        """As a candidate: the nodes whose votes have reached it."""
        self._positions_when_asked: dict[tuple[str, int], tuple[int, int]] = {}
        """As a voter: its last entry when it was asked, by candidate and term; of several, the oldest.
        While its vote is being stored, it may get entries from another candidate that has won."""
        self._checked_commit = 0
        """As a leader: the commit index up to which entries were checked, or were known from others.
        They are not checked again: the voters may have changed, and a majority of the new ones may lack
        such an entry for a while."""
        self._leader_term = 0
        """The last term in which it was elected."""
        self._open_requests: dict[int, tuple[tuple[str, ...], tuple[str, ...]]] = {}
        """The voters (of both halves) when each open request arrived, by its number."""
        self._transfer_term = 0
        """As a leader: the last term in which it told another member to campaign."""

    def on_restart(self, restored: RestoredState) -> None:
        """It starts with what its disk holds."""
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
        """It takes part in the group with this core.

        Args:
            member_on: which member it believes to be on a node.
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
        """The other members, except those whose files a fault has damaged."""
        visits = watched()
        if visits is not None and self._roster is not None:
            for node, member in self._roster.members.items():
                if member is not self and node not in visits.damaged:
                    yield member

    # -- promises --------------------------------------------------------------------------------

    def on_send(self, message: Message) -> None:
        """A message is sent; if it is a promise, others rely on it even after a power loss."""
        kind = message.kind
        if kind is MessageKind.TIMEOUT_NOW:
            # The receiver overrides all promises to this leader.
            self._transfer_term = message.term
        if message.reject or kind not in PROMISES or watched() is None:
            return
        if kind is VOTE:
            self._votes.clear()
        if kind is APPEND_REPLY and not message.log_index:
            return  # it only tells a deposed leader the new term
        self._record_promise(message)
        if kind is not VOTE and self._roster is not None:
            self._compare_logs(message, self._roster)
        self._promises_until_check -= 1

    def on_persisted(self) -> None:
        """A write is durable now, and all promises that waited for it were sent."""
        if self._roster is not None:
            self._check_commit()
        if self._promises_until_check > 0:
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
        elif role in (Role.CANDIDATE, Role.LEADER):  # its log has at most grown since
            position = self._positions_when_asked.get(
                (message.to, term), _last_position(own_log)
            )
            is_older = _last_position(receiver_log) < position
            self._invariants.vote_for_old_log.unless(
                not is_older, (*self._member_key, term), message.to
            )
            self._check_leases(term, roster)

    def _check_leases(self, term: int, roster: _Roster) -> None:
        """It may vote in this term, so no leader of an earlier term may rely on it."""
        for leader in roster.members.values():
            if leader._core.term < term and leader._relies_on(self._core.node):
                node = leader._core.node
                self._invariants.early_vote.unless(False, (*self._member_key, term), node)

    def _relies_on(self, node: str) -> bool:
        """Does this leader hold a lease that relies on the node's acknowledgement?"""
        core = self._core
        if core.role is not Role.LEADER or self._transfer_term == core.term:
            return False
        until_ns = core.lease_until_ns
        began_ns = until_ns - core.config.lease_ns
        return self._now_ns() < until_ns and self._contacts.get(node, NEVER)[1] >= began_ns

    def on_elected(
        self, term: int, node: str, last_index: int, lease: Callable[[], bool]
    ) -> None:
        """It was elected with a log up to ``last_index``; ``lease``: does it hold a lease now?"""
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
        # A lease that it gets in a later term does not belong to this leadership.
        self._invariants.lease.take_over(
            self._group_key, term, lambda: self._core.term == term and lease()
        )
        self._open_requests.clear()
        self._leader_term, self._checked_commit = term, self._core.log.commit

    @property
    def is_deposed(self) -> bool:
        """Is there a leader of a later term?  Then nothing that it still proposes is committed."""
        return self._roster is not None and self._core.term < self._roster.term

    def on_commit_learned(self) -> None:
        """It has learned from another group's log what is committed."""
        if self._roster is not None:
            self._checked_commit = self._core.log.commit

    def _majority_agrees(self, agrees: Callable[[str], bool]) -> bool:
        """Do more than half of the voters agree, in a joint configuration of each half?"""
        for half in self._core.voters, self._core.outgoing:
            if half and sum(map(agrees, half)) <= len(half) // 2:
                return False
        return True

    # -- committed entries -----------------------------------------------------------------------

    def on_snapshot_installed(self, index: int) -> None:
        """A leader's snapshot up to ``index`` replaces its state."""
        self._invariants.applied.rely(self._member_key, index)

    def on_apply(self, term: int, index: int) -> None:
        """It applies entries up to ``index``; in ``term`` it learned that they are committed."""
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
        """If it leads and has committed more entries, its current voters must have them.

        To be called before it applies anything, because that may change the voters.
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
        """Is this entry on the member's disk?  True also if that is unknown: damaged, or replaced."""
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
        """Does it lack this entry, and would a majority still vote for it?"""
        core, log = self._core, self._core.log
        if index <= log.offset or _term(log, index) == term or core.node not in core.electors:
            return False
        unapplied = log.entries[log.applied - log.offset : log.commit - log.offset]
        if any(entry.kind is CONF for entry in unapplied):
            return False  # it does not campaign before it has applied them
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
        """As the leader, it has appended a membership change."""
        if self._roster is None:
            return
        log = self._core.log
        changes = [
            entry for entry in log.entries[log.commit - log.offset :] if entry.kind is CONF
        ]
        self._invariants.overlapping_changes.unless(
            len(changes) <= 1, (*self._group_key, self._core.term)
        )

    # -- confirmation of the leadership ----------------------------------------------------------

    def on_receive(self, message: Message) -> None:
        """Its core has processed this message."""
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
                earlier = self._positions_when_asked.get((sender, term), position)
                self._positions_when_asked[sender, term] = min(earlier, position)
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
        """A request has arrived that only the current leader may answer; returns its number."""
        roster = self._roster
        if roster is None:
            return 0
        roster.request_count += 1
        self._open_requests[roster.request_count] = self._core.voters, self._core.outgoing
        return roster.request_count

    def on_answer(self, request_number: int) -> None:
        """It answers the request, as it considers itself the current leader."""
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
        """It answers a read on its lease, which ends at ``until_ns`` by its own clock."""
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
