"""Bug: the client commits a transaction's secondary keys before its primary key.

A correct client commits the primary key first, because that key decides the outcome of the
transaction. With this bug, the primary key is still locked after the secondary keys have been
committed. Another transaction that encounters the lock can force a later commit timestamp, or roll
the lock back if it has expired. As a result, either the primary and secondary keys are committed at
different timestamps, or the write to the primary key is lost.

The bug appears when reads run concurrently with two-phase commits. No fault is needed.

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
