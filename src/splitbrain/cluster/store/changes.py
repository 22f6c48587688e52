"""Region changes: splits, membership changes and merges.

The leader proposes a change together with the region epoch for which it was requested. Every store
checks the epoch again when it applies the change: both counters for a split or merge, and only
``conf_version`` for a membership change. Only one change can be pending at a time, so the next is
rejected until the previous one is applied. A new leader rejects all changes until it has applied an
entry of the new term, because its view of the region may be out of date until then.

**Merging.** A source region is merged into an adjacent target region whose peers are on the same
stores. As in TiKV, this involves three commands in two logs:

    source  PrepareMerge    the source stops serving requests, and accepts only a rollback
    target  CommitMerge     proposed by the target's leader once its store has applied PrepareMerge;
                            each target peer waits until the source peer on its store has applied
                            PrepareMerge, then takes over that peer's state and destroys it
    source  RollbackMerge   replaces CommitMerge if the target has changed; the source resumes

**Catching up.** PrepareMerge contains the few entries that some source peer may be missing, and
CommitMerge contains PrepareMerge. The target can therefore bring a source peer up to date even
after most other source peers have been destroyed.

**Commit or rollback.** The target applies CommitMerge only at the epoch recorded in PrepareMerge. A
target that has reached a later epoch without applying the merge will never apply it. Any target
peer can detect this from ``absorbed_regions``, which regions inherit through splits and merges. The
source's leader queries all stores to find out.

**Crashes.** A single atomic replace of the log file stores both the target's new state and the
source peer's tombstone. A store that restarts before then finds both peers unchanged, and replays
the merge from their logs.

**Snapshots.** A target peer that was offline may receive a snapshot from after the merge while the
source peer on its store still exists. The same atomic replace then destroys the source peer. A
snapshot of any other region that now covers the source's keys must wait for as long as the local
target peer may still need the source's state.

**Reads.** A prepared source rejects all reads, and its lease and ReadIndex rounds are invalid,
because the target may already be serving its range on another store. Before the target's leader
allows async commits, it fetches a new timestamp that is above all reads that the source's leader
served.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias, get_args

import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages.pd_types import PeerChange, PeerChangeKind, SplitIds
from splitbrain.cluster.messages.region import Epoch, Region
from splitbrain.cluster.raft.types import ConfEntry, Entry, EntryKind, Role
from splitbrain.cluster.storage.commands import (
    Command,
    CommitMerge,
    ComputeHash,
    DataCommand,
    MergeCommand,
    PrepareMerge,
    RollbackMerge,
    Split,
    decode_command,
    encode_command,
)
from splitbrain.cluster.store import coverage, effects, invariants
from splitbrain.cluster.store.effects import Emit
from splitbrain.cluster.store.proposals import Callback, Proposals, Waiter
from splitbrain.cluster.store.regions import (
    Merging,
    RegionSnapshot,
    change_peers,
    change_problem,
    conf_changes,
    members,
    merge_problem,
    merge_regions,
    split_region,
    with_raised_epoch,
)
from splitbrain.cluster.store.transactions import Transactions
from splitbrain.cluster.store.views import RegionView

ChangeCommand: TypeAlias = Split | MergeCommand
GAP_ENTRIES = 10
GAP_BYTES = 1 << 20
"""A peer that is missing more than this of the source's log must catch up before a merge."""
PUSH_TICKS = 5
"""The number of ticks between attempts to finish a prepared merge."""
NON_ADMIN_COMMANDS = (*get_args(DataCommand), ComputeHash)
"""The commands that do not change the region's metadata."""


class ConfChangeContext(msgspec.Struct, frozen=True, array_like=True):
    """A membership change in terms of peers, carried as the context of a Raft membership change."""

    changes: tuple[PeerChange, ...]
    conf_version: int


_encode = msgspec.msgpack.Encoder().encode
_conf_entry = msgspec.msgpack.Decoder(ConfEntry)
_peers_changed = msgspec.msgpack.Decoder(ConfChangeContext)


