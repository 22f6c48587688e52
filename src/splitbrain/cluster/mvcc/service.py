"""Percolator's rules for all transactional requests. :mod:`.view` defines the interface to a store.

In this example, a transaction prewrites its key, gets a commit timestamp, and commits:

    >>> from splitbrain.cluster.messages.txn import Mutation, MutationKind
    >>> from splitbrain.cluster.storage.columns import Columns
    >>> mvcc, state, memory = Mvcc(), Columns(), ConcurrencyManager()
    >>> def serve(request):
    ...     decision = mvcc.decide(request, state, memory, mvcc.keys_of(request, state))
    ...     state.apply(decision.writes)
    ...     return decision.reply
    >>> put = Mutation(MutationKind.PUT, b"k", b"v")
    >>> serve(Prewrite((put,), primary=b"k", start_ts=10)).errors
    ()
    >>> mvcc.read(Get(b"k", version=11), state, memory).error.lock.start_ts
    10
    >>> serve(Commit((b"k",), start_ts=10, commit_ts=12)).error
    >>> [mvcc.read(Get(b"k", version=ts), state, memory).value for ts in (11, 12)]
    [None, b'v']

:class:`Mvcc` has one section per request, in the order in which a transaction uses them. Each rule
that a seeded bug breaks is a separate method, which the bug's subclass overrides.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple, TypeAlias

import msgspec

from splitbrain.cluster.messages import REPLY
from splitbrain.cluster.messages.key_errors import (
    Abort,
    AlreadyExist,
    AssertionFailed,
    CommitTsExpired,
    ConflictReason,
    Locked,
    LockInfo,
    LockKind,
    PrimaryMismatch,
    TxnError,
    TxnLockNotFound,
    TxnNotFound,
    WriteConflict,
)
from splitbrain.cluster.messages.region import Context, Isolation, ReplicaRead
from splitbrain.cluster.messages.txn import (
    Action,
    Assertion,
    AssertionLevel,
    BatchGet,
    BatchGetReply,
    BatchRollback,
    BatchRollbackReply,
    CheckSecondaryLocks,
    CheckSecondaryLocksReply,
    CheckTxnStatus,
    CheckTxnStatusReply,
    Cleanup,
    CleanupReply,
    Commit,
    CommitReply,
    Get,
    GetReply,
    Mutation,
    MutationKind,
    Pair,
    PessimisticAction,
    PessimisticLock,
    PessimisticLockReply,
    PessimisticRollback,
    PessimisticRollbackReply,
    Prewrite,
    PrewriteReply,
    ResolveLock,
    ResolveLockReply,
    Scan,
    ScanLock,
    ScanLockReply,
    ScanReply,
    TxnHeartBeat,
    TxnHeartBeatReply,
    TxnResponse,
)
from splitbrain.cluster.mvcc import coverage
from splitbrain.cluster.mvcc.codec import (
    SHORT_VALUE_BYTES_MAX,
    TS_MAX,
    Lock,
    WriteKind,
    WriteRecord,
    decode_key,
    encode_bound,
    encode_key,
    lock_info,
    physical_ms,
    versions_end,
)
from splitbrain.cluster.mvcc.concurrency_manager import ConcurrencyManager
from splitbrain.cluster.mvcc.view import (
    WAIT_LIMIT_MS,
    Decision,
    Draft,
    Fate,
    Reader,
    Rejected,
    Version,
    View,
    Wait,
)
from splitbrain.cluster.storage.columns import Column, Columns, Write

ReadRequest: TypeAlias = Get | BatchGet | Scan | ScanLock
ReadReply: TypeAlias = GetReply | BatchGetReply | ScanReply | ScanLockReply
READS = (Get, BatchGet, Scan, ScanLock)
"""The requests that ``read`` handles. ``decide`` handles all others."""

WriteRequest: TypeAlias = (
    Prewrite
    | Commit
    | BatchRollback
    | Cleanup
    | CheckTxnStatus
    | CheckSecondaryLocks
    | ResolveLock
    | TxnHeartBeat
    | PessimisticLock
    | PessimisticRollback
)
SKIP_CHECK = PessimisticAction.SKIP_PESSIMISTIC_CHECK
MUST_BE_LOCKED = PessimisticAction.DO_PESSIMISTIC_CHECK
CHECK_NOT_EXISTS = MutationKind.CHECK_NOT_EXISTS
INSERT_KINDS = (MutationKind.INSERT, CHECK_NOT_EXISTS)
LOCK_KIND = {
    MutationKind.PUT: LockKind.PUT,
    MutationKind.INSERT: LockKind.PUT,
    MutationKind.DELETE: LockKind.DELETE,
    MutationKind.LOCK: LockKind.LOCK,
}
CONFLICT_POINTS = {
    ConflictReason.OPTIMISTIC: coverage.WRITE_CONFLICT,
    ConflictReason.PESSIMISTIC_RETRY: coverage.LOCK_CONFLICT,
    ConflictReason.SELF_ROLLED_BACK: coverage.PREWRITE_ROLLED_BACK,
    ConflictReason.LAZY_UNIQUENESS_CHECK: coverage.LAZY_CONFLICT,
}
NON_BLOCKING_KINDS = frozenset({LockKind.LOCK, LockKind.PESSIMISTIC})
"""The kinds of lock that do not block readers."""


class CommitPath(enum.Enum):
    """How a transaction will be committed."""

    TWO_PHASES = enum.auto()
    ASYNC = enum.auto()
    ONE_PHASE = enum.auto()


class PrewriteState(msgspec.Struct, gc=False):
    """The working state of one Prewrite request.

    Attributes:
        path: how the transaction will be committed. It may fall back to two phases.
        commit_ts: the highest min_commit_ts so far, or 0 in a two-phase commit.
        locks: the locks to write, in order.
        values: the long values to write.
        blocked: the conflicting locks of other transactions.
        assertion: the first failed assertion, which is reported if there is no other error.
    """

    request: Prewrite
    draft: Draft
    memory: ConcurrencyManager
    path: CommitPath
    commit_ts: int = 0
    locks: dict[bytes, Lock] = {}
    values: dict[bytes, bytes] = {}
    blocked: list[Locked] = []
    assertion: Rejected | None = None

    def fall_back(self) -> None:
        """Switch to two-phase commit, including for the keys that were already processed."""
        self.path, self.commit_ts = CommitPath.TWO_PHASES, 0


class AlreadyCommitted(Exception):
    """The transaction is already committed, at ``commit_ts``."""

    def __init__(self, commit_ts: int) -> None:
        super().__init__(commit_ts)
        self.commit_ts = commit_ts


class CollectionStep(NamedTuple):
    """One step of garbage collection: apply ``writes`` to this replica, then continue at ``resume``.

    ``resume`` is an encoded bound, or None if all keys have been processed.
    """

    writes: tuple[Write, ...]
    resume: bytes | None


class Mvcc:
    """The transaction rules. The class is stateless, so one instance can serve many regions."""

    def probes(self) -> Mapping[str, int]:
        """Return how often each seeded bug's changed code ran. Empty for the correct rules."""
        return {}

    def keys_of(self, request: WriteRequest, reader: Reader) -> tuple[bytes, ...]:
        """Return the sorted, distinct user keys that must be latched before ``decide``.

        A ResolveLock or PessimisticRollback without keys applies to all of a transaction's locks in
        the region, and this method finds them. Locks that are written while the request waits for
        its latches are not affected.
        """
        match request:
            case Prewrite():
                keys = [mutation.key for mutation in request.mutations]
            case PessimisticLock():
                keys = [key for key, _ in request.keys]
            case CheckTxnStatus() | TxnHeartBeat():
                keys = [request.primary]
            case Cleanup():
                keys = [request.key]
            case ResolveLock(keys=()):
                resolved_txns = commit_ts_by_txn(request)
                locks = View(reader).locks()
                keys = [
                    decode_key(key) for key, lock in locks if lock.start_ts in resolved_txns
                ]
            case PessimisticRollback(keys=()):
                locks = View(reader).locks()
                keys = [
                    decode_key(key)
                    for key, lock in locks
                    if self._rollback_removes(lock, request)
                ]
            case _:
                keys = list(request.keys)
        return tuple(sorted(set(keys)))

    def decide(
        self,
        request: WriteRequest,
        reader: Reader,
        memory: ConcurrencyManager,
        keys: tuple[bytes, ...],
    ) -> Decision:
        """Decide a request. The caller must hold the latches for ``keys``, from ``keys_of``."""
        draft = Draft(reader)
        reply: TxnResponse
        try:
            match request:
                case Prewrite():
                    return self._prewrite(request, draft, memory)
                case PessimisticLock():
                    return self._pessimistic_lock(request, draft, memory)
                case PessimisticRollback():
                    reply = self._pessimistic_rollback(request, draft, keys)
                case Commit():
                    reply = self._commit(request, draft)
                case BatchRollback():
                    reply = self._batch_rollback(request, draft)
                case Cleanup():
                    reply = self._cleanup(request, draft, memory)
                case TxnHeartBeat():
                    reply = self._heart_beat(request, draft)
                case CheckTxnStatus():
                    reply = self._check_txn_status(request, draft, memory)
                case CheckSecondaryLocks():
                    reply = self._check_secondary_locks(request, draft, memory)
                case ResolveLock():
                    reply = self._resolve(request, draft, keys)
                case _:
                    raise TypeError(
                        f"internal error: expected a transactional write, got {request!r}"
                    )
        except Rejected as rejected:
            return Decision(error_reply(request, rejected.error))
        return draft.decision(reply)

    # -- pessimistic locks -----------------------------------------------------------------------

    def _pessimistic_lock(
        self, request: PessimisticLock, draft: Draft, memory: ConcurrencyManager
    ) -> Decision:
        """Lock keys during a transaction, before it writes them.

        The lock guarantees that no other transaction has committed or will commit the key after
        ``for_update_ts``, so the prewrite of a locked key does not check for newer records. If
        another transaction holds a lock, the request either waits in the store or fails. If there
        is a newer record, the request fails, and the client retries with a new for_update_ts.
        """
        needs_values = request.return_values or request.check_existence
        if needs_values or any(absent for _, absent in request.keys):
            memory.raise_max_ts(request.for_update_ts)
        values: list[bytes | None] = []
        for user_key, must_be_absent in request.keys:
            key = encode_key(user_key)
            lock = draft.lock(key)
            if lock is not None and lock.start_ts != request.start_ts:
                return self._wait_for_lock(request, key, lock)
            value = self._read_locked(draft, key, request) if needs_values else None
            self._lock_key(request, draft, key, lock, must_be_absent)
            values.append(value)
        return draft.decision(
            PessimisticLockReply(
                tuple(values) if request.return_values else (),
                tuple(value is not None for value in values) if needs_values else (),
            )
        )

    def _wait_for_lock(self, request: PessimisticLock, key: bytes, lock: Lock) -> Decision:
        reply = PessimisticLockReply(errors=(Locked(lock_info(key, lock)),))
        if request.wait_ms < 0:
            return Decision(reply)
        coverage.LOCK_WAITS.reached()
        limit_ms = min(request.wait_ms or WAIT_LIMIT_MS, WAIT_LIMIT_MS)
        wait = Wait(
            decode_key(key), request.start_ts, lock.start_ts, request.is_first_lock, limit_ms
        )
        return Decision(reply, wait=wait)

    def _read_locked(self, draft: Draft, key: bytes, request: PessimisticLock) -> bytes | None:
        """Return the value at for_update_ts, even if an earlier request already took the lock."""
        version = draft.visible_put(key, request.for_update_ts)
        if version is None:
            return None
        return draft.value(key, version.record) if request.return_values else b""

    def _lock_key(
        self,
        request: PessimisticLock,
        draft: Draft,
        key: bytes,
        lock: Lock | None,
        must_be_absent: bool,
    ) -> None:
        """Lock ``key``. ``lock`` is this transaction's existing lock on the key, if any."""
        exists = draft.visible_put(key, request.for_update_ts) is not None
        new_lock = Lock(
            LockKind.PESSIMISTIC,
            request.primary,
            request.start_ts,
            request.ttl_ms,
            for_update_ts=request.for_update_ts,
            min_commit_ts=request.min_commit_ts,
        )
        if lock is not None:
            if lock.kind is not LockKind.PESSIMISTIC:
                coverage.LOCK_PREWRITTEN.reached()
                raise Rejected(Abort(f"LockTypeNotMatch: {decode_key(key)!r} is prewritten"))
            if must_be_absent and exists:  # the earlier request may not have checked this
                raise Rejected(AlreadyExist(decode_key(key)))
            if lock.for_update_ts < request.for_update_ts:
                coverage.LOCK_RAISED.reached()
                draft.put_lock(key, new_lock)
            elif lock.for_update_ts > request.for_update_ts:
                coverage.LOCK_OUTDATED.reached()
            return
        newest_version = draft.newest_version(key)
        if newest_version is not None:
            if self._written_since(newest_version.commit_ts, request.for_update_ts):
                reason = ConflictReason.PESSIMISTIC_RETRY
                raise Rejected(write_conflict(request, key, newest_version, reason))
            own_record = draft.newest_version(key, request.start_ts)
            if own_record is not None and own_record.rolls_back(request.start_ts):
                coverage.LOCK_ROLLED_BACK.reached()
                txn_at_key = f"{request.start_ts} at {decode_key(key)!r}"
                raise Rejected(Abort(f"PessimisticLockRolledBack: {txn_at_key}"))
        if must_be_absent and exists:
            raise Rejected(AlreadyExist(decode_key(key)))
        if exists or not request.lock_only_if_exists:
            draft.put_lock(key, new_lock)

    def _written_since(self, commit_ts: int, for_update_ts: int) -> bool:
        """Whether the newest record was written after for_update_ts."""
        return commit_ts > for_update_ts

    def _pessimistic_rollback(
        self, request: PessimisticRollback, draft: Draft, keys: tuple[bytes, ...]
    ) -> PessimisticRollbackReply:
        """Remove locks without writing rollback records, so the keys can be locked again."""
        for key in map(encode_key, keys):
            lock = draft.lock(key)
            if lock is not None and self._rollback_removes(lock, request):
                draft.unlock(key)
            elif lock is not None and lock.start_ts == request.start_ts:
                coverage.UNLOCK_OUTDATED.reached()
        return PessimisticRollbackReply()

    def _rollback_removes(self, lock: Lock, request: PessimisticRollback) -> bool:
        return (
            lock.kind is LockKind.PESSIMISTIC
            and lock.start_ts == request.start_ts
            and lock.for_update_ts <= request.for_update_ts
        )

    # -- prewrite --------------------------------------------------------------------------------

    def _prewrite(
        self, request: Prewrite, draft: Draft, memory: ConcurrencyManager
    ) -> Decision:
        """Lock the keys that a transaction writes, and store the values with the locks.

        For each key:

        1. Check for an existing lock. It may belong to another transaction, or to this one if the
           request is a retry or replaces a pessimistic lock.
        2. Check for conflicts, which are records newer than the transaction's snapshot.
        3. Check inserts and assertions.
        4. Write the lock.

        If any key fails, the request writes nothing.

        **Retries.** A retried prewrite may arrive after its transaction has committed. It then
        finds a conflict, another transaction's lock, or a missing pessimistic lock. Before
        returning any of these errors, the store looks for the transaction's own commit record. If
        there is one, the earlier request succeeded.

        **Commit paths.** In a two-phase commit, a Commit request follows. An *async commit* is
        committed as soon as all its keys are prewritten, at the highest ``min_commit_ts`` of its
        locks. A *one-phase* commit atomically writes commit records instead of locks. In both cases
        the store chooses the commit timestamp, which must be above every timestamp at which the key
        may have been read (``max_ts``, see :mod:`.concurrency_manager`). That is impossible if the
        timestamp would exceed ``max_commit_ts``, or if the transaction's existing lock is from
        another commit path. The request then falls back to two phases, and the timestamp in the
        reply is 0.
        """
        path = CommitPath.ASYNC if request.use_async_commit else CommitPath.TWO_PHASES
        state = PrewriteState(
            request, draft, memory, CommitPath.ONE_PHASE if request.try_one_pc else path
        )
        try:
            for position, mutation in enumerate(request.mutations):
                self._prewrite_or_committed(state, position, mutation)
        except AlreadyCommitted as committed:
            if request.try_one_pc:
                return Decision(PrewriteReply(one_pc_commit_ts=committed.commit_ts))
            min_commit_ts = committed.commit_ts if request.use_async_commit else 0
            return Decision(PrewriteReply(min_commit_ts=min_commit_ts))
        if state.blocked:
            return Decision(PrewriteReply(tuple(state.blocked)))
        if state.assertion is not None:
            raise state.assertion
        return self._prewrite_decision(state)

    def _prewrite_or_committed(
        self, state: PrewriteState, position: int, mutation: Mutation
    ) -> None:
        """Prewrite one mutation, ignoring errors if the transaction is already committed.

        Raises:
            AlreadyCommitted: the transaction has a commit record for this key.
            Rejected: the mutation failed. Another transaction's lock is not raised, but is added to
                ``state.blocked``.
        """
        key = encode_key(mutation.key)
        try:
            self._prewrite_key(state, position, mutation, key)
        except Rejected as rejected:
            error = rejected.error
            if isinstance(error, WriteConflict):
                may_be_late = error.conflict_commit_ts > state.request.start_ts
            else:
                may_be_late = isinstance(error, Locked | Abort)
            if may_be_late:
                self._raise_if_committed(state, key)
            if not isinstance(error, Locked):
                raise
            state.blocked.append(error)

    def _raise_if_committed(self, state: PrewriteState, key: bytes) -> None:
        committed = state.draft.fate(key, state.request.start_ts).committed
        if committed is not None:
            coverage.PREWRITE_COMMITTED.reached()
            raise AlreadyCommitted(committed.commit_ts)

    def _prewrite_key(
        self, state: PrewriteState, position: int, mutation: Mutation, key: bytes
    ) -> None:
        request, draft = state.request, state.draft
        action = self._action(request, position, mutation)
        if mutation.kind in INSERT_KINDS:
            state.memory.raise_max_ts(request.start_ts)
        lock = draft.lock(key)
        if lock is not None:
            self._check_lock(request, position, action, key, lock)
            if lock.kind is not LockKind.PESSIMISTIC:  # a retry leaves the lock unchanged
                coverage.PREWRITE_REPEATED.reached()
                if state.path is CommitPath.ASYNC and lock.use_async_commit:
                    state.commit_ts = max(state.commit_ts, lock.min_commit_ts)
                elif state.path is not CommitPath.TWO_PHASES:
                    coverage.COMMIT_PATHS_MIXED.reached()
                    state.fall_back()
                return
        elif action is MUST_BE_LOCKED:
            # The pessimistic lock was lost, for example because it was only in an earlier leader's
            # memory. The prewrite can continue if the key has not been written since start_ts.
            # Comparing with for_update_ts would be unsafe, because an earlier lock with a lower
            # for_update_ts may also have been lost.
            newest_version = draft.newest_version(key)
            if newest_version is not None and newest_version.commit_ts >= request.start_ts:
                coverage.LOCK_LOST_WRITTEN.reached()
                raise lock_not_found(key, f"written at {newest_version.commit_ts}")
            coverage.LOCK_LOST.reached()
        was_read = self._check_records(request, draft, key, mutation, action)
        if mutation.kind is CHECK_NOT_EXISTS:
            if state.path is not CommitPath.TWO_PHASES:
                # Nothing is locked, so the commit timestamp need only be above this transaction's
                # reads.
                commit_ts = max(request.min_commit_ts, request.start_ts + 1)
                state.commit_ts = max(state.commit_ts, commit_ts)
            return
        try:
            self._check_assertion(request, draft, key, mutation, was_read)
        except Rejected as rejected:
            state.assertion = state.assertion or rejected
        self._add_lock(state, mutation, key, lock)

    def _action(
        self, request: Prewrite, position: int, mutation: Mutation
    ) -> PessimisticAction | None:
        """Return the check requested for this key, or None if the transaction is optimistic."""
        if not request.for_update_ts:
            return None
        # Extra actions are accepted, as in TiKV. Its Rust client sends every region the actions for
        # all keys, which are all equal.
        if len(request.pessimistic_actions) < len(request.mutations):
            raise Rejected(
                Abort(
                    "invalid pessimistic prewrite: it has fewer pessimistic_actions than "
                    "mutations, but each mutation needs one"
                )
            )
        if mutation.kind is CHECK_NOT_EXISTS:
            raise Rejected(
                Abort(
                    "a pessimistic transaction sent a CheckNotExists mutation, which only "
                    "optimistic transactions may use"
                )
            )
        return request.pessimistic_actions[position]

    def _check_lock(
        self,
        request: Prewrite,
        position: int,
        action: PessimisticAction | None,
        key: bytes,
        lock: Lock,
    ) -> None:
        if lock.start_ts != request.start_ts:
            if action is MUST_BE_LOCKED:
                coverage.LOCK_LOST_TAKEN.reached()
                raise lock_not_found(key, "held by a different txn")
            info = lock_info(key, lock)
            if request.for_update_ts:  # a TTL of 0 stops the client from waiting for the lock
                info = msgspec.structs.replace(info, ttl_ms=0)
            raise Rejected(Locked(info))
        if lock.kind is LockKind.PESSIMISTIC:
            if not request.for_update_ts:
                raise Rejected(
                    Abort(f"LockTypeNotMatch: {decode_key(key)!r} is not prewritten")
                )
            required_ts = dict(request.for_update_ts_constraints).get(position)
            if required_ts is not None and required_ts != lock.for_update_ts:
                raise lock_not_found(key, f"for_update_ts is {lock.for_update_ts}")

    def _check_records(
        self,
        request: Prewrite,
        draft: Draft,
        key: bytes,
        mutation: Mutation,
        action: PessimisticAction | None,
    ) -> bool:
        """Check for conflicts, and return whether the newest record of ``key`` had to be read.

        Only the newest record is checked. It can be of any kind, including another transaction's
        rollback.

        Raises:
            Rejected: there is a conflict, or an inserted key already exists.
        """
        if action is MUST_BE_LOCKED:
            return False  # the lock has excluded other writers
        if action is SKIP_CHECK:
            if request.context.is_retry:  # the transaction may already be committed
                for commit_ts, record in draft.versions(key):
                    if commit_ts <= request.for_update_ts:
                        break
                    if record.is_commit:
                        raise lock_not_found(key, f"written at {commit_ts}")
            return request.context.is_retry
        if action is None and request.skip_constraint_check:
            return False
        newest_version = draft.newest_version(key)
        if newest_version is None:
            return True
        if newest_version.rolls_back(request.start_ts):
            raise Rejected(
                write_conflict(request, key, newest_version, ConflictReason.SELF_ROLLED_BACK)
            )
        if self._conflicts(draft, key, newest_version, request.start_ts):
            lazy = action is PessimisticAction.DO_CONSTRAINT_CHECK
            reason = ConflictReason.LAZY_UNIQUENESS_CHECK if lazy else ConflictReason.OPTIMISTIC
            raise Rejected(write_conflict(request, key, newest_version, reason))
        if mutation.kind in INSERT_KINDS and draft.visible_put(key) is not None:
            coverage.INSERT_EXISTS.reached()
            raise Rejected(AlreadyExist(decode_key(key)))
        return True

    def _conflicts(
        self, draft: Draft, key: bytes, newest_version: Version, start_ts: int
    ) -> bool:
        """Whether the newest record of ``key`` is above the transaction's snapshot."""
        return newest_version.commit_ts > start_ts

    def _check_assertion(
        self, request: Prewrite, draft: Draft, key: bytes, mutation: Mutation, was_read: bool
    ) -> None:
        """Check the mutation's assertion. ``was_read`` is true if the newest record has been read."""
        level = request.assertion_level
        if mutation.assertion is Assertion.NONE or level is AssertionLevel.OFF:
            return
        if level is AssertionLevel.FAST and not was_read:
            return
        data = draft.visible_put(key)
        if (data is not None) is (mutation.assertion is Assertion.EXIST):
            return
        start_ts, commit_ts = (data.record.start_ts, data.commit_ts) if data else (0, 0)
        raise Rejected(AssertionFailed(mutation.key, request.start_ts, start_ts, commit_ts))

    def _add_lock(
        self,
        state: PrewriteState,
        mutation: Mutation,
        key: bytes,
        pessimistic_lock: Lock | None,
    ) -> None:
        """Add a lock, carrying over the TTL and timestamps of any ``pessimistic_lock`` it replaces."""
        request = state.request
        kind = LOCK_KIND[mutation.kind]
        lock = Lock(
            kind,
            request.primary,
            request.start_ts,
            request.ttl_ms,
            for_update_ts=request.for_update_ts,
            txn_size=request.txn_size,
            min_commit_ts=request.min_commit_ts,
        )
        if pessimistic_lock is not None:
            lock = msgspec.structs.replace(
                lock,
                ttl_ms=max(lock.ttl_ms, pessimistic_lock.ttl_ms),
                min_commit_ts=max(lock.min_commit_ts, pessimistic_lock.min_commit_ts),
                for_update_ts=max(lock.for_update_ts, pessimistic_lock.for_update_ts),
            )
        if kind is LockKind.PUT:
            if len(mutation.value) <= SHORT_VALUE_BYTES_MAX:
                lock = msgspec.structs.replace(lock, short_value=mutation.value)
            else:
                state.values[key] = mutation.value
        if state.path is not CommitPath.TWO_PHASES:
            lock = self._choose_commit_ts(state, mutation, key, lock)
        state.locks[key] = lock

    def _choose_commit_ts(
        self, state: PrewriteState, mutation: Mutation, key: bytes, lock: Lock
    ) -> Lock:
        """Choose the lowest safe commit timestamp for the key, without the oracle."""
        request = state.request
        lowest_ts = max(self._max_read_ts(state.memory), lock.start_ts, lock.for_update_ts) + 1
        commit_ts = max(lowest_ts, lock.min_commit_ts)
        if request.max_commit_ts and commit_ts > request.max_commit_ts:
            self._raise_if_committed(state, key)  # not checked yet if the request skips checks
            coverage.COMMIT_TS_TOO_HIGH.reached()
            state.fall_back()
            return lock
        if commit_ts > max(lock.min_commit_ts, lock.start_ts + 1, lock.for_update_ts + 1):
            coverage.COMMIT_TS_PUSHED_BY_READ.reached()
        state.commit_ts = max(state.commit_ts, commit_ts)
        lock = msgspec.structs.replace(lock, min_commit_ts=commit_ts)
        if state.path is CommitPath.ONE_PHASE:
            return lock
        is_primary = mutation.key == request.primary
        secondaries = request.secondaries if is_primary else ()
        return msgspec.structs.replace(lock, use_async_commit=True, secondaries=secondaries)

    def _max_read_ts(self, memory: ConcurrencyManager) -> int:
        """Return the highest timestamp at which the key may have been read."""
        return memory.max_ts

    def _prewrite_decision(self, state: PrewriteState) -> Decision:
        """Build the decision that writes all locks and holds them in memory until they are applied."""
        draft, start_ts = state.draft, state.request.start_ts
        for key, value in state.values.items():
            draft.put_value(key, start_ts, value)
        if state.path is not CommitPath.ONE_PHASE:
            for key, lock in state.locks.items():
                draft.put_lock(key, lock)
            memory_locks = state.locks.items() if state.path is CommitPath.ASYNC else ()
            return draft.decision(
                PrewriteReply(min_commit_ts=state.commit_ts), memory_locks=tuple(memory_locks)
            )
        for key, lock in state.locks.items():
            if draft.lock(key) is not None:
                draft.unlock(key)
            draft.put_commit(key, lock, start_ts, state.commit_ts)
        return draft.decision(
            PrewriteReply(one_pc_commit_ts=state.commit_ts),
            memory_locks=tuple(
                (key, msgspec.structs.replace(lock, one_pc=True))
                for key, lock in state.locks.items()
            ),
        )

    # -- commit ----------------------------------------------------------------------------------

    def _commit(self, request: Commit, draft: Draft) -> CommitReply:
        """Replace the transaction's locks with commit records.

        The client commits the primary key first, and the transaction is committed once that key has
        a commit record. A reader that later finds a secondary lock checks the primary, and commits
        the lock with the same timestamp (see ``_resolve``).
        """
        commit_ts = request.commit_ts
        if commit_ts <= request.start_ts:
            reason = f"commit_ts {commit_ts} is not above start_ts {request.start_ts}"
            raise Rejected(Abort(f"InvalidTxnTso: {reason}"))
        committed_ts = commit_ts
        for key in map(encode_key, request.keys):
            committed_ts = (
                self._commit_key(draft, key, request.start_ts, commit_ts) or committed_ts
            )
        return CommitReply(committed_ts)

    def _commit_key(self, draft: Draft, key: bytes, start_ts: int, commit_ts: int) -> int:
        """Commit one key and return its commit timestamp, which may be from an earlier commit.

        If the key has a pessimistic lock, remove it and return 0. The transaction never prewrote
        such a key, so the lock was left behind by a late request.
        """
        lock = draft.lock(key)
        if lock is None or not self._owns(lock, start_ts):
            if lock is not None:
                coverage.COMMIT_MEETS_OTHER_LOCK.reached()
            return self._commit_without_lock(draft, key, start_ts)
        if self._too_early(lock, commit_ts):
            coverage.COMMIT_TOO_EARLY.reached()
            raise Rejected(
                CommitTsExpired(decode_key(key), start_ts, commit_ts, lock.min_commit_ts)
            )
        draft.unlock(key)
        if lock.kind is LockKind.PESSIMISTIC:
            coverage.COMMIT_NOT_PREWRITTEN.reached()
            return 0
        if commit_ts in lock.rollback_ts:
            coverage.COMMIT_OVER_ROLLBACK.reached()
        draft.put_commit(key, lock, start_ts, commit_ts)
        return commit_ts

    def _owns(self, lock: Lock, start_ts: int) -> bool:
        return lock.start_ts == start_ts

    def _too_early(self, lock: Lock, commit_ts: int) -> bool:
        """Whether a reader at or above ``commit_ts`` may have ignored the lock."""
        return commit_ts < lock.min_commit_ts

    def _commit_without_lock(self, draft: Draft, key: bytes, start_ts: int) -> int:
        """Return the timestamp of an earlier commit, or fail if the transaction was rolled back."""
        committed = draft.fate(key, start_ts).committed
        if committed is None:
            coverage.COMMIT_ROLLED_BACK.reached()
            raise Rejected(TxnLockNotFound(decode_key(key)))
        coverage.COMMIT_REPEATED.reached()
        return committed.commit_ts

    # -- rollback --------------------------------------------------------------------------------

    def _batch_rollback(self, request: BatchRollback, draft: Draft) -> BatchRollbackReply:
        """Remove a transaction's locks and write rollback records.

        A rollback record rejects a prewrite that arrives after the rollback. To limit the number of
        records on contended keys, each rollback removes the previous rollback record
        (*collapsing*). The newer record has the higher timestamp, so it rejects late prewrites from
        both transactions.

        A *protected* record is never collapsed. A primary key's record is protected, because it
        determines the outcome of the transaction and because pessimistic prewrites do not check for
        newer records.
        """
        for key in map(encode_key, request.keys):
            committed = self._roll_back(draft, key, request.start_ts, protect=False)
            if committed:
                raise Rejected(Abort(f"Committed: {request.start_ts} at {committed}"))
        return BatchRollbackReply()

    def _cleanup(
        self, request: Cleanup, draft: Draft, memory: ConcurrencyManager
    ) -> CleanupReply:
        """Roll back one key, unless its lock is still valid."""
        memory.raise_max_ts(request.start_ts)
        key = encode_key(request.key)
        lock = draft.lock(key)
        if lock is not None and lock.start_ts == request.start_ts:
            is_alive = request.current_ts and not self._expired(lock, request.current_ts)
            if is_alive:
                raise Rejected(Locked(lock_info(key, lock)))
        return CleanupReply(self._roll_back(draft, key, request.start_ts, protect=True))

    def _expired(self, lock: Lock, current_ts: int) -> bool:
        """Whether the lock's TTL has expired as of the oracle timestamp ``current_ts``."""
        return physical_ms(lock.start_ts) + lock.ttl_ms < physical_ms(current_ts)

    def _roll_back(self, draft: Draft, key: bytes, start_ts: int, *, protect: bool) -> int:
        """Roll back one key, regardless of its TTL.

        Return 0, or the commit timestamp if the key is already committed. With ``protect``, the
        rollback record is protected even if there is no lock, and earlier records are not
        collapsed.
        """
        lock = draft.lock(key)
        if lock is not None and lock.start_ts == start_ts:
            self._drop_lock(draft, key, lock, collapse=not protect)
            return 0
        fate = draft.fate(key, start_ts)
        if fate.committed is not None:
            coverage.ROLLBACK_COMMITTED.reached()
            return fate.committed.commit_ts
        if not fate.rolled_back:
            coverage.ROLLBACK_FIRST.reached()
            self._mark_rolled_back(
                draft, key, start_ts, fate, protect=protect, collapse=not protect
            )
        return 0

    def _drop_lock(self, draft: Draft, key: bytes, lock: Lock, *, collapse: bool) -> None:
        """Roll back a key that the transaction has locked."""
        draft.unlock(key)
        fate = draft.fate(key, lock.start_ts)
        # A commit removes the lock, and rejects later prewrites of the transaction.
        assert fate.committed is None, (
            f"cannot roll back transaction {lock.start_ts}: it is already committed at "
            f"{decode_key(key)!r}"
        )
        if lock.kind is LockKind.PUT and lock.short_value is None:
            draft.delete_value(key, lock.start_ts)
        if fate.rolled_back:
            return
        is_primary = decode_key(key) == lock.primary
        self._put_rollback(draft, key, lock.start_ts, fate, protect=is_primary)
        if collapse:
            self._collapse(draft, key, lock.start_ts)

    def _mark_rolled_back(
        self,
        draft: Draft,
        key: bytes,
        start_ts: int,
        fate: Fate,
        *,
        protect: bool,
        collapse: bool,
    ) -> None:
        """Write a rollback record for a key on which the transaction has no lock and no record."""
        other_lock = draft.lock(key) if protect and fate.overlapped is None else None
        # The store chooses the timestamp of an async commit, and it may equal ``start_ts``. That
        # commit record would overwrite this rollback record, so the rollback is also recorded in
        # the other transaction's lock.
        if (
            other_lock is not None
            and other_lock.use_async_commit
            and other_lock.start_ts != start_ts >= other_lock.min_commit_ts
        ):
            coverage.ROLLBACK_IN_LOCK.reached()
            new_lock = msgspec.structs.replace(
                other_lock, rollback_ts=(*other_lock.rollback_ts, start_ts)
            )
            draft.put_lock(key, new_lock)
        self._put_rollback(draft, key, start_ts, fate, protect=protect)
        if collapse:
            self._collapse(draft, key, start_ts)

    def _put_rollback(
        self, draft: Draft, key: bytes, start_ts: int, fate: Fate, *, protect: bool
    ) -> None:
        """Write a rollback record, or flag the commit record that has the same timestamp."""
        if fate.overlapped is None:
            record = WriteRecord(WriteKind.ROLLBACK, start_ts, protected=protect)
        elif protect:
            coverage.ROLLBACK_OVERLAPS.reached()
            record = msgspec.structs.replace(
                fate.overlapped, has_overlapped_rollback=True, gc_fence=fate.fence
            )
        else:
            return
        draft.put_record(key, start_ts, record)

    def _collapse(self, draft: Draft, key: bytes, start_ts: int) -> None:
        """Remove the previous rollback record, unless it is protected."""
        previous = draft.newest_version(key, start_ts)
        if previous is None or previous.commit_ts == start_ts:
            return
        if previous.record.kind is not WriteKind.ROLLBACK:
            return
        if previous.record.protected:
            coverage.ROLLBACK_PROTECTED.reached()
        else:
            coverage.ROLLBACK_COLLAPSED.reached()
            draft.delete_record(key, previous.commit_ts)

    # -- the status of a transaction -------------------------------------------------------------

    def _heart_beat(self, request: TxnHeartBeat, draft: Draft) -> TxnHeartBeatReply:
        """Extend the TTL of the primary's lock, so that no other transaction rolls it back."""
        key = encode_key(request.primary)
        lock = draft.lock(key)
        if lock is None or lock.start_ts != request.start_ts:
            coverage.HEARTBEAT_LATE.reached()
            raise Rejected(TxnNotFound(request.start_ts, request.primary))
        if lock.ttl_ms < request.ttl_ms:
            lock = msgspec.structs.replace(lock, ttl_ms=request.ttl_ms)
            draft.put_lock(key, lock)
        return TxnHeartBeatReply(lock.ttl_ms)

    def _check_txn_status(
        self, request: CheckTxnStatus, draft: Draft, memory: ConcurrencyManager
    ) -> CheckTxnStatusReply:
        """Return a transaction's status to a client that has encountered one of its locks.

        The transaction is committed, rolled back or still alive. An expired lock is rolled back. If
        there is neither a lock nor a record, a rollback record is written to reject any late
        prewrite.
        """
        for timestamp in (request.lock_ts, request.caller_start_ts, request.current_ts):
            memory.raise_max_ts(timestamp)
        key = encode_key(request.primary)
        lock = draft.lock(key)
        if lock is None or lock.start_ts != request.lock_ts:
            return self._status_without_lock(request, draft, key)
        if request.verify_is_primary and lock.primary != request.primary:
            if lock.kind is not LockKind.PESSIMISTIC or request.resolving_pessimistic_lock:
                coverage.PRIMARY_MOVED.reached()
                raise Rejected(PrimaryMismatch(lock_info(key, lock)))
            coverage.PRIMARY_LEFT_OVER.reached()
            draft.unlock(key)  # left over from before the primary key changed
            return self._status_without_lock(request, draft, key)
        if lock.use_async_commit and not request.force_sync_commit:
            return CheckTxnStatusReply(lock.ttl_ms, lock=lock_info(key, lock))
        if self._expired(lock, request.current_ts):
            if request.resolving_pessimistic_lock and lock.kind is LockKind.PESSIMISTIC:
                coverage.LOCK_EXPIRED_PESSIMISTIC.reached()
                draft.unlock(key)
                return CheckTxnStatusReply(action=Action.TTL_EXPIRE_PESSIMISTIC_ROLLBACK)
            coverage.LOCK_EXPIRED.reached()
            self._drop_lock(draft, key, lock, collapse=True)
            return CheckTxnStatusReply(action=Action.TTL_EXPIRE_ROLLBACK)
        return self._alive_status(request, draft, key, lock)

    def _alive_status(
        self, request: CheckTxnStatus, draft: Draft, key: bytes, lock: Lock
    ) -> CheckTxnStatusReply:
        """Return the status of a live transaction.

        If possible, push ``min_commit_ts`` above the caller's timestamp, so that the caller can
        ignore the lock.
        """
        caller_ts = request.caller_start_ts
        if lock.min_commit_ts != 0 and TS_MAX != caller_ts >= lock.min_commit_ts:
            coverage.COMMIT_TS_PUSHED.reached()
            min_commit_ts = max(caller_ts + 1, request.current_ts)
            lock = msgspec.structs.replace(lock, min_commit_ts=min_commit_ts)
            draft.put_lock(key, lock)
        may_ignore_lock = caller_ts == TS_MAX or (
            caller_ts != 0 and lock.min_commit_ts > caller_ts
        )
        action = Action.MIN_COMMIT_TS_PUSHED if may_ignore_lock else Action.NO_ACTION
        return CheckTxnStatusReply(lock.ttl_ms, action=action, lock=lock_info(key, lock))

    def _status_without_lock(
        self, request: CheckTxnStatus, draft: Draft, key: bytes
    ) -> CheckTxnStatusReply:
        fate = self._primary_fate(draft, key, request.lock_ts)
        if fate.committed is not None:
            return CheckTxnStatusReply(commit_ts=fate.committed.commit_ts)
        if fate.rolled_back:
            return CheckTxnStatusReply()
        if not request.rollback_if_not_exist:
            coverage.PRIMARY_NOT_YET.reached()
            raise Rejected(TxnNotFound(request.lock_ts, request.primary))
        if request.resolving_pessimistic_lock:
            return CheckTxnStatusReply(action=Action.LOCK_NOT_EXIST_DO_NOTHING)
        coverage.PRIMARY_MISSING.reached()
        self._mark_primary_rolled_back(draft, key, request.lock_ts, fate)
        return CheckTxnStatusReply(action=Action.LOCK_NOT_EXIST_ROLLBACK)

    def _primary_fate(self, draft: Draft, key: bytes, start_ts: int) -> Fate:
        """Look up the records of a transaction whose primary key has no lock."""
        return draft.fate(key, start_ts)

    def _mark_primary_rolled_back(
        self, draft: Draft, key: bytes, start_ts: int, fate: Fate
    ) -> None:
        self._mark_rolled_back(draft, key, start_ts, fate, protect=True, collapse=False)

    def _check_secondary_locks(
        self, request: CheckSecondaryLocks, draft: Draft, memory: ConcurrencyManager
    ) -> CheckSecondaryLocksReply:
        """Return the locks on these keys of an async commit.

        A key that is not prewritten is rolled back with a protected record, which rejects any late
        prewrite.
        """
        start_ts, locks = request.start_ts, list[LockInfo]()
        memory.raise_max_ts(start_ts)
        for key in map(encode_key, request.keys):
            lock = draft.lock(key)
            if lock is not None and lock.start_ts == start_ts:
                if lock.kind is not LockKind.PESSIMISTIC:
                    locks.append(lock_info(key, lock))
                    continue
                draft.unlock(key)
            fate = draft.fate(key, start_ts)
            if fate.committed is not None:
                coverage.SECONDARY_COMMITTED.reached()
                return CheckSecondaryLocksReply(commit_ts=fate.committed.commit_ts)
            if not fate.rolled_back:
                coverage.SECONDARY_MISSING.reached()
                self._mark_rolled_back(draft, key, start_ts, fate, protect=True, collapse=True)
            return CheckSecondaryLocksReply()
        return CheckSecondaryLocksReply(tuple(locks))

    # -- resolving locks -------------------------------------------------------------------------

    def _resolve(
        self, request: ResolveLock, draft: Draft, keys: tuple[bytes, ...]
    ) -> ResolveLockReply:
        """Commit or roll back the locks on ``keys``, which come from the request or from a scan."""
        resolved_txns = commit_ts_by_txn(request)
        for key in map(encode_key, keys):
            start_ts, commit_ts = request.start_ts, request.commit_ts
            if not request.keys:
                lock = draft.lock(key)
                if lock is None or lock.start_ts not in resolved_txns:
                    continue
                start_ts, commit_ts = lock.start_ts, resolved_txns[lock.start_ts]
            if commit_ts:
                coverage.RESOLVED_COMMIT.reached()
                self._commit_key(draft, key, start_ts, commit_ts)
            else:
                self._roll_back(draft, key, start_ts, protect=False)
        return ResolveLockReply()

    # -- reads -----------------------------------------------------------------------------------

    def read(
        self, request: ReadRequest, reader: Reader, memory: ConcurrencyManager | None = None
    ) -> ReadReply:
        """Serve a read from ``reader``, whose state must be recent enough for the request.

        For each key, a read at ``version`` returns the newest PUT or DELETE committed at or below
        that version. The read is blocked by the lock of any transaction that started below
        ``version``, because that transaction may already have a commit timestamp below ``version``.
        If the read ignored the lock, its snapshot could change afterwards.

        The leader passes its own ``memory``. A follower passes None, because its leader called
        ``observe`` before returning the read index.
        """
        if memory is not None and request.context.replica_read is not ReplicaRead.STALE:
            error = self.observe(request, memory)
            if error is not None:
                return self.refused_read(request, error)
        view = View(reader)
        if isinstance(request, ScanLock):
            locks = (
                lock_info(key, lock)
                for key, lock in view.locks(*self._bounds(request))
                if lock.start_ts <= request.max_version
            )
            return ScanLockReply(tuple(islice(locks, request.limit or None)))
        if isinstance(request, Scan):
            locked = self._respects_locks(request.context)
            keys = view.user_keys(
                *self._bounds(request), reverse=request.reverse, locked=locked
            )
            candidates = (self._pair(view, key, request, False) for key in keys)
            pairs = (pair for pair in candidates if pair is not None)
            return ScanReply(tuple(islice(pairs, request.limit)))
        if isinstance(request, BatchGet):
            candidates = (
                self._pair(view, encode_key(key), request, request.need_commit_ts)
                for key in request.keys
            )
            return BatchGetReply(tuple(pair for pair in candidates if pair is not None))
        pair = self._pair(view, encode_key(request.key), request, request.need_commit_ts)
        if pair is None:
            return GetReply()
        if pair.error is not None:
            return GetReply(error=pair.error)
        return GetReply(pair.value, pair.commit_ts)

    def observe(self, request: ReadRequest, memory: ConcurrencyManager) -> Locked | None:
        """Raise ``max_ts`` and check the in-memory locks before the applied state is read.

        The leader calls this when it serves a read or a follower's ReadIndex request, except for
        stale reads.

        Returns:
            None, or the lock that blocks the whole request (see ``refused_read``).
        """
        if isinstance(request, ScanLock):
            memory.raise_max_ts(request.max_version)
            for key, lock in memory.locks(*self._bounds(request)):
                if lock.start_ts <= request.max_version:
                    return Locked(lock_info(key, lock))
            return None
        memory.raise_max_ts(request.version)
        if request.context.isolation is Isolation.READ_COMMITTED or not len(memory):
            return None
        if isinstance(request, Scan):
            locks = list(memory.locks(*self._bounds(request)))
        else:
            keys = (request.key,) if isinstance(request, Get) else request.keys
            found_locks = [(key, memory.get(key)) for key in map(encode_key, keys)]
            locks = [(key, lock) for key, lock in found_locks if lock is not None]
        for key, lock in locks:
            if self._blocks(lock, key, request.version, request.context):
                coverage.READ_BLOCKED_IN_MEMORY.reached()
                return Locked(lock_info(key, lock))
        return None

    def refused_read(self, request: ReadRequest, error: TxnError) -> ReadReply:
        """Build the reply to a read that is entirely blocked by ``error``."""
        if isinstance(request, Get):
            return GetReply(error=error)
        if isinstance(request, ScanLock):
            return ScanLockReply(error=error)
        pairs = (Pair(b"", error=error),)  # older clients only check the pairs for errors
        if isinstance(request, BatchGet):
            return BatchGetReply(pairs, error)
        return ScanReply(pairs, error)

    def _bounds(self, request: Scan | ScanLock) -> tuple[bytes, bytes]:
        if isinstance(request, Scan) and request.reverse:
            return encode_bound(request.end), encode_bound(request.start)
        return encode_bound(request.start), encode_bound(request.end)

    def _pair(
        self, view: View, key: bytes, request: Get | BatchGet | Scan, need_commit_ts: bool
    ) -> Pair | None:
        context = request.context
        if self._respects_locks(context):
            lock = view.lock(key)
            if lock is not None and self._blocks(lock, key, request.version, context):
                if need_commit_ts or lock.start_ts not in context.committed_locks:
                    return Pair(decode_key(key), error=Locked(lock_info(key, lock)))
                if lock.kind is LockKind.DELETE:
                    return None
                return Pair(decode_key(key), self._value(view, key, lock, request))
        version = view.visible_put(key, request.version)
        if version is None:
            return None
        value = self._value(view, key, version.record, request)
        return Pair(decode_key(key), value, commit_ts=version.commit_ts)

    def _value(
        self, view: View, key: bytes, entry: WriteRecord | Lock, request: ReadRequest
    ) -> bytes:
        if isinstance(request, Scan) and request.key_only:
            return b""
        return view.value(key, entry)

    def _respects_locks(self, context: Context) -> bool:
        """Whether locks can block the read.

        They never block a stale read, because their transactions commit above the safe timestamp.
        """
        snapshot = context.isolation is Isolation.SNAPSHOT
        return snapshot and context.replica_read is not ReplicaRead.STALE

    def _blocks(self, lock: Lock, key: bytes, version: int, context: Context) -> bool:
        if lock.start_ts > version or lock.kind in NON_BLOCKING_KINDS:
            return False
        if lock.min_commit_ts > version or lock.start_ts in context.resolved_locks:
            return False
        # A two-phase transaction with a lock on its primary is not committed yet, so a read of the
        # newest version ignores that lock.  An async or one-phase commit may already be committed.
        may_be_committed = lock.use_async_commit or lock.one_pc
        return version != TS_MAX or may_be_committed or decode_key(key) != lock.primary

    # -- garbage collection ----------------------------------------------------------------------

    def collect(
        self, reader: Reader, safe_point: int, *, start: bytes = b"", keys_max: int = 1024
    ) -> CollectionStep:
        """Find versions that no read at or above the safe point can return.

        This examines ``keys_max`` keys, starting at the encoded bound ``start``. Each replica
        collects garbage independently, outside the Raft log, because no response depends on it.

        Records above the safe point are kept. At or below it, only each key's newest PUT is kept,
        unless there is a newer DELETE. Everything else is removed: lock records, rollback records
        (even protected ones), and older versions with their long values.

        Locks are ignored, because the GC driver first resolves all locks at or below the safe
        point. Otherwise, a primary's commit record could be removed while a secondary lock still
        depends on it.
        """
        draft = Draft(reader)
        resume: bytes | None = None
        keys = draft.user_keys(start, b"", reverse=False, locked=False)
        for count, key in enumerate(keys, 1):
            data_kept = False
            for version in draft.versions(key, safe_point):
                record = version.record
                if not data_kept and record.is_data:
                    data_kept = True
                    if self._keeps(version, safe_point):
                        continue
                if record.protected:
                    coverage.COLLECTED_PROTECTED.reached()
                draft.delete_record(key, version.commit_ts)
                if record.kind is WriteKind.PUT and record.short_value is None:
                    draft.delete_value(key, record.start_ts)
            if count == keys_max:
                resume = versions_end(key)
                break
        return CollectionStep(draft.writes(), resume)

    def _keeps(self, newest_version: Version, safe_point: int) -> bool:
        """Whether to keep the newest PUT or DELETE at or below the safe point.

        A fenced PUT is not kept. It was already collected once, together with a newer DELETE, and
        was only rewritten to mark an overlapping rollback.
        """
        record = newest_version.record
        return record.kind is WriteKind.PUT and not record.is_fenced(safe_point)


