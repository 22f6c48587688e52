"""Two-phase commit of one transaction: prewrite all keys, then commit the primary key.

Keys are grouped by region and sent in requests of at most ``batch_bytes``. When the client
encounters another transaction's lock, it resolves the lock or waits for it. Any other key error
aborts the transaction.

With ``async`` and ``one-phase``, the prewrite decides the outcome and the stores choose the commit
timestamp. The client still fetches a timestamp first and sends it as a lower bound. Otherwise the
transaction could get a lower commit timestamp than a transaction that was acknowledged before it
began. If any store falls back to two-phase commit (by replying with timestamp 0), the whole
transaction does.

    situation                                       raises        client rolls back
    prewrite was rejected or timed out              Definite      yes
      async or one-phase, with an unanswered        Undetermined  no: it may be committed
        request
      async or one-phase, with an unanswered        Definite      no
        request and a write conflict
    no commit timestamp, or transaction too old     Definite      yes
    commit of the primary:
      TxnLockNotFound or a similar error            Definite      no: already rolled back
      its records may be garbage-collected          Undetermined  no: below the safe point
      every attempt rejected until the deadline     Definite      no: the commit was sent
      an unanswered attempt, and no later result    Undetermined  no
      failed after an unanswered one-phase attempt  Undetermined  no
    primary committed, or all prewritten (async)    nothing       no: finishes in background

In two-phase commit, an unanswered prewrite is a definite failure, because the commit is never sent.
The client rolls back only if it has not sent the primary's commit and, for async and one-phase
commit, only if no prewrite went unanswered.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import NoReturn

import msgspec

from splitbrain.cluster.client import coverage
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.region_cache import RegionLocation
from splitbrain.cluster.client.region_client import Delivery, RegionClient
from splitbrain.cluster.client.resolver import Resolver
from splitbrain.cluster.client.snapshot import Snapshot
from splitbrain.cluster.client.txn_state import Dropped, TxnState, exception_for_key_error
from splitbrain.cluster.messages.key_errors import (
    AlreadyExist,
    CommitTsExpired,
    Locked,
    LockInfo,
    WriteConflict,
)
from splitbrain.cluster.messages.pd_types import LOGICAL_BITS
from splitbrain.cluster.messages.txn import (
    BatchRollback,
    Commit,
    Mutation,
    MutationKind,
    PessimisticAction,
    PessimisticRollback,
    Prewrite,
    PrewriteReply,
    TxnHeartBeat,
)
from splitbrain.cluster.mvcc.codec import TS_MAX
from splitbrain.cluster.mvcc.safe_point import is_collected
from splitbrain.errors import Definite, Undetermined

_ASYNC_KEY_BYTES_MAX = 4096


class Committer:
    """Commits one transaction. Call either ``commit`` or ``roll_back``, once.

    Seeded bugs override ``_prewrite_phase``, ``_second_phase``, ``_take_commit_ts`` and
    ``_raise_undetermined``.

    Args:
        prewrite: replaces the first phase (see ``group_commit``).

    Attributes:
        keys: all written keys, with the primary first.
        rollback_task: the background rollback after a failed commit.
        probes: how many times each seeded bug's modified code path ran.
    """

    def __init__(
        self,
        regions: RegionClient,
        resolver: Resolver,
        txn: TxnState,
        probes: dict[str, int] | None = None,
        *,
        prewrite: Callable[[RetryBudget], Awaitable[bool]] | None = None,
    ) -> None:
        self.regions = regions
        self.resolver = resolver
        self.txn = txn
        self.keys: tuple[bytes, ...] = ()
        self.rollback_task: asyncio.Task[None] | None = None
        self.probes = {} if probes is None else probes
        self._prewrite = prewrite or self._prewrite_phase
        self._deliveries: list[Delivery] = []  # one for each prewrite batch
        self._decided_by_prewrite = False
        self._cannot_commit = False  # an error proved that the transaction can never commit
        self._floor_ts = 0

    async def commit(self, budget: RetryBudget) -> None:
        """Commit all mutations.

        Raises:
            Definite: the transaction did not commit.
            Undetermined: the transaction may have committed.
        """
        txn = self.txn
        try:
            try:
                txn.check_age()
                await txn.reach_commit_step("before-prewrite")
                committed = await self._prewrite(budget)
                txn.prewritten_ns = txn.now_ns()
                await txn.reach_commit_step("after-prewrite")
            except Definite as error:
                self._abort(error.code)
                raise
            if committed:
                self.regions.background.start(self._finish_committed())
            else:
                await self._second_phase(budget)
        except Dropped:
            raise Undetermined("client-dropped") from None
        finally:
            txn.over = True

    def _abort(self, code: str) -> None:
        """Roll back before the commit is sent, unless the prewrites may have committed."""
        if self._may_be_committed():
            coverage.ROLLBACK_UNSAFE.reached()
            codes = (d.undetermined_code for d in self._deliveries if d.undetermined_code)
            self._raise_undetermined(next(codes, code))
        any_undetermined = any(d.ever_undetermined for d in self._deliveries)
        if not (self._decided_by_prewrite and any_undetermined):
            self.rollback_task = self.regions.background.start(self.roll_back())

    def _may_be_committed(self) -> bool:
        """Return whether the prewrites may have committed the transaction."""
        any_undetermined = any(d.ever_undetermined for d in self._deliveries)
        return self._decided_by_prewrite and any_undetermined and not self._cannot_commit

    def _raise_undetermined(self, code: str) -> NoReturn:
        """Raise ``Undetermined``: the transaction may have committed, or may still commit."""
        coverage.COMMIT_UNKNOWN.reached()
        raise Undetermined(code)

    async def timestamp(self, budget: RetryBudget) -> int:
        """Fetch a timestamp for the commit, and record when it was requested for the history."""
        requested_ns = self.txn.now_ns()
        timestamp = await self.regions.pd.timestamp(budget)
        self.txn.requested_ns[timestamp] = requested_ns
        return timestamp

    # -- prewriting --------------------------------------------------------------------------

    async def _prewrite_phase(self, budget: RetryBudget) -> bool:
        """Prewrite all keys, and return whether this committed the transaction."""
        txn = self.txn
        self.choose_primary()
        await self._choose_path(budget)
        txn.prewriting = True
        if txn.path == "plain":
            for key in self.keys:
                await self.prewrite_batches([key], budget, self._prewrite_batch)
            return False
        replies = await self.prewrite_batches(
            self.keys, budget, self._prewrite_batch, parallel=not txn.sequential
        )
        if txn.path == "one-phase":
            txn.commit_ts = replies[0].one_pc_commit_ts if len(replies) == 1 else 0
        elif txn.path == "async" and all(reply.min_commit_ts for reply in replies):
            txn.commit_ts = max(reply.min_commit_ts for reply in replies)
        if self._decided_by_prewrite and not txn.commit_ts:  # a store fell back to 2PC
            coverage.PATH_FELL_BACK.reached()
            txn.path = "parallel"
        return bool(txn.commit_ts)

    def choose_primary(self) -> None:
        """Choose the primary: the first locked key, or else the first written key."""
        txn = self.txn
        if not txn.primary:
            written_keys = [k for k, m in txn.mutations.items() if m.kind != MutationKind.LOCK]
            txn.primary = (written_keys or list(txn.mutations))[0]
        other_keys = (key for key in txn.mutations if key != txn.primary)
        self.keys = (txn.primary, *other_keys)

    async def _choose_path(self, budget: RetryBudget) -> None:
        txn, keys = self.txn, self.keys
        if txn.scanned and txn.path in ("async", "one-phase"):
            txn.path = "parallel"  # scanned ranges are checked between prewrite and commit
        if txn.path == "one-phase":
            size = sum(_size(txn.mutations[key]) for key in keys)
            groups = await self.regions.keys_by_region(keys, budget)
            if len(groups) > 1 or size > txn.options.batch_bytes:
                txn.path = "parallel"
        elif txn.path == "async":
            size = sum(map(len, keys))
            if len(keys) > self.regions.options.commit_keys_max or size > _ASYNC_KEY_BYTES_MAX:
                txn.path = "parallel"
        self._decided_by_prewrite = txn.path in ("async", "one-phase")
        if self._decided_by_prewrite:
            self._floor_ts = await self.timestamp(budget)

    async def prewrite_batches(
        self,
        keys: Sequence[bytes],
        budget: RetryBudget,
        prewrite: Callable[
            [RegionLocation, list[bytes], RetryBudget], Awaitable[PrewriteReply]
        ],
        *,
        parallel: bool = True,
    ) -> list[PrewriteReply]:
        """Prewrite the keys of each region in requests of at most ``batch_bytes``."""

        async def prewrite_region(
            location: RegionLocation, region_keys: list[bytes], region_budget: RetryBudget
        ) -> list[PrewriteReply]:
            return [
                await prewrite(location, batch, region_budget)
                for batch in self._batches(region_keys)
            ]

        replies_by_region = await self.regions.for_each_region(
            keys, budget, prewrite_region, parallel=parallel
        )
        return [reply for region_replies in replies_by_region for reply in region_replies]

    def _batches(self, keys: list[bytes]) -> Iterator[list[bytes]]:
        batch: list[bytes] = []
        size = 0
        for key in keys:
            mutation_size = _size(self.txn.mutations[key])
            if batch and size + mutation_size > self.txn.options.batch_bytes:
                yield batch
                batch, size = [], 0
            batch.append(key)
            size += mutation_size
        yield batch

    async def _prewrite_batch(
        self, location: RegionLocation, keys: list[bytes], budget: RetryBudget
    ) -> PrewriteReply:
        delivery = Delivery()
        self._deliveries.append(delivery)
        while True:
            reply: PrewriteReply = await self.regions.send(
                self.prewrite_request(keys), location, budget, delivery=delivery
            )
            if not reply.errors:
                return reply
            locks: list[LockInfo] = []
            for error in reply.errors:
                if not isinstance(error, Locked):
                    self._cannot_commit |= isinstance(error, WriteConflict | AlreadyExist)
                    if is_collected(error):  # an earlier attempt may have been applied
                        delivery.note_undetermined("collected")
                    raise exception_for_key_error(error)
                locks.append(error.lock)
            await self._resolve_or_wait(locks, budget)

    async def _resolve_or_wait(self, locks: Sequence[LockInfo], budget: RetryBudget) -> None:
        """Resolve other transactions' locks, or wait for them.

        An optimistic transaction waits only for transactions with a lower start_ts, because a newer
        one would cause a write conflict anyway if it committed. Two optimistic transactions
        therefore never wait for each other. The exception is a transaction that may already be
        committed: it waits for any lock, so that it can check the records behind that lock.

        A pessimistic transaction encounters locks only on keys that it read without locking (see
        ``_action``). TiKV expects all relevant keys to be locked, and reports these locks with a
        TTL of 0, as if they had expired. The client therefore substitutes its own TTL and checks
        each lock's primary. A live transaction counts as a write conflict. That transaction may be
        waiting for this one's locks, so waiting for it could cause a deadlock that no store
        detects.
        """
        options = self.txn.options
        if not options.pessimistic:
            max_start_ts = TS_MAX if self._may_be_committed() else self.txn.start_ts
            self.txn.lock_waits += 1
            try:
                await self.resolver.resolve_or_wait(locks, budget, max_start_ts)
            except Definite as error:
                self._cannot_commit |= error.code == "write-conflict"
                raise
            finally:
                self.txn.lock_waits -= 1
            return
        locks_with_ttl = [
            msgspec.structs.replace(lock, ttl_ms=options.lock_ttl_ms) for lock in locks
        ]
        statuses = await self.resolver.resolve(locks_with_ttl, 0, budget)
        for lock in locks_with_ttl:
            if statuses[lock.start_ts].alive:
                text = (
                    f"key {lock.key!r} was read without a lock and is now locked by "
                    f"transaction {lock.start_ts}"
                )
                raise Definite("write-conflict", text)

    def prewrite_request(self, keys: list[bytes]) -> Prewrite:
        txn = self.txn
        pessimistic = txn.options.pessimistic
        for_update_ts = max(txn.for_update_ts.values(), default=txn.start_ts)
        min_commit_ts = max(self._floor_ts, for_update_ts if pessimistic else txn.start_ts) + 1
        max_commit_ts = self._floor_ts + (self.regions.options.safe_window_ms << LOGICAL_BITS)
        async_commit = txn.path == "async"
        # If the region has split since the path was chosen, one request cannot commit all keys.
        one_phase = txn.path == "one-phase" and len(keys) == len(self.keys)
        if txn.path == "one-phase" and not one_phase:
            coverage.PATH_SPLIT.reached()
        return Prewrite(
            tuple(txn.mutations[key] for key in keys),
            txn.primary,
            txn.start_ts,
            txn.ttl_ms(),
            for_update_ts=for_update_ts if pessimistic else 0,
            pessimistic_actions=tuple(map(self._action, keys)) if pessimistic else (),
            txn_size=len(self.keys),
            min_commit_ts=min_commit_ts,
            use_async_commit=async_commit,
            secondaries=self.keys[1:] if async_commit else (),
            try_one_pc=one_phase,
            max_commit_ts=max_commit_ts if self._decided_by_prewrite else 0,
        )

    def _action(self, key: bytes) -> PessimisticAction:
        """Return the check that the store must perform when it prewrites ``key``.

        A pessimistic lock only excludes other writers from the time it was granted. A key that was
        read at start_ts without a lock must not have been written since start_ts, even if it was
        locked later.
        """
        if key in self.txn.for_update_ts and key not in self.txn.read_unlocked:
            return PessimisticAction.DO_PESSIMISTIC_CHECK
        return PessimisticAction.DO_CONSTRAINT_CHECK

    # -- second phase ------------------------------------------------------------------------

    async def _second_phase(self, budget: RetryBudget) -> None:
        """Commit the primary, which commits the transaction, and then the secondaries."""
        commit_ts = await self._take_commit_ts(budget)
        secondaries = await self._commit_primary(commit_ts, budget)
        if self.txn.sequential:
            try:
                await self._commit_secondaries(secondaries, self.regions.new_budget())
            except Definite:
                return  # other transactions will resolve the remaining locks
        elif secondaries:
            self.regions.background.start(self._commit_secondaries(secondaries))

    async def _take_commit_ts(self, budget: RetryBudget) -> int:
        """Fetch the commit timestamp. All keys must already be prewritten."""
        try:
            return await self.timestamp(budget)
        except Definite as error:
            self._abort(error.code)
            raise

    async def _commit_primary(self, commit_ts: int, budget: RetryBudget) -> list[bytes]:
        """Commit the primary and other keys in its region, and return the remaining keys."""
        txn, delivery = self.txn, Delivery()
        await txn.reach_commit_step("before-commit-primary")

        def request(location: RegionLocation) -> Commit:
            return Commit(self._primary_region_keys(location), txn.start_ts, commit_ts)

        try:
            txn.check_age()
            while True:
                await self._check_scanned(commit_ts, budget)
                txn.commit_sent = True
                reply, location = await self.regions.ask_region(
                    txn.primary, request, budget, delivery=delivery
                )
                if reply.error is None:
                    if delivery.ever_undetermined:
                        coverage.COMMIT_RETRY_SUCCEEDED.reached()
                    break
                if is_collected(reply.error):  # already committed or rolled back
                    self._raise_undetermined("collected")
                if not isinstance(reply.error, CommitTsExpired):
                    self._cannot_commit = True
                    raise exception_for_key_error(reply.error)
                coverage.COMMIT_TS_EXPIRED.reached()
                commit_ts = await self.timestamp(budget)
        except Definite as error:
            if delivery.undetermined_code:
                self._raise_undetermined(delivery.undetermined_code)
            if not delivery.sent:
                coverage.COMMIT_NEVER_SENT.reached()
                txn.commit_sent = False
                self._abort(error.code)
            elif self._may_be_committed():  # by a one-phase attempt before the fallback
                self._raise_undetermined(error.code)
            raise
        txn.commit_ts = reply.commit_ts or commit_ts
        committed_keys = self._primary_region_keys(location)
        await txn.reach_commit_step("after-commit-primary")
        return [key for key in self.keys if key not in committed_keys]

    def _primary_region_keys(self, location: RegionLocation) -> tuple[bytes, ...]:
        """Return the keys to commit in one request: the primary and others in its region."""
        primary = self.txn.primary
        if self.txn.sequential:
            return (primary,)
        covers, stored = location.region.covers, self.regions.stored_key
        other_keys = [key for key in self.keys if key != primary and covers(stored(key))]
        return (primary, *other_keys[: self.regions.options.commit_keys_max - 1])

    async def _check_scanned(self, commit_ts: int, budget: RetryBudget) -> None:
        """Check that no key has appeared in the scanned ranges up to ``commit_ts``."""
        for scanned in self.txn.scanned:
            reader = Snapshot(self.regions, self.resolver, commit_ts)
            reader.ignore_locks_of(self.txn.start_ts)
            await scanned.check(reader, budget)

    # -- secondaries, rollback and heartbeats ------------------------------------------------

    async def _commit_secondaries(
        self, keys: list[bytes], budget: RetryBudget | None = None
    ) -> None:
        """Commit the secondary keys of an already committed transaction."""
        try:
            await self.txn.reach_commit_step("before-commit-secondaries")
            await self._commit_keys(keys, budget or self.regions.new_budget())
            await self.txn.reach_commit_step("after-commit-secondaries")
        except Dropped:
            return

    async def _finish_committed(self) -> None:
        """Commit all keys after an async commit (a one-phase commit leaves no locks)."""
        if self.txn.path == "async":
            await self._commit_secondaries(list(self.keys))

    async def _commit_keys(self, keys: list[bytes], budget: RetryBudget) -> None:
        txn, keys_max = self.txn, self.regions.options.commit_keys_max

        async def commit(
            location: RegionLocation, region_keys: list[bytes], region_budget: RetryBudget
        ) -> None:
            for start in range(0, len(region_keys), keys_max):
                batch = tuple(region_keys[start : start + keys_max])
                await self.regions.send(
                    Commit(batch, txn.start_ts, txn.commit_ts), location, region_budget
                )

        if txn.sequential:
            for key in keys:
                await self.regions.for_each_region([key], budget, commit)
        elif keys:
            await self.regions.for_each_region(keys, budget, commit)

    async def roll_back(self) -> None:
        """Remove the locks, and leave rollback records that reject late prewrites."""
        txn, regions = self.txn, self.regions
        assert not txn.commit_sent, "cannot roll back after the commit was sent"
        txn.over = True
        keys = dict.fromkeys(
            (*self.keys, *txn.for_update_ts) if txn.prewriting else txn.for_update_ts
        )
        max_for_update_ts = max(txn.for_update_ts.values(), default=0)
        try:
            await txn.reach_commit_step("before-rollback")
        except Dropped:
            return  # other transactions must wait for the locks to expire

        async def roll_back_region(
            location: RegionLocation, region_keys: list[bytes], region_budget: RetryBudget
        ) -> None:
            request: BatchRollback | PessimisticRollback
            if txn.prewriting:
                request = BatchRollback(tuple(region_keys), txn.start_ts)
            else:
                request = PessimisticRollback(
                    tuple(region_keys), txn.start_ts, max_for_update_ts
                )
            await regions.send(request, location, region_budget)

        if keys:
            await regions.for_each_region(list(keys), regions.new_budget(), roll_back_region)

    async def keep_alive(self) -> None:
        """Send heartbeats that extend the TTL of the primary lock.

        Runs until the transaction ends, the transaction exceeds its time limit, or the caller
        cancels the task.
        """
        txn, limit_s = self.txn, self.txn.options.limit_s
        heartbeat_s = txn.options.heartbeat_s
        interval_s = txn.options.lock_ttl_ms / 2000 if heartbeat_s is None else heartbeat_s
        while True:
            left_s = limit_s - txn.age_s()
            await self.regions.pacer.sleep(
                min(interval_s, left_s + 0.001) if left_s > 0 else interval_s
            )
            if txn.over:
                return
            if txn.in_hook or txn.lock_waits:
                continue
            if txn.age_s() > limit_s:
                return
            if not (txn.prewriting or txn.for_update_ts):
                continue
            request = TxnHeartBeat(txn.primary, txn.start_ts, txn.ttl_ms())
            with contextlib.suppress(Definite):
                await self.regions.ask(txn.primary, request, self.regions.new_budget())


def _size(mutation: Mutation) -> int:
    return len(mutation.key) + len(mutation.value)
