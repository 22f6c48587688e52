"""Bug: the client obtains the commit timestamp before it locks the keys, instead of afterwards.

With this bug, a reader can start after a writer has obtained its commit timestamp but before the
writer has locked its keys. The reader finds no lock and reads the old value, although the new value
belongs in its snapshot. If the reader then writes the same key, the first writer's update is lost.

The bug appears when reads run concurrently with two-phase commits. No fault is needed.

Probe: counts commits whose timestamp was obtained before the keys were locked.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import UNSTABLE_SNAPSHOT, CountedBug, Reproduction
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.commit import Committer


class CommitTsEarly(CountedBug, Committer):
    id = "P14"
    name = "commit-ts-early"
    anomalies = UNSTABLE_SNAPSHOT
    finding = Reproduction(workload="bank", spec={"time_limit_s": 5.0}, share=20)

    async def _prewrite_phase(self, budget: RetryBudget) -> bool:
        self._early_ts = await self.timestamp(budget)
        return await super()._prewrite_phase(budget)

    async def _take_commit_ts(self, budget: RetryBudget) -> int:
        self._count()
        return self._early_ts
