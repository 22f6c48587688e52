"""One member of PD's own Raft group: its log file, ticks, messages and replicated state.

Like a store (see ``store``), it is a callback-driven state machine. Unlike a store, it has a single
Raft group and keeps its state in memory. Entries are applied as soon as they are committed. Applied
entries and leadership changes are reported through :class:`GroupCallbacks`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Protocol

from splitbrain.cluster.failpoints import FailPoints
from splitbrain.cluster.messages import PdRaftBatch, RaftMessage
from splitbrain.cluster.messages.pd_types import PdBusy, PdError, PdNotLeader
from splitbrain.cluster.pd import invariants
from splitbrain.cluster.pd.config import PD_LOG_FILE, PdConfig
from splitbrain.cluster.pd.state import Command, PdState, decode_command, encode_command
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.invariants import Member
from splitbrain.cluster.raft.types import Entry, EntryKind, Ready, RestoredState, Role, Snapshot
from splitbrain.cluster.storage.logfile import LogFile, Stored
from splitbrain.env import Env

LEADER = Role.LEADER


class GroupCallbacks(Protocol):
    """The callbacks through which a group reports events."""

    def on_elected(self) -> None:
        """Called when this member is the leader and has applied the first entry of its term.

        It has then applied all entries from earlier leaders, and may serve requests.
        """

    def on_step_down(self) -> None:
        """Called, possibly repeatedly, when this member is not the leader."""

    def on_applied(self, entry: Entry, command: Command | None, outcome: Any) -> None:
        """Called after ``entry`` is applied. ``command`` is None if the entry has no command."""

    def on_snapshot(self, index: int) -> None:
        """Called after a snapshot has replaced all entries up to ``index``."""

    def on_confirmed(self, context: bytes) -> None:
        """Called when a majority has confirmed a ``confirm_leadership`` request."""

    def on_unconfirmed(self, context: bytes) -> None:
        """Called when the ``confirm_leadership`` request with this ``context`` has failed."""

    def on_tick(self) -> None:
        """Called on every tick."""


def _restored_state(stored: Stored) -> RestoredState:
    return RestoredState(
        hard_state=stored.hard_state, snapshot=stored.snapshot, entries=stored.entries
    )


class Group:
    """One replica of PD's state, and its Raft core.

    Attributes:
        state: the replicated state, as applied on this member.
        raft: the Raft core, or None until the log has been read and is durable.
        elections: how many elections this member has won.
        serving_term: the last term in which this member was the leader and had applied all entries
            from earlier leaders.
        snapshot_index: the index of the last entry in the latest snapshot.
        member: this replica's handle for ``invariants``.
    """

    def __init__(
        self, config: PdConfig, env: Env, failpoints: FailPoints, callbacks: GroupCallbacks
    ) -> None:
        self.state = PdState(replicas=config.replicas)
        self.raft: Raft | None = None
        self.elections = 0
        self.snapshot_index = 0
        self._config = config
        self._env = env
        self._failpoints = failpoints
        self._callbacks = callbacks
        self._file = LogFile(env.disk, PD_LOG_FILE, on_synced=self.work)
        self._log = self._file.group(1)
        self._outbox: dict[str, list[RaftMessage]] = {}
        self._next_tick_ns = 0
        self.serving_term = 0
        self.member = Member(invariants.RAFT, (), env.node, self._after_power_loss)

    # -- start -----------------------------------------------------------------------------------

    def start(self) -> None:
        """Read the log, and join the group once the log's content is durable."""
        self._file.open(lambda: self._on_recovered(self._log.stored()))
        self._file.start()
        if self._file.torn_bytes:
            self._env.log(
                f"pd: removed a torn tail of {self._file.torn_bytes} bytes from the log"
            )

    def _on_recovered(self, stored: Stored) -> None:
        config, env, meta = self._config, self._env, stored.snapshot.meta
        self.state.restore(stored.snapshot.data)
        self.snapshot_index = meta.index
        invariants.note_state(meta.index, self.state)
        restored = _restored_state(stored)
        self.member.on_restart(restored)
        stream = env.random.stream("pd-raft", env.node, stored.hard_state.term)
        self.raft = Raft(config.raft(), restored, stream)
        self.member.on_join(self.raft, lambda node: node, env.clock.monotonic_ns)
        env.event("pd-start", term=stored.hard_state.term, snapshot=meta.index)
        # Members that start together must not tick in lockstep. See ``store``.
        phase_ns = int(stream.random() * config.tick_ns)
        self._next_tick_ns = env.clock.monotonic_ns() - phase_ns
        self._arm_tick()
        self.work()

    def _after_power_loss(self) -> RestoredState | None:
        stored = self._file.after_power_loss()
        return None if stored is None else _restored_state(stored.get(1, Stored()))

    # -- ticks and messages ----------------------------------------------------------------------

    def _arm_tick(self) -> None:
        """Schedule the next tick. Ticks that were missed during a pause are skipped."""
        clock, tick_ns = self._env.clock, self._config.tick_ns
        missed_ticks = max(0, (clock.monotonic_ns() - self._next_tick_ns) // tick_ns)
        self._next_tick_ns += (missed_ticks + 1) * tick_ns
        clock.call_at(self._next_tick_ns, self._tick)

    def _tick(self) -> None:
        self._arm_tick()
        assert self.raft is not None
        self.raft.tick(self._env.clock.monotonic_ns())
        self._callbacks.on_tick()
        self.work()

    def receive(self, batch: PdRaftBatch) -> None:
        if self.raft is not None:
            now_ns = self._env.clock.monotonic_ns()
            for message in batch.messages:
                self.raft.step(message, now_ns)
                self.member.on_receive(message)
            self.work()

    # -- leadership ------------------------------------------------------------------------------

    @property
    def leader(self) -> str:
        """The last known leader, or empty."""
        return "" if self.raft is None else self.raft.leader

    def can_serve(self) -> bool:
        """Whether this member is the leader and has applied all entries from earlier leaders."""
        raft = self.raft
        return raft is not None and raft.role is LEADER and self.serving_term == raft.term

    def not_leader_error(self) -> PdError:
        """Return the error for a request that this member cannot serve as the leader."""
        if self.raft is not None and self.raft.role is LEADER:
            return PdBusy(
                "the placement driver's leader cannot serve requests right now, because it "
                "was just elected or is transferring its leadership"
            )
        return PdNotLeader(self.leader)

    def propose(self, command: Command) -> tuple[int, int] | None:
        """Propose a command. Return its entry's (index, term), or None if it was not appended."""
        return None if self.raft is None else self.raft.propose(encode_command(command))

    def confirm_leadership(self, context: bytes) -> None:
        """Confirm leadership with a majority, then call ``on_confirmed`` or ``on_unconfirmed``."""
        raft = self.raft
        if raft is None or not raft.read_index(context, self._env.clock.monotonic_ns()):
            self._callbacks.on_unconfirmed(context)

    # -- processing the Raft core's output -------------------------------------------------------

    def work(self) -> None:
        """Process all pending output of the Raft core, then send its messages."""
        raft = self.raft
        if raft is None:
            return
        while raft.has_ready():
            self._handle_ready(raft, raft.ready())
        if self._outbox:
            outbox, self._outbox = self._outbox, {}
            for peer, messages in outbox.items():
                self._env.transport.send(peer, PdRaftBatch(tuple(messages)))

    def _handle_ready(self, raft: Raft, ready: Ready) -> None:
        if ready.soft_state is not None:
            role, leader = raft.role, ready.soft_state.leader
            self._env.event(f"pd-{role.value}", term=raft.term, leader=leader)
            self._env.log(f"pd: {role.value} in term {raft.term}, leader {leader or 'unknown'}")
            if ready.soft_state.role is not LEADER:
                self._callbacks.on_step_down()
            else:
                # The last entry is the no-op of the new term.
                self.member.on_elected(raft.term, self._env.node, raft.last_index - 1, bool)
        self._persist(raft, ready)
        self._post(ready.messages)
        if ready.snapshot is not None:
            self._install_snapshot(raft, ready.snapshot)
        for context in ready.dropped_reads:
            self._callbacks.on_unconfirmed(context)
        if ready.committed:
            self.member.on_apply(raft.term, ready.committed[-1].index)
            self._apply(raft, ready.committed)
        for read in ready.read_states:
            # The read index does not matter: the required state was applied before ``on_elected``.
            self._callbacks.on_confirmed(read.context)

    def _persist(self, raft: Raft, ready: Ready) -> None:
        if self._failpoints.armed and ready.must_sync:
            self._failpoints.reach("pd-before-append")
        done = partial(self._on_persisted, raft, ready)
        if ready.snapshot is not None:
            self._log.install(ready.snapshot, ready.hard_state, ready.entries, done)
        elif ready.entries or ready.hard_state is not None or ready.after_persist:
            self._log.append(ready.hard_state, ready.entries, sync=ready.must_sync, done=done)

    def _on_persisted(self, raft: Raft, ready: Ready) -> None:
        """Called when ``ready`` and all earlier ones are durable. ``work`` runs afterwards."""
        if self._failpoints.armed and ready.must_sync:
            self._failpoints.reach("pd-after-persist")
        self._post(ready.after_persist)
        raft.persisted(ready.number)
        if ready.must_sync:
            self.member.on_persisted()

    def _post(self, messages: Sequence[RaftMessage]) -> None:
        for message in messages:
            self.member.on_send(message)
            self._outbox.setdefault(message.to, []).append(message)

    def _apply(self, raft: Raft, entries: Sequence[Entry]) -> None:
        for entry in entries:
            invariants.ENTRY.state((entry.index,), (entry.term, hash(entry.data)))
            command, outcome = None, None
            if self._failpoints.armed:
                self._failpoints.reach("pd-before-apply")
            if entry.kind is EntryKind.NORMAL:
                command = decode_command(entry.data)
                outcome = self.state.apply(command)
            raft.applied(entry.index)
            invariants.note_state(entry.index, self.state)
            if raft.role is LEADER and entry.term == raft.term != self.serving_term:
                self.serving_term = raft.term
                self.elections += 1
                if self._failpoints.armed:
                    self._failpoints.reach("pd-became-leader")
                self._callbacks.on_elected()
            self._callbacks.on_applied(entry, command, outcome)
            if self._failpoints.armed:
                self._failpoints.reach("pd-after-apply")
        if raft.applied_index - self.snapshot_index >= self._config.pd_snapshot_every:
            self.compact()

    # -- snapshots -------------------------------------------------------------------------------

    @property
    def log_bytes(self) -> int:
        return self._file.size

    def compact(self) -> None:
        """Replace the log with a snapshot of the state."""
        raft = self.raft
        assert raft is not None
        snapshot = Snapshot(raft.applied_meta(), self.state.snapshot())
        index = self.snapshot_index = snapshot.meta.index
        self._log.compact(snapshot, lambda: None)
        raft.compact(max(raft.first_index - 1, index - self._config.pd_snapshot_tail), snapshot)
        self._env.event("pd-compact", index=index, first=raft.first_index)

    def _install_snapshot(self, raft: Raft, snapshot: Snapshot) -> None:
        """Restore a snapshot from the leader, which ``_persist`` has already written to the log."""
        index = self.snapshot_index = snapshot.meta.index
        self.member.on_snapshot_installed(index)
        self.state.restore(snapshot.data)
        invariants.note_state(index, self.state)
        raft.applied(index)
        self._callbacks.on_snapshot(index)
        self._env.event("pd-snapshot", index=index, bytes=len(snapshot.data))
