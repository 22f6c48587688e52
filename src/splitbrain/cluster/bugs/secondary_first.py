"""The client commits the secondaries before the primary.

A transaction that meets the primary's lock in between may raise its ``min_commit_ts``, or roll it
back once the lock has expired.  So the first transaction is committed at two timestamps, or only
in part.

Needs two-phase commits with concurrent readers, and no fault.

Probe: transactions that committed a secondary first.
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
