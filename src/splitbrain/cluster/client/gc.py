"""Drives garbage collection: resolves old locks, then moves PD's GC safe point forward.

    driver = GarbageDriver(client, life_s=600.0)
    await driver.round()          # or: await driver.run(every_s=60.0)

One round:

1. The new safe point is the oracle's time minus ``life_s``.
2. All locks at or below it are resolved, in every region.  Otherwise the primary's commit record
   could be collected (if the key has a newer version) while another key of the transaction is still
   locked.  A reader of that key would find no record at the primary, and roll back half of an
   acknowledged transaction.  A live transaction keeps the safe point below its start_ts.
3. PD gets the new safe point.  It moves no further than services allow (:meth:`GarbageDriver.hold`),
   and never back.

One scan of each region is enough.  A transaction that takes a lock after the scan gets a commit
timestamp above the safe point.  In two phases it takes that timestamp after all its locks.  A store
that chooses the timestamp itself chooses a larger one than the scan's.

Any number of drivers may run: each resolves the locks below its own safe point.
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
    """The result of a round.

    Attributes:
        wanted: the oracle's time minus ``life_s``.
        safe_point: PD's safe point after the round.
        locks: number of locks found.
    """

    wanted: int
    safe_point: int
    locks: int


BeforeUpdate = Callable[[int], Awaitable[None]]


def check_life(life_s: float, limit_s: float) -> None:
    """Check that versions live longer than transactions.

    Raises:
        RequestError: a running transaction could need a version that is collected.
    """
    if life_s <= limit_s:
        raise RequestError(
            f"garbage may be collected after {life_s:g} s, and a transaction may last "
            f"{limit_s:g} s; collect later, or limit transactions to less"
        )


class GarbageDriver:
    """Drives garbage collection, with the connections of a client.

    Seam for seeded bugs: ``_resolve_region``.

    Args:
        client: its options have the timeouts for regions and PD.
        life_s: the age from which a version may be collected.
        limit_s: how long transactions may last (``TxnOptions.limit_s``).
        before: called with the new safe point after its locks are resolved, before PD gets it.

    Attributes:
        probes: how often the changed path of each seeded bug of this class ran.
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
        """One round.

        Raises:
            Definite: a region or PD did not answer in time; only locks were changed.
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
        """One round every ``every_s``, for ever; a failed one is ignored."""
        while True:
            await self._regions.pacer.sleep(every_s)
            try:
                await self.round()
            except Definite:
                continue

    async def hold(self, service: str, safe_point: int, ttl_s: int) -> int:
        """Keep all versions from ``safe_point`` on for ``ttl_s`` seconds (0: release them).

        Returns:
            The lowest safe point of all services; above ``safe_point``: the request was refused.

        Raises:
            Definite: PD did not answer in time.
        """
        return await _update_service_safe_point(self._regions, service, safe_point, ttl_s)

    # -- locks -----------------------------------------------------------------------------------

    async def _resolve_region(self, start: bytes, safe_point: int) -> tuple[bytes, int, int]:
        """Resolve the locks of one region from ``start`` on.

        Returns:
            The start of the next region (empty: there is none), the safe point that live transactions
            allow, and the number of locks found.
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
        """The end of the region that holds ``start``, and the region's locks from ``start`` on."""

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
    """Keeps old versions as long as a service reads them, such as a report or a backup.

        holder = Holder(client, "nightly-report", ttl_s=60)
        await holder.keep(version)        # before each read at that version

    They are kept until the service moves on to a newer version, or for ``ttl_s`` after its last call.

    Args:
        client: its connection to PD is used.
        service: a unique name.
        ttl_s: whole seconds, at least 1.
    """

    def __init__(self, client: TxnClient, service: str, *, ttl_s: int) -> None:
        self._regions = client.regions
        self._service = service
        self._ttl_s = ttl_s
        self._version = 0
        self._renew_ns = 0

    async def keep(self, version: int) -> None:
        """Keep all versions from ``version`` on.

        PD gets a request only for a new version, and to renew the TTL.  If the version may be collected
        already, nothing is kept, and reads fail with ``collected``.

        Raises:
            Definite: PD did not answer in time.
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
