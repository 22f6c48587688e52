"""Resolves other transactions' locks by checking each transaction's status.

The primary key determines whether a transaction is committed, so the client sends CheckTxnStatus to
the primary's store:

    response                     meaning
    commit_ts > 0                committed (final)
    all fields 0                 rolled back, possibly by this request after the TTL expired (final)
    ttl_ms > 0                   alive; with MIN_COMMIT_TS_PUSHED it will commit after the reader's
                                 timestamp, so the reader can ignore the lock
    ttl_ms > 0, async commit     alive until its TTL expires by the oracle's clock; after that,
                                 CheckSecondaryLocks decides: committed if all secondaries are
                                 prewritten, otherwise rolled back
    TxnNotFound                  the primary is not prewritten yet; alive until this lock's TTL
                                 expires; after that, the request is repeated with
                                 rollback_if_not_exist, which blocks a late prewrite
    an action in _UNDECIDED      the status is unknown, but this pessimistic lock can be removed

Final statuses are cached, and those transactions' locks are resolved with ResolveLock: key by key
for a small transaction, and a whole region at a time for a large one. Pessimistic locks are removed
with PessimisticRollback.

Seeded bugs override ``_check_txn_status`` and ``_missing_primary_status``.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence

import msgspec

from splitbrain.cluster.client import coverage
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.region_cache import RegionLocation
from splitbrain.cluster.client.region_client import RegionClient, gather_all
from splitbrain.cluster.messages.key_errors import (
    LockInfo,
    LockKind,
    PrimaryMismatch,
    TxnNotFound,
)
from splitbrain.cluster.messages.txn import (
    Action,
    CheckSecondaryLocks,
    CheckSecondaryLocksReply,
    CheckTxnStatus,
    CheckTxnStatusReply,
    PessimisticRollback,
    ResolveLock,
)
from splitbrain.cluster.mvcc.codec import TS_MAX, physical_ms
from splitbrain.errors import Definite

_CACHED_STATUSES_MAX = 2048
_SMALL_TXN_KEYS = 512
_UNDECIDED = (Action.LOCK_NOT_EXIST_DO_NOTHING, Action.TTL_EXPIRE_PESSIMISTIC_ROLLBACK)


class Status(msgspec.Struct, frozen=True):
    """The status of a transaction.

    Attributes:
        final: the transaction committed at ``commit_ts``, or rolled back if ``commit_ts`` is 0.
        undecided: the status is not final, but the pessimistic lock can be removed.
        pushed: the transaction is alive and can only commit after the reader's timestamp.
        left_ms: the time until its TTL expires, unless a heartbeat extends it.
        async_keys: all keys of an async commit, if this client checked its secondaries.
    """

    final: bool = False
    commit_ts: int = 0
    undecided: bool = False
    pushed: bool = False
    left_ms: int = 0
    async_keys: tuple[bytes, ...] = ()

    @property
    def alive(self) -> bool:
        """Whether the transaction's locks must be respected."""
        return not (self.final or self.undecided)


