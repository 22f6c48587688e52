"""The read path of one peer, for leader reads, follower reads and stale reads.

**Leader reads.** A linearizable read passes through three stages. It is *queued* until the end of
the turn, so that reads which arrive together share one ReadIndex round. It is then in an *open
round* until a majority has confirmed that this peer is still the leader. Finally, it is *confirmed*
at an index, and waits until that index is applied. With ``lease-reads``, a read is confirmed
immediately while the lease is valid. The index is the commit index, because another replica may
already have applied everything up to it and exposed that to clients.

A read at a timestamp does not need its own round if a round that started after the timestamp was
allocated has been confirmed. One round therefore serves all reads of a transaction. By then there
may be a newer leader that this peer has not heard from, but everything that it commits is above
that timestamp, for the reasons given under stale reads.

**Follower reads.** The follower forwards the read to the leader (``ReadAsk``). The leader confirms
its leadership, raises ``max_ts`` and checks its in-memory locks, as it does for its own reads. It
replies with its applied index (``ReadGrant``), which covers every write that was acknowledged
before the read arrived. The follower serves the read once it has also applied that index. If either
message is lost, the read fails after a timeout, and the client retries.

**Stale reads.** A replica serves these without contacting the leader. Each leader periodically
obtains a fresh timestamp from PD, and then takes these steps:

1. Within one turn, it raises ``max_ts`` to the timestamp, lowers the timestamp below all stored and
   in-memory locks (``mvcc.concurrency_manager``), and records its applied index.
2. It confirms its leadership with a majority, in a round that starts *after* step 1.
3. It sends the resulting safe timestamp and the index to all replicas, in one message per store.

A replica that has applied that index can serve reads of versions up to the safe timestamp from its
local state. It misses nothing, because everything that is applied later commits above the safe
timestamp:

- If the lock existed in step 1, the safe timestamp is below its start timestamp.
- If a later lock uses two-phase commit, its commit timestamp is allocated after the timestamp from
  step 1.
- If a later lock uses async or one-phase commit on this leader, it commits above ``max_ts``. Any
  later leader was elected after step 1, or step 2 would have failed, so that leader has fetched a
  later timestamp.

A stale read therefore ignores all locks and never waits. This argument does not hold during a split
or merge, because part of the range may already have another leader.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Iterable
from functools import partial

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages.key_errors import Locked
from splitbrain.cluster.messages.region import ReplicaRead
from splitbrain.cluster.messages.txn import (
    BatchGet,
    Get,
    ListRecords,
    SafeTs,
    Scan,
    TxnResponse,
)
from splitbrain.cluster.mvcc.concurrency_manager import safe_ts
from splitbrain.cluster.mvcc.invariants import note_read, note_safe_ts
from splitbrain.cluster.mvcc.safe_point import below_safe_point, collected_error
from splitbrain.cluster.mvcc.service import READS
from splitbrain.cluster.mvcc.view import listing
from splitbrain.cluster.raft.types import ReadState, Role
from splitbrain.cluster.store import effects, invariants
from splitbrain.cluster.store.effects import Emit
from splitbrain.cluster.store.proposals import Waiter
from splitbrain.cluster.store.regions import key_outside
from splitbrain.cluster.store.replies import (
    RAW_READS,
    Reply,
    Request,
    keys_read,
    required_replica,
    serve_raw_read,
)
from splitbrain.cluster.store.views import RegionView

LEADER = Role.LEADER
SNAPSHOT_READS = (Get, BatchGet, Scan)
LATEST = (1 << 64) - 1
"""The version that selects the newest value. It is not a timestamp that PD has allocated."""
GRANT_TIMEOUTS = 2
"""How many election timeouts a follower waits for the leader's reply."""
PENDING_MAX = 64
"""The maximum number of safe timestamps that can be waiting for their index to be applied."""


