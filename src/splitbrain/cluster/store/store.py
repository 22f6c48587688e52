"""A store: one minitikv node with its peers, as a callback-driven state machine on top of an Env.

The peers share the log file, so one fsync covers all their writes. They also share ticks and
messages: all messages for the same store within one turn are sent as one RaftBatch. A *turn* is one
callback for a message, a tick or a disk completion. It ends with :meth:`Store.work`, which lets
each woken peer process the output of its Raft core. Peers only emit ``effects``, which the store
executes. The module ``peer`` implements a single replica.

**Peers are created and destroyed** according to TiKV's rules:

- A split creates the peers of the new regions on every store that has a peer of the old region.
  They start with their own state and log, at index 5 and term 5.
- A vote request or first heartbeat creates a peer, unless another region on this store overlaps its
  range. The new peer is uninitialized, and waits for a snapshot.
- A vote request that arrives before the local peer has applied the split is buffered until then.
- A peer is removed through its region's log. If its store was offline at the time, the remaining
  peers notify it, or it is destroyed when a message arrives for a newer peer (one with a higher id)
  of the same region.
- A removed peer leaves a tombstone, so that no message for its id or a lower one recreates it.
- A removed peer that has missed its removal is notified when it requests votes.
- A peer of a merged region is notified in the same way. It is kept for as long as the target's peer
  on its store may still need its state.

**Administrative requests.** ``SplitRegion`` works like any other split, with ids from the placement
driver and an entry in the region's log. The reply lists the new regions, and is sent once this
store has applied the split.

``UnsafeDestroyRange`` is local to the store and is not logged, as in TiKV. Every peer deletes the
keys in the range and takes a snapshot, so that the keys do not reappear after a restart. The reply
is sent once that is durable. A client sends the request to all stores. Until all of them have
replied, the replicas differ, and later entries are applied to different states. No client may read
or write the range during that time, and a replica comparison that started before the last reply is
meaningless.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.messages.region import (
    Region,
    RegionalRequest,
    SplitRegion,
    SplitRegionReply,
    UnsafeDestroyRange,
    UnsafeDestroyRangeReply,
)
from splitbrain.cluster.messages.txn import SafeTs, SafeTsBatch, StoreSafeTs, StoreSafeTsReply
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.types import HardState, MessageKind, Role, Snapshot, SnapshotMeta
from splitbrain.cluster.rate_limited_log import RateLimitedLog
from splitbrain.cluster.storage.columns import Column
from splitbrain.cluster.storage.logfile import LogFile, Stored
from splitbrain.cluster.store import coverage, effects
from splitbrain.cluster.store.changes import Changes
from splitbrain.cluster.store.deadlocks import WAIT_MESSAGES, Deadlocks, Detector
from splitbrain.cluster.store.effects import Effect
from splitbrain.cluster.store.pdlink import PD_REPLIES, Collector, PdLink
from splitbrain.cluster.store.peer import Peer
from splitbrain.cluster.store.reads import Reads
from splitbrain.cluster.store.regions import (
    FIRST_REGION,
    PeerMetadata,
    RegionSnapshot,
    first_region,
    members,
    pack_metadata,
    pack_snapshot,
    unpack_metadata,
    unpack_snapshot,
)
from splitbrain.cluster.store.replies import (
    RAW_REQUESTS,
    TXN_REQUESTS,
    Request,
    rejection_reply,
)
from splitbrain.cluster.store.verbs import run_verb
from splitbrain.cluster.store.views import RegionView, StoreView
from splitbrain.env import Env

HEARTBEAT, SNAPSHOT = MessageKind.HEARTBEAT, MessageKind.SNAPSHOT
VOTES = (MessageKind.VOTE, MessageKind.PRE_VOTE)
SPLIT_START = 5
"""The index and term at which the log of a region created by a split starts."""
EARLY_VOTES_MAX = 1024
_REGION_STATUS = (
    *("role", "term", "leader", "commit", "applied", "last", "epoch", "snapshot"),
    *("merging", "transferee", "outgoing"),
)
"""The fields of each region in a store's status."""


