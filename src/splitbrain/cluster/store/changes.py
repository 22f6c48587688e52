"""Changes of a region: splits, changes of its peers, and merges into a neighbour.

The leader proposes a change with the region epoch for which it was requested.  Every store checks the
epoch again when it applies the change: for a split or a merge both counters, for a change of peers
``conf_version``.  Changes do not overlap: while one is proposed and not applied, the next is refused.
A new leader refuses all changes until it has applied an entry of its own term, because it does not know
the current region before that.

**Merging.**  A region, the source, is merged into its neighbour, the target, which has its peers on the
same stores.  As in TiKV this takes three commands in two logs:

    source  PrepareMerge    from here on the source accepts nothing but a rollback, and serves nothing
    target  CommitMerge     proposed by the target's leader once its store has applied PrepareMerge.  A
                            peer of the target applies it once the source's peer on its store has
                            applied PrepareMerge; it takes over that peer's state, and that peer
                            ends
    source  RollbackMerge   instead, if the target has changed in the meantime: the source serves again

**Catching up.**  PrepareMerge contains the few entries that some peer of the source may lack, and
CommitMerge contains PrepareMerge.  So the target can bring a peer of the source up to date, even if
most of the source's peers have already ended.

**Commit or rollback.**  A target applies CommitMerge only at the epoch in PrepareMerge.  So a target
that has a later epoch and has not applied the merge never will.  Any of its peers can tell that from
``absorbed_regions``, which every region inherits by splits and merges.  The source's leader asks all
stores.

**Crashes.**  One replacement of the log file stores the target's new state and the end of the source's
peer.  A restart before that finds both as they were, and replays the merge from their logs.

**Snapshots.**  A peer of the target that was away may receive a snapshot from after the merge while the
source's peer on its store still exists.  That peer then ends by the same replacement of the file.  A
snapshot of another region that now has the source's keys must wait as long as the target's peer on this
store may still need the source's state.

**Reads.**  A prepared source refuses all reads, and neither its lease nor its ReadIndex rounds are
valid: the target may already serve its range elsewhere.  The target's leader requests a new timestamp,
above those of all reads that the source's leader has served, before it allows async commits.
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
"""A peer that lacks more than this of the source's log must catch up before a merge."""
PUSH_TICKS = 5
"""Ticks between two attempts to finish a prepared merge."""
NON_ADMIN_COMMANDS = (*get_args(DataCommand), ComputeHash)
"""Commands that do not change the region's description."""


class ConfChangeContext(msgspec.Struct, frozen=True, array_like=True):
    """A change of peers as the region sees it; the context of a Raft membership change."""

    changes: tuple[PeerChange, ...]
    conf_version: int


_encode = msgspec.msgpack.Encoder().encode
_conf_entry = msgspec.msgpack.Decoder(ConfEntry)
_peers_changed = msgspec.msgpack.Decoder(ConfChangeContext)


