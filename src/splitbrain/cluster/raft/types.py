"""The input and output of the Raft core.

All types are frozen structs.  ``Entry``, ``Message`` and their parts are ``array_like``: as MessagePack
they are arrays, not maps.  A node is identified by its name, a string; ``""`` means "no node".

:mod:`.core` describes how they are used, above all :class:`Ready`.
"""

from __future__ import annotations

import enum

import msgspec


class RaftPanic(Exception):
    """A state that a correct cluster never reaches; the node must stop at once.

    ``reason`` is one of :data:`ASSERTIONS`; ``detail`` describes what was found.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.detail = detail


ASSERTIONS = frozenset(
    {"commit-beyond-last", "conflict-below-commit", "applied-not-consecutive"}
)
"""The assertions that ``RaftConfig.assertions_off`` may name.

They stop a node before clients notice anything, and so hide the effect of many seeded bugs on the
history.  A run that is to show this effect turns them off.
"""


class Role(enum.StrEnum):
    """The role of a node, as it knows."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class EntryKind(enum.IntEnum):
    """What an entry contains."""

    NORMAL = 0
    EMPTY = 1
    """Appended by a new leader, so that an entry of its own term can commit."""
    CONF = 2
    """A :class:`ConfEntry`, which takes effect when it is applied."""


class MessageKind(enum.IntEnum):
    """What a message requests or replies to; a reply's kind is that of its request plus one."""

    PRE_VOTE = 0
    PRE_VOTE_REPLY = 1
    VOTE = 2
    VOTE_REPLY = 3
    APPEND = 4
    APPEND_REPLY = 5
    HEARTBEAT = 6
    HEARTBEAT_REPLY = 7
    SNAPSHOT = 8
    """The reply is an APPEND_REPLY."""
    TIMEOUT_NOW = 9
    """Leader transfer: campaign at once, without a pre-vote.  It has no reply."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the replicated log."""

    index: int
    term: int
    kind: EntryKind
    data: bytes = b""


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What must survive a restart.

    ``commit`` may lag, which only costs time, except on a leader that commits a membership change.
    """

    term: int = 0
    vote: str = ""
    commit: int = 0


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True):
    """The last log entry that a snapshot covers, and the membership at that entry."""

    index: int = 0
    term: int = 0
    voters: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    outgoing: tuple[str, ...] = ()
    """Voters of the old half of a joint configuration; empty outside of one."""

    @property
    def members(self) -> tuple[str, ...]:
        """All members; some may occur twice."""
        return self.voters + self.learners + self.outgoing


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """The state machine after ``meta.index``, in the shell's own encoding; index 0: no snapshot."""

    meta: SnapshotMeta = SnapshotMeta()
    data: bytes = b""


