"""A transaction with no lock on its primary key is rolled back without writing a rollback record.

The lock resolver then removes the lock on a secondary key. If the prewrite of the primary key was
merely delayed, there is no record to reject it. The transaction commits with some of its writes
missing.

Requires a prewrite of the primary key that arrives after a secondary lock has expired.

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
            "answered-share": 0.4,
        },
        spec={"time_limit_s": 10.0},
        share=20,
    )

    def _mark_primary_rolled_back(
        self, draft: Draft, key: bytes, start_ts: int, fate: Fate
    ) -> None:
        self._count(NoRollbackMark.name)
