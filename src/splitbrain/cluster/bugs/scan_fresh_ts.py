"""Bug: a scan reads each region at a new timestamp, instead of using one timestamp throughout.

With this bug, a transaction that commits during a scan is visible only in the regions that the scan
reads afterwards. The scan therefore sees only part of that transaction, and contradicts the reads
before and after the scan.

The bug appears when scans cover several regions while other transactions are writing. No fault is
needed.

Probe: counts regions that were read at a later timestamp than the first region.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import UNSTABLE_SNAPSHOT, Reproduction, SeededBug
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.snapshot import Snapshot


class ScanFreshTs(SeededBug, Snapshot):
    id = "P26"
    name = "scan-fresh-ts"
    anomalies = UNSTABLE_SNAPSHOT
    finding = Reproduction(
        workload="bank", options={"split-keys": 4}, spec={"time_limit_s": 10.0}, share=20
    )

    _regions_read = 0

    async def scan(
        self,
        start: bytes,
        end: bytes,
        limit: int,
        budget: RetryBudget,
        *,
        reverse: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """Read only the first region at the transaction's timestamp."""
        txn_version, self._regions_read = self.version, 0
        try:
            return await super().scan(start, end, limit, budget, reverse=reverse)
        finally:
            self.version = txn_version

    async def _before_region(self, budget: RetryBudget) -> None:
        if self._regions_read:
            self.version = await self._regions.pd.timestamp(budget)
            self._count()
        self._regions_read += 1

    def _count(self) -> None:
        probes = self._resolver.probes
        probes[self.name] = probes.get(self.name, 0) + 1
