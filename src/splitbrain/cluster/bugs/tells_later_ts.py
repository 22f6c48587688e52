"""Bug: the client reports a later commit timestamp than the one at which the transaction committed.

With this bug, the stored data is correct, but the commit timestamp that the client returns to the
application is too high. An application that reads at this timestamp, or orders events by it,
wrongly concludes that some later writes preceded its own transaction.

The bug is active only when the client sends its commit requests one after another, as with
``commit-path=2pc``. It is disabled in modes that commit keys in the background, where the wrong
timestamp would also end up in the stored data. No fault is needed.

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
