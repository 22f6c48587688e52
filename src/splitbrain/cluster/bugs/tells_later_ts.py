"""The client reports a commit timestamp that it obtained after the commit had finished.

The stores behave correctly. However, an application that reads at the reported timestamp, or orders
events by it, wrongly concludes that other transactions' writes preceded its own.

Requires commits whose requests are sent sequentially. In other modes, part of the commit is still
in flight and would actually use the wrong timestamp. No fault is needed.

Probe: counts reported timestamps that differ from the real commit timestamp.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.commit import Committer


class TellsLaterTs(CountedBug, Committer):
    id = "C07"
    name = "tells-later-ts"
    anomalies = ("commit-ts-mistold",)
    finding = Reproduction(
        workload="append", options={"commit-path": "2pc"}, spec={"time_limit_s": 5.0}, share=20
    )

    async def commit(self, budget: RetryBudget) -> None:
        """Commit, and then replace the commit timestamp with a new one."""
        await super().commit(budget)
        if self.txn.sequential:
            self.txn.commit_ts = await self._take_commit_ts(self.regions.new_budget())
            self._count()
