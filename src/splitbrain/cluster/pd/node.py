"""One placement driver (PD) member: a callback-driven state machine on top of an Env.

    request --leader?--+-- query: read from the leader's memory ----------------------------> reply
                       +-- timestamps: a majority confirms the leader (one round per turn) -> reply
                       +-- ids: taken from a block reserved in the log ---------------------> reply
                       +-- change: proposed to the log, and applied ------------------------> reply

The log alone determines the outcome of a change. A leader that steps down rejects only the changes
that it has not proposed yet.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.cluster.failpoints import PD_POINTS, FailPoints
from splitbrain.cluster.messages import PdRaftBatch, pd
from splitbrain.cluster.messages.pd_types import (
    ClusterMismatch,
    PdBusy,
    PdError,
    PdInvalid,
    PdMember,
    PdNotLeader,
    PdUndetermined,
    SplitIds,
    StoreState,
)
from splitbrain.cluster.pd import coverage, invariants
from splitbrain.cluster.pd.cluster import PD_MESSAGES, QUERIES, Cluster, Waiting, serve_query
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.pd.control import LEADER_VERBS, run_verb
from splitbrain.cluster.pd.group import Group
from splitbrain.cluster.pd.oracle import Oracle, Tso
from splitbrain.cluster.pd.state import Change, Command, ReserveIds, SaveRegions, SaveWindow
from splitbrain.cluster.raft.types import Entry
from splitbrain.cluster.rate_limited_log import RateLimitedLog
from splitbrain.env import Env

# -- unique ids --------------------------------------------------------------------------------


class IdAllocator:
    """The ids that one leader has reserved.

    A block of ids belongs to the leader in whose term it was reserved. When that leader steps down,
    the rest of the block is never used. A leader can therefore allocate ids without confirming its
    leadership.

    >>> ids = IdAllocator(block=10)
    >>> ids.take(2), ids.reservation_size(2)
    (None, 10)
    >>> ids.add_block(1000, 1010)
    >>> ids.take(2), ids.take(3), ids.reservation_size(5), ids.reservation_size(6)
    (1001, 1004, None, 10)
    """

    def __init__(self, block: int) -> None:
        self._block = block
        self.drop()

    def drop(self) -> None:
        """Discard the block, because this member is no longer the leader."""
        self._next = self._end = 0
        self._reserving = False

    def take(self, count: int) -> int | None:
        """Allocate ``count`` consecutive ids. Return the last one, or None if too few are left."""
        if self._next + count > self._end:
            return None
        self._next += count
        return self._next - 1

    def reservation_size(self, count: int) -> int | None:
        """Return how many ids to reserve so that ``count`` can be allocated.

        Return None if there are already enough, or if a reservation is in progress.
        """
        if self._reserving or self._next + count <= self._end:
            return None
        self._reserving = True
        return max(self._block, count)

    def on_reservation_refused(self) -> None:
        """Record that the reservation could not be proposed."""
        self._reserving = False

    def add_block(self, start: int, end: int) -> None:
        """Record that the ids in [start, end) are reserved for this leader."""
        self._reserving = False
        if start != self._end:
            self._next = start
        self._end = end


# -- the member --------------------------------------------------------------------------------


MAX_IDS_PER_REQUEST = 1 << 16
MAX_REGIONS_PER_SAVE = 256


class PdNode:
    """One PD member. After ``start``, it is driven by callbacks from the Env."""

    def __init__(
        self,
        config: PdConfig,
        env: Env,
        *,
        oracle_class: type[Oracle] = Oracle,
        tso_class: type[Tso] = Tso,
    ) -> None:
        self._config = config
        self._env = env
        self._log = RateLimitedLog(env)
        self._failpoints = FailPoints(env, PD_POINTS)
        self._group = Group(config, env, self._failpoints, self)
        self._oracle = oracle_class(
            tso_class(config.tso_window_ms),
            self._group,
            env.clock,
            self._failpoints,
            self._log,
            env.event,
        )
        self._cluster: Cluster | None = None
        """None while this member is not the leader."""
        self._ids = IdAllocator(config.id_block)
        self._ids_queue: deque[tuple[Waiting, int]] = deque()
        self._pending_changes: dict[int, dict[int, Waiting]] = {}
        """The requests that are waiting for a log entry, by the entry's index and term."""
        self._watchers: list[tuple[int, Waiting]] = []
        """The (deadline, request) of each client that is waiting for the next topology change."""
        self._flush_armed = False
        self._next_schedule_ns = 0

    def start(self) -> None:
        self._group.start()

    # -- requests --------------------------------------------------------------------------------

    def on_message(self, sender: str, message: Any) -> None:
        """Handle a request, or a message from another member."""
        if type(message) is PdRaftBatch:
            self._group.receive(message)
            return
        if type(message) not in PD_MESSAGES:
            raise TypeError(
                f"PD member {self._env.node} cannot handle a {type(message).__name__} message"
            )
        call = Waiting(self._env.transport, sender, message)
        error = self._precheck(message)
        if error is not None:
            call.reject(error)
        elif type(message) is pd.GetMembers:
            members = tuple(
                PdMember(name, id_) for id_, name in enumerate(self._config.nodes, 1)
            )
            call.reply(pd.GetMembersReply(members, self._group.leader, self._config.cluster_id))
        else:
            reply = self._handle_request(call)
            if reply is not None:
                call.reply(reply)
            self._arm_flush()

    def _precheck(self, request: Any) -> PdError | None:
        """Return the error with which ``request`` must be rejected, if any."""
        requested_id, own_id = request.cluster_id, self._config.cluster_id
        if requested_id not in (0, own_id):
            text = (
                f"pd: rejected a {type(request).__name__} for cluster {requested_id} (this is "
                f"cluster {own_id})"
            )
            self._log.warn("wrong-cluster", text)
            return ClusterMismatch(requested_id, own_id)
        if type(request) is pd.GetMembers:
            return None
        if not self._group.can_serve():
            return self._group.not_leader_error()
        if self._pending_count() >= self._config.max_pending:
            return PdBusy(
                f"the placement driver is busy with {self._pending_count()} pending requests"
            )
        return None

    def _pending_count(self) -> int:
        queued = len(self._ids_queue) + len(self._pending_changes) + len(self._watchers)
        return queued + len(self._oracle)

    def _handle_request(self, call: Waiting) -> Any:
        """Return the reply, or None if it has already been sent or will be sent later."""
        request, cluster = call.request, self._cluster
        assert cluster is not None, "the leader has no cluster view"
        if type(request) in QUERIES:
            return serve_query(cluster, request, self._oracle.now_ms())
        now_ns = self._env.clock.monotonic_ns()
        match request:
            case pd.RegionHeartbeat():
                reply = cluster.region_heartbeat(request, now_ns)
                if self._failpoints.armed and reply.step is not None:
                    self._failpoints.reach("pd-before-step")
                return reply
            case pd.StoreHeartbeat():
                return cluster.store_heartbeat(request, now_ns)
            case pd.ReportSplit():
                return cluster.report_split(request)
            case pd.ScatterRegion():
                return cluster.scatter(request, now_ns, self._allocate_ids)
            case pd.WatchTopology():
                return self._watch(call, cluster, now_ns)
            case pd.Tso():
                return self._oracle.enqueue(call)
            case pd.AllocId():
                return self._take_ids(call, request.count)
            case pd.AskSplit():
                return self._take_ids(call, request.count * (1 + len(request.region.peers)))
        return self._propose_change(call)

    # -- ids -------------------------------------------------------------------------------------

    def _take_ids(self, call: Waiting, count: int) -> None:
        if not 1 <= call.request.count <= count <= MAX_IDS_PER_REQUEST:
            call.reject(
                PdInvalid(
                    f"cannot allocate {count} ids in one request: expected 1 to "
                    f"{MAX_IDS_PER_REQUEST}"
                )
            )
            return
        self._ids_queue.append((call, count))
        self._serve_ids()

    def _allocate_ids(self, count: int) -> int | None:
        """Allocate ``count`` ids. Return the last, or None if a new block must be reserved first."""
        last = self._ids.take(count)
        if last is not None:
            invariants.note_ids(range(last - count + 1, last + 1))
        return last

    def _serve_ids(self) -> None:
        while self._ids_queue:
            call, count = self._ids_queue[0]
            last = self._allocate_ids(count)
            if last is None:
                self._arm_flush()
                return
            self._ids_queue.popleft()
            if isinstance(call.request, pd.AllocId):
                call.reply(pd.AllocIdReply(last, count))
            else:
                ids = _split_ids(range(last - count + 1, last + 1), call.request.count)
                call.reply(pd.AskSplitReply(ids))

    # -- watchers --------------------------------------------------------------------------------

    def _watch(
        self, call: Waiting, cluster: Cluster, now_ns: int
    ) -> pd.WatchTopologyReply | None:
        request: pd.WatchTopology = call.request
        if request.wait_s <= 0 or cluster.topology.has_changes(request.term, request.revision):
            return cluster.topology_changes(request)
        self._watchers.append((now_ns + int(request.wait_s * 1e9), call))
        return None

    def _notify_watchers(self, now_ns: int = -1) -> None:
        """Reply to watchers if there are changes, or if their deadline has passed at ``now_ns``."""
        cluster = self._cluster
        if cluster is None or not self._watchers:
            return
        watchers, self._watchers = self._watchers, []
        for deadline_ns, call in watchers:
            if call.request.revision != cluster.topology.revision or deadline_ns <= now_ns:
                call.reply(cluster.topology_changes(call.request))
            else:
                self._watchers.append((deadline_ns, call))

    # -- changes ---------------------------------------------------------------------------------

    def _propose_change(self, call: Waiting) -> None:
        request = call.request
        if isinstance(request, pd.SetStoreState) and request.state is StoreState.TOMBSTONE:
            call.reject(
                PdInvalid(
                    "cannot mark a store as permanently removed (tombstone) directly. Set "
                    "the store offline, and wait until its replicas have moved to other "
                    "stores."
                )
            )
            return
        position = self._group.propose(Change(request, self._oracle.now_ms()))
        if position is None:
            call.reject(self._group.not_leader_error())
        else:
            index, term = position
            self._pending_changes.setdefault(index, {})[term] = call

    def on_applied(self, entry: Entry, command: Command | None, outcome: Any) -> None:
        """Reply to the request that proposed ``entry``, and reject those that it overwrote."""
        if self._group.can_serve() and isinstance(command, SaveWindow):
            self._oracle.on_window_saved(command.until_ms)
        elif self._group.can_serve() and isinstance(command, ReserveIds):
            self._ids.add_block(*outcome)
            self._serve_ids()
        elif (
            isinstance(command, Change) and outcome.error is None and self._cluster is not None
        ):
            self._cluster.changed(command.request)
        calls = self._pending_changes.pop(entry.index, {})
        call = calls.pop(entry.term, None)
        if call is not None:
            call.reply(outcome)
        for overwritten_call in calls.values():
            coverage.CHANGE_OVERWRITTEN.reached()
            overwritten_call.reject(PdNotLeader(self._group.leader))
        self._notify_watchers()

    def on_snapshot(self, index: int) -> None:
        """Fail the requests up to a snapshot's ``index`` with an unknown outcome."""
        for position in sorted(each for each in self._pending_changes if each <= index):
            for call in self._pending_changes.pop(position).values():
                coverage.CHANGE_SKIPPED.reached()
                call.reject(PdUndetermined())

    # -- leadership ------------------------------------------------------------------------------

    def on_elected(self) -> None:
        self.on_step_down()  # in case an earlier step-down was not reported
        self._oracle.on_elected()
        state, now_ns = self._group.state, self._env.clock.monotonic_ns()
        raft = self._group.raft
        assert raft is not None
        self._cluster = Cluster(self._config, state, raft.term, now_ns)
        self._next_schedule_ns = now_ns
        self._env.event("pd-serves", term=raft.term, saved_ms=state.saved_ms)
        self._arm_flush()

    def on_step_down(self) -> None:
        """Reject the requests that are not in the log. The log decides the outcome of the others."""
        self._oracle.on_step_down()
        calls = [call for call, _ in self._ids_queue] + [call for _, call in self._watchers]
        self._ids_queue.clear()
        self._watchers.clear()
        self._ids.drop()
        self._cluster = None
        for call in calls:
            call.reject(PdNotLeader(self._group.leader))

    def on_confirmed(self, context: bytes) -> None:
        self._oracle.on_confirmed(context)

    def on_unconfirmed(self, context: bytes) -> None:
        self._oracle.on_unconfirmed(context)

    def _arm_flush(self) -> None:
        if not self._flush_armed:
            self._flush_armed = True
            self._env.clock.call_at(self._env.clock.monotonic_ns(), self._flush)

    def _flush(self) -> None:
        """Finish an event loop turn: confirm leadership, and propose any state that must be saved."""
        self._flush_armed = False
        if self._cluster is not None and self._group.can_serve():
            self._oracle.end_turn()
            self._propose_reservations(self._cluster)
            self._notify_watchers()
        self._group.work()

    def on_tick(self) -> None:
        self._oracle.watch_clock()
        cluster = self._cluster
        if cluster is None or not self._group.can_serve():
            return
        now_ns = self._env.clock.monotonic_ns()
        if now_ns >= self._next_schedule_ns:
            self._next_schedule_ns = now_ns + self._config.ns(self._config.schedule_s)
            for change in cluster.schedule(now_ns, self._allocate_ids):
                self._group.propose(Change(change, self._oracle.now_ms()))
        self._oracle.serve()
        self._propose_reservations(cluster)
        self._notify_watchers(now_ns)

    def _propose_reservations(self, cluster: Cluster) -> None:
        """Propose the next timestamp window, more ids, and changed regions."""
        self._oracle.save_next_window()
        # Reserve enough ids for all pending requests, or the queue could grow without bound. If
        # there are none, reserve enough for one round of the schedulers.
        requested_count = sum(count for _, count in self._ids_queue)
        needed_count = requested_count or min(64, self._config.id_block)
        size = self._ids.reservation_size(needed_count)
        if size is not None and self._group.propose(ReserveIds(size)) is None:
            self._ids.on_reservation_refused()
        if cluster.regions_to_save:
            batch = list(cluster.regions_to_save.values())[:MAX_REGIONS_PER_SAVE]
            if self._group.propose(SaveRegions(tuple(batch))) is not None:
                for info in batch:
                    del cluster.regions_to_save[info.region.id]

    # -- control ---------------------------------------------------------------------------------

    def status(self) -> Mapping[str, Any]:
        """Return this member's status as JSON-compatible data."""
        group, oracle, probes = self._group, self._oracle, dict(self._oracle.probes)
        if group.raft is None:
            return {"node": self._env.node, "role": "recovering", "probes": probes}
        status = {
            **group.raft.status(),
            "serves": group.can_serve(),
            "elections": group.elections,
            "snapshot": group.snapshot_index,
            "saved_ms": group.state.saved_ms,
            "physical_ms": oracle.last_ms,
            "timestamps": oracle.allocated_count,
            "stores": len(group.state.stores),
            "regions": len(group.state.regions),
            "waiting": self._pending_count(),
            "log_bytes": group.log_bytes,
            "probes": probes,
        }
        if self._cluster is not None:
            status["cluster"] = self._cluster.status(self._env.clock.monotonic_ns())
        return status

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run a control verb. ``started`` in the reply reports whether the action was started.

        status           see :meth:`status`
        failpoint-...    see ``failpoints``
        dump             return this member's applied index and a hash of its state
        compact          replace the log with a snapshot
        campaign         start an election
        transfer-leader  transfer PD's own leadership to the member ``to``
        regions          return all regions in the leader's view
        others           see ``control``

        Raises:
            ValueError: the verb is unknown, an argument is invalid, or the verb requires the leader
                and this member is not the leader.
        """
        if verb == "status":
            return self.status()
        if verb.startswith("failpoint-"):
            return self._failpoints.control(verb, arguments)
        group, raft = self._group, self._group.raft
        if raft is None:
            raise ValueError(
                f"placement driver member {self._env.node} is still recovering; try again later"
            )
        reply: Mapping[str, Any]
        match verb:
            case "dump":
                return {"applied": raft.applied_index, "digest": group.state.digest()}
            case "compact":
                if raft.applied_index > group.snapshot_index:
                    group.compact()
                reply = {"snapshot": group.snapshot_index}
            case "campaign":
                reply = {"started": raft.campaign()}
            case "transfer-leader":
                to = arguments.get("to")
                if to not in self._config.nodes:
                    raise ValueError(
                        f"cannot run {verb}: the target node {to!r} is not a member of the "
                        "placement driver"
                    )
                reply = {"started": raft.transfer_leader(to)}
            case _:
                reply = self._run_leader_verb(verb, arguments)
        group.work()
        return reply

    def _run_leader_verb(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run a verb that only the leader supports."""
        if verb not in ("regions", *LEADER_VERBS):
            own_verbs = "status, dump, compact, campaign, transfer-leader, regions"
            raise ValueError(
                f"unknown verb {verb!r}: expected one of {own_verbs}, {', '.join(LEADER_VERBS)}"
            )
        cluster = self._cluster
        if cluster is None:
            leader = self._group.leader or "unknown"
            raise ValueError(
                f"cannot run {verb}: {self._env.node} is not the leader of the placement "
                f"driver. Send the command to the leader (currently {leader})."
            )
        if verb == "regions":
            regions = [msgspec.to_builtins(info.to_pd_region()) for info in cluster.regions]
            return {"regions": regions}
        now_ns, now_ms = self._env.clock.monotonic_ns(), self._oracle.now_ms()
        result = run_verb(cluster, now_ns, now_ms, self._allocate_ids, verb, arguments)
        if not isinstance(result, bool):
            result = self._group.propose(result) is not None
        return {"started": result}


def _split_ids(ids: range, count: int) -> tuple[SplitIds, ...]:
    """Divide ``ids`` into ``count`` equal parts, each a region id followed by its peer ids."""
    size = len(ids) // count
    id_ranges = [ids[start : start + size] for start in range(0, len(ids), size)]
    return tuple(SplitIds(id_range[0], tuple(id_range[1:])) for id_range in id_ranges)