class Store:
    """One node. After ``start``, it is driven by callbacks from the Env.

    Attributes:
        view: the state that its peers share.
        peers: the peers, by region id.
        file: the log file that all peers share.
        bad_input_log: writes warnings about bad input to the node's log.
        failpoints: the points at which a fault can halt the node.
        deadlocks: this store's lock waits, and its link to the deadlock detector.
        pdlink: the link to the placement driver, if the cluster has one.
    """

    def __init__(
        self,
        config: StoreConfig,
        env: Env,
        *,
        raft_class: type[Raft] = Raft,
        peer_class: type[Peer] = Peer,
        reads_class: type[Reads] = Reads,
        changes_class: type[Changes] = Changes,
        mvcc_class: type[Mvcc] = Mvcc,
    ) -> None:
        self.config = config
        self.env = env
        self.file = LogFile(env.disk, on_synced=self._on_log_synced)
        self.view = StoreView(config, env, mvcc_class(), self.file.after_power_loss)
        self.memory = self.view.memory
        self.peers: dict[int, Peer] = {}
        self.bad_input_log = RateLimitedLog(env)
        self.failpoints = self.view.failpoints
        self.deadlocks = Deadlocks(env, self.find_detector)
        self.collector = Collector(self.peers, self.view.mvcc, config.gc_keys)
        self.pdlink = (
            PdLink(self.view, self.peers, self.collector, env.transport.send)
            if config.pd
            else None
        )
        self._store_id = config.store_id
        self._raft_class = raft_class
        self._new_peer = partial(
            peer_class, reads_class=reads_class, changes_class=changes_class
        )
        self._clock = env.clock
        self._send = env.transport.send
        self._is_recovered = False
        self._next_tick_ns = 0
        # The current turn's peers with pending work, and the messages to send when it ends.
        self._woken_peers: dict[Peer, None] = {}
        self._peers_to_flush: dict[Peer, None] = {}
        self._blocked_peers: dict[Peer, None] = {}
        """The peers whose writes are waiting for the log to be synced."""
        self._flush_armed = False
        self._outbox: dict[str, list[m.RegionMessage]] = {}
        self._safe_ts_outbox: dict[str, list[SafeTs]] = {}
        # Peers that have been destroyed, do not exist yet, or will soon be destroyed.
        self._tombstones: dict[int, PeerMetadata] = {}
        self._early_votes: dict[int, m.RegionMessage] = {}
        self._merged_elsewhere: set[int] = set()
        self._merged_sources: dict[int, list[RegionView]] = {}
        """Merged source peers by target. Their logs are kept until the target's state is stored."""
        self._handlers: dict[type, Callable[[str, Any], None]] = {
            m.RaftBatch: self._on_raft,
            **dict.fromkeys((*RAW_REQUESTS, *TXN_REQUESTS), self._on_request),
            SplitRegion: self._on_split_region,
            UnsafeDestroyRange: self._on_destroy_range,
            **dict.fromkeys(PD_REPLIES, self._on_pd_reply),
            **dict.fromkeys((m.MergeAsk, m.MergeLost), self._on_merge_message),
            m.ReadAsk: self._on_read_ask,
            m.ReadGrant: self._on_read_grant,
            SafeTsBatch: self._on_safe_ts,
            StoreSafeTs: self._on_store_safe_ts,
            **dict.fromkeys(WAIT_MESSAGES, self.deadlocks.on_message),
            m.Echo: lambda sender, echo: self._send(sender, m.EchoReply(echo.nonce)),
            **dict.fromkeys((m.EchoReply, m.Probe), lambda sender, message: None),
        }
        self._effect_handlers: dict[type, Callable[[Peer, Any], None]] = {
            effects.Send: lambda peer, effect: self._send(effect.to, effect.message),
            effects.Reject: lambda peer, effect: self._reject(
                effect.to, effect.request, effect.error
            ),
            effects.Post: self._post,
            effects.WriteLog: self._write_log,
            effects.SaveSnapshot: self._save_snapshot,
            effects.Wake: self._wake,
            effects.Flush: self._flush_later,
            effects.CallLater: self._call_later,
            effects.SplitOff: self._split_off,
            effects.EndSource: self._end_source,
            effects.EndPeer: lambda peer, effect: self._destroy(
                peer, "removed from the region"
            ),
            effects.ReportRegion: self._report_change,
            effects.OfferMerge: self._offer_merge,
            effects.CatchUp: self._catch_up,
            effects.LockWait: lambda peer, effect: self.deadlocks.begin(
                effect.edge, effect.refuse
            ),
            effects.LockWaitOver: lambda peer, effect: self.deadlocks.end(
                effect.edge, effect.refuse
            ),
            effects.Event: self._report_event,
            effects.Log: lambda peer, effect: env.log(
                f"region {peer.region_id}: {effect.line}"
            ),
        }

    # -- start and time ----------------------------------------------------------------------------

    def start(self) -> None:
        """Read the log, and start serving requests once everything that was read is durable."""
        if not self.file.open(self._on_recovered):
            self._create_first_peer()
        self.file.start()
        if self.file.torn_bytes:
            coverage.TORN_TAIL.reached()
            self.env.log(f"removed a torn tail of {self.file.torn_bytes} bytes from the log")

    def _create_first_peer(self) -> None:
        """Write the first peer to an empty log, if this store holds the cluster's first region."""
        config = self.config
        if config.node in config.founders:
            region = first_region(config.nodes.index(node) + 1 for node in config.founders)
            metadata = pack_metadata(config.store_id, region)
            self.file.group(region.id).begin(
                metadata, Snapshot(SnapshotMeta(), b""), HardState()
            )

    def _on_recovered(self) -> None:
        for region_id, stored in self.file.stored().items():
            metadata = unpack_metadata(stored.metadata)
            if stored.is_tombstone:
                self._tombstones[region_id] = metadata
            else:
                self._create_peer(region_id, metadata.peer_id, stored)
        self._is_recovered = True
        if any(peer.raft.term for peer in self.peers.values()):
            coverage.RESTARTED.reached()
        # Stores that start together must not tick in lockstep. If they are configured with equal
        # election timeouts, they would repeatedly become candidates at the same time.
        first_peer = self.peers.get(FIRST_REGION)
        stream = (
            self.env.random.stream("ticks", self.env.node)
            if first_peer is None
            else first_peer.stream
        )
        phase_ns = int(stream.random() * self.config.tick_ns)
        self._next_tick_ns = self._clock.monotonic_ns() - phase_ns
        self._arm_tick()
        self.work()

    def _arm_tick(self) -> None:
        """Schedule the next tick. Ticks that were missed during a pause are skipped.

        Ticks keep their phase, so that stores which are resumed together do not tick in lockstep.
        """
        tick_ns = self.config.tick_ns
        missed = max(0, (self._clock.monotonic_ns() - self._next_tick_ns) // tick_ns)
        self._next_tick_ns += (missed + 1) * tick_ns
        self._clock.call_at(self._next_tick_ns, self._tick)

    def _tick(self) -> None:
        self._arm_tick()
        now = self._clock.monotonic_ns()
        for peer in list(self.peers.values()):
            peer.tick(now)
            self._woken_peers[peer] = None
        self.collector.tick()
        if self.pdlink is not None:
            self.pdlink.tick(now)
        self.work()

    # -- requests ----------------------------------------------------------------------------------

    def on_message(self, sender: str, message: Any) -> None:
        """Handle a message from another store, the placement driver or a client."""
        handler = self._handlers.get(type(message))
        if handler is None:
            name = type(message).__name__
            raise TypeError(f"store {self.env.node} cannot handle a {name} message")
        handler(sender, message)

    def _on_request(self, sender: str, request: Request) -> None:
        error = self._precheck(request, raw=type(request) in RAW_REQUESTS)
        if error is None:
            peer = self.peers[request.context.region_id]
            peer.on_request(sender, request, self._clock.monotonic_ns())
        else:
            self._reject(sender, request, error)

    def _precheck(self, request: Request | SplitRegion, *, raw: bool) -> m.RegionError | None:
        """Return the store-level error with which ``request`` must be rejected, if any."""
        if not self._is_recovered:
            return m.ServerIsBusy("recovering")
        if raw is not (self.config.mode == "raw"):
            return m.MismatchMode(self.config.mode)
        context, own_store_id = request.context, self._store_id
        if context.store_id and context.store_id != own_store_id:
            return m.StoreNotMatch(context.store_id, own_store_id)
        return None if context.region_id in self.peers else m.RegionNotFound(context.region_id)

    def _reject(
        self, sender: str, request: Request | RegionalRequest, error: m.RegionError
    ) -> None:
        """Reply with an error. An EpochNotMatch is extended with the region's neighbors."""
        if isinstance(error, m.EpochNotMatch) and error.regions:
            regions = self.view.with_neighbors(error.regions[0])
            error = msgspec.structs.replace(error, regions=regions)
        self.bad_input_log.warn_rejected(request, error)
        self._send(sender, rejection_reply(request, error))

    def _on_split_region(self, sender: str, request: SplitRegion) -> None:
        error = self._precheck(request, raw=request.raw)
        if error is None:
            error = self._split_region(sender, request, self.peers[request.context.region_id])
        if error is not None:
            self._reject(sender, request, error)
        self.work()

    def _split_region(
        self, sender: str, request: SplitRegion, peer: Peer
    ) -> m.RegionError | None:
        error = peer.refusal(request)
        if error is not None:
            return error
        old_region = peer.region
        assert old_region is not None
        keys = sorted({key if request.raw else encode_key(key) for key in request.keys})
        outside_key = next((key for key in keys if not old_region.covers(key)), None)
        if outside_key is not None:
            return m.KeyNotInRegion(
                outside_key, old_region.id, old_region.start, old_region.end
            )
        keys = [key for key in keys if key != old_region.start]

        def on_split(error: m.RegionError | None) -> None:
            if error is not None:
                self._reject(sender, request, error)
                return
            new_regions = self.view.overlapping_regions(old_region.start, old_region.end)
            new_regions.sort(key=lambda region: region.start)
            self._send(sender, SplitRegionReply(tuple(new_regions)))

        if not keys:
            on_split(None)
            return None
        if self.pdlink is None:
            return m.OtherError(
                "cannot split the region, because this cluster has no placement driver"
            )
        return self.pdlink.request_split(old_region.id, tuple(keys), on_split, old_region.epoch)

    def _on_destroy_range(self, sender: str, request: UnsafeDestroyRange) -> None:
        requested_store_id, own_store_id = request.context.store_id, self._store_id
        if not self._is_recovered:
            self._reject(sender, request, m.ServerIsBusy("recovering"))
            return
        if requested_store_id and requested_store_id != own_store_id:
            self._reject(sender, request, m.StoreNotMatch(requested_store_id, own_store_id))
            return
        start, end = request.start, request.end
        if self.config.mode == "txn":
            start, end = (encode_key(key) if key else b"" for key in (start, end))
        peers = [self.peers[region.id] for region in self.view.overlapping_regions(start, end)]
        pending_count = len(peers)

        def on_peer_done() -> None:
            nonlocal pending_count
            pending_count -= 1
            if not pending_count:
                self._send(sender, UnsafeDestroyRangeReply())

        for peer in peers:
            peer.destroy_range(start, end, on_peer_done)
        if not peers:
            self._send(sender, UnsafeDestroyRangeReply())
        self.work()

    # -- non-Raft messages for peers ---------------------------------------------------------------

    def _on_pd_reply(self, sender: str, response: Any) -> None:
        if self.pdlink is not None:
            self.pdlink.on_reply(response)
            self.work()

    def _on_merge_message(self, sender: str, message: m.MergeAsk | m.MergeLost) -> None:
        """Handle another store's query or report about a merge that can no longer be committed."""
        if not self._is_recovered:
            return
        if isinstance(message, m.MergeAsk):
            if self.view.is_merge_lost(message.region_id, message.target):
                self._send(sender, m.MergeLost(message.region_id, message.index))
        elif message.region_id in self.peers:
            self.peers[message.region_id].changes.propose_rollback(message.index)
        self.work()

    def _on_read_ask(self, sender: str, message: m.ReadAsk) -> None:
        if message.region_id in self.peers:
            self.peers[message.region_id].reads.on_ask(sender, message)
            self.work()

    def _on_read_grant(self, sender: str, grant: m.ReadGrant) -> None:
        if grant.region_id in self.peers:
            self.peers[grant.region_id].reads.on_grant(grant)

    def _on_safe_ts(self, sender: str, batch: SafeTsBatch) -> None:
        for update in batch.marks:
            if update.region_id in self.peers:
                self.peers[update.region_id].reads.learn_safe_ts(update)

    def _on_store_safe_ts(self, sender: str, request: StoreSafeTs) -> None:
        """Reply with the lowest safe timestamp of all peers in a range, or 0 if there are none."""
        regions = self.view.overlapping_regions(request.start, request.end)
        safe_times = [self.peers[region.id].reads.safe_ts() for region in regions]
        self._send(sender, StoreSafeTsReply(min(safe_times, default=0)))

    # -- turns -------------------------------------------------------------------------------------

    def work(self) -> None:
        """Run all woken peers, and then send the queued messages."""
        if self._woken_peers:
            now_ns = self._clock.monotonic_ns()
            while self._woken_peers:
                woken_peers, self._woken_peers = self._woken_peers, {}
                for peer in woken_peers:
                    peer.work(now_ns)
        if self._outbox:
            outbox, self._outbox = self._outbox, {}
            for node, messages in outbox.items():
                self._send(node, m.RaftBatch(tuple(messages)))
        if self._safe_ts_outbox:
            safe_ts_outbox, self._safe_ts_outbox = self._safe_ts_outbox, {}
            for node, updates in safe_ts_outbox.items():
                self._send(node, SafeTsBatch(tuple(updates)))

    def _flush(self) -> None:
        """Finish the turn by passing the queued requests to the Raft cores."""
        self._flush_armed = False
        peers, self._peers_to_flush = self._peers_to_flush, {}
        now_ns = self._clock.monotonic_ns()
        for peer in peers:
            if peer.view.has_ended:
                continue
            peer.reads.begin_round(now_ns)
            if peer.has_writes:
                if self.file.busy:
                    self._blocked_peers[peer] = None  # until ``_on_log_synced``
                else:
                    peer.propose_queued(now_ns)
            self._woken_peers[peer] = None
        self.work()

    def _on_log_synced(self) -> None:
        """Called after a log sync, once every peer that waited for it has been notified."""
        if self._blocked_peers:
            peers, self._blocked_peers = self._blocked_peers, {}
            now_ns = self._clock.monotonic_ns()
            for peer in peers:
                if not peer.view.has_ended:
                    peer.propose_queued(now_ns)
                    self._woken_peers[peer] = None
        self.work()

    # -- effects of peers --------------------------------------------------------------------------

    def _handle_effect(self, peer: Peer, effect: Effect) -> None:
        self._effect_handlers[type(effect)](peer, effect)

    def _post(self, peer: Peer, effect: effects.Post) -> None:
        to, message = effect.to, effect.message
        if isinstance(message, SafeTs):
            self._safe_ts_outbox.setdefault(to, []).append(message)
        else:
            self._outbox.setdefault(to, []).append(message)

    def _write_log(self, peer: Peer, effect: effects.WriteLog) -> None:
        ready, log = effect.ready, self.file.group(peer.region_id)
        done = partial(peer.on_persisted, ready)
        if ready.snapshot is not None:
            self._end_superseded_peers(unpack_snapshot(ready.snapshot.data))
        if ready.must_sync:
            self.failpoints.reach("before-append")
        if ready.snapshot is not None:
            log.install(ready.snapshot, ready.hard_state, ready.entries, done)
        else:
            log.append(ready.hard_state, ready.entries, sync=ready.must_sync, done=done)
        if ready.must_sync:
            self.failpoints.reach("after-append")

    def _save_snapshot(self, peer: Peer, effect: effects.SaveSnapshot) -> None:
        self._tombstone_merged_sources(peer)
        self.file.group(peer.region_id).compact(effect.snapshot, effect.done)

    def _wake(self, peer: Peer, effect: effects.Wake) -> None:
        woken_peer = self.peers.get(effect.region_id)
        if woken_peer is not None:
            self._woken_peers[woken_peer] = None

    def _flush_later(self, peer: Peer, effect: effects.Flush) -> None:
        self._peers_to_flush[peer] = None
        if not self._flush_armed:
            self._flush_armed = True
            self._clock.call_at(self._clock.monotonic_ns(), self._flush)

    def _call_later(self, peer: Peer, effect: effects.CallLater) -> None:
        def call() -> None:
            effect.callback()
            self.work()

        self._clock.call_at(self._clock.monotonic_ns() + effect.delay_ns, call)

    def _report_change(self, peer: Peer, effect: effects.ReportRegion) -> None:
        if self.pdlink is not None:
            self.pdlink.on_region_changed(peer.region_id)

    def _report_event(self, peer: Peer, effect: effects.Event) -> None:
        """Emit an event. Events of the first region omit the ``region`` field."""
        fields = dict(effect.fields)
        if peer.region_id != FIRST_REGION:
            fields["region"] = peer.region_id
        self.env.event(effect.kind, **fields)

    # -- messages between peers, and peers that they create ----------------------------------------

    def _on_raft(self, sender: str, batch: m.RaftBatch) -> None:
        if self._is_recovered:
            now = self._clock.monotonic_ns()
            for region_message in batch.messages:
                self._on_region_message(sender, region_message, now)
            self.work()

    def _on_region_message(self, sender: str, envelope: m.RegionMessage, now_ns: int) -> None:
        """Deliver a message from a remote peer to the local one, or drop it if there is none."""
        message = envelope.message
        peer = self.peers.get(envelope.region_id)
        if message is None:
            if peer is None:
                self._on_end_notice_without_peer(envelope)
            else:
                self._on_end_notice(peer, envelope)
            return
        if peer is not None and envelope.to_peer > peer.peer_id:
            coverage.PEER_REPLACED.reached()
            self._destroy(peer, f"replaced by peer {envelope.to_peer}")
            peer = None
        if peer is None:
            peer = self._create_peer_by_message(sender, envelope, message)
        elif envelope.to_peer != peer.peer_id or self._is_from_removed(
            sender, envelope, peer.region
        ):
            return
        if peer is not None and self._accepts(peer, message):
            peer.step(envelope, message, now_ns)
            self._woken_peers[peer] = None

    def _is_from_removed(
        self, sender: str, envelope: m.RegionMessage, region: Region | None
    ) -> bool:
        """Whether the sender has been removed since its message's epoch. If so, notify a candidate."""
        if region is None or envelope.epoch.conf_version >= region.epoch.conf_version:
            return False
        if any(peer.id == envelope.from_peer for peer in region.peers):
            return False
        message = envelope.message
        if message is not None and message.kind in VOTES and envelope.epoch.conf_version:
            coverage.REMOVED_CANDIDATE.reached()
            notice = m.RegionMessage(
                envelope.region_id, envelope.to_peer, envelope.from_peer, region.epoch
            )
            self._outbox.setdefault(sender, []).append(notice)
        return True

    def _create_peer_by_message(
        self, sender: str, envelope: m.RegionMessage, message: m.RaftMessage
    ) -> Peer | None:
        region_id, kind = envelope.region_id, message.kind
        tombstone = self._tombstones.get(region_id)
        if tombstone is not None and tombstone.merge_target is not None:
            if kind in VOTES:
                ids = region_id, envelope.to_peer, envelope.from_peer
                notice = m.RegionMessage(
                    *ids, tombstone.merge_target.epoch, heir=tombstone.merge_target
                )
                self._outbox.setdefault(sender, []).append(notice)
            return None
        if tombstone is not None and (
            self._is_from_removed(sender, envelope, tombstone.region)
            or envelope.to_peer <= tombstone.peer_id
        ):
            coverage.TOMBSTONE.reached()
            return None
        may_create = kind in VOTES or (kind is HEARTBEAT and not message.commit)
        if not may_create or not envelope.to_peer:
            return None
        if self._is_occupied(region_id, envelope.start, envelope.end, self._merged_elsewhere):
            coverage.RANGE_OCCUPIED.reached()
            if kind in VOTES and len(self._early_votes) < EARLY_VOTES_MAX:
                self._early_votes[region_id] = envelope
            return None
        coverage.PEER_CREATED.reached()
        self._tombstones.pop(region_id, None)
        log = self.file.group(region_id)
        log.begin(pack_metadata(envelope.to_peer), Snapshot(SnapshotMeta(), b""), HardState())
        return self._create_peer(region_id, envelope.to_peer, log.stored())

    def _create_peer(
        self, region_id: int, peer_id: int, stored: Stored, *, is_new_group: bool = False
    ) -> Peer:
        view = RegionView(self.view, region_id, peer_id)
        peer = self._new_peer(view, self._handle_effect)
        peer.recover(stored, self._raft_class, is_new_group=is_new_group)
        self.peers[region_id], self.view.regions[region_id] = peer, view
        self._woken_peers[peer] = None
        return peer

    def _is_occupied(
        self, region_id: int, start: bytes, end: bytes, ended_ids: Collection[int]
    ) -> bool:
        """Whether another local region, other than those in ``ended_ids``, overlaps [start, end)."""
        regions = self.view.overlapping_regions(start, end)
        return any(region.id != region_id and region.id not in ended_ids for region in regions)

    def _accepts(self, peer: Peer, message: m.RaftMessage) -> bool:
        """Whether to deliver a message. A snapshot must be for this peer and for a free range.

        Another peer may still occupy the range until it applies a split or learns of its removal.
        The leader will then send the snapshot again.
        """
        if message.kind is not SNAPSHOT or message.snapshot is None:
            return True
        snapshot = unpack_snapshot(message.snapshot.data)
        region = snapshot.region
        own_peer = region.peer_on(self._store_id)
        if own_peer is None or own_peer.id != peer.peer_id:
            return False
        superseded_ids = self._superseded_regions(snapshot)
        is_occupied = self._is_occupied(region.id, region.start, region.end, superseded_ids)
        if is_occupied:
            coverage.SNAPSHOT_OCCUPIED.reached()
        return not is_occupied

    # -- splits and merges -------------------------------------------------------------------------

    def _split_off(self, parent: Peer, effect: effects.SplitOff) -> None:
        """Create the peer of a region that was split off.

        If this store already has a peer of that region, from before a restart or created by a
        message, that peer is newer and nothing is done. As an exception, an uninitialized peer is
        replaced, and the new peer inherits its term and vote.
        """
        region, is_new_group = effect.snapshot.region, effect.is_new_group
        own_peer = region.peer_on(self._store_id)
        existing_peer = self.peers.get(region.id)
        if own_peer is None or region.id in self._tombstones:
            coverage.SPLIT_PEER_TOMBSTONE.reached()
            return
        hard_state = HardState(SPLIT_START, "", SPLIT_START)
        if existing_peer is not None:
            coverage.SPLIT_PEER_EXISTS.reached()
            if existing_peer.region is not None or existing_peer.peer_id > own_peer.id:
                return
            stored = self.file.group(region.id).stored().hard_state
            if stored.term >= SPLIT_START:
                hard_state = HardState(stored.term, stored.vote, SPLIT_START)
            is_new_group = False
            existing_peer.view.has_ended = True
        voters, learners, outgoing = members(region, self.config.nodes)
        meta = SnapshotMeta(SPLIT_START, SPLIT_START, voters, learners, outgoing)
        log = self.file.group(region.id)
        snapshot = Snapshot(meta, pack_snapshot(effect.snapshot))
        log.begin(pack_metadata(own_peer.id), snapshot, hard_state)
        child = self._create_peer(
            region.id, own_peer.id, log.stored(), is_new_group=is_new_group
        )
        early_vote = self._early_votes.pop(region.id, None)
        if (
            early_vote is not None
            and early_vote.message is not None
            and early_vote.to_peer == own_peer.id
        ):
            coverage.EARLY_VOTE.reached()
            child.step(early_vote, early_vote.message, self._clock.monotonic_ns())
        if effect.campaign and child.raft.term == SPLIT_START:
            child.raft.campaign()
        child.emit(effects.ReportRegion())

    def _offer_merge(self, source: Peer, effect: effects.OfferMerge) -> None:
        target, merging = self.peers.get(effect.target_id), source.view.merging
        if target is not None and merging is not None:
            target.changes.propose_commit_merge(source.region_id, merging)

    def _catch_up(self, target: Peer, effect: effects.CatchUp) -> None:
        self.peers[effect.source_id].changes.catch_up(effect.prepare)

    def _end_source(self, target: Peer, effect: effects.EndSource) -> None:
        source = self.peers[effect.source_id]
        self._merged_sources.setdefault(target.region_id, []).append(source.view)
        self._end(source, f"merged into region {target.region_id}", target.region)
        if self.pdlink is not None:
            self.pdlink.invalidate_timestamp(target.region_id)

    # -- destroying peers --------------------------------------------------------------------------

    def _destroy(self, peer: Peer, cause: str, merge_target: Region | None = None) -> None:
        """Destroy the peer, and keep only its tombstone on disk."""
        metadata = pack_metadata(peer.peer_id, peer.region, merge_target)
        self.file.group(peer.region_id).write_tombstone(metadata)
        self._tombstone_merged_sources(peer)
        self._end(peer, cause, merge_target)

    def _tombstone_merged_sources(self, target: Peer) -> None:
        """Write tombstones for a target's merged sources, atomically with the target's new state."""
        for source in self._merged_sources.pop(target.region_id, ()):
            metadata = pack_metadata(source.peer_id, source.region, target.region)
            self.file.group(source.region_id).write_tombstone(metadata, with_rewrite=True)

    def _end(self, peer: Peer, cause: str, merge_target: Region | None) -> None:
        """Destroy the peer in memory. ``merge_target`` is the region that it was merged into."""
        peer.end(cause)
        region_id = peer.region_id
        del self.peers[region_id], self.view.regions[region_id]
        self._merged_elsewhere.discard(region_id)
        self._tombstones[region_id] = PeerMetadata(peer.peer_id, peer.region, merge_target)

    def _on_end_notice(self, peer: Peer, envelope: m.RegionMessage) -> None:
        """Handle another store's notice that the peer was removed or that its region was merged.

        After a merge, the peer is destroyed unless the local target peer still needs it. If the
        target peer does not exist yet, this peer stops blocking its creation and that of later
        regions' peers, and is destroyed by their first snapshot.
        """
        if envelope.to_peer != peer.peer_id:
            return
        target = envelope.heir
        if target is None:
            conf_version = 0 if peer.region is None else peer.region.epoch.conf_version
            if conf_version < envelope.epoch.conf_version:
                coverage.REMOVED_UNAWARE.reached()
                self._destroy(peer, f"tombstoned by peer {envelope.from_peer}")
        elif self._is_merge_over_here(target):
            self._destroy(peer, f"merged into region {target.id}", target)
        else:
            coverage.MERGED_ELSEWHERE.reached()
            self._merged_elsewhere.add(peer.region_id)

    def _on_end_notice_without_peer(self, envelope: m.RegionMessage) -> None:
        """Write a tombstone for a removed peer that never existed on this store.

        This ensures that nothing keeps waiting for that peer to be created.
        """
        region_id, peer_id = envelope.region_id, envelope.to_peer
        tombstone = self._tombstones.get(region_id)
        if tombstone is not None and tombstone.peer_id >= peer_id:
            return
        if envelope.heir is None or self._is_merge_over_here(envelope.heir):
            self._tombstones[region_id] = PeerMetadata(peer_id)
            self.file.group(region_id).write_tombstone(pack_metadata(peer_id))

    def _is_merge_over_here(self, target: Region) -> bool:
        """Whether it is certain that no local peer of ``target`` needs the merged region's state.

        If the target peer does not exist on this store, it may be created later, or may have been
        removed before it was ever created. To find out, this store sends vote requests to the other
        stores on behalf of that peer, and uses their replies on the next call.
        """
        own_peer = target.peer_on(self._store_id)
        existing_peer, tombstone = self.peers.get(target.id), self._tombstones.get(target.id)
        if own_peer is None:
            return existing_peer is None  # an existing peer has not learned of its removal yet
        if existing_peer is not None:
            return existing_peer.peer_id > own_peer.id
        if tombstone is not None and tombstone.peer_id >= own_peer.id:
            return True
        for other_peer in target.peers:
            node = self.config.nodes[other_peer.store_id - 1]
            if other_peer is not own_peer:
                pre_vote = m.RaftMessage(MessageKind.PRE_VOTE, self.config.node, node, 0)
                ids = target.id, own_peer.id, other_peer.id, target.epoch
                message = m.RegionMessage(*ids, pre_vote, target.start, target.end)
                self._outbox.setdefault(node, []).append(message)
        return False

    def _end_superseded_peers(self, snapshot: RegionSnapshot) -> None:
        """Destroy the merged peers that a snapshot supersedes, in the write that stores it."""
        for region_id in self._superseded_regions(snapshot):
            peer = self.peers.get(region_id)
            if peer is not None:
                coverage.SNAPSHOT_SUPERSEDES.reached()
                metadata = pack_metadata(peer.peer_id, peer.region, snapshot.region)
                self.file.group(region_id).write_tombstone(metadata, with_rewrite=True)
                cause = f"superseded by snapshot of region {snapshot.region.id}"
                self._end(peer, cause, snapshot.region)

    def _superseded_regions(self, snapshot: RegionSnapshot) -> set[int]:
        """Return the merged regions in the snapshot whose local peers are no longer needed.

        A source peer is needed as long as its target has, or may still get, a local peer that has
        not applied the merge.
        """
        ended_ids: set[int] = set()
        # Visit the targets of merges before their sources.
        for source, target in reversed(list(snapshot.absorbed_regions.items())):
            is_target_destroyed = target not in self.peers and target in self._tombstones
            if target in ended_ids or target == snapshot.region.id or is_target_destroyed:
                ended_ids.add(source)
        return ended_ids

    # -- administration ----------------------------------------------------------------------------

    def find_detector(self) -> Detector:
        """Return the last known leader of the region that contains the empty key."""
        for peer in self.peers.values():
            if peer.region is not None and not peer.region.start:
                raft = peer.raft
                is_leader = raft.role is Role.LEADER
                return Detector(raft.leader, (peer.region_id, raft.term) if is_leader else None)
        return Detector("" if self.pdlink is None else self.pdlink.first_region_leader())

    def status(self) -> Mapping[str, Any]:
        """Return the node's status as JSON-compatible data.

        The top level includes the status of the peer with the lowest region id, which is normally
        the first region. ``regions`` lists all peers.
        """
        probes = self.view.probes
        if not self._is_recovered:
            return {"node": self.env.node, "role": "recovering", "probes": dict(probes)}
        first_peer = self.peers[min(self.peers)] if self.peers else None
        versions = Column.WRITE if self.config.mode == "txn" else Column.RAW
        # A Raft core with seeded bugs has their names, and one counter that they all share.
        raft_probe = sum(getattr(peer.raft, "probe", 0) for peer in self.peers.values())
        raft_bugs = [vars(cls).get("name") for cls in self._raft_class.__mro__]
        raft_probes = {name: raft_probe for name in raft_bugs if isinstance(name, str) and name}
        return {
            **({"role": "empty", "term": 0} if first_peer is None else first_peer.status()),
            "node": self.env.node,
            "log_bytes": self.file.size,
            "syncs": self.file.fsyncs,
            "entries_written": self.file.entries_written,
            "probes": {**probes, **raft_probes, **self.view.mvcc.probes()},
            **({} if self.pdlink is None else {"pd": dict(self.pdlink.status())}),
            "gc": {
                "safe_point": self.collector.safe_point,
                "collected": self.collector.collected,
            },
            "stored": {
                "versions": sum(peer.state.count(versions) for peer in self.peers.values()),
                "bytes": sum(peer.state.size_bytes for peer in self.peers.values()),
            },
            "regions": {
                str(region_id): {
                    name: value
                    for name, value in peer.status().items()
                    if name in _REGION_STATUS
                }
                for region_id, peer in sorted(self.peers.items())
            },
        }

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run ``status``, a fail point verb, or one of ``verbs``. Raise ValueError if invalid."""
        if verb == "status":
            return self.status()
        if verb.startswith("failpoint-"):
            return self.failpoints.control(verb, arguments)
        if not self._is_recovered:
            raise ValueError(f"store {self.env.node} is recovering; try again later")
        request_split = None if self.pdlink is None else self.pdlink.request_split
        reply = run_verb(self.peers, self.env.node, verb, arguments, request_split)
        self.work()
        return reply