class Message(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One message between cores; which fields are used depends on the kind.

    Attributes:
        term: the sender's term; for PRE_VOTE and its grant the term of the election that would follow.
        log_index: VOTE, PRE_VOTE: the candidate's last index.  APPEND: the index before the entries.
            APPEND_REPLY: the acknowledged index, or the refused one.  HEARTBEAT and its reply: the
            number of the heartbeat round.
        log_term: term of ``log_index`` for VOTE, PRE_VOTE, APPEND.
        commit: APPEND, HEARTBEAT: the commit index for the receiver.
        entries: APPEND.
        reject: the reply is a refusal.
        hint_index: refused APPEND: the largest index at which the logs may agree ...
        hint_term: ... and its term.
        snapshot: SNAPSHOT.
        transfer: VOTE after a TIMEOUT_NOW: the leader itself has requested the election.
        context: for the shell; the core neither sets nor reads it.
    """

    kind: MessageKind
    sender: str
    to: str
    term: int
    log_index: int = 0
    log_term: int = 0
    commit: int = 0
    entries: tuple[Entry, ...] = ()
    reject: bool = False
    hint_index: int = 0
    hint_term: int = 0
    snapshot: Snapshot | None = None
    transfer: bool = False
    context: bytes = b""


class SoftState(msgspec.Struct, frozen=True):
    """State that need not survive a restart: the leader, and this node's role."""

    leader: str
    role: Role


class ReadState(msgspec.Struct, frozen=True, gc=False):
    """A confirmed read, which may be served once ``applied_index >= index``."""

    index: int
    context: bytes


class Ready(msgspec.Struct, frozen=True, gc=False):
    """Work for the shell; :mod:`.core` describes the order in which it is done.

    Attributes:
        number: 1, 2, 3 ...; the argument of ``persisted``.
        soft_state: leader and role, if either has changed.
        hard_state: if any part has changed; must be durable BEFORE ``after_persist`` is sent.
        entries: to append.  They may overwrite others: first remove all stored entries from
            ``entries[0].index`` on.  Must be durable BEFORE ``after_persist`` is sent.
        snapshot: to install BEFORE ``entries``: it replaces the whole stored log and the state
            machine.  Skip entries up to its index that were handed out earlier and are not applied
            yet.  Call ``applied(snapshot.meta.index)`` when it is installed.
        must_sync: the write needs an fsync.  Otherwise only ``commit`` has changed, which may be lost.
        messages: may be sent at once.
        after_persist: may be sent only AFTER this Ready and all earlier ones are durable.
        committed: to apply, in order; all are committed AND durable here, so there is no need to wait.
        read_states: reads to serve once their index is applied.
        dropped_reads: contexts of reads that will never be confirmed: fail them (a retryable error).
    """

    number: int
    soft_state: SoftState | None
    hard_state: HardState | None
    entries: tuple[Entry, ...]
    snapshot: Snapshot | None
    must_sync: bool
    messages: list[Message]
    after_persist: list[Message]
    committed: tuple[Entry, ...]
    read_states: tuple[ReadState, ...]
    dropped_reads: tuple[bytes, ...]


class ConfChangeKind(enum.IntEnum):
    """How the membership of one node changes."""

    ADD_VOTER = 0
    """A new node, or a learner that is promoted."""
    ADD_LEARNER = 1
    """A new node, or a voter that is demoted."""
    REMOVE = 2


class ConfChange(msgspec.Struct, frozen=True, array_like=True):
    """The change of one node's membership."""

    kind: ConfChangeKind
    node: str


class ConfEntry(msgspec.Struct, frozen=True, array_like=True):
    """The data of a CONF entry.

    A simple one changes one node, so that old and new majorities overlap.  A joint one changes
    several.  From then on every decision needs a majority of both halves, until a joint entry without
    changes leaves the joint configuration.

    Attributes:
        changes: one; or several in a joint entry, or none to leave the joint configuration.
        context: for the shell; the core neither sets nor reads it.
    """

    changes: tuple[ConfChange, ...]
    joint: bool = False
    context: bytes = b""


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of one node.

    Attributes:
        voters: initial voters; a snapshot's membership replaces them.
        learners: initial learners, which receive the log but do not vote.
        election_ticks: E.  A follower campaigns after a random timeout from [E, 2E) ticks.
        heartbeat_ticks: ticks between heartbeats; less than E.
        election_timeout_ticks: a fixed timeout instead of a random one.  Equal ones on all nodes
            provoke split votes, a lower one on one node makes it the likely leader.  At least E.
        max_entries_per_append: entries in one APPEND.
        max_bytes_per_append: their total size (a single entry may exceed it).
        max_inflight: APPENDs with entries in flight to one peer.
        max_uncommitted: proposals are refused while this many entries are not committed.
        max_entries_per_ready: maximum length of ``Ready.committed``.
        pre_vote: hold a pre-vote before raising the term.
        check_quorum: a leader that hears no majority for E ticks steps down, and nodes that hear
            a leader ignore candidates.
        lease_reads: allow ``lease_valid``; needs check_quorum, tick_ns, lease_ns.
        lease_ns: how long a confirmed heartbeat round allows local reads, from its sending.
        tick_ns: nominal length of a tick; used only for leases: to refuse one that is too long,
            and for how long a node that has heard a leader elects no other, by its clock.
        assertions_off: names from ``ASSERTIONS`` that do not fire.
    """

    node: str
    voters: tuple[str, ...]
    learners: tuple[str, ...] = ()
    election_ticks: int = 30
    heartbeat_ticks: int = 10
    election_timeout_ticks: int | None = None
    max_entries_per_append: int = 64
    max_bytes_per_append: int = 1 << 20
    max_inflight: int = 256
    max_uncommitted: int = 4096
    max_entries_per_ready: int = 1024
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    lease_ns: int = 0
    tick_ns: int = 0
    assertions_off: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        """Refuse settings that can never work, and say how to correct them."""
        if not 1 <= self.heartbeat_ticks < self.election_ticks:
            raise ValueError(
                f"raft {self.node}: heartbeat_ticks {self.heartbeat_ticks} must be in "
                f"1..election_ticks-1 ({self.election_ticks - 1})"
            )
        fixed_ticks = self.election_timeout_ticks
        if fixed_ticks is not None and fixed_ticks < self.election_ticks:
            raise ValueError(
                f"raft {self.node}: election_timeout_ticks {fixed_ticks} is below election_ticks "
                f"{self.election_ticks}; raise it"
            )
        unknown = sorted(self.assertions_off - ASSERTIONS)
        if unknown:
            raise ValueError(
                f"raft {self.node}: no assertion {unknown[0]!r}; known: "
                f"{', '.join(sorted(ASSERTIONS))}"
            )
        if self.lease_reads:
            self._check_lease()

    def _check_lease(self) -> None:
        """E - 1 ticks must be longer than the lease by a tenth, even with perfect clocks.

        It is not E because a follower's first tick may follow right after the heartbeat.
        """
        promise_ns = (self.election_ticks - 1) * self.tick_ns
        if not self.check_quorum:
            raise ValueError(f"raft {self.node}: lease_reads needs check_quorum; turn it on")
        if not 0 < self.lease_ns * 11 < promise_ns * 10:
            raise ValueError(
                f"raft {self.node}: lease_ns {self.lease_ns} must be positive and 1.1 times it "
                f"below (election_ticks - 1) * tick_ns = {promise_ns}; shorten the lease"
            )


class RestoredState(msgspec.Struct, frozen=True, kw_only=True):
    """The stored state at the start.  It must be DURABLE: fsync the files after reading them.

    (After a kill, bytes that were written but not synced can still be read.  The core considers
    everything durable that it gets here, and would acknowledge it.)

    Attributes:
        hard_state: as last written.
        snapshot: the stored one; the state machine has this state and no later entries.
        entries: the stored log after the snapshot, without gaps.
        is_new_group: the group is new, and has had no leader, so this member cannot have promised any
            leader not to vote.  False if the state was read from a disk.
    """

    hard_state: HardState = HardState()
    snapshot: Snapshot = Snapshot()
    entries: tuple[Entry, ...] = ()
    is_new_group: bool = False
