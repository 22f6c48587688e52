"""Snapshot reads at one timestamp.

When a read encounters a lock, the client checks the status of the lock's transaction (see
``resolver``). If that transaction rolled back, or commits after the reader's timestamp, the reader
ignores the lock (``resolved_locks`` in the next request). If it committed before the reader's
timestamp, the read returns the lock's value (``committed_locks``). Otherwise the reader waits.

**Phantoms.** A serializable transaction must detect keys that were inserted into a range after it
scanned that range. The keys that the scan returned are locked at commit, like all keys that were
read. To detect new keys, the client scans each range again at the commit timestamp, after the
prewrite and before it commits the primary.

One rescan is sufficient. It raises the stores' ``max_ts``, so any transaction whose commit
timestamp those stores choose later gets a greater one. A transaction that already has a smaller
commit timestamp has already prewritten, so the rescan encounters its lock and either waits or
pushes it. Nothing can therefore commit in the range at or below that timestamp afterward. If the
commit needs a greater timestamp, the ranges are scanned again.

This requires two-phase commit, because async and one-phase commits have no commit timestamp until
they are committed.

Seeded bugs override ``_before_region``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from splitbrain.cluster.client import coverage
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.options import ReadFrom
from splitbrain.cluster.client.region_cache import ABOVE_ALL_KEYS, RegionLocation, cut_scan
from splitbrain.cluster.client.region_client import RegionClient, RegionMoved
from splitbrain.cluster.client.resolver import Resolver
from splitbrain.cluster.messages.key_errors import Locked, LockInfo
from splitbrain.cluster.messages.region import Context, Isolation
from splitbrain.cluster.messages.txn import BatchGet, Get, Scan
from splitbrain.errors import Definite

_REMEMBERED_TXNS_MAX = 1024


class Snapshot:
    """One transaction's reader at ``version``, which tracks the locks that it can ignore."""

    def __init__(
        self,
        regions: RegionClient,
        resolver: Resolver,
        version: int,
        *,
        read_committed: bool = False,
        read_from: ReadFrom = "leader",
    ) -> None:
        self.version = version
        self._regions = regions
        self._resolver = resolver
        self._read_from = read_from
        self._isolation = Isolation.READ_COMMITTED if read_committed else Isolation.SNAPSHOT
        self._resolved_locks: dict[int, None] = {}
        self._committed_locks: dict[int, None] = {}

    def ignore_locks_of(self, start_ts: int) -> None:
        """Ignore the locks of the transaction that began at ``start_ts``."""
        _remember(self._resolved_locks, start_ts)

    async def get(self, key: bytes, budget: RetryBudget) -> bytes | None:
        while True:
            request = Get(key, self.version, self._context())
            reply = await self._regions.ask(key, request, budget, read_from=self._read_from)
            if not await self._handle_locks(reply, budget):
                value: bytes | None = reply.value
                return value

    async def batch_get(self, keys: Sequence[bytes], budget: RetryBudget) -> dict[bytes, bytes]:
        async def read_region(
            location: RegionLocation, region_keys: list[bytes], region_budget: RetryBudget
        ) -> dict[bytes, bytes]:
            while True:
                request = BatchGet(tuple(region_keys), self.version, self._context())
                reply = await self._send(request, location, region_budget)
                if not await self._handle_locks(reply, region_budget):
                    return {pair.key: pair.value for pair in reply.pairs}

        pairs_by_region = await self._regions.for_each_region(
            list(dict.fromkeys(keys)), budget, read_region
        )
        pairs = {key: value for part in pairs_by_region for key, value in part.items()}
        return {key: pairs[key] for key in keys if key in pairs}

    async def scan(
        self,
        start: bytes,
        end: bytes,
        limit: int,
        budget: RetryBudget,
        *,
        reverse: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """Read up to ``limit`` pairs in [start, end), region by region (see ``txn.Scan``)."""
        regions, pairs = self._regions, list[tuple[bytes, bytes]]()
        find = regions.locate_before if reverse else regions.locate
        if reverse:
            start = start or ABOVE_ALL_KEYS
        moves = 0
        while len(pairs) < limit:
            await self._before_region(budget)
            location = await find(start, budget)
            remaining = limit - len(pairs)
            scan = Scan(start, end, self.version, remaining, reverse, context=self._context())
            low, high = map(regions.user_bound, (location.region.start, location.region.end))
            region_scan, next_start = cut_scan(scan, low, high)
            try:
                reply = await self._send(region_scan, location, budget)
            except RegionMoved:
                moves += 1
                await regions.back_off_after_move(moves, budget)
                continue
            if await self._handle_locks(reply, budget):
                continue
            pairs += ((pair.key, pair.value) for pair in reply.pairs)
            if next_start is None:
                break
            start = next_start
        return pairs

    async def _before_region(self, budget: RetryBudget) -> None:
        """Hook that runs before a scan reads each region. All regions use the same timestamp."""

    async def _send(self, request: Any, location: RegionLocation, budget: RetryBudget) -> Any:
        return await self._regions.send(request, location, budget, read_from=self._read_from)

    def _context(self) -> Context:
        return Context(
            isolation=self._isolation,
            resolved_locks=tuple(self._resolved_locks),
            committed_locks=tuple(self._committed_locks),
        )

    async def _handle_locks(self, reply: Any, budget: RetryBudget) -> bool:
        """Handle the locks in a reply, and return whether the request must be sent again."""
        errors = [reply.error, *(pair.error for pair in getattr(reply, "pairs", ()))]
        locks: list[LockInfo] = []
        for error in errors:
            if isinstance(error, Locked):
                locks.append(error.lock)
            elif error is not None:
                raise Definite("collected", f"{error}")
        if not locks:
            return False
        statuses = await self._resolver.resolve(locks, self.version, budget)
        wait_ms = 0
        for start_ts, status in statuses.items():
            if status.final and 0 < status.commit_ts <= self.version:
                coverage.LOCK_READ_THROUGH.reached()
                _remember(self._committed_locks, start_ts)
            elif status.final or status.pushed:
                if status.pushed:
                    coverage.LOCK_PASSED.reached()
                _remember(self._resolved_locks, start_ts)
            elif not status.undecided:
                wait_ms = max(wait_ms, status.left_ms + 1)
        if wait_ms:
            await budget.pause("lock-fast", "lock-timeout", at_most_s=wait_ms / 1e3)
        return True


def _remember(transactions: dict[int, None], start_ts: int) -> None:
    """Add a transaction, evicting the oldest one if there are too many."""
    transactions[start_ts] = None
    if len(transactions) > _REMEMBERED_TXNS_MAX:
        del transactions[next(iter(transactions))]


class ScannedRange(msgspec.Struct, frozen=True):
    """The keys that a scan of [start, end) returned. An empty ``end`` is unbounded."""

    start: bytes
    end: bytes
    keys: frozenset[bytes]

    @classmethod
    def from_scan(
        cls, start: bytes, end: bytes, keys: list[bytes], limit: int, reverse: bool
    ) -> ScannedRange:
        """Return the range that a scan covered, which ends at the last key if it hit its limit."""
        low, high = (end, start) if reverse else (start, end)
        if len(keys) >= limit and reverse:
            low = max(low, keys[-1])
        elif len(keys) >= limit:
            high = keys[-1] + b"\0"
        return cls(low, high, frozenset(keys))

    async def check(self, reader: Snapshot, budget: RetryBudget) -> None:
        """Check that the range has no new keys at the reader's version.

        Raises:
            Definite: write-conflict, if there is a new key.
            RetriesExhausted: the range could not be read in time.
        """
        # The keys from the first scan are locked and so still exist. Reading one extra pair is
        # enough to detect a new key.
        pairs = await reader.scan(self.start, self.end, len(self.keys) + 1, budget)
        for key, _ in pairs:
            if key not in self.keys:
                coverage.SCANNED_KEY_APPEARED.reached()
                raise Definite(
                    "write-conflict",
                    f"another transaction inserted key {key!r} into a range that this "
                    "transaction had scanned",
                )
