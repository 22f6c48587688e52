"""Bug: a transaction that has not locked its primary key yet is treated as rolled back.

A transaction can lock a secondary key while the request that locks its primary key is still in
flight. With this bug, another client that encounters the secondary lock assumes that the
transaction was rolled back, and removes the lock. The transaction then locks and commits its
primary key, but its write to the secondary key is lost.

The bug appears when optimistic transactions span several regions or stores, so that their keys are
locked at different times.

Probe: counts missing primary locks that the resolver did not wait for.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, CountedBug, Reproduction
from splitbrain.cluster.client.resolver import Resolver, Status
from splitbrain.cluster.messages.key_errors import LockInfo


class NotFoundIsRollback(CountedBug, Resolver):
    id = "P31"
    name = "notfound-is-rollback"
    anomalies = PARTIAL_COMMIT
    finding = Reproduction(
        workload="bank",
        options={"split-keys": 4, "sim-jitter-ms": 20, "min-response-fraction": 0.5},
        spec={"time_limit_s": 10.0},
        share=20,
    )

    def _missing_primary_status(
        self, lock: LockInfo, expired: bool, now_ts: int
    ) -> Status | None:
        self._count()
        return Status(final=True)
