"""A peer: the replica of one region on one store, built around a Raft core and the region's state.

    client's write --on_request--> queue --propose_queued--> Raft core --Ready--> WriteLog, Post
                                                                 |
    Send(reply) <--proposals-- state <--_apply--- committed -----+

A peer changes nothing outside its region. Instead, it emits ``effects``, which the store executes.
Its components keep their own state: ``reads`` and ``transactions`` hold pending requests,
``proposals`` tracks the clients that are waiting for log entries, ``changes`` handles splits,
membership changes and merges, and ``hashes`` handles consistency checks.

**Requests.** A peer performs the same checks as TiKV, in the same order. All checks run before
anything is appended, so a rejected write has definitely not taken effect. Writes are queued, and
proposed at the end of the turn. If the log is being synced, they stay queued until the sync
completes. They would have to wait for the next sync anyway, and batching them needs only one Ready
and one append per follower.

**Applying.** Committed entries are applied immediately, or after a delay if ``slow-apply-ms`` is
set. A snapshot may overtake delayed entries. Each command's epoch is checked again at apply time,
because the region may have split or changed its membership since the proposal. The check has the
same result on every store, so a stale command has no effect anywhere, and its client receives an
error.

**Recovery.** The applied state is held in memory. After a restart, it is restored from the stored
snapshot, and later entries are reapplied once the core has established that they are committed.

The Raft core identifies members by store, because a region has at most one peer per store. The
store compares peer ids, so that a message never reaches an older or newer peer of the same region.

Seeded bugs are subclasses that override one of the small private methods (see ``factory``).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages.region import Epoch, Region, RegionalRequest, ReplicaRead
from splitbrain.cluster.mvcc.invariants import note_dropped, note_writes
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.invariants import PROMISES, Member
from splitbrain.cluster.raft.types import (
    Entry,
    EntryKind,
    MessageKind,
    Ready,
    RestoredState,
    Role,
    Snapshot,
    SoftState,
)
from splitbrain.cluster.storage.commands import (
    DONE,
    Batch,
    Command,
    CommitMerge,
    CompactLog,
    ComputeHash,
    DataCommand,
    Outcome,
    decode_command,
    encode_command,
    execute,
    key_outside,
)
from splitbrain.cluster.storage.logfile import Done, Stored
from splitbrain.cluster.store import coverage, effects, invariants
from splitbrain.cluster.store.changes import ChangeCommand, Changes
from splitbrain.cluster.store.effects import Effect
from splitbrain.cluster.store.hashes import Hashes
from splitbrain.cluster.store.invariants import compare_state, forget_states, note_command
from splitbrain.cluster.store.proposals import Proposals, Waiter
from splitbrain.cluster.store.reads import Reads
from splitbrain.cluster.store.regions import (
    FIRST_REGION,
    RegionSnapshot,
    members,
    pack_snapshot,
    unpack_metadata,
    unpack_snapshot,
)
from splitbrain.cluster.store.replies import (
    ALL_READS,
    REPLY,
    AnyRaw,
    Request,
    command_of,
    reply_to,
    required_replica,
    size_of,
)
from splitbrain.cluster.store.transactions import Transactions
from splitbrain.cluster.store.views import RegionView
from splitbrain.env.coverage import is_thorough

APPEND, HEARTBEAT = MessageKind.APPEND, MessageKind.HEARTBEAT
VOTES = (MessageKind.VOTE, MessageKind.PRE_VOTE)
LEADER = Role.LEADER
NO_EPOCH = Epoch(0, 0)
SILENT_TIMEOUTS = 3
"""After this many election timeouts without a leader, a learner checks that it is still a member."""


def restored_state(stored: Stored, *, is_new_group: bool = False) -> RestoredState:
    return RestoredState(
        hard_state=stored.hard_state,
        snapshot=stored.snapshot,
        entries=stored.entries,
        is_new_group=is_new_group,
    )


class Peer:
    """The replica of one region on one store.

    Attributes:
        view: the state that is visible to its components and to the other peers on the store.
        snapshot_index: the index of the last entry in the stored snapshot.
    """

    raft: Raft

    def __init__(
        self,
        view: RegionView,
        carry_out: Callable[[Peer, Effect], None],
        *,
        reads_class: type[Reads] = Reads,
        changes_class: type[Changes] = Changes,
    ) -> None:
        self.view = view
        self.store = view.store
        self.config = view.store.config
        self.region_id, self.peer_id = view.region_id, view.peer_id
        self.state = view.state
        self.failpoints = view.store.failpoints
        self.snapshot_index = 0
        self.emit = emit = partial(carry_out, self)
        self.proposals = Proposals(self.region_id)
        self.reads = reads_class(view, emit)
        self.transactions = Transactions(view, emit, self.reads, self.proposals)
        self.changes = changes_class(view, emit, self.proposals, self.transactions)
        self.hashes = Hashes(view, emit)
        self._queued_writes: list[Waiter] = []
        self._working = False
        self._elections = 0
        self._peer_ids: dict[str, int] = {}
        """Peer ids by store, including peers that are not in the region's metadata yet."""
        self._peer_ids_region: Region | None = None
        self._member = view.member = Member(
            invariants.RAFT, (self.region_id,), self.peer_id, self._after_power_loss
        )
        self._compact_to = self._compaction_index = 0
        region_key = () if self.region_id == FIRST_REGION else (self.region_id,)
        self._delay_stream = self.store.random.stream("apply", self.config.node, *region_key)
        self._max_apply_delay_ns = self.config.apply_ms * 1e6
        self._reported_lease_ns = 0
        self._delayed_entries: deque[tuple[int, tuple[Entry, ...]]] = deque()
        """Committed entries whose application is delayed, with the time when each batch is due."""
        self._blocked_entries: list[Entry] = []
        """A CommitMerge that is waiting for its source region, and the committed entries after it."""

    @property
    def region(self) -> Region | None:
        """The region as of the last applied entry, or None until the first snapshot arrives."""
        return self.view.region

    def recover(
        self, stored: Stored, raft_class: type[Raft], *, is_new_group: bool = False
    ) -> None:
        """Start from this peer's stored state, which must be durable."""
        meta = stored.snapshot.meta
        self.snapshot_index = meta.index
        self.view.region = unpack_metadata(stored.metadata).region
        if meta.index:
            self._load_snapshot(unpack_snapshot(stored.snapshot.data))
        restored = restored_state(stored, is_new_group=is_new_group)
        self._member.on_restart(restored)
        # Each run of a peer gets different random numbers, because it starts in a higher term.
        names: tuple[object, ...] = (self.config.node, stored.hard_state.term)
        if self.region_id != FIRST_REGION:
            names += (self.region_id, self.peer_id)
        self.stream = self.store.random.stream("raft", *names)
        config = self.config.raft()
        if self.region is None:
            config = msgspec.structs.replace(config, voters=())
        elif not meta.index:
            voters, learners, _ = members(self.region, self.config.nodes)
            config = msgspec.structs.replace(config, voters=voters, learners=learners)
        self.raft = self.view.raft = raft_class(config, restored, self.stream)
        last_index = self.changes.replay_end = meta.index + len(stored.entries)
        self._membership_check_ticks = SILENT_TIMEOUTS * config.election_ticks
        self._update_peer_ids()
        self._member.on_join(self.raft, self._peer_ids.get, self.store.now_ns)
        term = stored.hard_state.term
        self.emit(effects.event("start", term=term, last=last_index, snapshot=meta.index))
        self.emit(effects.Log(f"started: term {term}, last index {last_index}"))

    # -- client requests ---------------------------------------------------------------------------

    def on_request(self, sender: str, request: Request, now_ns: int) -> None:
        error = self.refusal(request)
        if error is None and self.pending_count() >= self.config.max_pending:
            error = m.ServerIsBusy(
                f"the region is busy with {self.pending_count()} pending requests"
            )
        if error is not None:
            self.emit(effects.Reject(sender, request, error))
        elif type(request) in ALL_READS:
            self.reads.begin(Waiter(sender, request), request, now_ns)
        elif self.config.mode == "txn":
            self.transactions.begin(sender, request)
        else:
            self._queued_writes.append(Waiter(sender, request))
            self.emit(effects.Flush())

    def refusal(self, request: Request | RegionalRequest) -> m.RegionError | None:
        """Return the error with which this peer must reject ``request``, if any."""
        context, raft, region = request.context, self.raft, self.view.region
        if context.peer_id and context.peer_id != self.peer_id:
            return m.PeerNotMatch(context.peer_id, self.peer_id)
        if raft.role is not LEADER and required_replica(request) is ReplicaRead.LEADER:
            return self.view.not_leader_error()
        if region is None:
            return m.RegionNotInitialized(self.region_id)
        if context.term and raft.term > context.term + 1:
            return m.StaleCommand()
        if context.version != region.epoch.version:
            return self.view.epoch_error()
        size, limit = size_of(request), self.config.max_entry_bytes
        if size > limit:
            return m.EntryTooLarge(size, limit, self.region_id)
        return None if self.view.merging is None else m.ProposalInMergingMode(self.region_id)

    def pending_count(self) -> int:
        """Return the number of pending requests."""
        transactions = self.transactions
        writes = (
            len(self._queued_writes) + len(transactions.queued_writes) + self.proposals.count
        )
        return writes + len(self.reads) + len(transactions.writes)

    # -- writes ------------------------------------------------------------------------------------

    @property
    def has_writes(self) -> bool:
        """Whether any writes are queued."""
        return bool(self._queued_writes or self.transactions.queued_writes)

    def propose_queued(self, now_ns: int) -> None:
        """Propose the queued writes, unless they must wait longer."""
        if self.raft.role is LEADER and self._must_delay_writes():
            return
        writes, self._queued_writes = self._queued_writes, []
        for write in writes:
            self._propose(write)
        self.transactions.decide_queued(now_ns)

    def _must_delay_writes(self) -> bool:
        """Whether a region change, such as a split, is pending.

        A write proposed after a split would fail at apply time. Writes therefore wait until the
        split is applied, so that their clients can be sent the new regions.
        """
        if self.view.has_pending_change:
            coverage.HELD_BACK.reached()
        return self.view.has_pending_change

    def _propose(self, waiter: Waiter) -> None:
        raft, region, request = self.raft, self.region, cast(AnyRaw, waiter.request)
        if region is None or request.context.version != region.epoch.version:
            self.emit(effects.Reject(waiter.sender, request, self.view.epoch_error()))
            return
        self.failpoints.reach("before-propose")
        position = raft.propose(encode_command(command_of(request)))
        if position is None:  # nothing was appended
            self.emit(effects.Reject(waiter.sender, request, self.view.proposal_error()))
            return
        self.failpoints.reach("after-propose")
        index, term = position
        if raft.may_ack_early(index) and not isinstance(request, m.RawCas):
            self.emit(effects.Send(waiter.sender, REPLY[type(request)]()))
        else:
            self.proposals.add(index, term, waiter)

    # -- processing the Raft core's output ---------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Advance the timers by one tick.

        A learner that has lost contact with its leader periodically sends a vote request to check
        that it is still a member, much as a voter would campaign. If it has been removed, the other
        stores notify it (see ``store``).
        """
        raft = self.raft
        raft.tick(now_ns)
        if raft.lease_until_ns != self._reported_lease_ns and self.region_id == FIRST_REGION:
            self._report_lease(now_ns)
        self.reads.expire(now_ns)
        self.changes.push_merge()
        if raft.node in raft.learners and not raft.quiet_ticks % self._membership_check_ticks:
            pre_vote = m.RaftMessage(
                MessageKind.PRE_VOTE, raft.node, "", raft.term + 1, log_index=raft.last_index
            )
            self._post([msgspec.structs.replace(pre_vote, to=node) for node in raft.peers])

    def _report_lease(self, now_ns: int) -> None:
        """Report the time left on this leader's lease, which is 0 if it has expired."""
        until_ns = self._reported_lease_ns = self.raft.lease_until_ns
        left_ms = max(0, until_ns - now_ns) // 1_000_000
        self.emit(effects.event("lease", term=self.raft.term, left_ms=left_ms))

    def step(self, envelope: m.RegionMessage, message: m.RaftMessage, now_ns: int) -> None:
        """Process a message from another peer of the region.

        A sender that has applied more membership changes than this peer may be a new member that
        this peer has no record of yet. It still needs a reply.
        """
        region = self.view.region
        if region is None or envelope.epoch.conf_version > region.epoch.conf_version:
            self._peer_ids[message.sender] = envelope.from_peer
        self.raft.step(message, now_ns)
        self._member.on_receive(message)

    def work(self, now_ns: int) -> None:
        """Process all pending output of the core, in the order that ``raft.core`` requires."""
        raft, view = self.raft, self.view
        blocked_entries = self._blocked_entries
        if (
            blocked_entries
            and not view.has_ended
            and not self.changes.must_wait_for_source(blocked_entries[0])
        ):
            self._blocked_entries = []
            self._apply(blocked_entries)
            self.emit(effects.Wake(self.region_id))
        self._working = True
        while not view.has_ended and raft.has_ready():
            self._handle_ready(raft.ready(), now_ns)
        self._working = False
        if raft.snapshot_wanted and not view.has_ended:
            self._maybe_compact()

    def _handle_ready(self, ready: Ready, now_ns: int) -> None:
        if ready.soft_state is not None:
            self._on_role(ready.soft_state)
        if ready.snapshot or ready.entries or ready.hard_state or ready.after_persist:
            self.emit(effects.WriteLog(ready))
        if ready.messages:
            self._post(ready.messages)
        if ready.snapshot is not None:
            self._install_snapshot(ready.snapshot)
        if ready.dropped_reads:
            self.reads.drop_rounds(ready.dropped_reads, self.view.not_leader_error())
        if ready.committed:
            self.failpoints.reach("before-apply")
            self._member.on_apply(self.raft.term, ready.committed[-1].index)
            self._on_committed(ready.committed, now_ns)
        if ready.read_states and not self.view.has_ended:
            self.reads.confirm(ready.read_states)

    def on_persisted(self, ready: Ready) -> None:
        """Called when ``ready`` and all earlier ones are durable."""
        if self.view.has_ended:
            return
        if ready.must_sync:
            self.failpoints.reach("after-persist")
        if ready.after_persist:
            self._post(ready.after_persist)
        self.raft.persisted(ready.number)
        if ready.must_sync:
            self._member.on_persisted()
        if not self._working:
            self.emit(effects.Wake(self.region_id))

    def _on_role(self, soft: SoftState) -> None:
        raft, role = self.raft, soft.role.value
        self.emit(effects.event(role, term=raft.term, leader=soft.leader))
        self.emit(effects.Log(f"{role} in term {raft.term}, leader {soft.leader or 'unknown'}"))
        if soft.role is LEADER:
            # The last entry is the no-op of the new term.
            last = raft.last_index - 1
            self._member.on_elected(raft.term, self.config.node, last, self._has_lease)
            invariants.LEASE.reach((self.region_id,), raft.term)
            self._elections += 1
            self.changes.on_elected()
            self.failpoints.reach("became-leader")
        else:
            self.transactions.drop_all(self.view.not_leader_error())
            self._on_step_down()
            if self._queued_writes:
                self.emit(effects.Flush())
        self.emit(effects.ReportRegion())

    def _has_lease(self) -> bool:
        return self.config.lease_reads and self.reads.is_lease_valid(self.store.now_ns())

    def _after_power_loss(self) -> RestoredState | None:
        stored = self.store.after_power_loss()
        return None if stored is None else restored_state(stored.get(self.region_id, Stored()))

    def _on_step_down(self) -> None:
        """Called when this peer is not the leader.

        Writes that were already appended keep waiting, because only the log determines their
        outcome.
        """

    def _post(self, messages: Sequence[m.RaftMessage]) -> None:
        slow_ms = self.config.slow_commit_ms
        for message in messages:
            kind = message.kind
            if kind is MessageKind.SNAPSHOT:
                self.failpoints.reach("before-snapshot-send")
            elif kind in PROMISES or kind is MessageKind.TIMEOUT_NOW:
                self._member.on_send(message)
            if slow_ms and message.kind is APPEND and not message.entries:
                delayed = effects.Send(message.to, m.RaftBatch((self._envelope(message),)))
                self.emit(effects.CallLater(int(slow_ms * 1e6), partial(self.emit, delayed)))
            else:
                self.emit(effects.Post(message.to, self._envelope(message)))

    def _envelope(self, message: m.RaftMessage) -> m.RegionMessage:
        region, kind = self.view.region, message.kind
        to = self._peer_ids.get(message.to, 0)
        if region is None:
            return m.RegionMessage(self.region_id, self.peer_id, to, NO_EPOCH, message)
        if kind in VOTES or (kind is HEARTBEAT and not message.commit):
            return m.RegionMessage(
                region.id, self.peer_id, to, region.epoch, message, region.start, region.end
            )
        return m.RegionMessage(region.id, self.peer_id, to, region.epoch, message)

    def _update_peer_ids(self) -> None:
        region = self.view.region
        if region is not None and region is not self._peer_ids_region:
            self._peer_ids_region, nodes = region, self.config.nodes
            invariants.note_members(self.raft, region, nodes)
            self.transactions.note_max_ts()
            epoch, merging = region.epoch, self.view.merging
            described = region, merging and merging.prepare.index, self.view.absorbed_regions
            invariants.REGION.state((region.id, epoch.conf_version, epoch.version), described)
            self._peer_ids |= {nodes[peer.store_id - 1]: peer.id for peer in region.peers}

    # -- committed entries -------------------------------------------------------------------------

    def _on_committed(self, entries: tuple[Entry, ...], now_ns: int) -> None:
        """Apply ``entries``, either immediately or after a delay."""
        if not self._max_apply_delay_ns:
            self._apply(entries)
            return
        due_ns = now_ns + int(self._delay_stream.random() * self._max_apply_delay_ns)
        if self._delayed_entries:
            due_ns = max(due_ns, self._delayed_entries[-1][0])
        self._delayed_entries.append((due_ns, entries))
        self.emit(effects.CallLater(due_ns - now_ns, self._apply_delayed))

    def _apply_delayed(self) -> None:
        if not self.view.has_ended:
            _, entries = self._delayed_entries.popleft()
            self._apply(entries)
            self.emit(effects.Wake(self.region_id))

    def _apply(self, entries: Sequence[Entry]) -> None:
        """Apply entries in order. A merge that is waiting for its source blocks all later entries."""
        if self._blocked_entries:
            self._blocked_entries += entries
            return
        while entries and not self.view.has_ended:
            entries = self._apply_batch(entries)
            if entries and self.changes.must_wait_for_source(entries[0]):
                self._blocked_entries = list(entries)
                return

    def _apply_batch(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Apply entries up to and including the first merge, and return the rest."""
        raft = self.raft
        applied_before, last = raft.applied_index, entries[-1].index
        remaining: Sequence[Entry] = ()
        has_proposals = self.proposals.count > 0  # later proposals have later entries
        for position, entry in enumerate(entries):
            if entry.index <= applied_before:
                continue  # covered by a snapshot that has since been installed
            log_key = self.region_id, entry.index
            is_first = invariants.ENTRY.state(log_key, (entry.term, hash(entry.data)))
            outcome: Outcome | m.RegionError = DONE
            is_merge = False
            command: Command | None = None
            if entry.kind is EntryKind.NORMAL:
                command = decode_command(entry.data)
                is_merge = isinstance(command, CommitMerge)
                if is_merge and self.changes.must_wait_for_source(entry):
                    last, remaining = entry.index - 1, entries[position:]
                    break
                outcome = self._apply_command(command, entry)
            elif entry.kind is EntryKind.CONF:
                is_applied = self.changes.apply_peers(entry)
                outcome = DONE if is_applied else self.view.epoch_error()
            if isinstance(command, DataCommand) and is_first and isinstance(outcome, Outcome):
                self._note_write(command, entry)
            if not isinstance(command, DataCommand) or is_thorough():
                compare_state(self.view, entry.index, is_first=is_first)
            result = outcome if isinstance(outcome, Outcome) else type(outcome)
            invariants.RESULT.state(log_key, result)
            if has_proposals:
                self._respond(entry, outcome)
            if is_merge or self.changes.is_removed:
                # A merge must be durable before later entries are applied, and a removed peer
                # applies no further entries.
                last, remaining = entry.index, entries[position + 1 :]
                break
        if last > applied_before:
            raft.applied(last)
            self._after_apply()
        return remaining

    def _apply_command(self, command: Command, entry: Entry) -> Outcome | m.RegionError:
        if isinstance(command, ChangeCommand):
            return DONE if self.changes.apply(command, entry) else self.view.epoch_error()
        if isinstance(command, ComputeHash):
            self.hashes.apply(command, entry)
        elif isinstance(command, CompactLog):
            self._compact_to = command.index
        else:
            return self._execute(command)
        return DONE

    def _note_write(self, command: DataCommand, entry: Entry) -> None:
        """Record a write for the invariants, when this replica is the first to apply it."""
        index = entry.index
        invariants.DENIED.state((self.region_id, index, entry.term), False)
        invariants.note_range(self.region_id, command)
        note_command(self.view, command)
        if isinstance(command, Batch):
            note_writes(command.writes, (self.region_id, command.version), index)

    def _execute(self, command: DataCommand) -> Outcome | m.RegionError:
        region = self.view.region
        assert region is not None, "an entry is applied before the first snapshot"
        if self._is_stale(command.version, region):
            coverage.EPOCH_AT_APPLY.reached()
            return self.view.epoch_error()
        key_outside = self._key_outside(command, region)
        if key_outside is not None:
            return m.KeyNotInRegion(key_outside, region.id, region.start, region.end)
        if isinstance(command, Batch):
            self.view.raise_safe_point(command.safe_point)
        return execute(self.state, command)

    def _is_stale(self, version: int, region: Region) -> bool:
        """Whether the region's range has changed since the command was proposed."""
        return version != region.epoch.version

    def _key_outside(self, command: DataCommand, region: Region) -> bytes | None:
        return key_outside(command, region)

    def _respond(self, entry: Entry, outcome: Outcome | m.RegionError) -> None:
        """Reply to the client that proposed this entry, and to those whose entries it overwrote."""
        expected = (entry.term, self.proposals.waiters_at(entry.index))
        waiter, overwritten = self.proposals.take_applied(entry.index, entry.term)
        if waiter is not None:
            invariants.note_response(self.region_id, waiter, *expected)
            if self.raft.role is not LEADER:
                coverage.ACKNOWLEDGED_LATE.reached()
            invariants.ACKNOWLEDGED.reach((self.region_id,), entry.index)
            if not isinstance(outcome, Outcome):
                waiter.reject(outcome, self.emit)
            elif waiter.callback is not None:
                waiter.callback(None)
            elif waiter.request is not None:
                self.failpoints.reach("before-answer")
                self.emit(effects.Send(waiter.sender, reply_to(waiter.request, outcome)))
        for waiter in overwritten:
            coverage.OVERWRITTEN.reached()
            waiter.reject(m.StaleCommand(), self.emit)

    def _after_apply(self) -> None:
        """Called after the applied index has advanced."""
        self.failpoints.reach("after-apply")
        if self.changes.is_removed:
            coverage.PEER_REMOVED.reached()
            self.emit(effects.EndPeer())
            return
        self._update_peer_ids()
        self.reads.serve()
        self._maybe_compact()
        if self.has_writes:
            self.emit(effects.Flush())
        if self.view.merging is not None:
            self.emit(effects.Wake(self.view.merging.target.id))

    # -- snapshots ---------------------------------------------------------------------------------

    def compact(self) -> int:
        """Take a snapshot if anything was applied since the last one. Return the snapshot index."""
        if self.raft.applied_index > self.snapshot_index:
            self._compact(tail=self.config.snapshot_tail)
        return self.snapshot_index

    def destroy_range(self, start: bytes, end: bytes, done: Done) -> None:
        """Delete [start, end) from this replica only, and call ``done`` when that is durable."""
        self.state.clear(start, end)
        note_dropped(start, end)
        forget_states()
        self._compact(tail=self.config.snapshot_tail, done=done)

    def _maybe_compact(self) -> None:
        """Take a snapshot when the log is long, after a split, or when the region has a new peer.

        Such changes make earlier snapshots useless. A new peer rejects a snapshot that does not
        list it as a member, and the core cannot detect this if an older peer was on the same store.
        A new peer also cannot replay the log from its first entry. A snapshot from before a split
        covers ranges for which the receiving store may have other peers.
        """
        raft, tail = self.raft, self.config.snapshot_tail
        if self.changes.needs_snapshot:
            self.changes.needs_snapshot = False
            self._compact(tail=0 if raft.first_index == 1 else tail)
        elif self._compact_to:
            self._compact(tail=raft.applied_index - self._compact_to)
        elif raft.snapshot_wanted:
            self._compact(tail=tail)
        elif raft.applied_index - self.snapshot_index >= self.config.snapshot_every:
            self._propose_compaction()
        self._compact_to = 0

    def _propose_compaction(self) -> None:
        """Propose log compaction up to the slowest replica, but retain at most the configured tail."""
        raft = self.raft
        applied = raft.applied_index
        if raft.role is not LEADER or self.view.merging or applied < self._compaction_index:
            return
        slowest = min(progress.match for progress in raft.progress.values())
        index = max(min(slowest, applied), applied - self.config.snapshot_tail)
        position = raft.propose(encode_command(CompactLog(index)))
        if position is not None:
            self._compaction_index = position[0]
            self.emit(effects.Wake(self.region_id))

    def _compact(self, *, tail: int, done: Done = lambda: None) -> None:
        """Replace the stored log with a snapshot, keeping the last ``tail`` entries in memory."""
        raft = self.raft
        coverage.COMPACTED.reached()
        self.failpoints.reach("before-compact")
        snapshot = self._take_snapshot()
        index = self.snapshot_index = snapshot.meta.index
        self._store_snapshot(snapshot, done)
        raft.compact(max(raft.first_index - 1, index - tail), snapshot)
        invariants.note_compaction(self.region_id, raft.log.offset, raft.log.offset_term)
        self.emit(effects.event("compact", index=index, is_first=raft.first_index))
        self.failpoints.reach("after-compact")

    def _take_snapshot(self) -> Snapshot:
        """Capture the state, region and membership as of the same entry."""
        view, region = self.view, self.region
        assert region is not None
        data = RegionSnapshot(
            region, self.state.snapshot(), view.safe_point, view.merging, view.absorbed_regions
        )
        return Snapshot(self.raft.applied_meta(), pack_snapshot(data))

    def _store_snapshot(self, snapshot: Snapshot, done: Done) -> None:
        """Store the state and its index together, in one atomic write."""
        self.emit(effects.SaveSnapshot(snapshot, done))

    def _load_snapshot(self, snapshot: RegionSnapshot) -> None:
        view = self.view
        view.region = snapshot.region
        view.state.restore(snapshot.state)
        view.raise_safe_point(snapshot.safe_point)
        view.merging, view.absorbed_regions = snapshot.merging, snapshot.absorbed_regions

    def _install_snapshot(self, snapshot: Snapshot) -> None:
        """Install a snapshot from the leader, which ``WriteLog`` has already stored.

        Pending writes that the snapshot covers fail with an unknown outcome.
        """
        self.failpoints.reach("before-snapshot-apply")
        coverage.SNAPSHOT_INSTALLED.reached()
        index = self.snapshot_index = snapshot.meta.index
        self._member.on_snapshot_installed(index)
        self._load_snapshot(unpack_snapshot(snapshot.data))
        self.view.collected_safe_point, self.view.gc_progress = 0, None
        self._blocked_entries.clear()
        self.raft.applied(index)
        if self._delayed_entries:
            coverage.SNAPSHOT_OVER_WAITING.reached()
        for waiter in self.proposals.take_skipped(index):
            coverage.SKIPPED.reached()
            waiter.reject(
                m.UndeterminedResult(
                    "the outcome of the write is unknown, because a snapshot replaced its log "
                    "entry"
                ),
                self.emit,
            )
        self.reads.serve()
        self.emit(effects.event("snapshot", index=index, bytes=len(snapshot.data)))
        self.emit(effects.Log(f"installed a snapshot at index {index}"))
        self.emit(effects.ReportRegion())
        self._update_peer_ids()
        self.failpoints.reach("after-snapshot-apply")

    # -- destroying the peer -----------------------------------------------------------------------

    def end(self, cause: str) -> None:
        """Shut down this peer, which has left the region, and fail all its pending requests."""
        emit = self.emit
        self.view.has_ended = True
        emit(effects.event("gone", peer=self.peer_id))
        emit(effects.Log(f"destroyed peer {self.peer_id}: {cause}"))
        error = m.RegionNotFound(self.region_id)
        self.transactions.drop_all(error)
        self.reads.drop_forwarded(error)
        for waiter in self.proposals.drop_all():
            waiter.reject(m.UndeterminedResult(cause), emit)
        writes, self._queued_writes = self._queued_writes, []
        for waiter in [*writes, *self.reads.drop_all()]:
            waiter.reject(error, emit)

    def status(self) -> dict[str, Any]:
        """Return this peer's status as JSON-compatible data."""
        region, merging = self.region, self.view.merging
        status = {
            **self.raft.status(),
            "elections": self._elections,
            "snapshot": self.snapshot_index,
            "keys": len(self.state),
            "waiting": self.pending_count(),
        }
        if region is not None:
            status["epoch"] = [region.epoch.conf_version, region.epoch.version]
        if merging is not None:
            status["merging"] = merging.target.id
        return status