def error_reply(request: WriteRequest, error: TxnError) -> TxnResponse:
    """Build the reply that rejects a request with this error."""
    reply_type = REPLY[type(request)]
    has_error_list = isinstance(request, Prewrite | PessimisticLock | PessimisticRollback)
    reply: TxnResponse = (
        reply_type(errors=(error,)) if has_error_list else reply_type(error=error)
    )
    return reply


def needs_max_ts(request: WriteRequest) -> bool:
    """Whether the region's ``max_ts`` must be synced before the store can decide this request.

    A new leader, or one that has just merged a region, returns MaxTimestampNotSynced until then.
    """
    return isinstance(request, Prewrite) and (request.use_async_commit or request.try_one_pc)


def commit_ts_by_txn(request: ResolveLock) -> dict[int, int]:
    """Map the start_ts of each transaction to resolve to its commit_ts, or to 0 for a rollback."""
    return dict(request.txns) if request.txns else {request.start_ts: request.commit_ts}


def write_conflict(
    request: Prewrite | PessimisticLock,
    key: bytes,
    newest_version: Version,
    reason: ConflictReason,
) -> WriteConflict:
    foreign_rollback = not newest_version.record.is_commit and not newest_version.rolls_back(
        request.start_ts
    )
    (coverage.ROLLBACK_CONFLICT if foreign_rollback else CONFLICT_POINTS[reason]).reached()
    return WriteConflict(
        decode_key(key),
        request.start_ts,
        newest_version.record.start_ts,
        newest_version.commit_ts,
        request.primary,
        reason,
    )


def lock_not_found(key: bytes, reason: str) -> Rejected:
    return Rejected(Abort(f"PessimisticLockNotFound: {decode_key(key)!r}: {reason}"))


def live_items(columns: Columns, safe_point: int) -> Iterator[tuple[Column, bytes, bytes]]:
    """Yield the content that all replicas share, however much garbage each has collected.

    This is the (column, stored key, value) of everything that would remain after garbage collection
    at ``safe_point``. The state must not change during the iteration.
    """
    garbage: set[tuple[Column, bytes]] = set()
    if safe_point:
        collected = Mvcc().collect(columns, safe_point, keys_max=len(columns) + 1)
        garbage.update((column, key) for column, key, _ in collected.writes)
    for column in Column:
        for key, value in columns.scan(column):
            if (column, key) not in garbage:
                yield column, key, value
