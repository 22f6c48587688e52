"""The placement driver client, which fetches timestamps and looks up regions and stores.

**Timestamps** are requested in batches. Callers that arrive while a request is in flight wait for
the next request, which fetches a timestamp for each of them. A caller never gets a timestamp from a
request that was sent before its call, because that timestamp could be older than data the caller
has already seen.

**The leader** can be any member. The client follows redirects and skips members that do not
respond. Every request is safe to retry, because unused timestamps and IDs are harmless.

:func:`follow` keeps region caches up to date, so that stores reject fewer requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, NoReturn

from splitbrain.cluster.client import coverage
from splitbrain.cluster.client.backoff import RetriesExhausted, Retry, RetryBudget, retry
from splitbrain.cluster.client.region_cache import RegionCache
from splitbrain.cluster.messages.pd import (
    GetAllStores,
    GetMembers,
    GetMembersReply,
    GetPrevRegion,
    GetRegion,
    ScanRegions,
    Tso,
    WatchTopology,
)
from splitbrain.cluster.messages.pd_types import (
    PdBusy,
    PdNotLeader,
    PdRegion,
    PdUndetermined,
    StoreMeta,
    compose_ts,
)
from splitbrain.env import Caller, Pacer
from splitbrain.errors import Definite

_RETRYABLE_ERRORS = (PdNotLeader, PdBusy, PdUndetermined)
_TSO_BATCH_MAX = 256
FOLLOW_WAIT_S = 5.0
"""How long PD may hold a watch request open when nothing has changed."""
_FOLLOW_PAUSE_S = 5.0


class PdFailed(Definite):
    """PD's leader returned a non-retryable error. The error code is ``pd-refused``."""

    def __init__(self, error: Any) -> None:
        super().__init__("pd-refused", f"{error}")
        self.error = error


class _Waiter(NamedTuple):
    """A caller waiting for ``timestamp_count`` consecutive timestamps. It receives the last."""

    future: asyncio.Future[int]
    budget: RetryBudget
    timestamp_count: int

    def fail(self, error: Exception) -> None:
        if not self.future.done():
            self.future.set_exception(error)


