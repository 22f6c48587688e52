"""A store's link to the placement driver (PD), which sends heartbeats and executes operator steps.

    at startup         Bootstrap (with the first region) and PutStore, until PD replies
    every second       StoreHeartbeat
    as a leader        RegionHeartbeat, periodically and after a change. The reply may contain an
                       operator step, which is executed if the region's epoch still matches
    before a split     AskSplit, to get ids before the split is proposed
    as a new leader    Tso (transactional mode), to get a timestamp above all reads that earlier
                       leaders served
    as a leader        Tso, periodically, to advance the safe timestamp for stale reads
    on a lock wait     GetRegion, to find the deadlock detector, if the store has no replica of the
                       first region
    periodically       GetGcSafePoint (transactional mode)

All requests go to the last known PD leader. A rejection names the current leader, and if there is
no reply the store tries the next member. Safety depends on only two rules. First, a new leader must
request its timestamp after its election. Each Tso therefore carries a number that no earlier run of
this store has used, and the reply echoes it. Second, ids must not be reused, so the store remembers
those that it has used.

A split can be requested by a client or by PD, or triggered by the region's size. It waits in this
module for its ids. A merge that PD requests is retried until no peer is lagging.

Each store collects garbage in its own replicas, without log entries. See :class:`Collector`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from splitbrain.cluster import messages as m
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.messages import pd, pd_types
from splitbrain.cluster.messages.region import Epoch, Region
from splitbrain.cluster.messages.region import Peer as PeerMeta
from splitbrain.cluster.mvcc.invariants import note_safe_point
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.raft.progress import Flow
from splitbrain.cluster.raft.types import Role
from splitbrain.cluster.storage.columns import Column
from splitbrain.cluster.store import effects
from splitbrain.cluster.store.effects import Wake
from splitbrain.cluster.store.peer import Peer
from splitbrain.cluster.store.proposals import Callback
from splitbrain.cluster.store.regions import first_region, middle_key
from splitbrain.cluster.store.views import StoreView

# -- garbage collection ------------------------------------------------------------------------


class Collector:
    """Collects garbage for all peers of a store.

    ``PdLink`` polls the placement driver for the safe point. Once it is raised, the store's peers
    reject the requests that ``mvcc.safe_point`` rules out. Garbage is removed region by region, a
    few keys per tick.

    Garbage is only removed from the in-memory state. The region's next snapshot makes the removal
    durable, and includes the safe point, so a restarted store or a replica that installs the
    snapshot has a record of how far the state was collected. Garbage that was collected since the
    last snapshot reappears after a crash, and is collected again.

    Attributes:
        safe_point: the highest safe point received from the placement driver.
        collected: the total number of records removed from all peers.
        rounds: the number of completed passes over a peer.
    """

    def __init__(self, peers: Mapping[int, Peer], mvcc: Mvcc, keys_max: int) -> None:
        self._peers = peers
        self._mvcc = mvcc
        self._keys_max = keys_max
        self.safe_point = 0
        self.collected = 0
        self.rounds = 0

    def update_safe_point(self, safe_point: int) -> None:
        """Handle a safe point from the placement driver, ignoring one that is outdated."""
        self.safe_point = max(self.safe_point, safe_point)
        note_safe_point(safe_point)
        for peer in self._peers.values():
            if peer.region is not None:
                peer.view.raise_safe_point(self.safe_point)

    def tick(self) -> None:
        """Collect garbage from a limited number of keys, in the first peer that needs it."""
        for peer in self._peers.values():
            view = peer.view
            if view.region is not None and view.collected_safe_point < view.safe_point:
                self._collect(peer)
                return

    def _collect(self, peer: Peer) -> None:
        view = peer.view
        safe_point, start = view.gc_progress or (view.safe_point, b"")
        collected = self._mvcc.collect(
            view.state, safe_point, start=start, keys_max=self._keys_max
        )
        view.state.apply(collected.writes)
        self.collected += sum(column is Column.WRITE for column, _, _ in collected.writes)
        if collected.resume is not None:
            view.gc_progress = safe_point, collected.resume
            return
        view.collected_safe_point, view.gc_progress = safe_point, None
        self.rounds += 1
        peer.emit(effects.event("collected", safe_point=safe_point, removed=self.collected))


# -- the link ----------------------------------------------------------------------------------


PD_REPLIES = (
    pd.BootstrapReply,
    pd.PutStoreReply,
    pd.StoreHeartbeatReply,
    pd.RegionHeartbeatReply,
    pd.AskSplitReply,
    pd.TsoReply,
    pd.GetRegionReply,
    pd.GetGcSafePointReply,
)
RETRY_PERIODS = 0.5
"""The fraction of the store heartbeat interval after which a request without a reply is resent."""
DOWN_TIMEOUTS = 3
"""A peer that is silent for this many election timeouts is reported as down."""


class _PendingSplit(NamedTuple):
    """A split that is waiting for ids.

    Attributes:
        callback: called with the outcome.
        epoch: the region is only split if it still has this epoch.
    """

    keys: tuple[bytes, ...]
    callback: Callback | None = None
    epoch: Epoch | None = None

    def reject(self, error: m.RegionError) -> None:
        if self.callback is not None:
            self.callback(error)


class PdLink:
    """One store's link to PD. ``tick`` must be called frequently."""

    def __init__(
        self,
        store: StoreView,
        peers: Mapping[int, Peer],
        garbage: Collector,
        send: Callable[[str, Any], None],
    ) -> None:
        config = self._config = store.config
        self._store = store
        self._peers = peers
        self._collector = garbage
        self._send = send
        self._pd_index = 0
        self._period_ns = int(config.store_heartbeat_s * config.scale * 1e9)
        self._region_period_ns = int(config.region_heartbeat_s * config.scale * 1e9)
        self._gc_period_ns = int(config.gc_poll_s * config.scale * 1e9)
        self._next_gc_poll_ns = 0
        self._down_ns = int(DOWN_TIMEOUTS * config.election_timeout_s * 1e9)
        self._bootstrapped = self._registered = self._has_reply = False
        self._next_heartbeat_ns = 0
        self._pd_term = 0
        self._changed_regions: dict[int, None] = {}
        self._reported_ns: dict[int, int] = {}
        self._peer_progress: dict[tuple[int, int], tuple[tuple[int, int], int]] = {}
        """Each (region, peer)'s replication progress, and the time when it last changed."""
        self._pending_splits: dict[int, _PendingSplit] = {}
        self._pending_merges: dict[int, tuple[int, Epoch]] = {}
        """The target and source epoch of each merge that PD has requested, by source region."""
        self._ids_region_id = 0
        """The region for which an id request is in flight, or 0."""
        self._ids_requested_ns = 0
        self._used_ids: set[int] = set()
        # The random streams differ after a restart, and so do these numbers.
        self._tso_number = store.random.stream("questions").randrange(1 << 62)
        self._tso_requested_ns = 0
        self._tso_pending: dict[int, dict[int, int]] = {}
        """For each Tso request number, the regions whose new leaders need it, and their terms."""
        self._first_region_leader = ""
        self._needs_first_leader = False
        self._first_leader_requested_ns = 0
        self._safe_ts_period_ns = int(config.safe_ts_s * config.scale * 1e9)
        self._next_safe_ts_ns = 0

    # -- requests ----------------------------------------------------------------------------------

    def on_region_changed(self, region_id: int) -> None:
        """Record that the region's metadata or leadership has changed."""
        self._changed_regions[region_id] = None

    def tick(self, now_ns: int) -> None:
        config = self._config
        if now_ns >= self._next_heartbeat_ns:
            self._next_heartbeat_ns = now_ns + self._period_ns
            if not self._has_reply:
                self._pd_index = (self._pd_index + 1) % len(config.pd)
            self._has_reply = False
            self._send_store_heartbeat()
        if not self._registered:
            return
        for region_id, peer in self._peers.items():
            if peer.raft.role is not Role.LEADER or peer.region is None:
                self._reported_ns.pop(region_id, None)
                self._pending_merges.pop(region_id, None)
                continue
            reported_ns = self._reported_ns.get(region_id)
            is_due = reported_ns is None or now_ns - reported_ns >= self._region_period_ns
            if is_due or region_id in self._changed_regions:
                self._send_region_heartbeat(peer, peer.region, now_ns)
            self._split_if_large(peer, peer.region)
            self._try_merge(peer, peer.region)
        self._changed_regions.clear()
        self._request_ids(now_ns)
        self._request_timestamp(now_ns)
        if (
            self._needs_first_leader
            and now_ns - self._first_leader_requested_ns >= self._period_ns * RETRY_PERIODS
        ):
            self._needs_first_leader, self._first_leader_requested_ns = False, now_ns
            self._send_to_pd(pd.GetRegion(b""))
        if self._gc_period_ns and config.mode == "txn" and now_ns >= self._next_gc_poll_ns:
            self._next_gc_poll_ns = now_ns + self._gc_period_ns
            self._send_to_pd(pd.GetGcSafePoint())

    def _send_to_pd(self, request: Any) -> None:
        self._send(self._config.pd[self._pd_index], request)

    def _send_store_heartbeat(self) -> None:
        """Send a heartbeat, or the Bootstrap or PutStore that must succeed before the first one."""
        config = self._config
        own_meta = _store_meta(config, config.node)
        if self._registered:
            stats = pd_types.StoreStats(region_count=len(self._peers))
            self._send_to_pd(pd.StoreHeartbeat(own_meta.id, stats))
        elif self._bootstrapped or config.node not in config.founders:
            self._send_to_pd(pd.PutStore(own_meta))
        else:
            metas = [_store_meta(config, node) for node in config.founders]
            region = first_region([meta.id for meta in metas])
            other_metas = tuple(meta for meta in metas if meta.id != own_meta.id)
            self._send_to_pd(pd.Bootstrap(own_meta, region, others=other_metas))

    def _send_region_heartbeat(self, peer: Peer, region: Region, now_ns: int) -> None:
        raft, config = peer.raft, self._config
        leader = region.peer_on(config.store_id)
        if leader is None:
            return
        self._reported_ns[region.id] = now_ns
        down_peers: list[pd_types.DownPeer] = []
        pending_peers: list[PeerMeta] = []
        for meta in region.peers:
            progress = raft.progress.get(config.nodes[meta.store_id - 1])
            if progress is None or meta is leader:
                continue
            key, progress_now = (region.id, meta.id), (progress.acked_round, progress.match)
            last_progress, since_ns = self._peer_progress.get(key, (None, now_ns))
            if last_progress != progress_now:
                since_ns = now_ns
                self._peer_progress[key] = progress_now, now_ns
            if now_ns - since_ns >= self._down_ns:
                down_peers.append(pd_types.DownPeer(meta, (now_ns - since_ns) / 1e9))
            if progress.flow is Flow.SNAPSHOT or progress.match + 1 < raft.first_index:
                pending_peers.append(meta)
        lagging = tuple(down_peers), tuple(pending_peers)
        sizes = peer.state.size_bytes, len(peer.state)
        self._send_to_pd(pd.RegionHeartbeat(region, leader, raft.term, *lagging, *sizes))

    # -- splits and merges -------------------------------------------------------------------------

    def _split_if_large(self, peer: Peer, region: Region) -> None:
        config, state = self._config, peer.state
        if region.id in self._pending_splits:
            return
        keys: tuple[bytes, ...] = ()
        if config.split_keys and len(state) > config.split_keys:
            keys = middle_key(region, state)
        if not keys and config.split_bytes and state.size_bytes > config.split_bytes:
            keys = middle_key(region, state, by_bytes=True)
        if keys:
            self.request_split(region.id, keys)

    def request_split(
        self,
        region_id: int,
        keys: tuple[bytes, ...],
        callback: Callback | None = None,
        epoch: Epoch | None = None,
    ) -> m.RegionError | None:
        """Request ids from PD, and then split the region at ``keys`` if it is still at ``epoch``.

        Unless this method returns an error, ``callback`` is later called with the outcome.
        """
        pending_split = self._pending_splits.get(region_id)
        if pending_split is not None and (
            callback is not None or pending_split.callback is not None
        ):
            return m.ServerIsBusy(
                "cannot split the region, because another split of it is already in progress"
            )
        if not keys:
            return m.OtherError(f"region {region_id} has too few keys to split")
        self._pending_splits[region_id] = _PendingSplit(keys, callback, epoch)
        return None

    def _try_merge(self, peer: Peer, region: Region) -> None:
        """Retry a merge that PD has requested, until it starts or the region changes."""
        target, epoch = self._pending_merges.get(region.id, (0, region.epoch))
        if target and (
            epoch != region.epoch or peer.changes.merge_into(target, epoch=epoch) is None
        ):
            del self._pending_merges[region.id]

    def _request_ids(self, now_ns: int) -> None:
        """Request ids for one region at a time, because the reply does not name the region."""
        if self._ids_region_id and now_ns - self._ids_requested_ns < self._period_ns:
            return
        self._ids_region_id = 0
        for region_id, split in list(self._pending_splits.items()):
            peer = self._peers.get(region_id)
            if peer is None or peer.region is None or peer.raft.role is not Role.LEADER:
                del self._pending_splits[region_id]
                split.reject(m.NotLeader("", region_id))
                continue
            self._ids_region_id, self._ids_requested_ns = region_id, now_ns
            self._send_to_pd(pd.AskSplit(peer.region, len(split.keys)))
            return

    def _on_ids(self, reply: pd.AskSplitReply) -> None:
        if not self._ids_region_id:
            return
        split = self._pending_splits.pop(self._ids_region_id, _PendingSplit(()))
        peer = self._peers.get(self._ids_region_id)
        self._ids_region_id = 0
        are_unused = self._used_ids.isdisjoint(ids.region_id for ids in reply.ids)
        error: m.RegionError | None = m.ServerIsBusy(
            "cannot split the region, because the placement driver did not allocate ids for "
            "the new regions"
        )
        if reply.error is None and peer and are_unused and len(split.keys) == len(reply.ids):
            self._used_ids.update(ids.region_id for ids in reply.ids)
            error = peer.changes.split(split.keys, reply.ids, split.callback, epoch=split.epoch)
        if error is not None:
            split.reject(error)

    # -- timestamps --------------------------------------------------------------------------------

    def _request_timestamp(self, now_ns: int) -> None:
        """Request a timestamp for new leaders, and for the safe timestamps of all leaders."""
        if self._config.mode != "txn" or (
            self._tso_pending
            and now_ns - self._tso_requested_ns < self._period_ns * RETRY_PERIODS
        ):
            return
        leaders = {
            region_id: peer
            for region_id, peer in self._peers.items()
            if peer.raft.role is Role.LEADER
        }
        advances_safe_ts = (
            bool(leaders) and self._safe_ts_period_ns > 0 and now_ns >= self._next_safe_ts_ns
        )
        new_leaders = {
            region_id: peer.raft.term
            for region_id, peer in leaders.items()
            if peer.transactions.max_ts_term != peer.raft.term
        }
        if new_leaders or advances_safe_ts:
            self._next_safe_ts_ns = now_ns + self._safe_ts_period_ns
            self._tso_number += 1
            self._tso_requested_ns = now_ns
            self._tso_pending[self._tso_number] = new_leaders
            self._send_to_pd(pd.Tso(number=self._tso_number))

    def invalidate_timestamp(self, region_id: int) -> None:
        """Record that the region's leader needs a newer timestamp than any already requested."""
        for leaders in self._tso_pending.values():
            leaders.pop(region_id, None)

    def _on_timestamp(self, reply: pd.TsoReply) -> None:
        if reply.error is not None or reply.number not in self._tso_pending:
            return
        leaders = self._tso_pending[reply.number]
        # A reply may take longer than the retry interval, so later requests stay open.
        self._tso_pending = {
            number: regions
            for number, regions in self._tso_pending.items()
            if number > reply.number
        }
        timestamp = pd_types.compose_ts(reply.physical, reply.logical)
        self._store.memory.raise_max_ts(timestamp)
        for region_id, term in leaders.items():
            peer = self._peers.get(region_id)
            if peer is not None and peer.raft.term == term and peer.raft.role is Role.LEADER:
                peer.transactions.max_ts_term = term
                peer.transactions.note_max_ts()
        if self._safe_ts_period_ns:
            for peer in self._peers.values():
                peer.reads.advance_safe_ts(timestamp)

    def first_region_leader(self) -> str:
        """Return the last known leader of the region with the empty key, and schedule a refresh."""
        self._needs_first_leader = True
        return self._first_region_leader

    # -- replies -----------------------------------------------------------------------------------

    def on_reply(self, reply: Any) -> None:
        error, config = reply.error, self._config
        if isinstance(error, pd_types.PdNotLeader):
            if error.leader in config.pd:
                self._pd_index = config.pd.index(error.leader)
                self._has_reply = True
            return
        self._has_reply = True
        match reply:
            case pd.RegionHeartbeatReply():
                self._execute_step(reply)
            case pd.AskSplitReply():
                self._on_ids(reply)
            case pd.TsoReply():
                self._on_timestamp(reply)
            case pd.GetGcSafePointReply():
                if error is None:
                    self._collector.update_safe_point(reply.safe_point)
            case pd.GetRegionReply():
                pd_region = reply.region
                if error is None and pd_region is not None and pd_region.leader is not None:
                    self._first_region_leader = config.nodes[pd_region.leader.store_id - 1]
            case _:
                self._on_registration(reply, error)

    def _on_registration(self, reply: Any, error: pd_types.PdError | None) -> None:
        if isinstance(reply, pd.BootstrapReply):
            self._bootstrapped = error is None or isinstance(
                error, pd_types.PdAlreadyBootstrapped
            )
            self._next_heartbeat_ns = 0
        elif isinstance(reply, pd.PutStoreReply):
            self._registered = error is None
        elif isinstance(error, pd_types.PdNotBootstrapped):
            self._bootstrapped = self._registered = False
        elif reply.term != self._pd_term:  # a new PD leader has no region reports yet
            self._pd_term = reply.term
            self._reported_ns.clear()

    def _execute_step(self, reply: pd.RegionHeartbeatReply) -> None:
        """Execute an operator step. PD observes the result through later heartbeats."""
        peer, step = self._peers.get(reply.region_id), reply.step
        if step is None or peer is None or peer.region is None:
            return
        if peer.region.epoch != reply.epoch:
            return
        match step:
            case pd_types.StepTransferLeader():
                peer.raft.transfer_leader(self._config.nodes[step.peer.store_id - 1])
            case pd_types.StepChangePeers():
                joint = len(step.changes) != 1
                peer.changes.change_peers(step.changes, joint=joint, epoch=reply.epoch)
            case pd_types.StepMerge():
                self._pending_merges[reply.region_id] = step.target.id, reply.epoch
            case pd_types.StepSplit() if peer.raft.role is Role.LEADER:
                # A repeated step has no effect, because the first split has changed the epoch.
                keys = step.keys or middle_key(peer.region, peer.state)
                self.request_split(reply.region_id, keys, epoch=reply.epoch)
        peer.emit(Wake(reply.region_id))

    def status(self) -> Mapping[str, Any]:
        """Return the link's part of the store's status."""
        return {"member": self._config.pd[self._pd_index], "registered": self._registered}


def _store_meta(config: StoreConfig, node: str) -> pd_types.StoreMeta:
    labels = config.labels.get(node, ())
    return pd_types.StoreMeta(config.nodes.index(node) + 1, node, labels=labels)
