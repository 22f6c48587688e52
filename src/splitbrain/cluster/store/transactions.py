"""The transactional write path: latch the keys, decide, propose one batch, and reply once applied.

``mvcc.view`` defines the interface to the transaction rules. A request that may write passes
through these stages:

1. *Latching*: it waits until it holds the latches of all its keys.
2. *Queued*: like all writes, it waits for the end of the turn.
3. *Decided*: it is decided and proposed within one turn, by a leader that has applied all commits
   of earlier leaders. No other leader can therefore write between its reads and its writes.
4. *Applied*: the client receives its reply, the latches are released, and requests that were
   waiting for a released lock are retried.

A decision without writes is a read, and waits for a ReadIndex round like any other read. A
pessimistic lock request that conflicts with another transaction's lock may wait for it, up to a
timeout. It holds no latches while it waits.

A leader that steps down releases all its latches and in-memory locks, because another leader now
makes the decisions. Requests that it has already proposed remain in ``proposals``, like all writes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import cast

from splitbrain.cluster.messages import MaxTimestampNotSynced, RegionError
from splitbrain.cluster.messages.key_errors import Deadlock, WaitForEntry
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.messages.txn import Commit, PessimisticLockReply, Prewrite, TxnResponse
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.mvcc.concurrency_manager import Latches
from splitbrain.cluster.mvcc.invariants import (
    note_decision,
    note_max_ts,
    note_memory_locks,
    note_status,
)
from splitbrain.cluster.mvcc.safe_point import drop_late_rollbacks, old_txn_reply
from splitbrain.cluster.mvcc.service import WriteRequest, needs_max_ts
from splitbrain.cluster.mvcc.view import Decision, Wait
from splitbrain.cluster.storage.commands import Batch, encode_command
from splitbrain.cluster.store import coverage, effects
from splitbrain.cluster.store.effects import Emit
from splitbrain.cluster.store.proposals import Proposals, Waiter
from splitbrain.cluster.store.reads import Reads
from splitbrain.cluster.store.regions import key_outside
from splitbrain.cluster.store.replies import Request
from splitbrain.cluster.store.views import RegionView

_RETRY_DELAY_NS = 20_000_000
"""When a lock is released, the oldest waiter is retried immediately, and the others after this
delay. TiKV does the same.
"""


class TxnWrite:
    """One transactional request that may write.

    Attributes:
        decision: its writes and reply, once they have been proposed.
        wait: the lock that it is waiting for.
        deadline_ns: when it stops waiting for locks, or 0 if it has not waited yet.
        refuse: called if its wait closes a cycle.
    """

    __slots__ = (
        "deadline_ns",
        "decision",
        "keys",
        "refuse",
        "request",
        "request_id",
        "sender",
        "wait",
    )

    def __init__(self, sender: str, request: WriteRequest, number: int) -> None:
        self.sender = sender
        self.request = request
        self.request_id = number
        self.keys: tuple[bytes, ...] = ()
        self.decision: Decision | None = None
        self.wait: Wait | None = None
        self.deadline_ns = 0
        self.refuse: Callable[[Deadlock], None] | None = None


class Transactions:
    """One peer's transactional write requests, from arrival to reply.

    Attributes:
        max_ts_term: the term in which this leader received a timestamp above all reads that earlier
            leaders served.
        writes: the requests that hold or are waiting for latches.
        queued_writes: the requests that hold their latches and are waiting for the turn to end.
    """

    def __init__(
        self, view: RegionView, emit: Emit, reads: Reads, proposals: Proposals
    ) -> None:
        self.max_ts_term = 0
        self.writes: dict[int, TxnWrite] = {}
        self.queued_writes: list[TxnWrite] = []
        self._view = view
        self._store = view.store
        self._emit = emit
        self._reads = reads
        self._proposals = proposals
        self._latches = Latches()
        self._lock_waits: dict[bytes, list[TxnWrite]] = {}
        self._last_request_id = 0

    def note_max_ts(self) -> None:
        """Report this leader's ``max_ts`` to the simulator, if it may choose commit timestamps.

        Call this when the leader first becomes able to choose them, and whenever the region's range
        changes. A leader with an unapplied split or merge reports nothing, because other leaders
        may already be serving part of its range.
        """
        view = self._view
        knows_max_ts = view.raft.is_caught_up_leader and self.max_ts_term == view.raft.term
        if (
            not knows_max_ts
            or view.has_pending_change
            or view.merging is not None
            or view.member.is_deposed
        ):
            return
        if view.region is not None:
            note_max_ts(view.region, self._store.memory.max_ts)

    # -- arrival and latches -----------------------------------------------------------------------

    def begin(self, sender: str, request: Request) -> None:
        self._last_request_id += 1
        self._latch(TxnWrite(sender, cast(WriteRequest, request), self._last_request_id))

    def _latch(self, write: TxnWrite) -> None:
        write.keys = self._store.mvcc.keys_of(write.request, self._view.state)
        self.writes[write.request_id] = write
        if self._latches.acquire(write.request_id, write.keys):
            self._queue(write)

    def _queue(self, write: TxnWrite) -> None:
        self.queued_writes.append(write)
        self._emit(effects.Flush())

    def _release(self, write: TxnWrite) -> None:
        """Release the latches of ``write``, and queue the requests that this unblocks."""
        if self.writes.pop(write.request_id, None) is None:
            return  # the leader has stepped down in the meantime
        if write.decision is not None:
            self._store.memory.release(write.decision.memory_locks)
        for number in self._latches.release(write.request_id):
            self._queue(self.writes[number])

    # -- deciding ----------------------------------------------------------------------------------

    def decide_queued(self, now_ns: int) -> None:
        """Decide all queued requests, at the end of the turn."""
        queued, self.queued_writes = self.queued_writes, []
        for write in queued:
            self._decide(write, now_ns)

    def _decide(self, write: TxnWrite, now_ns: int) -> None:
        view, store, request = self._view, self._store, write.request
        error = self._precheck(write)
        if error is not None:
            self._finish(write, error)
            return
        below_safe_point = old_txn_reply(request, view.safe_point)
        if below_safe_point is not None:
            self._release(write)
            self._emit(effects.Send(write.sender, below_safe_point))
            return
        note_decision(request, write.keys)
        decision = store.mvcc.decide(request, view.state, store.memory, write.keys)
        decision, is_fenced = drop_late_rollbacks(request, decision, view.safe_point)
        if decision.wait is not None:
            self._wait_for_lock(write, decision.wait, decision.reply, now_ns)
        elif decision.writes or is_fenced:
            self._propose(write, decision)
        else:
            self._respond_as_read(write, decision.reply, now_ns)

    def _precheck(self, write: TxnWrite) -> RegionError | None:
        """Return the error that prevents this peer from deciding ``write`` now, if any."""
        view, request = self._view, write.request
        region, raft = view.region, view.raft
        if region is None or request.context.version != region.epoch.version:
            return view.epoch_error()
        if not raft.is_caught_up_leader:
            return view.proposal_error()
        if needs_max_ts(request) and self.max_ts_term != raft.term:
            coverage.MAX_TS_UNKNOWN.reached()
            return MaxTimestampNotSynced()
        return key_outside(write.keys, region)

    def _propose(self, write: TxnWrite, decision: Decision) -> None:
        view = self._view
        self._pass_failpoint(write.request, "decided")
        batch = Batch(decision.writes, write.request.context.version, view.safe_point)
        position = view.raft.propose(encode_command(batch))
        if position is None:
            self._finish(write, view.proposal_error())  # nothing was appended
            return
        write.decision = decision
        self._store.memory.hold(decision.memory_locks)
        if decision.memory_locks and view.region is not None and not view.member.is_deposed:
            note_memory_locks(decision.memory_locks, view.region)
        callback = partial(self._finish, write)
        self._proposals.add(*position, Waiter(write.sender, None, callback))

    def _pass_failpoint(self, request: WriteRequest, step: str) -> None:
        points = self._store.failpoints
        if points.armed and isinstance(request, Prewrite | Commit):
            points.reach(f"{type(request).__name__.lower()}-{step}")

    def _respond_as_read(self, write: TxnWrite, reply: TxnResponse, now_ns: int) -> None:
        """Reply to a request without writes, once a majority has confirmed the leadership."""
        self._release(write)
        if self._store.config.lease_reads and self._reads.is_lease_valid(now_ns):
            note_status(write.request, reply)
            self._emit(effects.Send(write.sender, reply))
            return

        def on_confirmed(error: RegionError | None) -> None:
            if error is None:
                note_status(write.request, reply)
                self._emit(effects.Send(write.sender, reply))
            else:
                self._emit(effects.Reject(write.sender, write.request, error))

        self._reads.queue(Waiter(write.sender, None, on_confirmed))

    def _finish(self, write: TxnWrite, error: RegionError | None) -> None:
        """Complete a write that was applied or, if ``error`` is set, had no effect."""
        self._release(write)
        if error is not None:
            self._emit(effects.Reject(write.sender, write.request, error))
            return
        decision = write.decision
        assert decision is not None, "applied without a decision"
        self._pass_failpoint(write.request, "applied")
        note_status(write.request, decision.reply)
        self._emit(effects.Send(write.sender, decision.reply))
        for key in decision.unlocked_keys:
            self._wake_waiters(key)

    # -- waiting for locks -------------------------------------------------------------------------

    def _wait_for_lock(
        self, write: TxnWrite, wait: Wait, timeout_reply: TxnResponse, now_ns: int
    ) -> None:
        """Wait, without holding latches, until the lock is released or the deadline passes.

        A wait that closes a cycle is rejected (see ``deadlocks``).
        """
        self._release(write)
        write.wait = wait
        write.deadline_ns = write.deadline_ns or now_ns + wait.limit_ms * 1_000_000
        self._lock_waits.setdefault(wait.key, []).append(write)

        def time_out() -> None:
            if write.wait is wait and not self._view.has_ended:
                self._end_wait(write, wait)
                self._emit(effects.Send(write.sender, timeout_reply))

        self._emit(effects.CallLater(max(0, write.deadline_ns - now_ns), time_out))
        if wait.first_lock:
            return

        def refuse(deadlock: Deadlock) -> None:
            self._end_wait(write, wait)
            self._emit(effects.Send(write.sender, PessimisticLockReply(errors=(deadlock,))))

        write.refuse = refuse
        self._emit(effects.LockWait(_graph_edge(wait), refuse))

    def _end_wait(self, write: TxnWrite, wait: Wait) -> None:
        write.wait = None
        waiters = self._lock_waits[wait.key]
        waiters.remove(write)
        if not waiters:
            del self._lock_waits[wait.key]
        refuse, write.refuse = write.refuse, None
        if refuse is not None:
            self._emit(effects.LockWaitOver(_graph_edge(wait), refuse))

    def _wake_waiters(self, key: bytes) -> None:
        """Retry the oldest transaction that is waiting for the released lock on ``key``.

        The other waiters would only be blocked by its new lock. They are retried a little later, in
        case it fails.
        """
        waiters = [(write, write.wait) for write in self._lock_waits.get(key, ()) if write.wait]
        if not waiters:
            return
        waiters.sort(key=lambda wait: wait[1].start_ts)
        self._retry(waiters[:1])
        if waiters[1:]:
            coverage.LOCK_WOKEN.reached()
            retry_others = partial(self._retry, waiters[1:])
            self._emit(effects.CallLater(_RETRY_DELAY_NS, retry_others))

    def _retry(self, waits: Iterable[tuple[TxnWrite, Wait]]) -> None:
        for write, wait in waits:
            if write.wait is wait and not self._view.has_ended:
                self._end_wait(write, wait)
                self._latch(write)

    def leaked_locks(self) -> int:
        """Return the number of in-memory locks that remain although no request is in progress."""
        region = self._view.region
        if region is None or self.writes:
            return 0
        return sum(1 for _ in self._store.memory.locks(region.start, region.end))

    def drop_waits(self, error: RegionError, keys: Collection[bytes] | None = None) -> None:
        """Reject the requests that are waiting for locks on ``keys``, or on any key if it is None."""
        for key in list(self._lock_waits) if keys is None else keys:
            for write in list(self._lock_waits[key]):
                assert write.wait is not None
                self._end_wait(write, write.wait)
                self._emit(effects.Reject(write.sender, write.request, error))

    def drop_waits_outside(self, region: Region) -> None:
        """After a split, reject the requests that are waiting for keys outside the region."""
        outside = [key for key in self._lock_waits if not region.covers(encode_key(key))]
        if outside:
            self.drop_waits(self._view.epoch_error(), outside)

    def drop_all(self, error: RegionError) -> None:
        """Release everything, because this peer is no longer the leader."""
        writes, self.writes, self._latches = self.writes, {}, Latches()
        self.queued_writes.clear()
        for write in writes.values():
            if write.decision is None:
                self._emit(effects.Reject(write.sender, write.request, error))
            else:  # already proposed, so the log decides its outcome
                coverage.DECIDED_LOST.reached()
                self._store.memory.release(write.decision.memory_locks)
        self.drop_waits(error)


def _graph_edge(wait: Wait) -> WaitForEntry:
    return WaitForEntry(wait.start_ts, wait.lock_ts, wait.key)