class Reads:
    """The pending reads of one peer."""

    def __init__(self, view: RegionView, emit: Emit) -> None:
        store = view.store
        self._view = view
        self._store = store
        self._emit = emit
        self._queued_reads: list[Waiter] = []
        self._open_rounds: dict[bytes, tuple[int, list[Waiter]]] = {}
        """For each round, the newest timestamp seen when it started, and its reads."""
        self._confirmed_reads: deque[tuple[int, int, list[Waiter]]] = deque()
        """(index that must be applied, term in which this peer must still be the leader or 0,
        reads).
        """
        self._last_round = 0
        self._newest_ts = 0
        self._confirmed_leadership: tuple[int, int, int, int] = (0, 0, 0, 0)
        """The last confirmation, as (term, region version, timestamp, index).

        A majority confirmed this peer as the leader of that term after the timestamp was allocated,
        and its state is complete from that index on.
        """
        self._waiting_count = 0
        self._forwarded_reads: dict[int, tuple[Waiter, int]] = {}
        """The reads that were forwarded to the leader, and their deadlines, by token."""
        # The random start avoids tokens from an earlier run of the store or an earlier peer.
        stream = store.random.stream("tokens", view.region_id, view.peer_id)
        self._last_token = stream.randrange(1 << 62)
        self._grant_timeout_ns = int(GRANT_TIMEOUTS * store.config.election_timeout_s * 1e9)
        self._safe_timestamps = SafeTimestamps()

    def __len__(self) -> int:
        return self._waiting_count + len(self._forwarded_reads)

    def begin(self, waiter: Waiter, request: Request, now_ns: int) -> None:
        """Start processing a client's read."""
        raft, replica_read = self._view.raft, required_replica(request)
        if replica_read is ReplicaRead.STALE:
            view, safe_ts = self._view, self.safe_ts()
            if isinstance(request, SNAPSHOT_READS) and request.version <= safe_ts:
                self.respond(waiter.sender, request)
            else:
                error = m.DataIsNotReady(view.region_id, view.peer_id, safe_ts)
                waiter.reject(error, self._emit)
        elif replica_read is ReplicaRead.EVENTUAL:
            self.respond(waiter.sender, request)
        elif replica_read is ReplicaRead.FOLLOWER and raft.role is not LEADER:
            self._forward_to_leader(
                self._with_arrival(waiter, needs_confirmation=False), request, now_ns
            )
        elif self._store.config.lease_reads and self.is_lease_valid(now_ns):
            invariants.LEASE.rely((self._view.region_id,), raft.term)
            self._view.member.on_lease_read(raft.lease_until_ns)
            waiter = self._with_arrival(waiter, needs_confirmation=False)
            self._confirmed_reads.append(
                (self._required_index(raft.commit), raft.term, [waiter])
            )
            self._waiting_count += 1
            self.serve()
        elif self._is_confirmed_since(request):
            self.respond(waiter.sender, request)
        else:
            self.queue(waiter, request)

    def is_lease_valid(self, now_ns: int) -> bool:
        """Whether this leader may serve reads without a round.

        The lease is invalid during a split, because part of the region may already have another
        leader that is not bound by it.

        ``now_ns`` is the start of the turn, so a read that arrived before then sees everything that
        was committed when it arrived.
        """
        view = self._view
        return view.raft.lease_valid(now_ns) and not view.has_pending_change

    # -- ReadIndex rounds --------------------------------------------------------------------------

    def _is_confirmed_since(self, request: Request) -> bool:
        """Whether a majority has confirmed this leader since the read's timestamp was allocated."""
        view, (term, version, timestamp, index) = self._view, self._confirmed_leadership
        raft, region = view.raft, view.region
        return (
            isinstance(request, SNAPSHOT_READS)
            and request.version <= timestamp
            and raft.role is LEADER
            and raft.term == term
            and raft.applied_index >= index
            and region is not None
            and region.epoch.version == version
            and not view.has_pending_change
            and view.merging is None
        )

    def queue(self, waiter: Waiter, request: Request | None = None) -> None:
        """Serve a waiter once a round that starts after this call has confirmed the leadership."""
        if isinstance(request, SNAPSHOT_READS) and self._newest_ts < request.version < LATEST:
            self._newest_ts = request.version
        self._queued_reads.append(self._with_arrival(waiter))
        self._waiting_count += 1
        self._emit(effects.Flush())

    def _with_arrival(self, waiter: Waiter, *, needs_confirmation: bool = True) -> Waiter:
        view = self._view
        arrival = invariants.arrival(
            view.region_id, view.member, needs_confirmation=needs_confirmation
        )
        return waiter if arrival is None else waiter._replace(arrival=arrival)

    def begin_round(self, now_ns: int) -> None:
        """Start one round for all queued reads."""
        if not self._queued_reads:
            return
        view = self._view
        self._last_round += 1
        context = self._last_round.to_bytes(8, "big")
        self._open_rounds[context] = self._newest_ts, self._queued_reads
        self._queued_reads = []
        if not view.raft.read_index(context, now_ns):
            self.drop_rounds((context,), view.proposal_error())

    def confirm(self, rounds: Iterable[ReadState]) -> None:
        """Record that a majority has confirmed these rounds."""
        term, region = self._view.raft.term, self._view.region
        for round_ in rounds:
            open_round = self._open_rounds.pop(round_.context, None)
            if open_round is not None:
                newest_ts, waiters = open_round
                self._confirmed_reads.append(
                    (self._required_index(round_.index), term, waiters)
                )
                if region is not None:
                    version = region.epoch.version
                    self._confirmed_leadership = term, version, newest_ts, round_.index
        self.serve()

    def _required_index(self, index: int) -> int:
        """Return the index that must be applied before serving a read confirmed at ``index``."""
        return index

    def serve(self) -> None:
        """Serve the confirmed reads whose index has been applied.

        If this peer has since lost leadership, the reads are rejected. It cannot see the new
        leader's in-memory locks, or whether that leader has raised its ``max_ts``.
        """
        view, raft = self._view, self._view.raft
        while self._confirmed_reads and self._confirmed_reads[0][0] <= raft.applied_index:
            _, term, waiters = self._confirmed_reads.popleft()
            self._waiting_count -= len(waiters)
            is_leader = raft.role is LEADER and raft.term == term
            error = None if is_leader or not term else view.not_leader_error()
            for waiter in waiters:
                if error is None:
                    invariants.note_read(
                        view.region_id, view.member, waiter.arrival, raft.applied_index
                    )
                if waiter.callback is not None:
                    waiter.callback(error)
                elif error is not None:
                    waiter.reject(error, self._emit)
                elif waiter.request is not None:
                    self.respond(waiter.sender, waiter.request)

    def drop_rounds(self, contexts: Iterable[bytes], error: m.RegionError) -> None:
        """Fail the reads of rounds that will never be confirmed."""
        for context in contexts:
            _, waiters = self._open_rounds.pop(context, (0, []))
            self._waiting_count -= len(waiters)
            for waiter in waiters:
                waiter.reject(error, self._emit)

    def drop_all(self) -> list[Waiter]:
        """Remove and return all reads except the forwarded ones."""
        in_flight = [reads for _, reads in self._open_rounds.values()]
        confirmed = [reads for _, _, reads in self._confirmed_reads]
        groups = [self._queued_reads, *in_flight, *confirmed]
        self._queued_reads, self._waiting_count = [], 0
        self._open_rounds.clear()
        self._confirmed_reads.clear()
        return [waiter for group in groups for waiter in group]

    # -- responding --------------------------------------------------------------------------------

    def respond(self, to: str, request: Request) -> None:
        """Serve a read from the current state, if the region's epoch still matches the request."""
        region = self._view.region
        error: m.RegionError | None
        if region is None or request.context.version != region.epoch.version:
            error = self._view.epoch_error()
        else:
            error = key_outside(keys_read(request), region, raw=isinstance(request, RAW_READS))
        if error is None and region is not None:
            invariants.READ_WHILE_MERGING.unless(self._view.merging is None, (region.id,))
            reply = self._read(request)
            note_read(request, reply, region, self._view.safe_point)
            self._emit(effects.Send(to, reply))
        elif error is not None:
            self._emit(effects.Reject(to, request, error))

    def _read(self, request: Request) -> Reply:
        view, store = self._view, self._store
        if isinstance(request, RAW_READS):
            return serve_raw_read(request, view.state)
        if isinstance(request, ListRecords):
            assert view.region is not None
            bounds = view.region.start, view.region.end
            return listing(view.state, *bounds, view.raft.applied_index, view.safe_point)
        assert isinstance(request, READS)
        if below_safe_point(request, view.safe_point):
            return store.mvcc.refused_read(request, collected_error(view.safe_point))
        # For a follower read, the leader has already checked its in-memory locks.
        memory = store.memory if view.raft.role is LEADER else None
        response: TxnResponse = store.mvcc.read(request, view.state, memory)
        return response

    # -- follower reads ----------------------------------------------------------------------------

    def _forward_to_leader(self, waiter: Waiter, request: Request, now_ns: int) -> None:
        view, leader = self._view, self._view.raft.leader
        if not leader:
            waiter.reject(m.ReadIndexNotReady(view.region_id, "no leader is known"), self._emit)
            return
        self._last_token += 1
        deadline_ns = now_ns + self._grant_timeout_ns
        self._forwarded_reads[self._last_token] = waiter, deadline_ns
        message = m.ReadAsk(view.region_id, view.peer_id, self._last_token, request)
        self._emit(effects.Send(leader, message))

    def on_ask(self, sender: str, message: m.ReadAsk) -> None:
        """Handle a follower's request for a read index."""
        if self._is_confirmed_since(message.request):
            self._grant(sender, message, None)
        elif self._view.raft.role is LEADER:
            self.queue(
                Waiter(sender, None, partial(self._grant, sender, message)), message.request
            )
        else:
            self._grant(sender, message, self._view.not_leader_error())

    def _grant(self, sender: str, message: m.ReadAsk, error: m.RegionError | None) -> None:
        locked: Locked | None = None
        if error is None and isinstance(message.request, READS):
            locked = self._store.mvcc.observe(message.request, self._store.memory)
        index = self._view.raft.applied_index
        grant = m.ReadGrant(
            message.region_id, message.from_peer, message.token, index, error, locked
        )
        self._emit(effects.Send(sender, grant))
        if error is None:
            self._view.raft.tell_commit(sender)
            self._emit(effects.Wake(message.region_id))

    def on_grant(self, grant: m.ReadGrant) -> None:
        """Handle the leader's reply. One from a former leader is valid, because it was confirmed."""
        view = self._view
        if grant.to_peer != view.peer_id or grant.token not in self._forwarded_reads:
            return
        waiter, _ = self._forwarded_reads.pop(grant.token)
        request = waiter.request
        if grant.error is not None:
            error = m.ReadIndexNotReady(view.region_id, type(grant.error).__name__)
            waiter.reject(error, self._emit)
        elif grant.locked is not None and isinstance(request, READS):
            reply = self._store.mvcc.refused_read(request, grant.locked)
            self._emit(effects.Send(waiter.sender, reply))
        else:
            self._confirmed_reads.append((self._required_index(grant.index), 0, [waiter]))
            self._waiting_count += 1
            self.serve()

    def expire(self, now_ns: int) -> None:
        """Fail the forwarded reads whose reply is overdue."""
        for token, (waiter, deadline_ns) in list(self._forwarded_reads.items()):
            if now_ns >= deadline_ns:
                del self._forwarded_reads[token]
                waiter.reject(
                    m.ReadIndexNotReady(self._view.region_id, "timed out"),
                    self._emit,
                )

    def drop_forwarded(self, error: m.RegionError) -> None:
        """Fail all forwarded reads, because the peer is being destroyed."""
        forwarded, self._forwarded_reads = self._forwarded_reads, {}
        for waiter, _ in forwarded.values():
            waiter.reject(error, self._emit)

    # -- stale reads -------------------------------------------------------------------------------

    def advance_safe_ts(self, timestamp: int) -> None:
        """Advance the safe timestamp if this peer is the leader. ``timestamp`` comes from PD."""
        view = self._view
        region, raft = view.region, view.raft
        if (
            region is None
            or not raft.is_caught_up_leader
            or view.has_pending_change
            or view.merging is not None
        ):
            return
        safe = safe_ts(view.state, self._store.memory, timestamp, region.start, region.end)
        update = SafeTs(region.id, region.epoch.version, raft.applied_index, safe)

        def on_confirmed(error: m.RegionError | None) -> None:
            if error is None:
                self._broadcast_safe_ts(update)

        self.queue(Waiter("", None, on_confirmed))

    def _broadcast_safe_ts(self, update: SafeTs) -> None:
        """Send ``update`` to all replicas, now that a majority has confirmed the leadership."""
        view, config = self._view, self._store.config
        if view.region is None or view.has_ended:
            return
        note_safe_ts(update)
        for replica in view.region.peers:
            if replica.store_id == config.store_id:
                self.learn_safe_ts(update)
            else:
                self._emit(effects.Post(config.nodes[replica.store_id - 1], update))

    def learn_safe_ts(self, update: SafeTs) -> None:
        """Handle a safe timestamp from a leader of the region."""
        self._safe_timestamps.add(update)
        safe = self.safe_ts()  # also prunes outdated updates on an idle replica
        region = self._view.region
        if safe and region is not None:
            applied = self._view.raft.applied_index
            note_safe_ts(SafeTs(region.id, region.epoch.version, applied, safe))

    def safe_ts(self) -> int:
        """Return the version up to which this replica's state is final, or 0 if it is unknown."""
        region = self._view.region
        if region is None:
            return 0
        return self._safe_timestamps.safe_ts(
            self._view.raft.applied_index, region.epoch.version
        )


