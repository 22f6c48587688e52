"""Bug: a transaction rolls back any lock that it encounters, without checking the lock's owner.

Before a correct client removes another transaction's lock, it checks that transaction's primary key
to find out whether the transaction is still running or has already committed. With this bug, the
client skips the check, so the other transaction loses some of its writes.

The bug appears when transactions use the same key concurrently. No fault is needed.

Probe: counts transactions that were rolled back without a status check.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, CountedBug, Reproduction
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.resolver import Resolver, Status
from splitbrain.cluster.messages.key_errors import LockInfo


class EarlyRollback(CountedBug, Resolver):
    id = "P06"
    name = "early-rollback"
    anomalies = PARTIAL_COMMIT
    finding = Reproduction(
        workload="bank", options={"commit-path": "2pc"}, spec={"time_limit_s": 5.0}, share=20
    )

    async def _check_txn_status(
        self, lock: LockInfo, caller_ts: int, now_ts: int, budget: RetryBudget
    ) -> Status:
        self._count()
        return Status(final=True)
