"""Transactions, which read from a snapshot, buffer their writes and commit atomically.

    client = TxnClient(caller, pacer, pd_members, stream, options=ClientOptions())
    txn = await client.begin(TxnOptions(commit_path="async"))
    await txn.put(b"k", b"v")
    facts = await txn.commit()

``await client.run(body, TxnOptions())`` also retries the transaction after a write conflict.

Any operation can raise ``Definite``, which means that the transaction did not commit and never
will. Only ``commit`` can also raise ``Undetermined``. ``Definite`` has these codes:

    write-conflict      another transaction wrote one of this transaction's keys after it began
                        (with serializable isolation, this includes keys that were only read)
    deadlock            the transaction was chosen as a deadlock victim
    already-exists      an inserted key already exists
    aborted             the locks expired, and another transaction rolled this one back
    txn-timeout         the transaction ran for longer than ``limit_s``
    lock-timeout        another transaction held a lock until the deadline
    collected           the version or the transaction is older than the GC safe point
    no-leader, no-pd, no-region, busy, refused ...     no node served the request in time
    timeout             a read or a two-phase prewrite received no response before the deadline

The codes of ``Undetermined`` include ``timeout``, ``connection-lost`` and ``undetermined-result``
(see ``commit``). ``client-dropped`` means that a failpoint simulated a client crash.

**A pessimistic transaction** locks each key before it commits. It locks and reads the key at a
fresh ``for_update_ts``, so it sees all commits up to that timestamp, and no other transaction can
write the key until it ends. If the key was committed after that timestamp, the client retries with
a new one. With ``lock_newest=False``, it uses the start timestamp instead, and a newer write is a
conflict.

The first locked key becomes the primary. A lock request waits at the store for up to ``wait_ms`` if
another transaction holds the lock, and the store detects deadlocks. After the wait, the client
checks the status of the lock holder, in case that transaction's client has crashed.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from splitbrain.cluster.client import coverage
from splitbrain.cluster.client.backoff import RetriesExhausted, RetryBudget
from splitbrain.cluster.client.commit import Committer
from splitbrain.cluster.client.group_commit import Coordinator
from splitbrain.cluster.client.options import ClientOptions, TxnOptions
from splitbrain.cluster.client.region_cache import RegionLocation
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.resolver import Resolver
from splitbrain.cluster.client.snapshot import ScannedRange, Snapshot
from splitbrain.cluster.client.txn_state import (
    RETRYABLE,
    ConflictStats,
    Facts,
    Hook,
    TxnState,
    exception_for_key_error,
)
from splitbrain.cluster.messages.key_errors import Locked, LockInfo, WriteConflict
from splitbrain.cluster.messages.pd import GetGcSafePoint
from splitbrain.cluster.messages.txn import (
    Mutation,
    MutationKind,
    PessimisticLock,
    StoreSafeTs,
    StoreSafeTsReply,
)
from splitbrain.cluster.mvcc.invariants import note_outcome, note_version
from splitbrain.env import Caller, Pacer
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, RequestError

T = TypeVar("T")
_SAFE_POINT_REFRESH_NS = 1_000_000_000
_SCAN_ALL = 1 << 20


class TxnClient:
    """A client for a transactional cluster that supports concurrent transactions.

    Seeded bugs replace the classes passed as arguments, or override ``_may_retry`` and
    ``timestamp``.

    Attributes:
        regions: sends the requests of all transactions to PD and the regions.
        coordinator: runs group commits, and can be shared with other clients.
        probes: how many times each seeded bug's modified code path ran.
    """

    def __init__(
        self,
        caller: Caller,
        pacer: Pacer,
        members: Sequence[str],
        stream: Stream,
        *,
        options: ClientOptions = ClientOptions(),  # noqa: B008 - frozen
        committer: type[Committer] = Committer,
        resolver: type[Resolver] = Resolver,
        reader: type[Snapshot] = Snapshot,
        hook: Hook | None = None,
        coordinator: Coordinator | None = None,
    ) -> None:
        self._caller = caller
        self._committer = committer
        self._reader = reader
        self._hook = hook
        self.probes: dict[str, int] = {}
        self.conflict_stats = ConflictStats()
        self.regions = RegionClient(caller, pacer, members, stream, options, encoded=True)
        self.resolver = resolver(self.regions, self.probes)
        self.coordinator = coordinator or Coordinator(self.regions, self.resolver)
        self._safe_point = 0
        self._safe_point_requested_ns = -_SAFE_POINT_REFRESH_NS

    async def timestamp(self, *, reserve_below: int = 0) -> int:
        """Return a fresh timestamp, also reserving ``reserve_below`` timestamps just below it.

        Raises:
            Definite: PD did not issue a timestamp in time.
        """
        try:
            return await self.regions.pd.timestamp(
                self.regions.new_budget(), reserve_below=reserve_below
            )
        except RetriesExhausted as error:
            raise Definite(
                error.code, "cannot get a timestamp from the placement driver"
            ) from None

    async def safe_timestamp(self, keys: Sequence[bytes]) -> int:
        """Return the newest version at which the closest replicas can serve stale reads of ``keys``.

            version = await client.safe_timestamp([b"a", b"b"])
            txn = await client.begin(TxnOptions(read_from="stale"), version=version)

        The version is usually slightly in the past. It can be much older if a replica is
        partitioned from its leader.

        Raises:
            Definite: no replica of one of the regions reported a safe timestamp in time. The code
                is usually ``data-not-ready``.
            RequestError: ``keys`` is empty.
        """
        if not keys:
            raise RequestError(
                "safe_timestamp requires at least one key, because it queries the regions "
                "that hold the given keys"
            )
        regions = self.regions
        budget = regions.new_budget()
        try:
            while True:
                groups = await regions.keys_by_region(keys, budget)
                safe_timestamps = [
                    await self._replica_safe_ts(location, budget) for location, _ in groups
                ]
                if all(safe_timestamps):
                    return min(safe_timestamps)
                for (location, _), safe_ts in zip(groups, safe_timestamps, strict=True):
                    if not safe_ts:  # the region may have moved
                        regions.cache.drop(location)
                await budget.pause("region-miss", "data-not-ready")
        except RetriesExhausted as error:
            raise Definite(
                error.code,
                "cannot find a timestamp that is safe for stale reads, because no replica "
                "reported one",
            ) from None

    async def _replica_safe_ts(self, location: RegionLocation, budget: RetryBudget) -> int:
        """Return the safe timestamp of the closest replica that has one, or 0 if none does."""
        regions, region = self.regions, location.region
        for peer in regions.replicas(location, "stale"):
            store = regions.cache.store(peer.store_id)
            if store is None:
                continue
            timeout_s = min(regions.rpc_timeout_s, budget.left_s("data-not-ready"))
            request = StoreSafeTs(region.start, region.end)
            try:
                reply = await regions.call(store.node, request, timeout_s=timeout_s)
            except (ConnectionError, TimeoutError, EOFError):
                continue
            if isinstance(reply, StoreSafeTsReply) and reply.safe_ts:
                return reply.safe_ts
        return 0

    async def begin(
        self,
        options: TxnOptions = TxnOptions(),  # noqa: B008 - frozen
        *,
        version: int = 0,
        hook: Hook | None = None,
    ) -> Transaction:
        """Begin a transaction. If ``version`` is given, it is read-only at that timestamp.

        Raises:
            Definite: ``version`` is older than the GC safe point (``collected``), or PD did not
                issue a timestamp in time.
        """
        if version:
            self._check_not_collected(version)
            note_version(version)
        start_ts = version or await self.timestamp(
            reserve_below=int(options.commit_path == "group")
        )
        txn = TxnState(start_ts, options, self.regions.pacer, hook or self._hook)
        await txn.reach_step("after-begin")
        committer = self._committer(self.regions, self.resolver, txn, self.probes)
        reader = self._reader(
            self.regions, self.resolver, start_ts, read_from=options.read_from
        )
        return Transaction(committer, self.coordinator, reader, read_only=bool(version))

    def _check_not_collected(self, version: int) -> None:
        """Reject a version that is below the cached GC safe point.

        Historical reads refresh the safe point in the background and never wait for it. If the
        cached value is out of date, the stores reject the read instead.
        """
        now_ns = self.regions.pacer.monotonic_ns()
        if now_ns - self._safe_point_requested_ns >= _SAFE_POINT_REFRESH_NS:
            self._safe_point_requested_ns = now_ns
            self.regions.background.start(self._refresh_safe_point(self.regions.new_budget()))
        if version < self._safe_point:
            raise Definite(
                "collected",
                f"cannot read at timestamp {version}: versions older than {self._safe_point} "
                "may have been garbage collected",
            )

    async def _refresh_safe_point(self, budget: RetryBudget) -> None:
        reply = await self.regions.pd.ask(GetGcSafePoint(), budget)
        self._safe_point = max(self._safe_point, reply.safe_point)

    async def run(
        self,
        body: Callable[[Transaction], Awaitable[T]],
        options: TxnOptions = TxnOptions(),  # noqa: B008 - frozen
        *,
        version: int = 0,
    ) -> T:
        """Run ``body`` in a transaction (see ``begin``) and commit it, retrying on conflicts."""
        retry_budget = self.regions.new_budget(timeout_s=options.limit_s)
        now_ns = self.regions.pacer.monotonic_ns
        for retries_left in range(options.retries_max, -1, -1):
            began_ns = now_ns()
            try:
                result = await self._run_once(body, options, version)
            except Exception as error:
                self.conflict_stats.add(now_ns() - began_ns, error)
                if not retries_left or not self._may_retry(error, options):
                    raise
                try:
                    await retry_budget.pause("conflict")
                except RetriesExhausted:
                    raise error from None  # no time for another attempt
            else:
                self.conflict_stats.add(now_ns() - began_ns, None)
                return result
        raise AssertionError("internal error: the retry loop ended without a result")

    async def _run_once(
        self, body: Callable[[Transaction], Awaitable[T]], options: TxnOptions, version: int
    ) -> T:
        txn = await self.begin(options, version=version)
        try:
            result = await body(txn)
        except Exception as error:
            # Let waiting transactions acquire the released locks before the next attempt. Otherwise
            # a deadlock victim would soon run into the same deadlock again.
            await txn.rollback(wait=options.pessimistic and self._may_retry(error, options))
            raise
        except BaseException:
            await txn.rollback()
            raise
        await txn.commit()
        return result

    def _may_retry(self, error: Exception, options: TxnOptions) -> bool:
        """Return whether to retry, which is only safe if the transaction definitely failed."""
        conflict = isinstance(error, Definite) and error.code in RETRYABLE
        return conflict and options.on_conflict == "retry"

    async def close(self) -> None:
        """Close the client. Other transactions will resolve any locks that it leaves behind."""
        await self.regions.close()
        await self._caller.close()


class Transaction:
    """A transaction, created by :meth:`TxnClient.begin`. Run only one operation at a time.

    Attributes:
        over: whether ``commit`` or ``rollback`` has been called, regardless of the outcome.
        read_at: the timestamp of the last ``read-committed`` read, or 0 if reads use start_ts.
    """

    def __init__(
        self,
        committer: Committer,
        coordinator: Coordinator,
        reader: Snapshot,
        *,
        read_only: bool,
    ) -> None:
        self._committer = committer
        self._coordinator = coordinator
        self._reader = reader
        self._read_only = read_only
        self._regions, self._resolver = committer.regions, committer.resolver
        self._state = committer.txn
        self._locked_values: dict[bytes, bytes | None] = {}
        """The value of each locked key when it was locked."""
        self._committing = False
        self._heartbeats: asyncio.Task[None] | None = None
        self._rollback_task: asyncio.Task[None] | None = None
        self._failure_code = ""
        self.read_at = 0
        self.over = False

    @property
    def facts(self) -> Facts:
        """The timestamps, primary and commit path known so far, even after an exception."""
        return self._state.facts()

    # -- reading -----------------------------------------------------------------------------

    async def get(self, key: bytes) -> bytes | None:
        """Return the key's value, or None if it does not exist, without locking the key."""
        self._check_usable()
        own_write = self._state.mutations.get(key)
        if own_write is not None and own_write.kind is not MutationKind.LOCK:
            return _own_value(own_write)
        budget = self._regions.new_budget()
        value = await (await self._snapshot(budget)).get(key, budget)
        self._track_reads([key])
        return value

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        self._check_usable()
        mutations = self._state.mutations
        own_writes = {
            key: mutations[key]
            for key in keys
            if key in mutations and mutations[key].kind is not MutationKind.LOCK
        }
        snapshot_keys = [key for key in keys if key not in own_writes]
        budget = self._regions.new_budget()
        reader = await self._snapshot(budget)
        values: dict[bytes, bytes | None] = dict(await reader.batch_get(snapshot_keys, budget))
        self._track_reads(snapshot_keys)
        values.update((key, _own_value(mutation)) for key, mutation in own_writes.items())
        return {key: value for key in keys if (value := values.get(key)) is not None}

    async def scan(
        self, start: bytes = b"", end: bytes = b"", *, limit: int = 0, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return up to ``limit`` pairs (0: all) in [start, end). An empty ``end`` is unbounded.

        Keys are in ascending order. With ``reverse``, scan from ``start`` (exclusive; unbounded if
        empty) down to ``end`` (inclusive).
        """
        self._check_usable()
        own_writes = {
            key: _own_value(mutation)
            for key, mutation in self._state.mutations.items()
            if mutation.kind is not MutationKind.LOCK and _covers(key, start, end, reverse)
        }
        max_pairs = limit or _SCAN_ALL
        scan_limit = max_pairs + len(own_writes)  # each buffered write can hide one pair
        budget = self._regions.new_budget()
        reader = await self._snapshot(budget)
        pairs: dict[bytes, bytes | None] = dict(
            await reader.scan(start, end, scan_limit, budget, reverse=reverse)
        )
        self._track_reads(pairs)
        if self._state.options.isolation == "serializable":
            self._state.scanned.append(
                ScannedRange.from_scan(start, end, list(pairs), scan_limit, reverse)
            )
        pairs.update(own_writes)
        merged = sorted(pairs.items(), reverse=reverse)
        return [(k, v) for k, v in merged if v is not None][:max_pairs]

    def _track_reads(self, keys: Iterable[bytes]) -> None:
        """Record keys read without a lock, which a serializable transaction checks at commit."""
        if self._state.options.isolation == "serializable":
            self._state.read_unlocked.update(dict.fromkeys(keys))

    async def _snapshot(self, budget: RetryBudget, *, read_committed: bool = True) -> Snapshot:
        if self._state.options.isolation != "read-committed":
            return self._reader
        now_ts = self.read_at = await self._regions.pd.timestamp(budget)
        return Snapshot(self._regions, self._resolver, now_ts, read_committed=read_committed)

    # -- writing -----------------------------------------------------------------------------

    async def put(self, key: bytes, value: bytes) -> None:
        """Buffer a write until the commit. A pessimistic transaction locks the key immediately."""
        await self._write(Mutation(MutationKind.PUT, key, value))

    async def delete(self, key: bytes) -> None:
        """Buffer a deletion until the commit."""
        await self._write(Mutation(MutationKind.DELETE, key))

    async def insert(self, key: bytes, value: bytes) -> None:
        """Write a new key. If it exists, this call or the commit fails with ``already-exists``."""
        self._check_usable(writes=True)
        options, mutations = self._state.options, self._state.mutations
        if key in mutations and mutations[key].kind is not MutationKind.LOCK:
            if _own_value(mutations[key]) is not None:
                raise Definite(
                    "already-exists",
                    "cannot insert the key, because this transaction has already written it",
                )
            await self.put(key, value)
        elif options.pessimistic:
            await self._write(Mutation(MutationKind.PUT, key, value), should_not_exist=True)
        else:
            # This read must wait for locks, because their transactions may already be committed. A
            # commit after start_ts is detected by the prewrite as a write conflict.
            budget = self._regions.new_budget()
            reader = await self._snapshot(budget, read_committed=False)
            if await reader.get(key, budget) is not None:
                raise Definite("already-exists", f"{key!r}")
            await self._write(Mutation(MutationKind.INSERT, key, value))

    async def _write(self, mutation: Mutation, *, should_not_exist: bool = False) -> None:
        self._check_usable(writes=True)
        if self._state.options.pessimistic:
            await self._lock({mutation.key: should_not_exist})
        self._state.mutations[mutation.key] = mutation

    async def get_for_update(self, key: bytes) -> bytes | None:
        """Lock the key until the transaction ends, and return its latest value or None.

        Requires a pessimistic transaction. Later calls return the value from when the key was
        locked, or the transaction's own write.
        """
        return (await self.lock([key]))[key]

    async def lock(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Lock keys without writing them, and return their values as ``get_for_update`` does."""
        self._check_usable(writes=True)
        if not self._state.options.pessimistic:
            raise Definite(
                "not-pessimistic",
                "cannot lock keys in an optimistic transaction. Begin the transaction with "
                "pessimistic=True",
            )
        values = await self._lock(dict.fromkeys(keys, False))
        for key in keys:
            mutation = self._state.mutations.setdefault(key, Mutation(MutationKind.LOCK, key))
            if mutation.kind is not MutationKind.LOCK:
                values[key] = _own_value(mutation)
        return values

    async def _lock(self, keys: dict[bytes, bool]) -> dict[bytes, bytes | None]:
        """Lock keys, and return their values from when they were locked.

        A key is never locked twice. If the first lock had been lost and another transaction had
        written the key, a second lock would still be granted. The prewrite would then miss the
        conflict, because it checks only unlocked keys.

        Args:
            keys: maps each key to whether it is required not to exist.
        """
        new_keys = {key: keys[key] for key in keys if key not in self._locked_values}
        if new_keys:
            self._locked_values.update(await self._acquire_locks(new_keys))
        for key, should_not_exist in keys.items():
            if should_not_exist and self._locked_values[key] is not None:
                raise Definite("already-exists", f"{key!r}")
        return {key: self._locked_values[key] for key in keys}

    async def _acquire_locks(self, keys: dict[bytes, bool]) -> dict[bytes, bytes | None]:
        self._start_heartbeats()
        await self._state.reach_step("before-lock")
        try:
            values = await self._request_locks(keys, self._regions.new_budget())
        except Definite as error:
            # The transaction cannot continue, because it is unknown which keys are locked.
            self._failure_code = error.code
            raise
        await self._state.reach_step("after-lock")
        return values

    async def _request_locks(
        self, keys: Mapping[bytes, bool], budget: RetryBudget
    ) -> dict[bytes, bytes | None]:
        """Lock all keys and return their values, with None for missing keys. See ``_lock``.

        Some keys may remain locked after an exception.

        Raises:
            Definite: with a code such as already-exists, deadlock or aborted.
            RetriesExhausted: the locks were not acquired in time.
        """
        state, newest_commit_ts = self._state, 0
        is_first_lock = not state.for_update_ts
        if is_first_lock:
            state.primary = next(iter(keys))
        while True:
            budget.left_s("lock-timeout")
            try:
                for_update_ts = state.start_ts
                if state.options.lock_newest:
                    for_update_ts = max(
                        await self._regions.pd.timestamp(budget), newest_commit_ts
                    )
                for key in keys:
                    state.for_update_ts[key] = for_update_ts
                lock = functools.partial(
                    self._request_region_locks, keys, for_update_ts, is_first_lock
                )
                # Locking regions one at a time in a fixed order reduces deadlocks.
                values_by_region = await self._regions.for_each_region(
                    sorted(keys), budget, lock, parallel=False
                )
            except _NewerCommit as conflict:
                if not state.options.lock_newest:
                    raise Definite(
                        "write-conflict",
                        "another transaction wrote the key after this transaction began",
                    ) from None
                coverage.LOCK_RETRIED.reached()
                newest_commit_ts = conflict.commit_ts
                continue
            except RetriesExhausted:
                # The stores responded, but another transaction won the race every time.
                if newest_commit_ts and not budget.slept_s:
                    raise Definite(
                        "lock-timeout",
                        "timed out trying to lock the key, because other transactions kept "
                        "writing it",
                    ) from None
                raise
            state.confirmed_locks.update(dict.fromkeys(keys, for_update_ts))
            return {key: value for part in values_by_region for key, value in part.items()}

    async def _request_region_locks(
        self,
        should_not_exist: Mapping[bytes, bool],
        for_update_ts: int,
        is_first_lock: bool,
        location: RegionLocation,
        keys: list[bytes],
        budget: RetryBudget,
    ) -> dict[bytes, bytes | None]:
        state = self._state
        while True:
            request = PessimisticLock(
                tuple((key, should_not_exist[key]) for key in keys),
                state.primary,
                state.start_ts,
                for_update_ts,
                state.ttl_ms(),
                is_first_lock=is_first_lock and state.primary in keys,
                wait_ms=self._wait_ms(),
                return_values=True,
                min_commit_ts=for_update_ts + 1,
            )
            reply = await self._regions.send(request, location, budget)
            if not reply.errors:
                return dict(zip(keys, reply.values, strict=True))
            locks: list[LockInfo] = []
            for error in reply.errors:
                if isinstance(error, WriteConflict):
                    raise _NewerCommit(error.conflict_commit_ts)
                if not isinstance(error, Locked):
                    raise exception_for_key_error(error)
                locks.append(error.lock)
            await self._resolver.resolve_or_wait(locks, budget)

    def _wait_ms(self) -> int:
        """Return how long a lock request may wait at the store and still respond in time."""
        configured_ms = self._state.options.wait_ms
        longest_ms = int(self._regions.rpc_timeout_s * 500)
        return configured_ms if configured_ms < 0 else min(configured_ms or 1000, longest_ms)

    # -- commit and rollback -----------------------------------------------------------------

    async def commit(self) -> Facts:
        """Commit all writes.

        Raises:
            Definite: the transaction did not commit and never will.
            Undetermined: the transaction may have committed, or may still commit.
        """
        self.over = True
        try:
            self._check_usable(writes=bool(self._state.mutations))
        except Definite:
            await self.rollback()
            raise
        state = self._state
        if not state.mutations:
            state.over = True
            return self.facts
        for key in state.read_unlocked:
            state.mutations.setdefault(key, Mutation(MutationKind.LOCK, key))
        try:
            await self._commit(self._regions.new_budget())
        except Definite:
            self._note_outcome(0)
            raise
        finally:
            self._stop_heartbeats()
        self._note_outcome(state.commit_ts)
        return self.facts

    def _note_outcome(self, commit_ts: int) -> None:
        if not self._state.group_ts:  # a group member's locks and records belong to the group
            serializable = self._state.options.isolation == "serializable"
            note_outcome(self._state.start_ts, commit_ts, serializable=serializable)

    async def _commit(self, budget: RetryBudget) -> None:
        state = self._state
        self._committing = True
        if state.path == "group":
            if self._coordinator.accepts(state) and await self._coordinator.commit(state):
                return
            state.path = "parallel"
        self._start_heartbeats()
        await self._committer.commit(budget)

    async def rollback(self, *, wait: bool = False) -> None:
        """Roll back. Locks are removed in the background, unless ``wait`` is true."""
        self.over = True
        self._start_rollback()
        self._stop_heartbeats()
        if wait and self._rollback_task is not None:
            await asyncio.wait((self._rollback_task,))

    def _start_rollback(self) -> None:
        if not self._state.over:
            self._rollback_task = self._regions.background.start(self._committer.roll_back())
            self._state.over = True

    # -- state and heartbeats ----------------------------------------------------------------

    def _check_usable(self, *, writes: bool = False) -> None:
        if self._failure_code:
            raise Definite(
                self._failure_code,
                "the transaction can no longer be used, because an earlier error aborted it",
            )
        if self._state.over:
            raise Definite(
                "txn-over", "the transaction has already been committed or rolled back"
            )
        if writes and self._read_only:
            raise Definite(
                "read-only", "cannot write in a transaction that reads at a past timestamp"
            )
        self._state.check_age()

    def _start_heartbeats(self) -> None:
        if self._heartbeats is None:
            self._heartbeats = self._regions.background.start(self._keep_locks_alive())

    async def _keep_locks_alive(self) -> None:
        """Keep the locks alive until the transaction ends, or roll back at its time limit."""
        await self._committer.keep_alive()
        if not (self._state.over or self._committing):  # otherwise the committer handles it
            coverage.TXN_EXPIRED.reached()
            self._failure_code = "txn-timeout"  # the next operation raises this
            self._start_rollback()

    def _stop_heartbeats(self) -> None:
        if self._heartbeats is not None:
            self._heartbeats.cancel()


class _NewerCommit(Exception):
    """Another transaction committed a key at ``commit_ts``, which is after for_update_ts."""

    def __init__(self, commit_ts: int) -> None:
        super().__init__(commit_ts)
        self.commit_ts = commit_ts


def _own_value(mutation: Mutation) -> bytes | None:
    """Return the value that the transaction reads after this write."""
    return None if mutation.kind is MutationKind.DELETE else mutation.value


def _covers(key: bytes, start: bytes, end: bytes, reverse: bool) -> bool:
    """Return whether a scan from ``start`` to ``end`` covers the key (see ``Transaction.scan``)."""
    if reverse:
        return key >= end and (not start or key < start)
    return key >= start and (not end or key < end)