class PdClient:
    """One client's connection to PD.

    Attributes:
        batches: the number of Tso requests sent so far.
        timestamps_served: the number of callers that have received a timestamp so far.
    """

    def __init__(
        self, caller: Caller, pacer: Pacer, members: Sequence[str], *, timeout_s: float = 0.5
    ) -> None:
        self._caller = caller
        self._pacer = pacer
        self._members = tuple(members)
        self._timeout_s = timeout_s
        self._leader = self._members[0]
        self._waiters: list[_Waiter] = []
        self._batch_task: asyncio.Task[None] | None = None
        self.batches = 0
        self.timestamps_served = 0

    async def close(self) -> None:
        if self._batch_task is not None:
            self._batch_task.cancel()
            await asyncio.gather(self._batch_task, return_exceptions=True)

    # -- one request -------------------------------------------------------------------------

    async def ask(self, request: Any, budget: RetryBudget) -> Any:
        """Send a request to PD's leader and return the response.

        Raises:
            PdFailed: the leader returned a non-retryable error.
            RetriesExhausted: no leader responded in time.
        """

        async def attempt(left_s: float) -> Any:
            response = await self._attempt(request, left_s)
            error = getattr(response, "error", None)
            if not isinstance(response, Exception) and error is None:
                return response
            if error is not None and not isinstance(error, _RETRYABLE_ERRORS):
                raise PdFailed(error)
            previous_leader = self._leader
            await self._choose_leader(error, budget)
            return Retry("no-pd", "pd", redirected=self._leader != previous_leader)

        return await retry(attempt, budget, "no-pd")

    async def _attempt(self, request: Any, left_s: float) -> Any:
        timeout_s = min(self._timeout_s, left_s)
        try:
            return await self._caller.call(self._leader, request, timeout_s=timeout_s)
        except (ConnectionError, TimeoutError, EOFError) as error:
            return error

    async def _choose_leader(self, error: Any, budget: RetryBudget) -> None:
        """Choose the member for the next attempt after an error or a timeout."""
        if isinstance(error, PdBusy):
            return
        if isinstance(error, PdNotLeader) and error.leader in self._members:
            self._leader = error.leader
            return
        coverage.PD_LOST.reached()
        index = self._members.index(self._leader)
        self._leader = self._members[(index + 1) % len(self._members)]
        response = await self._attempt(GetMembers(), budget.left_s("no-pd"))
        if isinstance(response, GetMembersReply) and response.leader in self._members:
            self._leader = response.leader

    # -- timestamps --------------------------------------------------------------------------

    async def timestamp(self, budget: RetryBudget, *, reserve_below: int = 0) -> int:
        """Return a timestamp greater than any that PD issued before this call.

        Args:
            reserve_below: how many additional timestamps to reserve just below the result.

        Raises:
            RetriesExhausted: PD did not issue a timestamp in time.
        """
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._waiters.append(_Waiter(future, budget, 1 + reserve_below))
        if self._batch_task is None or self._batch_task.done():
            self._batch_task = asyncio.create_task(self._serve())
        return await future

    async def _serve(self) -> None:
        """Request batches of timestamps until no callers are waiting."""
        while self._waiters:
            batch = self._waiters[:_TSO_BATCH_MAX]
            self._waiters = self._waiters[_TSO_BATCH_MAX:]
            batch = [waiter for waiter in batch if not waiter.future.done()]
            if batch:
                await self._serve_batch(batch)

    async def _serve_batch(self, batch: list[_Waiter]) -> None:
        most_urgent = min(batch, key=lambda waiter: waiter.budget.deadline_ns)
        self.batches += 1
        count = sum(waiter.timestamp_count for waiter in batch)
        try:
            reply = await self.ask(Tso(count), most_urgent.budget.fork())
        except RetriesExhausted as error:
            coverage.TIMESTAMPS_LATE.reached()
            most_urgent.fail(error)
            self._waiters[:0] = [waiter for waiter in batch if waiter is not most_urgent]
            return
        except Exception as error:  # noqa: BLE001 - passed on to every waiter
            for waiter in batch:
                waiter.fail(error)
            return
        # The reply contains the last timestamp of the batch. The others immediately precede it.
        timestamp = compose_ts(reply.physical, reply.logical) - count
        for waiter in batch:
            timestamp += waiter.timestamp_count
            if not waiter.future.done():
                self.timestamps_served += 1
                waiter.future.set_result(timestamp)

    # -- regions and stores ------------------------------------------------------------------

    async def region(self, key: bytes, budget: RetryBudget) -> PdRegion:
        """Return the region that contains ``key``, which must be in stored form."""
        return await self._region(GetRegion(key), budget)

    async def region_before(self, bound: bytes, budget: RetryBudget) -> PdRegion:
        """Return the region just below ``bound``, or the last region if ``bound`` is empty."""
        if not bound:
            reply = await self.ask(ScanRegions(), budget)
            if not reply.regions:
                raise PdFailed(reply)
            last: PdRegion = reply.regions[-1]
            return last
        pd_region = await self.region(bound, budget)
        if pd_region.region.start < bound:
            return pd_region
        return await self._region(GetPrevRegion(bound), budget)

    async def _region(self, request: Any, budget: RetryBudget) -> PdRegion:
        reply = await self.ask(request, budget)
        region: PdRegion = reply.region
        return region

    async def stores(self, budget: RetryBudget) -> tuple[StoreMeta, ...]:
        """Return all stores except tombstones."""
        reply = await self.ask(GetAllStores(exclude_tombstone=True), budget)
        stores: tuple[StoreMeta, ...] = reply.stores
        return stores


async def follow(
    pd: PdClient,
    caches: Sequence[RegionCache],
    pacer: Pacer,
    new_budget: Callable[[], RetryBudget],
) -> NoReturn:
    """Update the caches whenever PD reports a region or store change, until canceled.

    This is only an optimization. Without it, the client learns about the same changes from region
    errors, one region at a time. Only minitikv's PD reports changes. If PD does not respond, this
    retries every few seconds.

    Args:
        pd: a dedicated PD client. Its timeout must exceed ``FOLLOW_WAIT_S``, because PD holds a
            request open for that long.
        new_budget: creates the budget for each request, which must also exceed ``FOLLOW_WAIT_S``.
    """
    term = revision = 0
    while True:
        try:
            changes = await pd.ask(WatchTopology(term, revision, FOLLOW_WAIT_S), new_budget())
            # Use TiKV's standard request, because its reply includes the store addresses.
            stores = await pd.stores(new_budget()) if changes.stores else ()
        except Definite:
            await pacer.sleep(_FOLLOW_PAUSE_S)
            continue
        now_ns = pacer.monotonic_ns()
        for cache in caches:
            cache.put_stores(stores)
            for pd_region in changes.regions:
                # A newly elected PD leader does not have every region's leader yet, and reports the
                # missing ones later. Removed regions need no handling, because the regions that
                # took over their keys replace them in the cache.
                if pd_region.leader is not None:
                    cache.insert(pd_region.region, pd_region.leader, now_ns)
        term, revision = changes.term, changes.revision
