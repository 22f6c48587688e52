"""A resolver takes a transaction without a primary lock for rolled back, and leaves no rollback record.

It then removes the lock of the secondary.  The prewrite of the primary was only late, and no
record prevents it.  So the transaction commits, and a part of its writes is missing.

Needs a prewrite of the primary that arrives after the secondary's lock has expired.

Probe: transactions that were taken for rolled back without a record.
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