class SafeTimestamps:
    """The safe timestamps that one replica has received. They do not survive a restart.

        >>> times = SafeTimestamps()
        >>> times.add(SafeTs(1, version=1, index=5, safe_ts=100))
        >>> times.add(SafeTs(1, version=1, index=9, safe_ts=130))
        >>> times.safe_ts(applied=4, version=1), times.safe_ts(applied=7, version=1)
        (0, 100)
        >>> times.safe_ts(applied=9, version=1), times.safe_ts(applied=9, version=2)
        (130, 0)

    A safe timestamp is valid for the range in which the leader checked the locks. After a split or
    merge, the region has a different ``version``, and the replica waits for the next safe
    timestamp. The old one would still be valid for part of the old range, but not for a larger
    range.

    A replica that is far behind may accumulate more than ``pending_max`` updates whose index it has
    not applied. It then discards the lower of the last two. If it discarded the newest, its safe
    timestamp would still be old after it caught up. If it always discarded the oldest, a replica
    that stays behind would never reach the index of any update.
    """

    def __init__(self, *, pending_max: int = PENDING_MAX) -> None:
        self._pending_max = pending_max
        self._current: SafeTs | None = None
        self._pending: list[SafeTs] = []

    def add(self, update: SafeTs) -> None:
        """Add an update from the region's leader. Updates may arrive late and in any order."""
        pending = self._pending
        insort(pending, update, key=lambda update: (update.version, update.index))
        if len(pending) > self._pending_max:
            second_last, last = ((each.version, each.safe_ts) for each in pending[-2:])
            del pending[-2 if second_last <= last else -1]

    def safe_ts(self, applied: int, version: int) -> int:
        """Return the highest safe timestamp for this applied index and region version, or 0.

        Call this after each ``add``. It also discards all updates whose index has been applied,
        except for the highest.
        """
        best = self._current
        if best is not None and best.version != version:
            best = None
        pending = []
        for update in self._pending:
            if update.index > applied:
                pending.append(update)
            elif update.version == version and (best is None or update.safe_ts > best.safe_ts):
                best = update
        self._current, self._pending = best, pending
        return 0 if best is None else best.safe_ts
