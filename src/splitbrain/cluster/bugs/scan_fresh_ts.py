"""Each region's part of a scan is read at a timestamp of its own.

A commit between two parts is visible in the later part only: the scan sees a part of a
transaction, and contradicts the reads before and after it.

Needs scans over several regions among writers, and no fault.

Probe: parts read at another timestamp than the first.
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