class Changes:
    """The changes of one peer's region.

    Attributes:
        needs_snapshot: the region has changed since the last snapshot.
        is_removed: this peer is no longer a member of the region.
        replay_end: the last index of the log at the start.  Entries up to it may have been applied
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
        """Propose to split the region at ``keys``, ascending; all parts but the last get new ``ids``.

        ``callback`` is called with the outcome, unless an error is returned here.
        """
        error, region = self._refusal(epoch), self._view.region
        if error is not None or region is None:
            return error
        are_inside = all(region.covers(key) and key != region.start for key in keys)
        are_ascending = list(keys) == sorted(set(keys))
        if not keys or not are_inside or not are_ascending or len(keys) != len(ids):
            return m.OtherError(f"cannot split region {region.id} at {list(keys)}")
        if any(len(split_ids.peer_ids) != len(region.peers) for split_ids in ids):
            return m.OtherError(f"region {region.id} has {len(region.peers)} peers")
        command = Split(
            tuple(keys), tuple(ids), region.epoch.version, region.epoch.conf_version
        )
        return self._propose(command, callback)

    def change_peers(
        self, changes: Sequence[PeerChange], *, joint: bool = False, epoch: Epoch | None = None
    ) -> m.RegionError | None:
        """Propose one change of peers; or ``joint`` with several, or with none to leave."""
        nodes = self._store.config.nodes
        error, region = self._refusal(epoch), self._view.region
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

    def _refusal(self, epoch: Epoch | None) -> m.RegionError | None:
        """Why a change for the region at ``epoch`` is refused now; None if it is not."""
        view = self._view
        if view.raft.role is not Role.LEADER or view.region is None:
            return view.not_leader_error()
        if epoch is not None and epoch != view.region.epoch:
            return view.epoch_error()
        if not view.raft.is_caught_up_leader or self._overlaps():
            return m.ServerIsBusy("the leader is new, or another change is under way")
        return None if view.merging is None else m.ProposalInMergingMode(view.region_id)

    def _overlaps(self) -> bool:
        """Is another change proposed, but not applied yet?"""
        return self._view.has_pending_change

    def _propose(
        self, command: Command, callback: Callback | None = None
    ) -> m.RegionError | None:
        """Propose an urgent entry: after a split or merge, all replicas should apply it soon."""
        position = self._view.raft.propose(encode_command(command), urgent=True)
        return self._on_proposed(position, callback)

    def _on_proposed(
        self, position: tuple[int, int] | None, callback: Callback | None = None
    ) -> m.RegionError | None:
        if position is None:
            return m.ServerIsBusy("the Raft core refuses this change, for now or for good")
        self._view.change_index = position[0]
        if callback is not None:
            self._proposals.add(*position, Waiter("", None, callback))
        self._emit(effects.Wake(self._view.region_id))
        return None

    def on_elected(self) -> None:
        """This peer was elected; a change that it had proposed before may have been overwritten."""
        self._view.change_index = min(self._view.change_index, self._view.raft.last_index)

    # -- applying ----------------------------------------------------------------------------------

    def apply(self, command: ChangeCommand, entry: Entry) -> bool:
        """Apply the change if the region is still at its epoch; False: it has no effect."""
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
        """Change the peers if the region still has the ``conf_version`` of the proposal."""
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
        """Notify removed peers, which may lack the entry that removes them, and get no more appends."""
        for change in changes:
            if change.kind is PeerChangeKind.REMOVE:
                peer = change.peer
                notice = m.RegionMessage(region.id, self._view.peer_id, peer.id, region.epoch)
                self._emit(effects.Post(self._store.config.nodes[peer.store_id - 1], notice))

    # -- merging: the source -----------------------------------------------------------------------

    def merge_into(self, target_id: int, *, epoch: Epoch | None = None) -> m.RegionError | None:
        """Propose to merge this region into its neighbour ``target_id``; an error if refused."""
        error = self._refusal(epoch)
        if error is not None:
            return error
        region, target = self._view.region, self._store.regions.get(target_id)
        assert region is not None
        if target is None or target.region is None:
            return m.OtherError(f"region {target_id} has no peer here")
        problem = merge_problem(region, target.region)
        if problem or target.merging is not None:
            return m.OtherError(
                f"region {region.id} cannot be merged into {target_id}: {problem}"
            )
        missing_entries = self._missing_entries()
        if missing_entries is None:
            coverage.MERGE_LAGS.reached()
            return m.ServerIsBusy("a peer lags, or the region has just changed")
        epoch = region.epoch
        command = PrepareMerge(
            target.region, *missing_entries, epoch.version, epoch.conf_version
        )
        return self._propose(command)

    def _missing_entries(self) -> tuple[tuple[int, int], tuple[Entry, ...]] | None:
        """The (index, term) up to which all peers have the log, and the entries after it.

        None if there are too many entries, or if one of them changes the region: a peer that receives
        them from the target must already be a member, and know its range.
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
        """At each tick; every few ticks, try to finish a prepared merge."""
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
        """The merge prepared at ``index`` can never be committed: roll it back, if this peer leads."""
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
        """Catch up to ``prepare``, which the target's log contains, so it is committed."""
        command = decode_command(prepare.data)
        assert isinstance(command, PrepareMerge)
        prev_index, prev_term = command.before
        self._view.raft.append_committed(prev_index, prev_term, (*command.entries, prepare))
        self._view.member.on_commit_learned()
        self._emit(effects.Wake(self._view.region_id))

    # -- merging: the target -----------------------------------------------------------------------

    def propose_commit_merge(self, source_id: int, merging: Merging) -> None:
        """Propose CommitMerge, if this peer leads the target at the epoch in PrepareMerge."""
        epoch = merging.target.epoch
        if self._refusal(epoch) is None:
            self._propose(
                CommitMerge(source_id, merging.prepare, epoch.version, epoch.conf_version)
            )

    def must_wait_for_source(self, entry: Entry) -> bool:
        """Is this a CommitMerge whose source has not applied PrepareMerge on this store?"""
        command = decode_command(entry.data) if entry.kind is EntryKind.NORMAL else None
        if not isinstance(command, CommitMerge) or self._is_stale(command):
            return False
        source = self._store.regions.get(command.source_id)
        assert source is not None, f"region {command.source_id} is gone before its merge"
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
            "a source prepared for another"
        )
        view.region = merge_regions(region, source.region)
        invariants.note_parts((region, source.region), (view.region,))
        view.state.merge(source.state)
        view.raise_safe_point(source.safe_point)
        view.collected_safe_point = min(view.collected_safe_point, source.collected_safe_point)
        view.gc_progress = None
        # The source comes after all regions that were merged into it.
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
    """Does the entry leave the region's description as it is?"""
    if entry.kind is EntryKind.CONF:
        return False
    if entry.kind is EntryKind.EMPTY:
        return True
    return isinstance(decode_command(entry.data), NON_ADMIN_COMMANDS)
