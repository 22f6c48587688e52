"""The input and output types of the Raft core.

All types are frozen structs. ``Entry``, ``Message`` and their parts are ``array_like``, so
MessagePack encodes them as arrays instead of maps. A node is identified by its name, and ``""``
means "no node".

:mod:`.core` describes how these types are used, in particular :class:`Ready`.
"""

from __future__ import annotations

import enum

import msgspec


class RaftPanic(Exception):
    """Raised in a state that a correct cluster never reaches. The node must stop immediately.

    ``reason`` is one of :data:`ASSERTIONS`, and ``detail`` describes the state.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.detail = detail


ASSERTIONS = frozenset(
    {"commit-beyond-last", "conflict-below-commit", "applied-not-consecutive"}
)
"""The assertions that ``RaftConfig.assertions_off`` can disable.

They stop a node before clients are affected, which keeps many seeded bugs out of the history.
Disable them to see a bug's effect on clients.
"""


class Role(enum.StrEnum):
    """A node's role, from its own point of view."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class EntryKind(enum.IntEnum):
    """The kind of a log entry."""

    NORMAL = 0
    EMPTY = 1
    """The no-op that a new leader appends, so that an entry of the new term can commit."""
    CONF = 2
    """A :class:`ConfEntry`, which takes effect when it is applied."""


class MessageKind(enum.IntEnum):
    """The kind of a message. A reply's value is that of its request plus one."""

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
    """Makes the target of a leader transfer campaign without a pre-vote. It has no reply."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the replicated log."""

    index: int
    term: int
    kind: EntryKind
    data: bytes = b""


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state that must survive a restart.

    A lagging ``commit`` only costs time, except on a leader that commits a membership change.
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
    """The voters in the old half of a joint configuration. Empty in other configurations."""

    @property
    def members(self) -> tuple[str, ...]:
        """All members, possibly with duplicates."""
        return self.voters + self.learners + self.outgoing


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """The state machine as of ``meta.index``, in the shell's encoding. Index 0 means no snapshot."""

    meta: SnapshotMeta = SnapshotMeta()
    data: bytes = b""