class Changes:
    """Proposes and applies the changes to one peer's region.

    Attributes:
        needs_snapshot: whether the region has changed since the last snapshot.
        is_removed: whether this peer has been removed from the region.
        replay_end: the last log index at startup. Entries up to it may already have been applied
            before the restart.
    """

    def __init__(
        self, view: RegionView, emit: Emit, proposals: Proposals, transactions: Transactions
    ) -> None:
        self.needs_snapshot = self.is_removed = False
        self.replay_end = 0
        self._view = view
        self._store = view.store
        self._emit = emit
        self._proposals = proposals
        self._transactions = transactions
        self._ticks_until_push = 0

    # -- proposing ---------------------------------------------------------------------------------

    def split(
        self,
        keys: Sequence[bytes],
        ids: Sequence[SplitIds],
        callback: Callback | None = None,
        *,
        epoch: Epoch | None = None,
    ) -> m.RegionError | None:
        """Propose a split at the ascending ``keys``. All parts except the last get new ``ids``.

        Unless this method returns an error, ``callback`` is later called with the outcome.
        """
        error, region = self._precheck(epoch), self._view.region
        if error is not None or region is None:
            return error
        are_inside = all(region.covers(key) and key != region.start for key in keys)
        are_ascending = list(keys) == sorted(set(keys))
        if not keys or not are_inside or not are_ascending or len(keys) != len(ids):
            return m.OtherError(
                f"cannot split region {region.id} at {list(keys)}: the split keys must be "
                "inside the region and in ascending order, with one new region id for each "
                "key"
            )
        if any(len(split_ids.peer_ids) != len(region.peers) for split_ids in ids):
            return m.OtherError(
                f"cannot split region {region.id}: each new region needs {len(region.peers)} "
                "peer ids"
            )
        command = Split(
            tuple(keys), tuple(ids), region.epoch.version, region.epoch.conf_version
        )
        return self._propose(command, callback)

    def change_peers(
        self, changes: Sequence[PeerChange], *, joint: bool = False, epoch: Epoch | None = None
    ) -> m.RegionError | None:
        """Propose one membership change or, with ``joint``, several (or none, to leave it)."""
        nodes = self._store.config.nodes
        error, region = self._precheck(epoch), self._view.region
        if error is not None or region is None:
            return error
        problem = change_problem(region, changes)
        if not problem and any(not 0 < each.peer.store_id <= len(nodes) for each in changes):
            problem = "no such store"
        if problem:
            return m.OtherError(f"region {region.id}: {problem}")
        context = _encode(ConfChangeContext(tuple(changes), region.epoch.conf_version))
        position = self._view.raft.propose_conf(
            *conf_changes(changes, nodes), joint=joint, context=context
        )
        if position is not None:
            self._view.member.on_conf_proposed()
        return self._on_proposed(position)

    def _precheck(self, epoch: Epoch | None) -> m.RegionError | None:
        """Return the error with which a change at ``epoch`` must be rejected, if any."""
        view = self._view
        if view.raft.role is not Role.LEADER or view.region is None:
            return view.not_leader_error()
        if epoch is not None and epoch != view.region.epoch:
            return view.epoch_error()
        if not view.raft.is_caught_up_leader or self._overlaps():
            return m.ServerIsBusy(
                "cannot change the region right now, because its leader was just elected or "
                "another change is in progress"
            )
        return None if view.merging is None else m.ProposalInMergingMode(view.region_id)

    def _overlaps(self) -> bool:
        """Whether another change has been proposed but not yet applied."""
        return self._view.has_pending_change

    def _propose(
        self, command: Command, callback: Callback | None = None
    ) -> m.RegionError | None:
        """Propose an urgent entry, so that all replicas apply a split or merge promptly."""
        position = self._view.raft.propose(encode_command(command), urgent=True)
        return self._on_proposed(position, callback)

    def _on_proposed(
        self, position: tuple[int, int] | None, callback: Callback | None = None
    ) -> m.RegionError | None:
        if position is None:
            return m.ServerIsBusy(
                "the leader rejected the change to the region, because the change is invalid "
                "or cannot be proposed right now"
            )
        self._view.change_index = position[0]
        if callback is not None:
            self._proposals.add(*position, Waiter("", None, callback))
        self._emit(effects.Wake(self._view.region_id))
        return None

    def on_elected(self) -> None:
        """Called on election. A change that this peer proposed earlier may have been overwritten."""
        self._view.change_index = min(self._view.change_index, self._view.raft.last_index)

    # -- applying ----------------------------------------------------------------------------------

    def apply(self, command: ChangeCommand, entry: Entry) -> bool:
        """Apply the change if the region's epoch still matches. Return whether it took effect."""
        match command:
            case Split():
                is_applied = self._apply_split(command, entry.index)
            case PrepareMerge():
                is_applied = self._apply_prepare_merge(command, entry)
            case CommitMerge():
                is_applied = self._apply_commit_merge(command, entry.index)
            case RollbackMerge():
                is_applied = self._apply_rollback_merge(command)
        if is_applied:
            self.needs_snapshot = True
            self._emit(effects.ReportRegion())
        return is_applied

    def _is_stale(self, command: Split | CommitMerge | PrepareMerge) -> bool:
        region = self._view.region
        assert region is not None
        return Epoch(command.conf_version, command.version) != region.epoch

    def _apply_split(self, command: Split, index: int) -> bool:
        view, emit = self._view, self._emit
        if view.region is None or self._is_stale(command):
            coverage.SPLIT_STALE.reached()
            return False
        is_new_split = index > self.replay_end
        (coverage.SPLIT if is_new_split else coverage.SPLIT_REPLAYED).reached()
        self._store.failpoints.reach("before-split-apply")
        *new_regions, remaining_region = split_region(view.region, command.keys, command.ids)
        invariants.note_parts((view.region,), (*new_regions, remaining_region))
        view.region = remaining_region
        is_leader = view.raft.role is Role.LEADER
        for new_region in new_regions:
            state = view.state.split_off(new_region.start, new_region.end).snapshot()
            snapshot = RegionSnapshot(
                new_region, state, view.safe_point, absorbed_regions=view.absorbed_regions
            )
            emit(effects.SplitOff(snapshot, is_new_group=is_new_split, campaign=is_leader))
        self._transactions.drop_waits_outside(remaining_region)
        self._store.failpoints.reach("after-split-apply")
        ids = [region.id for region in (*new_regions, remaining_region)]
        emit(effects.event("split", index=index, into=ids))
        return True

    def apply_peers(self, entry: Entry) -> bool:
        """Apply a membership change if the region's ``conf_version`` still matches the proposal's."""
        conf = _conf_entry.decode(entry.data)
        change = _peers_changed.decode(conf.context)
        view, config, old_region = self._view, self._store.config, self._view.region
        assert old_region is not None
        if self._is_outdated(change, old_region):
            coverage.PEERS_STALE.reached()
            view.raft.refuse_conf(entry.index)
            return False
        self._store.failpoints.reach("before-conf-apply")
        new_region = view.region = change_peers(old_region, change.changes, joint=conf.joint)
        if any(old_region.peer_on(peer.store_id) is None for peer in new_region.peers):
            self.needs_snapshot = True
        own_peer = new_region.peer_on(config.store_id)
        self.is_removed = own_peer is None or own_peer.id != view.peer_id
        if view.raft.role is Role.LEADER:
            self._notify_removed(change.changes, new_region)
        self._store.failpoints.reach("after-conf-apply")
        self._emit(
            effects.event("conf", index=entry.index, members=members(new_region, config.nodes))
        )
        self._emit(effects.ReportRegion())
        return True

    def _is_outdated(self, change: ConfChangeContext, region: Region) -> bool:
        return change.conf_version != region.epoch.conf_version

    def _notify_removed(self, changes: tuple[PeerChange, ...], region: Region) -> None:
        """Notify removed peers, which receive no more appends and may have missed their removal."""
        for change in changes:
            if change.kind is PeerChangeKind.REMOVE:
                peer = change.peer
                notice = m.RegionMessage(region.id, self._view.peer_id, peer.id, region.epoch)
                self._emit(effects.Post(self._store.config.nodes[peer.store_id - 1], notice))

    # -- merging: the source -----------------------------------------------------------------------

    def merge_into(self, target_id: int, *, epoch: Epoch | None = None) -> m.RegionError | None:
        """Propose merging this region into its neighbor ``target_id``. Return an error if rejected."""
        error = self._precheck(epoch)
        if error is not None:
            return error
        region, target = self._view.region, self._store.regions.get(target_id)
        assert region is not None
        if target is None or target.region is None:
            return m.OtherError(
                f"cannot merge into region {target_id}, because it has no peer on this store"
            )
        problem = merge_problem(region, target.region)
        if problem or target.merging is not None:
            return m.OtherError(
                f"region {region.id} cannot be merged into {target_id}: "
                f"{problem or 'the target is being merged itself'}"
            )
        missing_entries = self._missing_entries()
        if missing_entries is None:
            coverage.MERGE_LAGS.reached()
            return m.ServerIsBusy(
                "cannot merge the region right now, because one of its replicas is lagging "
                "or the region has just changed"
            )
        epoch = region.epoch
        command = PrepareMerge(
            target.region, *missing_entries, epoch.version, epoch.conf_version
        )
        return self._propose(command)

    def _missing_entries(self) -> tuple[tuple[int, int], tuple[Entry, ...]] | None:
        """Return the (index, term) up to which all peers have the log, and the entries after it.

        Return None if there are too many entries, or if one of them changes the region. A peer that
        receives them from the target must already be a member, with the correct range.
        """
        raft, log = self._view.raft, self._view.raft.log
        min_match = min(progress.match for progress in raft.progress.values())
        if min_match < log.offset or log.last - min_match > GAP_ENTRIES:
            return None
        entries = log.slice(min_match + 1, GAP_ENTRIES, 2 * GAP_BYTES)
        size = sum(len(entry.data) for entry in entries)
        if len(entries) < log.last - min_match or size > GAP_BYTES:
            return None
        if not min_match or not all(_keeps_region(entry) for entry in entries):
            return None
        return (min_match, log.term(min_match)), entries

    # -- merging: commit or rollback ---------------------------------------------------------------

    def push_merge(self) -> None:
        """Try to finish a prepared merge. This is called on every tick, and acts every few ticks."""
        view, store = self._view, self._store
        merging = view.merging
        self._ticks_until_push -= 1
        if merging is None or self._ticks_until_push > 0:
            return
        self._ticks_until_push = PUSH_TICKS
        self._emit(effects.OfferMerge(merging.target.id))
        if view.raft.role is not Role.LEADER:
            return
        index = merging.prepare.index
        if store.is_merge_lost(view.region_id, merging.target):
            self.propose_rollback(index)
            return
        for node in store.config.nodes:
            if node != store.config.node:
                self._emit(
                    effects.Send(node, m.MergeAsk(view.region_id, index, merging.target))
                )

    def propose_rollback(self, index: int) -> None:
        """Roll back the merge prepared at ``index``, which cannot commit, if this is the leader."""
        merging = self._view.merging
        if (
            merging is None
            or merging.prepare.index != index
            or not self._view.raft.is_caught_up_leader
        ):
            return
        coverage.MERGE_LOST.reached()
        if not self._overlaps():
            self._propose(RollbackMerge(index))

    def catch_up(self, prepare: Entry) -> None:
        """Catch up to ``prepare``, which must be committed because the target's log contains it."""
        command = decode_command(prepare.data)
        assert isinstance(command, PrepareMerge)
        prev_index, prev_term = command.before
        self._view.raft.append_committed(prev_index, prev_term, (*command.entries, prepare))
        self._view.member.on_commit_learned()
        self._emit(effects.Wake(self._view.region_id))

    # -- merging: the target -----------------------------------------------------------------------

    def propose_commit_merge(self, source_id: int, merging: Merging) -> None:
        """Propose CommitMerge if this peer leads the target and the epoch matches PrepareMerge."""
        epoch = merging.target.epoch
        if self._precheck(epoch) is None:
            self._propose(
                CommitMerge(source_id, merging.prepare, epoch.version, epoch.conf_version)
            )

    def must_wait_for_source(self, entry: Entry) -> bool:
        """Whether this is a CommitMerge whose local source peer has not applied PrepareMerge yet."""
        command = decode_command(entry.data) if entry.kind is EntryKind.NORMAL else None
        if not isinstance(command, CommitMerge) or self._is_stale(command):
            return False
        source = self._store.regions.get(command.source_id)
        assert source is not None, f"region {command.source_id} was destroyed before its merge"
        if source.raft.applied_index >= command.prepare.index:
            return False
        coverage.MERGE_WAITS.reached()
        self._emit(effects.CatchUp(command.source_id, command.prepare))
        return True

    def _apply_prepare_merge(self, command: PrepareMerge, entry: Entry) -> bool:
        view, region = self._view, self._view.region
        assert region is not None
        if self._is_stale(command):
            return False
        view.region = with_raised_epoch(region, conf_version=1, version=1)
        view.merging = Merging(entry, command.target)
        coverage.MERGE_PREPARED.reached()
        self._ticks_until_push = 0
        self._transactions.drop_waits(view.epoch_error())
        self._emit(effects.event("merge-prepared", index=entry.index, into=command.target.id))
        return True

    def _apply_rollback_merge(self, command: RollbackMerge) -> bool:
        view, merging, region = self._view, self._view.merging, self._view.region
        if merging is None or region is None or merging.prepare.index != command.index:
            return False
        coverage.MERGE_ROLLED_BACK.reached()
        view.region, view.merging = with_raised_epoch(region, version=1), None
        self._emit(
            effects.event("merge-rolled-back", index=command.index, into=merging.target.id)
        )
        return True

    def _apply_commit_merge(self, command: CommitMerge, index: int) -> bool:
        if self._is_stale(command):
            coverage.MERGE_STALE.reached()
            return False
        coverage.MERGE_COMMITTED.reached()
        view, region = self._view, self._view.region
        source = self._store.regions[command.source_id]
        assert region is not None
        assert source.region is not None
        assert source.merging is not None, "the source of a merge is not prepared"
        assert source.merging.prepare.index == command.prepare.index, (
            "the source is prepared for a different merge"
        )
        view.region = merge_regions(region, source.region)
        invariants.note_parts((region, source.region), (view.region,))
        view.state.merge(source.state)
        view.raise_safe_point(source.safe_point)
        view.collected_safe_point = min(view.collected_safe_point, source.collected_safe_point)
        view.gc_progress = None
        # The source is listed after all regions that were merged into it.
        view.absorbed_regions = {
            **view.absorbed_regions,
            **source.absorbed_regions,
            source.region_id: region.id,
        }
        # The source may have served reads at later timestamps than this leader's ``max_ts``.
        self._transactions.max_ts_term = 0
        self._emit(effects.EndSource(source.region_id))
        self._emit(effects.event("merged", index=index, source=source.region_id))
        return True


def _keeps_region(entry: Entry) -> bool:
    """Whether the entry leaves the region's metadata unchanged."""
    if entry.kind is EntryKind.CONF:
        return False
    if entry.kind is EntryKind.EMPTY:
        return True
    return isinstance(decode_command(entry.data), NON_ADMIN_COMMANDS)
