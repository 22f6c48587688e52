"""The client commits the secondary keys before the primary key.

Another transaction that encounters the primary lock in the meantime may push its ``min_commit_ts``,
or roll it back if it has expired. The first transaction is then committed at two different
timestamps, or only partially.

Requires two-phase commits with concurrent readers. No fault is needed.

Probe: counts transactions that committed a secondary key first.
"""

from __future__ import annotations

import contextlib

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, CountedBug, Reproduction
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.commit import Committer
from splitbrain.errors import Definite


class SecondaryFirst(CountedBug, Committer):
    id = "P11"
    name = "secondary-first"
    anomalies = (*PARTIAL_COMMIT, "torn-commit")
    finding = Reproduction(workload="bank", spec={"time_limit_s": 5.0}, share=20)

    async def _second_phase(self, budget: RetryBudget) -> None:
        self._count()
        self.txn.commit_ts = commit_ts = await self._take_commit_ts(budget)
        with contextlib.suppress(Definite):
            await self._commit_secondaries(list(self.keys[1:]))
        await self._commit_primary(commit_ts, budget)