class Message(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message between two cores. The fields that are used depend on the kind.

    Attributes:
        term: the sender's term. In a PRE_VOTE and its grant, the term of the election that would
            follow.
        log_index: in VOTE and PRE_VOTE, the candidate's last index. In APPEND, the index before the
            entries. In APPEND_REPLY, the acknowledged or rejected index. In HEARTBEAT and its
            reply, the round number.
        log_term: the term at ``log_index``, in VOTE, PRE_VOTE and APPEND.
        commit: the commit index for the receiver, in APPEND and HEARTBEAT.
        entries: the entries of an APPEND.
        reject: whether a reply is a rejection.
        hint_index: in the rejection of an APPEND, the highest index at which the logs may match.
        hint_term: the term at ``hint_index``.
        snapshot: the snapshot of a SNAPSHOT message.
        transfer: in a VOTE, whether the leader requested the election with TIMEOUT_NOW.
        context: opaque data for the shell. The core neither sets nor reads it.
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
    """A batch of work for the shell. :mod:`.core` describes the order in which to process it.

    Attributes:
        number: the sequence number to pass to ``persisted``, starting at 1.
        soft_state: the leader and role, if either has changed.
        hard_state: the hard state, if it has changed. It must be durable *before* ``after_persist``
            is sent.
        entries: the entries to append. They may overwrite others, so first remove all stored
            entries from ``entries[0].index`` on. They must be durable *before* ``after_persist`` is
            sent.
        snapshot: a snapshot to install *before* ``entries``. It replaces the whole stored log and
            the state machine. Skip any entries up to its index that an earlier Ready returned and
            that are not yet applied. Call ``applied(snapshot.meta.index)`` once it is installed.
        must_sync: whether the write needs an fsync. If not, only ``commit`` has changed, which is
            safe to lose.
        messages: messages that can be sent immediately.
        after_persist: messages to send only *after* this Ready and all earlier ones are durable.
        committed: entries to apply, in order. They are already committed and locally durable, so
            there is no need to wait.
        read_states: reads to serve once their index is applied.
        dropped_reads: the contexts of reads that will never be confirmed. Fail them with a
            retryable error.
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
    """Add a new voter, or promote a learner."""
    ADD_LEARNER = 1
    """Add a new learner, or demote a voter."""
    REMOVE = 2


class ConfChange(msgspec.Struct, frozen=True, array_like=True):
    """A change to one node's membership."""

    kind: ConfChangeKind
    node: str


class ConfEntry(msgspec.Struct, frozen=True, array_like=True):
    """The data of a CONF entry.

    A simple change affects one node, so old and new majorities overlap. A joint change affects
    several. After it, every decision needs a majority of both halves, until a joint entry without
    changes leaves the joint configuration.

    Attributes:
        changes: one change in a simple entry. In a joint entry, several changes, or none to leave
            the joint configuration.
        context: opaque data for the shell. The core neither sets nor reads it.
    """

    changes: tuple[ConfChange, ...]
    joint: bool = False
    context: bytes = b""


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of one node.

    Attributes:
        voters: the initial voters. A snapshot's membership overrides them.
        learners: the initial learners, which receive the log but do not vote.
        election_ticks: E. A follower campaigns after a random timeout of [E, 2E) ticks.
        heartbeat_ticks: the number of ticks between heartbeats. Must be less than E.
        election_timeout_ticks: a fixed timeout of at least E, instead of a random one. Equal
            timeouts on all nodes provoke split votes, and a lower timeout makes one node the likely
            leader.
        max_entries_per_append: the maximum number of entries in one APPEND.
        max_bytes_per_append: their maximum total size. A single entry may exceed it.
        max_inflight: the maximum number of nonempty APPENDs in flight to one peer.
        max_uncommitted: proposals are rejected while this many entries are uncommitted.
        max_entries_per_ready: the maximum length of ``Ready.committed``.
        pre_vote: hold a pre-vote before incrementing the term.
        check_quorum: make a leader step down if it does not hear from a majority for E ticks, and
            make nodes that are in contact with a leader ignore candidates.
        lease_reads: enable ``lease_valid``. Requires check_quorum, tick_ns and lease_ns.
        lease_ns: how long a confirmed heartbeat round allows local reads, from when it was sent.
        tick_ns: the nominal length of a tick. Only leases use it, to validate lease_ns and to time
            how long a node withholds its vote after hearing from a leader.
        assertions_off: the names of the ``ASSERTIONS`` to disable.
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
        """Validate the field values."""
        if not 1 <= self.heartbeat_ticks < self.election_ticks:
            raise ValueError(
                f"raft {self.node}: invalid value {self.heartbeat_ticks} for heartbeat_ticks: "
                f"must be at least 1 and less than election_ticks ({self.election_ticks})"
            )
        fixed_ticks = self.election_timeout_ticks
        if fixed_ticks is not None and fixed_ticks < self.election_ticks:
            raise ValueError(
                f"raft {self.node}: invalid value {fixed_ticks} for election_timeout_ticks: "
                f"must be at least election_ticks ({self.election_ticks})"
            )
        unknown = sorted(self.assertions_off - ASSERTIONS)
        if unknown:
            raise ValueError(
                f"raft {self.node}: unknown assertion {unknown[0]!r}: expected one of "
                f"{', '.join(sorted(ASSERTIONS))}"
            )
        if self.lease_reads:
            self._check_lease()

    def _check_lease(self) -> None:
        """Check that E - 1 ticks exceed the lease by 10%, which is needed even without clock drift.

        The limit is E - 1 because a follower's first tick may fire right after the heartbeat.
        """
        promise_ns = (self.election_ticks - 1) * self.tick_ns
        if not self.check_quorum:
            raise ValueError(
                f"raft {self.node}: lease_reads is enabled but check_quorum is not; "
                "lease_reads requires check_quorum"
            )
        if not 0 < self.lease_ns * 11 < promise_ns * 10:
            raise ValueError(
                f"raft {self.node}: invalid value {self.lease_ns} for lease_ns: the lease "
                "must be positive, and the lease plus a 10% margin for clock drift must be "
                f"less than {promise_ns} ns (the election timeout minus one tick)"
            )


class RestoredState(msgspec.Struct, frozen=True, kw_only=True):
    """The stored state that a node starts from. It must be *durable*, so fsync it after reading.

    After a kill, bytes that were written but never synced can still be read. The core treats all
    restored state as durable, and would acknowledge it.

    Attributes:
        hard_state: the last hard state that was written.
        snapshot: the stored snapshot. The state machine must match it exactly.
        entries: the stored log after the snapshot, without gaps.
        is_new_group: whether the group is new and has never had a leader, so that no lease can
            depend on this member. False if the state was read from disk.
    """

    hard_state: HardState = HardState()
    snapshot: Snapshot = Snapshot()
    entries: tuple[Entry, ...] = ()
    is_new_group: bool = False
