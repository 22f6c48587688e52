"""The client reports the time of the commit's answer as the commit timestamp.

The stores are correct.  But a user who reads at the reported timestamp, or orders events by it,
takes other transactions' writes for older than his own.

Needs commits of one request after another (in other modes the rest of the commit is still under
way, and would really get the wrong timestamp), and no fault.

Probe: reported timestamps that are not the commit's.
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
        """Commit, and then take another timestamp."""
        await super().commit(budget)
        if self.txn.sequential:
            self.txn.commit_ts = await self._take_commit_ts(self.regions.new_budget())
            self._count()
