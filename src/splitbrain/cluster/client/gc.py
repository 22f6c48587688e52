"""Drives garbage collection by resolving old locks and then advancing PD's GC safe point.

    driver = GarbageDriver(client, life_s=600.0)
    await driver.round()          # or: await driver.run(every_s=60.0)

Each round has three steps:

1. Compute the new safe point: the timestamp oracle's time minus ``life_s``.
2. Resolve all locks at or below the safe point, in every region.  If a transaction is still
   live, lower the safe point to just below its start_ts.
3. Send the safe point to PD.  PD never moves it backward, or past a service safe point
   (see :meth:`GarbageDriver.hold`).

Without step 2, a primary's commit record could be collected (if the key has a newer version) while
another key of the transaction is still locked. A reader of that key would find no record at the
primary and would roll back half of an acknowledged transaction.

One scan of each region is enough, because a transaction that acquires a lock after the scan commits
above the safe point. In two-phase commit, it fetches its commit timestamp after acquiring all its
locks. If a store chooses the timestamp, it chooses one greater than the scan's.

Any number of drivers can run concurrently. Each resolves the locks below its own safe point.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec

from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.region_cache import RegionLocation
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.messages.key_errors import Locked, LockInfo
from splitbrain.cluster.messages.pd import UpdateGcSafePoint, UpdateServiceGcSafePoint
from splitbrain.cluster.messages.pd_types import LOGICAL_BITS
from splitbrain.cluster.messages.txn import ScanLock
from splitbrain.errors import Definite, RequestError

_LOCKS_MAX = 256
"""Maximum number of locks in a reply."""


class Round(msgspec.Struct, frozen=True):
    """The result of one garbage collection round.

    Attributes:
        wanted: the target safe point, which is the oracle's time minus ``life_s``.
        safe_point: PD's safe point after the round.
        locks: the number of locks found.
    """

    wanted: int
    safe_point: int
    locks: int


BeforeUpdate = Callable[[int], Awaitable[None]]


def check_life(life_s: float, limit_s: float) -> None:
    """Check that the GC life time is longer than the transaction time limit.

    Raises:
        RequestError: a version could be collected while a running transaction still needs it.
    """
    if life_s <= limit_s:
        raise RequestError(
            f"the garbage collection life time ({life_s:g} s) must be longer than the "
            f"transaction time limit ({limit_s:g} s). Increase the life time or lower the "
            "limit"
        )


class GarbageDriver:
    """Drives garbage collection, using an existing client's connections.

    Seeded bugs override ``_resolve_region``.

    Args:
        client: provides the connections and the timeouts for regions and PD.
        life_s: the age at which an old version can be collected.
        limit_s: the transaction time limit (``TxnOptions.limit_s``).
        before: called with the new safe point after the locks are resolved and before the safe
            point is sent to PD.

    Attributes:
        probes: how many times each seeded bug's modified code path ran.
    """

    def __init__(
        self,
        client: TxnClient,
        *,
        life_s: float,
        limit_s: float = TxnOptions().limit_s,
        before: BeforeUpdate | None = None,
    ) -> None:
        check_life(life_s, limit_s)
        self._regions = client.regions
        self._resolver = client.resolver
        self._client = client
        self._life_s = life_s
        self._before = before
        self.probes = client.probes

    async def round(self) -> Round:
        """Run one round.

        Raises:
            Definite: a region or PD did not respond in time. Some locks may have been resolved.
        """
        now_ts = await self._client.timestamp()
        target_ts = max(0, now_ts - (int(self._life_s * 1000) << LOGICAL_BITS))
        # Resolve the locks of all regions.  Live transactions hold the safe point back.
        start, safe_point, locks = await self._resolve_region(b"", target_ts)
        while start:
            start, safe_point, resolved = await self._resolve_region(start, safe_point)
            locks += resolved
        if self._before is not None:
            await self._before(safe_point)
        budget = self._regions.new_budget()
        reply = await self._regions.pd.ask(UpdateGcSafePoint(safe_point), budget)
        return Round(target_ts, reply.safe_point, locks)

    async def run(self, every_s: float) -> None:
        """Run a round every ``every_s`` seconds until canceled, ignoring failed rounds."""
        while True:
            await self._regions.pacer.sleep(every_s)
            try:
                await self.round()
            except Definite:
                continue

    async def hold(self, service: str, safe_point: int, ttl_s: int) -> int:
        """Keep all versions from ``safe_point`` onward for ``ttl_s`` seconds (0: release them).

        Returns:
            The lowest safe point of all services. A value above ``safe_point`` means that the
                request was rejected.

        Raises:
            Definite: PD did not respond in time.
        """
        return await _update_service_safe_point(self._regions, service, safe_point, ttl_s)

    # -- locks -----------------------------------------------------------------------------------

    async def _resolve_region(self, start: bytes, safe_point: int) -> tuple[bytes, int, int]:
        """Resolve the locks in one region, beginning at the key ``start``.

        Returns:
            The start key of the next region (empty after the last region), the highest safe point
                that live transactions allow, and the number of locks found.
        """
        budget, count = self._regions.new_budget(), 0
        while True:
            if count:
                await budget.pause("region-miss")
            end, locks = await self._scan_locks(start, safe_point, budget)
            if not locks:
                return end, safe_point, count
            count += len(locks)
            statuses = await self._resolver.resolve(locks, 0, budget)
            live_txns = [start_ts for start_ts, status in statuses.items() if status.alive]
            if live_txns:
                safe_point = min(live_txns) - 1

    async def _scan_locks(
        self, start: bytes, safe_point: int, budget: RetryBudget
    ) -> tuple[bytes, list[LockInfo]]:
        """Return the end key of the region that contains ``start``, and its locks from there."""

        def request(location: RegionLocation) -> ScanLock:
            return ScanLock(safe_point, start, bound(location.region.end), _LOCKS_MAX)

        bound = self._regions.user_bound
        reply, location = await self._regions.ask_region(start, request, budget)
        if isinstance(reply.error, Locked):
            return bound(location.region.end), [reply.error.lock]
        if reply.error is not None:
            raise Definite("scan-refused", f"{reply.error}")
        return bound(location.region.end), list(reply.locks)


async def _update_service_safe_point(
    regions: RegionClient, service: str, safe_point: int, ttl_s: int
) -> int:
    request = UpdateServiceGcSafePoint(service, ttl_s, safe_point)
    reply = await regions.pd.ask(request, regions.new_budget())
    min_safe_point: int = reply.min_safe_point
    return min_safe_point


class Holder:
    """Protects old versions from garbage collection while a report or backup reads them.

        holder = Holder(client, "nightly-report", ttl_s=60)
        await holder.keep(version)        # before each read at that version

    The versions are kept until the service moves to a newer version, or until ``ttl_s`` after its
    last call.

    Args:
        client: provides the connection to PD.
        service: a unique name for the service.
        ttl_s: the time to live in seconds, at least 1.
    """

    def __init__(self, client: TxnClient, service: str, *, ttl_s: int) -> None:
        self._regions = client.regions
        self._service = service
        self._ttl_s = ttl_s
        self._version = 0
        self._renew_ns = 0

    async def keep(self, version: int) -> None:
        """Keep all versions from ``version`` onward.

        This contacts PD only if the version has changed or the TTL needs renewal. If the version is
        already below the safe point, nothing is kept and reads fail with ``collected``.

        Raises:
            Definite: PD did not respond in time.
        """
        now_ns = self._regions.pacer.monotonic_ns()
        if version == self._version and now_ns < self._renew_ns:
            return
        lowest = await _update_service_safe_point(
            self._regions, self._service, version, self._ttl_s
        )
        if lowest <= version:
            self._version = version
            self._renew_ns = now_ns + self._ttl_s * 500_000_000
