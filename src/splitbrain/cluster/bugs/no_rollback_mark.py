"""Bug: a rollback leaves no record if the transaction's primary key is not locked yet.

A correct rollback leaves a record on the transaction's primary key, so that a delayed request to
lock that key is rejected. With this bug, no record is written. The delayed request succeeds after
the lock on a secondary key has already been removed, and the transaction commits with some of its
writes missing.

The bug appears when the request that locks a transaction's primary key arrives after the lock on
one of its secondary keys has expired.

Probe: counts transactions that were rolled back without a rollback record.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, MvccBug, Reproduction
from splitbrain.cluster.mvcc.view import Draft, Fate


class NoRollbackMark(MvccBug):
    id = "P07"
    name = "no-rollback-mark"
    anomalies = PARTIAL_COMMIT
    finding = Reproduction(
        workload="bank",
        options={
            "split-keys": 4,
            "sim-jitter-ms": 30,
            "lock-ttl-ms": 10,
            "min-response-fraction": 0.4,
        },
        spec={"time_limit_s": 10.0},
        share=20,
    )

    def _mark_primary_rolled_back(
        self, draft: Draft, key: bytes, start_ts: int, fate: Fate
    ) -> None:
        self._count(NoRollbackMark.name)