class Resolver:
    """Resolves the locks that one client encounters.

    Attributes:
        probes: how many times each seeded bug's modified code path ran.
    """

    def __init__(self, regions: RegionClient, probes: dict[str, int] | None = None) -> None:
        self._regions = regions
        self._final_statuses: OrderedDict[int, Status] = OrderedDict()
        self.probes = {} if probes is None else probes

    async def resolve(
        self, locks: Iterable[LockInfo], caller_ts: int, budget: RetryBudget
    ) -> dict[int, Status]:
        """Resolve the locks of finished transactions, and return each status by start_ts.

        Args:
            caller_ts: the reader's timestamp, or 0 for a writer. A reader resolves locks in the
                background. A writer waits for the resolution and does not push any transaction's
                min_commit_ts.
        """
        statuses: dict[int, Status] = {}
        ended_locks: list[tuple[LockInfo, Status]] = []
        for lock in sorted(locks, key=lambda lock: (lock.start_ts, lock.key)):
            status = await self.status(lock, caller_ts, budget)
            statuses[lock.start_ts] = status
            if not status.alive:
                ended_locks.append((lock, status))
        if ended_locks and caller_ts:
            self._regions.background.start(
                self.resolve_ended(ended_locks, self._regions.new_budget())
            )
        elif ended_locks:
            await self.resolve_ended(ended_locks, budget)
        return statuses

    async def resolve_or_wait(
        self, locks: Sequence[LockInfo], budget: RetryBudget, max_start_ts: int = TS_MAX
    ) -> None:
        """Resolve the locks of finished transactions for a writer, and wait for live ones.

        Raises:
            Definite: write-conflict, if a live transaction began after ``max_start_ts``.
        """
        statuses = await self.resolve(locks, 0, budget)
        live_txns = {
            start_ts: status.left_ms for start_ts, status in statuses.items() if status.alive
        }
        newer_txns = [start_ts for start_ts in live_txns if start_ts > max_start_ts]
        if newer_txns:
            raise Definite(
                "write-conflict",
                "this transaction needs a key that is locked by a newer transaction "
                f"(start timestamp {max(newer_txns)})",
            )
        if live_txns:
            longest_s = (max(live_txns.values()) + 1) / 1e3
            await budget.pause("lock", "lock-timeout", at_most_s=longest_s)

    async def status(self, lock: LockInfo, caller_ts: int, budget: RetryBudget) -> Status:
        """Return the status of the transaction that holds the lock."""
        cached_status = self._final_statuses.get(lock.start_ts)
        if cached_status is not None:
            return cached_status
        now_ts = await self._regions.pd.timestamp(budget)
        status = await self._check_txn_status(lock, caller_ts, now_ts, budget)
        if status.final:
            self._final_statuses[lock.start_ts] = status
            if len(self._final_statuses) > _CACHED_STATUSES_MAX:
                self._final_statuses.popitem(last=False)
        return status

    # -- checking the status -----------------------------------------------------------------

    async def _check_txn_status(
        self, lock: LockInfo, caller_ts: int, now_ts: int, budget: RetryBudget
    ) -> Status:
        expired = _left_ms(lock.start_ts, lock.ttl_ms, now_ts) < 0
        force_sync_commit = rollback_if_not_exist = False
        while True:
            request = CheckTxnStatus(
                lock.primary,
                lock.start_ts,
                caller_ts,
                TS_MAX if lock.ttl_ms == 0 else now_ts,
                rollback_if_not_exist=rollback_if_not_exist,
                force_sync_commit=force_sync_commit,
                resolving_pessimistic_lock=lock.kind is LockKind.PESSIMISTIC,
                verify_is_primary=True,
            )
            reply = await self._regions.ask(lock.primary, request, budget)
            if isinstance(reply.error, TxnNotFound):
                status = self._missing_primary_status(lock, expired, now_ts)
                if status is not None:
                    return status
                coverage.PRIMARY_ROLLED_BACK.reached()
                rollback_if_not_exist = True
                continue
            if isinstance(reply.error, PrimaryMismatch):
                coverage.PRIMARY_OTHER.reached()
                # The transaction has switched to another primary and no longer needs this lock.
                return Status(undecided=lock.kind is LockKind.PESSIMISTIC, left_ms=lock.ttl_ms)
            if reply.error is not None:
                raise Definite("primary-refused", f"{reply.error}")
            status = await self._reply_status(lock, reply, now_ts, force_sync_commit, budget)
            if status is not None:
                return status
            force_sync_commit = True

    def _missing_primary_status(
        self, lock: LockInfo, expired: bool, now_ts: int
    ) -> Status | None:
        """Return the status when the primary is not prewritten, or None to roll it back."""
        if expired or lock.ttl_ms == 0:
            return None
        return Status(left_ms=_left_ms(lock.start_ts, lock.ttl_ms, now_ts))

    async def _reply_status(
        self,
        lock: LockInfo,
        reply: CheckTxnStatusReply,
        now_ts: int,
        force_sync_commit: bool,
        budget: RetryBudget,
    ) -> Status | None:
        """Derive the status from the reply of the primary's store.

        Returns None if an async commit has fallen back to two-phase commit, in which case only the
        primary determines the outcome.
        """
        if reply.action in _UNDECIDED:
            return Status(undecided=True)
        if reply.ttl_ms == 0:
            return Status(final=True, commit_ts=reply.commit_ts)
        left_ms = _left_ms(lock.start_ts, reply.ttl_ms, now_ts)
        primary = reply.lock
        if primary is not None and primary.use_async_commit and not force_sync_commit:
            if left_ms >= 0:
                return Status(left_ms=left_ms)
            return await self._check_secondaries(primary, budget)
        pushed = reply.action is Action.MIN_COMMIT_TS_PUSHED
        return Status(pushed=pushed, left_ms=max(0, left_ms))

    async def _check_secondaries(self, primary: LockInfo, budget: RetryBudget) -> Status | None:
        """Return the status of an async commit, which commits only if all keys are prewritten.

        Returns None if the transaction has fallen back to two-phase commit.
        """

        async def check_region(
            location: RegionLocation, keys: list[bytes], region_budget: RetryBudget
        ) -> tuple[list[bytes], CheckSecondaryLocksReply]:
            request = CheckSecondaryLocks(tuple(keys), primary.start_ts)
            reply = await self._regions.send(request, location, region_budget)
            if reply.error is not None:
                raise Definite("secondaries-refused", f"{reply.error}")
            return keys, reply

        keys = primary.secondaries
        replies = (
            await self._regions.for_each_region(keys, budget, check_region) if keys else []
        )
        all_keys = (primary.key, *keys)
        commit_ts = primary.min_commit_ts
        for region_keys, reply in replies:
            if any(not lock.use_async_commit for lock in reply.locks):
                coverage.ASYNC_FELL_BACK.reached()
                return None
            if len(reply.locks) < len(region_keys):
                if not reply.commit_ts:
                    coverage.ASYNC_ROLLED_BACK.reached()
                return Status(final=True, commit_ts=reply.commit_ts, async_keys=all_keys)
            commit_ts = max(commit_ts, *(lock.min_commit_ts for lock in reply.locks))
        coverage.ASYNC_COMMITTED.reached()
        return Status(final=True, commit_ts=commit_ts, async_keys=all_keys)

    # -- resolving locks ---------------------------------------------------------------------

    async def resolve_ended(
        self, ended_locks: Sequence[tuple[LockInfo, Status]], budget: RetryBudget
    ) -> None:
        """Resolve finished transactions' locks, a whole region at a time for large ones."""
        by_txn: dict[tuple[int, bool], list[tuple[LockInfo, Status]]] = {}
        for lock, status in ended_locks:
            pessimistic = lock.kind is LockKind.PESSIMISTIC
            by_txn.setdefault((lock.start_ts, pessimistic), []).append((lock, status))
        await gather_all(
            self._resolve_txn_locks(locks, budget.fork()) for locks in by_txn.values()
        )

    async def _resolve_txn_locks(
        self, locks: Sequence[tuple[LockInfo, Status]], budget: RetryBudget
    ) -> None:
        """Resolve one transaction's locks, which are either all pessimistic or all prewritten."""
        (first, status), lock_keys = locks[0], [lock.key for lock, _ in locks]
        pessimistic = first.kind is LockKind.PESSIMISTIC
        if not (pessimistic or status.final):
            return
        max_for_update_ts = max(lock.for_update_ts for lock, _ in locks)
        is_large = max(lock.txn_size for lock, _ in locks) >= _SMALL_TXN_KEYS

        async def resolve_region(
            location: RegionLocation, keys: list[bytes], region_budget: RetryBudget
        ) -> None:
            request: PessimisticRollback | ResolveLock
            if pessimistic:
                request = PessimisticRollback(tuple(keys), first.start_ts, max_for_update_ts)
            else:
                request_keys = () if is_large else tuple(keys)
                request = ResolveLock(first.start_ts, status.commit_ts, keys=request_keys)
            await self._regions.send(request, location, region_budget)

        async_keys = () if pessimistic else status.async_keys
        await self._regions.for_each_region(
            list(dict.fromkeys((*lock_keys, *async_keys))), budget, resolve_region
        )


def _left_ms(start_ts: int, ttl_ms: int, now_ts: int) -> int:
    """Return the time until a lock expires, which is negative if it already has."""
    return physical_ms(start_ts) + ttl_ms - physical_ms(now_ts)
